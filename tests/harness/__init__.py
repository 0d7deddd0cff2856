"""Starts featureops nodes on loopback, and calls them by command line and HTTP. It needs only the standard library.

    with ExitStack() as stack:
        node = Node(stack).start()
        node.run("flag create checkout")
        assert node.read("flag list")["flags"]

Put `tests` on PYTHONPATH to use it. FEATUREOPS_BIN names the binary, which is target/debug/featureops by default.
"""

from harness.client import CallError, Client, CommandError
from harness.cluster import Cluster
from harness.nginx import start_nginx
from harness.node import Node
from harness.processes import free_address, free_port, spawn, temporary_folder
from harness.variables import BINARY, IS_LONG, ROOT, RUN_VARIABLES
from harness.waiting import wait_for, wait_for_value

__all__ = [
    "BINARY",
    "IS_LONG",
    "ROOT",
    "RUN_VARIABLES",
    "CallError",
    "Client",
    "Cluster",
    "CommandError",
    "Node",
    "free_address",
    "free_port",
    "spawn",
    "start_nginx",
    "temporary_folder",
    "wait_for",
    "wait_for_value",
]
