"""Reads an experiment's result wherever a user can see it, and checks that all of them say the same."""

import html
import json
import re
import subprocess
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from math import isclose
from typing import Any, TypeVar

from harness import BINARY, Node

Json = dict[str, Any]
T = TypeVar("T")
# Of control. The HTTP API prints it, and the command line leaves it out.
NO_READING = "READING_UNSPECIFIED"


def eventually(check: Callable[[], T], seconds: int = 90) -> T:
    """Repeats a check until its assertions hold, because stored results follow the events."""
    deadline = time.monotonic() + seconds
    while True:
        try:
            return check()
        except AssertionError:
            if time.monotonic() > deadline:
                raise
        time.sleep(0.5)


def cell(result: Json, metric: str, variant: str = "b") -> Json:
    (row,) = (row for row in result["metrics"] if row["metric"]["metric"] == metric)
    assert "cells" in row, row
    return next(own for own in row["cells"] if own["variant"] == variant)


def interval(own: Json, names: tuple[str, ...] = ("lift", "liftLower", "liftUpper")) -> list[float | None]:
    return [own.get(name) for name in names]


def assert_close(seen: list[Any], expected: list[float | None], where: object) -> None:
    """JSON leaves out a released field that is 0. An unbounded end is absent only from the result."""
    for one, other in zip(seen, expected, strict=True):
        assert other is None or isclose(float(one or 0), other, rel_tol=1e-9, abs_tol=1e-12), (where, seen, expected)


def assert_same(seen: Json, result: Json, where: str) -> None:
    for name in ("reading", "variant", "headline", "source", "users"):
        assert seen.get(name) == result.get(name), (where, name, seen.get(name), result.get(name))
    names = ("users", "total", "mean", "lift", "liftLower", "liftUpper", "pValue")
    for row in result["metrics"]:
        for own in row["cells"]:
            other = cell(seen, row["metric"]["metric"], own["variant"])
            expected = [float(own[name]) if name in own else None for name in names]
            assert_close(interval(other, names), expected, (where, row["metric"]))
            assert other.get("reading", NO_READING) == own.get("reading", NO_READING), (where, other, own)


def assert_released_fields(status: Json, analysis: Json, queries: list[Json]) -> None:
    result = analysis["result"]
    treatments = len(result["variants"])
    assert len(status["contrasts"]) == len(analysis["results"]) == treatments * len(result["metrics"])
    for own in status["contrasts"]:
        expected = cell(result, own["metric"], own["variant"])
        assert_close(interval(own, ("relative", "relativeLower", "relativeUpper")), interval(expected), own)
    for own in analysis["results"]:
        expected = cell(result, own["metric"], own["variant"])
        assert_close(interval(own["relative"], ("estimate", "lower", "upper")), interval(expected), own)
        assert_close([own["relative"].get("pValue")], [expected.get("pValue")], own)
    for query in queries:
        assert len(query["rows"]) > treatments
        for own in query["rows"]:
            assert_close(interval(own), interval(cell(result, own["metric"], own["variant"])), own)
    verdicts = [(own["variant"], own["verdict"]) for own in result["variants"]]
    for answer in (status, analysis):
        decisions = answer["decisions"]
        assert [(own["variant"], own["verdict"].lower()) for own in decisions] == verdicts, decisions


def assert_prints(text: str, result: Json, where: str, metrics: int | None = None) -> None:
    """The text has the headline, and the lifts and intervals of the first `metrics` to the digits that it prints."""
    text = " ".join(text.replace("−", "-").split())
    assert result["headline"] in text, (where, result["headline"], text)
    printed = [
        (float(f"{whole.replace(',', '')}.{digits or 0}"), 0.5 * 10 ** -len(digits))
        for whole, digits in re.findall(r"([+-]?\d[\d,]*)(?:\.(\d+))?%", text)
    ]
    for row in result["metrics"][:metrics]:
        for own in row["cells"]:
            if metrics is None or own["variant"] == result["variant"]:
                for share in filter(None, interval(own)):
                    found = any(abs(number - 100 * share) <= slack + 1e-9 for number, slack in printed)
                    assert found, (where, row["metric"], share, text)


def page(node: Node, path: str) -> str:
    """The text of a console page."""
    return html.unescape(re.sub(r"<[^>]*>", " ", node.get(f"/console/{path}")))


def mcp(node: Node, tool: str, **arguments: str) -> Json:
    client = {"protocolVersion": "2025-06-18", "capabilities": {}, "clientInfo": {"name": "test", "version": "1"}}
    messages = [
        {"id": 1, "method": "initialize", "params": client},
        {"method": "notifications/initialized"},
        {"id": 2, "method": "tools/call", "params": {"name": tool, "arguments": arguments}},
    ]
    lines = "".join(json.dumps({"jsonrpc": "2.0", **message}) + "\n" for message in messages)
    command = [BINARY, "--server", node.address, "mcp"]
    # The server does not wait long for a pending answer once its input is closed.
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as server:
        print(lines, end="", file=server.stdin, flush=True)
        answer = next(own for own in map(json.loads, server.stdout or ()) if own.get("id") == 2)
    return json.loads(answer["result"]["content"][0]["text"])


def assert_all_agree(node: Node, key: str) -> Json:
    """Returns the result that they agree on."""
    analysis, status = (node.read(f"experiment {verb} {key}") for verb in ("analyze", "status"))
    result = analysis["result"]
    # Only the history answers queries.
    queries = [node.read(f"experiment query {key}")] if result["source"] == "HISTORY" else []
    agent = mcp(node, "analyze_experiment", experiment=key)
    for where, answer in (("status", status), ("MCP", agent), *(("query", own) for own in queries)):
        assert_same(answer["result"], result, where)
    assert_released_fields(status, analysis, queries)
    for verb in ("status", "analyze", *("query" for _ in queries)):
        assert_prints(node.run(f"experiment {verb} {key}"), result, verb)
    assert_prints(page(node, f"experiments/{key}"), result, "console")
    assert_prints(node.run(f"ask 'is {key} significant yet?'"), result, "ask", metrics=1)
    return result


def receive_webhooks(node: Node, stack: ExitStack) -> list[Json]:
    """A list that grows by each event of the node."""
    events: list[Json] = []

    class Receiver(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            events.append(json.loads(self.rfile.read(int(self.headers["content-length"]))))
            self.send_response_only(200)
            self.end_headers()

    server = stack.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Receiver))
    threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
    stack.callback(server.shutdown)
    node.run(f"webhook create results --url http://127.0.0.1:{server.server_port}")
    return events
