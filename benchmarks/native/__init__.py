"""The native libraries beside their rivals."""
