"""The supplied GitHub workflow posts a plan of any size."""

import os
import subprocess
from pathlib import Path

import yaml

from harness import BINARY
from migration.moving import MovingTest

PLAN_JOB = yaml.safe_load(Path("nodes/deploy/ci/github-flags.yml").read_text())["jobs"]["plan"]
GITHUB_MAX_CHARACTERS = 65_536


class PlanComment(MovingTest):
    def plan(self, flag_count):
        """The comment and the job's log for that many new flags."""
        flag = {"variants": {"on": True, "off": False}, "defaultVariant": "off", "description": "Größe " * 20}
        flags = {f"basket-{number:03}": dict(flag, variants=dict(flag["variants"])) for number in range(flag_count)}
        (self.folder / "flags").mkdir(exist_ok=True)
        (self.folder / "flags/new.yaml").write_text(yaml.safe_dump({"drift": "keep", "flags": flags}))

        (step,) = [step for step in PLAN_JOB["steps"] if step.get("name") == "Plan"]
        path = f"{Path(BINARY).parent}:{os.environ['PATH']}"
        variables = os.environ | PLAN_JOB["env"] | {"PATH": path, "FEATUREOPS_SERVER": self.node.address}
        log = subprocess.check_output(["bash", "-ec", step["run"]], cwd=self.folder, env=variables, text=True)
        return (self.folder / "comment.md").read_text(), log

    def test_a_long_plan_is_cut_with_a_notice_and_the_log_has_all_of_it(self):
        for environment in ("staging", "production"):
            self.node.run(f"--environment {environment} flag create older --here")

        comment, _ = self.plan(2)
        self.assertIn("basket-001", comment)
        self.assertNotIn("is cut", comment)

        comment, log = self.plan(150)
        self.assertLess(len(comment), GITHUB_MAX_CHARACTERS)
        self.assertEqual(comment.count("This plan is cut"), 2)
        self.assertNotIn("basket-149", comment)
        self.assertIn("basket-149", log)
