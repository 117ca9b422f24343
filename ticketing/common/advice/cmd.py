"""The commands that messages suggest. Call one to add arguments: `cmd.TOKEN_USE(name, kind="peer")`.

A test checks each definition, and each call, against the real parser.
"""

from ticketing.common.advice.phrase import Command

CLIENTS = Command("clients", "admin API")
CLOCK = Command("clock", "admin API")
DOCTOR = Command("doctor", "admin API")
FORM = Command("form", "admin API")
LOCKS_HISTORY = Command("locks history", "admin API")
LOCKS_LIST = Command("locks list", "admin API")
LOCKS_PAUSE = Command("locks pause", "admin API")
LOCKS_RESUME = Command("locks resume", "admin API")
LOCKS_REVOKE = Command("locks revoke", "admin API")
LOCKS_SHOW = Command("locks show", "admin API")
LOCKS_STATS = Command("locks stats", "admin API")
NODE_CAN_STOP = Command("node can-stop", "admin API")
NODE_LIST = Command("node list", "admin API")
NODE_REPLACE = Command("node replace", "admin API")
NODE_RESTART = Command("node restart", "admin API")
NODE_STOP = Command("node stop", "admin API")
NODE_TRANSFER_LEADER = Command("node transfer-leader", "admin API")
POOL_ENABLE = Command("pool enable", "admin API")
POOL_LIST = Command("pool list", "admin API")
POOL_SET = Command("pool set", "admin API")
RESIZE = Command("resize", "admin API")
STATUS = Command("status", "admin API")
SUPPORT_BUNDLE = Command("support-bundle", "admin API")
TOP = Command("top", "admin API")

ACQUIRE = Command("acquire", "files")
CERT_ADD_CA = Command("cert add-ca", "files")
CERT_REMOVE_CA = Command("cert remove-ca", "files")
CERT_RENEW = Command("cert renew", "files")
CERT_ROTATE = Command("cert rotate", "files")
CERT_SHOW = Command("cert show", "files")
CERT_USE_CA = Command("cert use-ca", "files")
CERT_USE_EXTERNAL = Command("cert use-external", "files")
CONFIG_ADD_ID = Command("config add-id", "files")
CONFIG_PULL = Command("config pull", "files")
CONFIG_PUSH = Command("config push", "files")
CONFIG_REBUILD = Command("config rebuild", "files")
CONFIG_SET = Command("config set", "files")
CONFIG_UNSET = Command("config unset", "files")
DEPLOY_COMPOSE = Command("deploy compose", "files")
DEPLOY_KUBERNETES = Command("deploy kubernetes", "files")
DEPLOY_MONITORING = Command("deploy monitoring", "files")
DEPLOY_SYSTEMD = Command("deploy systemd", "files")
EXTEND = Command("extend", "files")
FINISH_UPGRADE = Command("finish-upgrade", "files")
NODE_START = Command("node start", "files")
RELEASE = Command("release", "files")
TOKEN_ADD = Command("token add", "files")
TOKEN_EXPORT = Command("token export", "files")
TOKEN_LIST = Command("token list", "files")
TOKEN_REMOVE = Command("token remove", "files")
TOKEN_ROTATE = Command("token rotate", "files")
TOKEN_TIDY = Command("token tidy", "files")
TOKEN_UPDATE = Command("token update", "files")
TOKEN_USE = Command("token use", "files")

CONTEXT_ADD = Command("context add", "no cluster")
CONTEXT_USE = Command("context use", "no cluster")
INIT = Command("init", "no cluster")
NODE_START_ON_HOST = Command("node start", "no cluster")
"""For the node's own host, which has neither this machine's contexts nor its paths."""


def parse(words: str) -> Command:
    """Return the command that has these words after `ticketing`. One that is not defined above stays as it is."""
    if words != NODE_START_ON_HOST.words:
        for known in globals().values():
            if isinstance(known, Command) and f"{words} ".startswith(f"{known.words} "):
                return Command(words, known.target)
    return Command(words, "no cluster")


def shell(line: str) -> Command:
    """Return a command line that is shown as it is, such as one for `kubectl`."""
    return Command(line, "shell")
