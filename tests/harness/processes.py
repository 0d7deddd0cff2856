"""Ports, folders and child processes that end with their test."""

import atexit
import socket
import subprocess
import tempfile
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path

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


def free_address() -> str:
    """A loopback address with a reserved port, such as `127.0.0.1:41234`."""
    return f"127.0.0.1:{free_port()}"


def temporary_folder(stack: ExitStack) -> Path:
    """A new folder, which is deleted when `stack` closes."""
    return Path(stack.enter_context(tempfile.TemporaryDirectory()))


def spawn(
    stack: ExitStack,
    command: Sequence[str],
    folder: str | Path = ".",
    *,
    variables: Mapping[str, str] | None = None,
    log: Path | None = None,
) -> subprocess.Popen[bytes]:
    """Starts a program in `folder`, and kills it when `stack` closes.

    `variables` replace the inherited ones. The program appends its output to `log`. Without a log, its standard
    output is dropped, and its errors appear in the test's output.
    """
    output = stack.enter_context(log.open("ab")) if log else None
    process = subprocess.Popen(command, cwd=folder, env=variables, stdout=output or subprocess.DEVNULL, stderr=output)
    stack.enter_context(process)
    stack.callback(process.kill)
    return process
