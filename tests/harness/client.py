"""Runs the featureops command line and sends HTTP requests. `Node` and `Cluster` have all of these methods."""

import json
import os
import shlex
import ssl
import subprocess
import time
import urllib.error
import urllib.request
import uuid
from collections.abc import Mapping
from datetime import UTC, datetime
from http import HTTPStatus
from pathlib import Path
from typing import Any

from harness import suggestions
from harness.trying import try_suggestions
from harness.variables import BINARY
from harness.waiting import wait_for

RETRY_SECONDS = 0.5
WRITE_ATTEMPTS = 6
UNREACHABLE_EXIT_CODES = (6, 7)
Headers = Mapping[str, str] | None


class CommandError(RuntimeError):
    """A command ended with another exit code than the test expected."""


class CallError(AssertionError):
    """A request that had to succeed was answered with an error."""


class Client:
    """A caller of the server at `address`. Without an address, it runs the commands that need no server.

    Commands and API calls carry the token of `who`, who is `user` by default, as soon as `tokens` has any.
    The methods that take a path send only the token that they are given.
    """

    read_attempts = 1
    """How often `read` tries its command."""
    command_seconds: float | None = None
    """The time limit of a command. The runner limits the whole test in any case."""
    request_seconds: float = 60
    """How long an HTTP request may wait for the next byte."""
    confirms = False
    """Whether its API calls confirm destructive writes. It suits a test that sends random ones."""

    def __init__(
        self,
        address: str = "",
        *,
        environment: str = "",
        variables: Mapping[str, str] | None = None,
        cwd: Path | None = None,
        ca_cert: Path | None = None,
    ) -> None:
        """Commands run in `cwd`, with `variables` in place of the inherited ones. `ca_cert` turns on TLS."""
        self._address = address
        self.environment = environment
        self.variables = variables
        self.cwd = cwd
        self.ca_cert = ca_cert
        self.tokens: dict[str, str] = {}
        """Secrets by the name of their token."""
        self.user = "root"

    @property
    def address(self) -> str:
        return self._address

    @property
    def url(self) -> str:
        return f"{'https' if self.ca_cert else 'http'}://{self.address}"

    def secret(self, who: str = "") -> str:
        return self.tokens[who or self.user] if self.tokens else ""

    def create_token(self, name: str, options: str) -> str:
        """Creates a token and returns its secret. Afterwards `name` is a valid `who`."""
        self.tokens[name] = self.read(f"token create {name} {options}")["secret"]
        return self.tokens[name]

    def in_environment(self, environment: str) -> "Client":
        """A client with the same tokens, whose commands apply to `environment`."""
        client = Client(
            self.address, environment=environment, variables=self.variables, cwd=self.cwd, ca_cert=self.ca_cert
        )
        client.tokens = self.tokens
        client.user = self.user
        return client

    def attempt(self, line: str, who: str = "", *, stdin: str = "") -> subprocess.CompletedProcess[str]:
        """Runs `featureops LINE`, whatever its exit code. A line that starts with `--server` goes to that server.

        Every command passes through here, so this also checks the commands that its output suggests.
        """
        ended = self.execute(shlex.split(line), who, stdin=stdin)
        for output in (ended.stdout, ended.stderr):
            suggestions.collect(output, line)

        # A suggestion does not repeat the options that chose another server or environment.
        is_redirected = "--server" in line or "--environment" in line
        if self.address and not is_redirected and ended.returncode not in UNREACHABLE_EXIT_CODES:
            for output in (ended.stdout, ended.stderr):
                try_suggestions(output, line, lambda arguments: self.execute(arguments, who))
        return ended

    def execute(self, arguments: list[str], who: str = "", *, stdin: str = "") -> subprocess.CompletedProcess[str]:
        """Runs a command without checking its suggestions. Tests use `attempt` instead."""
        command = [BINARY]
        names_server = bool(arguments) and arguments[0].startswith("--server")
        if self.address and not names_server:
            command += ["--server", self.url]
        if self.ca_cert:
            command += ["--ca-cert", str(self.ca_cert)]
        if self.environment:
            command += ["--environment", self.environment]
        variables = dict(os.environ if self.variables is None else self.variables)
        if secret := self.secret(who):
            variables["FEATUREOPS_TOKEN"] = secret

        return subprocess.run(
            [*command, *arguments],
            input=stdin,
            capture_output=True,
            text=True,
            cwd=self.cwd,
            env=variables,
            timeout=self.command_seconds,
            check=False,
        )

    def run(
        self, line: str, who: str = "", *, stdin: str = "", code: int = 0, attempts: int = 1, with_stderr: bool = False
    ) -> str:
        """Runs a command that must exit with `code` within so many attempts, and returns its standard output."""
        for attempt in range(attempts):
            if attempt:
                time.sleep(RETRY_SECONDS)
            ended = self.attempt(line, who, stdin=stdin)
            if ended.returncode == code:
                return ended.stdout + ended.stderr if with_stderr else ended.stdout
        raise CommandError(f"featureops {line[:500]}: exit code {ended.returncode}: {ended.stdout}{ended.stderr}")

    def read(self, line: str, who: str = "", *, stdin: str = "", code: int = 0) -> Any:
        """Runs a command with `-o json`, and returns the parsed output, or `None` if it prints nothing."""
        output = self.run(f"-o json {line}", who, stdin=stdin, code=code, attempts=self.read_attempts)
        return json.loads(output or "null")

    def refused(self, line: str, who: str = "", *, stdin: str = "") -> str:
        """Runs a command that must fail, and returns its error message."""
        ended = self.attempt(line, who, stdin=stdin)
        if ended.returncode == 0:
            raise CommandError(f"featureops {line[:500]} did not fail: {ended.stdout}")
        return ended.stderr

    def open(self, path: str, body: object = None, token: str = "", headers: Headers = None) -> Any:
        """Returns the open response, whatever its status. It posts `body`, as JSON unless it is bytes or absent."""
        sent = {"content-type": "application/json", **(headers or {})}
        if self.confirms:
            sent["featureops-confirm"] = "yes"
        if token:
            sent["authorization"] = f"Bearer {token}"
        data = body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
        request = urllib.request.Request(self.url + path, data, sent)
        tls = ssl.create_default_context(cafile=self.ca_cert) if self.ca_cert else None
        try:
            return urllib.request.urlopen(request, timeout=self.request_seconds, context=tls)
        except urllib.error.HTTPError as error:
            return error

    def request(self, path: str, body: object = None, token: str = "", headers: Headers = None) -> tuple[int, str]:
        """Returns the status and the text of the response."""
        with self.open(path, body, token, headers) as response:
            return response.status, response.read().decode()

    def get(self, path: str, token: str = "") -> str:
        """Returns the text of a page that must exist."""
        status, text = self.request(path, token=token)
        if status != HTTPStatus.OK:
            raise CallError(f"{path}: HTTP {status}: {text}")
        return text

    def post(self, path: str, body: object, headers: Headers = None, token: str = "") -> tuple[int, Any]:
        """Sends JSON, and returns the status and the JSON of the response."""
        status, text = self.request(path, body, token, headers)
        return status, json.loads(text or "{}")

    def fetch(self, path: str, body: object, token: str = "") -> Any:
        """Sends JSON that must be accepted, and returns the JSON of the response."""
        status, text = self.request(path, body, token)
        if status != HTTPStatus.OK:
            raise CallError(f"{path}: HTTP {status}: {text}")
        return json.loads(text or "{}")

    def try_call(self, method: str, body: Mapping[str, Any], who: str = "") -> tuple[int, Any]:
        """Calls a method such as `FlagService/GetFlag`, and returns the status and the response or the error."""
        return self.post(f"/featureops.v1.{method}", body, token=self.secret(who))

    def call(self, method: str, body: Mapping[str, Any] | None = None, who: str = "", /, **fields: Any) -> Any:
        """Calls a method that must succeed, and returns the response. The request is `body` with `fields` added."""
        return self.fetch(f"/featureops.v1.{method}", {**(body or {}), **fields}, self.secret(who))

    def write(self, method: str, /, **fields: Any) -> Any:
        """Makes a large write as a client must: it repeats the request under one id while the outcome is unknown."""
        request = {**fields, "requestId": str(uuid.uuid4())}
        for _ in range(WRITE_ATTEMPTS):
            status, response = self.try_call(method, request)
            if response.get("reason") != "UNKNOWN_OUTCOME":
                break
        if status != HTTPStatus.OK:
            raise AssertionError(f"{method} failed with {status}: {response}")
        return response

    def wait_for_tick(self) -> None:
        """Waits until cluster time, which advances in ticks, is later than all that has happened so far."""
        now = datetime.now(UTC)
        wait_for("a tick", lambda: datetime.fromisoformat(self.read("clock status")["clusterTime"]) > now)
