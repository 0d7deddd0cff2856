"""A Kafka stand-in whose log a test writes batch by batch: transactions, compaction, retention and damage.

librdkafka's mock cluster can hold none of these. Only the oldest protocol versions with transactions are spoken.
"""

import io
import socketserver
import struct
import threading
import time
from dataclasses import dataclass, field
from typing import Any

from connectors.gateway import frame, read_frame
from connectors.servers import Sandbox

FETCH, LIST_OFFSETS, METADATA, API_VERSIONS = 1, 2, 3, 18
# Clients infer the record format from Produce.
VERSIONS = {0: 3, FETCH: 4, LIST_OFFSETS: 2, METADATA: 4, API_VERSIONS: 3}
GZIP, TRANSACTIONAL, CONTROL = 1, 16, 32
OUT_OF_RANGE, UNKNOWN_TOPIC, EARLIEST = 1, 3, -2


def pack(layout: str, *values: Any) -> bytes:
    return struct.pack(">" + layout, *values)


def unpack(stream: io.BytesIO, layout: str) -> tuple[Any, ...]:
    return struct.unpack(">" + layout, stream.read(struct.calcsize(">" + layout)))


def string(text: str) -> bytes:
    return pack("h", len(text)) + text.encode()


def read_string(stream: io.BytesIO) -> str:
    return stream.read(max(unpack(stream, "h")[0], 0)).decode()


def array(items: list[bytes]) -> bytes:
    return pack("i", len(items)) + b"".join(items)


def zigzag(number: int) -> bytes:
    rest, encoded = 2 * number if number >= 0 else -2 * number - 1, bytearray()
    while rest >= 0x80:
        rest, low = divmod(rest, 0x80)
        encoded.append(low | 0x80)
    return bytes([*encoded, rest])


def blob(data: bytes | None) -> bytes:
    return zigzag(-1) if data is None else zigzag(len(data)) + data


@dataclass
class Partition:
    """Each batch is a log segment of its own, so a fetch returns one."""

    batches: list[tuple[int, bytes]] = field(default_factory=list)
    aborted: list[tuple[int, int]] = field(default_factory=list)
    open_transactions: dict[int, int] = field(default_factory=dict)
    start: int = 0
    end: int = 0

    def append(
        self,
        *values: bytes | None,
        removed: int = 0,
        producer: int = -1,
        attributes: int = 0,
        key: bytes | None = None,
        null_header: bool = False,
    ) -> None:
        """`removed` further offsets belong to the batch, as after compaction."""
        headers = zigzag(1) + blob(b"traceparent") + blob(None) if null_header else zigzag(0)
        records = [blob(b"\0\0" + zigzag(at) + blob(key) + blob(value) + headers) for at, value in enumerate(values)]
        if producer >= 0:
            attributes |= TRANSACTIONAL
            self.open_transactions.setdefault(producer, self.end)
        offsets, now = len(values) + removed, int(time.time() * 1000)
        # Clients do not verify the checksum by default.
        body = pack("ibIhiqqqhi", 0, 2, 0, attributes, offsets - 1, now, now, producer, 0, 0) + array(records)
        self.batches.append((self.end + offsets, pack("q", self.end) + frame(body)))
        self.end += offsets

    def end_transaction(self, producer: int, commit: bool) -> None:
        self.append(
            pack("hi", 0, 0),
            key=pack("hh", 0, commit),
            producer=producer,
            attributes=CONTROL,
        )
        if not commit:
            self.aborted.append((producer, self.open_transactions[producer]))
        del self.open_transactions[producer]

    def stable_end(self) -> int:
        return min(self.open_transactions.values(), default=self.end)

    def fetch(self, offset: int) -> bytes:
        is_outside, stable = not self.start <= offset <= self.end, self.stable_end()
        data = b"" if is_outside else next((data for end, data in self.batches if offset < end <= stable), b"")
        aborted = [pack("qq", *transaction) for transaction in self.aborted if transaction[1] <= offset]
        return pack("hqq", OUT_OF_RANGE * is_outside, self.end, stable) + array(aborted) + frame(data)


class LogBroker(socketserver.ThreadingTCPServer):
    """Has one topic, `events`."""

    daemon_threads = True

    def __init__(self, sandbox: Sandbox, partitions: int = 1) -> None:
        super().__init__(("127.0.0.1", 0), Connection)
        self.partitions = [Partition() for _ in range(partitions)]
        self.port = self.server_address[1]
        self.settings: dict[str, object] = {
            "kafka.brokers": f"127.0.0.1:{self.port}",
            "kafka.topics": "events",
        }
        threading.Thread(target=self.serve_forever, daemon=True).start()
        sandbox.enter_context(self)
        sandbox.callback(self.shutdown)

    def respond(self, api: int, request: io.BytesIO) -> bytes:
        if api == API_VERSIONS:
            versions = [pack("hhhb", key, version, version, 0) for key, version in VERSIONS.items()]
            return pack("hb", 0, len(versions) + 1) + b"".join(versions) + pack("ib", 0, 0)
        if api == METADATA:
            broker = pack("i", 1) + string("127.0.0.1") + pack("ih", self.port, -1)
            replicas = array([pack("i", 1)])
            partitions = [pack("hii", 0, number, 1) + 2 * replicas for number in range(len(self.partitions))]
            names = [read_string(request) for _ in range(unpack(request, "i")[0])]
            topics = [
                pack("h", 0 if name == "events" else UNKNOWN_TOPIC)
                + string(name)
                + b"\0"
                + array(partitions * (name == "events"))
                for name in names
            ]
            return pack("i", 0) + array([broker]) + string("test") + pack("i", 1) + array(topics)
        unpack(request, "iiiibi" if api == FETCH else "ibi")
        name, answers = read_string(request), []
        for _ in range(unpack(request, "i")[0]):
            number, offset = unpack(request, "iqi" if api == FETCH else "iq")[:2]
            log = self.partitions[number]
            listed = pack("hqq", 0, -1, log.start if offset == EARLIEST else log.stable_end())
            answers.append(pack("i", number) + (log.fetch(offset) if api == FETCH else listed))
        time.sleep(0.01)
        return pack("i", 0) + array([string(name) + array(answers)])


class Connection(socketserver.StreamRequestHandler):
    server: LogBroker

    def handle(self) -> None:
        try:
            while True:
                request = io.BytesIO(read_frame(self.rfile))
                api, _, correlation = unpack(request, "hhi")
                read_string(request)
                self.wfile.write(frame(pack("i", correlation) + self.server.respond(api, request)))
        except (OSError, struct.error):
            return
