"""The native libraries beside their rivals: `python -m benchmarks.native`."""
