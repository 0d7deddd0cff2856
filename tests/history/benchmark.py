"""Measures what the history costs, and a query against DuckDB on the same files. Use a release build."""

import argparse
import json
import statistics
import threading
import time
from contextlib import ExitStack
from http.client import HTTPConnection
from pathlib import Path

import duckdb

from history.calls import kill_and_restart, query_experiment, start_experiment, start_node

QUESTION = "--metric books --by country"
USERS = """SELECT 'user-' || n AS unit, ['a', 'b'][1 + n % 2] AS variant,
  ['DE', 'US', 'BR', 'IN', 'JP'][1 + (hash(n) % 5)::INT] AS "attribute.country" FROM range({users}) t(n)"""
EVENTS = """SELECT 'user-' || hash(n, 1) % {users} AS unit, 'order' AS metric, hash(n, 2) % 10000 / 100 AS value,
  ['books', 'games', 'music'][1 + (hash(n, 3) % 3)::INT] AS "attribute.category" FROM range({start}, {end}) t(n)"""


def seconds(act):
    start = time.monotonic()
    act()
    return time.monotonic() - start


def status(node, field):
    """A memory figure of the node's process, in MB."""
    lines = Path(f"/proc/{node.process.pid}/status").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith(field)) / 1_000


def send(node, kind, select):
    """Returns the seconds from the first batch to the last answer."""
    path = Path(node.folder, "facts.csv")
    duckdb.execute(f"COPY ({select}) TO '{path}'")
    line = f"{kind} send --file {path}" + " --experiment test" * (kind == "exposure")
    return seconds(lambda: node.run(line)) - seconds(lambda: node.run(f"{line} --dry-run"))


def start(stack, users, history="--on"):
    node = start_node(stack)
    # A new node turns its history on by itself, which can overtake the first attempt.
    node.run(f"history set {history}", attempts=3)
    node.run("metric set order --kind mean")
    node.run("metric set books --event order --where 'category = \"books\"' --kind mean")
    start_experiment(node, "--primary-metric order")
    send(node, "exposure", USERS.format(users=users))
    return node


def ingest_rate(history, users, events):
    with ExitStack() as stack:
        return events / send(start(stack, users, history), "outcome", EVENTS.format(users=users, start=0, end=events))


def evaluation_p99(node, duration):
    connection, times, end = HTTPConnection(node.address), [], time.monotonic() + duration
    body = json.dumps({"context": {"targetingKey": "user-1"}}).encode()

    def evaluate():
        connection.request("POST", "/ofrep/v1/evaluate/flags/test", body, {"content-type": "application/json"})
        connection.getresponse().read()

    while time.monotonic() < end:
        times.append(seconds(evaluate))
        time.sleep(0.001)
    return statistics.quantiles(times, n=100)[98]


def p99_during_queries(node):
    done = threading.Event()

    def ask():
        while not done.is_set():
            query_experiment(node, QUESTION)

    asking = threading.Thread(target=ask)
    asking.start()
    p99 = evaluation_p99(node, 4)
    done.set()
    asking.join()
    return p99


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--users", type=int, default=1_000_000)
    parser.add_argument("--events", type=int, default=20_000_000)
    options = parser.parse_args()
    users, tenth = options.users, options.events // 10
    rounds = [[ingest_rate(history, users // 10, tenth // 2) for history in ("--off", "--on")] for _ in range(3)]
    off, on = map(statistics.median, zip(*rounds, strict=True))
    print(f"ingest: {off:,.0f} events/s without the history, {on:,.0f} with it: {1 - on / off:.0%} (target: 20%)")
    with ExitStack() as stack:
        node, times = start(stack, users), []
        for part in range(10):
            send(node, "outcome", EVENTS.format(users=users, start=part * tenth, end=(part + 1) * tenth))
            if part in (0, 9):
                node.run("history flush")
                times.append(statistics.median(seconds(lambda: query_experiment(node, QUESTION)) for _ in range(3)))
        sql = node.run(f"experiment query test {QUESTION} --sql duckdb")
        reference = statistics.median(seconds(lambda: duckdb.sql(sql).fetchall()) for _ in range(3))
        print(f"query: {times[1]:.2f} s, DuckDB {reference:.2f} s: {times[1] / reference:.2f}x (target: 1.5x)")
        print(f"ten times the events: {times[1] / times[0]:.1f}x (target: 11x)")
        kill_and_restart(node)
        Path(f"/proc/{node.process.pid}/clear_refs").write_text("5")
        before, result = status(node, "VmRSS"), query_experiment(node, QUESTION)
        assert result["complete"] and sum(row["users"] for row in result["rows"]) == users, result
        print(f"memory: {before:.0f} MB before the query, {status(node, 'VmHWM'):.0f} MB at its peak (target: 1 GB)")
        rounds = [(evaluation_p99(node, 4), p99_during_queries(node)) for _ in range(3)]
        idle, busy = map(statistics.median, zip(*rounds, strict=True))
        print(f"evaluation p99: {idle * 1e3:.2f} ms, in queries {busy / idle - 1:+.0%} (target: +25%)")


if __name__ == "__main__":
    main()
