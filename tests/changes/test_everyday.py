"""Splits, reviews and limited tokens over HTTP, one case each."""

import json
import urllib.request

from changes.session import HERE, NodeTest, add_people, console_page, get_flag, new_change, review_form, served_variants
from harness import wait_for

USERS = [{"targetingKey": f"user-{n}", "account": n // 4, "country": ("DE", "US")[n % 2]} for n in range(200)]


class Everyday(NodeTest):
    def having(self, key):
        return {at for at, variant in enumerate(served_variants(self.node, USERS)[key]) if variant == "on"}

    def test_a_split_by_a_64_bit_id_gives_a_number_the_variant_of_its_text(self):
        node, ids = self.node, range(76_561_198_000_000_001, 76_561_198_000_000_021)
        node.run("flag create skins")
        node.run("flag on skins --share 50% --by steam")
        routes = {
            "/ofrep/v1/evaluate/flags/skins": {},
            "/flagd.evaluation.v1.Service/ResolveBoolean": {"flagKey": "skins"},
            "/featureops.v1.EvaluationService/Evaluate": {"environment": HERE, "flag": "skins"},
        }

        def variants(route, form):
            bodies = ({**routes[route], "context": {"targetingKey": "u", "steam": form(own)}} for own in ids)
            answers = [node.post(route, body)[1] for body in bodies]
            return [own["variant"] for own in answers]

        expected = variants("/ofrep/v1/evaluate/flags/skins", str)
        self.assertEqual(set(expected), {"on", "off"})
        for route in routes:
            self.assertEqual(variants(route, int), expected, route)
        self.assertEqual([node.run(f"flag explain skins --unit u -a steam={own}").split()[0] for own in ids], expected)

    def test_a_64_bit_id_is_ordered_as_a_number_and_equals_only_its_own_digits(self):
        node = self.node
        signup = 1_767_225_600_000_000_001
        rules = {"newer": "signupId > 1000000", "older": "signupId <= 1000000", "one": f'signupId = "{signup}"'}
        for flag, rule in rules.items():
            node.run(f"flag create {flag}")
            node.run(f"flag on {flag} --for '{rule}'")
        served = served_variants(node, [{"targetingKey": "u", "signupId": id} for id in (signup, signup + 1, -signup)])
        self.assertEqual(served["newer"], ["on", "on", "off"])
        self.assertEqual(served["older"], ["off", "off", "on"])
        self.assertEqual(served["one"], ["on", "off", "off"])
        self.assertEqual(node.run(f"flag explain newer --unit u -a signupId={signup}").split()[0], "on")

    def test_a_rule_keeps_its_users_under_another_name_or_id(self):
        node = self.node
        node.run("flag create cart")
        for weights in ("off=80%,on=20%", "on=50%,off=50%"):
            node.run(f"flag set cart --update --rule 'first: always -> sticky {weights}'")
        before = self.having("cart")
        node.run("flag set cart --update --rule 'second: always -> sticky on=50%,off=50%'")
        console_page(node, "flags/cart", review_form(node, "flags/cart", **{"rule.0.name": "Half"}), "save")
        self.assertEqual((get_flag(node, "cart")["rules"][0]["name"], self.having("cart")), ("Half", before))

    def test_a_share_of_accounts(self):
        self.node.run("flag create cart")
        self.node.run("flag on cart --share 40% --by account")
        having = self.having("cart")
        self.assertEqual(len(having), 4 * len({at // 4 for at in having}))
        self.assertTrue(40 < len(having) < 120, len(having))
        # The same rule in flagd's dialect, which in-process clients evaluate.
        exported = json.loads(self.node.run("flag export"))["flags"]["cart"]["targeting"]
        boolean = "--type boolean --variant on=true --variant off=false --default off"
        self.node.run(f"flag set cart --yes {boolean} --targeting '{json.dumps(exported)}'")
        self.assertEqual(self.having("cart"), having)

    def test_a_wider_share_of_a_part_of_an_audience_loses_nobody(self):
        node = self.node
        for key, audience in (("all", ""), ("some", """--for 'country in ["DE","US"]'""")):
            node.run(f"flag create {key}")
            node.run(f"flag on {key} {audience} --share 30% --by account")
            before = self.having(key)
            node.run(f"""flag on {key} --for 'country = "DE"' --share 90%""")
            gained = self.having(key) - before
            self.assertLessEqual(before, self.having(key))
            self.assertTrue(len(gained) > 30 and all(at % 2 == 0 for at in gained), gained)

    def test_the_impact_of_ending_a_split_by_account_counts_those_who_move(self):
        node = self.node
        node.run("flag create cart")
        node.run("flag on cart --share 60% --by account")

        def predicted():
            self.having("cart")
            impact = node.read("flag on cart --dry-run")["review"]["impacts"]["cart"]
            return int(impact.get("sampledUsers", 0)) > 100 and impact["stages"][-1].get("affectedShare")

        wait_for("a sample", predicted)
        self.assertAlmostEqual(predicted()["estimate"], 1 - len(self.having("cart")) / 200, delta=0.1)

    def test_prerequisites_that_surprise_are_named(self):
        node = self.node
        for line in ("create new", "on new", "create old", "create banner", "on banner"):
            node.run(f"flag {line}")
        self.assertIn("fail a prerequisite", node.attempt("flag set banner --update --prerequisite new=on").stderr)
        node.run("flag set old --update --prerequisite new=off")
        self.assertIn("If new is rolled back", node.run("flag on old"))
        self.assertIn("Required by", console_page(node, "flags/new"))
        self.assertIn("require it: banner, old", node.run("trip new --reason errors"))

    def test_the_sync_feed_follows_what_a_flag_serves_while_it_is_off(self):
        def synced():
            request = urllib.request.Request(
                f"http://{self.node.address}/ofrep/v1/evaluate/flags", b"{}", {"content-type": "application/json"}
            )
            with urllib.request.urlopen(request) as response:
                return response.headers["etag"]

        self.node.run("flag create color --variant red --variant blue")
        self.node.run("flag off color")
        self.node.run("flag set color --update --safe blue")
        self.assertTrue(self.node.run("flag explain color --unit ada").startswith("red"))
        before = synced()
        self.node.run("flag set color --update --off-variant blue")
        self.assertTrue(self.node.run("flag explain color --unit ada").startswith("blue"))
        self.assertNotEqual(synced(), before)

    def test_a_limited_token_sees_only_its_own_statuses_and_inbox(self):
        node = self.node
        add_people(node)
        node.run("environment set staging")
        for key in ("team-cart", "other"):
            node.run(f"flag create {key}")
            for place in ("production", "staging"):
                node.run(f"--environment {place} trip {key} --reason errors")
        limits = {"name": "tokens/team", "roles": ["VIEW"], "environments": ["staging"], "flagPrefix": "team-"}
        node.tokens["team"] = node.call("TokenService/CreateToken", {"token": limits})["secret"]
        rows = node.call("OverviewService/ListFlagStatuses", {}, "team")["flags"]
        self.assertEqual([(row["flag"], *row["statuses"]) for row in rows], [("team-cart", "staging")])
        items = node.call("OverviewService/GetInbox", {}, "team")["items"]
        self.assertEqual([item["name"] for item in items], ["environments/staging/flags/team-cart"])

    def test_pending_changes_are_limited_per_author(self):
        node = self.node
        add_people(node, anna="edit", ben="edit")
        node.run("flag create cart")

        def request(who):
            edit = {"editFlag": {"name": f"{HERE}/flags/cart", "restore": True}}
            return node.try_call(
                "ChangeService/SubmitChange", new_change(node, edit, reason="x", requestApproval=True), who
            )

        statuses = [request("anna")[0] for _ in range(100)]
        self.assertIn("100 of your changes", str(request("anna")[1]))
        self.assertEqual({*statuses, request("ben")[0]}, {200})
