"""`export --into` creates the folder that CI applies to several environments, and copies drift back into it."""

import json
import os
import random
import subprocess
import unittest
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import jsonschema
import yaml

from changes.session import SEEDS, start_node
from harness import BINARY
from harness.processes import temporary_folder
from migration import vendors
from migration.moving import MovingTest

SCHEMA = json.loads(Path("docs/reference/flags.schema.json").read_text())
VALIDATOR = jsonschema.validators.validator_for(SCHEMA)(SCHEMA)
WORKFLOW = yaml.safe_load(Path("nodes/deploy/ci/github-flags.yml").read_text())
GENERATORS = [vendors.launchdarkly, vendors.unleash, vendors.growthbook, vendors.flagsmith, vendors.flipt]
# Each export waits for the cluster's clock, so one cluster at a time would leave the cores idle.
CLUSTERS_AT_ONCE = min(3 * len(os.sched_getaffinity(0)), 12)
HANDWRITTEN = """\
# The checkout team's flags.
drift: keep
environments: [staging, production]

flags:
  # Remove after the summer.
  cart:
    owner: checkout  # ask in #checkout
    variants: {'on': true, 'off': false}
    default_variant: 'off'
    safeVariant: 'off'
    rules:
      # Legal has not approved Germany.
      - country = "DE" -> off
      - plan="pro" -> on  # early access
    environments:
      staging: {default_variant: 'on'}  # always on for testers

  # Nobody uses this.
  old-menu:
    variants: {'on': true, 'off': false}
    defaultVariant: 'on'

  search: {variants: {'on': true, 'off': false}, defaultVariant: 'off', safeVariant: 'off'}
"""


class GeneratedClusters(unittest.TestCase):
    def test_an_export_plans_no_change_also_after_drift(self):
        VALIDATOR.check_schema(SCHEMA)
        with ThreadPoolExecutor(CLUSTERS_AT_ONCE) as threads:
            for seed, checked in [(seed, threads.submit(self.check_cluster, seed)) for seed in SEEDS]:
                with self.subTest(seed=seed):
                    checked.result()

    def check_cluster(self, seed):
        """Each has its own node, because a plan copies its node's whole state."""
        with ExitStack() as stack:
            node = start_node(stack)
            rng = random.Random(seed)
            folder = temporary_folder(stack) / "flags"
            environments = [f"staging-{seed}", f"live-{seed}"]
            export, _ = rng.choice(GENERATORS)(rng)
            for environment in environments:
                node.run(f"--environment {environment} flag import -", stdin=json.dumps(export))
                node.run(f"--environment {environment} metric set failed --kind proportion --direction lower")
                for _ in range(rng.randrange(8)):
                    self.edit(node, rng, environment)
            node.run(f"export --into {folder} --environments {','.join(environments)}")
            self.assert_in_sync(node, folder, environments)

            for environment in environments:
                node.run(f"--environment {environment} apply {folder} --prune")
                for _ in range(rng.randrange(1, 6)):
                    self.edit(node, rng, environment)
            node.run(f"export --into {folder}")
            self.assert_in_sync(node, folder, environments)

    def edit(self, node, rng, environment):
        """One change as a person would make it. It may be refused, for example for a flag that others need."""
        listed = node.call("FlagService/ListFlags", parent=f"environments/{environment}", pageSize=1_000)
        flags = [flag["name"].rpartition("/")[2] for flag in listed.get("flags", [])]
        key, name = rng.choice(flags or ["none"]), f"new-{rng.randrange(4)}"
        country = f"""'country = "{rng.choice(["DE", "no", "0123"])}"'"""
        line = rng.choice(
            [
                f"flag create {name} --here",
                f"flag create {name} --here --variant 1=1.0 --variant on=2.5 --description 'Two\nlines: # yes'",
                f"flag on {key} --share {rng.randrange(1, 99)}%",
                f"flag on {key} --for {country}",
                f"flag off {key} --for {country}",
                f"flag off {key}",
                f"flag archive {key}",
                f"flag set {key} --update --owner team-{rng.randrange(3)}",
                f"segment set group-{rng.randrange(2)} --clause {country}",
                f"metric set sale-{rng.randrange(2)} --kind mean --event order-{rng.randrange(3)}",
                f"guardrail set {key} --metric failed:rate",
                f"environment set --description 'Number {rng.randrange(3)}'",
            ]
        )
        node.attempt(f"--environment {environment} {line}")

    def assert_in_sync(self, node, folder, environments):
        document = yaml.load((folder / "flags.yaml").read_text(), yaml.CSafeLoader)
        VALIDATOR.validate(document)
        said = document["flags"]
        for environment in environments:
            ended = node.attempt(f"--environment {environment} plan {folder} --prune --tripped --fail-on-drift -o json")
            self.assertEqual(ended.returncode, 0, (ended.stdout, ended.stderr))
            self.assertEqual([note for note in json.loads(ended.stdout)["notes"] if "lacks" in note], [])
            in_file = {key for key, flag in said.items() if flag.get("environments", {}).get(environment) != "absent"}
            self.assertEqual(in_file, set(node.read(f"--environment {environment} export")["flags"]))


