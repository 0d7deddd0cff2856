"""Measures memory, disk and restart time for one experiment whose users all sign in. Use a release build.

The node runs under `prlimit --data`. In variant a 10% buy, and in b 11%, each under their user id alone.
"""

import argparse
import json
import time
from contextlib import ExitStack
from pathlib import Path

import duckdb

from history.benchmark import seconds, status
from history.calls import kill_and_restart, start_experiment, start_node

LIMIT = ("prlimit", f"--data={2 << 30}")
STEP = 1_000_000
VISITS = "SELECT 'v' || n AS unit, ['a', 'b'][1 + n % 2] AS variant FROM range({}, {}) t(n)"
SIGN_INS = """SELECT 'u' || n AS unit, 'sign-in' AS metric, 'v' || n AS "attribute.anonymousId"
  FROM range({}, {}) t(n)"""
ORDERS = "SELECT 'u' || n AS unit, 'order' AS metric FROM range({}, {}) t(n) WHERE hash(n) % 100 < 10 + n % 2"


def send(node, line, select):
    path = Path(node.folder, "facts.csv")
    duckdb.execute(f"COPY ({select}) TO '{path}'")
    ended = node.attempt(f"{line} --file {path}")
    # Events of users outside the ledger's sample are not counted there, and the history has them all the same.
    assert ended.returncode == 0 or (ended.returncode == 4 and "thinned" in ended.stdout), ended.stdout + ended.stderr
    path.unlink()


def report(node, users):
    node.run("history flush", attempts=20)
    start = time.monotonic()
    result = json.loads(node.run("experiment analyze test -o json"))
    analysis, peak, resident = time.monotonic() - start, status(node, "VmHWM"), status(node, "VmRSS")
    disk = sum(path.stat().st_size for path in Path(node.folder, "data").rglob("*") if path.is_file()) / 1e6
    restart = seconds(lambda: kill_and_restart(node, LIMIT))
    print(
        f"{users:,} users: {resident:.0f} MB, at most {peak:.0f} MB; {disk:.0f} MB on disk; "
        f"restart in {restart:.1f} s; analysis in {analysis:.0f} s"
    )
    return result


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--users", type=int, nargs="+", default=[2 * STEP, 20 * STEP])
    options, sent = parser.parse_args(), 0
    with ExitStack() as stack:
        node = start_node(stack)
        kill_and_restart(node, LIMIT)
        node.run("metric set order --kind proportion")
        node.run("metric set sign-in --kind proportion")
        start_experiment(node, "--primary-metric order --secondary-metric sign-in --min-duration 0s")
        for users in options.users:
            for start in range(sent, users, STEP):
                span = (start, min(start + STEP, users))
                send(node, "exposure send --experiment test", VISITS.format(*span))
                send(node, "outcome send", SIGN_INS.format(*span))
                send(node, "outcome send", ORDERS.format(*span))
            sent = users
            result = report(node, users)
        print(json.dumps(result))


if __name__ == "__main__":
    main()
