"""Changes every setting with the real commands in virtual time, follows their advice, and undoes the change."""
