"""The operator procedures that change a cluster's node list: replace, resize and undo.

No procedure stores its phase. `driver` repeats three things: `observe` reads the files and the nodes, `planner` chooses
one step from what was read, and the driver takes it. A command that is run again therefore resumes from any state.
"""
