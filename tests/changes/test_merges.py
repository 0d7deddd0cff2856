"""A write changes only what it names: two people's edits both stay, or their conflict is named."""

from changes.session import HERE, Forms, NodeTest, console_page, get_flag, review_form, served_variants, soon
from changes.test_files import FLAG, FilesTest
from harness import wait_for

PRICES = "--type number --variant small=4 --variant large=9 --default small --safe small"
# For each list or map: two edits of different items, and two edits of the same item.
EDITS = {
    "variants": (
        ["--put-variant small=5", "--put-variant large=8"],
        ["--put-variant small=5", "--put-variant small=3"],
    ),
    "tags": (["--add-tag web", "--add-tag app"], None),
    "metadata": (["--put-metadata a=1", "--put-metadata b=2"], ["--put-metadata a=1", "--put-metadata a=2"]),
    "prerequisites": (
        ["--put-prerequisite one=on", "--put-prerequisite two=on"],
        ["--put-prerequisite one=on", "--put-prerequisite one=on,off"],
    ),
    "rules": (
        ["--rule 'seats = 1 -> large'", "--rule 'seats = 2 -> large'"],
        ["--rule 'seats = 1 -> large'", "--rule 'seats = 1 -> small'"],
    ),
}
CONFLICTS = {
    "variants": "the variant small, which has been set to 3",
    "metadata": "the metadata a, which has been set to 2",
    "prerequisites": "the prerequisite one, which has been set to on, off",
    "rules": "the rule for users where seats is 1, which has been set to small",
}


def has_both(flag, field):
    if field == "variants":
        return flag[field] == {"small": 5, "large": 8}
    return len(flag[field]) == 2


def with_fields(form, **edits):
    kept = [pair for pair in form if pair[0] not in edits]
    lists = {name: values if isinstance(values, list) else [values] for name, values in edits.items()}
    return kept + [[name, value] for name, values in lists.items() for value in values]


class MergeTest(NodeTest):
    def schedules(self):
        return self.node.call("ScheduleService/ListSchedules", parent=HERE, showFinished=True)["schedules"]

    def await_schedules(self):
        wait_for("the schedules", lambda: all(schedule["state"] != "PENDING" for schedule in self.schedules()))

    def form(self, path, marker="base"):
        return Forms(console_page(self.node, path)).having(marker)

    def save(self, path, form, **edits):
        """Reviews and saves an editor. Returns the review."""
        page = console_page(self.node, path, with_fields(form, **edits), "review")
        console_page(self.node, path, Forms(page).having("reviewed"), "save")
        return page

    def approve(self, change):
        self.node.run(f"change refresh {change}")
        etag = self.node.read(f"change show {change}")["etag"]
        self.node.run(f"--principal human:ben change approve {change} --etag {etag}")


