"""Off means off: after a trip, a client that can reach a current server serves the safe variant in time.

Every other client reports that it is stale, none goes back, and an outage changes no value that the rules decide.
All kinds of clients face each generated fault together. Run it through .ci/checks/delivery.
"""

import argparse
import math
import os
import random
import sys
import time
from collections import defaultdict
from contextlib import ExitStack
from datetime import datetime

from delivery import promises, reference
from delivery.clients import Clients
from delivery.promises import Deadline, Timeline, serves
from delivery.reference import Round
from delivery.servers import Servers
from harness import free_port

QUICK_SEED = 1
QUICK_FAULTS = ["node-frozen", "cluster-down-relays-restarted"]


class Run:
    def __init__(self, servers: Servers, clients: Clients, slack: float) -> None:
        self.servers, self.clients, self.slack = servers, clients, slack
        self.failures, self.began = 0, time.monotonic()

    def fail(self, message: str) -> None:
        self.failures += 1
        print(f"  FAILED: {message}")

    def define(self, plans: list[Round]) -> None:
        self.servers.cluster.run("environment set production --fractional 2", attempts=10)
        self.servers.cluster.run("segment set testers", attempts=10)
        self.servers.cluster.run("segment add testers --unit tester-1 --unit tester-2", attempts=10)
        switches = {flag: reference.SHAPES[shape] for plan in plans for flag, shape in plan.shapes.items()}
        for flag, options in (switches | reference.STEADY_FLAGS | {reference.TESTED: "--default off"}).items():
            variants = "--type string --variant on=on --variant off=off --safe off"
            self.servers.cluster.run(f"flag set {flag} {variants} --client {options}", attempts=10)
        self.servers.cluster.run(f"experiment run {reference.TESTED} --metric purchase")

    def wait(self, deadlines: list[Deadline]) -> None:
        for deadline in deadlines:
            end = deadline.since + deadline.seconds * self.slack + 1  # Reads are reported in batches.
            while deadline.delay(self.clients.of(deadline.client)) == math.inf and time.time() < end:
                time.sleep(0.1)

    def judge(self, deadlines: list[Deadline]) -> None:
        """Waits for the deadlines, and prints the longest delay of each promise by route."""
        self.wait(deadlines)
        delays: dict[str, dict[str, tuple[float, str]]] = defaultdict(dict)
        for deadline in deadlines:
            client, reads = deadline.client, self.clients.of(deadline.client)
            delay, limit = deadline.delay(reads), deadline.seconds * self.slack
            if delay > limit:
                when = "never" if delay == math.inf else f"after {delay:.1f} s"
                self.fail(f"{client} {deadline.what}: {when}, limit {limit:g} s; last read: {reads[-1:]}")
            else:
                by_route = delays[deadline.what]
                by_route[client.route] = max(by_route.get(client.route, (0, "")), (delay, client.kind))
        for what, by_route in delays.items():
            slowest = (f"{route} {delay:.1f} s ({kind})" for route, (delay, kind) in by_route.items())
            print(f"  {what}: {', '.join(slowest)}")

    def check_reach(self, report: str, flag: str, states: dict[str, reference.State], is_settled: bool) -> None:
        served = {
            server: None if states[server] == "frozen" else self.servers.serves(server, flag)
            for server in self.servers.by_name
        }
        for problem in promises.wrong_reach(report, served, states, is_settled):
            self.fail(f"the report on {flag} {problem}: {report!r}")

    def trip(self, timeline: Timeline, flag: str, states: dict[str, reference.State]) -> float:
        """Returns when the cluster accepted the trip. The command may wait for a leader before, and for reach after."""
        started = timeline.trips[flag] = time.time()
        report = self.servers.cluster.run(f"trip {flag} --reason test --request-id {flag}", attempts=10)
        print(f"  trip {flag} took {time.time() - started:.1f} s")
        is_healthy = set(states.values()) == {"current"}
        self.check_reach(report, flag, states, is_settled=is_healthy and self.slack == 1)
        return max(
            started, datetime.fromisoformat(self.servers.cluster.read(f"flag get {flag}")["trip"]["time"]).timestamp()
        )

    def play(self, plan: Round, rng: random.Random) -> None:
        print(f"round {plan.number}, at {time.monotonic() - self.began:.0f} s: {plan}")
        chosen = self.servers.choose(plan.hits_leader)
        clients = reference.clients(plan, chosen, bool(self.servers.relays))
        timeline = Timeline(plan, reference.states(plan.fault, chosen))
        self.clients.begin(self.servers, clients, reference.reads(rng, plan))
        has_started = serves("listed", "on", is_fresh=True)
        self.judge([Deadline("starts", own, time.time(), 30, has_started) for own in clients])
        started = time.time()

        tripped = self.trip(timeline, plan.early, reference.states("none", chosen))
        self.judge([Deadline("serves the trip", own, tripped, 2, serves(plan.early, "off")) for own in clients])

        timeline.fault = time.time()
        with self.servers.fault(plan.fault, chosen):
            is_up = timeline.states[self.servers.operated] == "current"
            time.sleep(plan.pause)
            late = self.trip(timeline, plan.late, timeline.states) if is_up else None
            deadlines = [deadline for own in clients for deadline in promises.under_fault(timeline, own, late)]
            self.wait(deadlines)
            # Long enough for each client to read every flag again, now that it knows of the fault.
            end = time.time() + reference.READS_PER_CYCLE * self.clients.pause + 0.5
            if is_up and self.servers.relays:
                report = self.servers.cluster.run(f"flag get {plan.late} --reach", attempts=10)
                self.check_reach(report, plan.late, timeline.states, is_settled=True)
            time.sleep(max(0, end - time.time()))
            self.judge(deadlines)
            timeline.repair = time.time()
        self.judge([deadline for own in clients for deadline in promises.after_repair(timeline, own)])

        for client in clients:
            wrong = defaultdict(list)
            reads = [read for read in self.clients.of(client) if read.time >= started or read.value == "refused"]
            for check in (promises.wrong_values, promises.moved_visitors):
                for what, read in check(timeline, client, reads):
                    wrong[what].append(read)
            for what, reads in wrong.items():
                flags, first = sorted({read.flag for read in reads}), reads[0]
                when = f"{first.time - timeline.fault:.1f} s into a fault of {timeline.repair - timeline.fault:.1f} s"
                self.fail(f"{client} {what}: {len(reads)} reads of {flags}, first {when}: {first}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("compiled", help="the folder with the compiled TypeScript files")
    parser.add_argument("--long", action="store_true", help="every fault, with a new seed and no slack")
    parser.add_argument("--seed", type=int)
    parser.add_argument("--faults", nargs="+", choices=reference.FAULTS)
    parser.add_argument("--slack", type=float, help="the factor on each deadline, for a loaded machine")
    parser.add_argument("--no-relays", action="store_true", help="for a release that has no relay")
    options = parser.parse_args()
    seed = options.seed if options.seed is not None else int.from_bytes(os.urandom(4)) if options.long else QUICK_SEED
    faults = options.faults or (list(reference.FAULTS) if options.long else QUICK_FAULTS)
    slack = options.slack or (1 if options.long else 3)
    replay = f".ci/checks/delivery --seed {seed} --slack {slack:g} --faults {' '.join(faults)}"
    replay += " --no-relays" * options.no_relays
    print(f"running {replay}")

    rng = random.Random(seed)
    plans = list(reference.rounds(rng, faults))
    with ExitStack() as stack:
        site_port = free_port()
        clients = Clients(stack, options.compiled, site_port, pause=0.1 if slack == 1 else 0.2)
        servers = Servers(stack, f"http://127.0.0.1:{site_port}", not options.no_relays)
        run = Run(servers, clients, slack)
        run.define(plans)
        for plan in plans:
            run.play(plan, rng)
    if run.failures:
        sys.exit(f"{run.failures} promises were broken. Replay with: {replay}")


if __name__ == "__main__":
    main()
