"""Event ids and `event load`. LOAD_SEEDS=FIRST..END chooses the generated loads."""

import json
import os
import random
import time
import unittest
from pathlib import Path

import pandas

from harness import wait_for
from history.calls import (
    NodeTest,
    event,
    exposure,
    history_files,
    kill_and_restart,
    notes,
    query_experiment,
    send_events,
    stamp,
    start_experiment,
    totals,
)
from history.surfaces import cell

SEEDS = range(*map(int, os.environ.get("LOAD_SEEDS", "0..1").split("..")))
HOUR, DAY = 3_600, 86_400
ORDER = "Order Completed"
HEADER = "id,user_id,time,total\n"
A_DAY_LATER = [
    "sh",
    "-c",
    'LD_PRELOAD=$(faketime -f +0 printenv LD_PRELOAD) FAKETIME=+1d FAKETIME_DONT_FAKE_MONOTONIC=1 exec "$@"',
    "sh",
]


class LoadTest(NodeTest):
    def setUp(self):
        super().setUp()
        self.now = int(time.time())
        self.node.run(f"metric set revenue --event '{ORDER}' --kind mean --value total --window 1d")

    def load(self, text, options=f"- --event '{ORDER}'"):
        ended = self.node.attempt(f"event load {options} -o json", stdin=text)
        self.assertEqual(ended.returncode, 0, ended.stdout + ended.stderr)
        return json.loads(ended.stdout)

    def refused(self, text, options=f"- --event '{ORDER}'"):
        ended = self.node.attempt(f"event load {options}", stdin=text)
        self.assertNotIn(ended.returncode, (0, 1), ended.stdout + ended.stderr)
        return ended.stderr

    def enroll(self, hours_ago, key="test", options="--primary-metric revenue"):
        """Returns each user's variant and time of enrollment."""
        start_experiment(self.node, options, key)
        users = {f"{key}-{n}": ("ab"[n % 2], self.now - int(hours * HOUR)) for n, hours in enumerate(hours_ago)}
        send_events(self.node, [exposure(user, *own, experiment=key) for user, own in users.items()])
        return users

    def result(self, key="test"):
        return self.node.read(f"experiment analyze {key}")["result"]

    def result_totals(self, key="test", metric="revenue"):
        result = self.result(key)
        return [cell(result, metric, variant).get("total", 0) for variant in "ab"]


