"""What a run prints besides pytest's own report."""

from collections import Counter

SLOWEST_FILES = 15


def pytest_addoption(parser):
    parser.addoption("--slowest-files", action="store_true", help="print the files that took the longest")


def pytest_configure(config):
    if config.getoption("numprocesses", None):
        config.pluginmanager.register(_Summary(config))


class _Summary:
    def __init__(self, config):
        self._config = config
        self._seconds = Counter()

    def pytest_runtest_logreport(self, report):
        """Print each failure when it happens, because pytest's own report can be many minutes away."""
        self._seconds[report.nodeid.partition("::")[0]] += report.duration
        if report.failed:
            lines = (f"FAILED {report.nodeid}", *report.longreprtext.splitlines()[-40:])
            self._config.get_terminal_writer().write("\n".join(("", *lines, "")), flush=True)

    def pytest_terminal_summary(self, terminalreporter):
        if self._config.getoption("--slowest-files"):
            terminalreporter.section(f"slowest files, of {self._seconds.total():,.0f} s in all workers")
            for file, seconds in self._seconds.most_common(SLOWEST_FILES):
                terminalreporter.line(f"{seconds:6.0f} s  {file}")
