"""Starts `worker.py` or its twin for Node.js, and talks to it."""

import json
import re
import subprocess
import sys
from pathlib import Path
from typing import Any

from sdk.python.generated import Json

LANGUAGES = {
    "Python": [sys.executable, str(Path(__file__).with_name("worker.py"))],
    "Node.js": ["node", str(Path(__file__).parents[3] / "target/sdk/typescript/worker.js")],
}
# Those of a worker that talk to a server.
PROVIDERS = ["in process", "remote"]
# A flag and a context.
Case = tuple[str, Json]
# A variant and a reason.
Answer = list[str | None]


class Worker:
    def __init__(self, language: str, url: str, token: str, file: Path) -> None:
        command = [*LANGUAGES[language], url, token, str(file)]
        self._process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    def stop(self) -> None:
        with self._process:
            self._process.kill()

    def ask(self, request: Json) -> Any:
        assert self._process.stdin and self._process.stdout
        print(json.dumps(request), file=self._process.stdin, flush=True)
        return json.loads(self._process.stdout.readline())

    def read(self, provider: str, cases: list[Case]) -> list[Answer]:
        answers: list[Answer] = self.ask({"read": cases, "with": [provider]})[provider]
        return answers

    def resident_megabytes(self) -> float:
        found = re.search(r"VmRSS:\s*(\d+)", Path(f"/proc/{self._process.pid}/status").read_text())
        assert found
        return int(found[1]) / 1_000
