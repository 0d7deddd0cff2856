"""Results from a team's own tables: corrections, time zones, loaded exposures, and later questions."""

import json
import random
import time
from datetime import UTC, datetime, timedelta
from pathlib import Path

import chdb
import duckdb
import pandas as pd

from harness import wait_for
from history.calls import (
    error_of,
    event,
    exposure,
    kill_and_restart,
    live_totals,
    notes,
    query_experiment,
    send_events,
    served_variant,
    stamp,
    start_experiment,
    totals,
)
from history.surfaces import assert_all_agree, cell, page
from history.test_loads import DAY, HOUR, ORDER, LoadTest

ENGINES = {"duckdb": lambda sql: duckdb.sql(sql).df(), "clickhouse": lambda sql: chdb.query(sql, "DataFrame")}


def warnings(result):
    return {own["id"]: own["text"] for own in result.get("warnings", [])}


class TableTest(LoadTest):
    def file(self, rows, name="table.csv"):
        path = Path(self.node.folder, name)
        pd.DataFrame(rows).to_csv(path, index=False)
        return path

    def replacing(self, rows, options="", name=ORDER):
        return f"{self.file(rows)} --event '{name}' --replace --from {self.now - 40 * DAY} --until now {options}"

    def replace(self, rows, options="", name=ORDER):
        return self.load("", self.replacing(rows, options, name))

    def orders(self, users, total=10, **more):
        """One order for each user, a minute after their exposure."""
        return [
            {"id": n, "user_id": user, "time": stamp(at + 60), "total": total, **more}
            for n, (user, (_, at)) in enumerate(users.items())
        ]

    def assert_sql_agrees(self, options="", key="test"):
        expected = totals(query_experiment(self.node, options, key))
        for dialect, run in ENGINES.items():
            rows = run(self.node.run(f"experiment query {key} {options} --sql {dialect}")).sort_values("variant")
            self.assertEqual(list(zip(rows.users, rows.sum_y, strict=True)), expected, f"{dialect} {options}")