class DelayedWrites(MergeTest):
    def test_each_list_keeps_both_edits_or_names_their_conflict(self):
        node = self.node
        for key in ("one", "two"):
            node.run(f"flag create {key}")
        doors = {
            "scheduled": "schedule create {key} --at +4s {edit}",
            "timed": "change submit --reason test --at +4s -- flag set {key} --update {edit}",
            "requested": "change submit --id {key} --reason test --request-approval -- flag set {key} --update {edit}",
        }
        cases = [
            (f"{door}-{field}-{is_conflict}", door, field, is_conflict, pairs[is_conflict])
            for door in doors
            for field, pairs in EDITS.items()
            for is_conflict in (0, 1)
            if pairs[is_conflict]
        ]
        colleagues = {}
        for key, door, _, _, (first, second) in cases:
            node.run(f"flag set {key} {PRICES}")
            node.run(doors[door].format(key=key, edit=first))
            colleagues[key] = node.read(f"flag set {key} --update {second}")["etag"]
        self.await_schedules()

        reasons = {schedule["flag"]: schedule["reason"] for schedule in self.schedules()}
        for key, door, field, is_conflict, _ in cases:
            if not is_conflict:
                if door == "requested" and field == "tags":
                    node.run(f"--principal human:ben change approve {key}")
                elif door == "requested":
                    self.approve(key)
                self.assertTrue(has_both(get_flag(node, key), field), get_flag(node, key))
                continue
            reason = node.refused(f"change refresh {key}") if door == "requested" else reasons[key]
            self.assertIn(CONFLICTS[field], reason, key)
            self.assertEqual(get_flag(node, key)["etag"], colleagues[key], key)

    def test_an_override_and_its_end_leave_other_overrides(self):
        node = self.node
        for key in ("later", "limited"):
            node.run(f"flag create {key}")
        node.run("change submit --reason test --at +4s -- flag force later --unit ada --variant on")
        edit = {"name": f"{HERE}/flags/limited", "exception": {"unit": "ada", "variant": "on"}, "endTime": soon(4)}
        change = {"name": f"{HERE}/changes/limited", "operations": [{"editFlag": edit}]}
        node.call("ChangeService/SubmitChange", change=change)
        for key in ("later", "limited"):
            node.run(f"flag force {key} --unit bo --variant on")
        self.await_schedules()
        self.assertEqual(get_flag(node, "later")["forced"], {"ada": "on", "bo": "on"})
        self.assertEqual(get_flag(node, "limited")["forced"], {"bo": "on"})

    def test_steps_follow_each_other_and_the_last_one_restores(self):
        node = self.node
        node.run(f"flag set fee {PRICES}")
        node.run(f"flag set tip {PRICES}")
        first, second = soon(8), soon(9)
        for time, price in [(second, 7), (first, 6)]:
            node.run(f"schedule create fee --at {time} --put-variant small={price}")
        for time, price in [(first, 6), (second, 4)]:
            node.run(f"schedule create tip --at {time} --variant small={price} --variant large=9")
        node.run("flag set tip --update --put-variant large=8")
        self.await_schedules()
        self.assertEqual({schedule["state"] for schedule in self.schedules()}, {"DONE"})
        self.assertEqual(get_flag(node, "fee")["variants"], {"small": 7, "large": 9})
        self.assertEqual(get_flag(node, "tip")["variants"], {"small": 4, "large": 8})

    def test_scheduled_rules_keep_a_later_exclusion(self):
        node = self.node
        node.run("flag create cart")
        node.run("flag on cart --for 'seats = 1'")
        node.run("flag off cart --for 'age = 1'")
        rules = "--rule 'age = 1 -> off' --rule 'seats = 1 -> on' --rule 'seats = 2 -> on'"
        node.run(f"schedule create cart --at +4s {rules}")
        node.run("flag off cart --for 'age = 2'")
        self.await_schedules()
        users = [{"seats": 2, "age": age} for age in (1, 2, 3)]
        self.assertEqual(served_variants(node, users)["cart"], ["off", "off", "on"])

    def test_a_review_warns_of_a_conflict_and_a_moved_change_keeps_other_edits(self):
        node = self.node
        node.run(f"flag set fee {PRICES}")
        node.run("change submit --id up --reason test --at +1h -- flag set fee --update --put-variant small=5")
        review = node.read("change submit --reason test --dry-run -- flag set fee --update --put-variant small=3")
        self.assertIn("will fail: it changes the variant small", str(review["review"]["warnings"]))

        node.run("flag set fee --update --put-variant large=8")
        form = with_fields(self.form("changes/up", "new_time"), new_time=soon(4).removesuffix("Z"))
        console_page(node, "changes/up", form, "move")
        self.await_schedules()
        self.assertEqual(get_flag(node, "fee")["variants"], {"small": 5, "large": 8})

    def test_an_approval_never_replaces_a_later_owner(self):
        node = self.node
        node.run("flag create cart")
        node.run("change submit --id own --reason test --request-approval -- flag set cart --update --owner ada")
        node.run("flag set cart --update --owner bo")
        self.assertIn("must refresh", node.refused("--principal human:ben change approve own"))
        self.assertIn("the owner, which has been set to bo", node.refused("change refresh own"))

    def test_a_wider_rule_or_a_narrower_clause_conflicts_with_another_edit_of_it(self):
        node = self.node
        node.run("flag create cart")
        node.run("flag on cart --for 'seats = 1'")
        node.run("segment set few --clause 'seats in [1, 2, 3]'")
        request = "change submit --reason test --request-approval --id"
        node.run(f"{request} rule -- flag set cart --update --rule 'seats in [1, 2] -> on'")
        node.run(f"{request} clause -- segment set few --clause 'seats in [1, 2, 3] and plan = 1'")
        node.run("flag off cart --for 'seats = 1'")
        node.run("segment set few --clause 'seats in [1, 2]'")
        self.assertIn("what that rule serves has been changed", node.refused("change refresh rule"))
        self.assertIn("the clause seats", node.refused("change refresh clause"))

    def test_a_refreshed_segment_changes_only_what_was_requested(self):
        node = self.node
        node.run("segment set big --clause 'seats > 9'")
        request = "change submit --reason test --request-approval --id"
        node.run(f"{request} label -- segment set big --description Large")
        node.run(f"{request} wider -- segment set big --add-clause 'plan = 3'")
        node.run(f"{request} other -- segment set big --clause 'seats > 5'")
        node.run("segment set big --clause 'seats > 20'")
        self.approve("label")
        self.approve("wider")
        self.assertIn("the clause seats", node.refused("change refresh other"))
        self.assertEqual(node.read("export")["segments"]["big"]["clauses"], ["seats > 20", "plan = 3"])
        self.assertEqual(node.read("segment get big")["description"], "Large")


