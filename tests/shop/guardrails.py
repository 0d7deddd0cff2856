"""Releases the shop's faulty address check in four ways, watched through OpenTelemetry and then through Prometheus."""

import argparse
import json
import time
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from typing import Any

from harness import free_address
from shop.deployment import HAPROXY, Deployment, deploy, wait_until
from shop.traffic import Traffic

FLAG = "address-check"
PERIOD_SECONDS = 2
BAD_RELEASES = {
    "split": "always -> split on=25%,off=75%",
    "targeted rule": "signedIn = true -> on",
    "switch": "always -> on",
}


class Rollout:
    def __init__(self, deployment: Deployment) -> None:
        self.deployment, self.run = deployment, deployment.cluster.run
        self.traffic, self.day = Traffic(deployment.shop, seed=1), 0

    def visit_until(self, what: str, done: Callable[[], object]) -> None:
        def step() -> object:
            self.day += 1
            self.traffic.run_day(self.day, {"coffee": 60})
            return done()

        wait_until(what, step)

    def visit_for(self, periods: int) -> None:
        end = time.monotonic() + periods * PERIOD_SECONDS
        self.visit_until("the time to pass", lambda: time.monotonic() > end)

    def flag(self) -> Any:
        return self.deployment.cluster.read(f"flag get {FLAG}")

    def incident(self) -> Any:
        """The open incident whose rollback was applied."""
        incidents = self.deployment.cluster.read("incident list").get("incidents", [])
        done = {"action": "GUARD_ACTION_ROLLBACK", "status": "applied"}.items()
        stopped = (one for one in incidents if any(done <= action.items() for action in one.get("actions", [])))
        return next((one for one in stopped if one["state"] == "OPEN"), None)

    def release(self, name: str, rule: str) -> None:
        """A switch is compared with the 30 periods before it, so those must be free of the last release's failures."""
        self.visit_for(32 if name == "switch" else 2)
        self.run(f"flag set {FLAG} --update --rule '{rule}'")
        start = time.monotonic()
        self.visit_until(f"the rollback of the {name}", self.incident)
        incident = self.incident()
        print(f"{name}, after {(time.monotonic() - start) / PERIOD_SECONDS:.1f} periods: {incident['summary']}")
        assert incident["flag"] == FLAG and self.flag().get("trip")
        self.run(f"incident resolve {incident['name']} --resolution reverted")
        self.run(f"flag set {FLAG} --update --rule 'always -> off'")
        self.run(f"resume {FLAG} --reason reverted")

    def ramp_without(self, collector: str) -> None:
        """The variant `plain` is harmless, so only the collector's end can hold its ramp."""
        start, end = ((datetime.now(UTC) + timedelta(hours=hours)).isoformat(timespec="seconds") for hours in (0, 1))
        rule = f'always -> ramp plain from 40% at "{start}" to 100% at "{end}" else off'
        self.run(f"flag set {FLAG} --update --rule '{rule}'")
        self.visit_for(8)

        def is_held() -> bool:
            return bool((self.flag()["rules"][0]["ramp"].get("clock") or {}).get("stopTime"))

        assert not is_held()
        self.deployment.kill_service(collector)
        self.visit_until("the hold", is_held)
        wait_until("the state", lambda: "no data" in self.run("guardrail list"))
        print(f"without the {collector}: {self.deployment.cluster.read('decision list')['decisions'][0]['reason']}")


def start_collector(deployment: Deployment, address: str) -> None:
    """HAProxy stands in for an OpenTelemetry collector: it forwards OTLP, and can be stopped."""
    config = HAPROXY.format(address=address) + f"  server node {deployment.entry}\n"
    (deployment.folder / "collector.cfg").write_text(config)
    deployment.spawn("collector", ["haproxy", "-db", "-f", "collector.cfg"], {})


def start_prometheus(deployment: Deployment, address: str) -> None:
    config = {
        "global": {"scrape_interval": "1s"},
        "scrape_configs": [{"job_name": "shop", "static_configs": [{"targets": [deployment.shop]}]}],
        "remote_write": [
            {"url": f"http://{deployment.entry}/api/v1/write", "queue_config": {"batch_send_deadline": "200ms"}}
        ],
    }
    (deployment.folder / "prometheus.yml").write_text(json.dumps(config))
    options = f"--config.file=prometheus.yml --storage.tsdb.path=tsdb --web.listen-address={address}"
    deployment.spawn("prometheus", ["prometheus", *options.split()], {})


def check(collector: str) -> None:
    with deploy(1) as deployment:
        deployment.cluster.run(f"telemetry configure --period {PERIOD_SECONDS}s")
        deployment.cluster.run("flag set free-shipping --type boolean --variant on=true --default on")
        variants = "--variant on=true --variant off=false --variant plain=false"
        deployment.cluster.run(f"flag set {FLAG} --type boolean {variants} --default off --safe off")
        address = free_address()
        if collector == "collector":
            start_collector(deployment, address)
            settings = {"OTEL_EXPORTER_OTLP_ENDPOINT": f"http://{address}", "OTEL_BSP_SCHEDULE_DELAY": "500"}
        else:
            start_prometheus(deployment, address)
            settings = {"OTEL_SDK_DISABLED": "true"}
        with deployment.open_shop(OTEL_EXPORTER_OTLP_TIMEOUT="1", **settings):
            rollout = Rollout(deployment)
            rollout.visit_until(
                "telemetry", lambda: ".error" in deployment.cluster.run(f"telemetry show --flag {FLAG}")
            )
            print(deployment.cluster.run(f"guardrail set {FLAG} --suggested"))
            for name, rule in BAD_RELEASES.items():
                rollout.release(name, rule)
            rollout.ramp_without(collector)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", choices=["collector", "prometheus"])
    options = parser.parse_args()
    for collector in [options.only] if options.only else ["collector", "prometheus"]:
        check(collector)


if __name__ == "__main__":
    main()
