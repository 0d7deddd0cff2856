"""One featureops process on loopback."""

import subprocess
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from http import HTTPStatus
from pathlib import Path
from typing import Literal, Self

from harness.client import Client
from harness.processes import free_address, spawn, temporary_folder
from harness.variables import BINARY
from harness.waiting import wait_for

START_SECONDS = 120
STOP_SECONDS = 60


class Node(Client):
    """A node or a relay. It runs from `start` until `stack` closes, and keeps its address and folder in a restart.

    Each start reads `options`, `settings` and `variables` again, so a test may change them in between.
    """

    process: subprocess.Popen[bytes]
    """Of the latest start."""

    def __init__(
        self,
        stack: ExitStack,
        *options: str,
        settings: Mapping[str, object] | None = None,
        folder: Path | None = None,
        variables: Mapping[str, str] | None = None,
        log: Path | None = None,
        command: Literal["serve", "relay"] = "serve",
    ) -> None:
        """The process runs in `folder`, which is temporary by default, and gets each setting as `--set`.

        It writes everything to `log`, or else only errors to the test's output, unless the test sets `log_filter`.
        """
        super().__init__(free_address(), variables=variables)
        self.stack = stack
        self.options = list(options)
        self.settings = dict(settings or {})
        self.folder = folder or temporary_folder(stack)
        self.log = log
        self.command = command
        self.listen = self.address

    def start(self, *, prefix: Sequence[str] = (), wait: bool = True) -> Self:
        """Starts the process, and by default waits until it is ready. `prefix` is a wrapper such as `prlimit`."""
        options = [*self.options, *(f"--set={name}={value}" for name, value in self.settings.items())]
        if not self.log and not any("log_filter=" in option for option in options):
            options.append("--set=log_filter=error")
        command = [*prefix, BINARY, self.command, "--listen", self.listen, *options]
        self.process = spawn(self.stack, command, self.folder, variables=self.variables, log=self.log)
        if wait:
            self.wait_until_ready()
        return self

    def move_to(self, address: str) -> None:
        """Gives the node another address for its next start, as a new machine would have."""
        self._address = self.listen = address

    def wait_until_ready(self) -> None:
        """Waits until `/readyz` succeeds, and fails at once if the process has ended."""

        def is_ready() -> bool:
            if not self.is_running:
                log = self.log.read_text() if self.log else ""
                raise RuntimeError(f"the server at {self.address} exited with code {self.process.returncode}\n{log}")
            return self.request("/readyz")[0] == HTTPStatus.OK

        wait_for(f"{self.address} to be ready", is_ready, seconds=START_SECONDS, pause=0.05, ignoring=(OSError,))

    @property
    def is_running(self) -> bool:
        return hasattr(self, "process") and self.process.poll() is None

    def kill(self) -> None:
        """Ends the process without warning, as a crash would."""
        if self.is_running:
            self.process.kill()
            self.process.wait()

    def stop(self) -> None:
        """Asks the process to shut down, and waits until it has."""
        self.process.terminate()
        self.process.wait(STOP_SECONDS)
