"""Every change reaches the history, the audit log and the webhooks of each flag that it touches."""

import json
import threading
from collections import defaultdict
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from changes.session import NodeTest
from harness import Node, wait_for


class Receiver(BaseHTTPRequestHandler):
    def do_POST(self):
        event = json.loads(self.rfile.read(int(self.headers["content-length"])))
        self.server.events[self.path.strip("/")].append({"type": event["type"], **event["data"]})
        self.send_response_only(204)
        self.end_headers()


class Told(NodeTest):
    def setUp(self):
        super().setUp()
        self.server = self.enterContext(ThreadingHTTPServer(("127.0.0.1", 0), Receiver))
        self.server.events = defaultdict(list)
        threading.Thread(target=self.server.serve_forever, daemon=True).start()
        self.addCleanup(self.server.shutdown)
        for key in ("banner", "cart", "search"):
            self.node.run(f"flag create {key}")

    def listen(self, name, options=""):
        # A new webhook also hears of change requests that have the same log time as its creation.
        self.node.wait_for_tick()
        self.node.run(f"webhook create {name} --url http://127.0.0.1:{self.server.server_port}/{name} {options}")

    def heard(self, name, count):
        """A webhook's events, once it has `count`. They arrive in order, so an extra one shows among them."""
        wait_for(f"{count} events of {name}", lambda: len(self.server.events[name]) >= count)
        return self.server.events[name]

    def kinds(self, name, count):
        return [(event["type"], event["flag"]) for event in self.heard(name, count)]

    def newest_version(self, key):
        return self.node.read(f"flag history {key}")["versions"][0]

    def records(self, key):
        return self.node.read(f"audit list --flag {key}")["records"]

    def file(self, name, content):
        path = self.node.folder / name
        path.write_text(json.dumps(content))
        return path

    def test_each_direct_edit_sends_one_event(self):
        node = self.node
        node.run("segment set staff --clause 'team = \"shop\"'")
        node.run("segment set insiders --clause 'in-segment(staff)'")
        node.run("flag on cart --for 'in-segment(insiders)'")
        self.listen("chat", "--flag cart")
        self.listen("pager", "--event flag")

        flagd = {
            "flags": {"cart": {"state": "ENABLED", "variants": {"on": True, "off": False}, "defaultVariant": "on"}}
        }
        edits = [
            ("segment add staff --unit ann", "segment staff"),
            ("segment set staff --clause 'team = \"tills\"'", "segment staff"),
            ("flag set cart --update --default on", "(set, version 3)"),
            ("flag revert cart --to 1", "(revert, version 4)"),
            ("flag force cart --variant on --unit bob", "version 5"),
            (f"flag import {self.file('flags.json', flagd)} --overwrite", "(import, version 6)"),
            ("flag archive cart", "(archive, version 7)"),
        ]
        for command, _ in edits:
            node.run("flag set banner --update --description " + command.split()[1])
            node.run(command)

        self.assertEqual(self.kinds("chat", len(edits)), [("change.flag", "cart")] * len(edits))
        for event, (_, words) in zip(self.heard("chat", len(edits)), edits, strict=True):
            self.assertIn(words, event["summary"])
        node.run("trip search --reason slow")
        self.assertEqual(self.kinds("pager", 1), [("flag.trip", "search")])

    def test_a_webhook_gets_only_the_most_specific_event_that_it_asks_for(self):
        self.listen("all")
        self.listen("second", "--flag cart")
        self.listen("versions", "--event change.flag")
        self.node.run("change submit --reason 'Spring launch' -- flag on banner + flag on cart")
        self.node.run("trip cart --reason 'Orders fail'")
        self.node.run("flag set cart --update --description Basket")

        later = [("flag.trip", "cart"), ("change.flag", "cart")]
        self.assertEqual(self.kinds("all", 3), [("change.applied", "banner"), *later])
        self.assertEqual(self.kinds("second", 3), [("change.applied", "cart"), *later])
        versions = self.heard("versions", 4)
        self.assertEqual([event["flag"] for event in versions], ["banner", "cart", "cart", "cart"])
        self.assertIn("Reason: Spring launch", versions[1]["summary"])
        self.assertIn("Reason: Orders fail", versions[2]["summary"])

    def test_a_large_import_counts_the_flags_that_it_does_not_name(self):
        self.listen("all")
        self.listen("last", "--flag f59")
        flag = {"state": "ENABLED", "variants": {"on": True, "off": False}, "defaultVariant": "on"}
        document = {"flags": {f"f{number:02}": flag for number in range(60)}}
        self.node.run(f"flag import {self.file('flags.json', document)}")

        self.assertEqual(self.kinds("last", 1), [("change.flag", "f59")])
        events = self.heard("all", 51)
        self.assertEqual([event["flag"] for event in events], [f"f{number:02}" for number in range(50)] + [""])
        self.assertIn("10 more flags", events[-1]["summary"])

    def test_a_promoted_segment_is_told_to_the_other_flags_that_use_it(self):
        node = self.node
        staging = node.in_environment("staging")
        for client, team in ((node, "shop"), (staging, "tills")):
            client.run(f"segment set staff --clause 'team = \"{team}\"'")
        staging.run("flag create cart --here")
        staging.run("flag on cart --for 'in-segment(staff)'")
        node.run("flag on banner --for 'in-segment(staff)'")
        self.listen("chat", "--flag banner --event change.flag")
        node.run("environment promote --flag cart --from staging --to production --replace-segments")

        (event,) = self.heard("chat", 1)
        self.assertIn("segment staff, which banner uses", event["summary"])
        self.assertIn("segment.set", [record["action"] for record in self.records("banner")[:2]])

    def test_the_reason_for_a_segments_edit_reaches_its_flags(self):
        node = self.node
        node.run("segment set pilots --clause 'plan = \"pilot\"'")
        node.run("flag on banner --for 'in-segment(pilots)'")
        self.listen("chat", "--flag banner --event change.flag")
        node.run("change submit --reason 'A customer asked' -- segment add pilots --unit u2")

        (event,) = self.heard("chat", 1)
        self.assertIn("A customer asked", event["summary"])
        self.assertIn("A customer asked", " ".join(record["detail"] for record in self.records("banner")[:2]))

    def test_the_reason_is_in_the_history_and_the_audit_log(self):
        node = self.node
        node.run("experiment run search --metric purchase")
        for key, command, reason in (
            ("cart", "ask 'turn on cart because legal signed off' --yes", "legal signed off"),
            ("cart", "flag off cart --reason 'Zahlung stört'", "Zahlung stört"),
            ("banner", "trip banner --reason 'It flickers'", "It flickers"),
            ("banner", "resume banner --reason 'Fixed in build 9'", "Fixed in build 9"),
            ("banner", "rollout start banner --by-time --stage-time 1d --reason 'Ready now'", "Ready now"),
            ("banner", "rollout cancel banner --reason 'Not ready'", "Not ready"),
            ("search", "experiment stop search-test --ship on --reason 'Clear win'", "Clear win"),
        ):
            with self.subTest(command):
                node.run(command)
                self.assertIn(reason, self.newest_version(key).get("description", ""))
                self.assertIn(reason, " ".join(node.run(f"flag history {key}").split()))
                self.assertIn(reason, self.records(key)[0]["detail"])

        stop = next(record for record in self.records("search") if record["action"] == "experiment.stop")
        self.assertIn("shipped on", stop["detail"])

    def test_a_version_names_the_approver_and_the_reason_of_its_request(self):
        node = self.node
        node.run("change submit --id now --request-approval --reason 'Beta is stable' -- flag on cart")
        node.run("change approve now --principal human:ben")
        version = self.newest_version("cart")
        self.assertEqual((version["description"], version["approver"]["id"]), ("Beta is stable", "ben"))

        node.run("change submit --reason 'Sale begins' --at +2s -- flag on banner")
        wait_for("the schedule", lambda: self.newest_version("banner").get("schedule"))
        self.assertIn("Sale begins", self.newest_version("banner")["description"])

    def test_a_launch_that_is_cancelled_with_another_flags_is_told(self):
        node = self.node
        node.run("change submit --reason Launch --at +1h -- flag on banner + flag on cart")
        self.listen("chat", "--flag banner --event change.cancelled")
        node.run("flag off cart --reason 'Not this week'")

        (cancelled,) = [record for record in self.records("banner") if record["action"] == "schedule.cancel"]
        self.assertIn("Not this week", cancelled["detail"])
        self.assertEqual(self.kinds("chat", 1), [("change.cancelled", "banner")])

    def test_an_automatic_change_has_its_reason(self):
        self.listen("versions", "--event change.flag")
        self.node.run("rollout start cart --by-time --stages 50:2s,100:1h")

        self.assertIn("its time has passed", self.heard("versions", 2)[1]["summary"])
        self.assertIn("its time has passed", self.newest_version("cart")["description"])
        self.assertIn("its time has passed", self.records("cart")[0]["title"])

    def test_a_ramps_step_and_a_removed_variant_are_told(self):
        node = self.node
        node.run("flag set offer --type string --variant a=a --variant b=b --variant c=c --default a")
        node.run("experiment run offer --metric buy --autopilot --guardrail crash")
        node.run(
            "experiment create climb --flag cart --arm off --arm on --primary-metric buy"
            " --policy ramp --step 5%:2s --step 20%:1h"
        )
        node.run("autonomy set cart --growth A4")
        node.run("experiment start climb")
        self.listen("offer", "--flag offer")
        self.listen("cart", "--flag cart --event change.flag")

        users = range(3000)
        ramp = [f"r{user},{'off' if user % 20 else 'on'}" for user in range(2000)]
        offer = [f"u{user},{'abc'[user % 3]}" for user in users]
        outcomes = [f"u{user},buy" for user in users if user % 5 == 0]
        outcomes += [f"u{user},crash" for user in users if user % (2 if user % 3 == 2 else 20) == 0]
        for command, rows in (
            ("exposure send --experiment climb", ["unit,variant", *ramp]),
            ("exposure send --experiment offer-test", ["unit,variant", *offer]),
            ("outcome send", ["unit,metric,value", *(f"{row},1" for row in outcomes)]),
        ):
            path = node.folder / "events.csv"
            path.write_text("\n".join(rows))
            node.run(f"{command} --file {path}")

        for key in ("offer", "cart"):
            with self.subTest(key):
                self.assertEqual(self.kinds(key, 1)[0], ("change.flag", key))
                version = self.newest_version(key)
                self.assertEqual(version["change"], "reallocate")
                self.assertIn(version["description"], self.heard(key, 1)[0]["summary"])
                records = node.read(f"audit list --flag {key} --in production --action decision.submit")["records"]
                self.assertIn(version["description"], [record["title"] for record in records])

    def test_a_shared_rule_is_told_to_the_flags_that_use_it(self):
        node = self.node
        rule = self.file("rule.json", {"==": [{"var": "country"}, "DE"]})
        node.run(f"environment set production --evaluator eu={rule}")
        node.run("""flag set cart --update --targeting '{"if":[{"$ref":"eu"},"on","off"]}'""")
        self.listen("all")
        rule = self.file("rule.json", {"==": [{"var": "country"}, "FR"]})
        node.run(f"environment set production --evaluator eu={rule}")

        self.assertEqual(self.kinds("all", 1), [("change.flag", "cart")])
        self.assertIn("shared rules", self.heard("all", 1)[0]["summary"])

    def test_a_prerequisites_change_is_told_to_the_flags_that_require_it(self):
        node = self.node
        node.run("flag on search")
        node.run("flag set cart --update --prerequisite search=on")
        node.run("flag set banner --update --prerequisite cart=on")
        self.listen("banner", "--flag banner")
        self.listen("all")
        node.run("flag set search --update --description Search")
        node.run("trip search --reason 'The index is down'")
        node.run("flag set banner --update --description Banner")

        last = ("change.flag", "banner")
        self.assertEqual(self.kinds("banner", 2), [last, last])
        self.assertRegex(self.heard("banner", 2)[0]["summary"], "banner requires search.*The index is down")
        self.assertEqual(self.kinds("all", 3), [("change.flag", "search"), ("flag.trip", "search"), last])

    def test_a_persons_last_advance_completes_the_rollout(self):
        self.node.run("rollout start cart --by-time --stages 50:1h,100")
        self.listen("releases", "--event rollout.stage,rollout.completed")
        self.node.run("rollout advance cart --reason 'Looks fine'")
        self.node.run("rollout advance cart --reason 'Still fine'")

        self.assertEqual(self.kinds("releases", 2), [("rollout.stage", "cart"), ("rollout.completed", "cart")])

    def test_a_review_names_the_author_and_the_objection(self):
        node = self.node
        self.listen("chat", "--event change.applied,change.rejected")
        for key in ("cart", "banner"):
            node.run(f"change submit --id {key} --request-approval --reason Go --principal human:ann -- flag on {key}")
        node.run("change approve cart --principal human:ben")
        node.run("change reject banner --comment 'Not on a Friday' --principal human:ben")

        approved, rejected = self.heard("chat", 2)
        self.assertIn("requested by ann", approved["summary"])
        self.assertIn("Not on a Friday", rejected["summary"])

    def import_with_shared_rule(self, country):
        targeting = {"if": [{"$ref": "eu"}, "on", "off"]}
        variants = {"on": True, "off": False}
        flag = {"state": "ENABLED", "variants": variants, "defaultVariant": "off", "targeting": targeting}
        document = {"$evaluators": {"eu": {"==": [{"var": "country"}, country]}}, "flags": {"vat": flag}}
        self.node.run(f"flag import {self.file('flags.json', document)}")

    def test_an_imported_shared_rule_is_told_to_the_flags_that_use_it(self):
        self.import_with_shared_rule("DE")
        self.listen("chat", "--flag vat")
        self.import_with_shared_rule("FR")

        self.assertIn("shared rules", self.heard("chat", 1)[0]["summary"])
        self.assertEqual([record["action"] for record in self.records("vat")], ["environment.set", "flag.import"])

    def test_a_shared_rules_event_has_the_reason(self):
        self.import_with_shared_rule("DE")
        self.listen("chat", "--event change.flag")
        rule = self.file("rule.json", {"==": [{"var": "country"}, "FR"]})
        self.node.run(f"change submit --reason 'New tax law' -- environment set production --evaluator eu={rule}")

        self.assertIn("Reason: New tax law", self.heard("chat", 1)[0]["summary"])
        self.assertIn("New tax law", " ".join(record["detail"] for record in self.records("vat")))

    def test_a_change_of_guardrails_is_told(self):
        self.node.run("metric set orders --event order")
        self.listen("chat", "--flag cart")
        self.node.run("guardrail set cart --metric orders")
        self.node.run("guardrail remove cart")
        self.node.run("trip cart --reason slow")

        wait_for("the trip", lambda: "flag.trip" in dict(self.kinds("chat", 1)))
        added, removed = [event["summary"] for event in self.heard("chat", 1) if event["type"] == "change.flag"]
        self.assertRegex(added, r"guardrail\.set.*now orders")
        self.assertRegex(removed, r"guardrail\.remove.*was orders")

    def test_an_edit_of_a_guardrails_metric_is_told(self):
        self.node.run("metric set orders --event order")
        self.node.run("guardrail set cart --metric orders")
        self.listen("chat", "--flag cart --event change.flag")
        self.node.run("metric set orders --update --event purchase")

        self.assertIn("edited the metric orders", self.heard("chat", 1)[0]["summary"])

    def start_campaign(self):
        node = self.node
        node.run("metric set orders --event order")
        node.run("flag set label --type string --variant a=Buy --variant b=Go --default a --safe a")
        node.run("campaign create label --metric orders --idea n=Now --no-generation")
        wait_for("a round", lambda: "campaign.start_round" in [record["action"] for record in self.records("label")])

    def test_a_change_of_autonomy_hides_no_other_change(self):
        self.start_campaign()
        self.listen("versions", "--event change.flag")
        self.node.run("campaign stop label")

        self.assertIn("(stop, version", self.heard("versions", 1)[0]["summary"])

    def test_an_edit_that_ends_a_rollout_is_told_too(self):
        self.node.run("rollout start cart --by-time --stages 50:1h,100")
        self.listen("chat", "--event rollout.cancelled,change.flag")
        self.node.run("flag archive cart")

        self.assertEqual(self.kinds("chat", 2), [("rollout.cancelled", "cart"), ("change.flag", "cart")])
        self.assertIn("(archive, version", self.heard("chat", 2)[1]["summary"])

    def test_a_campaigns_event_names_the_person(self):
        self.start_campaign()
        self.listen("chat", "--event campaign.stop")
        self.node.run("campaign stop label --principal human:ben")

        self.assertIn("(by ben)", self.heard("chat", 1)[0]["summary"])

    def test_a_cluster_at_level_9_stores_nothing_new(self):
        variables = {"FEATUREOPS_FEATURE_LEVEL_MAX": "9"}
        self.node = node = Node(self.enterContext(ExitStack()), "--data", "old", variables=variables).start()
        node.run("flag create cart")
        node.run("ask 'turn on cart because legal signed off' --yes")

        self.assertEqual(self.newest_version("cart").keys() & {"description", "position"}, set())
        self.assertEqual(self.records("cart")[0]["detail"], "version 2")
        url = f"http://127.0.0.1:{self.server.server_port}/"
        self.assertIn("feature level 10", node.refused(f"webhook create chat --url {url} --event change.flag"))
