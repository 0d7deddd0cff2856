"""The traces of the reference company, encoded once and patched for each export.

A request takes one of 167 journeys through three of 60 services, which have 500 routes in all. Its root span reads
20 of 50 flags. One request in a hundred fails in its last service, whatever its variants.
"""

import gzip
import random
from collections import Counter, defaultdict
from collections.abc import Iterator
from dataclasses import dataclass

import numpy as np
from numpy.typing import NDArray

from telemetry.spans import ROOT, SERVER, SPANS, description, evaluations, field, from_service, times

SERVICES = 60
ROUTES = 500
GUARDED_FLAGS = 50
FLAGS_PER_REQUEST = 20
EXPORT_SECONDS = 5
FAILURE_RATE = 0.01
BATCH_SPANS = 512

TIERS = ("gateway", "checkout", "stock")
JOURNEYS = -(-ROUTES // len(TIERS))
FAILING_SPAN = SPANS.index(("stock", SERVER))
STATUS_ERROR = 2

# Every span begins with the fields that change. The offsets are those of their values.
TRACE_MARK = b"<the trace's id>"
HEAD = field(1, TRACE_MARK) + times(0, 0) + field(15, bytes([3 << 3, 0]))
START_OFFSET = len(TRACE_MARK) + 1
END_OFFSET = START_OFFSET + 9
STATUS_OFFSET = len(HEAD) - 1 - HEAD.index(TRACE_MARK)
USER_MARK = "<a user>"

Bytes = NDArray[np.uint8]
Indexes = NDArray[np.int64]


@dataclass(frozen=True)
class Span:
    request: int
    position: int
    encoded: bytes


@dataclass(frozen=True)
class Requests:
    """What is new in each export interval. Each array has one row for each request."""

    trace_ids: Bytes
    users: Bytes
    statuses: Bytes
    # These two have one column for each span.
    starts_ns: Indexes
    ends_ns: Indexes


class Batch:
    """One request of a service's exporter, with the places to patch."""

    def __init__(self, service: str, spans: list[Span]) -> None:
        self.template = from_service(service, (span.encoded for span in spans))
        self.requests = np.array([span.request for span in spans])
        self.positions = np.array([span.position for span in spans])
        self.span_offsets = offsets(self.template, TRACE_MARK)
        self.user_offsets = offsets(self.template, USER_MARK.encode())
        self.user_requests = np.repeat(self.requests[self.positions == ROOT], FLAGS_PER_REQUEST)

    def gzipped(self, requests: Requests) -> bytes:
        body = np.frombuffer(self.template, np.uint8).copy()
        patch(body, self.span_offsets, requests.trace_ids[self.requests])
        patch(body, self.user_offsets, requests.users[self.user_requests])
        for offset, times_ns in ((START_OFFSET, requests.starts_ns), (END_OFFSET, requests.ends_ns)):
            encoded = times_ns[self.requests, self.positions].astype("<u8").view(np.uint8)
            patch(body, self.span_offsets + offset, encoded.reshape(-1, 8))

        can_fail = self.positions == FAILING_SPAN
        body[self.span_offsets[can_fail] + STATUS_OFFSET] = requests.statuses[self.requests[can_fail]]
        return gzip.compress(body.data, 1)


def offsets(body: bytes, mark: bytes) -> Indexes:
    lengths = np.array([len(part) + len(mark) for part in body.split(mark)[:-1]], np.int64)
    return np.cumsum(lengths) - len(mark)


def patch(body: Bytes, starts: Indexes, rows: Bytes) -> None:
    body[starts[:, None] + np.arange(rows.shape[1])] = rows


def deal_variants(rng: random.Random) -> Iterator[str]:
    """Exactly one in four is `on`. Every interval repeats the variants, so a chance excess would become a mismatch."""
    while True:
        yield from rng.sample(["on", "off", "off", "off"], 4)


def route_of(journey: int, tier: str) -> int:
    route = journey * len(TIERS) + TIERS.index(tier)
    return route if route < ROUTES else route - len(TIERS)


class Company:
    """Has the batches of one export interval, by the number of their service."""

    def __init__(self, requests_per_interval: int) -> None:
        self.requests_per_interval = requests_per_interval
        self.rng = np.random.default_rng(1)
        self.exposures: Counter[int] = Counter()
        """The requests of one interval that get `on`, by flag."""

        self.batches: dict[int, list[Batch]] = {}
        for service, spans in sorted(self.encode_spans().items()):
            name = f"{TIERS[service % len(TIERS)]}-{service // len(TIERS)}"
            firsts = range(0, len(spans), BATCH_SPANS)
            self.batches[service] = [Batch(name, spans[first : first + BATCH_SPANS]) for first in firsts]

    def encode_spans(self) -> dict[int, list[Span]]:
        rng = random.Random(1)
        dealers = [deal_variants(rng) for _ in range(GUARDED_FLAGS)]
        services: dict[int, list[Span]] = defaultdict(list)
        for request in range(self.requests_per_interval):
            journey = request * JOURNEYS // self.requests_per_interval
            flags = [(journey + step) % GUARDED_FLAGS for step in range(FLAGS_PER_REQUEST)]
            variants = {flag: next(dealers[flag]) for flag in flags}
            self.exposures.update(flag for flag in flags if variants[flag] == "on")

            root_id = rng.randbytes(8)
            for position, (tier, _) in enumerate(SPANS):
                route = route_of(journey, tier)
                if position == ROOT:
                    rest = field(2, root_id) + evaluations(variants, USER_MARK)
                else:
                    rest = field(2, rng.randbytes(8)) + field(4, root_id)
                encoded = field(2, HEAD + description(position, route, rng) + rest)
                services[route % SERVICES].append(Span(request, position, encoded))
        return services

    def draw_requests(self, until_ns: int) -> Requests:
        """The requests of the interval that ends at this time. Trace ids have 128 random bits, so none repeats."""
        count = self.requests_per_interval
        shape = (count, len(SPANS))
        ends_ns = until_ns - self.rng.integers(EXPORT_SECONDS * 10**9, size=(count, 1))
        durations_ns = 1e6 * self.rng.lognormal(1 + np.arange(len(SPANS)) / 3, 0.3, shape)
        has_failed = self.rng.random(count) < FAILURE_RATE
        return Requests(
            trace_ids=self.rng.integers(256, size=(count, len(TRACE_MARK)), dtype=np.uint8),
            users=self.rng.integers(ord("a"), ord("z") + 1, size=(count, len(USER_MARK)), dtype=np.uint8),
            statuses=np.where(has_failed, STATUS_ERROR, 0).astype(np.uint8),
            starts_ns=ends_ns - durations_ns.astype(np.int64),
            ends_ns=np.broadcast_to(ends_ns, shape),
        )
