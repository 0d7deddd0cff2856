"""A file undoes only what it changed: `drift: keep`, in a folder, with approval and two environments."""

import copy
import json
import random
import tempfile
from pathlib import Path

from changes.session import SEEDS, NodeTest, add_people, get_flag, served_variants

ENVIRONMENTS = ("staging", "production")
KEYS = ("cart", "pay", "search")
STEPS = 30
RULES = ['plan = "pro" -> on', 'country = "DE" -> off', "always -> sticky on=30%,off=70%"]
FLAG = {"variants": {"on": True, "off": False}, "defaultVariant": "off", "safeVariant": "off"}


def parts(flag):
    """What the reference compares of a live flag."""
    rules = [{name: own for name, own in rule.items() if name != "id"} for rule in flag.get("rules", [])]
    return {
        "state": flag.get("disabled", False),
        "owner": flag.get("owner", ""),
        "targeting": (flag.get("defaultVariant"), json.dumps(rules, sort_keys=True)),
        "archived": flag.get("archived", False),
    }


def said(entry, environment):
    own = entry | entry.get("environments", {}).get(environment, {})
    targeting = (own["defaultVariant"], tuple(own.get("rules", [])))
    return {"state": own.get("disabled", False), "owner": own.get("owner", ""), "targeting": targeting}


class FilesTest(NodeTest):
    def setUp(self):
        super().setUp()
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory()))

    def write(self, name, content):
        path = self.folder / name
        path.parent.mkdir(exist_ok=True)
        path.write_text(content if isinstance(content, str) else json.dumps(content))
        return path

    def kept(self, flags, **more):
        return self.write("flags.json", {"drift": "keep", "flags": flags, **more})

    def apply(self, path, options="", who="root", code=0):
        ended = self.node.attempt(f"-o json {options} {path}" if options else f"-o json apply {path}", who)
        self.assertEqual(ended.returncode, code, ended.stdout + ended.stderr)
        return json.loads(ended.stdout) if ended.stdout else ended.stderr

    def waiting(self, environment="production"):
        return self.node.read(f"--environment {environment} change list --pending").get("changes", [])


