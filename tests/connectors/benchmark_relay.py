"""Measures a relay's memory and processor time against a node's, and a node's cost of many rule streams. Needs wrk.

FEATUREOPS_BIN=target/release/featureops PYTHONPATH=tests python3 -m connectors.benchmark_relay
"""

import json
import re
import resource
import selectors
import socket
import statistics
import struct
import time
from pathlib import Path

from connectors.benchmark_ofrep import BOOLEAN, FLAGS, RULES, SCRIPT, USERS, measure, processor_seconds, start
from connectors.servers import ENVIRONMENT, Sandbox
from harness import Node

RELAY_FLAGS = 1_000
STREAMS = 1_000
SECONDS = 30
CHANGE_SECONDS = 10


def heap_mb(pid: int) -> float:
    status = Path(f"/proc/{pid}/status").read_text()
    return int(re.findall(r"RssAnon:\s+(\d+)", status)[0]) / 1_000


def open_stream(node: Node) -> socket.socket:
    """The stream that an in-process provider follows."""
    message = json.dumps({"providerId": "featureops-sdk"}).encode()
    body = struct.pack(">BI", 0, len(message)) + message
    host, port = node.address.split(":")
    stream = socket.create_connection((host, int(port)))
    head = (
        "POST /flagd.sync.v1.FlagSyncService/SyncFlags HTTP/1.1\r\nhost: localhost\r\nfeatureops-sync: 2\r\n"
        f"featureops-operators: 1\r\ncontent-type: application/connect+json\r\ncontent-length: {len(body)}\r\n\r\n"
    )
    stream.sendall(head.encode() + body)
    return stream


def read_for(streams: selectors.BaseSelector, seconds: float, marker: bytes) -> int:
    """The number of streams that received the marker."""
    end, reached = time.monotonic() + seconds, set()
    tails: dict[int, bytes] = {}
    while time.monotonic() < end:
        for key, _ in streams.select(0.1):
            data = tails.get(key.fd, b"") + key.data.recv(1 << 20)
            tails[key.fd] = data[-len(marker) :]
            if marker in data:
                reached.add(key.fd)
    return len(reached)


def stream_cores(node: Node) -> float:
    with selectors.DefaultSelector() as streams:
        for _ in range(STREAMS):
            stream = node.stack.enter_context(open_stream(node))
            streams.register(stream, selectors.EVENT_READ, stream)
        assert read_for(streams, CHANGE_SECONDS, b"checkout") == STREAMS
        before, began = processor_seconds(node.process.pid), time.monotonic()
        for change in range(SECONDS // CHANGE_SECONDS):
            key = f"changed-{change}"
            node.run(f"flag set {key} {BOOLEAN}")
            assert read_for(streams, CHANGE_SECONDS, key.encode()) == STREAMS
        used = processor_seconds(node.process.pid) - before
        for own in streams.get_map().values():
            own.data.close()
    return used / (time.monotonic() - began)


def compare_relay(sandbox: Sandbox, node: Node) -> None:
    for number in range(FLAGS, RELAY_FLAGS):
        node.run(f"flag set flag-{number} {BOOLEAN} {RULES[number % len(RULES)]}")
    options = [f"--upstream={node.url}", "--data=relay"]
    relay = Node(sandbox, *options, command="relay", folder=sandbox.folder, variables=ENVIRONMENT).start()
    time.sleep(CHANGE_SECONDS)
    print(f"an idle relay with {RELAY_FLAGS} flags: {heap_mb(relay.process.pid):.0f} MB of heap (target: 50)")
    targets = [(relay.process.pid, relay.address), (node.process.pid, node.address)]
    for name, flag, users in [
        ("a percentage", "flag-2", USERS),
        ("an experiment, mostly first reads", "checkout", USERS),
        ("an experiment, returning users", "checkout", 1_000),
    ]:
        (sandbox.folder / "post.lua").write_text(SCRIPT % users)
        path = f"ofrep/v1/evaluate/flags/{flag}"
        rounds = [[measure(sandbox, pid, f"http://{at}/{path}", 5) for pid, at in targets] for _ in range(3)]
        relayed, direct = map(statistics.median, zip(*rounds, strict=True))
        print(f"{name}: relay {relayed:.1f} us, node {direct:.1f} us: {relayed / direct:.2f}x (target: 1x)")


def main() -> None:
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    with Sandbox() as sandbox:
        node = start(sandbox)
        print(
            f"{STREAMS} streams of {FLAGS} flags, with a change every {CHANGE_SECONDS} s: "
            f"{stream_cores(node):.3f} cores (target: 0.1)"
        )
        compare_relay(sandbox, node)


if __name__ == "__main__":
    main()
