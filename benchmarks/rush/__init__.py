"""Buyers arrive at a fixed rate, whether or not earlier ones were served, and give up after their wait."""