class Agreement(FilesTest):
    def save(self):
        self.write("top.json", {"drift": "keep", "name": self.name, "environments": ENVIRONMENTS})
        for key, entry in self.file.items():
            self.write(f"teams/{key}.json", {"flags": {f"{key}-{self.name}": entry}})

    def live(self, environment):
        return {key: get_flag(self.node, f"{key}-{self.name}", environment) for key in KEYS}

    def approve(self, environment):
        for change in self.waiting(environment):
            self.node.attempt(f"--environment {environment} change approve {change['name'].rsplit('/')[-1]}", "lead")

    def edit_file(self, rng):
        entry = self.file[rng.choice(KEYS)]
        if rng.random() < 0.3:
            entry = entry.setdefault("environments", {}).setdefault(rng.choice(ENVIRONMENTS), {})
        entry |= rng.choice(
            [
                {"owner": f"team-{rng.randrange(99)}"},
                {"disabled": rng.random() < 0.4},
                {"rules": rng.sample(RULES[:2], rng.randrange(3)) + RULES[2:] * rng.randrange(2)},
                {"defaultVariant": rng.choice(["on", "off"])},
            ]
        )
        self.save()

    def edit_live(self, rng, environment):
        key = f"{rng.choice(KEYS)}-{self.name}"
        lines = rng.choice(
            [
                [f"flag off {key}"],
                [f"flag off {key}"],
                [f"flag on {key} --restore"],
                [f"flag on {key} --share {rng.randrange(1, 99)}% --yes"],
                [f"flag set {key} --update --owner person-{rng.randrange(99)}"],
                [f"rollout start {key} --by-time --yes"],
                [f"rollout start {key} --by-time --stages 50%,100% --yes", *[f"rollout advance {key}"] * 2],
                [f"experiment run {key} --metric bought", f"experiment stop {key}-test --ship on"],
                [f"flag archive {key} --yes"] * (rng.random() < 0.3),
            ]
        )
        for line in lines:
            if self.node.attempt(f"--environment {environment} {line}", "dev").returncode != 0 or self.own(environment):
                if not self.own(environment):
                    self.node.attempt(f"--environment {environment} change submit --reason test -- {line}", "dev")
                for change in self.own(environment):
                    name = change["name"].rsplit("/")[-1]
                    self.node.run(f"--environment {environment} change approve {name}", "lead")

    def own(self, environment):
        return [change for change in self.waiting(environment) if change["author"]["id"] == "dev"]

    def check_apply(self, rng, environment):
        before, file = self.live(environment), {key: said(self.file[key], environment) for key in KEYS}
        command = f"-o json --environment {environment} apply {self.folder}"
        ended = self.node.attempt(command, "ci")
        if ended.returncode == 5:
            self.assertEqual((self.live(environment), self.waiting(environment)), (before, []), "a conflict wrote")
            has_changed = self.deferred[environment] or file != self.applied[environment]
            self.assertTrue(has_changed, ("a false conflict", ended.stdout))
            self.seen.add("conflict")
            ended = self.node.attempt(f"{command} --keep", "ci")
        self.assertIn(ended.returncode, (0, 4), ended.stderr)
        self.assertTrue(ended.stdout, ended.stderr)
        report = json.loads(ended.stdout)
        self.assertEqual(ended.returncode, 4 if report["held"] else 0, ended.stderr)
        self.seen |= {report["state"], *["drift"] * bool(report["drift"])}
        self.assertEqual(len(self.waiting(environment)), report["state"] == "waiting")
        if report["state"] == "waiting" and rng.random() < 0.3:
            return
        self.approve(environment)
        self.assertEqual(self.waiting(environment), [])
        for key, flag in self.live(environment).items():
            old, new, base = parts(before[key]), parts(flag), self.applied[environment][key]
            is_held = "rolloutBasisPoints" in before[key] or "allocation" in before[key] or old["archived"]
            context = (environment, key, base, file[key], old, new, report)
            self.assertEqual(new["archived"], old["archived"], context)
            for part, value in file[key].items():
                if value == base[part] and (key, part) not in self.deferred[environment]:
                    self.assertEqual(new[part], old[part], ("the file left it alone", part, *context))
                    continue
                if is_held:
                    self.deferred[environment].add((key, part))
                    continue
                self.deferred[environment].discard((key, part))
                if old[part] == self.agreed[environment][key][part]:
                    got = new[part][0] if part == "targeting" else new[part]
                    self.assertEqual(got, value[0] if part == "targeting" else value, ("not applied", part, *context))
                    self.agreed[environment][key][part] = new[part]
                else:
                    self.agreed[environment][key][part] = None
            self.applied[environment][key] = file[key]

    def test_apply_changes_nothing_that_the_file_left_alone(self):
        add_people(self.node, ci="edit", dev="edit operate", lead="approve")
        self.seen = set()
        for seed in SEEDS:
            rng, self.name = random.Random(seed), f"s{seed}"
            self.file = {key: copy.deepcopy(FLAG) for key in KEYS}
            self.save()
            for environment in ENVIRONMENTS:
                self.node.run(f"--environment {environment} apply {self.folder}", "ci")
                self.approve(environment)
            self.node.run("change policy --require-approval")
            self.applied = {own: {key: said(FLAG, own) for key in KEYS} for own in ENVIRONMENTS}
            self.agreed = {own: {key: parts(flag) for key, flag in self.live(own).items()} for own in ENVIRONMENTS}
            self.deferred = {own: set() for own in ENVIRONMENTS}
            for _ in range(STEPS):
                environment = rng.choice(ENVIRONMENTS)
                if rng.random() < 0.5:
                    self.edit_live(rng, environment)
                if rng.random() < 0.6:
                    self.edit_file(rng)
                self.check_apply(rng, environment)
            for change in self.waiting():
                self.node.run(f"change cancel {change['name'].rsplit('/')[-1]}")
        self.assertLessEqual({"applied", "waiting", "drift", "conflict"}, self.seen)

    def test_a_split_keeps_its_users_wherever_the_file_moves_it(self):
        plans = ("free", "pro", "team")
        users = [{"targetingKey": f"u{number}", "plan": plans[number % 3]} for number in range(60)]
        for seed in SEEDS:
            rng, key, shares, before = random.Random(seed), f"moving-{seed}", dict.fromkeys(plans, 5), set()
            for step in range(10):
                shares[rng.choice(plans)] += rng.randrange(10)
                rules = [f'plan = "{plan}" -> sticky on={own}%,off={100 - own}%' for plan, own in shares.items()]
                rules += [f'email = "qa{own}@example.com" -> on' for own in range(rng.randrange(3))]
                rng.shuffle(rules)
                path = self.kept({key: FLAG | {"rules": rules}}, name=key)
                self.apply(path)
                self.assertEqual(self.apply(path)["state"], "unchanged", (seed, step))
                holders = {at for at, own in enumerate(served_variants(self.node, users)[key]) if own == "on"}
                self.assertLessEqual(before, holders, (seed, step, rules))
                before = holders


