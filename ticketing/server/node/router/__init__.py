"""Connects the peer links to the parts of the node. `Peers` calls three of these modules, and none calls `Node`.

- `handshakes`: who this process is, which peers it accepts, and what a refusal means.
- `link_events`: what the parts do when a link opens or closes.
- `dispatch`: passes each frame to the handler of its kind. `raft_inbox`, `membership_inbox` and `clock_probes` handle
  the kinds that concern more than one part.
"""
