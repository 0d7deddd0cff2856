"""Runs the three programs that hold the providers, and collects what they read."""

import json
import subprocess
import sys
import threading
from collections.abc import Iterable
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from delivery.reference import CODE_DEFAULT, KNOWN_USER, Client, Context
from delivery.servers import Servers


@dataclass(frozen=True)
class Read:
    flag: str
    context: Context
    time: float
    """When the application got the value, in Unix seconds."""
    value: str
    is_stale: bool
    """By the provider's status, the reason STALE or the metadata `featureopsStale`."""
    error: str | None


class Clients:
    def __init__(self, stack: ExitStack, compiled: str, site_port: int, pause: float) -> None:
        """Each client waits `pause` seconds between its reads."""
        self.round, self.pause = -1, pause
        self.plan: list[tuple[str, Context]] = []
        self.reads: dict[str, list[Read]] = {}
        self.lock = threading.Lock()
        self.programs = []
        python = [sys.executable, "-B", str(Path(__file__).with_name("python_providers.py"))]
        browser = ["node", f"{compiled}/browser.js", str(site_port)]
        for command in (python, ["node", f"{compiled}/node-providers.js"], browser):
            program = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
            assert program.stdin and program.stdout
            # Each ends with its input, so that the browser is closed.
            stack.callback(program.wait, 60)
            stack.callback(program.stdin.close)
            self.programs.append(program.stdin)
            threading.Thread(target=self.collect, args=[program.stdout], daemon=True).start()

    def begin(self, servers: Servers, clients: list[Client], plan: list[tuple[str, Context]]) -> None:
        """Sets new providers, so that each starts on its first address, and has all of them read in a loop."""
        with self.lock:
            self.round, self.plan = self.round + 1, plan
            self.reads = {str(client): [] for client in clients}
        described = [
            {
                "name": str(client),
                "kind": client.kind,
                "urls": [servers.url(server, client.prefix) for server in client.servers],
                "token": servers.browser_token if client.kind.startswith("page") else servers.token,
                "isKept": client.route == "the whole run" and self.round > 0,
            }
            for client in clients
        ]
        job = {"round": self.round, "clients": described, "reads": plan, "user": KNOWN_USER, "fallback": CODE_DEFAULT}
        for program in self.programs:
            print(json.dumps(job | {"pause": self.pause}), file=program, flush=True)

    def of(self, client: Client) -> list[Read]:
        with self.lock:
            return list(self.reads[str(client)])

    def collect(self, lines: Iterable[str]) -> None:
        for line in lines:
            number, name, index, *outcome = json.loads(line)
            with self.lock:
                if number == self.round:
                    flag, context = self.plan[index]
                    self.reads[name].append(Read(flag, KNOWN_USER if name.startswith("page") else context, *outcome))