class Editors(MergeTest):
    def test_an_open_form_keeps_what_others_save_meanwhile(self):
        node = self.node
        node.run(f"flag set fee {PRICES} --tag old")
        settings = self.form("flags/fee/settings")
        targeting = self.form("flags/fee")
        node.run("flag set fee --update --put-variant large=8 --add-tag app --owner ada --rule 'seats = 1 -> large'")
        node.run("flag force fee --unit bo --variant large")
        self.assertIn("other edits stay", self.save("flags/fee/settings", settings, value=["9", "5"], tags="old, web"))
        self.save("flags/fee", targeting, default="large")
        flag = get_flag(node, "fee")
        self.assertEqual(
            (flag["variants"], flag["tags"], flag["owner"], flag["defaultVariant"], len(flag["rules"]), flag["forced"]),
            ({"small": 5, "large": 8}, ["old", "app", "web"], "ada", "large", 1, {"bo": "large"}),
        )
        page = console_page(node, "flags/fee/settings", with_fields(settings, value=["7", "4"]), "review")
        self.assertIn("the variant large, which has been set to 8", page)

    def test_two_people_each_name_a_user_of_a_segment(self):
        self.node.run("segment set early")
        forms = [self.form("segments/early") for _ in range(2)]
        for form, user in zip(forms, ("ada", "bo"), strict=True):
            self.save("segments/early", form, named=user)
        self.assertIn(["named", "ada\nbo"], self.form("segments/early"))

    def test_two_people_each_add_a_sampled_attribute(self):
        forms = [self.form("settings/history", "attributes") for _ in range(2)]
        before = self.node.read("impact sample")["attributes"]
        for form, name in zip(forms, ("seats", "zone"), strict=True):
            edited = with_fields(form, attributes=", ".join([*before, name]))
            console_page(self.node, "settings/history", edited, "sample")
        self.assertEqual(self.node.read("impact sample")["attributes"], [*before, "seats", "zone"])

    def test_two_people_each_set_a_level_of_autonomy(self):
        self.node.run("flag create cart")
        forms = [self.form("flags/cart/settings", "growth") for _ in range(2)]
        for form, level in zip(forms, ("growth", "protection"), strict=True):
            console_page(self.node, "flags/cart/settings", with_fields(form, **{level: "1"}), "autonomy")
        saved = dict(self.form("flags/cart/settings", "growth"))
        self.assertEqual((saved["growth"], saved["protection"]), ("1", "1"))

    def test_a_form_that_is_saved_without_an_edit_changes_nothing(self):
        node = self.node
        node.run("flag create fee --variant low=1.0 --variant high=2.0")
        node.run("flag set fee --update --put-variant low=0.125 --owner ' ada ' --description 'Two\r\nlines '")
        node.run("flag create text --variant a='x\r\ny' --variant b=z")
        for key in ("fee", "text"):
            self.assertIsNone(review_form(node, f"flags/{key}/settings"), key)

        definitions = {
            "assumed": "--kind proportion",
            "valued": "--kind proportion --value total --direction higher",
            "tail": "--quantile 0.12345678 --direction lower",
        }
        for key, definition in definitions.items():
            before = node.read(f"metric set {key} {definition}")
            page = console_page(node, f"metrics/{key}", self.form(f"metrics/{key}", "direction"), "save")
            self.assertIn("Metric saved", page)
            self.assertEqual(node.read(f"metric get {key}") | {"etag": ""}, before | {"etag": ""})


