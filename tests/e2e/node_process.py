"""Starts a featureops node on loopback. Tests of every area put this folder on PYTHONPATH to use it."""

import atexit
import os
import socket
import subprocess
import time
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path

START_SECONDS = 90
RESERVED_PORTS = ExitStack()
atexit.register(RESERVED_PORTS.close)


def free_port() -> int:
    """Reserves a port until this process ends, so that no other test gets it while its server is down.

    The reserving socket never listens, and a server that sets SO_REUSEADDR can still bind the port.
    """
    reserved = RESERVED_PORTS.enter_context(socket.socket())
    reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    reserved.bind(("127.0.0.1", 0))
    return int(reserved.getsockname()[1])


def free_addresses(count: int) -> list[str]:
    return [f"127.0.0.1:{free_port()}" for _ in range(count)]


def free_address() -> str:
    return free_addresses(1)[0]


def start_node(
    stack: ExitStack,
    binary: str,
    folder: str | Path,
    address: str,
    *options: str,
    variables: Mapping[str, str] | None = None,
    prefix: Sequence[str] = (),
    log: Path | None = None,
) -> subprocess.Popen[bytes]:
    """Runs `serve` in `folder` until `stack` closes, and returns at once.

    Without `variables`, the node inherits all variables but featureops's own.
    It writes everything to `log`, or else only errors to the test's output, unless `options` set `log_filter`.
    """
    if variables is None:
        variables = {name: value for name, value in os.environ.items() if not name.startswith("FEATUREOPS_")}
    is_filtered = log or any("log_filter=" in option for option in options)
    quiet = [] if is_filtered else ["--set=log_filter=error"]
    command = [*prefix, os.path.abspath(binary), "serve", "--listen", address, *quiet, *options]
    output = stack.enter_context(log.open("ab")) if log else None
    process = subprocess.Popen(command, cwd=folder, env=variables, stdout=output or subprocess.DEVNULL, stderr=output)
    stack.enter_context(process)
    stack.callback(process.kill)
    return process


def wait_until_ready(process: subprocess.Popen[bytes], address: str) -> None:
    """Waits until `/readyz` succeeds over plain HTTP."""
    host, _, port = address.rpartition(":")
    deadline = time.monotonic() + START_SECONDS
    while process.poll() is None and time.monotonic() < deadline:
        try:
            with socket.create_connection((host, int(port)), timeout=5) as connection:
                connection.sendall(b"GET /readyz HTTP/1.0\r\nHost: 127.0.0.1\r\n\r\n")
                if b" 200 " in connection.recv(32):
                    return
        except OSError:
            pass
        time.sleep(0.05)
    raise RuntimeError(f"the node at {address} did not become ready; its exit code is {process.returncode}")
