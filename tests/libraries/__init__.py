"""The client libraries in their own toolchains, frameworks and systems."""
