"""What agreement 8 promises, as checks of what clients read and of what `trip` reports."""

import math
import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field

from delivery import reference
from delivery.clients import Read
from delivery.reference import NODES, OURS, Client, Round, State


@dataclass(frozen=True)
class Deadline:
    """Within `seconds` after `since`, the client makes a read that satisfies `holds`."""

    what: str
    client: Client
    since: float
    seconds: float
    holds: Callable[[Read], bool]
    lasts: bool = False
    """Whether all later reads must satisfy it too."""

    def delay(self, reads: list[Read]) -> float:
        first = math.inf
        for read in reads:
            if read.time >= self.since and self.holds(read):
                first = min(first, read.time)
            elif self.lasts:
                first = math.inf
        return first - self.since


def serves(flag: str, value: str, *, is_fresh: bool = False) -> Callable[[Read], bool]:
    return lambda read: (read.flag, read.value) == (flag, value) and not (is_fresh and read.is_stale)


@dataclass
class Timeline:
    """A round's events, in Unix seconds."""

    plan: Round
    states: dict[str, State]
    fault: float = math.inf
    repair: float = math.inf
    trips: dict[str, float] = field(default_factory=dict)
    """When each command started."""

    def reaches_current(self, client: Client) -> bool:
        return any(self.states[server] == "current" for server in client.servers)

    def may_fail(self, client: Client, read: Read) -> bool:
        """A stock provider returns an error while its server gives no answer."""
        (server, *_), fault = client.servers, self.plan.fault
        is_down = self.states[server] in ("dead", "frozen") or (fault.endswith("restarted") and server not in NODES)
        is_restarting = fault == "disk-full" and server in NODES and read.time >= self.repair
        return client.kind not in OURS and read.time >= self.fault and (is_down or is_restarting)


def under_fault(timeline: Timeline, client: Client, tripped: float | None) -> Iterator[Deadline]:
    is_ours, state = client.kind in OURS, timeline.states[client.servers[0]]
    if timeline.reaches_current(client):
        assert tripped is not None
        seconds = 2 if timeline.plan.fault in ("none", "relay-token-rotated") else 10
        safe = serves(timeline.plan.late, "off", is_fresh=is_ours)
        yield Deadline("serves the trip under the fault", client, tripped, seconds, safe)
        return

    def reports(read: Read) -> bool:
        return read.is_stale or (bool(read.error) and timeline.may_fail(client, read))

    if not reference.cannot_know(client, state):
        yield Deadline("reports that it is stale", client, timeline.fault, 10, reports, lasts=True)
    if is_ours or state == "stale":
        yield Deadline("follows --stale-after", client, timeline.fault, 10, serves("limited", "off"))


def after_repair(timeline: Timeline, client: Client) -> Iterator[Deadline]:
    # The stock web provider stays STALE once its stream has broken.
    is_fresh, late = client.kind != "page-ofrep", timeline.plan.late
    for flag, value in ((late, "off" if late in timeline.trips else "on"), ("limited", "on")):
        what = f"recovers the {flag.partition('-')[0]} flag"
        yield Deadline(what, client, timeline.repair, 20, serves(flag, value, is_fresh=is_fresh))


def wrong_values(timeline: Timeline, client: Client, reads: list[Read]) -> Iterator[tuple[str, Read]]:
    seen_off: set[str] = set()
    for read in reads:
        flag, is_troubled = read.flag, read.is_stale or read.time >= timeline.fault
        if read.value == "refused":
            yield "is refused with a valid token", read
        elif flag == reference.TESTED or (read.error and timeline.may_fail(client, read)):
            continue
        elif flag in seen_off:
            if read.value != "off":
                yield "goes back after the trip", read
        elif read.value == "off" and read.time >= timeline.trips.get(flag, math.inf):
            seen_off.add(flag)
        elif read.value != reference.steady_value(flag, read.context):
            is_limited = flag == "limited" and read.value == "off"
            needs_node = timeline.plan.shapes.get(flag) == "list" and read.value == reference.CODE_DEFAULT
            # A relay waits only a second for a node's answer, which a loaded machine can exceed without a fault.
            is_too_slow = needs_node and read.error and client.servers[0] not in NODES
            if not (is_too_slow or (is_troubled and (is_limited or needs_node))):
                yield "changes a value that the rules decide", read


def moved_visitors(timeline: Timeline, client: Client, reads: list[Read]) -> Iterator[tuple[str, Read]]:
    """A visitor keeps their variant on signing in, if the same provider of ours or the same relay serves both reads."""
    visits: dict[str, Read] = {}
    for read in (read for read in reads if read.flag == reference.TESTED and not read.error):
        visits[read.context["targetingKey"]] = read
        visit = visits.get(read.context.get("anonymousId", ""))
        if not visit or visit.value == read.value:
            continue
        has_lasting_relay = client.servers[0] not in NODES and "relays" not in timeline.plan.fault
        if read.time < timeline.fault or client.kind in OURS or has_lasting_relay:
            yield "moves a visitor who signs in", read


def wrong_reach(
    report: str, served: dict[str, str | None], states: dict[str, State], is_settled: bool
) -> Iterator[str]:
    """Compares a report with what the servers served afterwards. Until they have settled, they may be ahead of it."""
    if not (counts := re.search(r"applied by (\d+) of (\d+) nodes(?: and (\d+) of (\d+) relays?)?", report)):
        yield "says nothing of its reach"
        return
    nodes, all_nodes, relays, all_relays = (int(count or 0) for count in counts.groups())
    named = set(re.findall(r"not confirmed by (?:node|relay) ([^\s:]+)", report))
    applied = {server for server, value in served.items() if value == "off"}
    if all_nodes != len(NODES) or all_nodes + all_relays - nodes - relays != len(named):
        yield "has counts that do not add up"
    if nodes + relays != len(applied - named):
        yield f"counts {nodes + relays} servers, but {len(applied - named)} that it does not name serve the trip"
    for server, value in served.items():
        # A relay that has ended may be gone for good.
        is_gone = server not in NODES and states[server] == "dead"
        if server not in applied | named and not is_gone:
            yield f"does not name {server}, which serves {value or 'nothing'}"
        if server in applied & named and is_settled:
            yield f"names {server}, which serves the trip"
