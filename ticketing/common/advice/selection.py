"""What selected a command's cluster. A suggested command repeats it, or it could act on another cluster."""

import os
from collections.abc import Sequence
from typing import NamedTuple
lazy import shlex

CONFIG_VARIABLE = "TICKETING_CONFIG"
ADDRS_VARIABLE = "TICKETING_ADDRS"
CONTEXT_VARIABLE = "TICKETING_CONTEXT"


class Selection(NamedTuple):
    """The values of `--context`, `--config`, `--admin-config` and `TICKETING_CONFIG`. Each may be empty."""

    context: str = ""
    config: str = ""
    admin_config: str = ""
    variable: str = ""

    @classmethod
    def of(
        cls,
        *,
        context: object = None,
        config: object = None,
        admin_config: object = None,
        addrs: Sequence[str] | None = None,
    ) -> Selection:
        """Return the selection of a command that has these options. `addrs` is None if it has no `--addr`.

        The environment counts too, because a variable may have been set for this one command.
        """
        admin = str(admin_config or "")
        if context:
            return cls(context=str(context), admin_config=admin)
        if config:
            return cls(config=str(config), admin_config=admin)
        # The variable stays a variable, because `node start` and `deploy` rank it below the local nodes.
        if (variable := os.environ.get(CONFIG_VARIABLE, "")) or admin:
            return cls(admin_config=admin, variable=variable)
        if addrs is not None and (addrs or os.environ.get(ADDRS_VARIABLE, "").strip()):
            # The suggested commands take no client address, so the user must say where that cluster's files are.
            return cls(config="CLUSTER_DIR")
        return cls(context=os.environ.get(CONTEXT_VARIABLE, ""))

    def without_paths(self) -> Selection:
        """Return the part that a pipe gets. Scripts match the text, so it must not vary with a directory's name."""
        return Selection(context=self.context)

    def without_admin_config(self) -> Selection:
        """Return the selection for a command that has no `--admin-config`. Its `--config` takes that file too."""
        if self.context or self.config or self.variable:
            return self._replace(admin_config="")
        return Selection(config=self.admin_config)

    def program(self) -> str:
        """Return the start of a command line that selects the same cluster, such as `ticketing --context prod`."""
        options = {"--context": self.context, "--config": self.config, "--admin-config": self.admin_config}
        flags = "".join(f" {flag} {shlex.quote(value)}" for flag, value in options.items() if value)
        variable = self.variable and f"{CONFIG_VARIABLE}={shlex.quote(self.variable)} "
        return f"{variable}ticketing{flags}"


NO_SELECTION = Selection()
