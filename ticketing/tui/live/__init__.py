"""The interactive dashboard. This is the only package that imports textual."""
