"""What each kind of token may do."""