class Corrections(TableTest):
    def test_a_plain_load_reports_changed_rows_and_a_replacing_one_corrects_them(self):
        self.node.run(f"metric set paid --event '{ORDER}' --kind mean --value total --where 'status = \"paid\"'")
        rows = self.orders(self.enroll([30] * 40, options="--primary-metric paid"), status="paid")
        tonight = [row | {"status": "pending"} if row["id"] % 4 == 1 else row for row in rows]
        self.load("", f"{self.file(tonight)} --event '{ORDER}'")
        self.assertEqual(self.load("", f"{self.file(tonight)} --event '{ORDER}'")["warnings"], [])
        report = self.load("", f"{self.file(rows)} --event '{ORDER}'")
        self.assertEqual((report["changed"], self.result_totals(metric="paid")), (10, [200, 100]))
        self.assertRegex(report["warnings"][0], "10 rows changed .* line 3.*--replace")
        self.assertEqual(self.replace(rows)["replaced"], 40)
        self.assertEqual(self.result_totals(metric="paid"), [200, 200])
        self.assertNotIn("ledger", notes(query_experiment(self.node)))
        self.assert_sql_agrees()
        self.assertIn("--replace", self.refused("", f"{self.file(rows)} --event '{ORDER}' --allow-overlap"))
        self.assertIn("replaced event Order Completed", json.dumps(self.node.read("audit list")))

    def test_different_rows_under_one_id_are_refused(self):
        rows = self.orders(self.enroll([30] * 4), line=1)
        rows += [rows[1] | {"line": 2, "total": 7}]
        options = f"{self.file(rows)} --event '{ORDER}'"
        self.assertRegex(self.refused("", options), "(?s)lines 3 and 6.*--id-column")
        self.load("", f"{options} --id-column id --id-column line")
        self.assertEqual(self.result_totals(), [20, 27])

    def test_what_looks_incomplete_replaces_nothing(self):
        rows = self.orders(self.enroll([26 + n * 0.7 for n in range(60)]))
        self.replace(rows)
        for part, cause in (
            (rows[::2], "lacks 30 of the 60"),
            (rows[4:], "after the table's last"),
            (rows[:-4], "before the"),
        ):
            self.assertRegex(self.refused("", self.replacing(part)), f"{cause}.*--allow-removal")
        self.assertIn(
            "needs a file",
            self.refused("user_id,time\n", f"- --event '{ORDER}' --replace --from 2026-01-01 --until now"),
        )
        self.assertEqual(self.replace(rows[::2], "--allow-removal --dry-run")["replaced"], 60)
        self.assertEqual(self.result_totals(), [300, 300])
        self.assertIn("lacks 2 rows", self.replace(rows[:20] + rows[22:], "--dry-run")["warnings"][0])
        self.replace(rows[::2], "--allow-removal")
        self.assertEqual(self.result_totals(), [300, 0])

    def test_a_table_of_other_rows_replaces_nothing(self):
        rows = self.orders(self.enroll([30] * 40))
        self.replace(rows)
        for change in ({"id": "app-{id}"}, {"user_id": "C{user_id}"}):
            other = [row | {name: form.format(**row) for name, form in change.items()} for row in rows]
            self.assertRegex(self.refused("", self.replacing(other)), "users of 100% .*--allow-removal")
        self.assertEqual(self.result_totals(), [200, 200])
        self.assertIn("replacing loads", self.node.run("experiment series test"))

    def test_both_parts_of_a_ratio_end_with_the_earlier_load(self):
        self.node.run("metric set returns --event return --kind count")
        self.node.run("metric set rate --kind ratio --numerator returns --denominator orders")
        early = self.orders(self.enroll([30] * 8))
        self.replace(early + [row | {"id": 100 + row["id"], "time": stamp(self.now - HOUR)} for row in early])
        self.replace(early, f"--complete-until {self.now - 5 * HOUR}", "return")
        self.assertEqual([row["mean"] for row in query_experiment(self.node, "--metric rate")["rows"]], [1, 1])
        for dialect, run in ENGINES.items():
            self.assertEqual(
                list(run(self.node.run(f"experiment query test --metric rate --sql {dialect}"))["mean"]), [1, 1]
            )

    def test_live_events_stay_and_are_not_counted_twice_unasked(self):
        users = self.enroll([5] * 2)
        send_events(self.node, events=[event(ORDER, "test-0", self.now - HOUR, total=3)])
        self.assertIn("arrived live", self.refused("", self.replacing(self.orders(users))))
        self.replace(self.orders(users), "--allow-overlap")
        self.assertEqual(self.result_totals(), [13, 10])

    def test_rows_count_only_after_a_commit_that_finds_them_all(self):
        self.enroll([5] * 2)
        period = {"event": ORDER, "startTime": stamp(self.now - DAY), "endTime": stamp(self.now)}
        body = {"parent": "environments/production", "replacement": period}
        load = self.node.call("LoadService/BeginReplacement", body)["load"]
        batch = {"environment": "production", "producer": f"event-load-replace-{load['id']}-x", "sequence": 1}
        self.node.call(
            "FactService/ReportOutcomes", batch | {"outcomes": [event(ORDER, "test-1", self.now - HOUR, total=8)]}
        )
        send_events(self.node, events=[event("other", "test-1")])
        status, answer = self.node.post(
            "/featureops.v1.LoadService/CommitReplacement", body | {"load": load, "rows": 2}
        )
        self.assertNotEqual(status, 200)
        self.assertIn("has 1 of this load's 2 rows", answer["message"])
        self.assertEqual(self.result_totals(), [0, 0])
        self.assert_sql_agrees()
        for _ in range(2):
            self.node.call("LoadService/CommitReplacement", body | {"load": load, "rows": 1})
        self.assertEqual(self.result_totals(), [0, 8])

    def test_an_erased_user_does_not_return_with_a_plain_load(self):
        rows = self.orders(self.enroll([30] * 4))
        self.node.run("unit erase --key test-1")
        self.assertEqual(self.load("", f"{self.file(rows)} --event '{ORDER}'")["erased"], 1)
        send_events(self.node, [exposure("test-1", "b", self.now - 31 * HOUR)])
        self.assertEqual(self.result_totals(), [20, 10])

    def test_neither_a_load_nor_a_waiting_request_brings_back_an_erased_user(self):
        node = self.node
        self.assertEqual(node.post("/v1/identify", {"userId": "kim", "anonymousId": "phone"})[0], 200)
        rows = self.orders({user: ("a", self.now - HOUR) for user in ("kim", "phone", "stays")})
        self.replace(rows)
        for line in ("flag create tips", "flag force tips --unit phone --variant on", "segment set early"):
            node.run(line)
        node.run("change submit --id more --reason test --request-approval -- segment add early --unit kim --unit lee")
        self.assertEqual(node.read("unit erase --key kim")["definitions"], 1)
        self.assertFalse(node.read("flag get tips").get("forced"))
        self.assertIn("not added: 1 of 2", node.run("--principal human:lead change approve more"))
        self.assertIn("only production was searched", node.run("unit erase --key nobody --all-environments=false"))
        self.assertEqual(node.read("segment get early")["unitCount"], "1")
        self.assertEqual(self.replace(rows)["erased"], 2)

    def test_replacing_takes_a_right_of_its_own(self):
        rows = self.orders(self.enroll([30] * 2))
        admin = self.node.read("token create admin --role admin")["secret"]
        track, load = (
            self.node.read(f"--token {admin} token create job-{role} --role {role}")["secret"]
            for role in ("track", "load")
        )
        self.assertIn("load", self.refused("", self.replacing(rows, f"--token {track}")))
        self.assertEqual(self.replace(rows, f"--token {load}")["loaded"], 2)

    def test_a_replaced_guardrail_trips_and_a_replaced_goal_steers(self):
        self.node.run("metric set refunds --event refund --kind proportion --direction lower --window 1d")
        self.node.run("flag set steer --type string --variant a=a --variant b=b --default a --safe a")
        self.node.run("experiment create steer --flag steer --arm a --arm b --established b --primary-metric revenue")
        self.node.run("experiment start steer --autonomy a4")
        steered = {f"steer-{n}": ("ab"[n % 2], self.now - 30 * HOUR) for n in range(600)}
        send_events(self.node, [exposure(user, *own, experiment="steer") for user, own in steered.items()])
        users = self.enroll([30] * 600, options="--primary-metric revenue --guardrail refunds")
        orders = [row | {"total": 5 + row["id"] % 7 + 4 * (row["id"] % 2)} for row in self.orders(steered)]
        self.replace(orders, "--settles 0s")
        self.replace([row for row in self.orders(users) if row["id"] % 4 == 1 or row["id"] % 100 == 0], name="refund")
        wait_for("the trip", lambda: self.node.read("experiment get test")["state"] == "TRIPPED", seconds=60)

        def share():
            return self.node.read("experiment status steer")["arms"][1].get("weightBasisPoints", 0)

        wait_for("the reallocation", lambda: share() > 5_000, seconds=90)

    def test_a_guardrail_on_a_mean_trips_on_loaded_rows(self):
        self.node.run("metric set returned --event return --kind mean --value total --direction lower --window 1d")
        users = self.enroll([30] * 600, options="--primary-metric revenue --guardrail returned")
        returns = [row for row in self.orders(users) if row["id"] % 4 == 1 or row["id"] % 40 == 0]
        self.replace([row | {"total": 15 + row["id"] % 9} for row in returns], name="return")
        wait_for("the trip", lambda: self.node.read("experiment get test")["state"] == "TRIPPED", seconds=60)

    def test_rows_that_a_join_has_doubled_are_reported(self):
        rows = self.orders(self.enroll([30] * 6))
        self.assertEqual(self.replace([*rows, rows[0] | {"total": 3}])["warnings"], [])
        self.assertRegex(self.replace(rows + rows[:2])["warnings"][0], "repeats 2 rows exactly")

    def test_a_period_that_no_load_covered_is_reported_until_it_is_loaded(self):
        exposures, orders = Exposures.past(self, 400)

        def load(first, last):
            start, end = (self.now - days * DAY for days in (first, last))
            rows = [row for row in orders if stamp(start) <= row["time"] < stamp(end)]
            self.load("", f"{self.file(rows)} --event '{ORDER}' --replace --from {start} --until {end}")

        load(20, 12)
        load(9, 0)
        Exposures.load_exposures(self, exposures)
        for period in ((40, 20), (12, 9)):
            # The named period holds all that is missing, so that one load is enough.
            self.assertIn(f"until {stamp(self.now - 9 * DAY + 59)[:16]}", warnings(self.result("past"))["skipped_load"])
            load(*period)
        self.assertNotIn("skipped_load", warnings(self.result("past")))


