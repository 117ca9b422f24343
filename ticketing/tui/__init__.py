"""The `ticketing top` dashboard (docs/guides/dashboard.md).

`reader` polls the admin API, `state` keeps the results, `render` turns them into text, and `live` draws that text.
"""
