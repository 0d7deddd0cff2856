"""The table of awkward values gives the same results through the provider as at a node.

An application passes a provider no event time and no pasted list, so those rows do not apply.
"""

import json
from pathlib import Path
from typing import Any

from featureops.log import warn
from openfeature.evaluation_context import EvaluationContext

from sdk.python.node_test import NodeTest, serve

Row = dict[str, Any]
TABLE: list[Row] = json.loads((Path(__file__).parents[3] / "nodes/values/tests/awkward.json").read_bytes())
VARIANTS = ("other", "same", "below", "above")
KEY_RULES = (
    "targetingKey exists -> a",
    "anonymousId exists -> a",
    "targetingKey < 2 -> a",
    "targetingKey = true -> a",
    'targetingKey contains "ada" -> a',
    'targetingKey not in ["true", "ada"] -> a',
    "always -> split a=50%,b=50%",
)
ORDERS = {-1: "below", 0: "same", 1: "above"}


def rows_of(kind: str) -> list[Row]:
    return [row for row in TABLE if row["kind"] == kind and ("json" in row or "hex" in row)]


def given(row: Row) -> Any:
    """Invalid bytes come as they do from a file name or an environment variable."""
    return json.loads(row["json"]) if "json" in row else bytes.fromhex(row["hex"]).decode(errors="surrogateescape")


def rule(row: Row, operator: str, value: Any, variant: str) -> Row:
    is_row = {"attribute": "row", "operator": "EQUALS", "values": [row["name"]]}
    test = {"attribute": "value", "operator": operator, "values": [] if value is None else [value]}
    return {"conditions": [is_row, test], "variant": variant}


class Remote(NodeTest):
    in_process = False

    def variants(self, flag: str, rules: list[Row], rows: list[Row]) -> dict[str, str]:
        """What a flag with these rules serves for each row's value, by the row's name."""
        definition = {
            "name": f"environments/production/flags/{flag}",
            "type": "VALUE_TYPE_STRING",
            "variants": {variant: variant for variant in VARIANTS},
            "defaultVariant": "other",
            "rules": [{"id": f"r{number}", **given_rule} for number, given_rule in enumerate(rules)],
        }
        self.post("/featureops.v1.FlagService/SetFlag", {"flag": definition})
        relay = self.relay()
        _, client = self.connect(relay.url, in_process=self.in_process)
        contexts = {row["name"]: EvaluationContext("ada", {"row": row["name"], "value": given(row)}) for row in rows}
        served = {name: client.get_string_value(flag, "fallback", context) for name, context in contexts.items()}
        self.assertEqual(relay.evaluations(flag), 0 if self.in_process else len(rows))
        return served

    def test_attributes(self) -> None:
        rows = rows_of("attribute")
        self.assertGreaterEqual(len(rows), 15)
        rules = [rule(row, "NOT_EXISTS" if row["reads"] is None else "EQUALS", row["reads"], "same") for row in rows]
        self.assertEqual(self.variants("attributes", rules, rows), {row["name"]: "same" for row in rows})

    def test_versions(self) -> None:
        rows = rows_of("version")
        self.assertGreaterEqual(len(rows), 6)
        tests = {"LESS": "below", "GREATER": "above", "GREATER_OR_EQUAL": "same"}
        rules = [rule(row, operator, row["bound"], variant) for row in rows for operator, variant in tests.items()]
        self.assertEqual(self.variants("versions", rules, rows), {row["name"]: ORDERS[row["reads"]] for row in rows})

    def test_ids(self) -> None:
        rows = rows_of("id")
        self.assertGreaterEqual(len(rows), 20)
        flag = self.experiment("ids")
        provider, client = self.connect(in_process=self.in_process)
        served = serve(client, flag, ["first", *(row["reads"] for row in rows if "reads" in row), "last"])

        warn.cache_clear()
        with self.assertLogs("featureops") as logs:
            client.track("orders", EvaluationContext("first"))
            for row in rows:
                context = EvaluationContext(given(row))
                variant = client.get_string_value(flag, "fallback", context)
                if "reads" in row:
                    self.assertEqual(variant, served[row["reads"]], row["name"])
                client.track("orders", context)
            client.track("orders", EvaluationContext("last"))
            provider.flush(60)

        self.expect_counts(flag, served)
        causes = [row["refused"] for row in rows if "refused" in row]
        self.assertEqual(provider.dropped, len(causes))
        for cause in causes:
            self.assertIn(cause, "\n".join(logs.output))

    def test_a_key_that_is_no_id_gets_the_variant_that_a_node_gives(self) -> None:
        flags = [self.experiment("without-user")]
        variants = "--type string --variant a=a --variant b=b --variant none=none --default none"
        for number, given_rule in enumerate(KEY_RULES):
            flags.append(f"key-{number}")
            self.node.read(f"flag set {flags[-1]} {variants} --rule '{given_rule}'")
        _, client = self.connect(in_process=self.in_process)

        keys: list[Any] = [True, 1.5, 1e17, 1e21, ["ada"], {"id": "ada"}]
        for flag in flags:
            for key in keys:
                context = {"targetingKey": key, "anonymousId": key}
                of_node = self.post(f"/ofrep/v1/evaluate/flags/{flag}", {"context": context})["value"]
                served = client.get_string_value(flag, "fallback", EvaluationContext(key, {"anonymousId": key}))
                self.assertEqual(served, of_node, (flag, key))


class InProcess(Remote):
    in_process = True
