"""Benchmarks, each run as `python -m benchmarks.<name>`. See docs/performance.md."""
