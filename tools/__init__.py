"""Generators of the manual's reference pages and screenshots."""
