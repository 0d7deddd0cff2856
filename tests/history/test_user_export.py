"""pandas reproduces a live result from `experiment export`, and the warehouse's tables reproduce it after sign-ins."""

import contextlib
import io
import random
import re
import runpy
import time
import unittest
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import duckdb
import numpy as np
import pandas as pd

from harness import ROOT, Node, wait_for
from history.calls import NodeTest, error_of, event, exposure, live_totals, send_events, start_experiment, start_node

HOUR = 3_600
USERS = 3_000
CAP = 150
FORMULA = '=HYPERLINK("a"; "b"),\nü'
METRICS = {
    "revenue": f"--event order --value total --window 1h --cap {CAP}",
    "bought": "--event order --window 1h",
    "basket": "--event order --kind event-mean --value total --window 1h",
    "checkout": "--step cart --step order --window 1h",
    "large": "--event order --value total --quantile p90 --window 1h",
    "refunds": "--event refund --kind count --window 1h --direction lower",
}


def blocks(page: str, language: str) -> list[str]:
    return re.findall(rf"```{language}\n(.*?)```", (ROOT / "docs" / page).read_text(), re.DOTALL)


def export(node: Node, name: str, options: str = "", who: str = "") -> tuple[pd.DataFrame, Any]:
    """The rows, and what the command says about them."""
    path = Path(node.folder, name)
    summary = node.read(f"experiment export test {path} {options}", who)
    if path.suffix == ".csv":
        return pd.read_csv(path, parse_dates=["exposure_time"]), summary
    return pd.read_parquet(path), summary


def hashes(node: Node, ids: list[str], options: str = "") -> list[int]:
    return [int(unit["userHash"]) for unit in node.read(f"unit hash {' '.join(ids)} {options}")["units"]]


def traffic() -> tuple[pd.DataFrame, pd.DataFrame]:
    """A fifth of the users have not completed their window. Every third user arrives as a visitor."""
    rng = random.Random(11)
    now = int(time.time())
    users = []
    events = []
    for number in range(USERS):
        user = f"user-{number}"
        first_id = f"device-{number}" if number % 3 == 0 else user
        variant = rng.choice("ab")
        exposed = now - (60 if number % 5 == 0 else 3 * HOUR + rng.randrange(600))
        habit = rng.choice((5, 80))
        country = rng.choice(("DE", "US", FORMULA, None))
        users.append((user, first_id, variant, exposed, country, rng.randrange(90), rng.choice(("a", "b", None))))

        events.append((user, "order", exposed - 24 * HOUR, habit))
        for _ in range(rng.randrange(5 + (variant == "b"))):
            # Some lie after the window.
            at = exposed + rng.choice((rng.randrange(5, 50), rng.randrange(120, 3_400), 2 * HOUR))
            name = rng.choice(("cart", "order", "order", "refund"))
            if at < now:
                events.append((user, name, at, habit + rng.randrange(2_000) / 100))

    columns = ["user", "first_id", "variant", "exposed", "country", "visits", "banner"]
    return pd.DataFrame(users, columns=columns), pd.DataFrame(events, columns=["user", "event", "time", "total"])