class Files(FilesTest):
    def test_the_percentages_of_an_export_with_buckets_can_be_edited(self):
        users = [{"targetingKey": f"u{number}"} for number in range(100)]
        self.node.run("flag create tabs")
        # A split that starts with `off` and is listed the other way round later has buckets of its own.
        for shares in ("off=80%,on=20%", "on=40%,off=60%"):
            self.node.run(f"flag set tabs --update --rule 'all: always -> sticky {shares}'")
        before = served_variants(self.node, users)["tabs"]
        text = self.node.run("export --drift keep")
        self.assertIn("buckets", text)
        self.apply(self.write("flags.yaml", text.replace("on=40%,off=60%", "on=70%,off=30%")))
        moves = set(zip(before, served_variants(self.node, users)["tabs"], strict=True))
        self.assertEqual(moves, {("on", "on"), ("off", "on"), ("off", "off")})

    def test_a_field_that_a_file_cannot_set_names_its_command(self):
        flags = {"bills": FLAG | {"team": "money"}}
        self.assertIn("team assign", self.apply(self.kept(flags), code=2))
        plain = self.node.attempt(f"apply {self.write('plain.json', {'flags': flags})}")
        self.assertEqual((plain.returncode, "team assign" in plain.stderr), (0, True))

    def test_errors_name_the_file_line_and_flag_and_need_no_server(self):
        head = "flags:\n  limit:\n    variants: {low: 1, high: 9}\n"
        for text, expected in [
            (head + "    defaultVariant: lo\n", "a.yaml:4: flags.limit: "),
            (head + "    rules:\n      - 'x = 1 -> hi'\n", "a.yaml:4: flags.limit: "),
            (head + "    environments: {prod: {}}\n", "a.yaml:4: flags.limit: the environment prod"),
            (
                "environments: [production, qa]\n" + head + "    environments:\n      qa:\n        safeVariant: x\n",
                "a.yaml:7: flags.limit: in qa",
            ),
        ]:
            self.write("a.yaml", text)
            self.assertIn(expected, self.node.refused(f"flag lint --definitions {self.folder}"))
        self.write("a.yaml", head + "    prerequisites: [{flag: gone, variants: ['on']}]\n")
        self.assertIn("a.yaml:2: flags.limit: ", self.node.refused(f"apply {self.folder}"))
        self.write("a.yaml", head)
        self.assertIn("no environment prodution", self.node.refused(f"--environment prodution apply {self.folder}"))
        self.write("b.yml", head)
        self.assertRegex(self.node.refused(f"plan {self.folder}"), "b.yml:2: flags.limit: is also at .*a.yaml:2")

    def test_every_command_reads_the_rules_or_refuses_the_file(self):
        self.write("vip.txt", "kim\n")
        rules = ['tier = "gold" -> on', "in-segment(vip) -> on"]
        path = self.write(
            "f.yaml", {"flags": {"tips": FLAG | {"rules": rules}}, "segments": {"vip": {"list": "vip.txt"}}}
        )
        for context, right in [({"tier": "gold"}, "on"), ({"targetingKey": "kim"}, "on"), ({}, "off")]:
            for variant in ("on", "off"):
                cases = self.write("cases.txt", [{"flag": "tips", "context": context, "variant": variant}])
                ended = self.node.attempt(f"flag test --file {cases} --definitions {path}")
                self.assertEqual(ended.returncode, variant != right, ended.stdout + ended.stderr)
        self.assertIn("featureops apply", self.node.refused(f"flag import {path}"))
        other = f"flag test --file {cases} --definitions {path} --select staging"
        self.assertIn("use --environment staging", self.node.refused(other))
        self.write("f.yaml", {"flags": {"tips": FLAG | {"rules": rules}}, "segments": {"vip": {"hasList": True}}})
        self.assertIn("list of the segment vip", self.node.refused(f"flag test --file {cases} --definitions {path}"))

    def test_a_dotted_column_is_a_nested_attribute(self):
        path = self.write("f.yaml", {"flags": {"tips": FLAG | {"rules": ["shop.size > 5 -> on"]}}})
        cases = self.write("cases.csv", "flag,shop.size,variant\ntips,9,on\ntips,2,off\n")
        self.assertIn("2 passed", self.node.run(f"flag test --file {cases} --definitions {path}"))
