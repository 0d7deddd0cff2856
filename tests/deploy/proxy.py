"""What stands between a client and the nodes, and a node that hangs."""

import itertools
import re
import signal
import socket
import socketserver
import subprocess
import threading
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress

from harness import ROOT, Client, Cluster, Node, free_port, start_nginx

CONFIGURATION = ROOT / "nodes/deploy/nginx.conf"
NEW_CERTIFICATE = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes"


def share_tokens(cluster: Cluster) -> None:
    """Lets a test call each node by itself, with the cluster's tokens."""
    for node in cluster.nodes.values():
        node.tokens = cluster.tokens


def start_proxy(cluster: Cluster, addresses: Sequence[str] = ()) -> Client:
    """Starts nginx with the shipped configuration. Its first request goes to the first address."""
    servers = itertools.cycle(addresses or [node.address for node in cluster.nodes.values()])
    certificate = cluster.folder / "proxy.pem"
    if not certificate.exists():
        names = "IP:127.0.0.1,DNS:flags.example,DNS:staging.flags.example"
        line = f"{NEW_CERTIFICATE} -subj /CN=proxy -keyout proxy.key -out proxy.pem"
        line += f" -addext subjectAltName={names} -addext basicConstraints=CA:FALSE"
        subprocess.run(line.split(), cwd=cluster.folder, capture_output=True, check=True)

    port = free_port()
    shipped = CONFIGURATION.read_text().replace("listen 443", f"listen 127.0.0.1:{port}")
    shipped = re.sub(r"flags-\d:7400", lambda _: next(servers), shipped)
    start_nginx(cluster.stack, shipped.replace("/etc/featureops", str(cluster.folder)), port)

    proxy = Client(f"127.0.0.1:{port}", ca_cert=certificate)
    proxy.tokens = cluster.tokens
    return proxy


def start_balancer(stack: ExitStack, addresses: Sequence[str]) -> str:
    """Starts a TCP load balancer that gives each connection to the next address, and returns its own address."""
    servers = itertools.cycle(addresses)

    def copy(source: socket.socket, target: socket.socket) -> None:
        with suppress(OSError):
            while data := source.recv(65_536):
                target.sendall(data)

    class Connection(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            host, port = next(servers).split(":")
            with socket.create_connection((host, int(port))) as node:
                threading.Thread(target=copy, args=(node, self.request), daemon=True).start()
                copy(self.request, node)

    balancer = stack.enter_context(socketserver.ThreadingTCPServer(("127.0.0.1", 0), Connection))
    balancer.daemon_threads = True
    threading.Thread(target=balancer.serve_forever, daemon=True).start()
    stack.callback(balancer.shutdown)
    return f"127.0.0.1:{balancer.server_address[1]}"


@contextmanager
def frozen(node: Node) -> Iterator[None]:
    """The node's machine accepts connections, but the node answers none."""
    node.process.send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        node.process.send_signal(signal.SIGCONT)
