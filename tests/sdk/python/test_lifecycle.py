"""Forked workers, and providers that are shut down and set again."""

import multiprocessing
import os
import signal
import socket
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

import requests
from openfeature import api
from openfeature.evaluation_context import EvaluationContext

from harness import wait_for_value
from sdk.python.node_test import APP, DEADLINE_SECONDS, NodeTest, serve


class Lifecycle(NodeTest):
    def under_gunicorn(self, flag: str) -> None:
        """Each worker is replaced after 10 requests, so the master forks often, and the workers flush at exit."""
        self.experiment(flag)
        listener = self.enterContext(socket.create_server(("127.0.0.1", 0)))
        log = Path(self.enterContext(tempfile.TemporaryDirectory()), "log")
        options = f"--preload --workers 2 --max-requests 10 --no-control-socket --bind fd://{listener.fileno()} {APP}"
        server = subprocess.Popen(
            [sys.executable, "-Bm", "gunicorn", *options.split()],
            env=os.environ | {"FLAG": flag, "PORT": str(self.port), "TOKEN": self.token},
            pass_fds=[listener.fileno()],
            stderr=self.enterContext(log.open("w")),
        )
        self.addCleanup(self.enterContext(server).terminate)
        workers = set()

        def get(path: str) -> list[str]:
            url = f"http://127.0.0.1:{listener.getsockname()[1]}/{path}"
            worker, *answer = requests.get(url, timeout=DEADLINE_SECONDS).text.split()
            workers.add(worker)
            return answer

        served = {user: get(f"{user}?buy")[1] for user in (f"{flag}-{number}" for number in range(30))}
        self.assertEqual(set(served.values()), {"a", "b"})
        served[f"{flag}-master"] = get(f"{flag}-master?master")[1]
        self.expect_counts(flag, served)
        self.node.read(f"trip {flag} --reason test")
        wait_for_value(lambda: {tuple(get(user)) for user in served}, {("READY", "a")})
        server.terminate()
        try:
            server.wait(10)
        except subprocess.TimeoutExpired:
            # A worker that was just forked misses gunicorn's signal. One that hangs at exit ignores this one too.
            for child in Path(f"/proc/{server.pid}/task/{server.pid}/children").read_text().split():
                os.kill(int(child), signal.SIGTERM)
        self.assertEqual(server.wait(DEADLINE_SECONDS), 0)
        self.assertGreater(len(workers), 4)
        self.assertEqual([line for line in log.read_text().splitlines() if "[INFO]" not in line], [])

    def test_remote_evaluation_under_gunicorn(self) -> None:
        self.under_gunicorn("remote")

    def test_in_process_under_gunicorn(self) -> None:
        self.under_gunicorn("in-process")

    def test_a_child_that_is_forked_during_initialize_becomes_ready(self) -> None:
        flag, relay = self.experiment("early-fork"), self.relay("down")
        api.set_provider(self.provider(relay.url, in_process=True))

        def child() -> None:
            wait_for_value(lambda: serve(api.get_client(), flag, ["ada"])["ada"] in "ab", True)

        process = multiprocessing.get_context("fork").Process(target=child)
        process.start()
        relay.mode = "up"
        process.join()
        self.assertEqual(process.exitcode, 0)

    def test_multiprocessing_children_flush_when_they_end(self) -> None:
        flag, (_, client) = self.experiment("children"), self.connect()
        served = serve(client, flag, ["ada", "ben", "cleo"])
        for user in served:
            process = multiprocessing.get_context("fork").Process(
                target=client.track, args=["orders", EvaluationContext(user)]
            )
            process.start()
            process.join()
        self.expect_counts(flag, served)

    def set_again(self, flag: str, **options: Any) -> None:
        self.experiment(flag)
        provider, client = self.provider(**options), api.get_client()
        served: dict[str, str] = {}
        for call in range(3):
            api.shutdown()
            api.set_provider_and_wait(provider)
            users = [f"{flag}-{call}-{user}" for user in range(8)]
            served |= serve(client, flag, users)
            for user in users:
                client.track("orders", EvaluationContext(user))
        self.assertTrue(provider.flush(60))
        self.expect_counts(flag, served)
        self.assertEqual(provider.dropped, 0)
        self.node.read(f"trip {flag} --reason test")
        wait_for_value(lambda: set(serve(client, flag, served).values()), {"a"})

    def test_a_provider_that_is_set_again_reports_and_follows_a_trip(self) -> None:
        self.set_again("again-remote")
        self.set_again("again-in-process", in_process=True)

    def test_shutdown_counts_what_it_could_not_send(self) -> None:
        provider, client = self.connect(self.relay("down").url, timeout=0.1)
        client.track("orders", EvaluationContext("ada"))
        api.shutdown()
        self.assertEqual(provider.dropped, 1)