class Generated(LoadTest):
    def send(self, rng, rows, seen):
        """Sends rows in a random way. Returns how many of them were new."""
        frame = pandas.DataFrame(rows, columns=["id", "user_id", "event", "time", "total"])
        path, way = Path(self.node.folder, "load"), rng.choice(["pipe", "serial", "jsonl", "api", "send"])
        keys = {(row[0], row[2]) for row in rows}
        if way in ("api", "send"):
            self.live |= {(row[0], row[2]): row[3] for row in rows if (row[0], row[2]) not in seen}
        if way == "api":
            sent = [event(name, user, at, total=total) | {"id": str(key)} for key, user, name, at, total in rows]
            return len(rows) - send_events(self.node, events=sent)["DUPLICATE"]
        if way == "send":
            frame.columns = ["id", "unit", "metric", "event_time", "attribute.total"]
            line = f"outcome send --file - --producer p{rng.random()} -o json"
            summary = json.JSONDecoder().raw_decode(self.node.attempt(line, stdin=frame.to_csv(index=False)).stdout)[0]
            return len(rows) - summary["verdicts"].get("DUPLICATE", 0)
        if way == "serial":
            frame["time"] = (frame["time"] / DAY + 25_569).round(8)
            frame.to_csv(path, index=False, sep=";", decimal=",")
        elif way == "jsonl":
            frame.to_json(path, orient="records", lines=True)
        else:
            frame["time"] = frame["time"].map(stamp)
        text, line = (frame.to_csv(index=False), "-") if way == "pipe" else ("", str(path))
        first, last = min(row[3] for row in rows), max(row[3] for row in rows)
        names = {name for _, name in keys}
        others = [key for key, at in self.live.items() if key not in keys and key[1] in names and first < at < last]
        # Serial dates are rounded, so the first and the last row may fall outside their own period.
        if len(others) > 2 and keys - seen:
            self.assertIn("under other ids", self.node.attempt(f"event load {line}", stdin=text).stderr)
        report = self.load(text, line + " --allow-overlap" * bool(self.live))
        self.assertEqual(report["loaded"] + report["repeated"], len(rows), report)
        return report["loaded"]

    def test_overlapping_loads_count_once(self):
        self.node.run("metric set refunds --event Refund --kind mean --value total --window 1d")
        self.live = {}
        for seed in SEEDS:
            rng, key = random.Random(seed), f"test{seed}"
            options = "--primary-metric revenue --secondary-metric refunds"
            users = self.enroll([rng.uniform(30, 60) for _ in range(200)], key, options)
            rows = []
            # Orders and refunds have the same numbers.
            for number in range(seed * 1_000, seed * 1_000 + 700):
                for name in rng.choice([[ORDER], [ORDER], [ORDER, "Refund"]]):
                    user = rng.choice([*users, "stranger"])
                    start = users.get(user, ("", self.now - 2 * DAY))[1]
                    delay = rng.choice([-40 * DAY, -5 * DAY, -600, 600, 5 * HOUR, 23 * HOUR, 26 * HOUR])
                    rows.append((number, user, name, start + delay, rng.randrange(1, 40_000) / 4))
            seen = {}
            for _ in range(7):
                first = rng.randrange(len(rows))
                part = rows[first : first + rng.randrange(1, 600)]
                # A row that was sent before may differ from its first version, which stays.
                before = set(seen)
                part = [(*row[:4], 1.25) if (row[0], row[2]) in before and rng.random() < 0.3 else row for row in part]
                part += rng.sample(part, len(part) // 10)
                for row in part:
                    seen.setdefault((row[0], row[2]), row)
                self.assertEqual(self.send(rng, part, before), len(seen) - len(before), seed)
                rng.choice(
                    [lambda: None, lambda: self.node.run("history flush"), lambda: kill_and_restart(self.node)]
                )()
            for metric, wanted in (("revenue", ORDER), ("refunds", "Refund")):
                expected = {"a": 0, "b": 0}
                for _, user, name, at, total in seen.values():
                    if name == wanted and user in users and 0 <= at - users[user][1] <= DAY:
                        expected[users[user][0]] += total
                self.assertEqual(self.result_totals(key, metric), list(expected.values()), (seed, metric))


class Loads(LoadTest):
    def orders(self, users, delay=HOUR):
        return HEADER + "".join(f"{user},{user},{stamp(at + delay)},10\n" for user, (_, at) in users.items())

    def test_the_history_knows_the_ids_a_day_later_and_forgets_those_of_an_erased_user(self):
        users = self.enroll([30] * 100)
        self.assertEqual(self.load(self.orders(dict(list(users.items())[:90])))["loaded"], 90)
        self.node.run("history flush")
        kill_and_restart(self.node, A_DAY_LATER)
        # A dry run asks only the history, and not the table of recent ids.
        for options in ("--dry-run", ""):
            report = self.load(self.orders(users), f"- --event '{ORDER}' {options}")
            self.assertEqual((report["loaded"], report["repeated"]), (10, 90))
        self.assertEqual(self.result_totals(), [500, 500])
        self.node.run("unit erase --key test-0")
        dry_run = f"- --event '{ORDER}' --dry-run"
        wait_for("the erasure", lambda: self.load(self.orders(users), dry_run)["loaded"] == 1)

    def test_an_unreadable_file_stops_a_load(self):
        text = self.orders(self.enroll([30] * 10))
        self.load(text)
        self.node.run("history flush")
        history_files(self.node, "links")[-1].write_bytes(b"damaged")
        self.assertIn("cannot tell which events were loaded before", self.refused(text))

    def test_a_segment_message_and_a_row_with_its_id_are_one_event(self):
        self.enroll([30] * 2)
        at = stamp(self.now - 29 * HOUR)
        message = {"userId": "test-0", "event": ORDER, "messageId": "m1", "timestamp": at, "properties": {"total": 3}}
        self.assertEqual(self.node.post("/v1/track", message)[0], 200)
        report = self.load(f"{HEADER}m1,test-0,{at},3\nm2,test-1,{at},4\n")
        self.assertEqual((report["loaded"], self.result_totals()), (1, [3, 4]))

    def test_windows_are_complete_only_up_to_the_last_load(self):
        # Early orders would let the result shorten the window.
        text = self.orders(self.enroll([70] * 400 + [40] * 400 + [30] * 400), delay=23 * HOUR)

        def users(options):
            self.load(text, f"- --event '{ORDER}' {options}")
            result = self.result()
            stale = [own for own in result.get("warnings", []) if own["id"] == "stale_load"]
            complete = sum(
                row.get("users", 0) for row in query_experiment(self.node, "--complete-windows").get("rows", [])
            )
            return result["reading"] == "EARLY", complete, bool(stale)

        self.assertEqual(users(f"--complete-until {self.now - 60 * HOUR}"), (True, 0, True))
        self.assertEqual(users(f"--complete-until {self.now - 10 * HOUR}"), (False, 800, False))
        self.assertEqual(int(self.result()["users"]), 800)
        self.assertEqual(users(f"--complete-until {self.now - 60 * HOUR}"), (False, 800, False))
        self.assertEqual(users("--backfill"), (False, 1_200, False))
        self.assertEqual(int(self.result()["users"]), 1_200)

    def test_orders_that_arrived_live_under_other_ids_are_refused(self):
        self.enroll([30] * 2)
        at = self.now - HOUR
        order = {"type": "track", "event": ORDER, "userId": "test-0", "properties": {"total": 5}}
        live = [{**order, "messageId": "random", "timestamp": stamp(at + 2)}]
        live.append({**order, "messageId": "o3", "timestamp": stamp(at + 600)})
        self.assertEqual(self.node.post("/v1/batch", {"batch": live})[0], 200)
        earlier, twin = f"o1,test-0,{stamp(at - 9 * HOUR)},1\n", f"o2,test-0,{stamp(at)},5\n"
        self.assertIn("1 event of this name and period under other ids", self.refused(HEADER + earlier + twin))
        self.assertEqual(self.load(HEADER + earlier, f"- --event '{ORDER}' --backfill")["loaded"], 1)
        matching = f"{HEADER}o3,test-0,{stamp(at + 600)},5\no4,test-1,{stamp(at + 700)},2\n"
        self.assertEqual(self.load(matching, f"- --event '{ORDER}' --backfill")["loaded"], 1)
        self.assertEqual(self.load(HEADER + twin, f"- --event '{ORDER}' --allow-overlap")["loaded"], 1)

    def test_orders_that_an_sdk_sent_under_other_ids_are_refused_and_earlier_loads_are_not(self):
        self.enroll([30] * 2)
        at = self.now - HOUR
        for row in (f"o1,test-0,{stamp(at)},1\n", f"o2,test-1,{stamp(at)},1\n"):
            self.assertEqual(self.load(HEADER + row)["loaded"], 1)
        send_events(self.node, events=[event(ORDER, "test-0", at + 5, total=5)])
        rows = f"o1,test-0,{stamp(at)},1\no3,test-0,{stamp(at + 5)},5\n"
        self.assertIn("1 event of this name and period under other ids", self.refused(HEADER + rows))

    def test_a_user_id_from_a_column_of_floats_is_the_whole_number(self):
        start_experiment(self.node, "--primary-metric revenue")
        send_events(
            self.node, [exposure("1001", "a", self.now - 30 * HOUR), exposure("1002", "b", self.now - 30 * HOUR)]
        )
        self.load(f"{HEADER}1.0,1001.0,{stamp(self.now - 29 * HOUR)},7\n")
        self.assertEqual(totals(query_experiment(self.node)), [(1, 7), (1, 0)])

    def test_a_load_after_the_final_result_changes_only_queries(self):
        users = self.enroll([30] * 100)
        self.load(self.orders(users))
        self.node.run("experiment stop test")
        kill_and_restart(self.node, [part.replace("+1d", "+4d") for part in A_DAY_LATER])
        self.assertEqual(self.result_totals(), [500, 500])
        self.load(f"{HEADER}late,test-0,{stamp(self.now - 29 * HOUR)},7\n")
        self.assertEqual(self.result_totals(), [500, 500])
        self.assertEqual(totals(query_experiment(self.node)), [(50, 507), (50, 500)])

    def test_rows_that_are_left_out_are_reported(self):
        at, old = stamp(self.now - HOUR), stamp(self.now - 100 * DAY)
        rows = [f"1,u,{at},1,{ORDER}", f"2,u,{old},1,{ORDER}", f"3,u,{at},1,order_completed", f"4,u,{at},1,revenue"]
        text = "id,user_id,time,total,event\n" + "\n".join(rows)
        report = self.load(text, "-")
        self.assertEqual((report["loaded"], report["tooOld"]), (1, 1))
        self.assertEqual(report["unmatched"], {"order_completed": 1, "revenue": 1})
        self.assertEqual(sum(f"did you mean '{ORDER}'" in warning for warning in report["warnings"]), 2)
        self.assertEqual(self.load(text, "- --keep-unmatched")["loaded"], 2)
        self.assertEqual(self.load(HEADER)["rows"], 0)

    def test_text_cells_get_the_types_that_metrics_compare(self):
        rule = """paid = true and zip = "10115" and country = "NO" """
        self.node.run(f"metric set paid --event '{ORDER}' --kind mean --value total --where '{rule}'")
        self.enroll([30] * 2, options="--primary-metric paid")
        at = stamp(self.now - 29 * HOUR)
        rows = [f"1,test-0,{at},3,t,10115,NO", f"2,test-1,{at},4,f,10115,NO", f"3,test-1,{at},5,TRUE,10115,NO"]
        self.load("id,user_id,time,Total,paid,zip,country\n" + "\n".join(rows))
        self.assertEqual(self.result_totals(metric="paid"), [3, 5])

    def test_a_missing_amount_is_refused_only_if_no_metric_can_use_the_rows(self):
        text = f"id,user_id,time,amount\n1,u,{stamp(self.now - HOUR)},1\n"
        self.assertIn("the metric revenue cannot be computed", self.load(text)["warnings"][0])
        self.node.run("metric set tips --event tip --value total")
        self.assertIn("no row has the number that the metric tips reads", self.refused(text, "- --event tip"))

    def test_bad_input_loads_nothing(self):
        at = stamp(self.now - HOUR)
        good = f"{HEADER}1,u,{at},1\n"
        for text, cause in (
            (good.replace("id,user", "number,user"), "--id-column"),
            (good.replace("time", "when"), "--time-column"),
            (good + f",u,{at},1\n", "line 3: has no id"),
            (good + f"2,u,{at},#VALUE!\n", "is not a number"),
            (good + "2,u,17,1\n", "'17' is not a time"),
            (good + f"2,u,{stamp(self.now + DAY)},1\n", "in the future"),
            ("", "empty"),
        ):
            self.assertIn(cause, self.refused(text))
        self.assertIn(f"did you mean '{ORDER}'", self.refused(good, "- --event 'Order Complete'"))
        self.assertEqual(self.load(good)["loaded"], 1)
        self.node.run("history set --off --yes")
        self.assertIn("history set --on", self.refused(good))

    def test_a_query_reads_serial_dates_and_counts_unread_rows(self):
        self.enroll([30] * 2)
        serial = (self.now - 29 * HOUR) / DAY + 25_569
        path = Path(self.node.folder, "own.csv")
        rows = [f"test-0,{ORDER},{serial:.6f},3", f"test-1,{ORDER},{serial:.6f},4", *[f"test-1,order,{serial},9"] * 2]
        path.write_text("user_id,event,time,total\n" + "\n".join(rows))
        result = query_experiment(self.node, f"--events {path}")
        self.assertEqual(totals(result), [(1, 3), (1, 4)])
        self.assertIn("order. That leaves out 2 rows", notes(result)["unread_events"])


if __name__ == "__main__":
    unittest.main()
