"""Guardrails on one node under each kind of release and telemetry. A period of one second stands for a minute.

PYTHONPATH=tests python -m guardrails.evidence [SCENARIO ...]
"""

import json
import random
import sys
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack
from datetime import UTC, datetime
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from harness import Cluster, wait_for

BOOLEAN = "--type boolean --variant on=true --variant off=false --default off --safe off"
SPLIT = "always -> split on=30%,off=70%"
RNG = random.Random(1)
Json = dict[str, Any]


def pairs(labels: dict[str, str]) -> list[Json]:
    return [{"key": key, "value": {"stringValue": value}} for key, value in labels.items()]


def calls(variant: str, count: int, failing: float = 0.01, seconds: float = 0.04, **labels: str) -> list[Json]:
    """One period of a request histogram, without buckets."""
    failed = sum(RNG.random() < failing for _ in range(count))
    labels |= {"feature_flag.f": variant} if variant else {}
    points = [
        {"attributes": pairs({"code": code, **labels}), "count": n, "sum": n * seconds * RNG.uniform(0.97, 1.03)}
        for code, n in (("200", count - failed), ("503", failed))
    ]
    return [{"name": "api_seconds", "histogram": {"aggregationTemporality": 1, "dataPoints": points}}]


def counter(name: str, variant: str, increase: int) -> list[Json]:
    point = {"attributes": pairs({"feature_flag.f": variant}), "asInt": increase}
    return [{"name": name, "sum": {"aggregationTemporality": 1, "isMonotonic": True, "dataPoints": [point]}}]


def requests(variant: str, count: int, failing: float = 0.01, user: str = "") -> list[Json]:
    """Server spans, each with a child that evaluates the flag."""
    spans = []
    for _ in range(count):
        trace, root = RNG.randbytes(16).hex(), RNG.randbytes(8).hex()
        flag = {
            "feature_flag.key": "f",
            "feature_flag.result.variant": variant,
            "feature_flag.context.id": user or root,
        }
        event = {"name": "feature_flag.evaluation", "attributes": pairs(flag)}
        status = {"code": 2 if RNG.random() < failing else 0}
        spans.append({"traceId": trace, "spanId": root, "name": "GET /", "kind": 2, "status": status})
        child = {"traceId": trace, "spanId": RNG.randbytes(8).hex(), "parentSpanId": root, "name": "pick"}
        spans.append(child | {"events": [event]})
    return spans


def stamp(seconds: float) -> str:
    return datetime.fromtimestamp(int(time.time() + seconds), UTC).isoformat()


class Flag:
    """The flag `f` in an environment of its own."""

    def __init__(self, cluster: Cluster, environment: str, guardrail: str) -> None:
        self.client, self.environment, self.sent = cluster.in_environment(environment), environment, 0
        self.client.run(f"flag set f {BOOLEAN}")
        self.client.run(f"guardrail set f --metric '{guardrail}'")

    def serve(self, *rules: str) -> None:
        self.client.run("flag set f --update " + " ".join(f"--rule '{rule}'" for rule in rules))

    def listed(self, kind: str) -> list[Json]:
        answer = self.client.call(f"{kind}Service/List{kind}s", {"parent": f"environments/{self.environment}"})
        return list(reversed(answer.get(f"{kind.lower()}s", [])))

    def status(self) -> Any:
        return self.client.call("GuardrailService/GetGuard", {"name": f"environments/{self.environment}/guards/f"})[
            "status"
        ]

    def rule(self) -> Any:
        return self.client.call("FlagService/GetFlag", {"name": f"environments/{self.environment}/flags/f"})["rules"][0]

    def clock(self) -> Any:
        """The clock of its ramp."""
        return self.rule()["ramp"].get("clock") or {}

    def is_ramp_held(self) -> bool:
        return bool(self.clock().get("stopTime"))

    def rollback(self) -> str:
        """The status of its rollback, or nothing."""
        return next((one["status"] for one in self.listed("Decision") if one["action"] == "TRIP"), "")

    def send(self, items: list[Json], second: int) -> None:
        spans, metrics = ([one for one in items if ("traceId" in one) == kind] for kind in (True, False))
        now = str(second * 10**9)
        for span in spans:
            span |= {"startTimeUnixNano": now, "endTimeUnixNano": now}
        for metric in metrics:
            for point in metric.get("histogram", metric.get("sum"))["dataPoints"]:
                point["timeUnixNano"] = now
        headers = {"featureops-environment": self.environment}
        if spans:
            self.client.post("/v1/traces", {"resourceSpans": [{"scopeSpans": [{"spans": spans}]}]}, headers)
        if metrics:
            self.client.post("/v1/metrics", {"resourceMetrics": [{"scopeMetrics": [{"metrics": metrics}]}]}, headers)

    def keep_up(self, traffic: Callable[[], list[Json]]) -> None:
        """Sends the periods that have begun since the last call."""
        now = int(time.time())
        for second in range(max(self.sent + 1, now - 3) if self.sent else now, now + 1):
            self.send(traffic(), second)
        self.sent = now


