"""Run the five detection commands on generated files."""

import csv
import json
import random
import tempfile
import unittest
from collections.abc import Sequence
from datetime import date, timedelta
from pathlib import Path
from typing import Any
from xml.etree import ElementTree

from harness import Client

REPLAY_HEADER = "minute,arm,metric,n,sum,sum_squares"


class DetectionFiles(unittest.TestCase):
    def setUp(self) -> None:
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.random = random.Random(1)

    def write(self, name: str, header: str, rows: Sequence[Sequence[object]]) -> None:
        with (self.folder / name).open("w", newline="") as file:
            file.write(header + "\n")
            csv.writer(file, lineterminator="\n").writerows(rows)

    def call(self, command: str, status: int = 0) -> str:
        result = Client(cwd=self.folder).attempt(command)
        self.assertEqual(result.returncode, status, result.stderr)
        return result.stderr if status else result.stdout

    def result(self, command: str) -> Any:
        """The command's JSON, after checking that its chart is well-formed."""
        output = json.loads(self.call(f"{command} -o json --plot charts"))
        (chart,) = self.folder.glob("charts/*.svg")
        ElementTree.parse(chart)
        self.assertNotIn("NaN", chart.read_text())
        return output

    def test_replay_rolls_back_only_the_harmful_arm(self) -> None:
        rows = []
        for minute in range(100, 140):
            for arm in ("off", "good", "bad"):
                for metric in ("errors", "<orders>"):
                    harmed = (arm, metric) == ("bad", "<orders>") and minute >= 120
                    events = round(self.random.gauss(50 if harmed else 100, 9))
                    rows.append((minute, arm, metric, 1000, events, events))
        self.write("a.csv", REPLAY_HEADER, rows)
        command = "guardrail replay a.csv --control off --higher <orders> --lower errors"
        result = self.result(command)
        (rollback,) = [decision for decision in result["decisions"] if decision["action"] == "rollback"]
        self.assertEqual((rollback["arm"], rollback["metrics"]), ("bad", ["<orders>"]))
        self.assertIn(rollback["minute"], range(120, 125))
        self.assertNotIn("rollback", self.call("guardrail replay a.csv --control off --lower errors,<orders>"))
        self.assertIn("--higher <orders>", self.call("guardrail replay a.csv --control off --lower errors", 2))
        self.assertIn("has no variant 'of'", self.call("guardrail replay a.csv --control of", 2))

        self.random.shuffle(rows)
        broken = [(105, "good", "errors", -9, 900, 900), (106, "good", "errors", 1000, "NaN", "")]
        self.write("a.csv", REPLAY_HEADER, [*rows, *rows, *broken])
        self.assertEqual(self.result(command), result)

    def test_replay_measures_its_window_in_minutes(self) -> None:
        arms = (("off", 0), ("on", 6))
        command = "guardrail replay a.csv --control off --lower errors --min-count 200"
        for step, is_judged in ((1, True), (10, False)):
            rows = [(step * at, arm, "errors", 20, errors, errors) for at in range(60) for arm, errors in arms]
            self.write("a.csv", REPLAY_HEADER, rows)
            output = self.call(command)
            self.assertIn(f"Replayed {60 * step} minutes", output)
            self.assertEqual("rollback" in output, is_judged, output)

    def test_replay_adds_up_the_rows_of_several_hosts(self) -> None:
        command = "guardrail replay a.csv --control off --lower errors"
        arms = (("off", 3), ("on", 90))
        whole = [(at, arm, "errors", 600, errors + 3, errors + 3) for at in range(20) for arm, errors in arms]
        self.write("a.csv", REPLAY_HEADER, whole)
        expected = self.call(command)
        self.assertIn("rollback", expected)

        first = [(at, arm, "errors", 300, errors, errors, "a") for at in range(20) for arm, errors in arms]
        second = [(at, arm, "errors", 300, 3, 3, "b") for at in range(20) for arm, _ in arms]
        self.write("a.csv", f"{REPLAY_HEADER},host", [*first, *second])
        self.assertEqual(self.call(command), expected)

    def test_detect_scores_every_row_without_looking_ahead(self) -> None:
        values: list[object] = [self.random.gauss(50, 1) for _ in range(900)]
        values[300], values[700] = "", 90
        rows = [(1_700_000_000 + 900 * index, value) for index, value in enumerate(values)]
        self.write("a.csv", "timestamp,value", rows)
        scores = self.result("detect a.csv")["scores"]
        self.assertEqual((len(scores), scores[300], scores.index(max(scores))), (900, 0, 700))
        self.write("a.csv", "timestamp,value", rows[:650][::-1])
        self.assertEqual(self.result("detect a.csv")["scores"], scores[:650][::-1])
        self.write("a.csv", "timestamp,value", [(1, 2), (2, "high")])
        self.assertIn("line 3", self.call("detect a.csv", 2))

    def test_detect_reads_counters_units_and_range_queries(self) -> None:
        def flagged(name: str) -> list[int]:
            return [one["index"] for one in self.result(f"detect {name}")["anomalies"]]

        times = [1_700_000_000 + 30 * index for index in range(200)]
        values = [round(self.random.gauss(300, 10)) * (5 if index == 150 else 1) for index in range(200)]
        totals = [sum(values[100 if index >= 100 else 0 : index + 1]) for index in range(200)]
        self.write("a.csv", "time,jobs", list(zip(times, totals, strict=True)))
        self.assertEqual(flagged("a.csv")[0], 150)
        shown = [f"{value / 1000} s" if value >= 1000 else f"{value} ms" for value in values]
        self.write("a.csv", "Time,p95", list(zip(times, shown, strict=True)))
        self.assertEqual(flagged("a.csv")[0], 150)
        series = {
            "metric": {"job": "api"},
            "values": [[at, str(value)] for at, value in zip(times, values, strict=True)],
        }
        (self.folder / "a.json").write_text(json.dumps({"data": {"resultType": "matrix", "result": [series]}}))
        self.assertEqual(flagged("a.json")[0], 150)
        partial = {"data": {"resultType": "matrix", "result": [series]}, "warnings": ["store eu-1 is down"]}
        (self.folder / "a.json").write_text(json.dumps(partial))
        self.assertIn("incomplete (store eu-1 is down)", Client(cwd=self.folder).attempt("detect a.json").stderr)
        self.write("a.csv", "time,p95", [(1, "3 ms"), (2, "4 MiB")])
        self.assertIn("mixes units", self.call("detect a.csv", 2))

    def test_rca_splits_rows_by_their_labels(self) -> None:
        for name, slow in (("a.csv", 1), ("b.csv", 4)):
            pods = {"pod-a": 20, "pod-b": 90 * slow, "pod-c": 400}
            rows = [(time, pod, self.random.gauss(mean, 2)) for pod, mean in pods.items() for time in range(40)]
            self.write(name, "time,pod,latency", rows)
        self.assertEqual(self.result("rca --normal a.csv --anomalous b.csv")["ranking"][0]["metric"], "pod-b")

    def test_causal_separates_the_effect_from_a_shared_shock(self) -> None:
        rows = []
        for day in range(1, 32):
            market = self.random.gauss(100, 10) + 20 * (day >= 24)
            rows.append((f"2026-03-{day:02}", market, self.random.gauss(market + 5 * (day >= 24), 0.3)))
        self.write("a.csv", "date,france,germany", rows)
        for method in ("bsts", "did", "synthetic"):
            result = self.result(f"impact causal a.csv --at 2026-03-24 --controls france --method {method}")
            self.assertTrue(3.5 < result["lower"] < result["effect"] < result["upper"] < 6.5, result)
        self.assertIn("covers 2026-03-01 to 2026-03-31", self.call("impact causal a.csv --at 2027-01-01", 2))

    def test_causal_finds_no_effect_in_missing_days(self) -> None:
        days = [date(2026, 1, 5) + timedelta(day) for day in range(84)]
        rows = [(day, self.random.gauss(600 if day.weekday() > 4 else 1000, 10)) for day in days]
        lacks_rows = [*rows[:20], *rows[21:79], *rows[80:]]
        lags = [*rows[:81], *((day, "") for day in days[81:])]
        for table in (lacks_rows, lags):
            self.write("a.csv", "date,orders", table)
            result = self.result("impact causal a.csv --at 2026-03-23")
            self.assertTrue(-45 < result["lower"] and result["upper"] < 45, result["effect"])
            self.assertEqual(len(result["counterfactual"]), len(table))

    def test_rca_reads_both_header_and_graph_forms(self) -> None:
        self.write("edges.csv", "caller,callee", [("web", "db")])
        self.write("matrix.csv", ",web,db", [("web", 0, 1), ("db", 0, 0)])
        command = "rca --normal a.csv --anomalous b.csv"
        for header in ("time,web/latency,db/latency,db/cpu", "service,web,db,db\nmetric,latency,latency,cpu\ntime,,,"):
            for name, means in (("a.csv", (10, 10, 10)), ("b.csv", (90, 50, 10))):
                self.write(
                    name, header, [(time, *(self.random.gauss(mean, 1) for mean in means)) for time in range(40)]
                )
            self.assertEqual(self.result(command)["ranking"][0]["metric"], "web/latency")
            for graph in ("edges.csv", "matrix.csv"):
                ranking = self.result(f"{command} --graph {graph}")["ranking"]
                self.assertEqual([cause["metric"] for cause in ranking], ["db/latency", "web/latency", "db/cpu"])

    def test_localize_names_the_segment(self) -> None:
        rows = [
            (platform, region, self.random.gauss(400 if region == "NA" else 1000, 20), 1000)
            for platform in ("ios", "android", "web")
            for region in ("NA", "EU", "APAC", "LATAM")
        ]
        self.write("a.csv", "platform,region,orders,forecast", [*rows, ("Total", "", 10_200, 12_000)])
        command = "localize a.csv --actual orders --expected forecast --dimensions platform,region"
        self.assertEqual([segment["where"] for segment in self.result(command)["segments"]], [{"region": "NA"}])
        self.assertIn("did you mean 'region'", self.call(command + "s", 2))

        outage = [(platform, region, "" if platform == "ios" else 1000, 1000) for platform, region, *_ in rows]
        self.write("a.csv", "platform,region,orders,forecast", outage)
        self.assertEqual([segment["where"] for segment in self.result(command)["segments"]], [{"platform": "ios"}])

        launch = [(platform, region, 1000, "" if platform == "ios" else 1000) for platform, region, *_ in rows]
        self.write("a.csv", "platform,region,orders,forecast", launch)
        self.assertEqual([segment["where"] for segment in self.result(command)["segments"]], [{"platform": "ios"}])


if __name__ == "__main__":
    unittest.main()
