"""The table is the truth: after any sequence of replacing loads, a result equals a plain sum over the latest table.

Rows are added, corrected, moved and deleted between loads. Loads are also truncated or meet a leader kill, users
are erased, and the cluster is restored. TABLE_SEEDS=FIRST..END selects the sequences. The class `S3` needs seaweedfs.
"""

import copy
import os
import re
import subprocess
import time
import unittest
from contextlib import ExitStack
from datetime import datetime
from pathlib import Path

import duckdb

from harness import BINARY
from history import test_sequences
from history.calls import error_of, stamp, totals
from history.surfaces import cell

SEEDS = range(*map(int, os.environ.get("TABLE_SEEDS", "0..1").split("..")))
DAY = 86_400
DAYS = 20
WINDOW = 3 * DAY


class Tables(test_sequences.World):
    """A cluster, a team's two tables, and the rows of them that the cluster has been given."""

    def __init__(self, stack, store, seed):
        super().__init__(stack, store, seed)
        self.now = int(time.time()) // 60 * 60
        self.start = self.now - DAYS * DAY
        self.tables, self.loaded, self.kept = {"event": [], "exposure": []}, {"event": [], "exposure": []}, None
        self.cluster.run(
            "metric set paid --event order --kind mean --value total --where 'status = \"paid\"' --window 3d"
        )
        # A result counts a user once their window has closed.
        self.ends = {"exposure": self.now - WINDOW - DAY, "event": self.now}
        for kind, rows in (("exposure", 400), ("event", 1_500)):
            self.tables[kind] = [self.row(kind, self.start, self.ends[kind]) for _ in range(rows)]
        # The first loads are plain ones, whose rows a replacing load takes over too.
        self.cluster.run(f"exposure load {self.export('exposure')} --experiment past --metric paid --control a")
        self.cluster.run(f"event load {self.export('event')} --event order")
        self.loaded = copy.deepcopy(self.tables)

    def row(self, kind, start, end):
        number = self.rng.randrange(300)
        row = {"id": next(self.names), "user_id": f"user-t{number}", "time": self.rng.randrange(start, end, 60)}
        if kind == "exposure":
            return row | {"variant": "ab"[number % 2]}
        return row | {"total": self.rng.randrange(1, 400) / 4, "status": self.rng.choice(["paid", "paid", "pending"])}

    def export(self, kind, start=0, end=2**40):
        rows = sorted((row for row in self.tables[kind] if start <= row["time"] < end), key=lambda row: row["time"])
        names = list(self.tables[kind][0])
        lines = [",".join(stamp(row[name]) if name == "time" else str(row[name]) for name in names) for row in rows]
        path = Path(self.cluster.folder, f"{kind}.csv")
        path.write_text("\n".join([",".join(names), *lines, ""]))
        return path

    def edit(self, kind):
        """Adds, corrects and deletes rows of a period, and returns that period."""
        start = self.rng.randrange(self.start, self.ends[kind] - 2 * DAY, 60)
        end = self.rng.randrange(start + 2 * DAY, self.ends[kind] + 1, 60)

        def edited(row):
            draw = self.rng.random() if start <= row["time"] < end else 1
            return [] if draw < 0.1 else [self.row(kind, start, end) | {"id": row["id"]}] if draw < 0.3 else [row]

        self.tables[kind] = [new for row in self.tables[kind] for new in edited(row)]
        self.tables[kind] += [self.row(kind, start, end) for _ in range(self.rng.randrange(40))]
        return start, end

    def line(self, kind, start, end):
        target = "--event order" if kind == "event" else "--experiment past"
        return f"{kind} load {self.export(kind, start, end)} {target} --replace --from {start} --until {end}"

    def take(self, kind, start, end):
        outside = [row for row in self.loaded[kind] if not start <= row["time"] < end]
        self.loaded[kind] = outside + [row for row in self.tables[kind] if start <= row["time"] < end]

    def replace(self, kind="event"):
        period = self.edit(kind)
        self.cluster.run(self.line(kind, *period) + " --allow-removal", attempts=5)
        self.take(kind, *period)

    def replace_exposures(self):
        self.replace("exposure")

    def shift(self):
        """Rows move into the period from either side. The load is refused, and names the period that it needs."""
        start, end = self.start + 5 * DAY, self.now - 5 * DAY
        loaded = {row["id"] for row in self.loaded["event"] if not start <= row["time"] < end}
        outside = [row for row in self.tables["event"] if row["id"] in loaded and row["user_id"] not in self.erased]
        moved = {row["id"] for row in self.rng.sample(outside, self.rng.randrange(1, 4))}
        self.tables["event"] = [
            row | {"time": self.rng.randrange(start, end, 60)} if row["id"] in moved else row
            for row in self.tables["event"]
        ]
        refusal = " ".join(error_of(self.cluster, self.line("event", start, end) + " --allow-removal").split())
        self.check_result()
        named = re.search(r"period from (\S+) until (\S+),", refusal).groups()
        period = [int(datetime.fromisoformat(text).timestamp()) for text in named]
        self.cluster.run(self.line("event", *period) + " --allow-removal", attempts=5)
        self.take("event", *period)

    def repeat_exposures(self):
        """An added load of exposures that the cluster has already is refused."""
        error_of(self.cluster, f"exposure load {self.export('exposure')} --experiment past")

    def truncate(self):
        line, path = self.line("event", self.start, self.now), Path(self.cluster.folder, "event.csv")
        header, *rows = path.read_text().splitlines(keepends=True)
        if self.rng.random() < 0.5:
            self.rng.shuffle(rows)
        text = "".join([header, *rows])
        cut = self.rng.randrange(len(text) // 10, len(text) * 8 // 10)
        path.write_text(text[: text.rindex("\n", 0, cut) + 1] if self.rng.random() < 0.5 else text[:cut])
        error_of(self.cluster, line)

    def kill_in_load(self):
        """The load either takes effect whole, or fails and is repeated."""
        start, end = self.edit("event")
        # Enough rows of users outside the experiment for the kill to meet the load.
        filler = [self.row("event", start, end) | {"user_id": "other"} for _ in range(30_000)]
        self.tables["event"] += filler
        line, leader = self.line("event", start, end) + " --allow-removal", self.cluster.leader()
        self.tables["event"] = self.tables["event"][: -len(filler)]
        servers, received = ",".join(node.address for node in self.cluster.nodes.values()), self.received()
        with subprocess.Popen([BINARY, "--server", servers, *line.split()], stdout=subprocess.DEVNULL) as load:
            while load.poll() is None and self.received() == received:
                time.sleep(0.01)
            self.cluster.nodes[leader].kill()
            is_abandoned = self.rng.random() < 0.5 and load.poll() is None
            if is_abandoned:
                load.kill()
            self.cluster.nodes[leader].start(wait=False)
        self.wait_for_nodes()
        before = self.expected()
        self.take("event", start, end)
        if load.returncode != 0:
            assert totals(self.cluster.read("experiment query past")) in (before, self.expected()), "half a load counts"
            self.cluster.run(line, attempts=5)

    def received(self):
        listed = self.cluster.call("HistoryService/ListEvents", {"parent": "environments/production"})["events"]
        return next(own["received"] for own in listed if own["name"] == "order")

    def erase(self):
        self.forget([f"user-t{number}" for number in self.rng.sample(range(300), 5)])

    def backup(self):
        super().backup()
        self.kept = copy.deepcopy(self.loaded)

    def restore(self):
        if not self.saved:
            self.backup()
            self.replace()
        super().restore()
        self.loaded, self.tables = copy.deepcopy(self.kept), copy.deepcopy(self.kept)

    def expected(self):
        first = {}
        for row in sorted(self.loaded["exposure"], key=lambda row: row["time"]):
            if row["user_id"] not in self.erased:
                first.setdefault(row["user_id"], row)
        sums = {"a": 0, "b": 0}
        for row in self.loaded["event"]:
            exposure = first.get(row["user_id"])
            if exposure and row["status"] == "paid" and 0 <= row["time"] - exposure["time"] <= WINDOW:
                sums[exposure["variant"]] += row["total"]
        return [(sum(row["variant"] == variant for row in first.values()), sums[variant]) for variant in "ab"]

    def check_result(self):
        expected = self.expected()
        answer = self.cluster.read("experiment query past")
        assert (totals(answer), answer.get("gaps")) == (expected, None), (totals(answer), expected, answer.get("gaps"))
        result = self.cluster.read("experiment analyze past")["result"]
        assert [cell(result, "paid", variant).get("total", 0) for variant in "ab"] == [own for _, own in expected]

    def check_sql(self):
        rows = (
            duckdb.sql(self.cluster.run("experiment query past --sql duckdb", attempts=5)).df().sort_values("variant")
        )
        assert list(zip(rows.users, rows.sum_y, strict=True)) == self.expected()


class Sequences:
    def test_generated(self):
        for seed in SEEDS:
            with self.subTest(seed=seed), ExitStack() as stack:
                world = Tables(stack, self.store(stack), seed)
                world.move()
                steps = ["replace"] * 3 + ["replace_exposures", "erase"] * 2 + ["truncate", "kill_in_load"]
                steps += ["backup", "restore", "flush", "grow", "grow", "shift", "repeat_exposures"]
                world.rng.shuffle(steps)
                for at, step in enumerate([*steps, "replace"]):
                    try:
                        getattr(world, step)()
                        world.check_result()
                    except Exception as error:
                        error.add_note(f"after {steps[: at + 1]}")
                        raise
                world.settle()
                if not world.url.startswith("s3:"):
                    world.check_sql()


class Folder(Sequences, unittest.TestCase):
    store = test_sequences.Folders


class S3(Sequences, test_sequences.Seaweed):
    pass