def releases(cluster: Cluster, _: ExitStack) -> None:
    """Harm is found on the best evidence, and what only looks like harm is left alone."""
    errors, latency, fixed = "api_seconds.error", "api_seconds:limit=25%", 'plan = "pro" -> on'
    # Rules, guardrail, traffic, and the status of the rollback that must follow.
    cases: dict[str, tuple[list[str], str, Callable[[], list[Json]], str]] = {
        "targeted": ([fixed], errors, lambda: calls("on", 20, 0.9) + calls("off", 300), "APPLIED"),
        "switch": (["always -> on"], errors, lambda: calls("on", 200, 0.7), "APPLIED"),
        "untagged": ([SPLIT], errors, lambda: calls("", 200, 0.15), "PROPOSED"),
        "hidden": (
            [fixed, SPLIT],
            latency,
            lambda: (
                calls("on", 400, seconds=0.005, plan="pro")
                + calls("on", 150, seconds=0.12, plan="free")
                + calls("off", 350, plan="free")
            ),
            "APPLIED",
        ),
        "slow-plan": (
            [fixed, SPLIT],
            latency,
            lambda: (
                calls("on", 200, seconds=0.2, plan="pro")
                + calls("on", 90, plan="free")
                + calls("off", 210, plan="free")
            ),
            "",
        ),
        "child-span": ([SPLIT], "server_spans.error", lambda: requests("on", 9, 0.5) + requests("off", 21), "APPLIED"),
        "bot": (
            [SPLIT],
            "server_spans.error",
            lambda: requests("on", 9, 0) + requests("off", 21, 0) + requests("on", 9, 1, "crawler"),
            "",
        ),
        "new-counter": (
            [SPLIT],
            "panics:lower",
            lambda: counter("panics", "on", 25) + calls("on", 30) + calls("off", 70),
            "APPLIED",
        ),
        "one-route": (
            [SPLIT],
            f"{errors}:where=route=/pay,errors=4xx",
            lambda: (
                calls("on", 30, 0, route="/pay", code="429")
                + calls("off", 70, route="/pay")
                + calls("on", 90, route="/")
            ),
            "APPLIED",
        ),
        "limit": (
            [SPLIT],
            "api_seconds:max=100ms",
            lambda: calls("on", 90, seconds=0.3) + calls("off", 210),
            "APPLIED",
        ),
        "shared-limit": ([SPLIT], f"{errors}:max=5%", lambda: calls("on", 90, 0.3) + calls("off", 210, 0.3), ""),
    }
    flags = {name: Flag(cluster, name, guardrail) for name, (_, guardrail, _, _) in cases.items()}
    traffic: dict[str, Callable[[], list[Json]]] = {}

    def step() -> None:
        for name, own in traffic.items():
            flags[name].keep_up(own)
        time.sleep(0.2)

    flags["switch"].client.run(f"flag set unrelated {BOOLEAN}")
    for name, (rules, _, own, _) in cases.items():
        if name in ("switch", "untagged"):
            for second in range(int(time.time()) - 20, int(time.time())):
                flags[name].send(calls("off" if name == "switch" else "", 200), second)
        flags[name].serve(*rules)
        traffic[name] = own
        step()
    end = time.monotonic() + 15
    for name, (_, _, _, expected) in cases.items():
        flag = flags[name]
        if expected:
            wait_for(f"the incident of {name}", lambda f=flag: f.rollback() and f.listed("Incident"), step)
            assert flag.rollback() == expected and flag.listed("Incident")[0]["flag"] == "f", name
            assert all(cluster.read(f"decision replay {one['name']}")["same"] for one in flag.listed("Decision")), name
        else:
            wait_for("the time to pass", lambda: time.monotonic() > end, step)
            reasons = [one["reason"] for one in flag.listed("Decision") if "has no events" not in one["reason"]]
            assert not reasons, (name, reasons)
    wait_for("an incident without a flag", lambda: flags["shared-limit"].listed("Incident"), step)
    assert "also crossed without flag f" in flags["shared-limit"].listed("Incident")[0]["summary"]
    assert "randomized split" in flags["slow-plan"].client.run("guardrail get f")
    assert "server_spans.duration:limit=20%,min-change=20" in flags["bot"].client.run("guardrail set f")
    assert "Series that carry f" in flags["bot"].client.run("guardrail set f --metric 'http.*'")


