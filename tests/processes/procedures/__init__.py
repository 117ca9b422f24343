"""Operator procedures on real processes.

Tests that lack root, iproute2, sshd or libfaketime are skipped. With `TICKETING_TESTS_COMPLETE` set, they fail.
"""