class SharedFolder(MovingTest):
    def test_a_copy_of_drift_never_undoes_a_later_change_but_a_later_edit_of_the_file_applies(self):
        self.client.run("flag create pay --here")
        self.client.run("flag on pay")
        self.client.run("flag off pay")
        folder = self.folder / "flags"
        self.client.run(f"export --into {folder}")
        self.client.run(f"apply {folder}")

        self.client.run("flag on pay")
        self.client.run(f"export --into {folder}")
        self.client.run("flag off pay")
        for _ in range(2):
            self.assertEqual(len(self.client.read(f"apply {folder}")["drift"]), 1)
            self.assertIs(self.values({})["pay"], False)

        self.client.run(f"export --into {folder}")
        self.client.run(f"apply {folder}")
        switched_off = (folder / "flags.yaml").read_text()
        for text, value in [(switched_off.replace("disabled: true", "disabled: false"), True), (switched_off, False)]:
            (folder / "flags.yaml").write_text(text)
            self.client.run(f"apply {folder}")
            self.assertIs(self.values({})["pay"], value)

    def workflow(self, name):
        """Runs a step of the supplied workflow's job `apply`."""
        (step,) = [step for step in WORKFLOW["jobs"]["apply"]["steps"] if step.get("name") == name]
        path = f"{Path(BINARY).parent}:{os.environ['PATH']}"
        variables = os.environ | {"PATH": path, "FEATUREOPS_SERVER": self.node.address}
        command = ["bash", "-ec", step["run"]]
        return subprocess.run(command, cwd=self.folder, env=variables, capture_output=True, check=False).returncode

    def test_the_workflow_finds_drift_and_held_edits_and_an_export_keeps_comments_and_unapplied_edits(self):
        self.environment = "production"
        file = self.folder / "flags/checkout.yaml"
        file.parent.mkdir()
        file.write_text(HANDWRITTEN)
        self.assertEqual((self.workflow("Apply"), self.workflow("Check for drift")), (0, 0))
        self.assertIn("is up to date", self.client.run(f"export --into {file.parent}"))

        self.client.run("""flag off cart --for 'country = "AT"'""")
        for environment in ("staging", "production"):
            self.node.run(f"--environment {environment} flag archive old-menu")
        self.client.run("flag create wishlist --here")
        self.assertEqual(self.workflow("Check for drift"), 1)
        file.write_text(HANDWRITTEN.replace("owner: checkout ", "owner: payments "))
        self.client.run(f"export --into {file.parent}")
        text = file.read_text()
        untouched = [line for line in HANDWRITTEN.splitlines() if "#" in line or "search" in line]
        self.assertEqual(
            [line.strip() for line in untouched if line not in text],
            ["owner: checkout  # ask in #checkout", "# Nobody uses this."],
        )
        flags = yaml.safe_load(text)["flags"]
        self.assertEqual((set(flags), flags["cart"]["owner"]), ({"cart", "search", "wishlist"}, "payments"))
        self.assertEqual(flags["wishlist"]["environments"], {"staging": "absent"})
        self.assertEqual((self.workflow("Apply"), self.workflow("Check for drift")), (0, 0))
        self.assertIs(self.values({"country": "AT", "plan": "pro"})["cart"], False)

        self.client.run("rollout start search --by-time")
        file.write_text(text.replace("search: {", """search: {rules: ['country = "DE" -> off'], """))
        self.assertEqual(self.workflow("Apply"), 1)
        self.client.run(f"export --into {file.parent}")
        self.assertIn("search: {rules: [", file.read_text())
