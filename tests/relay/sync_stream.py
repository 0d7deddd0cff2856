"""Polls the sync stream as a featureops provider does, and applies differences without the providers' code."""

import json
import struct
from typing import Any, NamedTuple

from harness import Client

PATH = "/flagd.sync.v1.FlagSyncService/SyncFlags"
PREFIX = struct.Struct(">BI")
MESSAGE = b'{"providerId":"featureops-sdk"}'
HEADERS = {"content-type": "application/connect+json", "featureops-sync": "2", "featureops-operators": "1"}
Json = dict[str, Any]


class Poll(NamedTuple):
    status: Json
    rules: Json | None
    """A whole document or a difference. `None` if the caller has the server's rules."""


def poll(server: Client, token: str = "", digest: str = "", *, takes_differences: bool = True) -> Poll:
    headers = HEADERS | {"featureops-rules": digest} | ({"featureops-differences": "1"} if takes_differences else {})
    with server.open(PATH, PREFIX.pack(0, len(MESSAGE)) + MESSAGE, token, headers) as stream:

        def read() -> Json:
            _, size = PREFIX.unpack(stream.read(PREFIX.size))
            message: Json = json.loads(json.loads(stream.read(size))["flagConfiguration"])
            return message

        status = read()["status"]
        return Poll(status, None if status["rules"] == digest else read())


def apply_difference(document: Json, difference: Json) -> None:
    extension = document["featureops"]
    dropped = difference["dropped"]
    replaced = {*difference["flags"], *dropped["flags"]}
    for table in (document["flags"], extension["limits"], extension["stale"]):
        for key in replaced:
            table.pop(key, None)
    for table in ("segments", "prerequisites"):
        for name in dropped[table]:
            extension[table].pop(name, None)

    document["flags"] |= difference["flags"]
    for table in ("limits", "stale", "segments", "prerequisites"):
        extension[table] |= difference["featureops"][table]
    for_clients = set(extension["clientFlags"]) - replaced | set(difference["featureops"]["clientFlags"])
    extension["clientFlags"] = sorted(for_clients)
