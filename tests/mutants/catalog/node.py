"""Mutants of leadership, membership and recovery."""

from tests.mutants.mutant import Mutant

MUTANTS = (
    Mutant(
        "lagging-learner-promoted",
        "ticketing/node/membership/replacement.py",
        "if seen.match < index or seen.answered_ns <= at_ns or not seen.linked:",
        "if not seen.linked:",
        "a learner becomes a voter before it has caught up",
        "no lagging voter",
    ),
    Mutant(
        "incarnation-forgotten",
        "ticketing/node/node.py",
        "self.incarnation = int.from_bytes(shell.random_bytes(8)) >> 1 | 1",
        "self.incarnation = int.from_bytes(settings.place.encode()[-8:])",
        "a restarted process comes back as the one that it was",
        "assertions of the core",
    ),
    Mutant(
        "gate-ignored",
        "ticketing/node/leader/state.py",
        "        if self._settings.standalone:\n            return True\n",
        "        if self.serving:\n            return True\n",
        "keys are granted however far the wall clocks are apart",
        "no grant while the clocks are unproven",
    ),
    Mutant(
        "serves-before-own-entry",
        "ticketing/node/leader/transitions.py",
        "serving = raft.confirmed and state.applied_term == raft.term and not quarantine",
        "serving = raft.confirmed and not quarantine",
        "a new leader serves before the first entry of its term is applied",
        "assertions of the desk",
    ),
    Mutant(
        "leave-before-commit",
        "ticketing/node/membership/stop_approval.py",
        "        if facts.committed or member in facts.configuration.learners:\n",
        "        if facts is not None:\n",
        "whom the newest configuration leaves out is let go before that is committed",
        "no leave uncounted",
    ),
    Mutant(
        "all-leave",
        "ticketing/node/membership/shutdown.py",
        "        if not self.stopping or leaving is None or leaving.until_ns - now_ns < REFILL_NS:\n",
        "        if leaving is None or self.stopping:\n",
        "a leader that is told to stop counts as gone, though all others are told to as well",
        "the domain lives on",
    ),
    Mutant(
        "asked-goes-without-leave",
        "ticketing/node/membership/stop_approval.py",
        "            if self.stays:\n",
        "            if False:\n",
        "a process that an operator has only asked to go stops although it was refused",
        "exit",
    ),
)
