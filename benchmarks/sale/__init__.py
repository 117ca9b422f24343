"""A whole sale in a database, under each kind of lock. benchmarks/tables/sale.md gives the method."""
