"""A whole sale in PostgreSQL, under each kind of lock. benchmarks/tables/sale.md gives the method."""
