"""What browsers and phones may see, and what a node says about clients that count or hash wrongly."""

import json
import time
import uuid
from typing import Any

import requests
from openfeature.evaluation_context import EvaluationContext

from harness import CommandError, wait_for_value
from sdk.python.node_test import NodeTest

BULK = "/ofrep/v1/evaluate/flags"
USER = {"context": {"targetingKey": "ada"}}


class Clients(NodeTest):
    def findings(self, experiment: str) -> list[str]:
        return [finding["id"] for finding in self.node.read(f"experiment status {experiment}").get("hygiene", [])]

    def test_a_limited_token_and_a_bootstrap_hold_only_client_flags(self) -> None:
        self.node.read("flag create banner --client")
        self.node.read("flag create fraud-limit --variant low=700")
        limited = self.node.read("token create site --role browser")["secret"]
        unlimited = self.node.read("token create intranet --role browser --client-flags=false")["secret"]

        def keys(token: str) -> list[str]:
            return [flag["key"] for flag in self.post(BULK, USER, token)["flags"]]

        self.assertEqual(keys(limited), ["banner"])
        self.assertIn("fraud-limit", keys(unlimited))
        page = self.connect()[0].bootstrap(EvaluationContext("ada"))
        self.assertEqual(([flag["key"] for flag in page["flags"]], page["context"]), (["banner"], USER["context"]))
        headers = {"authorization": f"Bearer {limited}"}
        asked = {"environment": "production", "flag": "fraud-limit", **USER}
        hidden: dict[str, Any] = {
            f"{BULK}/fraud-limit": USER,
            "/featureops.v1.EvaluationService/Evaluate": asked,
            "/flagd.evaluation.v1.Service/ResolveInt": {"flagKey": "fraud-limit", **USER},
        }
        for path, body in hidden.items():
            self.assertRegex(requests.post(self.url + path, json=body, headers=headers).text, "(?i)not.found", path)
        for path, body in {
            "/featureops.v1.EvaluationService/EvaluateAll": {"environment": "production", **USER},
            "/flagd.evaluation.v1.Service/ResolveAll": USER,
        }.items():
            answer = json.dumps(self.post(path, body, limited))
            self.assertEqual(("banner" in answer, "fraud" in answer), (True, False), path)
        self.node.read("flag set banner --update --client=false")
        wait_for_value(lambda: keys(limited), [])
        with self.assertRaisesRegex(CommandError, "role browser"):
            self.node.read("token create service --role evaluate --client-flags")

    def test_a_decimal_point_is_kept(self) -> None:
        self.node.read("flag create weight --variant low=1.0 --variant high=2.0")
        self.node.read("flag create count --variant low=1 --variant high=2")
        self.node.read("flag set weight --update --owner pricing")

        def values() -> list[str]:
            return [repr(self.post(f"{BULK}/{flag}", USER)["value"]) for flag in ("weight", "count")]

        self.assertEqual(values(), ["1.0", "1"])
        self.assertEqual(repr(self.node.read("flag export")["flags"]["weight"]["variants"]["low"]), "1.0")
        self.node.read("flag set weight --update --variant low=3 --variant high=4")
        self.node.read("flag set count --update --variant low=3.0 --variant high=4")
        self.assertEqual(values(), ["3", "3.0"])

    def test_status_explains_an_experiment_that_is_read_only_in_bulk(self) -> None:
        flag = self.experiment("app")
        self.assertNotIn("bulk_only", self.findings(flag))
        answer = next(own for own in self.post(BULK, USER, self.token)["flags"] if own["key"] == flag)
        self.node.read(f"flag usage {flag}")
        wait_for_value(lambda: "bulk_only" in self.findings(flag), True)
        # The request of the guide's Swift and Kotlin examples.
        context = {"targetingKey": "ada", "featureopsReceipt": answer["metadata"]["featureopsReceipt"]}
        shown = {"flag": flag, "variant": answer["variant"], "context": context}
        report = {"environment": "production", "batchId": str(uuid.uuid4()), "evaluations": [shown]}
        self.post("/featureops.v1.TrackingService/ReportActivity", report, self.token)
        self.expect_counts(flag, {"ada": answer["variant"]}, 0)
        self.assertNotIn("bulk_only", self.findings(flag))

    def test_a_node_warns_of_variants_that_it_would_not_serve(self) -> None:
        honest, wrong = self.experiment("honest"), self.experiment("wrong")
        provider, client = self.connect(in_process=True)
        # Reports from just after a change are not compared.
        time.sleep(7)
        for number in range(80):
            client.get_string_value(honest, "", EvaluationContext(f"user-{number}"))
        self.assertTrue(provider.flush(60))
        shown = [{"flag": wrong, "variant": "a", "context": {"targetingKey": f"user-{number}"}} for number in range(80)]
        report = {"environment": "production", "batchId": str(uuid.uuid4()), "evaluations": shown}
        self.post("/featureops.v1.TrackingService/ReportActivity", report, self.token)
        self.assertEqual(["variant_mismatch" in self.findings(flag) for flag in (honest, wrong)], [False, True])
        self.assertIn("flags/wrong", json.dumps(self.post("/featureops.v1.AdministrationService/GetNodeHealth", {})))
