"""The table of awkward values through a relay: a flawed event costs only itself, and the others reach their users."""

import json
import unittest
import uuid
from typing import Any

from harness import ROOT, wait_for
from relay.deployment import REPORT, empty_cluster, start_cluster, start_relay

SLOT = "@slot@"
# The API has its own words for these two causes.
CAUSES = {"missing or empty": "unit is empty", "1024": "1,024"}


def spelling(row: dict[str, Any]) -> bytes:
    """A row's value as JSON, which may be invalid."""
    return b'"' + bytes.fromhex(row["hex"]) + b'"' if "hex" in row else row["json"].encode()


class AwkwardValues(unittest.TestCase):
    def test_a_flawed_event_costs_only_itself(self) -> None:
        table = json.loads((ROOT / "nodes/values/tests/awkward.json").read_text(encoding="utf-8"))
        rows = [row for row in table if row["kind"] in ("id", "attribute") and ("json" in row or "hex" in row)]
        self.assertEqual(len(rows), 35)

        cluster = self.enterContext(empty_cluster())
        start_cluster(cluster)
        token = cluster.create_token("service", "--role evaluate --role track --in production")
        cluster.run("flag create menu")
        cluster.run("metric set sales --kind count")
        arms = "--arm off --arm on --established on"
        cluster.run(f"experiment create menu --flag menu {arms} --policy fixed --primary-metric sales")
        cluster.run("experiment start menu")

        users = ["healthy", *(row["reads"] for row in rows if row["kind"] == "id" and "reads" in row)]
        exposures = [{"experiment": "menu", "unit": user, "variant": "on"} for user in users]
        request = {"environment": "production", "exposures": exposures}
        cluster.nodes[1].fetch("/featureops.v1.FactService/ReportExposures", request, token)

        relay = start_relay(cluster)
        healthy = {"metric": "sales", "unit": "healthy"}
        for row in rows:
            flawed = healthy | ({"unit": SLOT} if row["kind"] == "id" else {"attributes": {"note": SLOT}})
            batch = json.dumps({"batchId": str(uuid.uuid4()), "outcomes": [healthy, flawed, healthy]})
            body = batch.encode().replace(json.dumps(SLOT).encode(), spelling(row))
            verdicts = relay.fetch(REPORT, body, token)["verdicts"]

            self.assertEqual([verdict["index"] for verdict in verdicts], [1] if "refused" in row else [], row["name"])
            if "refused" in row:
                self.assertIn(CAUSES.get(row["refused"], row["refused"]), verdicts[0]["detail"])

        def sales() -> float:
            arms = cluster.read("experiment status menu")["arms"]
            return sum(metric.get("total", 0) for arm in arms for metric in arm["metrics"])

        expected = sum(2 if "refused" in row else 3 for row in rows)
        wait_for("the events of the exposed users", lambda: sales() == expected)
