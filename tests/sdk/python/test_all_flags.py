"""All of a user's flags are what single reads would give, and asking for them enrolls nobody."""

from functools import partial

from openfeature.evaluation_context import EvaluationContext
from openfeature.exception import GeneralError

from harness import wait_for, wait_for_value
from sdk.python.generated import Json
from sdk.python.node_test import NodeTest, serve
from sdk.python.worker_process import PROVIDERS

BULK = "/ofrep/v1/evaluate/flags"
VARIANTS = "--type string --variant a=a --variant b=b --default a --safe a"


class AllFlags(NodeTest):
    def on_node(self, user: Json) -> dict[str, list[object]]:
        answers = self.post(BULK, {"context": user})["flags"]
        return {answer["key"]: [answer.get("variant"), answer.get("value")] for answer in answers}

    def test_both_sdks_give_the_nodes_answers_and_enroll_nobody(self) -> None:
        flag = self.experiment("headline")
        self.node.read(f"""flag set teams {VARIANTS} --rule 'plan = "team" -> b'""")
        self.node.read("""flag set theme --type object --variant dark='{"size":2}' --default dark --client""")
        self.node.read("flag set limit --type number --variant low=2.5 --default low")
        self.node.read("flag set retired --type boolean --variant on=true --default on --disabled")
        gateway = self.gateway()
        workers = self.start_workers(gateway.url)
        users: list[Json] = [{"targetingKey": f"user-{n}", "plan": ["free", "team"][n % 2]} for n in range(8)]

        def expect_agreement(providers: list[str]) -> None:
            for user in users:
                for language, worker in workers.items():
                    found = worker.ask({"all": user, "with": providers})
                    self.assertEqual(found, dict.fromkeys(providers, self.on_node(user)), language)

        def bulk_requests(mode: str) -> int:
            return sum(request.path.startswith(BULK) and mode in request.sender for request in gateway.requests)

        expect_agreement([*PROVIDERS, "file"])
        self.assertEqual((bulk_requests("in-process"), bulk_requests("remote")), (0, 2 * len(users)))

        # Only a node knows a user's variant in a layer.
        self.node.read(f"flag set layered {VARIANTS}")
        self.node.read("layer set page")
        arms = "--arm a --arm b --established b --policy fixed --layer page --layer-share 100%"
        self.node.read(f"experiment create layered --flag layered {arms} --primary-metric orders")
        self.node.read("experiment start layered")
        self.node.read("flag create marker")
        for worker in workers.values():
            wait_for_value(partial(worker.ask, {"changed": "marker"}), True)
        expect_agreement(PROVIDERS)
        self.assertEqual(bulk_requests("in-process"), 2 * len(users))

        gateway.set_mode("404")
        expect_agreement(PROVIDERS)
        gateway.set_mode("pass")
        self.assertTrue(all(worker.ask({"flush": True}) for worker in workers.values()))
        self.assertEqual([request for request in gateway.requests if request.path.endswith("/ReportActivity")], [])
        # An exposure that is sent later would be counted after any of theirs.
        served = serve(self.connect()[1], flag, ["reader"])
        self.expect_counts(flag, served, orders_each=0)
        self.expect_counts("layered", {})

    def test_an_outage_is_never_an_empty_result(self) -> None:
        self.node.read(f"flag set kept {VARIANTS}")
        user, gateway = EvaluationContext("ada"), self.gateway()
        with_rules = self.connect(gateway.url)[0]
        self.assertEqual(with_rules.all_flags(user)["kept"].reason, "STATIC")
        wait_for("the rules", with_rules._held)

        gateway.set_mode("429")
        details = with_rules.all_flags(user)["kept"]
        self.assertEqual((details.value, details.variant, details.reason), ("a", "a", "STALE"))
        self.assertRaises(GeneralError, self.connect(gateway.url)[0].all_flags, user)
