"""The import path of `AwaitableCluster` in 0.1.0 and 0.2.0."""

from kvraft.testing.cluster import AwaitableCluster

__all__ = ("AwaitableCluster",)
