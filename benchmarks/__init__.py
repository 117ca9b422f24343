"""Benchmarks, each run as `python -m benchmarks.<name>`. See benchmarks/tables/README.md."""
