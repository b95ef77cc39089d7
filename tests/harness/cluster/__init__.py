"""Tests of `jepsen_like.cluster`."""
