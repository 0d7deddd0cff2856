"""Generates the faults, and says what each client must serve under them. It shares no code with the product."""

import random
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Literal

import mmh3

State = Literal["current", "stale", "frozen", "dead"]
Context = dict[str, str]

NODES = ["1", "2", "3"]
RELAYS = ["pinned", "roaming"]
"""`pinned` knows only the node that fails. `roaming` starts on that node, and knows the others."""

# What each fault does to the chosen node, to the other nodes, and to the relays themselves.
FAULTS: dict[str, tuple[State, State, State]] = {
    "none": ("current", "current", "current"),
    "node-frozen": ("frozen", "current", "current"),
    "node-killed": ("dead", "current", "current"),
    "node-cut-off": ("stale", "current", "current"),
    "disk-full": ("stale", "current", "current"),
    "relays-frozen": ("current", "current", "frozen"),
    "relays-killed": ("current", "current", "dead"),
    "cluster-down": ("dead", "dead", "current"),
    "cluster-down-relays-restarted": ("dead", "dead", "current"),
}

OURS = ["python-remote", "python-in-process", "node-remote", "node-in-process", "page-ours"]
STOCK = ["python-ofrep", "python-flagd", "node-ofrep", "node-flagd", "page-ofrep"]

# Each of these serves `on` to every user whom the test makes up, until it is tripped.
SHAPES = {
    "static": "--default on",
    "rule": "--default off --rule 'country exists -> on'",
    "list": "--default off --rule 'not in-segment(testers) -> on'",
}
STEADY_FLAGS = {
    "limited": "--default on --stale-after 5s",
    "launched": "--default off --rule 'always -> on'",
    "halved": "--default off --rule 'country = \"DE\" -> on' --rule 'always -> split on=50%,off=50%'",
    "listed": "--default off --rule 'country = \"DE\" -> on' --rule 'in-segment(testers) -> on'",
}
READS_PER_CYCLE = 3 * len(STEADY_FLAGS)
CODE_DEFAULT = "code-default"
KNOWN_USER = {"targetingKey": "known", "country": "DE"}


@dataclass(frozen=True)
class Client:
    kind: str
    route: str
    servers: tuple[str, ...]

    def __str__(self) -> str:
        return f"{self.kind} on {self.route}"


@dataclass(frozen=True)
class Round:
    """One flag is tripped before the fault, and one during it if the cluster is up."""

    number: int
    fault: str
    hits_leader: bool
    pause: float
    """Seconds between the fault and the second trip."""
    shapes: dict[str, str]

    @property
    def early(self) -> str:
        return f"early-{self.number}"

    @property
    def late(self) -> str:
        return f"late-{self.number}"

    def __str__(self) -> str:
        node = "the leader" if self.hits_leader else "a follower"
        return f"{self.fault}, clients on {node}, trip after {self.pause} s, flags {'/'.join(self.shapes.values())}"


def rounds(rng: random.Random, faults: list[str]) -> Iterator[Round]:
    for number, fault in enumerate(rng.sample(faults, len(faults))):
        shapes = {f"{when}-{number}": rng.choice(list(SHAPES)) for when in ("early", "late")}
        yield Round(number, fault, rng.random() < 0.5, rng.choice([0, 0, 1, 4]), shapes)


def reads(rng: random.Random, plan: Round) -> list[tuple[str, Context]]:
    """What each client reads in turn. Half of the reads are for a user whom nobody has seen."""

    def user(flag: str, number: int) -> Context:
        country = "DE" if flag == "listed" else rng.choice(["DE", "FR", "FR"])
        return rng.choice([KNOWN_USER, {"targetingKey": f"new-{plan.number}-{number}", "country": country}])

    flags = [flag for _ in range(40) for steady in STEADY_FLAGS for flag in (plan.early, plan.late, steady)]
    return [(flag, user(flag, number)) for number, flag in enumerate(flags)]


def upstreams(relay: str, chosen: str) -> tuple[str, ...]:
    return (chosen,) if relay == "pinned" else (chosen, *(node for node in NODES if node != chosen))


def clients(chosen: str, with_relays: bool) -> list[Client]:
    """Stock providers take one address. The providers on `the whole run` are never replaced."""
    everywhere = upstreams("roaming", chosen)
    routes = {"one node": (chosen,), "three nodes": everywhere, "the whole run": tuple(NODES)}
    if with_relays:
        routes |= {f"the {relay} relay": (relay,) for relay in RELAYS}
        routes["a relay and a node"] = ("pinned", everywhere[1])
    return [
        Client(kind, route, servers)
        for route, servers in routes.items()
        for kind in (OURS + STOCK if len(servers) == 1 else OURS)
    ]


def states(fault: str, chosen: str) -> dict[str, State]:
    of_chosen, of_others, of_relays = FAULTS[fault]
    found = {node: of_chosen if node == chosen else of_others for node in NODES}
    for relay in RELAYS:
        is_fed = any(found[node] == "current" for node in upstreams(relay, chosen))
        found[relay] = of_relays if is_fed else "stale"
    return found


def cannot_know(client: Client, state: State) -> bool:
    """Whether a stock provider has no way to report that its server is in this state."""
    if state == "frozen":
        # They serve from a cache and wait on a stream for which their protocols have no heartbeat.
        return client.kind in ("python-flagd", "node-flagd", "page-ofrep")
    # It does not pass flag metadata on.
    return state == "stale" and client.kind == "python-flagd"


def steady_value(flag: str, context: Context) -> str:
    if flag == "halved" and context["country"] != "DE":
        return "on" if mmh3.hash(flag + context["targetingKey"], signed=False) < 2**31 else "off"
    return "on"
