"""Questions that are asked after an experiment has ended, against pandas, DuckDB and ClickHouse's engine."""

import csv
import io
import random
import shlex
import threading
import time
import unittest
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from urllib.parse import parse_qsl, urlparse

import chdb
import duckdb
import pandas as pd
from chdb.session import Session

from history.calls import (
    error_of,
    event,
    exposure,
    history_files,
    live_totals,
    notes,
    query_experiment,
    send_events,
    start_experiment,
    start_node,
    totals,
)

ODD_TEXT = "x'); DROP TABLE events; -- \\ \"ü"
METRICS = {
    "books": "--event order --where 'category = \"books\"' --value total",
    "odd": "--event order --kind count --where " + shlex.quote('category = "x\'); DROP TABLE events; -- \\\\ \\"ü"'),
    "basket": "--event order --kind event-mean --value total",
    "large-basket": "--event order --value total --quantile p90",
    "checkout": "--step cart --step order",
    "again": "--step cart --step cart --step order",
    "returned": "--event cart --window-start 10m --window 2h",
    "per-buyer": "--kind ratio --numerator revenue --denominator bought",
}


def traffic():
    rng, start = random.Random(7), int(time.time()) - 7_200
    users, events = [], []
    for number in range(3_000):
        user, at, habit = f"user-{number}", start + rng.randrange(600), rng.choice((5, 80))
        users.append((user, rng.choice("ab"), at, rng.choice(("DE", "US", "BR", None)), rng.choice(("free", "pro"))))
        events.append((user, "order", at - 86_400, habit, "books"))
        for _ in range(rng.randrange(5)):
            total = habit + rng.randrange(2_000) / 100
            category = rng.choice(("books", "books", "games", ODD_TEXT))
            events.append((user, rng.choice(("cart", "order")), at + rng.randrange(-90, 3_000), total, category))
    return (
        pd.DataFrame(users, columns=["user", "variant", "exposed", "country", "plan"]),
        pd.DataFrame(events, columns=["user", "event", "time", "total", "category"]),
    )


class ClickHouse(BaseHTTPRequestHandler):
    """ClickHouse's HTTP interface in front of chdb, which is the same engine as a library, for a read-only user."""

    def do_POST(self):
        statement = self.rfile.read(int(self.headers["content-length"])).decode()
        settings = dict(parse_qsl(urlparse(self.path).query))
        form = settings.pop("default_format", "TSV")
        with Session() as session:
            session.query(f"set readonly = {self.server.readonly}")
            try:
                for name, value in settings.items():
                    session.query(f"set {name} = {value}")
                status, answer = 200, session.query(statement, form).bytes()
            except RuntimeError as error:
                status, answer = 500, str(error).encode()
        self.send_response(status)
        self.send_header("content-length", str(len(answer)))
        self.end_headers()
        self.wfile.write(answer)

    def log_message(self, *_):
        pass


