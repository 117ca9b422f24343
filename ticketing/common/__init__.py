"""The basics that all parts share: clocks, files, units, TLS, input parsers and advice."""