class Spellings(TableTest):
    def test_local_times_are_noticed_and_a_zone_corrects_them(self):
        users = self.enroll([26 + n / 7 for n in range(200)])
        self.assertEqual(self.replace(self.orders(users))["warnings"], [])
        local = [
            row | {"time": (datetime.fromisoformat(row["time"]) - timedelta(hours=5)).strftime("%Y-%m-%d %H:%M:%S")}
            for row in self.orders(users)
        ]
        self.assertRegex(self.replace(local, "--allow-removal")["warnings"][0], "'test', 200 events .* --time-zone")
        self.assertIn("events_before_exposure", warnings(self.result()))
        self.assertEqual(self.replace(local, "--allow-removal --time-zone -05:00")["warnings"], [])
        self.assertEqual((self.result_totals(), warnings(self.result())), ([1_000, 1_000], {}))

    def test_the_result_does_not_depend_on_how_the_files_were_saved(self):
        times = pd.to_datetime([self.now - 3 * DAY + 600 * n for n in range(20)], unit="s")
        users = pd.DataFrame({"user_id": range(20), "time": times, "variant": ["old", "new"] * 10, "country": "NO"})
        orders = users[["user_id"]].assign(time=times + timedelta(minutes=2), total=[1234.5, 2.25] * 10)

        def text(frame, title="", gap="", **options):
            return title + frame.to_csv(index=False, **options).replace("\n", "\n" + gap)

        def shifted(frame):
            return frame.assign(time=frame.time + timedelta(hours=9))

        savings = {
            "semicolons.csv": (lambda own: text(own, sep=";", decimal=",", date_format="%d.%m.%Y %H:%M:%S"), ""),
            "capitals.tsv": (lambda own: text(own.rename(columns=str.upper), sep="\t"), ""),
            "title.csv": (lambda own: text(own, "Export of March\n\n", "\n", date_format="%b %d, %Y %I:%M %p"), ""),
            "lines.jsonl": (lambda own: own.to_json(orient="records", lines=True, date_format="iso"), ""),
            "tokyo.csv": (lambda own: text(shifted(own)), "--time-zone Asia/Tokyo"),
            "local.parquet": (shifted, "--time-zone +09:00"),
            "zoned.parquet": (lambda own: own.assign(time=own.time.dt.tz_localize(UTC)), "--time-zone +09:00"),
        }
        for at, (name, (save, options)) in enumerate(savings.items()):
            path = Path(self.node.folder, name)
            lines = (
                (orders, f"event load {path} --event '{ORDER}' --replace --from {self.now - 4 * DAY} --until now"),
                (users, f"exposure load {path} --experiment saved-{at} --metric revenue --control old"),
            )
            for frame, line in lines:
                saved = save(frame)
                path.write_text(saved) if isinstance(saved, str) else duckdb.from_df(saved).to_parquet(str(path))
                self.node.run(f"{line} {options}")
            answer = query_experiment(self.node, "--by country", f"saved-{at}")
            self.assertEqual((totals(answer), answer["rows"][0]["segment"]), ([(10, 12_345), (10, 22.5)], "NO"), name)

    def test_a_total_is_the_value_of_a_metric_that_names_none(self):
        self.node.run("metric set sales --event sale --kind mean")
        rows = self.orders(self.enroll([30] * 2, options="--primary-metric sales"), total=12)
        self.load("", f"{self.file(rows)} --event sale")
        self.assertEqual(self.result_totals(metric="sales"), [12, 12])

    def test_a_zero_total_does_not_convert(self):
        self.node.run("metric set bought --kind proportion")
        first, second = self.orders(self.enroll([30] * 2, options="--primary-metric bought"))
        self.load("", f"{self.file([first, second | {'total': 0}])} --event bought")
        self.assertEqual(self.result_totals(metric="bought"), [1, 0])

    def test_a_filter_does_not_depend_on_the_type_that_another_metric_gave_a_column(self):
        self.node.run(f"metric set large --event '{ORDER}' --kind count --where 'size != 1'")
        rows = self.orders(self.enroll([30] * 8, options="--primary-metric large"))
        rows = [row | {"size": 1 + row["id"] // 2} for row in rows]
        filters = {"size != 1": 3, 'size != "1"': 3, "size > 2": 2, 'size in ["2", "4"]': 2, "size = 4": 1}
        for other in ("size = 2", 'size = "2"'):
            self.node.run(f"metric set other --event '{ORDER}' --kind count --where '{other}'")
            self.replace(rows)
            for condition, count in filters.items():
                options = f"--metric orders --event-where '{condition}'"
                self.assertEqual(totals(query_experiment(self.node, options)), [(4, count)] * 2, (other, condition))
                self.assert_sql_agrees(options)
            self.assertEqual(self.result_totals(metric="large"), [3, 3])

    def test_a_filter_reaches_into_a_list(self):
        self.node.run(f"metric set shoes --event '{ORDER}' --kind count --where 'products.category = \"shoes\"'")
        self.node.run("history set --keep products.price")
        users = self.enroll([30] * 4, options="--primary-metric shoes")
        hat, shoe = {"category": "hats", "price": 9}, {"category": "shoes", "price": 80}
        carts = zip(users, ([hat], [hat, shoe], [shoe, shoe], []), strict=True)
        send_events(self.node, events=[event(ORDER, user, self.now - HOUR, products=cart) for user, cart in carts])
        self.assertEqual(
            (live_totals(self.node), query_experiment(self.node)["agreesWithLedger"]), ([(2, 1), (2, 1)], True)
        )
        rules = {
            'category != "hats"': [1, 1],
            "price > 50": [1, 1],
            "price < 10": [1, 1],
            'category starts_with "ha"': [1, 1],
        }
        for rule, expected in (rules | {'category ends_with "oes"': [1, 1], "price > 80": [0, 0]}).items():
            options = f"--metric orders --event-where 'products.{rule}'"
            self.assertEqual([total for _, total in totals(query_experiment(self.node, options))], expected, rule)
            self.assert_sql_agrees(options)
        rows = self.orders(users, products=json.dumps([hat, shoe]))
        self.load("", f"{self.file(rows)} --event '{ORDER}'")
        self.assertEqual(self.result_totals(metric="shoes"), [3, 3])


class Exposures(TableTest):
    def past(self, users=2_000, seed=1):
        """Exposures from four weeks, and orders of which the new variant has more."""
        rng, exposures, orders = random.Random(seed), [], []
        for n in range(users):
            at, variant = self.now - rng.randrange(2 * DAY, 28 * DAY), ("control", "new")[n % 2]
            exposures += [
                {"user_id": n, "time": stamp(at + later), "variant": variant, "tier": n % 3} for later in (0, HOUR)
            ]
            if rng.random() < (0.2, 0.4)[n % 2]:
                orders.append(
                    {"user_id": n, "time": stamp(at + rng.randrange(60, 20 * HOUR)), "total": rng.randrange(20, 40)}
                )
        return exposures, orders

    def load_exposures(self, rows, options="--metric revenue", key="past"):
        return json.loads(self.node.run(f"exposure load {self.file(rows)} --experiment {key} {options} -o json"))

    def test_an_experiment_of_another_system_has_the_one_result_and_a_place_in_memory(self):
        exposures, orders = self.past()
        self.replace(orders, "--settles 0s")
        self.load_exposures(exposures, "--metric revenue --secondary orders --hypothesis 'A shorter form sells more'")
        again = f"exposure load {self.file(exposures[:100])} --experiment past"
        self.assertRegex(error_of(self.node, again), r"(?s)already has .* exposures.*--replace")
        self.load_exposures([exposures[0] | {"time": stamp(self.now - HOUR)}], "")
        result = assert_all_agree(self.node, "past")
        means = [sum(row["total"] for row in orders if row["user_id"] % 2 == arm) / 1_000 for arm in (0, 1)]
        self.assertEqual([cell(result, "revenue", own)["mean"] for own in ("control", "new")], means)
        self.assertEqual((result["reading"], warnings(result)), ("BETTER", {}))
        self.assert_sql_agrees("--where 'tier = 1'", "past")
        self.assertRegex(page(self.node, "experiments/past"), r"(?s)Assigned by another system.*2,000 users")
        for path in ("experiments", "experiments/past/setup", "experiments/past/explore", ""):
            page(self.node, path)
        self.assertEqual(self.node.read("flag list").get("flags", []), [])
        for command in ("pause past", "stop past --ship new", "close past"):
            self.assertIn("another system", error_of(self.node, f"experiment {command}"))
        self.assertNotIn("--ship", self.node.run("experiment analyze past"))
        self.node.run("metric set complaints --event complaint --direction lower")
        self.load_exposures(exposures, "--metric revenue --guardrail complaints", "guarded")
        self.assertIn("no load has brought the events of complaints", json.dumps(self.result("guarded")))
        self.node.run("metric set basket --kind ratio --numerator revenue --denominator orders")
        self.node.run(f"experiment query past --metric basket --events {self.file(orders)}")
        kill_and_restart(self.node)
        self.node.run("doctor", attempts=20)
        self.node.run("experiment stop past")
        wait_for("the summary", lambda: "past" in str(self.node.read("experiment summary list")))
        wait_for("the memory", lambda: "past" in self.node.run("memory search 'shorter form'"))
        self.assertEqual(self.result("past")["reading"], "BETTER")

    def test_it_has_the_checks_of_a_live_one(self):
        exposures, orders = self.past()
        self.replace(orders)
        uneven = [row for row in exposures if row["user_id"] % 4 != 1]
        self.load_exposures(uneven)
        self.assertEqual(self.result("past")["reading"], "BLOCKED")
        self.load_exposures(uneven, "--metric revenue --share new=33.3", "stated")
        self.assertEqual(warnings(self.result("stated")), {})
        self.assertIn(
            "another --control",
            error_of(self.node, f"exposure load {self.file(uneven)} --experiment past --control new"),
        )
        crossed = [row | {"variant": "new"} if at % 20 == 1 else row for at, row in enumerate(exposures)]
        self.load_exposures(crossed, key="crossed")
        self.assertIn("200 of 2,000 users", warnings(self.result("crossed"))["loaded_in_two_variants"])

    def test_a_table_of_sign_ins_links_visitors_on_the_node_and_in_sql(self):
        start = self.now - 20 * DAY
        visitors = [{"user_id": f"v{n}", "time": stamp(start), "variant": ("control", "new")[n % 2]} for n in range(40)]
        self.load_exposures(visitors)
        self.replace([{"user_id": n, "time": stamp(start + HOUR), "total": 5} for n in range(40)])
        sign_ins = [{"user_id": n, "anonymous_id": f"v{n}", "time": stamp(start + 60)} for n in range(20)]
        self.replace(sign_ins, "--keep-unmatched", "sign-in")
        self.assertEqual(totals(query_experiment(self.node, "", "past")), [(20, 50), (20, 50)])
        self.assert_sql_agrees(key="past")

        self.replace(sign_ins[:10], "--keep-unmatched --allow-removal", "sign-in")
        self.assertEqual(totals(query_experiment(self.node, "", "past")), [(20, 25), (20, 25)])
        self.assert_sql_agrees(key="past")

    def test_its_end_ends_the_follow_up(self):
        end = self.now - 10 * DAY
        rows = [
            {"user_id": n, "time": end - HOUR + 2 * HOUR * (n > 3), "variant": ("off", "on")[n % 2]} for n in range(6)
        ]
        self.replace([{"user_id": n, "time": end + later, "total": 5} for n in range(6) for later in (-60, 3 * HOUR)])
        self.assertIn("2 rows from after", self.load_exposures(rows, f"--metric revenue --ended {end}")["warnings"][0])
        self.assertEqual(totals(query_experiment(self.node, key="past")), [(2, 10), (2, 10)])


class Questions(TableTest):
    def test_a_breakdown_by_a_table_of_users(self):
        users = self.enroll([30] * 40)
        self.replace(self.orders(users))
        self.assertIn("--users", error_of(self.node, "experiment query test --by signup_channel"))
        rows = [
            {"User_ID": f"test-{n}", "Signup_Channel": "ads" if n < 10 else "search", "created_at": "x"}
            for n in range(36)
        ]
        answer = query_experiment(self.node, f"--users {self.file(rows)} --by signup_channel")
        found = [(row["segment"], row["users"], row["total"]) for row in answer["rows"] if row["variant"] == "b"]
        self.assertEqual(found, [("(none)", 2, 20), ("ads", 5, 50), ("search", 13, 130)])
        self.assertEqual(
            totals(query_experiment(self.node, f"--users {self.file(rows)} --where 'signup_channel = \"ads\"'")),
            [(5, 50)] * 2,
        )
        twice = self.file([*rows, rows[0] | {"Signup_Channel": "mail"}])
        self.assertIn("other values", error_of(self.node, f"experiment query test --users {twice} --by signup_channel"))

    def test_only_users_who_reached_an_activation_event(self):
        users = self.enroll([30] * 400)
        self.replace(self.orders(users))
        after, before = self.now - 29 * HOUR, self.now - 31 * HOUR
        send_events(
            self.node, events=[event("checkout", f"test-{n}", after if n < 100 else before) for n in range(200)]
        )
        send_events(self.node, events=[event("banner", f"test-{n}", after) for n in range(400) if n % 2 or n % 8 == 0])
        answer = query_experiment(self.node, "--activated-by checkout")
        self.assertEqual((totals(answer), "sample_ratio" in notes(answer)), ([(50, 500)] * 2, False))
        self.assertIn(
            "the variant affects", notes(query_experiment(self.node, "--activated-by banner"))["sample_ratio"]
        )
        self.assertIn(
            "no user had the event 'chekout'", error_of(self.node, "experiment query test --activated-by chekout")
        )

    def test_variants_that_differed_before_are_reported(self):
        self.enroll([30] * 600)
        rows = [{"user_id": f"test-{n}", "time": self.now - 6 * DAY, "total": 10 + n % 7} for n in range(600)]
        self.replace(rows)
        self.assertNotIn("unequal_past", warnings(self.result()))
        self.replace([row | {"total": row["total"] + 3 * (at % 2)} for at, row in enumerate(rows)])
        self.assertIn(
            "differed from control's before their exposure, in revenue", warnings(self.result())["unequal_past"]
        )

    def test_a_holdout_covers_its_period_and_survives_a_second_ship(self):
        node, users = self.node, [f"user-{n}" for n in range(60)]
        node.run(f"metric set brief --event '{ORDER}' --kind count --window 1m")
        node.run("holdout set quarter --share 30% --everywhere true")

        def counted(options=""):
            rows = totals(node.read(f"holdout query quarter --metric brief {options}"))
            return [sum(column) for column in zip(*rows, strict=True)]

        start_experiment(node, "--primary-metric brief")
        node.run("experiment stop test --ship b")
        node.wait_for_tick()
        for user in users:
            served_variant(node, user)
        wait_for("the users", lambda: counted()[:1] == [60])
        send_events(node, events=[event(ORDER, user) for user in users])
        node.wait_for_tick()
        start_experiment(node, "--primary-metric brief", "second")
        node.run("experiment stop second --ship b")
        # Beyond the metric's window, and within the time by which a sender's clock may be ahead.
        send_events(node, events=[event(ORDER, user, time.time() + 200) for user in users[:20]])
        self.assertEqual((counted(), counted("--since second")), ([60, 80], [60, 20]))
        self.assertEqual((counted("--last 1h"), counted(f"--since {self.now - DAY}")), ([60, 80], [60, 80]))
        self.assertIn("neither a time nor", error_of(node, "holdout query quarter --metric brief --since third"))

    def test_a_holdout_leaves_out_users_who_came_after_the_last_load(self):
        node = self.node
        node.run("holdout set quarter --share 30% --everywhere true")
        start_experiment(node, "--primary-metric revenue")
        node.run("experiment stop test --ship b")

        def counted(metric):
            rows = node.read(f"holdout query quarter --metric {metric}").get("rows", [])
            return sum(own.get("users", 0) for own in rows)

        node.run("metric set visits --event visit --kind count")
        node.wait_for_tick()
        order = {"id": 1, "user_id": "early", "time": stamp(self.now - HOUR), "total": 5}
        self.replace([order], f"--complete-until {self.now - 60}")
        for number in range(30):
            served_variant(node, f"late-{number}")
        wait_for("the users", lambda: counted("visits") == 30)
        self.assertEqual(counted("revenue"), 0)
        self.assertIn("loaded", notes(node.read("holdout query quarter --metric revenue")))
