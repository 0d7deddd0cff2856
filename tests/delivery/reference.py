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
    "relay-token-rotated": ("current", "current", "current"),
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
TESTED = "tested"
"""It has an experiment. Each visitor reads it once, signs in, and reads it again."""
PREFIXES = ["", "/flags"]
READS_PER_CYCLE = 3 * (len(STEADY_FLAGS) + 2)
CODE_DEFAULT = "code-default"
KNOWN_USER = {"targetingKey": "known", "country": "DE"}


@dataclass(frozen=True)
class Client:
    kind: str
    route: str
    servers: tuple[str, ...]
    prefix: str | None = None
    """The path under which nginx serves its server. None without a proxy."""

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
    prefix: str
    proxies_relay: bool

    @property
    def early(self) -> str:
        return f"early-{self.number}"

    @property
    def late(self) -> str:
        return f"late-{self.number}"

    def __str__(self) -> str:
        node = "the leader" if self.hits_leader else "a follower"
        proxy = f"nginx serves {'a relay' if self.proxies_relay else 'that node'} at {self.prefix}/"
        flags = "/".join(self.shapes.values())
        return f"{self.fault}, clients on {node}, {proxy}, trip after {self.pause} s, flags {flags}"


def rounds(rng: random.Random, faults: list[str]) -> Iterator[Round]:
    for number, fault in enumerate(rng.sample(faults, len(faults))):
        shapes = {f"{when}-{number}": rng.choice(list(SHAPES)) for when in ("early", "late")}
        hits_leader, proxies_relay = rng.random() < 0.5, rng.random() < 0.5
        yield Round(number, fault, hits_leader, rng.choice([0, 0, 1, 4]), shapes, rng.choice(PREFIXES), proxies_relay)


def reads(rng: random.Random, plan: Round) -> list[tuple[str, Context]]:
    """What each client reads in turn. Half of the reads are for a user whom nobody has seen."""

    def user(flag: str, number: int) -> Context:
        country = "DE" if flag == "listed" else rng.choice(["DE", "FR", "FR"])
        return rng.choice([KNOWN_USER, {"targetingKey": f"new-{plan.number}-{number}", "country": country}])

    found: list[tuple[str, Context]] = []
    for cycle in range(40):
        # Each client puts its name for the star, so that only it serves this visitor.
        visitor = f"*-visitor-{plan.number}-{cycle}"
        signing_in = iter([{"targetingKey": visitor}, {"targetingKey": f"user-of-{visitor}", "anonymousId": visitor}])
        for third in [TESTED, *STEADY_FLAGS, TESTED]:
            for flag in (plan.early, plan.late, third):
                found.append((flag, next(signing_in) if flag == TESTED else user(flag, len(found))))
    return found


def upstreams(relay: str, chosen: str) -> tuple[str, ...]:
    return (chosen,) if relay == "pinned" else (chosen, *(node for node in NODES if node != chosen))


def clients(plan: Round, chosen: str, with_relays: bool) -> list[Client]:
    """Stock providers take one address. The providers on `the whole run` are never replaced."""
    everywhere = upstreams("roaming", chosen)
    routes = {"one node": (chosen,), "three nodes": everywhere, "the whole run": tuple(NODES)}
    if with_relays:
        routes |= {f"the {relay} relay": (relay,) for relay in RELAYS}
        routes["a relay and a node"] = ("pinned", everywhere[1])
    proxied = "pinned" if with_relays and plan.proxies_relay else chosen
    over_http = [kind for kind in OURS + STOCK if not kind.endswith("flagd")]
    return [Client(kind, "nginx", (proxied,), plan.prefix) for kind in over_http] + [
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
