"""What surrounds the code: released promises, the manual, the examples, the benchmarks and the builds."""
