"""Runs the Go and Java examples against a node. It needs both toolchains, so only the full check names this file."""

import subprocess
from pathlib import Path

from node_process import free_port

from harness import ENVIRONMENT, NodeTest, eventually

FOLDER = Path(__file__).parents[1] / "examples"
COMMANDS = (["go", "run", "main.go"], ["java", "Events.java"])


class Examples(NodeTest):
    def run_example(self, command: list[str], users: list[str]) -> subprocess.CompletedProcess[str]:
        """The first address is dead, and the second loses the node's answers, so every event is sent twice."""
        urls = [f"http://127.0.0.1:{free_port()}", self.relay("unanswered").url, self.url]
        variables = ENVIRONMENT | {"FLAG_NODES": ",".join(urls), "FEATUREOPS_TOKEN": self.token}
        return subprocess.run(
            [*command, *users], cwd=FOLDER, env=variables, capture_output=True, text=True, check=False
        )

    def test_events_count_once_and_a_missing_metric_is_an_error(self) -> None:
        for command in COMMANDS:
            self.assertIn("UNKNOWN_METRIC", self.run_example(command, ["ada"]).stderr)

        self.cli("metric set purchase --kind mean")
        self.cli("flag set checkout --type boolean --variant on=true --variant off=false --default off --safe off")
        arms = "--arm off --arm on --established on --policy fixed"
        self.cli(f"experiment create checkout --flag checkout {arms} --primary-metric purchase")
        self.cli("experiment start checkout")
        users = [f'user"{number}\\' for number in range(30)]
        go, java = (self.run_example(command, users) for command in COMMANDS)
        self.assertEqual((go.returncode, go.stderr, java.returncode, java.stderr), (0, "", 0, ""))
        counts = [go.stdout.split().count(value) for value in ("false", "true")]
        self.assertTrue(all(counts) and sum(counts) == len(users), go.stdout)

        def counted() -> list[tuple[int, float]]:
            arms = self.cli("experiment status checkout")["arms"]
            return [(int(arm.get("units", 0)), round(arm["metrics"][0].get("total", 0), 2)) for arm in arms]

        eventually(counted, [(count, round(count * 2 * 19.9, 2)) for count in counts])
