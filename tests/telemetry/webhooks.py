"""Receives webhooks, verifies them with the Standard Webhooks library, and kills the leader during a retry.

PYTHONPATH=tests python -m telemetry.webhooks
"""

import threading
from collections import defaultdict
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from standardwebhooks import Webhook

from harness import Cluster, wait_for

secrets: dict[str, str] = {}
statuses = {"ops": 503, "chat": 200, "moved": 307}
# By webhook and event id, in order of arrival.
accepted: dict[str, dict[str, Any]] = defaultdict(dict)


class Receiver(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        name, body = self.path.strip("/"), self.rfile.read(int(self.headers["content-length"]))
        event, status = Webhook(secrets[name]).verify(body, dict(self.headers)), statuses[name]
        if status == 200:
            accepted[name][self.headers["webhook-id"]] = event
        self.send_response_only(status)
        self.send_header("location", "/chat")
        self.end_headers()


def main() -> None:
    with ExitStack() as stack:
        server = stack.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Receiver))
        threading.Thread(target=server.serve_forever, daemon=True).start()
        stack.callback(server.shutdown)
        cluster, url = Cluster(stack, size=3), f"http://127.0.0.1:{server.server_port}"
        cluster.run("flag set cart --type boolean --variant on=true --variant off=false --default on --safe off")
        for name, options in (("ops", ""), ("chat", "--slack --event decision"), ("moved", "--flag other")):
            secrets[name] = cluster.read(f"webhook create {name} --url {url}/{name} {options}")["secret"]

        def delivery(name: str) -> Any:
            listed = cluster.read("webhook list")["webhooks"]
            assert all(webhook["url"] == url and "secret" not in webhook for webhook in listed)
            return next(webhook["delivery"] for webhook in listed if webhook["name"].endswith(name))

        alarm = {"environment": "production", "flag": "cart", "source": "monitor", "reason": "<!channel> errors"}
        assert cluster.post("/v1/alarms", alarm)[0] == 200
        wait_for("the incident", lambda: cluster.read("incident list").get("incidents"))
        cluster.run("resume cart --reason fixed")
        cluster.run("webhook ping moved")
        wait_for("a failed attempt", lambda: accepted["chat"] and delivery("ops").get("attempts"))
        cluster.kill_leader()
        statuses["ops"] = 200
        cluster.run("schedule create cart --at +3s --default off", attempts=10)
        wait_for("four deliveries", lambda: int(delivery("ops").get("delivered", 0)) >= 4)
        cluster.run("incident resolve 1 --resolution restarted")
        wait_for("the resolution", lambda: len(accepted["ops"]) >= 5)

        types = [event["type"] for event in accepted["ops"].values()]
        types.remove("incident.opened")  # It may be found in the same scan as the resume.
        assert types == ["decision.trip", "flag.resume", "rollout.stage", "incident.resolved"], types
        (message,) = accepted["chat"].values()
        assert "&lt;!channel&gt; errors" in message["text"], message
        assert delivery("moved")["failed"] == "1" and "307" in delivery("moved")["lastError"]
        cluster.run("experiment run cart --metric purchase")
        cluster.run("experiment stop cart-test")
        wait_for("the experiment's end", lambda: list(accepted["ops"].values())[-1]["type"] == "experiment.stop")
        ended = list(accepted["ops"].values())[-1]["data"]
        assert ended["result"]["reading"] == "EARLY" and ended["summary"].endswith(ended["result"]["headline"]), ended
        cluster.run("webhook delete chat")
        print(cluster.run("webhook list"))


if __name__ == "__main__":
    main()
