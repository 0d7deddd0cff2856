"""A gateway that reads the sync stream, so that it can lose, cut and reorder the updates of each provider."""

import json
import re
import select
import struct
from collections import defaultdict
from collections.abc import Iterator
from http.client import HTTPResponse
from typing import Literal, NamedTuple

from sdk.python.gateway import REPLIES, Gateway, Handler, Request

PREFIX = struct.Struct(">BI")
# A message has its JSON inside a string.
BASE = re.compile(rb'(?<=\\"base\\":\\")[0-9a-f]+')
# lose: the stream goes on without the update.
# other base: the difference builds on rules that the provider never had.
# cut: the connection closes in the middle of the update.
# late difference, late whole: the connection closes, and the next one delivers an earlier update of this kind.
Fault = Literal["lose", "other base", "cut", "late difference", "late whole"]
Kind = Literal["status", "difference", "whole"]


class Update(NamedTuple):
    """A status and the messages that it announces."""

    kind: Kind
    data: bytes


def _message(response: HTTPResponse) -> bytes:
    prefix = response.read(PREFIX.size)
    if len(prefix) < PREFIX.size:
        raise ConnectionAbortedError
    is_last, size = PREFIX.unpack(prefix)
    if is_last:
        raise ConnectionAbortedError
    return prefix + response.read(size)


def _content(message: bytes) -> dict[str, dict[str, str | None]]:
    content: dict[str, dict[str, str | None]] = json.loads(json.loads(message[PREFIX.size :])["flagConfiguration"])
    return content


def _updates(request: Request, response: HTTPResponse) -> Iterator[Update]:
    rules = request.headers.get("featureops-rules")
    sets = request.headers.get("featureops-sets")
    while True:
        data = _message(response)
        status = _content(data)["status"]
        kind: Kind = "status"
        if status["rules"] != rules:
            message = _message(response)
            kind = "difference" if "difference" in _content(message) else "whole"
            data += message
        if status["sets"] not in (None, sets):
            data += _message(response)
        rules = status["rules"]
        sets = status["sets"]
        yield Update(kind, data)


class SyncHandler(Handler):
    server: "SyncGateway"

    def forward(self, request: Request) -> None:
        if request.path.startswith("/ofrep/v1/evaluate/") and not self.server.passes_evaluations:
            self.send_reply(REPLIES["502"])
        else:
            super().forward(request)

    def pass_stream(self, request: Request, response: HTTPResponse) -> None:
        gateway = self.server
        delivered = gateway.delivered[request.sender]
        self.close_connection = True
        if late := gateway.late.pop(request.sender, None):
            self.send_chunk(late.data)
            return

        for update in _updates(request, response):
            # A fault must not be spent on a connection that the provider has left.
            if select.select([self.connection], [], [], 0)[0]:
                return
            fault = gateway.faults.pop(request.sender, None) if update.kind != "status" else None
            if fault is None:
                if update.kind != "status":
                    delivered.append(update)
                self.send_chunk(update.data)
                # It reads one update a connection.
                if request.sender.endswith("remote"):
                    self.send_chunk(b"")
                    return
            elif fault == "other base":
                self.send_chunk(BASE.sub(lambda digest: b"0" * len(digest[0]), update.data, count=1))
            elif fault == "cut":
                self.send_chunk(update.data[: len(update.data) * 3 // 4])
                return
            elif fault != "lose":
                gateway.late[request.sender] = next(earlier for earlier in delivered if fault == f"late {earlier.kind}")
                return


class SyncGateway(Gateway):
    """Its tables are by sender."""

    def __init__(self, node_url: str) -> None:
        super().__init__(node_url, SyncHandler)
        # Without evaluations, a remote provider answers from its rules too.
        self.passes_evaluations = True
        # What happens to the next update with rules.
        self.faults: dict[str, Fault] = {}
        self.late: dict[str, Update] = {}
        # The updates with rules that passed unharmed.
        self.delivered: dict[str, list[Update]] = defaultdict(list)
