"""What the console shows of requests, reviews, statuses and environments."""


from session import Forms, NodeTest, soon

USERS = [{"targetingKey": f"user-{n}"} for n in range(3)]


class Pages(NodeTest):
    def test_a_request_shows_on_its_experiment_with_its_plan_and_its_outcome_on_the_flag(self):
        node = self.node
        node.ok("flag create cart")
        node.ok("metric set order --kind count")
        node.ok("experiment create e --flag cart --arm off --arm on --primary-metric order")
        node.ok("change policy --require-approval")
        node.ok("change submit --id start --reason Launch -- experiment start e --autonomy A5")
        self.assertRegex(node.page("experiments/e"), "Awaiting approval: <a [^>]*changes/start")
        self.assertRegex(node.page("changes/start"), r"(?s)Can reach by itself.*100% on.*Primary metric.*order")
        node.ok("--principal human:ben change reject start --comment 'Not before Monday'")
        for path in ("", "flags/cart/history"):
            self.assertIn("Not before Monday", node.page(path))

    def send(self, path, action, **fields):
        form = Forms(self.node.page(path)).having(next(iter(fields)))
        return self.node.page(path, [[name, fields.get(name, value)] for name, value in form], action)

    def test_a_renamed_variant_keeps_its_users_and_a_duplicate_is_off(self):
        node, users = self.node, [{"targetingKey": f"user-{n}", "plan": "ab"[n % 2]} for n in range(200)]
        node.ok("flag create size --variant small=1 --variant large=2 --variant huge=3")
        for shares in ("small=50%,large=10%,huge=40%", "small=30%,large=45%,huge=25%"):
            rules = f"--rule 'a: plan = \"a\" -> sticky {shares}' --rule 'always -> split large=50%,huge=50%'"
            node.ok(f"flag set size --update {rules}")
        before = node.variants(users)["size"]
        self.assertIn("Another variant", self.send("flags/size/settings", "rename", old_name="large", new_name="huge"))
        for old, new in (("large", "wide"), ("small", "a")):
            self.send("flags/size/settings", "rename", old_name=old, new_name=new)
        self.assertEqual(
            node.variants(users)["size"], [{"large": "wide", "small": "a"}.get(own, own) for own in before]
        )
        self.send("flags/size/settings", "duplicate", new_key="copy")
        self.assertEqual((set(node.variants(users)["copy"]), len(node.flag("copy")["rules"])), ({"a"}, 2))
        self.assertIn("already exists", self.send("flags/copy/settings", "duplicate", new_key="size"))

    def test_a_scheduled_change_gets_another_time(self):
        node, time = self.node, soon(7_200)
        node.ok("flag create sale")
        node.ok("change submit --id launch --reason x --at +1h -- flag on sale")
        self.send("changes/launch", "move", new_time=time.removesuffix("Z"))
        self.assertEqual([own["time"] for own in node.json("schedule list")["schedules"]], [time])

    def test_the_tab_off_lists_flags_that_serve_off(self):
        for line in ("create unreleased", "create released", "on released"):
            self.node.ok(f"flag {line}")
        page = self.node.page("flags?filter=5")
        self.assertEqual(("flags/unreleased" in page, "flags/released" in page), (True, False))

    def test_a_copy_offers_the_segments_that_differ(self):
        node, path = self.node, "environments/copy?from=staging&flag=cart"
        for place, user in (("staging", "user-1"), ("production", "user-2")):
            node.ok(f"--environment {place} segment set staff")
            node.ok(f"--environment {place} segment add staff --unit {user}")
        node.ok("--environment staging flag create cart --here")
        node.ok("--environment staging flag on cart --for 'in-segment(staff)'")
        self.assertIn("flags/cart", node.page("environments"))
        self.assertRegex(node.page(path), "(?s)Copy its segments too.*staff has other users")
        node.page("environments/copy", Forms(node.page(f"{path}&replace_segments=on")).having("from"), "save")
        self.assertEqual(node.variants(USERS)["cart"], ["off", "on", "off"])

    def test_a_review_names_only_the_values_that_move(self):
        node = self.node
        node.ok("flag create cart --variant a --variant b --variant c")
        node.ok("""flag set cart --update --rule 'eu: country in ["DE","FR"] -> b'""")
        for rule, moved in (
            ('["DE"] -> b', {'If country is "FR"': "a"}),
            ('["DE","FR","NL"] -> b', {'If country is "NL"': "b"}),
            ('["NL","DE"] -> c', {'If country is "FR"': "a", 'If country is "DE"': "c", 'If country is "NL"': "c"}),
        ):
            line = f"change submit --dry-run --reason Try -- flag set cart --update --rule 'eu: country in {rule}'"
            rows = node.json(line)["review"]["audiences"]
            changed = [own for own in rows if own["before"] != own["after"]]
            self.assertEqual({own["audience"]: min(own["after"]) for own in changed}, moved)

    def test_a_release_that_drops_the_rules_of_a_flag_that_is_off_is_reviewed_first(self):
        node = self.node
        for line in ("create cart", """on cart --for 'plan = "pro"'""", "off cart"):
            node.ok(f"flag {line}")
        self.assertIn("removes 1 rule that it kept", node.page("flags/cart/release?to=share&share=10"))
        form = [*Forms(node.page("flags/cart")).having("rollout_stages"), ["rollout_by_time", "on"]]
        page = node.page("flags/cart", form, "rollout-start")
        self.assertIn("removes 1 rule that it kept", page)
        self.assertTrue(node.flag("cart")["disabled"])
        node.page("flags/cart", Forms(page).having("reviewed"), "save")
        self.assertEqual(node.json("rollout status cart")["basisPoints"], 100)

    def test_saving_a_rule_leaves_a_flag_off_that_was_turned_off_meanwhile(self):
        node = self.node
        for line in ("create cart", """on cart --for 'plan = "pro"'"""):
            node.ok(f"flag {line}")
        form = [*Forms(node.page("flags/cart")).having("base"), ["rule.0.name", "Customers"]]
        node.ok("flag off cart")
        node.page("flags/cart", Forms(node.page("flags/cart", form, "review")).having("reviewed"), "save")
        self.assertEqual((node.flag("cart")["rules"][0]["name"], node.flag("cart")["disabled"]), ("Customers", True))

    def test_the_segment_editor_removes_named_users_and_survives_another_edit(self):
        node, users = self.node, [{"targetingKey": own} for own in ("ada", "grace", "joan")]
        node.ok("segment set early")
        node.ok("flag create labs")
        node.ok("flag on labs --for 'in-segment(early)'")

        def save(meanwhile=None, **fields):
            form = [
                [name, fields.get(name, value)] for name, value in Forms(node.page("segments/early")).having("base")
            ]
            if meanwhile:
                node.ok(meanwhile)
            page = node.page("segments/early", form, "review")
            self.assertEqual("Someone else changed" in page, bool(meanwhile))
            node.page("segments/early", Forms(page).having("reviewed"), "save")
            return node.variants(users)["labs"]

        self.assertEqual(save(named="ada, grace"), ["on", "on", "off"])
        self.assertEqual(save("segment set early --description Testers", remove="grace"), ["on", "off", "off"])

    def test_no_page_says_everyone_or_the_same_where_users_differ(self):
        node = self.node
        for prefix in ("", "--environment staging"):
            for line in ("segment set crew", "flag create base --here", "flag on base --for 'in-segment(crew)'"):
                node.ok(f"{prefix} {line}")
        node.ok("flag create leaf --here")
        node.ok("flag set leaf --update --prerequisite base=on")
        node.ok("flag on leaf")
        node.ok("flag force base --unit ada --variant off")
        self.assertNotIn("for everyone", node.page("environments"))
        self.assertRegex(node.page("flags/base/environments"), "The same rules as.*overrides differ.*its own segments")
        node.ok("segment set crew --clause 'targetingKey in [\"ada\", \"kim\"]'")
        node.ok("segment add crew --unit ada")
        self.assertIn("2 named, 1 uploaded", node.page("segments/crew"))
        node.ok("metric set order --kind count")
        node.ok("flag create offer --here")
        node.ok("experiment run offer --metric order --name offer")
        node.ok("experiment close offer")
        for path in ("flags/offer", "environments"):
            self.assertRegex(node.page(path), "(?i)enrollment is closed")
