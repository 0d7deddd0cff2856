"""What the console shows of requests, reviews, statuses and environments."""

from changes.session import HERE, Forms, NodeTest, console_page, get_flag, served_variants, soon
from harness import wait_for

USERS = [{"targetingKey": f"user-{n}"} for n in range(3)]


class Pages(NodeTest):
    def test_a_request_shows_on_its_experiment_with_its_plan_and_its_outcome_on_the_flag(self):
        node = self.node
        node.run("flag create cart")
        node.run("metric set order --kind count")
        node.run("experiment create e --flag cart --arm off --arm on --primary-metric order")
        node.run("change policy --require-approval")
        node.run("change submit --id start --reason Launch -- experiment start e --autonomy A5")
        self.assertRegex(console_page(node, "experiments/e"), "Awaiting approval: <a [^>]*changes/start")
        self.assertRegex(
            console_page(node, "changes/start"), r"(?s)Can reach by itself.*100% on.*Primary metric.*order"
        )
        node.run("--principal human:ben change reject start --comment 'Not before Monday'")
        for path in ("", "flags/cart/history"):
            self.assertIn("Not before Monday", console_page(node, path))

    def test_the_console_requests_to_resume_a_campaign(self):
        node = self.node
        node.run("metric set order --kind proportion --direction higher")
        node.run("flag set title --type string --variant plain=Order --default plain --safe plain")
        node.run("campaign create title --primary-metric order --element 'order button'")

        def campaign():
            return node.call("CampaignService/GetCampaign", name=f"{HERE}/campaigns/title")

        wait_for("a proposal", lambda: campaign()["needsApproval"])
        node.run("change policy --require-approval")
        node.run("campaign pause title")
        form = Forms(console_page(node, "campaigns/title")).having("csrf")
        self.assertIn("Resume the campaign title", console_page(node, "campaigns/title", form, "resume"))
        self.assertEqual(campaign()["state"], "PAUSED")

    def send(self, path, action, **fields):
        form = Forms(console_page(self.node, path)).having(next(iter(fields)))
        return console_page(self.node, path, [[name, fields.get(name, value)] for name, value in form], action)

    def test_a_renamed_variant_keeps_its_users_and_a_duplicate_is_off(self):
        node, users = self.node, [{"targetingKey": f"user-{n}", "plan": "ab"[n % 2]} for n in range(200)]
        node.run("flag create size --variant small=1 --variant large=2 --variant huge=3")
        for shares in ("small=50%,large=10%,huge=40%", "small=30%,large=45%,huge=25%"):
            rules = f"--rule 'a: plan = \"a\" -> sticky {shares}' --rule 'always -> split large=50%,huge=50%'"
            node.run(f"flag set size --update {rules}")
        before = served_variants(node, users)["size"]
        self.assertIn("Another variant", self.send("flags/size/settings", "rename", old_name="large", new_name="huge"))
        for old, new in (("large", "wide"), ("small", "a")):
            self.send("flags/size/settings", "rename", old_name=old, new_name=new)
        self.assertEqual(
            served_variants(node, users)["size"], [{"large": "wide", "small": "a"}.get(own, own) for own in before]
        )
        self.send("flags/size/settings", "duplicate", new_key="copy")
        self.assertEqual((set(served_variants(node, users)["copy"]), len(get_flag(node, "copy")["rules"])), ({"a"}, 2))
        self.assertIn("already exists", self.send("flags/copy/settings", "duplicate", new_key="size"))

    def test_a_scheduled_change_gets_another_time(self):
        node, time = self.node, soon(7_200)
        node.run("flag create sale")
        node.run("change submit --id launch --reason x --at +1h -- flag on sale")
        self.send("changes/launch", "move", new_time=time.removesuffix("Z"))
        self.assertEqual([own["time"] for own in node.read("schedule list")["schedules"]], [time])

    def test_the_tab_off_lists_flags_that_serve_off(self):
        for line in ("create unreleased", "create released", "on released"):
            self.node.run(f"flag {line}")
        page = console_page(self.node, "flags?filter=5")
        self.assertEqual(("flags/unreleased" in page, "flags/released" in page), (True, False))

    def test_a_copy_offers_the_segments_that_differ(self):
        node, path = self.node, "environments/copy?from=staging&flag=cart"
        for place, user in (("staging", "user-1"), ("production", "user-2")):
            node.run(f"--environment {place} segment set staff")
            node.run(f"--environment {place} segment add staff --unit {user}")
        node.run("--environment staging flag create cart --here")
        node.run("--environment staging flag on cart --for 'in-segment(staff)'")
        self.assertIn("flags/cart", console_page(node, "environments"))
        self.assertRegex(console_page(node, path), "(?s)Copy its segments too.*staff has other users")
        console_page(
            node, "environments/copy", Forms(console_page(node, f"{path}&replace_segments=on")).having("from"), "save"
        )
        self.assertEqual(served_variants(node, USERS)["cart"], ["off", "on", "off"])

    def test_a_review_names_only_the_values_that_move(self):
        node = self.node
        node.run("flag create cart --variant a --variant b --variant c")
        node.run("""flag set cart --update --rule 'eu: country in ["DE","FR"] -> b'""")
        for rule, moved in (
            ('["DE"] -> b', {'If country is "FR"': "a"}),
            ('["DE","FR","NL"] -> b', {'If country is "NL"': "b"}),
            ('["NL","DE"] -> c', {'If country is "FR"': "a", 'If country is "DE"': "c", 'If country is "NL"': "c"}),
        ):
            line = f"change submit --dry-run --reason Try -- flag set cart --update --rule 'eu: country in {rule}'"
            rows = node.read(line)["review"]["audiences"]
            changed = [own for own in rows if own["before"] != own["after"]]
            self.assertEqual({own["audience"]: min(own["after"]) for own in changed}, moved)

    def test_a_release_that_drops_the_rules_of_a_flag_that_is_off_is_reviewed_first(self):
        node = self.node
        for line in ("create cart", """on cart --for 'plan = "pro"'""", "off cart"):
            node.run(f"flag {line}")
        self.assertIn("removes 1 rule that it kept", console_page(node, "flags/cart/release?to=share&share=10"))
        form = [*Forms(console_page(node, "flags/cart")).having("rollout_stages"), ["rollout_by_time", "on"]]
        page = console_page(node, "flags/cart", form, "rollout-start")
        self.assertIn("removes 1 rule that it kept", page)
        self.assertTrue(get_flag(node, "cart")["disabled"])
        console_page(node, "flags/cart", Forms(page).having("reviewed"), "save")
        self.assertEqual(node.read("rollout status cart")["basisPoints"], 100)

    def test_saving_a_rule_leaves_a_flag_off_that_was_turned_off_meanwhile(self):
        node = self.node
        for line in ("create cart", """on cart --for 'plan = "pro"'"""):
            node.run(f"flag {line}")
        form = [*Forms(console_page(node, "flags/cart")).having("base"), ["rule.0.name", "Customers"]]
        node.run("flag off cart")
        console_page(
            node, "flags/cart", Forms(console_page(node, "flags/cart", form, "review")).having("reviewed"), "save"
        )
        self.assertEqual(
            (get_flag(node, "cart")["rules"][0]["name"], get_flag(node, "cart")["disabled"]), ("Customers", True)
        )

    def test_the_segment_editor_removes_named_users_and_survives_another_edit(self):
        node, users = self.node, [{"targetingKey": own} for own in ("ada", "grace", "joan")]
        node.run("segment set early")
        node.run("flag create labs")
        node.run("flag on labs --for 'in-segment(early)'")

        def save(meanwhile=None, **fields):
            form = [
                [name, fields.get(name, value)]
                for name, value in Forms(console_page(node, "segments/early")).having("base")
            ]
            if meanwhile:
                node.run(meanwhile)
            page = console_page(node, "segments/early", form, "review")
            self.assertEqual("Someone else changed" in page, bool(meanwhile))
            console_page(node, "segments/early", Forms(page).having("reviewed"), "save")
            return served_variants(node, users)["labs"]

        self.assertEqual(save(named="ada, grace"), ["on", "on", "off"])
        self.assertEqual(save("segment set early --description Testers", remove="grace"), ["on", "off", "off"])

    def test_no_page_says_everyone_or_the_same_where_users_differ(self):
        node = self.node
        for prefix in ("", "--environment staging"):
            for line in ("segment set crew", "flag create base --here", "flag on base --for 'in-segment(crew)'"):
                node.run(f"{prefix} {line}")
        node.run("flag create leaf --here")
        node.run("flag set leaf --update --prerequisite base=on")
        node.run("flag on leaf")
        node.run("flag force base --unit ada --variant off")
        node.run("--environment staging segment add crew --unit lee")
        self.assertNotIn("for everyone", console_page(node, "environments"))
        comparison = console_page(node, "flags/base/environments")
        self.assertRegex(comparison, "<ins>.*Override for ada.*its own segments")
        self.assertNotIn("The same", comparison)
        node.run('segment set crew --clause \'targetingKey in ["ada", "kim"]\'')
        node.run("segment add crew --unit ada")
        self.assertIn("2 named, 1 uploaded", console_page(node, "segments/crew"))
        node.run("metric set order --kind count")
        node.run("flag create offer --here")
        node.run("experiment run offer --metric order --name offer")
        node.run("experiment close offer")
        for path in ("flags/offer", "environments"):
            self.assertRegex(console_page(node, path), "(?i)enrollment is closed")
