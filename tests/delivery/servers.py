"""Three nodes with tokens and two relays, and the faults that hit them."""

import resource
import signal
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress

from delivery import reference
from delivery.peer_proxy import PeerProxy
from delivery.reference import NODES, RELAYS
from harness import CallError, Cluster, Node, free_port, start_nginx, wait_for

REQUEST_SECONDS = 30


class Servers:
    """The cluster and its relays under the names that `reference` gives them, each also behind nginx."""

    def __init__(self, stack: ExitStack, site: str, with_relays: bool) -> None:
        self.cluster = cluster = Cluster(stack, size=0)
        cluster.request_seconds = REQUEST_SECONDS
        self.relays = RELAYS if with_relays else []
        self.options = ["--cors-origin", site, "--set", "log_filter=off"]
        self.by_name: dict[str, Node] = {}
        self.cut_off: tuple[str, int] | None = None
        self.operated = NODES[0]
        self.relay_tokens = 0
        for node in NODES:
            peer = free_port()
            proxy = stack.enter_context(PeerProxy(node, peer, lambda: self.cut_off))
            stack.callback(proxy.shutdown)
            options = ["--anonymous-evaluation", "none", *self.options]
            self.by_name[node] = cluster.add(*options, peer=f"127.0.0.1:{peer}", advertise=f"127.0.0.1:{proxy.port}")
        for relay in self.relays:
            self.by_name[relay] = Node(stack, command="relay", folder=cluster.folder)
            self.by_name[relay].request_seconds = REQUEST_SECONDS
        cluster.create_token("root", "--role admin")
        self.token = cluster.create_token("shop", "--role evaluate --role track")
        self.browser_token = cluster.create_token("site", "--role browser --client-flags --in production")
        if with_relays:
            self.issue_relay_token()
        self.proxy_ports = {(server, prefix): free_port() for server in self.by_name for prefix in reference.PREFIXES}
        blocks = [
            f"""server {{ listen 127.0.0.1:{port}; location {prefix}/ {{
                proxy_pass {self.url(server)}/; {prefix and f"proxy_set_header X-Forwarded-Prefix {prefix};"}
            }} }}"""
            for (server, prefix), port in self.proxy_ports.items()
        ]
        start_nginx(stack, "\n".join(blocks), self.proxy_ports[NODES[0], ""])

    def issue_relay_token(self) -> None:
        self.relay_tokens += 1
        secret = self.cluster.create_token(f"edge-{self.relay_tokens}", "--role relay --in production")
        (self.cluster.folder / "relay.token").write_text(secret)

    def url(self, server: str, prefix: str | None = None) -> str:
        if prefix is not None:
            return f"http://127.0.0.1:{self.proxy_ports[server, prefix]}{prefix}"
        return self.by_name[server].url

    def serves(self, server: str, flag: str) -> str | None:
        """The flag's value there, or None without an answer."""
        with suppress(OSError, CallError):
            path = f"/ofrep/v1/evaluate/flags/{flag}"
            return str(self.by_name[server].fetch(path, {"context": reference.KNOWN_USER}, self.token).get("value"))
        return None

    def wait_until_serving(self, servers: list[str]) -> None:
        wait_for(f"answers from {servers}", lambda: all(self.serves(server, "launched") for server in servers))

    def choose(self, is_leader: bool) -> str:
        """Picks the node that will fail, and restarts the relays so that they follow it."""
        wait_for("a leader", lambda: self.cluster.read("cluster status").get("leader") in NODES)
        leader = self.cluster.read("cluster status")["leader"]
        chosen = next(node for node in NODES if (node == leader) == is_leader)
        self.operated = next(node for node in NODES if node != chosen)
        # Commands go to a node that the fault spares.
        self.cluster.entry = self.by_name[self.operated].address
        for name in self.relays:
            relay, upstream = self.by_name[name], ",".join(map(self.url, reference.upstreams(name, chosen)))
            relay.kill()
            relay.options = f"--upstream {upstream} --token-file relay.token --name {name} --data {name}".split()
            relay.options += self.options
            relay.start(wait=False)
        self.wait_until_serving(NODES + self.relays)
        return chosen

    @contextmanager
    def fault(self, fault: str, chosen: str) -> Iterator[None]:
        pid, states = self.by_name[chosen].process.pid, reference.states(fault, chosen)
        frozen = [self.by_name[server].process for server in self.by_name if states[server] == "frozen"]
        dead = [server for server in self.by_name if states[server] == "dead"]
        for process in frozen:
            process.send_signal(signal.SIGSTOP)
        for server in dead:
            self.by_name[server].kill()
        if fault == "node-cut-off":
            self.cut_off = (chosen, pid)
        elif fault == "relay-token-rotated" and self.relays:
            self.issue_relay_token()
            self.cluster.run(f"token revoke edge-{self.relay_tokens - 1}")
            # A revoked token's stream lasts up to a second.
            time.sleep(1.5)
        elif fault == "disk-full":
            resource.prlimit(pid, resource.RLIMIT_FSIZE, (1, resource.RLIM_INFINITY))
        elif fault == "cluster-down-relays-restarted":
            for relay in self.relays:
                self.by_name[relay].kill()
                self.by_name[relay].start(wait=False)
        yield
        self.cut_off = None
        for process in frozen:
            process.send_signal(signal.SIGCONT)
        if fault == "disk-full":
            # A node that failed to write its log needs a restart.
            self.by_name[chosen].kill()
            dead.append(chosen)
        for server in dead:
            self.by_name[server].start(wait=False)
