from benchmarks.runner import aligned

__all__ = ["aligned"]
