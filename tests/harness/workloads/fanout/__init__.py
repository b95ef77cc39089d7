"""Tests of `jepsen_like.workloads.fanout`: does the verdict notice what it is there for?"""
