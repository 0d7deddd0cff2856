"""The guide to prompts as variants, with its example.

MODEL_URL names a real model's server; otherwise a scripted one answers.
"""

import json
import os
import re
import subprocess
import unittest
from pathlib import Path

from ask.calls import http_server, serve
from harness import wait_for

USERS = 30
# It has the dependencies of the provider.
SDK_PYTHON = "target/shop/bin/python"


def reply(_: str, body: str) -> tuple[int, str]:
    usage = {"total_tokens": json.loads(body)["max_tokens"]}
    return 200, json.dumps({"choices": [{"message": {"content": "Paris"}}], "usage": usage})


class Prompts(unittest.TestCase):
    def test_the_example_reports_every_users_quality_cost_and_latency(self) -> None:
        node, url = self.enterContext(serve()), os.environ.get("MODEL_URL") or self.enterContext(http_server(reply))
        script = "".join(re.findall(r"```sh\n(.*?)```", Path("docs/guides/prompts.md").read_text(), re.DOTALL))
        for line in script.replace("\\\n", "").splitlines():
            node.read(line.removeprefix("featureops "))
        self.assertEqual(set(node.read("flag get assistant")["variants"]), {"plain", "brief", "careful"})
        example = [SDK_PYTHON, "-B", "nodes/sdk/examples/prompts.py", "--model-url", url, "--server", node.url]
        subprocess.run(
            [*example, "--users", str(USERS)], check=True, env={**os.environ, "PYTHONPATH": "nodes/sdk/python"}
        )

        def rows() -> dict[str, list[dict[str, float]]]:
            return {
                own["metric"]["metric"]: own["cells"]
                for own in node.read("experiment status assistant-test")["result"].get("metrics", [])
            }

        wait_for("the users", lambda: sum(int(own.get("users", 0)) for own in rows().get("cost", [])) == USERS)
        for metric in ("helpful", "cost", "latency"):
            self.assertGreater(sum(own.get("mean", 0) for own in rows()[metric]), 0, metric)
        self.assertIn("experiment", node.attempt("flag set assistant --update --put-variant 'brief={}'").stderr)
