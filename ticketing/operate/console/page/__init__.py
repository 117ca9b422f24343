"""The pages that commands show on a terminal.

A command describes a page with `blocks`. `layout` fits it to a width, and `screen` colours it with rich.
"""
