"""After an import, a change of a flag's default reaches the same users as that change at the vendor."""

import random

from changes.session import SEEDS
from migration import vendors
from migration.moving import MovingTest


class ChangedDefaults(MovingTest):
    def agrees(self, generate, edit_there, edit_here, is_compared=lambda key: True):
        name = self.environment
        for seed in SEEDS:
            self.environment = f"{name}-{seed}"
            export, _ = generate(random.Random(seed))
            self.client.run(f"flag import {self.file(export)} --strict")
            imported = {flag["name"].rpartition("/")[2]: flag for flag in self.client.read("flag list")["flags"]}
            for key, flag in imported.items():
                if is_compared(key):
                    edit_here(key, flag)

            rng = random.Random(seed)
            _, answers = generate(rng, lambda export, imported=imported: edit_there(export, imported))
            self.started(answers)
            for number in range(120):
                fields = vendors.user(rng, number)
                ours = self.values(fields)
                theirs = {key: value for key, value in answers(fields).items() if is_compared(key)}
                self.assertEqual({key: ours.get(key) for key in theirs}, theirs, (seed, fields))

    def serve_everyone_else(self, flag, variant):
        """A default that the import could not keep as the flag's own is its last rule, which has no conditions."""
        rules = flag.get("rules", [])
        if rules and "conditions" not in rules[-1]:
            rules = [*rules[:-1], {"id": "rest", "variant": variant}]
        elif "prerequisites" in flag:
            rules = [*rules, {"id": "rest", "variant": variant}]
        else:
            flag["defaultVariant"] = variant
        self.node.call("FlagService/SetFlag", {"flag": flag | {"rules": rules}})

    def test_launchdarkly(self):
        def there(export, _):
            for flag in export["flags"].values():
                flag["fallthrough"] = {"variation": 1}

        self.agrees(vendors.launchdarkly, there, lambda _, flag: self.serve_everyone_else(flag, "b"))

    def test_growthbook(self):
        def there(export, imported):
            for key, feature in export["features"].items():
                feature["defaultValue"] = max(imported[key]["variants"])

        def here(key, flag):
            if "defaultVariant" in flag:
                self.client.run(f"flag set {key} --update --default {max(flag['variants'])}")
            else:
                self.serve_everyone_else(flag, max(flag["variants"]))

        self.agrees(vendors.growthbook, there, here)

    def test_flagsmith(self):
        def there(export, _):
            for state in export["feature_states"]:
                state["enabled"] = not state["enabled"]

        def here(key, flag):
            self.client.run(f"flag set {key} --update --default {'on' if flag['defaultVariant'] == 'off' else 'off'}")

        self.agrees(vendors.flagsmith, there, here, lambda key: not key.endswith(".value"))

    def test_flipt(self):
        def there(snapshot, _):
            for flag in snapshot["flags"].values():
                flag["enabled"] = True

        def is_boolean(key):
            return int(key.removeprefix("flag-")) % 2 == 1

        self.agrees(vendors.flipt, there, lambda key, _: self.client.run(f"flag on {key}"), is_boolean)

    def test_unleash(self):
        """Unleash has no default. A flag is released by a strategy for everyone."""

        def there(export, _):
            for feature in export["features"]:
                feature["strategies"].append({"name": "default"})

        def here(key, flag):
            if not flag.get("disabled"):
                self.client.run(f"flag on {key}")

        self.agrees(vendors.unleash, there, here, lambda key: "." not in key)
