"""Compares a node's processor time for one remote evaluation across several binaries, in one run.

One client sends all of them the same requests, over gRPC and OFREP: for a percentage split, and for an experiment's
known and new users. The binaries take turns in short rounds. Each ratio compares with the first binary. The run fails
if the last binary costs over a tenth more than the one before it.
"""

import argparse
import functools
import itertools
import json
import shlex
import socket
import statistics
import struct
import subprocess
import sys
import time
from collections.abc import Callable, Iterable
from contextlib import ExitStack
from http import HTTPStatus
from pathlib import Path
from typing import NamedTuple

from harness import Client, free_address, spawn, temporary_folder, wait_for
from harness.processor_time import processor_seconds

MAX_RATIO = 1.1
IN_FLIGHT = 64
# A node stores exposures in the background, and that work belongs to the round.
STORING_SECONDS = 0.5
BOOLEAN = "--type boolean --variant on=true --variant off=false --default off --safe off"

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
DATA, HEADERS, RESET, SETTINGS, PING, GO_AWAY, WINDOW_UPDATE = 0, 1, 3, 4, 6, 7, 8
END_STREAM = ACKNOWLEDGED = 1
END_HEADERS = 4
FRAME_HEAD_BYTES = 9


class Call(NamedTuple):
    path: str
    content_type: str
    body: bytes
    expected: bytes
    """Every answer that serves a variant contains this."""


def field(number: int, content: bytes) -> bytes:
    """A protobuf field of fewer than 128 bytes."""
    assert len(content) < 128
    return bytes([number << 3 | 2, len(content)]) + content


def grpc_call(flag: str, context: dict[str, str]) -> Call:
    entries = (field(1, name.encode()) + field(2, field(3, value.encode())) for name, value in context.items())
    attributes = b"".join(field(1, entry) for entry in entries)
    message = field(1, b"production") + field(2, flag.encode()) + field(3, attributes)
    body = struct.pack(">BI", 0, len(message)) + message
    # A value whose field `bool_value` is set.
    return Call("/featureops.v1.EvaluationService/Evaluate", "application/grpc", body, b"\x02\x20")


def ofrep_call(flag: str, context: dict[str, str]) -> Call:
    body = json.dumps({"context": context}).encode()
    return Call(f"/ofrep/v1/evaluate/flags/{flag}", "application/json", body, b'"SPLIT"')


def calls_for(call: Callable[[str, dict[str, str]], Call], flag: str, users: Callable[[], Iterable[int]]) -> list[Call]:
    return [call(flag, {"targetingKey": f"user-{user}", "plan": "pro"}) for user in users()]