class Commands(MergeTest):
    def test_a_metric_names_what_it_resets_or_changes_one_field(self):
        node = self.node
        definition = "metric set wait --kind mean --direction lower --window 2d"
        before = node.read(definition)
        self.assertEqual(node.attempt(definition).stderr, "")
        after = node.read("metric set wait --update --event page")
        self.assertEqual(after, before | {"event": "page", "etag": after["etag"]})
        self.assertEqual(node.read("metric set wait --window 3d")["kind"], "MEAN")
        warning = node.attempt("metric set wait --event view").stderr
        for reset in ("kind (was mean)", "direction (was lower", "window (was 3d", "--update"):
            self.assertIn(reset, warning)

    def test_a_replacement_names_what_it_removes(self):
        node = self.node
        node.run(f"flag set fee {PRICES} --tag web --owner ada")
        node.run("flag force fee --unit bo --variant large")
        node.run("segment set big --clause 'seats > 9'")
        node.run("environment set --metadata shop=1")
        node.run("guardrail set fee --metric errors:limit=9%,hold-only")
        node.run(f"--environment staging flag set fee {PRICES}")
        node.run("telemetry configure --segments plan")
        node.run("flag create cart")
        node.run("metric set buy --kind proportion")
        node.run("experiment create try --flag cart --arm off --arm on --primary-metric buy --dimension plan")
        for line, named in [
            ("environment promote --from staging --to production --dry-run", "owner, tags of fee"),
            ("flag set fee --update --tag app", "removes the tag web"),
            (f"flag set fee {PRICES}", "resets its owner; its tags; its overrides"),
            ("telemetry configure --segments tier --dry-run", "removes plan"),
            ("experiment edit try --dimension tier --dry-run", "removes plan"),
            ("segment set big --clause 'plan = 1'", "removes the clause seats > 9"),
            ("environment set --metadata zone=2", "removes the metadata shop"),
            ("guardrail set fee --metric errors:limit=7% --dry-run", "errors:limit=9%,telemetry,hold-only"),
        ]:
            self.assertIn(named, node.run(line, with_stderr=True), line)

        self.assertEqual(node.read("environment set --put-metadata shop=1")["metadata"], {"shop": 1, "zone": 2})
        self.assertEqual(node.read("experiment edit try --add --dimension tier")["dimensions"], ["plan", "tier"])
        self.assertEqual(node.read("telemetry configure --add --segments tier")["segmentAttributes"], ["plan", "tier"])
        (rule,) = node.read("guardrail set fee --update --metric errors:limit=7%")["rules"]
        self.assertEqual((rule["limitBasisPoints"], rule["holdOnly"]), (700, True))

    def test_new_rules_keep_the_audience_of_an_experiment(self):
        node = self.node
        node.run("flag create cart")
        node.run("experiment run cart --metric buy --for 'seats = 1'")
        node.run("flag set cart --update --rule 'age = 1 -> on'")
        node.run("schedule create cart --at +2s --rule 'age = 2 -> on'")
        self.await_schedules()
        outsiders = [{"targetingKey": f"u{number}", "seats": 2} for number in range(30)]
        self.assertEqual(served_variants(node, [{"age": 2}, *outsiders])["cart"], ["on"] + ["off"] * 30)


