"""What the tests of imports and the flags file share."""

import json
import tempfile
import unittest
from contextlib import ExitStack
from pathlib import Path

from changes.session import start_node


class MovingTest(unittest.TestCase):
    """Its tests share a node, and each has an environment of its own."""

    @classmethod
    def setUpClass(cls):
        cls.node = start_node(cls.enterClassContext(ExitStack()))

    def setUp(self):
        self.environment = self._testMethodName.replace("_", "-")[5:60].strip("-")
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory()))

    @property
    def client(self):
        """Runs commands in the test's environment."""
        return self.node.in_environment(self.environment)

    def file(self, content):
        path = self.folder / "flags"
        path.write_text(content if isinstance(content, str) else json.dumps(content))
        return path

    def values(self, fields):
        request = {"environment": self.environment, "context": fields, "noExposure": True}
        return {
            own["flag"]: own.get("value")
            for own in self.node.call("EvaluationService/EvaluateAll", request).get("evaluations", [])
        }

    def started(self, answers):
        """Flipt's SDK needs a server, for which the node stands in."""
        if hasattr(answers, "start"):
            answers.start(f"http://{self.node.address}")
            self.addCleanup(answers.client.close)
        return answers

    def holders(self, flag, count=300):
        return {number for number in range(count) if self.values({"targetingKey": f"user-{number}"}).get(flag) is True}