def frame(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
    return len(payload).to_bytes(3) + struct.pack(">BBI", kind, flags, stream) + payload


class Connection:
    """Just enough HTTP/2 to keep many calls in flight, at little cost to the cores that the node shares."""

    def __init__(self, stack: ExitStack, address: str) -> None:
        host, port = address.split(":")
        self._socket = stack.enter_context(socket.create_connection((host, int(port)), timeout=60))
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._frames = stack.enter_context(self._socket.makefile("rb"))
        self._streams = itertools.count(1, 2)
        self._socket.sendall(PREFACE + frame(SETTINGS, 0, 0, b"") + frame(WINDOW_UPDATE, 0, 0, (1 << 30).to_bytes(4)))

    def _request(self, call: Call) -> bytes:
        headers = {":method": "POST", ":scheme": "http", ":authority": "localhost", ":path": call.path}
        headers |= {"content-type": call.content_type}
        literals = (
            bytes([0, len(name), *name.encode(), len(value), *value.encode()]) for name, value in headers.items()
        )
        stream = next(self._streams)
        return frame(HEADERS, END_HEADERS, stream, b"".join(literals)) + frame(DATA, END_STREAM, stream, call.body)

    def send(self, calls: list[Call]) -> None:
        """Sends calls of one kind at once, and checks their answers."""
        self._socket.sendall(b"".join(map(self._request, calls)))
        ended = 0
        served = 0
        while ended < len(calls):
            head = self._frames.read(FRAME_HEAD_BYTES)
            kind, flags = head[3:5]
            payload = self._frames.read(int.from_bytes(head[:3]))
            assert kind not in (RESET, GO_AWAY), f"the node ended a call or the connection: {payload!r}"
            if kind in (DATA, HEADERS):
                ended += flags & END_STREAM
                served += kind == DATA and calls[0].expected in payload
            elif kind in (SETTINGS, PING) and not flags & ACKNOWLEDGED:
                self._socket.sendall(frame(kind, ACKNOWLEDGED, 0, payload if kind == PING else b""))
        assert served == len(calls), f"only {served} of {len(calls)} answers served a variant"


class Server:
    def __init__(self, stack: ExitStack, binary: str) -> None:
        self.binary = binary
        self.client = Client(free_address())
        command = [binary, "serve", "--listen", self.client.address, "--set=log_filter=error"]
        self.process = spawn(stack, command, temporary_folder(stack))
        wait_for("the node", lambda: self.client.request("/readyz")[0] == HTTPStatus.OK, ignoring=(OSError,))
        self.run(f"flag set share {BOOLEAN} --rule 'always -> split on=25%,off=75%'")
        self.run(f"flag set checkout {BOOLEAN}")
        self.run("experiment run checkout --metric purchase")

    def run(self, line: str) -> None:
        """Each binary is set up by its own command line."""
        subprocess.run([self.binary, "--server", self.client.url, *shlex.split(line)], check=True, capture_output=True)

    def seconds_per_call(self, calls: list[Call]) -> float:
        with ExitStack() as stack:
            connection = Connection(stack, self.client.address)
            before = processor_seconds(self.process.pid)
            for first in range(0, len(calls), IN_FLIGHT):
                connection.send(calls[first : first + IN_FLIGHT])
            time.sleep(STORING_SECONDS)
            return (processor_seconds(self.process.pid) - before) / len(calls)

    def enrolled_users(self) -> int:
        name = "environments/production/experiments/checkout-test"
        return int(self.client.call("ExperimentService/GetExperimentStatus", name=name).get("exposedUnits", 0))


def compare(name: str, servers: list[Server], next_calls: Callable[[], list[Call]], rounds: int) -> bool:
    """Prints one line, and returns whether the last binary is within the limit. A first round only warms up."""
    measured = []
    for number in range(rounds + 1):
        calls = next_calls()
        first = number % len(servers)
        seconds = {server: server.seconds_per_call(calls) for server in servers[first:] + servers[:first]}
        measured.append([seconds[server] for server in servers])
    del measured[0]

    cells = []
    for column in range(len(servers)):
        microseconds = 1e6 * statistics.median(row[column] for row in measured)
        ratios = [row[column] / row[0] for row in measured]
        cells.append(f"{microseconds:7.1f} us {statistics.median(ratios):.2f}x ({min(ratios):.2f}-{max(ratios):.2f})")
    print(f"{name:<20}", *cells, flush=True)
    return statistics.median(row[-1] / row[-2] for row in measured) <= MAX_RATIO


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binaries", type=Path, nargs="+", help="the oldest first, all built with the same profile")
    parser.add_argument("--rounds", type=int, default=11)
    parser.add_argument("--calls", type=int, default=20_000, help="in each round")
    options = parser.parse_args()
    if len(options.binaries) < 2:
        parser.error("give at least two binaries")

    new_users = itertools.count(options.calls)
    kinds: dict[str, tuple[str, Callable[[], Iterable[int]]]] = {
        "percentage": ("share", lambda: range(options.calls)),
        "known users": ("checkout", lambda: range(options.calls)),
        "new users": ("checkout", lambda: itertools.islice(new_users, options.calls)),
    }
    protocols = {"gRPC": grpc_call, "OFREP": ofrep_call}

    results = []
    with ExitStack() as stack:
        servers = [Server(stack, str(binary.resolve())) for binary in options.binaries]
        print("columns:", *options.binaries)
        for (kind, (flag, users)), (protocol, call) in itertools.product(kinds.items(), protocols.items()):
            next_calls = functools.partial(calls_for, call, flag, users)
            results.append(compare(f"{protocol}, {kind}", servers, next_calls, options.rounds))

        # A node that drops exposures would seem cheap.
        sent = next(new_users)
        enrolled = [server.enrolled_users() for server in servers]
        print(f"enrolled of {sent} users:", *enrolled)

    if not all(results):
        print(f"The last binary costs more than {MAX_RATIO} times as much as the one before it.", file=sys.stderr)
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
