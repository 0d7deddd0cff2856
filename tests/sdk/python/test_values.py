"""Keys, attributes and flag values keep their meaning, remotely and in process."""

import enum
import uuid
from datetime import UTC, datetime
from decimal import Decimal
from types import SimpleNamespace
from typing import Any

from openfeature.evaluation_context import EvaluationContext
from openfeature.exception import ErrorCode

from sdk.python.node_test import NodeTest, serve


class Plan(enum.Enum):
    TEAM = "team"


class Values(NodeTest):
    def test_keys_that_are_not_text_enroll_and_convert(self) -> None:
        for in_process in (False, True):
            flag = self.experiment(f"keys-{in_process}".lower())
            _, client = self.connect(in_process=in_process)
            first = 1_000 * (1 + in_process)
            keys: list[Any] = [*range(first, first + 15), first + 20.0, *(uuid.uuid4() for _ in range(15))]
            served = serve(client, flag, keys)
            texts = [str(key).removesuffix(".0") for key in keys]
            self.assertEqual(list(serve(client, flag, texts).values()), list(served.values()))
            for key in keys:
                client.track("orders", EvaluationContext(key))
            self.expect_counts(flag, served)

    def test_a_long_id_and_a_boolean_may_have_a_librarys_type(self) -> None:
        class Truth:
            """Like NumPy's boolean, which is no `bool`."""

            dtype, shape = SimpleNamespace(kind="b"), ()

        rule = """--rule 'account = "90071992547409931" and beta = true -> on'"""
        self.node.read(f"flag set typed --type string --variant on=on --variant off=off --default off {rule}")
        attributes: Any = {"account": Decimal(90071992547409931), "beta": Truth()}
        for in_process in (False, True):
            _, client = self.connect(in_process=in_process)
            self.assertEqual(client.get_string_value("typed", "fallback", EvaluationContext("ada", attributes)), "on")

    def test_awkward_attributes_do_not_cause_the_fallback(self) -> None:
        rules = (
            """--rule 'score exists -> scored' --rule 'plan = "team" and spend > 10 and tags contains "x" -> team'"""
        )
        variants = "--variant team=team --variant scored=scored --variant other=other"
        self.node.read(f"flag set audience --type string {variants} --default other {rules}")
        cycle: list[object] = []
        cycle.append(cycle)
        attributes: Any = {
            "score": float("nan"),
            "limits": [float("inf")],
            "huge": 10**400,
            "cycle": cycle,
            "cut": "\ud83d",
            "plan": Plan.TEAM,
            "spend": Decimal("10.5"),
            "tags": {"x"},
            "at": datetime.now(UTC),
            "by": {1: 2},
        }
        for in_process in (False, True):
            provider, client = self.connect(in_process=in_process)
            details = client.get_string_details("audience", "fallback", EvaluationContext("ada", attributes))
            self.assertEqual((details.value, details.error_message), ("team", None))
            client.track("orders", EvaluationContext("ada", attributes))
            self.assertTrue(provider.flush(60))
            self.assertEqual(provider.dropped, 0)

    def test_a_key_that_no_flag_can_have_is_not_an_outage(self) -> None:
        for in_process in (False, True):
            _, client = self.connect(in_process=in_process)
            for flag in ("", ".", "..", "/", " ", "é" * 1_024, "x" * 100_000):
                self.assertEqual(client.get_boolean_details(flag, False).error_code, ErrorCode.FLAG_NOT_FOUND)
            self.assertEqual(set(self.events) - {"READY"}, set())

    def test_track_does_not_throw(self) -> None:
        class Unprintable:
            def __str__(self) -> str:
                raise RuntimeError

        provider, client = self.connect()
        attributes: Any = {"cart": Unprintable()}
        client.track("orders", EvaluationContext("ada", attributes))
        self.assertEqual(provider.dropped, 1)

    def test_values_have_the_type_that_was_asked_for(self) -> None:
        self.node.read("flag set factor --type number --variant full=3.0 --variant less=2.5 --default full")
        self.node.read("""flag set theme --type object --variant dark='{"size":2}' --default dark""")
        self.node.read("""flag set regions --type object --variant some='["eu",{"us":2}]' --default some""")
        self.node.read("flag set retired --type boolean --variant on=true --default on --disabled")
        for in_process in (False, True):
            _, client = self.connect(in_process=in_process)
            self.assertEqual(repr(client.get_float_value("factor", 0.5)), "3.0")
            self.assertEqual(repr(client.get_integer_value("factor", 0)), "3")
            self.assertEqual(client.get_object_value("theme", {}), {"size": 2})
            self.assertEqual(client.get_object_value("regions", []), ["eu", {"us": 2}])
            self.assertEqual(client.get_boolean_details("factor", False).error_code, ErrorCode.TYPE_MISMATCH)
            self.assertEqual(client.get_boolean_details("no/such flag", False).error_code, ErrorCode.FLAG_NOT_FOUND)
            retired = client.get_boolean_details("retired", False)
            self.assertEqual((retired.value, retired.reason, retired.error_code), (False, "DISABLED", None))
            self.expect_status("READY")
