"""The `ticketing top` dashboard.

`reader` polls the admin API, `state` keeps the results, `render` turns them into text, and `live` draws that text.
"""
