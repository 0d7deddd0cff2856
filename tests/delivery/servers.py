"""Three nodes with tokens and two relays, and the faults that hit them."""

import json
import os
import resource
import signal
import subprocess
import tempfile
import time
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from local_cluster import LocalCluster, spawn, wait_for
from nginx import start_nginx
from node_process import free_port, start_node

import reference
from peer_proxy import PeerProxy
from reference import NODES, RELAYS


class Servers(LocalCluster):
    def __init__(self, binary: str, stack: ExitStack, site: str, with_relays: bool) -> None:
        self.binary, self.stack = os.path.abspath(binary), stack
        self.folder = stack.enter_context(tempfile.TemporaryDirectory())
        self.relays = RELAYS if with_relays else []
        self.ports = {name: free_port() for name in NODES + self.relays}
        self.options = f"--cors-origin {site} --set log_filter=off"
        self.lines: dict[str, str] = {}
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.cut_off: tuple[str, int] | None = None
        self.operated, self.sign_in = NODES[0], ""
        self.relay_tokens = 0
        join = ""
        for node in NODES:
            peer = free_port()
            proxy = stack.enter_context(PeerProxy(node, peer, lambda: self.cut_off))
            stack.callback(proxy.shutdown)
            peers = f"--peer-listen 127.0.0.1:{peer} --advertise 127.0.0.1:{proxy.port} {join}"
            self.lines[node] = f"--node {node} {peers} --anonymous-evaluation none"
            self.start(node)
            self.run(f"cluster promote {node}" if join else "flag list", attempts=120)
            join = join or f"--join 127.0.0.1:{proxy.port}"
        admin = Path(self.folder, "admin.token")
        admin.write_text(self.create_token("root --role admin"))
        self.sign_in = f"--token-file {admin}"
        self.token = self.create_token("shop --role evaluate --role track")
        self.browser_token = self.create_token("site --role browser --client-flags --in production")
        if with_relays:
            self.issue_relay_token()
        self.proxy_ports = {(server, prefix): free_port() for server in self.ports for prefix in reference.PREFIXES}
        blocks = [
            f"""server {{ listen 127.0.0.1:{port}; location {prefix}/ {{
                proxy_pass {self.url(server)}/; {prefix and f"proxy_set_header X-Forwarded-Prefix {prefix};"}
            }} }}"""
            for (server, prefix), port in self.proxy_ports.items()
        ]
        start_nginx(stack, "\n".join(blocks), self.proxy_ports[NODES[0], ""])

    def issue_relay_token(self) -> None:
        self.relay_tokens += 1
        secret = self.create_token(f"edge-{self.relay_tokens} --role relay --in production")
        Path(self.folder, "relay.token").write_text(secret)

    @property
    def address(self) -> str:
        """Commands go to a node that the fault spares."""
        return f"127.0.0.1:{self.ports[self.operated]}"

    def url(self, server: str, prefix: str | None = None) -> str:
        if prefix is not None:
            return f"http://127.0.0.1:{self.proxy_ports[server, prefix]}{prefix}"
        return f"http://127.0.0.1:{self.ports[server]}"

    def run(self, line: str, attempts: int = 1) -> str:
        return super().run(f"{self.sign_in} {line}", attempts)

    def create_token(self, line: str) -> str:
        return str(self.read(f"token create {line}")["secret"])

    def start(self, server: str) -> None:
        address = f"127.0.0.1:{self.ports[server]}"
        options = f"{self.lines[server]} --data {server} {self.options}".split()
        if server in NODES:
            self.processes[server] = start_node(self.stack, self.binary, self.folder, address, *options)
        else:
            command = [self.binary, "relay", "--listen", address, *options]
            self.processes[server] = spawn(self.stack, command, self.folder)

    def kill(self, server: str) -> None:
        if process := self.processes.pop(server, None):
            process.kill()
            process.wait()

    def serves(self, server: str, flag: str) -> str | None:
        """The flag's value there, or None without an answer."""
        headers = {"content-type": "application/json", "authorization": f"Bearer {self.token}"}
        body = json.dumps({"context": reference.KNOWN_USER}).encode()
        request = urllib.request.Request(f"{self.url(server)}/ofrep/v1/evaluate/flags/{flag}", body, headers)
        with suppress(OSError), urllib.request.urlopen(request, timeout=30) as response:
            return str(json.load(response).get("value"))
        return None

    def wait_until_serving(self, servers: list[str]) -> None:
        wait_for(f"answers from {servers}", lambda: all(self.serves(server, "launched") for server in servers))

    def choose(self, is_leader: bool) -> str:
        """Picks the node that will fail, and restarts the relays so that they follow it."""
        wait_for("a leader", lambda: self.read("cluster status").get("leader") in NODES)
        leader = self.read("cluster status")["leader"]
        chosen = next(node for node in NODES if (node == leader) == is_leader)
        self.operated = next(node for node in NODES if node != chosen)
        for relay in self.relays:
            self.kill(relay)
            upstream = ",".join(map(self.url, reference.upstreams(relay, chosen)))
            self.lines[relay] = f"--upstream {upstream} --token-file relay.token --name {relay}"
            self.start(relay)
        self.wait_until_serving(NODES + self.relays)
        return chosen

    @contextmanager
    def fault(self, fault: str, chosen: str) -> Iterator[None]:
        pid, states = self.processes[chosen].pid, reference.states(fault, chosen)
        frozen = [self.processes[server] for server in self.ports if states[server] == "frozen"]
        dead = [server for server in self.ports if states[server] == "dead"]
        for process in frozen:
            process.send_signal(signal.SIGSTOP)
        for server in dead:
            self.kill(server)
        if fault == "node-cut-off":
            self.cut_off = (chosen, pid)
        elif fault == "relay-token-rotated" and self.relays:
            self.issue_relay_token()
            self.run(f"token revoke edge-{self.relay_tokens - 1}")
            # A revoked token's stream lasts up to a second.
            time.sleep(1.5)
        elif fault == "disk-full":
            resource.prlimit(pid, resource.RLIMIT_FSIZE, (1, resource.RLIM_INFINITY))
        elif fault == "cluster-down-relays-restarted":
            for relay in self.relays:
                self.kill(relay)
                self.start(relay)
        yield
        self.cut_off = None
        for process in frozen:
            process.send_signal(signal.SIGCONT)
        if fault == "disk-full":
            # A node that failed to write its log needs a restart.
            self.kill(chosen)
            dead.append(chosen)
        for server in dead:
            self.start(server)
