"""Runs the provider under uWSGI, gevent, uvicorn and Celery. Only the full check installs them and names this file."""

import os
import socket
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import requests
from openfeature import api

from harness import wait_for_value
from sdk.python.node_test import APP, DEADLINE_SECONDS, NodeTest, serve

UWSGI = (
    f"{Path(sys.executable).with_name('uwsgi')} --http-socket fd://FD --processes 4 --threads 2"
    f" --home {sys.prefix} --module {APP} --disable-logging --die-on-term"
)
GEVENT = f"gunicorn --worker-class gevent --preload --workers 2 --no-control-socket --bind fd://FD {APP}"


class Workers(NodeTest):
    def setUp(self) -> None:
        self.directory = Path(self.enterContext(tempfile.TemporaryDirectory()))

    def start(self, flag: str, command: list[str], *descriptors: int) -> subprocess.Popen[bytes]:
        variables = {"FLAG": flag, "PORT": str(self.port), "TOKEN": self.token}
        process = subprocess.Popen(command, cwd=self.directory, env=os.environ | variables, pass_fds=descriptors)
        self.addCleanup(self.enterContext(process).terminate)
        return process

    def variants(self, flag: str, users: list[str]) -> dict[str, str]:
        """What these users get outside the workers. Reading it exposes them, so the tests count their orders."""
        self.connect(in_process=flag.endswith("in-process"))
        return serve(api.get_client(), flag, users)

    def under_server(self, flag: str, line: str, *python: str) -> None:
        self.experiment(flag)
        listener = self.enterContext(socket.create_server(("127.0.0.1", 0)))
        self.start(flag, [*python, *line.replace("FD", str(listener.fileno())).split()], listener.fileno())
        users = [f"{flag}-{number}" for number in range(60)]

        def get_all(query: str = "") -> list[str]:
            url = f"http://127.0.0.1:{listener.getsockname()[1]}"
            with ThreadPoolExecutor(8) as pool:
                answers = pool.map(lambda user: requests.get(f"{url}/{user}{query}", timeout=DEADLINE_SECONDS), users)
            return [answer.text.split(maxsplit=1)[1] for answer in answers]

        answers = get_all("?buy")
        served = self.variants(flag, [*users, f"{flag}-master"])
        self.assertEqual(answers, [f"READY {served[user]}" for user in users])
        self.expect_counts(flag, served)
        self.node.read(f"trip {flag} --reason test")
        wait_for_value(lambda: set(get_all()), {"READY a"})

    def test_remote_evaluation_under_uwsgi(self) -> None:
        self.under_server("uwsgi-remote", f"{UWSGI} --master")

    def test_in_process_under_uwsgi(self) -> None:
        self.under_server("uwsgi-in-process", f"{UWSGI} --master")

    def test_in_process_under_uwsgi_without_a_master(self) -> None:
        self.under_server("alone-in-process", UWSGI)

    def test_remote_evaluation_when_gevent_patches_after_the_fork(self) -> None:
        self.under_server("late-remote", GEVENT, sys.executable, "-m")

    def test_in_process_when_gevent_patches_after_the_fork(self) -> None:
        self.under_server("late-in-process", GEVENT, sys.executable, "-m")

    def test_in_process_when_gevent_patches_first(self) -> None:
        self.under_server("early-in-process", GEVENT, sys.executable, "-m", "gevent.monkey", "--module")

    def test_queued_events_survive_a_patch_in_the_same_process(self) -> None:
        flag = self.experiment("patched")
        script = (
            "from sdk.python import app; import gevent.monkey; gevent.monkey.patch_all();"
            "[app.client.track('orders', app.EvaluationContext(user)) for user in ('ada', 'ben')]"
        )
        served = self.variants(flag, ["ada", "ben", f"{flag}-master"])
        self.assertEqual(self.start(flag, [sys.executable, "-c", script]).wait(DEADLINE_SECONDS), 0)
        self.expect_counts(flag, served)

    def test_uvicorn_loses_no_event_on_sigterm_with_shutdown_in_the_lifespan(self) -> None:
        flag, served = self.experiment("uvicorn"), {}
        listener = self.enterContext(socket.create_server(("127.0.0.1", 0)))
        url, line = (
            f"http://127.0.0.1:{listener.getsockname()[1]}",
            f"-m uvicorn --fd {listener.fileno()} sdk.python.asgi:app",
        )
        for run in range(3):
            server = self.start(flag, [sys.executable, *line.split(), "--log-level", "error"], listener.fileno())
            for user in (f"{flag}-{run}-{number}" for number in range(100)):
                served[user] = requests.get(f"{url}/{user}", timeout=DEADLINE_SECONDS).text
            server.terminate()
            server.wait(DEADLINE_SECONDS)
        self.expect_counts(flag, served)

    def test_celery_children_flush_when_they_are_replaced(self) -> None:
        flag, users = self.experiment("celery"), [f"buyer-{number}" for number in range(10)]
        send = f"from sdk.python import tasks; [tasks.task.delay(user) for user in {users}]"
        self.start("no-such-flag", [sys.executable, "-c", send]).wait(DEADLINE_SECONDS)
        line = (
            "-m celery --app sdk.python.tasks worker --concurrency 2 --max-tasks-per-child 2 --prefetch-multiplier 10"
        )
        self.start(flag, [sys.executable, *line.split()])
        self.expect_counts(flag, self.variants(flag, [*users, f"{flag}-master"]))
