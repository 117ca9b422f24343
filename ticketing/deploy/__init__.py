"""The Helm chart, and the templates that `ticketing.operate.deploy` fills in. This package has no code."""
