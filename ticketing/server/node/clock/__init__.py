"""Clock comparison between nodes, and the gate that stops grants when clocks disagree."""