class Files(FilesTest):
    def test_a_file_and_a_person_edit_different_items_again_and_again(self):
        node = self.node
        flag = {"variants": {"small": 4, "large": 9}, "defaultVariant": "small"}
        segment = {"clauses": ["seats = 1"]}
        self.apply(self.kept({"fee": flag}, segments={"big": segment}))
        node.run("flag set fee --update --put-variant large=8 --add-tag app --rule 'age = 1 -> large'")
        node.run("segment set big --add-clause 'age = 1'")
        for price in (5, 6):
            flag |= {"variants": {"small": price, "large": 9}, "tags": [f"v{price}"], "rules": ["seats = 1 -> large"]}
            path = self.kept({"fee": flag}, segments={"big": {"clauses": [f"seats = {price}"]}})
            self.assertEqual([self.apply(path)["state"] for _ in range(2)], ["applied", "unchanged"])
            live = get_flag(node, "fee")
            self.assertEqual(
                (live["variants"], live["tags"], len(live["rules"])),
                ({"small": price, "large": 8}, ["app", f"v{price}"], 2),
            )
            self.assertEqual(node.read("export")["segments"]["big"]["clauses"], ["age = 1", f"seats = {price}"])

        path = self.kept({"fee": flag | {"variants": {"small": 6, "large": 7}}})
        self.assertIn("the variant large, which has been set to 8", self.apply(path, code=5)["conflicts"][0])

    def test_an_export_keeps_both_edits_and_never_writes_its_copy_back(self):
        node = self.node
        self.apply(self.kept({"fee": {"variants": {"small": 4, "large": 9}}}))
        node.run("flag set fee --update --put-variant large=8")
        (self.folder / "flags.json").unlink()
        path = self.write("flags.yaml", "drift: keep\nflags:\n  fee:\n    variants: {small: 5, large: 9}\n")
        node.run(f"export --into {self.folder}")
        self.assertRegex(path.read_text(), "large: 8")
        node.run("flag set fee --update --put-variant large=9")
        self.apply(self.folder)
        self.assertEqual(get_flag(node, "fee")["variants"], {"small": 5, "large": 9})

    def test_a_list_gets_the_additions_and_removals_of_both_sides(self):
        node, users = self.node, ["ann", "bo", "cy", "di", "ed"]
        flags = {"labs": FLAG | {"rules": ["in-segment(early) -> on"]}}
        path = self.kept(flags, segments={"early": {"list": "early.txt"}})

        def members_after(listed):
            self.write("early.txt", "\n".join(listed))
            self.apply(path)
            variants = served_variants(node, [{"targetingKey": user} for user in users])["labs"]
            return [user for user, variant in zip(users, variants, strict=True) if variant == "on"]

        members_after(["ann", "bo"])
        node.run("segment add early --unit di")
        self.assertEqual(members_after(["ann", "bo", "cy"]), ["ann", "bo", "cy", "di"])
        node.run("segment remove early --unit bo")
        self.assertEqual(members_after(["bo", "cy", "ed"]), ["cy", "di", "ed"])
        self.assertEqual(self.apply(path)["state"], "unchanged")
        recorded = node.call("ChangeService/GetAppliedFile", parent=HERE, id="flags")
        self.assertEqual(recorded["entries"]["lists.early"]["users"]["hashes"], [])

    def test_the_first_apply_archives_only_what_was_deleted_from_the_export(self):
        node = self.node
        for key in ("cart", "old", "edited"):
            node.run(f"flag create {key}")
        self.apply(self.write("other/flags.json", {"drift": "keep", "name": "other", "flags": {"theirs": FLAG}}))
        exported = node.read("export --drift keep")
        path = self.write("flags.json", exported | {"flags": {"cart": exported["flags"]["cart"]}})
        node.run("flag create newer")
        node.run("flag on edited")

        (conflict,) = self.apply(path, "apply --prune", code=5)["conflicts"]
        self.assertIn("flags.edited", conflict)
        self.apply(path)
        self.apply(path, "apply --prune --keep")
        self.assertEqual(set(served_variants(node, [{}])), {"cart", "edited", "newer", "theirs"})
