"""Rolls out a bad, a good and an overloading change of the shop, whose two services export to different nodes."""

import argparse
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from harness import free_address
from shop.deployment import Deployment, deploy
from shop.guardrails import start_prometheus
from shop.traffic import Traffic

GOOD, BAD, OVERLOADING = "show-stock", "delivery-date", "reserve-stock"
# Counts the failures of the last seconds. It is 0 while the shop has not called the warehouse.
QUERY = 'warehouse:max=20,query=sum(increase(shop_warehouse_calls_total{code="503"}[6s])) or vector(0)'
TIMEOUT_SECONDS = 600


@contextmanager
def services(deployment: Deployment, **more: str) -> Iterator[None]:
    address, shared = free_address(), {"OTEL_BSP_SCHEDULE_DELAY": "200"}
    settings = {
        "OTEL_SERVICE_NAME": "warehouse",
        "OTEL_EXPORTER_OTLP_ENDPOINT": deployment.cluster.nodes[2].url,
        "OTEL_EXPORTER_OTLP_PROTOCOL": "http/protobuf",
    }
    deployment.start_service("warehouse", "warehouse.py", address, settings | shared | more)
    with deployment.open_shop(SHOP_WAREHOUSE_URL=f"http://{address}", **shared):
        yield
    deployment.kill_service("warehouse")


def visit_until(traffic: Traffic, what: str, done: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not done():
        assert time.monotonic() < deadline, f"waited for {what}"
        traffic.run_day(len(traffic.visitors), {"coffee": 40})


def check(deployment: Deployment) -> None:
    def state(flag: str) -> str:
        return str(deployment.cluster.read(f"rollout status {flag}")["state"])

    deployment.cluster.run("telemetry configure --period 2s")
    for flag in (GOOD, BAD, OVERLOADING, "free-shipping", "address-check", "sign-in-first"):
        deployment.cluster.run(f"flag create {flag}")
    traffic = Traffic(deployment.shop, seed=1, concurrency=1)
    with services(deployment):
        visit_until(traffic, "traces", lambda: "server_spans" in deployment.cluster.run("guardrail defaults"))
        prometheus = free_address()
        start_prometheus(deployment, prometheus)
        deployment.cluster.run(f"guardrail prometheus http://{prometheus}")
        deployment.cluster.run(f"guardrail defaults --metric '{QUERY}'")
        for flag, expected in ((BAD, "ROLLED_BACK"), (GOOD, "COMPLETED")):
            print(deployment.cluster.run(f"rollout start {flag}"))
            visit_until(traffic, f"the end of {flag}", lambda own=flag: state(own) != "RUNNING")  # type: ignore[misc]
            print(deployment.cluster.run(f"rollout status {flag}"))
            assert state(flag) == expected, deployment.cluster.run("decision list")
        deployment.cluster.run(f"rollout start {OVERLOADING}")

        def status() -> str:
            return deployment.cluster.run(f"rollout status {OVERLOADING}")

        visit_until(traffic, "a suspect", lambda: "is running" not in (own := status()) and "is stepped" not in own)
        print(status())
        assert "is a suspect" in status(), deployment.cluster.run("decision list")
        deployment.cluster.run(f"rollout cancel {OVERLOADING}")
    (incident,) = deployment.cluster.read(f"incident list --flag {BAD}")["incidents"]
    print(incident["summary"])
    assert incident["flag"] == BAD and "100% of GET /delivery/<item> failed" in incident["summary"]
    assert "KeyError" in incident["summary"] and incident["traceIds"]

    decisions = deployment.cluster.read("decision list")
    deployment.restart_on(1)
    with services(deployment, WAREHOUSE_IS_DOWN="1"):
        end = time.monotonic() + 60
        visit_until(traffic, "the outage", lambda: time.monotonic() > end)
    errors = deployment.cluster.read(f"telemetry show --flag {GOOD} --metric server_spans.error")["series"]
    assert errors[0]["mean"] > 0.1, errors
    assert deployment.cluster.read("decision list") == decisions and "trip" not in deployment.cluster.read(
        f"flag get {GOOD}"
    )
    print("the outage on the next day led to no decision")


def main() -> None:
    argparse.ArgumentParser(description=__doc__).parse_args()
    with deploy(2, balanced=False) as deployment:
        check(deployment)


if __name__ == "__main__":
    main()
