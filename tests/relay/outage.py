"""Programs run experiments on a node, and through a relay while three nodes stop and the relay is killed.

Usage: python -m relay.outage SECONDS NAME=COMMAND... Each command takes the input that `examples/go/main.go` describes.
"""

import os
import shlex
import subprocess
import sys
import time
from collections import Counter

import duckdb

from harness import Cluster, Node, wait_for
from relay.deployment import empty_cluster, evaluate_flag, received_count, relay_metric, start_cluster, start_relay

ROUNDS = 20
NEW_USERS = 10
# A node takes a request's travel time for a difference between clocks, and moves its events by that many seconds.
MAX_DELAY = 10
# The flags beside the experiment: a finished release, and a partial one.
RELEASES = {"launched": "", "partial": "--share 30%"}


class Program:
    def __init__(self, cluster: Cluster, server: Node, name: str, command: str) -> None:
        self.name, self.flag, self.event = name, f"checkout-{name}", f"purchase-{name}"
        variables = os.environ | {"FEATUREOPS_SERVER": server.url, "FEATUREOPS_TOKEN": cluster.tokens["shop"]}
        pipe = subprocess.PIPE
        self.process = subprocess.Popen(shlex.split(command), env=variables, stdin=pipe, stdout=pipe, text=True)
        cluster.stack.enter_context(self.process)
        cluster.stack.callback(self.process.kill)
        self.current_answers = 0
        self.users: list[str] = []
        self.values: dict[tuple[str, str], bool] = {}
        # An event's value is its number, which finds it in the history.
        self.buyers: list[str] = []
        self.earliest: list[float] = []
        self.latest: list[float] = []

    def send(self, line: str) -> None:
        print(line, file=self.process.stdin, flush=True)

    def visit(self, user: str, stale: bool) -> None:
        assert self.process.stdout
        for flag in (self.flag, *RELEASES):
            self.send(f"read {flag} {user}")
            answer = dict(word.split("=") for word in self.process.stdout.readline().split())
            # On a loaded machine, a relay can also be stale for a moment while the cluster runs.
            assert answer["reason"] != "ERROR" and (answer["stale"] == "true" or not stale), (self.name, flag, answer)
            self.current_answers += answer["stale"] == "false"
            value = answer["value"] == "true"
            assert self.values.setdefault((flag, user), value) == value, f"{flag} changed for {user}"
        # The program has now read every earlier line.
        self.latest += [time.time()] * (len(self.buyers) - len(self.latest))

    def buy(self, user: str) -> None:
        self.buyers.append(user)
        self.earliest.append(time.time())
        self.send(f"track {self.event} {user} {len(self.buyers)}")

    def round(self, stale: bool) -> None:
        """Some users return, and new ones arrive. Half of them buy."""
        new = [f"{self.name}-{len(self.users) + number}" for number in range(NEW_USERS)]
        returning = self.users[:: max(1, len(self.users) // NEW_USERS)]
        self.users += new
        for number, user in enumerate(returning + new):
            self.visit(user, stale)
            if number % 2:
                self.buy(user)
        self.visit(new[0], stale)

    def finish(self) -> None:
        self.process.communicate(timeout=120)
        assert self.process.returncode == 0, f"the server did not acknowledge all events of {self.name}"

    def check(self, cluster: Cluster) -> None:
        assert self.current_answers, "every answer was stale"
        variants = {user: "on" if self.values[self.flag, user] else "off" for user in self.users}
        revenue = Counter[str]()
        for value, user in enumerate(self.buyers, 1):
            revenue[variants[user]] += value
        arms = cluster.read(f"experiment status {self.flag}-test")["arms"]
        users = {arm["variant"]: int(arm["units"]) for arm in arms}
        assert users == Counter(variants.values()), (users, Counter(variants.values()))
        totals = {arm["variant"]: arm["metrics"][1]["total"] for arm in arms}
        assert totals == revenue, (totals, revenue)

        query = "select value, epoch_ms(event_time) / 1000 from read_parquet(?) where event = ? order by value"
        rows = duckdb.execute(query, [f"{cluster.folder}/history/**/events/*/*.parquet", self.event]).fetchall()
        assert [value for value, _ in rows] == list(range(1, len(self.buyers) + 1)), "an event is missing or repeated"
        for (value, at), earliest, latest in zip(rows, self.earliest, self.latest, strict=True):
            assert earliest - 1 <= at <= latest + MAX_DELAY, f"event {value} is at {at}, not {earliest} to {latest}"
        delay = max(at - latest for (_, at), latest in zip(rows, self.latest, strict=True))

        # This comes last, because it records exposures.
        for (flag, user), value in self.values.items():
            assert evaluate_flag(cluster.nodes[1], flag, user, cluster.tokens["shop"])["value"] == value, (flag, user)
        print(f"{self.name}: users {users}, {len(rows)} events counted once, {len(self.values)} values as on a node")
        print(f"{self.name}: no event's time is more than {delay:.1f} s late")


def kill_amid_events(relay: Node, programs: list[Program]) -> None:
    # Exposures are not acknowledged, so they get a moment to reach the disk.
    time.sleep(2)
    for number in range(100):
        for program in programs:
            program.buy(program.users[number % NEW_USERS])
        if number == 50:
            relay.kill()
        time.sleep(0.005)
    time.sleep(3)
    relay.start()


def main(cluster: Cluster, seconds: float, commands: dict[str, str]) -> None:
    start_cluster(cluster, 3)
    cluster.run(f"history set --on --url {cluster.folder}/history")
    cluster.create_token("shop", "--role evaluate --role track --in production")
    for flag, options in RELEASES.items():
        cluster.run(f"flag create {flag}")
        cluster.run(f"flag on {flag} {options}")
    direct_commands = {f"{name}-direct": command for name, command in commands.items()}
    for name in commands | direct_commands:
        cluster.run(f"flag create checkout-{name}")
        cluster.run(f"experiment run checkout-{name} --metric purchase-{name} --secondary purchase-{name}:revenue")

    direct_programs = [Program(cluster, cluster.nodes[1], name, command) for name, command in direct_commands.items()]
    for program in direct_programs:
        for _ in range(3):
            program.round(stale=False)
        program.finish()

    relay = start_relay(cluster)
    wait_for("a current relay", lambda: relay_metric(relay, "current") == 1)
    programs = [Program(cluster, relay, name, command) for name, command in commands.items()]
    for program in programs:
        program.round(stale=False)

    cluster.stop()
    stopped = time.monotonic()
    wait_for("a stale relay", lambda: relay_metric(relay, "current") == 0)
    for number in range(1, ROUNDS + 1):
        for program in programs:
            program.round(stale=True)
        if number in (ROUNDS // 3, 2 * ROUNDS // 3):
            kill_amid_events(relay, programs)
        time.sleep(max(0, stopped + seconds * number / ROUNDS - time.monotonic()))
    print(
        f"the cluster was down for {time.monotonic() - stopped:.0f} s; "
        f"{relay_metric(relay, 'queued_bytes'):.0f} bytes wait"
    )

    cluster.start()
    started = time.monotonic()
    wait_for(
        "an empty queue",
        lambda: relay_metric(relay, "current") == 1 and relay_metric(relay, "queued_bytes") == 0,
        seconds=300,
    )
    print(f"the queue was empty {time.monotonic() - started:.0f} s after the nodes were ready")
    for program in programs:
        program.round(stale=False)
        program.finish()
    wait_for("all events", lambda: all(received_count(cluster, own.event) >= len(own.buyers) for own in programs))
    wait_for("an empty queue", lambda: relay_metric(relay, "queued_bytes") == 0)
    # A repeated event would have arrived by now.
    time.sleep(3)
    cluster.run("history flush")
    assert relay_metric(relay, "dropped_events_total") == 0
    for program in direct_programs + programs:
        program.check(cluster)


if __name__ == "__main__":
    with empty_cluster() as cluster:
        main(cluster, float(sys.argv[1]), dict(word.split("=", 1) for word in sys.argv[2:]))
