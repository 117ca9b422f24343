"""Run the sample configurations of HAProxy and nginx."""

import contextlib
import os
import socket
import ssl
import subprocess
from pathlib import Path

from tests.gateway.support import Api, certificates, program

SAMPLES = Path(__file__).parents[2] / "examples/http"
FILES = {"HAProxy": "haproxy.cfg", "nginx": "nginx.conf"}

_NGINX_MAIN = """
daemon off; pid nginx.pid; worker_processes 2;
events {}
http {
    access_log off;
    client_body_temp_path tmp; proxy_temp_path tmp; fastcgi_temp_path tmp; uwsgi_temp_path tmp; scgi_temp_path tmp;
    include nginx.conf;
}
"""


class Site:
    """The certificates that a balancer and its gateways share, and the callers' client token."""

    def __init__(self, home, token):
        self.ca, self.identity = certificates(home, "gateway.example")
        self.token = token
        self.gateway_options = ["--cert", self.identity[0], "--key", self.identity[1]]
        self.ca.with_name("balancer.pem").write_text("".join(path.read_text() for path in self.identity))

    @contextlib.contextmanager
    def balancer(self, name, gateways, changes=()):
        """Run a sample in front of two addresses, and yield its API. `changes` are pairs of old and new text."""
        folder, file = self.ca.parent, FILES[name]
        with socket.create_server(("127.0.0.1", 0)) as listener:
            descriptor, address = listener.fileno(), f"127.0.0.1:{listener.getsockname()[1]}"
            if name == "nginx":
                # nginx takes over the sockets that this variable lists, as in its own binary upgrade.
                own, env = address, os.environ | {"NGINX": f"{descriptor};"}
                (folder / "main.conf").write_text(_NGINX_MAIN)
                command = [program("nginx"), "-e", "stderr", "-p", folder, "-c", "main.conf"]
                listener.setblocking(False)
            else:
                own, env = f"fd@{descriptor}", None
                command = [program("haproxy"), "-db", "-n", "100", "-f", file]
            addresses = {"10.0.0.10:8225": own, "10.0.0.1:8225": gateways[0], "10.0.0.2:8225": gateways[1]}
            config = (SAMPLES / file).read_text()
            for old, new in (*changes, *addresses.items()):
                assert old in config
                config = config.replace(old, new)
            assert "10.0.0." not in config
            (folder / file).write_text(config)
            process = subprocess.Popen(command, cwd=folder, env=env, pass_fds=[descriptor])
        with process:
            try:
                yield Api(f"https://{address}", self.token, ssl.create_default_context(cafile=self.ca))
            finally:
                process.terminate()
