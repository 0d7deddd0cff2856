"""The everyday commands, reviews, roles and promotion, one case each."""

import json
import urllib.request

from changes.session import HERE, NodeTest, add_people, console_page, get_flag, new_change, review_form, served_variants
from harness import wait_for

USERS = [{"targetingKey": f"user-{n}", "account": n // 4, "country": ("DE", "US")[n % 2]} for n in range(200)]


class Everyday(NodeTest):
    def having(self, key):
        return {at for at, variant in enumerate(served_variants(self.node, USERS)[key]) if variant == "on"}

    def statuses(self, key):
        rows = self.node.call("OverviewService/ListFlagStatuses", {})["flags"]
        return {place: own["kind"] for row in rows if row["flag"] == key for place, own in row["statuses"].items()}

    def inbox(self, who="root"):
        return [
            (own["kind"], own["name"].split("/")[1]) for own in self.node.read("status", who)["inbox"].get("items", [])
        ]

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

    def test_a_first_flag(self):
        node = self.node
        node.run("environment set dev")
        self.assertEqual(node.read("flag create cart")["created"], ["production", "dev"])
        self.assertIn("exists already", node.refused("flag create cart"))
        self.assertIn("Targeted", node.run("""flag on cart --for 'country = "DE"'"""))
        self.assertEqual(self.statuses("cart"), {"production": "TARGETED", "dev": "OFF"})
        self.assertRegex(node.run("flag list"), r"PRODUCTION +DEV.*\n.*cart +Targeted +Off")
        node.run("flag off cart")
        self.assertIn("--restore", node.refused("flag on cart"))
        self.assertEqual(self.having("cart"), set())
        node.run("flag on cart --restore")
        self.assertEqual(self.having("cart"), set(range(0, 200, 2)))
        node.run("flag on cart")
        self.assertEqual((len(self.having("cart")), self.statuses("cart")["production"]), (200, "ON"))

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
        self.node.run(f"flag set cart {boolean} --targeting '{json.dumps(exported)}'")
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

    def test_overrides_survive_a_switch_off(self):
        for line in ("create cart", "force cart --unit user-1 --variant on", "off cart", "on cart --share 0%"):
            self.node.run(f"flag {line}")
        self.assertEqual(self.having("cart"), {1})

    def test_prerequisites_that_surprise_are_named(self):
        node = self.node
        for line in ("create new", "on new", "create old", "create banner", "on banner"):
            node.run(f"flag {line}")
        self.assertIn("fail a prerequisite", node.attempt("flag set banner --update --prerequisite new=on").stderr)
        node.run("flag set old --update --prerequisite new=off")
        self.assertIn("If new is rolled back", node.run("flag on old"))
        self.assertIn("Required by", console_page(node, "flags/new"))
        self.assertIn("require it: banner, old", node.run("trip new --reason errors"))

    def test_a_changed_segment_voids_the_review_of_a_flag_that_uses_it(self):
        node = self.node
        add_people(node, ben="approve")
        node.run("""segment set beta --clause 'country = "DE"'""")
        node.run("flag create cart")
        node.run("change submit --id c --reason test --request-approval -- flag on cart --for 'in-segment(beta)'")
        node.run("segment set beta --clause 'country exists'")
        self.assertIn("beta has changed", node.refused("change approve c", "ben"))
        node.run(f"change approve c --etag {node.read('change refresh c')['etag']}", "ben")

    def test_the_sync_feed_follows_the_safe_variant_of_a_flag_that_is_off(self):
        def synced():
            request = urllib.request.Request(
                f"http://{self.node.address}/ofrep/v1/evaluate/flags", b"{}", {"content-type": "application/json"}
            )
            with urllib.request.urlopen(request) as response:
                return response.headers["etag"]

        self.node.run("flag create color --variant red --variant blue")
        self.node.run("flag off color")
        before = synced()
        self.node.run("flag set color --update --safe blue")
        self.assertNotEqual(synced(), before)

    def test_labels_void_nothing_and_outcomes_show(self):
        node = self.node
        add_people(node, anna="edit", ben="approve")
        node.run("flag create cart")
        node.run("flag create banner")
        node.run("flag set banner --update --prerequisite cart=on")
        node.run("change policy --require-approval")
        first, second = (node.read(f"flag on cart --share {share} --reason test", "anna") for share in ("5%", "90%"))
        self.assertEqual(first["review"]["dependentFlags"], ["banner"])
        self.assertEqual(self.inbox("ben"), [("CHANGE", "production")] * 2)
        node.run("flag set cart --update --description 'The new cart'", "anna")
        node.run(f"change approve {first['name']}", "ben")
        self.assertEqual(
            (get_flag(node, "cart")["description"], self.statuses("cart")), ("The new cart", {"production": "SHARE"})
        )
        self.assertIn("has changed", node.refused(f"change approve {second['name']}", "ben"))
        node.run(f"change reject {second['name']} --comment 'Too fast'", "ben")
        self.assertEqual((self.inbox("anna"), self.inbox("ben")), ([("REJECTED_CHANGE", "production")], []))
        self.assertRegex(node.run("flag history cart"), r"rejected.*ben +Too fast")

    def test_a_review_shows_how_far_an_experiment_can_go(self):
        node = self.node
        node.run("flag create cart")
        node.run("metric set order --kind count")
        node.run(
            "experiment create e --flag cart --arm off --arm on --primary-metric order "
            "--policy ramp --step 1%:1m --step 90%:1h"
        )
        shown = node.run("change submit --reason test -- experiment start e --autonomy A4")
        self.assertRegex(shown, r"(?s)Can reach by itself:? +90% on.*Primary metric:? +order")
        (review,) = node.read("change submit --dry-run --reason test -- experiment stop e --ship on")["review"][
            "experiments"
        ]
        self.assertEqual(review["result"]["metrics"][0]["metric"]["metric"], "order")
        # A prediction would replay users under the experiment's split, and find that nobody moves.
        self.assertNotIn(
            "impacts", node.read("change submit --dry-run --reason test -- experiment stop e --ship on")["review"]
        )

    def test_a_protected_flag_always_has_a_kill_switch(self):
        node = self.node
        node.run("flag set cart --type boolean --variant on=true --variant off=false --default on")
        node.run("flag set color --type string --variant on=red --variant b=blue --default on")
        node.run("change policy --require-approval")
        for key in ("cart", "color"):
            node.run(f"trip {key} --reason errors")
            self.assertEqual(self.having(key), set())

    def test_roles_per_environment_change_without_a_new_secret(self):
        node = self.node
        add_people(node, anna="view edit@staging")
        node.run("--environment staging flag create cart")
        self.assertEqual(node.read("flag create other", "anna")["created"], ["staging"])
        node.run("--environment staging flag on cart", "anna")
        promote = "environment promote --from staging --to production"
        before = get_flag(node, "cart")
        for line in ("flag on cart", "flag set cart --update --default on", promote):
            # Whoever edits another environment can only ask for a review.
            self.assertRegex(node.refused(line, "anna"), "lacks the required role|tell the reviewer why")
            node.attempt(f"{line} --reason release", "anna")
        self.assertEqual(get_flag(node, "cart"), before)
        node.run("token update anna --role view --role edit@production")
        node.run(promote, "anna")
        before = get_flag(node, "cart", "staging")
        node.refused("--environment staging flag off cart", "anna")
        self.assertEqual(get_flag(node, "cart", "staging"), before)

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

    def test_a_change_must_not_outlast_its_token(self):
        node = self.node
        add_people(node)
        node.tokens["brief"] = node.read("token create brief --role edit --expires +1d")["secret"]
        node.run("flag create cart")
        for line in ("flag on cart --at +2d", "flag on cart --until +2d", "schedule create cart --at +2d --default on"):
            self.assertIn("token", node.refused(line, "brief"))
        node.run("flag on cart --at +2h", "brief")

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

    def test_a_promotion_brings_and_compares_segments(self):
        node, promote = self.node, "environment promote --from staging --to production"
        for line in (
            "segment set staff",
            "segment add staff --unit user-1",
            "segment set beta --clause 'in-segment(staff)'",
            "flag create cart --here",
            "flag on cart --for 'in-segment(beta)'",
        ):
            node.run(f"--environment staging {line}")
        self.assertEqual((node.read(promote)["copiedSegments"], self.having("cart")), (["staff", "beta"], {1}))
        node.run("change submit --reason test -- segment remove staff --unit user-1 + segment add staff --unit user-2")
        self.assertEqual((node.read(promote)["differingSegments"], self.having("cart")), (["staff"], {2}))
        shown = node.run(f"change submit --id copy --reason test --request-approval -- {promote} --replace-segments")
        self.assertRegex(shown, r"(?s)1 user removed.*1 user added")
        node.run("--environment staging segment add staff --unit user-3")
        self.assertIn("has changed", node.refused("--principal human:ben change approve copy"))
        node.run(f"{promote} --replace-segments")
        self.assertEqual(self.having("cart"), {1, 3})