class Queries(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.node = node = start_node(cls.enterClassContext(ExitStack()))
        cls.users, events = traffic()
        node.run("metric set revenue --event order --value total")
        node.run("metric set bought --event order")
        start_experiment(node, "--primary-metric revenue --secondary-metric bought")
        exposures = [
            exposure(
                u.user, u.variant, u.exposed, plan=u.plan, **({} if pd.isna(u.country) else {"country": u.country})
            )
            for u in cls.users.itertuples()
        ]
        outcomes = [event(e.event, e.user, e.time, total=e.total, category=e.category) for e in events.itertuples()]
        send_events(node, exposures, outcomes[:5_000])
        node.run("history flush")
        send_events(node, events=outcomes[5_000:])
        node.run("experiment stop test")
        for key, options in METRICS.items():
            node.run(f"metric set {key} {options}")
        joined = events.merge(cls.users)
        cls.events = joined[joined.time >= joined.exposed]
        cls.orders = cls.events[cls.events.event == "order"]

    def assert_means(self, result, values, users=None, by=None):
        """`values` has one number per user. Users without one count as 0."""
        users = (self.users if users is None else users).assign(value=lambda u: u.user.map(values).fillna(0))
        users["segment"] = users[by].fillna("(none)") if by else "all"
        expected = users.groupby(["segment", "variant"]).value.agg(["size", "mean"])
        self.assertTrue(result["complete"], result.get("gaps"))
        self.assertEqual(len(result["rows"]), len(expected))
        for row in result["rows"]:
            size, mean = expected.loc[row["segment"], row["variant"]]
            self.assertEqual(row["users"], size)
            self.assertAlmostEqual(row["mean"], mean, places=6)

    def revenue(self):
        return self.orders.groupby("user").total.sum()

    def test_declared_metrics_equal_the_live_results(self):
        result = query_experiment(self.node)
        self.assert_means(result, self.revenue())
        self.assertEqual(totals(result), live_totals(self.node))
        self.assertTrue(result["agreesWithLedger"], notes(result))
        self.assertFalse(result.get("exploratory"))

    def test_a_new_filtered_metric_by_country(self):
        books = self.orders[self.orders.category == "books"].groupby("user").total.sum()
        result = query_experiment(self.node, "--metric books --by country")
        self.assert_means(result, books, by="country")
        self.assertTrue(result["exploratory"])
        self.assert_means(query_experiment(self.node, "--event-where 'category = \"books\"'"), books)

    def test_a_funnel_needs_its_steps_in_order(self):
        carts = self.events[self.events.event == "cart"].groupby("user").time.min()
        finished = self.orders[self.orders.time >= self.orders.user.map(carts)]
        result = query_experiment(self.node, "--metric checkout")
        self.assert_means(result, finished.groupby("user").size().clip(upper=1))
        self.assertEqual(sum(row["total"] for row in result["steps"] if row["step"] == "cart"), len(carts))

    def test_retention(self):
        later = self.events[(self.events.event == "cart") & (self.events.time // 60 >= self.events.exposed // 60 + 10)]
        self.assert_means(query_experiment(self.node, "--metric returned"), later.groupby("user").size().clip(upper=1))

    def test_event_mean_quantile_and_ratio(self):
        rows = query_experiment(self.node, "--metric basket --metric large-basket --metric per-buyer")["rows"]
        self.assertEqual(len(rows), 6)
        for row in rows:
            own = self.orders[self.orders.variant == row["variant"]]
            expected = {
                "basket": own.total.mean(),
                "large-basket": own.total.quantile(0.9),
                "per-buyer": own.total.sum() / own.user.nunique(),
            }
            self.assertAlmostEqual(row["mean"], expected[row["metric"]], places=6, msg=row)

    def test_filter_exclusion_and_cap(self):
        staff = [f"user-{number}" for number in range(0, 300, 7)]
        self.node.run("segment set staff")
        self.node.run(f"segment add staff --unit {' --unit '.join(staff)}")
        users = self.users[(self.users.plan == "pro") & ~self.users.user.isin(staff)]
        result = query_experiment(self.node, "--where 'plan = \"pro\"' --exclude-segment staff --cap 100")
        self.assert_means(result, self.revenue().clip(upper=100), users)

    def test_a_cap_at_a_quantile(self) -> None:
        body = {"name": "environments/production/experiments/test", "capQuantile": 0.9}
        revenue = self.revenue()
        self.assert_means(
            self.node.call("HistoryService/QueryExperiment", body), revenue.clip(upper=revenue.quantile(0.9))
        )
        for change, cause in (({"sql": "DUCKDB"}, "only on the node"), ({"capQuantile": 1}, "below 1")):
            status, answer = self.node.post("/featureops.v1.HistoryService/QueryExperiment", body | change)
            self.assertEqual(status // 100, 4)
            self.assertIn(cause, answer["message"])

    def test_earlier_orders_reduce_the_variance_without_setup(self):
        result = query_experiment(self.node)
        self.assertGreater(result["rows"][1]["varianceReduction"], 0.1)
        self.assertEqual(sum(row["users"] for row in result["byDay"]), len(self.users))
        self.assertEqual({row["daysSinceExposure"] for row in result["byDaysSinceExposure"]}, {0})

    def test_a_table_of_ones_own(self):
        refunds = pd.DataFrame({"user_id": ["user-1", "user-1", "user-20", "stranger"], "value": [2.5, 4, 10, 99]})
        path = Path(self.node.folder, "refunds.csv")
        refunds.to_csv(path, index=False, sep=";", decimal=",")
        self.assert_means(
            query_experiment(self.node, f"--metric refunds --events {path}"), refunds.groupby("user_id").value.sum()
        )
        path.write_text("customer,value\nuser-1,3\n")
        self.assertIn(
            "no column user_id", error_of(self.node, f"experiment query test --metric refunds --events {path}")
        )

    def test_hashes_join_the_files(self):
        self.node.run("history flush")
        (row,) = csv.DictReader(io.StringIO(self.node.run("unit hash user-5")))
        files = [str(path) for path in history_files(self.node, "exposures")]
        found = duckdb.execute(
            "SELECT variant FROM read_parquet(?) WHERE user_hash = ?", [files, int(row["user_hash"])]
        )
        self.assertEqual(found.fetchall(), [(self.users.variant[5],)])

    def test_mistakes_name_their_cause(self):
        for options, cause in (("--by contry", "contry"), ("--metric nope", "metric set"), ("--phase 9", "last one")):
            self.assertIn(cause, error_of(self.node, f"experiment query test {options}"))

    def questions(self):
        yield from (f"--metric {key}" for key in ("revenue", "bought", *METRICS))
        yield "--metric books --by country --where 'plan = \"pro\"' --cap 50"

    def test_printed_sql_gives_the_same_means(self):
        engines = {"duckdb": lambda sql: duckdb.sql(sql).df(), "clickhouse": lambda sql: chdb.query(sql, "DataFrame")}
        self.assertGreater(query_experiment(self.node, "--metric odd")["rows"][0]["total"], 0)
        for options in self.questions():
            rows = query_experiment(self.node, options)["rows"]
            for dialect, run in engines.items():
                with self.subTest(options, dialect=dialect):
                    table = run(self.node.run(f"experiment query test {options} --sql {dialect}"))
                    table = table.set_index(["segment", "variant"])
                    self.assertEqual(len(table), len(rows))
                    for row in rows:
                        own = table.loc[row["segment"], row["variant"]]
                        self.assertEqual(own["users"], row["users"])
                        self.assertAlmostEqual(own["mean"], row["mean"], places=6)

    def use_clickhouse(self, readonly):
        server = HTTPServer(("127.0.0.1", 0), ClickHouse)
        server.readonly = readonly
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.addCleanup(server.server_close)
        self.addCleanup(server.shutdown)
        self.node.run(f"history set --clickhouse http://127.0.0.1:{server.server_port}")
        self.addCleanup(self.node.run, "history set --clickhouse ''")

    def test_a_clickhouse_user_that_may_read_no_files_is_told_the_fix(self):
        self.use_clickhouse(readonly=1)
        self.assertIn("give the user readonly = 2", error_of(self.node, "experiment query test"))

    def test_a_configured_clickhouse_gives_the_same_intervals(self):
        self.use_clickhouse(readonly=2)
        for options in self.questions():
            with self.subTest(options):
                remote, local = query_experiment(self.node, options), query_experiment(self.node, f"{options} --local")
                self.assertEqual((remote["engine"], local["engine"]), ("clickhouse", "local"))
                for one, other in zip(remote["rows"], local["rows"], strict=True):
                    for field in ("users", "mean", "lift"):
                        self.assertAlmostEqual(one.get(field, 0), other.get(field, 0), places=5, msg=field)
                    # In SQL, a quantile's interval is interpolated between nearby quantiles.
                    width = other.get("liftUpper", 0) - other.get("liftLower", 0)
                    tolerance = 0.03 * width if "large-basket" in options else 1e-6
                    for field in ("liftLower", "liftUpper"):
                        self.assertAlmostEqual(one.get(field, 0), other.get(field, 0), delta=tolerance, msg=field)
