"""The optional compiled build does what the sources do (benchmarks/tables/README.md)."""
