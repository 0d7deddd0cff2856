"""Runs nginx on loopback, with its default settings."""

import socket
import tempfile
from contextlib import ExitStack
from pathlib import Path

from harness.processes import spawn
from harness.waiting import wait_for


def start_nginx(stack: ExitStack, servers: str, port: int) -> None:
    """`servers` is the content of the `http` block. Returns once `port` accepts connections."""
    folder = stack.enter_context(tempfile.TemporaryDirectory())
    paths = "".join(f"{kind}_temp_path {kind};" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    process = "daemon off; master_process off; pid nginx.pid; error_log nginx.log; events {}"
    Path(folder, "nginx.conf").write_text(f"{process}\nhttp {{ access_log off; {paths}\n{servers}\n}}")
    nginx = spawn(stack, ["/usr/sbin/nginx", "-p", folder, "-e", "nginx.log", "-c", "nginx.conf"], folder)

    def is_listening() -> bool:
        assert nginx.poll() is None, Path(folder, "nginx.log").read_text()
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    wait_for("nginx", is_listening)