def missing_data(cluster: Cluster, stack: ExitStack) -> None:
    """A ramp without data is held, reported everywhere, and goes on with the data. An outage does not advance it."""
    received: list[tuple[str, str]] = []

    class Receiver(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            event = json.loads(self.rfile.read(int(self.headers["content-length"])))
            received.append((event["type"], self.headers["webhook-id"]))
            self.send_response(204)
            self.end_headers()

        def log_message(self, *_: Any) -> None:
            pass

    server = ThreadingHTTPServer(("127.0.0.1", 0), Receiver)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    flag = Flag(cluster, "production", "api_seconds.error")
    flag.client.run(f"webhook create ops --url http://127.0.0.1:{server.server_port}/")
    flag.serve(f'always -> ramp on from 25% at "{stamp(0)}" to 100% at "{stamp(1_000)}" else off')
    wait_for("the hold", lambda: flag.is_ramp_held() and "guardrail.no_data" in dict(received))
    assert dict(received)["guardrail.no_data"].startswith(cluster.read("cluster status")["cluster"])
    assert flag.status()["state"] == "no_data" and "no data" in flag.client.run("guardrail list")
    doctor = cluster.attempt("doctor")
    assert "api_seconds.error cannot be judged" in " ".join(doctor.stdout.split()), doctor.stdout
    assert 'featureops_guarded_flags_blind{state="no_data"} 1' in cluster.get("/metrics")

    def step() -> None:
        flag.keep_up(lambda: calls("on", 60, 0) + calls("off", 170, 0))
        time.sleep(0.2)

    flag.send([one | {"name": f"GET /orders/{n}"} for n, one in enumerate(requests("on", 1_100))], int(time.time()))
    wait_for("the release", lambda: not flag.is_ramp_held() and flag.status()["state"] == "watching", step)
    assert "over_limit" in flag.client.run("guardrail list")

    # Without data the ramp is soon held again, so the node is killed right after data has arrived.
    step()
    wait_for("the ramp to run", lambda: not flag.is_ramp_held(), step)
    delay = int(flag.clock().get("delaySeconds", 0))
    cluster.nodes[1].kill()
    time.sleep(11)
    cluster.nodes[1].start(wait=False)
    cluster.run("flag list", attempts=60)
    wait_for("the ramp to be postponed", lambda: "no guardrail watched it" in flag.client.run("audit list -o json"))
    wait_for("the ramp to go on", lambda: int(flag.clock().get("delaySeconds", 0)) >= delay + 11, step)


def fast_ramp(cluster: Cluster, _: ExitStack) -> None:
    """A fast ramp without data is held before the data counts as missing, and goes on with the data."""
    flag = Flag(cluster, "production", "api_seconds.error")
    flag.serve(f'always -> ramp on from 0% at "{stamp(2)}" to 100% at "{stamp(22)}" else off')
    wait_for("the hold", flag.is_ramp_held)
    inputs = flag.client.call("DecisionService/GetDecision", {"name": flag.listed("Decision")[0]["name"]})["guard"][
        "inputs"
    ]
    assert [one["problem"] for one in inputs["coverage"]] == ["WARMING_UP"], inputs
    wait_for("the alarm", lambda: flag.status()["state"] == "no_data")
    assert flag.is_ramp_held()

    def step() -> None:
        flag.keep_up(lambda: calls("on", 30, 0) + calls("off", 170, 0))
        time.sleep(0.2)

    wait_for("the release", lambda: not flag.is_ramp_held(), step)


def suggestions(cluster: Cluster, _: ExitStack) -> None:
    """Suggested guardrails neither repeat nor loosen the ones that a person set."""
    flag = Flag(cluster, "production", "api_seconds:limit=2%")
    flag.client.run("guardrail set f --metric api_seconds.error:rate")
    flag.serve(SPLIT)

    def step() -> None:
        flag.keep_up(lambda: calls("on", 60, 0) + calls("off", 170, 0))
        time.sleep(0.2)

    def rules() -> Any:
        return flag.client.call("GuardrailService/GetGuard", {"name": "environments/production/guards/f"})["rules"]

    wait_for("readings", lambda: flag.status().get("readings"), step)
    chosen = rules()
    flag.client.run("guardrail set f --suggested")
    assert rules() == chosen
    flag.client.run("guardrail set f --suggested --replace")
    assert len(rules()) == 2 and rules() != chosen


def browsers(cluster: Cluster, _: ExitStack) -> None:
    """Outcomes from a browser's token only propose, unless the guardrail trusts them."""
    cluster.run("metric set crash --kind proportion --direction lower")
    flag = Flag(cluster, "production", "crash")
    flag.serve(SPLIT)
    time.sleep(0.5)
    served = {
        user: cluster.post("/ofrep/v1/evaluate/flags/f", {"context": {"targetingKey": user}})[1]["variant"]
        for user in map(str, range(200))
    }
    cluster.create_token("root", "--role admin")
    headers = {"authorization": "Bearer " + cluster.read("token create page --role browser")["secret"]}

    def step() -> None:
        outcomes = [{"metric": "crash", "unit": user, "value": int(own == "on")} for user, own in served.items()]
        body = {"environment": "production", "batchId": RNG.randbytes(16).hex(), "outcomes": outcomes}
        assert cluster.post("/featureops.v1.TrackingService/ReportActivity", body, headers)[0] == 200
        time.sleep(0.5)

    def statuses() -> list[str]:
        return [one["status"] for one in cluster.read("decision list").get("decisions", [])]

    wait_for("a proposal", statuses, step)
    assert statuses() == ["PROPOSED"]
    cluster.run("guardrail set f --metric crash:trust-browsers")
    wait_for("the rollback", lambda: "APPLIED" in statuses(), step)


def browsers_in_experiments(cluster: Cluster, _: ExitStack) -> None:
    """The same holds for an experiment's per-user guardrails. A service's outcomes trip it as before."""
    admin = cluster.create_token("root", "--role admin")
    cluster.run("metric set sale --kind proportion")
    browser = cluster.read("token create page --role browser")["secret"]
    cases = (("a", browser, "", "PROPOSED"), ("b", browser, ",trust-browsers", "APPLIED"))
    for key, token, option, expected in (*cases, ("c", admin, "", "APPLIED")):
        headers = {"authorization": f"Bearer {token}"}
        cluster.run(f"metric set crash-{key} --kind proportion --direction lower")
        cluster.run(f"flag set {key} {BOOLEAN} --client")
        arms = "--arm off --arm on --established on --policy fixed --primary-metric sale"
        cluster.run(f"experiment create {key} --flag {key} {arms} --guardrail crash-{key}:per-user{option}")
        cluster.run(f"experiment start {key}")
        contexts = [{"context": {"targetingKey": str(user)}} for user in range(600)]
        served = [cluster.post(f"/ofrep/v1/evaluate/flags/{key}", one, headers)[1]["variant"] for one in contexts]
        crashed = [user for user, own in enumerate(served) if RNG.random() < (0.9 if own == "on" else 0.1)]
        outcomes = [{"metric": f"crash-{key}", "unit": str(user)} for user in crashed]
        body = {"environment": "production", "batchId": RNG.randbytes(16).hex(), "outcomes": outcomes}
        assert cluster.post("/featureops.v1.TrackingService/ReportActivity", body, headers)[0] == 200

        def trips(key: str = key) -> list[str]:
            decisions = cluster.read(f"decision list --flag {key}").get("decisions", [])
            return [one["status"] for one in decisions if one["action"] == "TRIP"]

        wait_for(f"a decision on {key}", trips)
        state = cluster.read(f"experiment get {key}")["state"]
        assert (trips(), state) == ([expected], "RUNNING" if expected == "PROPOSED" else "TRIPPED"), key
    (proposal,) = cluster.read("decision list --flag a --status proposed")["decisions"]
    cluster.run(f"decision approve {proposal['name']}")
    assert cluster.read("experiment get a")["state"] == "TRIPPED"


SCENARIOS = {
    scenario.__name__: scenario
    for scenario in (releases, missing_data, fast_ramp, suggestions, browsers, browsers_in_experiments)
}


def main(names: list[str]) -> None:
    for name in names or SCENARIOS:
        with ExitStack() as stack:
            cluster = Cluster(stack)
            cluster.run("telemetry configure --period 1s")
            SCENARIOS[name](cluster, stack)
        print(f"{name}: passed")


if __name__ == "__main__":
    main(sys.argv[1:])
