"""The review is what happens: for generated flags and operations, from every entry point, at once and at a set time."""

import math
import random
import re
import shlex
from collections import Counter

from changes.session import (
    HERE,
    SEEDS,
    Forms,
    NodeTest,
    console_page,
    get_flag,
    new_change,
    review_form,
    served_variants,
    soon,
)
from harness import wait_for

USERS = [
    {"targetingKey": f"{country}-{plan}-{n}", "account": f"{country}-{plan}-{n // 2}", "country": country, "plan": plan}
    for country in ("DE", "FR", "US")
    for plan in ("pro", "free")
    for n in range(50)
]
AUDIENCES = [("country", "DE"), ("country", "FR"), ("plan", "pro")]
STEPS = 12


def clause(audience):
    return f'{audience[0]} = "{audience[1]}"' if audience else "always"


def rules(rng, variants):
    """Options for up to four rules."""
    options = []
    for audience in [*rng.sample(AUDIENCES, rng.randint(0, 3)), *[None] * rng.randint(0, 1)]:
        order, cuts = rng.sample(variants, len(variants)), sorted(rng.choices(range(0, 101, 10), k=len(variants) - 1))
        weights = ",".join(f"{name}={b - a}%" for name, a, b in zip(order, [0, *cuts], [*cuts, 100], strict=True))
        serve = rng.choice([order[0], f"split {weights}", f"sticky {weights}", f"sticky {weights} by account"])
        options.append(f"--rule {shlex.quote(f'r{len(options)}: {clause(audience)} -> {serve}')}")
    return " ".join(options)


def is_in(user, audience):
    """Reads an audience's description literally."""

    def holds(conditions):
        found = [re.fullmatch(r'(\w+) is (not )?"(\w+)"', own) for own in conditions.split(" and ")]
        return all((user[own[1]] == own[3]) != bool(own[2]) for own in found)

    conditions, _, exceptions = audience.removeprefix("If ").partition(", except if ")
    return holds(conditions) and not any(holds(own) for own in exceptions.split(", or if ") if own)


