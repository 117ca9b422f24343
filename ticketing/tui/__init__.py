"""What people see on a terminal: the `ticketing top` dashboard, and the commands' pages.

`reader` polls the admin API, `state` keeps the results, `render` turns them into text, and `live` draws that text.
`page` lays out the output of the other commands. Both take their tones, characters and numbers from the same modules.
"""
