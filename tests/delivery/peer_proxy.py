"""A TCP proxy in front of a node's peer port, which can cut a node off in both directions."""

import os
import re
import socket
import socketserver
import subprocess
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any


def has_socket(pid: int, local_port: int, remote_port: int) -> bool:
    """Whether the process owns this connection. All nodes call from one address, so only the system can tell."""
    found = subprocess.check_output(["ss", "-tneH", f"sport = :{local_port} and dport = :{remote_port}"], text=True)
    names = {f"socket:[{inode}]" for inode in re.findall(r"\bino:(\d+)", found)}
    for descriptor in Path(f"/proc/{pid}/fd").iterdir():
        with suppress(OSError):
            if os.readlink(descriptor) in names:
                return True
    return False


class PeerProxy(socketserver.ThreadingTCPServer):
    """Holds back the bytes of a node that is cut off, as a broken network does."""

    daemon_threads = True
    request_queue_size = 128

    def __init__(self, node: str, target: int, cut_off: Callable[[], tuple[str, int] | None]) -> None:
        """`cut_off` gives the name and process id of the node that is cut off now."""
        super().__init__(("127.0.0.1", 0), socketserver.BaseRequestHandler)
        self.node, self.target, self.cut_off = node, target, cut_off
        self.port = self.server_address[1]
        threading.Thread(target=self.serve_forever, args=[0.1], daemon=True).start()

    def finish_request(self, request: Any, client_address: Any) -> None:
        callers: dict[int, bool] = {}

        def is_blocked() -> bool:
            if not (cut := self.cut_off()):
                return False
            node, pid = cut
            if pid not in callers:
                callers[pid] = has_socket(pid, client_address[1], self.port)
            return node == self.node or callers[pid]

        def copy(source: socket.socket, sink: socket.socket) -> None:
            with suppress(OSError):
                sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                while data := source.recv(65_536):
                    while is_blocked():
                        time.sleep(0.1)
                    sink.sendall(data)
            with suppress(OSError):
                sink.shutdown(socket.SHUT_RDWR)

        with suppress(OSError), socket.create_connection(("127.0.0.1", self.target)) as node:
            threading.Thread(target=copy, args=[node, request], daemon=True).start()
            copy(request, node)
