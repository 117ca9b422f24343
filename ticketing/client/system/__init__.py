"""Threads, futures and interpreter details on which the rest of the client builds."""
