"""What the benchmarks of spans share: a trace in OTLP's encoding, and the guarded flags that it reads."""

import random
import struct
from collections.abc import Iterable, Mapping
from functools import cache
from http.client import HTTPConnection

from harness import Client

INTERNAL, SERVER, CLIENT = 1, 2, 3
# In the order in which they end. The last is the root.
SPANS = [
    *(("stock", kind) for kind in (CLIENT, INTERNAL, SERVER)),
    *(("checkout", kind) for kind in (CLIENT, CLIENT, INTERNAL, SERVER)),
    *(("gateway", kind) for kind in (CLIENT, INTERNAL, SERVER)),
]
ROOT = len(SPANS) - 1
GUARDED_METRICS = ("server_spans.error", "server_spans.duration")


def varint(number: int) -> bytes:
    return bytes([number]) if number < 0x80 else bytes([number & 0x7F | 0x80]) + varint(number >> 7)


def field(number: int, body: bytes) -> bytes:
    return varint(number << 3 | 2) + varint(len(body)) + body


def attributes(number: int, pairs: dict[str, str]) -> bytes:
    encoded = (field(1, name.encode()) + field(2, field(1, value.encode())) for name, value in pairs.items())
    return b"".join(field(number, pair) for pair in encoded)


@cache
def usual_attributes(route: int) -> bytes:
    pairs = {
        "http.request.method": "GET",
        "http.route": f"/api/v1/items{route}/{{id}}",
        "url.scheme": "https",
        "server.address": "shop.example",
        "server.port": "443",
        "network.protocol.version": "1.1",
        "network.peer.address": f"10.0.3.{route % 256}",
        "network.peer.port": "51234",
        "client.address": f"10.1.7.{route % 256}",
        "user_agent.original": "Mozilla/5.0 (X11; Linux x86_64) Firefox/128.0",
        "thread.name": f"worker-{route}",
        "thread.id": str(route),
        "code.function.name": f"shop.items{route}.show",
        "country": "DE",
    }
    return attributes(9, pairs)


@cache
def evaluation(flag: int, variant: str) -> bytes:
    pairs = {"key": f"f{flag}", "result.variant": variant, "result.reason": "split"}
    named = {f"feature_flag.{name}": value for name, value in pairs.items()}
    return field(2, b"feature_flag.evaluation") + attributes(3, named)


def evaluations(variants: Mapping[int, str], user: str) -> bytes:
    """The events of a span that has read these flags."""
    context = attributes(3, {"feature_flag.context.id": user})
    return b"".join(field(11, evaluation(flag, variant) + context) for flag, variant in variants.items())


def times(start_ns: int, end_ns: int) -> bytes:
    return struct.pack("<BQBQ", 7 << 3 | 1, start_ns, 8 << 3 | 1, end_ns)


def description(position: int, route: int, rng: random.Random) -> bytes:
    """The name, kind and 15 attributes of the span at this position of `SPANS`."""
    _, kind = SPANS[position]
    name = f"GET /items{route}" if kind == SERVER else f"step-{position}"
    path = attributes(9, {"url.path": f"/api/v1/items/{rng.getrandbits(32)}"})
    return field(5, name.encode()) + bytes([6 << 3, kind]) + usual_attributes(route) + path


def from_service(service: str, spans: Iterable[bytes]) -> bytes:
    resource = attributes(1, {"service.name": service, "service.version": "1.4.2", "host.name": f"{service}-1"})
    return field(1, field(1, resource) + field(2, b"".join(spans)))


def start_rollouts(leader: Client, flags: int) -> None:
    """Creates the flags f0, f1 and so on. Each serves `on` to a quarter of the users for an hour."""
    variants = "--type boolean --variant on=true --variant off=false --default off --safe off"
    guardrails = " ".join(f"--guardrail {metric}" for metric in GUARDED_METRICS)
    for flag in range(flags):
        leader.run(f"flag set f{flag} {variants}", attempts=10)
        leader.run(f"rollout start f{flag} --stages 25:1h,100 {guardrails}")


def export(connection: HTTPConnection, gzipped: bytes) -> int:
    """Sends a batch, and returns the status of the response."""
    headers = {"content-type": "application/x-protobuf", "content-encoding": "gzip"}
    connection.request("POST", "/v1/traces", gzipped, headers)
    response = connection.getresponse()
    response.read()
    return response.status
