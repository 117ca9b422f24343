"""Tell what happened in a cluster, for `ticketing events` and the dashboard.

Every node reports its own view, so one stop causes some twenty reports. `narrator` turns them into one sentence for
each thing that happened; start reading there. `folding` shortens repeats, and `story` keeps up with new reports.
"""