class LiveResult(unittest.TestCase):
    node: Node
    users: pd.DataFrame
    events: pd.DataFrame

    @classmethod
    def setUpClass(cls) -> None:
        cls.node = node = start_node(cls.enterClassContext(ExitStack()))
        cls.users, cls.events = traffic()
        node.run("history set --keep visits")
        for key, options in METRICS.items():
            node.run(f"metric set {key} {options}")

        # The other experiment's exposures are in a file from before this one began.
        people = cls.users.astype(object).where(cls.users.notna(), None).to_dict("records")
        start_experiment(node, "--primary-metric bought", "banner")
        send_events(node, [exposure(u["first_id"], u["banner"], u["exposed"], "banner") for u in people if u["banner"]])
        node.run("history flush")
        time.sleep(1)

        start_experiment(node, "--primary-metric revenue --secondary-metric bought --guardrail refunds")
        node.run("experiment add-metric test basket checkout large")
        exposures = [exposure(u["first_id"], u["variant"], u["exposed"], visits=u["visits"]) for u in people]
        for one, user in zip(exposures, people, strict=True):
            one["attributes"] |= {"country": user["country"]} if user["country"] else {}

        rows = cls.events.merge(cls.users).to_dict("records")
        outcomes = [event(e["event"], e["user"], e["time"], total=e["total"], anonymousId=e["first_id"]) for e in rows]
        send_events(node, exposures, outcomes[:5_000])
        node.run("history flush")
        send_events(node, events=outcomes[5_000:])

        cls.users["signed_in_hash"] = hashes(node, list(cls.users.user))
        cls.users["first_hash"] = hashes(node, list(cls.users.first_id))

    def test_pandas_reproduces_the_result_from_both_formats(self) -> None:
        result = self.node.read("experiment analyze test")["result"]
        self.assertEqual((int(result["users"]), int(result["enrolledUsers"])), (USERS * 4 // 5, USERS))
        metrics = {metric["metric"]["metric"]: metric["cells"] for metric in result["metrics"]}
        self.assertEqual(set(metrics), set(METRICS))
        del metrics["large"]

        for name in ("users.csv", "users.parquet"):
            rows, summary = export(self.node, name)
            self.assertEqual([warning["id"] for warning in summary["warnings"]], ["metric_omitted"])
            for key, cells in metrics.items():
                with self.subTest(name=name, metric=key):
                    self.assert_cells(rows, key, cells)
            self.assert_cuped(rows, metrics["revenue"][1])

    def assert_cells(self, rows: pd.DataFrame, key: str, cells: list[Any]) -> None:
        variants = rows.groupby("variant")
        sums = variants[f"metric_{key}"].agg(["count", "sum"])
        divisors = variants[f"denominator_{key}"].sum() if f"denominator_{key}" in rows else sums["count"]
        means = sums["sum"] / divisors
        for cell in cells:
            self.assertEqual(sums["count"][cell["variant"]], int(cell["users"]))
            self.assertAlmostEqual(sums["sum"][cell["variant"]], cell["total"], places=6)
            self.assertAlmostEqual(means[cell["variant"]], cell["mean"], places=9)
        self.assertAlmostEqual(means["b"] / means["a"] - 1, cells[1].get("unadjustedLift", cells[1]["lift"]), places=9)

    def assert_cuped(self, rows: pd.DataFrame, cell: Any) -> None:
        counted = rows.dropna(subset="metric_revenue")
        design = np.column_stack([np.ones(len(counted)), counted.variant == "b", counted.before_metric_revenue])
        (_, difference, slope), *_ = np.linalg.lstsq(design, counted.metric_revenue)
        residuals = (counted.metric_revenue - slope * counted.before_metric_revenue).groupby(counted.variant)
        error = (residuals.var() / residuals.size()).sum() ** 0.5
        self.assertGreater(cell["varianceReduction"], 0.1)
        self.assertAlmostEqual(difference / cell["difference"], 1, places=6)
        self.assertAlmostEqual(error / cell["standardError"], 1, places=3)

    def test_each_row_has_what_its_user_sent(self) -> None:
        rows = export(self.node, "users.parquet")[0].merge(self.users, on="signed_in_hash", suffixes=("", "_sent"))
        self.assertEqual(len(rows), USERS)
        orders = self.events[self.events.event == "order"].merge(self.users)
        orders = orders[(orders.time - orders.exposed).between(0, HOUR)]
        revenue = rows.user.map(orders.groupby("user").total.sum()).fillna(0).clip(upper=CAP)
        is_young = rows.exposed == rows.exposed.max()

        np.testing.assert_allclose(rows.metric_revenue, revenue.mask(is_young))
        self.assertTrue(rows.metric_refunds.notna().all(), "a guardrail counts everyone")
        self.assertEqual([stamp.timestamp() for stamp in rows.exposure_time], list(rows.exposed))
        pairs = {
            "user_hash": "first_hash",
            "variant": "variant_sent",
            "attribute_country": "country",
            "attribute_visits": "visits",
            "experiment_banner": "banner",
        }
        for column, sent in pairs.items():
            self.assertEqual(list(rows[column].fillna("")), list(rows[sent].fillna("")), column)

    def test_csv_equals_parquet_but_runs_no_formula_and_holds_no_id(self) -> None:
        table = export(self.node, "users.parquet")[0]
        table["attribute_country"] = table.attribute_country.replace(FORMULA, f"'{FORMULA}")
        pd.testing.assert_frame_equal(export(self.node, "users.csv")[0], table, check_dtype=False)
        self.assertNotRegex(Path(self.node.folder, "users.csv").read_text(), "user-|device-")

    def test_a_cut_file_says_so_and_can_be_continued(self) -> None:
        path = Path(self.node.folder, "first.parquet")
        warning = self.node.attempt(f"experiment export test {path} --limit 1000").stderr
        self.assertIn("lacks 2,000 users", warning)

        rest, summary = export(self.node, "rest.parquet", re.findall(r"--after -?\d+", warning)[0])
        self.assertNotIn("lastHash", summary)
        both = pd.concat([pd.read_parquet(path), rest], ignore_index=True)
        pd.testing.assert_frame_equal(both, export(self.node, "users.parquet")[0])

    def test_the_table_of_hashes_runs_no_formula(self) -> None:
        table = pd.read_csv(io.StringIO(self.node.run("unit hash =2+3 007 +4930123")), dtype=str)
        self.assertEqual(list(table.user_id), ["'=2+3", "007", "+4930123"])

    def test_the_guide_recomputes_and_joins(self) -> None:
        folder = Path(self.node.folder)
        export(self.node, "users.parquet")
        pd.DataFrame({"user_id": self.users.user, "sent": self.users.variant}).to_csv(folder / "customers.csv")
        (folder / "hashes.csv").write_text(self.node.run(f"unit hash --file {folder}/customers.csv"))

        (folder / "guide.py").write_text("".join(blocks("guides/export-users.md", "python")).replace('"off"', '"a"'))
        with contextlib.chdir(folder), contextlib.redirect_stdout(io.StringIO()):
            names = runpy.run_path("guide.py")

        cell = self.node.read("experiment analyze test")["result"]["metrics"][0]["cells"][1]
        self.assertAlmostEqual(names["lifts"]["b"], cell["unadjustedLift"], places=9)
        self.assertEqual((names["joined"].variant == names["joined"].sent).sum(), USERS)


class Limits(NodeTest):
    def test_bad_input_names_its_cause_and_keeps_the_old_file(self) -> None:
        node = self.node
        path = Path(node.folder, "users.csv")
        path.write_text("old")
        node.run("flag create draft")
        node.run("experiment create draft --flag draft --arm off --arm on --primary-metric orders")
        node.run("history set --off")
        start_experiment(node, "--primary-metric orders")
        node.run("history set --on")

        self.assertIn(".csv or .parquet", error_of(node, "experiment export test users.xlsx"))
        self.assertIn("cannot write", error_of(node, f"experiment export test {node.folder}/absent/users.csv"))
        self.assertIn("unknown", error_of(node, f"experiment export unknown {path}"))
        self.assertIn("has not started", error_of(node, f"experiment export draft {path}"))
        self.assertIn("does not have all of this experiment", error_of(node, f"experiment export test {path}"))
        self.assertEqual((path.read_text(), list(path.parent.glob(".tmp*"))), ("old", []))

    def test_an_erased_user_has_no_row(self) -> None:
        node = self.node
        start_experiment(node, "--primary-metric orders")
        for name in ("users.csv", "users.parquet"):
            rows = export(node, name)[0]
            self.assertEqual((len(rows), "metric_orders" in rows), (0, True))

        order = event("Order Completed", "anna", anonymousId="phone")
        send_events(node, [exposure("phone", "a"), exposure("ben", "b")], [order])
        node.run("history flush")
        self.assertEqual(export(node, "users.csv")[0].metric_orders.sum(), 1)
        node.run("unit erase --key anna")
        self.assertEqual(list(export(node, "users.csv")[0].user_hash), hashes(node, ["ben"]))

    def test_an_excluded_segment_has_no_rows(self) -> None:
        node = self.node
        node.run("segment set staff --clause 'plan = \"staff\"'")
        start_experiment(node, "--primary-metric orders --exclude-segment staff")
        exposures = [exposure("anna", "a", plan="staff"), exposure("ben", "b", plan="pro")]
        send_events(node, exposures, [event("Order Completed", user) for user in ("anna", "ben")])

        rows, summary = export(node, "users.csv")
        self.assertEqual(list(rows.user_hash), hashes(node, ["ben"]))
        self.assertEqual((summary["result"]["enrolledUsers"], summary.get("warnings", [])), ("1", []))

    def test_another_experiment_is_found_under_either_id(self) -> None:
        node = self.node
        for key in ("banner", "test"):
            start_experiment(node, "--primary-metric orders", key)
        send_events(node, [exposure("phone", "a", experiment="banner"), exposure("tablet", "a")])
        sign_ins = (("anna", "phone"), ("ben", "tablet"))
        send_events(node, events=[event("Signed In", user, anonymousId=device) for user, device in sign_ins])
        send_events(node, [exposure("anna", "a"), exposure("ben", "b", experiment="banner")])

        variants = export(node, "users.csv")[0].set_index("signed_in_hash").experiment_banner
        self.assertEqual(list(variants[hashes(node, ["anna", "ben"])]), ["a", "b"])

    def test_a_token_gets_only_the_experiments_of_its_flags(self) -> None:
        node = self.node
        for key in ("test", "test-two", "secret"):
            start_experiment(node, "--primary-metric orders", key)
            send_events(node, [exposure("anna", "b", experiment=key)])
        node.run("environment set staging")
        node.create_token("root", "--role admin")
        node.create_token("team", "--role view --flags test")
        node.create_token("staging", "--role view --in staging")
        node.create_token("application", "--role evaluate")

        rows = export(node, "users.csv", who="team")[0]
        self.assertEqual(rows.filter(like="experiment_").to_dict("records"), [{"experiment_test-two": "b"}])
        self.assertIn("experiment_secret", export(node, "users.csv")[0])
        for key, who in (("secret", "team"), ("test", "staging"), ("test", "application")):
            self.assertRegex(node.refused(f"experiment export {key} {node.folder}/no.csv", who), "token|role")

    def test_an_account_is_one_row(self) -> None:
        node = self.node
        start_experiment(node, "--primary-metric orders --randomize-by accountId")
        start_experiment(node, "--primary-metric orders", "banner")
        exposures = [exposure(user, "a", accountId="acme") for user in ("anna", "ben")]
        exposures += [exposure("anna", "a", experiment="banner"), exposure("ben", "b", experiment="banner")]
        send_events(node, exposures, [event("Order Completed", user) for user in ("anna", "ben")])

        rows = export(node, "users.csv")[0][["user_hash", "metric_orders", "experiment_banner"]]
        self.assertEqual(rows.to_numpy().tolist(), [[*hashes(node, ["acme"], "--attribute accountId"), 2, "(several)"]])


class SignIns(unittest.TestCase):
    def setUp(self) -> None:
        self.node = node = Node(self.enterContext(ExitStack()), "--data=data")
        node.settings = {"warehouse.url": "export", "warehouse.interval_seconds": 1}
        node.start()
        node.run("metric set revenue --kind mean")
        start_experiment(node, "--primary-metric revenue", "checkout")
        wait_for("the export", lambda: self.status().get("healthy"))

    def status(self) -> Any:
        return self.node.call("ConnectorService/ListConnectors", {})["connectors"][0]

    def query(self, sql: str) -> list[Any]:
        wait_for("the files", lambda: (self.status()["lagRecords"], self.status()["pendingErasures"]) == ("0", "0"))
        return duckdb.sql(sql.replace("'export/", f"'{self.node.folder}/export/")).fetchall()

    def identify(self, *pairs: tuple[str, str]) -> None:
        messages = [{"type": "identify", "anonymousId": device, "userId": user} for device, user in pairs]
        self.assertEqual(self.node.post("/v1/batch", {"batch": messages})[0], 200)

    def test_the_documented_query_follows_sign_ins(self) -> None:
        node = self.node
        self.identify(("early-phone", "early"))
        ids = ("phone", "tablet", "member", "plain", "early-phone", "family")
        send_events(node, [exposure(one, "ab"[at % 2], experiment="checkout") for at, one in enumerate(ids)])
        self.identify(("tablet", "ben"), ("laptop", "member"), ("family", "parent"), ("family", "child"))
        self.identify(("tablet", "ben"), ("desktop", "ben"))

        buyers = ("ben", "laptop", "plain", "early", "parent", "child", "desktop", "stranger")
        orders = [event("revenue", "anna", value=1, anonymousId="phone")]
        orders += [event("revenue", buyer, value=2**power) for power, buyer in enumerate(buyers, 1)]
        send_events(node, events=orders)

        self.assertEqual(live_totals(node, "checkout"), [(3, 21), (3, 170)])
        self.assertEqual(self.query(blocks("reference/connectors.md", "sql")[1]), [("a", 3, 21), ("b", 3, 170)])

    def test_an_erasure_of_either_id_removes_the_sign_in(self) -> None:
        self.identify(("phone", "anna"), ("tablet", "ben"), ("laptop", "carla"))
        sign_ins = "select anonymous_hash, user_hash from 'export/sign_ins/*/*.parquet'"
        self.assertEqual(len(self.query(sign_ins)), 3)
        self.node.run("unit erase --key anna --key tablet")
        self.assertEqual(self.query(sign_ins), [tuple(hashes(self.node, ["laptop", "carla"]))])

    def test_the_documented_query_follows_accounts_and_their_erasure(self) -> None:
        node, sql = self.node, blocks("reference/connectors.md", "sql")[2]
        start_experiment(node, "--primary-metric revenue --randomize-by accountId", "billing")
        start_experiment(node, "--primary-metric revenue --randomize-by teamId", "seats")
        members = (("anna", "a", "acme"), ("ben", "a", "acme"), ("carla", "b", "zeta"))
        send_events(node, [exposure(user, arm, experiment="billing", accountId=own) for user, arm, own in members])
        send_events(node, [exposure("ben", "a", experiment="seats", teamId="red")])
        orders = [
            event("revenue", "anna", value=1),
            event("revenue", "ben", value=2, teamId="red"),
            event("revenue", "clerk", value=4, accountId="zeta", teamId="red"),
            event("revenue", "anna", value=8, accountId="zeta"),
            event("revenue", "carla", value=16, accountId="other"),
        ]
        send_events(node, events=orders)
        self.assertEqual(live_totals(node, "billing"), [(1, 3), (1, 12)])
        self.assertEqual(self.query(sql), [("a", 1, 3), ("b", 1, 12)])

        users = "select distinct user_hash from 'export/accounts/*/*.parquet' order by all"
        node.run("unit erase --key anna")
        self.assertEqual(self.query(sql), [("a", 1, 2), ("b", 1, 4)])
        self.assertEqual(self.query(users), sorted(zip(hashes(node, ["ben", "carla", "clerk"]), strict=True)))

        node.run("unit erase --key zeta --attribute accountId")
        self.assertEqual(self.query(sql), [("a", 1, 2)])
        self.assertEqual(self.query("select value from 'export/outcomes/*/*.parquet' order by all"), [(2,), (16,)])
        self.assertEqual(self.query(users), sorted(zip(hashes(node, ["ben", "carla"]), strict=True)))
