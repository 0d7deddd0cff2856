"""Several featureops nodes on loopback that form one cluster."""

from collections.abc import Mapping
from contextlib import ExitStack
from pathlib import Path

from harness.client import Client
from harness.node import STOP_SECONDS, Node
from harness.processes import free_address, temporary_folder

PROMOTION_ATTEMPTS = 120


class Cluster(Client):
    """Nodes by their number, from 1. Commands and requests go to `entry`, or else to the first node that runs."""

    # A read may meet an election.
    read_attempts = 10

    def __init__(
        self,
        stack: ExitStack,
        size: int = 1,
        *,
        settings: Mapping[str, object] | None = None,
        folder: Path | None = None,
        variables: Mapping[str, str] | None = None,
        logs: bool = False,
    ) -> None:
        """Starts `size` voters in `folder`. With `logs`, node 1 writes its output to `1.log` there, and so on."""
        super().__init__(variables=variables)
        self.stack = stack
        self.settings = settings
        self.folder = folder or temporary_folder(stack)
        self.logs = logs
        self.entry = ""
        self.nodes: dict[int, Node] = {}
        self.peers: dict[int, str] = {}
        """The address at which the other nodes reach each node."""
        for _ in range(size):
            self.add()

    @property
    def address(self) -> str:
        if self.entry or not self.nodes:
            return self.entry
        return next(iter((self.running() or self.nodes).values())).address

    def add(
        self,
        *options: str,
        data: str = "",
        folder: Path | None = None,
        peer: str = "",
        advertise: str = "",
        promote: bool = True,
    ) -> Node:
        """Starts the next node, which joins through node 1, and by default makes it a voter.

        Its data folder is named after its number, unless `data` is given. It listens for other nodes at `peer`, and
        tells them to use `advertise`, such as the address of a proxy.
        """
        number = len(self.nodes) + 1
        peer = peer or free_address()
        membership = ["--data", data or str(number), "--node", str(number), "--peer-listen", peer]
        if advertise:
            membership += ["--advertise", advertise]
        if number > 1:
            membership += ["--join", self.peers[1]]
        else:
            # A test that needs the event history turns it on, with a place that its nodes share.
            membership.append("--set=initial_history=off")
        node = Node(
            self.stack,
            *membership,
            *options,
            settings=self.settings,
            folder=folder or self.folder,
            variables=self.variables,
            log=self.folder / f"{number}.log" if self.logs else None,
        )
        node.command_seconds = self.command_seconds
        node.request_seconds = self.request_seconds

        self.nodes[number] = node.start()
        self.peers[number] = advertise or peer
        if number > 1 and promote:
            self.run(f"cluster promote {number}", attempts=PROMOTION_ATTEMPTS)
        return node

    def running(self) -> dict[int, Node]:
        return {number: node for number, node in self.nodes.items() if node.is_running}

    def leader(self) -> int:
        return int(self.read("cluster status")["leader"])

    def kill_leader(self) -> int:
        """Returns the number of the node that it killed."""
        number = self.leader()
        self.nodes[number].kill()
        return number

    def kill(self) -> None:
        """Kills all nodes before it waits for any, so that none sees the others fail."""
        for node in self.nodes.values():
            node.process.kill()
        for node in self.nodes.values():
            node.process.wait()

    def stop(self) -> None:
        """Shuts all nodes down at the same time."""
        for node in self.nodes.values():
            node.process.terminate()
        for node in self.nodes.values():
            node.process.wait(STOP_SECONDS)

    def start(self) -> None:
        """Starts all nodes again, after all of them have ended. None is ready before a majority runs."""
        for node in self.nodes.values():
            node.start(wait=False)
        for node in self.nodes.values():
            node.wait_until_ready()
