"""Measures a replacing load of three days against a plain load of the same rows, beside a table of ninety days.

FEATUREOPS_BIN=target/release/featureops PYTHONPATH=tests python -m history.benchmark_loads
"""

import argparse
import os
import shlex
import subprocess
import time
from contextlib import ExitStack
from pathlib import Path

import duckdb

from harness import BINARY
from history.benchmark import status
from history.calls import kill_and_restart, start_node

DAY = 86_400
DAYS = 89


def export(node, rows, start, days):
    path = Path(node.folder, "orders.parquet")
    duckdb.execute(f"""copy (select {start * 1_000} + n as id, 'user-' || hash(n) % 1000000 as user_id,
        to_timestamp({start} + n * {days * DAY} // {rows}) as time, n % 997 / 4 as total, 'paid' as status
        from range({rows}) own(n)) to '{path}'""")
    return path


def processor_seconds(node):
    fields = Path(f"/proc/{node.process.pid}/stat").read_text().rsplit(")", 1)[1].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def measure(node, line):
    """Seconds, processor seconds of the command and the node, and each one's peak memory in MB."""
    Path(f"/proc/{node.process.pid}/clear_refs").write_text("5")
    start, before = time.monotonic(), processor_seconds(node)
    command = subprocess.Popen([BINARY, "--server", node.address, *shlex.split(line)], stdout=subprocess.DEVNULL)
    _, code, usage = os.wait4(command.pid, 0)
    assert code == 0, line
    elapsed = time.monotonic() - start
    node.run("history flush", attempts=5)
    used = usage.ru_utime + usage.ru_stime + processor_seconds(node) - before
    return elapsed, used, usage.ru_maxrss / 1_000, status(node, "VmHWM")


def compare(rows):
    now = int(time.time())
    with ExitStack() as stack:
        node = start_node(stack)
        for name in ("order", "other"):
            node.run(f"metric set {name} --event {name} --kind mean --value total --where 'status = \"paid\"'")
        whole = export(node, rows, now - DAYS * DAY, DAYS)
        found = {
            "first load": measure(node, f"event load {whole} --event order --replace --from 1990-01-01 --until now")
        }
        kill_and_restart(node)
        recent = export(node, rows * 3 // DAYS, now - 3 * DAY, 3)
        # These rows have other ids than those of the first load.
        found["replacing"] = measure(
            node, f"event load {recent} --event order --replace --allow-removal --from {now - 3 * DAY} --until now"
        )
        found["plain"] = measure(node, f"event load {recent} --event other")
    for name, (seconds, used, command, peak) in found.items():
        print(f"{rows:,} rows, {name}: {seconds:.1f} s, {used:.1f} CPU s, command {command:.0f} MB, node {peak:.0f} MB")
    print(f"replacing costs {found['replacing'][1] / found['plain'][1]:.2f} times a plain load (target: 2)")
    return found["replacing"][1]


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", type=int, default=20_000_000)
    size = parser.parse_args().rows
    tenth = compare(size // 10)
    print(f"ten times the rows cost {compare(size) / tenth:.1f} times as much")
