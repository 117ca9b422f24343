"""Every published sample that writes under a lock must survive a frozen holder.

`listed/` names each such sample with its test, or with the reason why it needs none. `test_listed.py` fails if one is
missing. `search.py` runs the Python and SQL samples in every order, and `check.py` serves all languages.
"""