class Agreement(NodeTest):
    def fits(self, got, shares):
        counts = Counter(variant or "" for variant in got)
        # Two users share an account.
        slack = {name: 4.5 * math.sqrt(2 * share * (1 - share) / len(got)) + 1e-9 for name, share in shares.items()}
        return all(
            abs(counts[name] / len(got) - shares.get(name, 0)) <= slack.get(name, 0) for name in {*counts, *shares}
        )

    def assert_as_reviewed(self, review, before, after, is_small):
        audiences = review.get("audiences", [])
        if not audiences:
            return self.assertTrue(before == after or not is_small, "users moved, although the review shows no change")
        cells = {}
        for at, user in enumerate(USERS):
            rows = [row for row in audiences if row["audience"].startswith("If ") and is_in(user, row["audience"])]
            rows = rows or [row for row in audiences if row["audience"].startswith("Everyone")]
            self.assertEqual(len(rows), 1, (user, audiences))
            cells.setdefault((audiences.index(rows[0]), user["country"], user["plan"]), []).append(at)
        for (place, *cell), members in cells.items():
            row = audiences[place]
            for side, variants in (("before", before), ("after", after)):
                got = [variants[at] for at in members]
                self.assertTrue(self.fits(got, row[side]), (side, cell, Counter(got), row))
            if is_small and row["before"] == row["after"]:
                self.assertEqual([before[at] for at in members], [after[at] for at in members], cell)
        changes = [row["before"] != row["after"] for row in audiences]
        self.assertEqual(changes, sorted(changes, reverse=True))
        return None

    def by_api(self, rng, key, time):
        audience = rng.choice([None, *AUDIENCES])
        conditions = [{"attribute": audience[0], "operator": "EQUALS", "values": [audience[1]]}] if audience else []
        share = {"conditions": conditions, "variant": "on", "basisPoints": rng.choice([500, 3000, 7000, 10_000])}
        edit = rng.choice(
            [{"turnOn": share}, {"turnOn": share}, {"turnOff": {"conditions": conditions}}, {"restore": True}]
        )
        request = new_change(self.node, {"editFlag": {"name": f"{HERE}/flags/{key}", **edit}}, applyTime=time)
        review = self.node.call("ChangeService/SubmitChange", {**request, "validateOnly": True})["review"]

        def submit():
            path = "/featureops.v1.ChangeService/SubmitChange"
            status, answer = self.node.post(path, request, {"featureops-confirm": "yes"})
            self.assertEqual(status, 200, answer)

        return review, submit, True

    def by_command(self, rng, key, time):
        audience, at = rng.choice([None, *AUDIENCES]), f"--at {time}" * bool(time)
        who = f"--for {shlex.quote(clause(audience))}" * bool(audience)
        written = f"{rules(rng, self.names)} --default {rng.choice(self.names)}"
        line = rng.choice(
            [
                f"flag on {key} {who} --variant on --share {rng.choice([10, 50, 90, 100])}% {at} DRY",
                f"flag off {key} {who} {at} DRY",
                f"change submit --reason test {at} DRY -- flag set {key} --update {written}",
            ]
        )
        review = self.node.read(line.replace("DRY", "--dry-run"))["review"]
        return review, lambda: self.node.run(line.replace("DRY", "--yes")), line.startswith("flag")

    def by_form(self, rng, key, time):
        path = f"flags/{key}"
        self.assertIsNone(review_form(self.node, path), "a form that is saved unedited changes the flag")
        self.assertIsNone(review_form(self.node, f"{path}/settings"))
        form = Forms(console_page(self.node, path)).having("base")
        ids = [name.removesuffix(".id") for name, _ in form if name.startswith("rule.") and name.endswith(".id")]
        edits = [{"enabled": [] if any(name == "enabled" for name, _ in form) else "on"}]
        edits += [{f"{rule}.name": f"Name {rng.random()}"} for rule in ids]
        for rule in ids:
            share = rng.randint(1, 99)
            shares = {f"{rule}.variant": ["on", "off"], f"{rule}.share": [str(share), str(100 - share)]}
            edits.append({f"{rule}.serve": "split", f"{rule}.sticky": "on", **shares})
        form = review_form(self.node, path, **rng.choice(edits))
        timed = [pair for pair in form if pair[0] != "apply_time"] + [["apply_time", (time or "").removesuffix("Z")]]
        return None, lambda: console_page(self.node, path, timed, "save"), True

    def changes(self, key):
        return self.node.call("ChangeService/ListChanges", {"parent": HERE, "flag": key})["changes"]

    def step(self, rng, key, entry, is_timed):
        node, known = self.node, {own["name"] for own in self.changes(key)}
        before, etag = served_variants(node, USERS)[key], get_flag(node, key)["etag"]
        previewed, apply, is_small = entry(rng, key, soon(5) if is_timed else None)
        self.assertEqual((get_flag(node, key)["etag"], len(self.changes(key))), (etag, len(known)), "a dry run wrote")
        apply()

        def stored():
            (change,) = (own for own in self.changes(key) if own["name"] not in known)
            return change

        wait_for("the change", lambda: stored()["state"] != "SCHEDULED")
        review = stored()["review"]
        self.assertEqual(stored()["state"], "APPLIED", stored())
        if previewed:
            self.assertEqual(
                (previewed.get("diff", ""), previewed.get("audiences", [])), (review["diff"], review["audiences"])
            )
        after = served_variants(node, USERS)[key]
        with self.subTest(diff=review["diff"]):
            self.assert_as_reviewed(review, before, after, is_small)
            shares = [(own["before"].get("on", 0), own["after"].get("on", 0)) for own in review["audiences"]]
            if is_small and entry != self.by_form and all(new >= old for old, new in shares):
                pure = [at for at, user in enumerate(USERS) if user["plan"] == "free" or user["country"] == "US"]
                self.assertEqual([at for at in pure if before[at] == "on" != after[at]], [], "widening took it away")

    def test_users_get_what_the_review_shows(self):
        for seed in SEEDS:
            rng, key = random.Random(seed), f"flag-{seed}"
            self.names = ["off", "on", "third"][: 2 + seed % 2]
            self.node.run(f"flag create {key} " + " ".join(f"--variant {name}" for name in self.names) * (seed % 2))
            self.node.run(f"flag set {key} --update --default off {rules(rng, self.names)}")
            for step in range(STEPS):
                self.step(rng, key, (self.by_api, self.by_command, self.by_form)[step % 3], step % 4 == 3)
            self.node.run(f"flag archive {key} --yes")
