"""The dashboard and alert rules are valid PromQL over metrics that a node serves."""

import json
import re
import unittest

from connectors import export
from connectors.servers import Sandbox, execute, start_experiment, start_node
from harness import ROOT

FOLDER = ROOT / "nodes/deploy/monitoring"


class Monitoring(unittest.TestCase):
    def test_alerts_fire(self) -> None:
        self.assertIn(
            "SUCCESS",
            execute(
                "promtool",
                "test",
                "rules",
                str(ROOT / "tests/connectors/alerts_test.yml"),
            ),
        )

    def test_dashboard_queries_parse(self) -> None:
        panels = json.loads((FOLDER / "dashboard.json").read_text())["panels"]
        queries = [target["expr"].replace("$__rate_interval", "1m") for panel in panels for target in panel["targets"]]
        rules = [{"record": f"query{number}", "expr": query} for number, query in enumerate(queries)]
        path = self.enterContext(Sandbox()).folder / "rules.yml"
        path.write_text(json.dumps({"groups": [{"name": "dashboard", "rules": rules}]}))
        self.assertIn(
            f"{len(rules)} rules found",
            execute("promtool", "check", "rules", str(path)),
        )

    def test_every_metric_exists(self) -> None:
        node = start_node(self.enterContext(Sandbox()), export.SETTINGS)
        start_experiment(node)
        node.call(
            "AdministrationService/RaiseAlarm",
            name="environments/production/flags/checkout",
            source="test",
            reason="errors",
        )
        used = {name for path in FOLDER.iterdir() for name in re.findall(r"featureops_\w+", path.read_text())}
        self.assertEqual(used - set(re.findall(r"^\w+", node.get("/metrics"), re.MULTILINE)), set())
