"""Tests of `jepsen_like.cluster`: does the verdict notice what it is there for?"""
