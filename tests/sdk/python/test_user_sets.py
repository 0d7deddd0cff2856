"""Who receives lists and links, what a change of them costs, and what a provider does with them."""

import json
import struct
import tempfile
from base64 import b64decode
from contextlib import closing
from pathlib import Path

import requests
from featureops import FeatureOpsFileProvider
from featureops.user_sets import UserSets
from openfeature import api
from openfeature.evaluation_context import EvaluationContext
from openfeature.event import ProviderEvent
from openfeature.track import TrackingEventDetails

from harness import wait_for_value
from sdk.python.node_test import NodeTest, serve

REQUEST = b'{"providerId":"featureops-sdk"}'


class UserSetsTest(NodeTest):
    anonymous = "production"

    def block(self, name, users):
        """A flag that serves b to everyone but the users on the list of the segment with its name."""
        self.node.read(f"segment set {name}")
        self.add(name, users)
        variants = "--type string --variant a=a --variant b=b --default a --safe a --client"
        self.node.read(f"flag set {name} {variants} --rule 'in-segment({name}) -> a' --rule 'always -> b'")

    def add(self, segment, users):
        name = f"environments/production/segments/{segment}"
        self.post("/featureops.v1.SegmentService/UpdateSegmentUnits", {"name": name, "add": users})

    def received(self, token, url=""):
        """The sets that a new provider with this token gets, or the refusal."""
        headers = {"content-type": "application/connect+json", "featureops-sync": "2", "featureops-operators": "1"}
        headers |= {"featureops-sets": "0"} | ({"authorization": f"Bearer {token}"} if token else {})
        body = struct.pack(">BI", 0, len(REQUEST)) + REQUEST
        path = "/flagd.sync.v1.FlagSyncService/SyncFlags"
        with closing(requests.post((url or self.url) + path, body, headers=headers, stream=True)) as response:
            if not response.ok:
                return response.status_code

            def message():
                return json.loads(response.raw.read(struct.unpack(">BI", response.raw.read(5))[1]))

            if "error" in (first := message()):
                return first["error"]["code"]
            if json.loads(first["flagConfiguration"])["status"]["sets"] is None:
                return None
            message()
            return UserSets().updated(json.loads(message()["flagConfiguration"])["sets"])

    def test_only_tokens_that_stay_on_servers_receive_the_sets(self):
        self.block("guarded", ["abuser"])
        browser = self.node.read("token create site --role browser --client-flags")["secret"]
        for url in (self.url, self.edge()[0]):
            sets = self.received(self.token, url)
            self.assertTrue(sets.contains("production/lists/guarded", sets.hash("abuser")))
            self.assertIn(self.received(browser, url), (403, "permission_denied"))
        self.assertIsNone(self.received(""))
        self.assertNotIn(sets.key, Path(self.node.folder, "data/unit.key").read_bytes())

        other = self.node.read("token create other --role evaluate --flags other")["secret"]
        self.block("other", ["abuser"])
        self.assertEqual(list(self.received(other).by_name), ["production/lists/other"])

    def test_an_erased_user_leaves_the_lists_and_the_links(self):
        self.block("erased", ["ada", "bob"])
        flag = self.experiment("signed-in")
        provider, client = self.connect()
        serve(client, flag, ["phone"])
        client.get_string_value(flag, "", EvaluationContext("ada", {"anonymousId": "phone"}))
        self.assertTrue(provider.flush(60))

        def sets_with(user):
            sets = self.received(self.token)
            return sorted(name.split("/")[1] for name in sets.by_name if sets.contains(name, sets.hash(user)))

        wait_for_value(lambda: sets_with("ada"), ["links", "lists"])
        self.node.read("unit erase --key ada")
        wait_for_value(lambda: sets_with("ada"), [])
        self.assertEqual(sets_with("bob"), ["lists"])

    def test_a_change_of_a_list_is_sent_as_a_difference_and_outlasts_a_restart_in_an_outage(self):
        self.block("large", [f"user-{number}" for number in range(5_000)])
        relay, file = self.relay(), Path(self.enterContext(tempfile.TemporaryDirectory()), "rules.json")
        client = self.connect(relay.url, in_process=True, rules_file=file)[1]
        changed = []
        api.add_handler(
            ProviderEvent.PROVIDER_CONFIGURATION_CHANGED, lambda details: changed.extend(details.flags_changed)
        )

        before = relay.received
        self.add("large", ["latecomer"])
        wait_for_value(lambda: changed, ["large"])
        # The whole list would take 53,000 bytes.
        self.assertLess(relay.received - before, 5_000)
        self.assertEqual(relay.evaluations("large"), 0)

        saved = json.loads(file.read_text())["sets"]["changes"]["production/lists/large"]
        self.assertEqual(len(b64decode(saved["added"])), 8 * 5_001)
        relay.mode = "down"
        client = self.connect(relay.url, in_process=True, rules_file=file, timeout=1)[1]
        users = {"latecomer": "a", "user-4999": "a", "user-5000": "b"}
        self.assertEqual(serve(client, "large", users), users)

    def test_a_bootstrap_comes_from_the_rules_in_an_outage(self):
        self.block("banner", ["abuser"])
        flag = self.experiment("headline")
        self.node.read(f"flag set {flag} --update --client")
        self.node.read("flag create private")
        relay = self.relay()
        provider, client = self.connect(relay.url, in_process=True)
        relay.mode = "down"

        flags = {answer["key"]: answer for answer in provider.bootstrap(EvaluationContext("abuser"))["flags"]}
        self.assertNotIn("private", flags)
        self.assertEqual((flags["banner"]["value"], flags["banner"]["metadata"]), ("a", {}))
        self.assertEqual(flags[flag]["value"], serve(client, flag, ["abuser"])["abuser"])
        self.assertEqual(flags[flag]["metadata"], {"featureopsExperiment": True})

    def test_the_file_provider_keeps_a_visitors_variant_and_lists_tracked_events(self):
        flag = self.experiment("tested")
        file = Path(self.enterContext(tempfile.TemporaryDirectory()), "flags.json")
        file.write_text(json.dumps(self.node.read("flag export --yes")))
        with self.assertRaisesRegex(ValueError, "--for-tests"):
            FeatureOpsFileProvider(file)

        file.write_text(json.dumps(self.node.read("flag export --for-tests")))
        self.addCleanup(api.shutdown)
        api.set_provider_and_wait(provider := FeatureOpsFileProvider(file))
        client = api.get_client()
        for visitor, variant in serve(client, flag, [f"visitor-{number}" for number in range(10)]).items():
            user = EvaluationContext(f"user-of-{visitor}", {"anonymousId": visitor})
            self.assertEqual(client.get_string_value(flag, "", user), variant)
        client.track("orders", EvaluationContext("ada"), TrackingEventDetails(19.5))
        self.assertEqual(provider.tracked, [("orders", "ada", 19.5)])

        details = TrackingEventDetails(attributes={"currency": "EUR", "featureopsEventId": 7, "targetingKey": "bob"})
        client.track("orders", EvaluationContext("ada", {"plan": "pro"}), details)
        self.assertEqual(provider.tracked[1], ("orders", "ada", None))
        self.assertEqual([event.properties for event in provider.tracked], [{}, {"plan": "pro", "currency": "EUR"}])
