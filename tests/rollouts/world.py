"""Applications that follow their flags and send traces as stock instrumentation does. A second stands for a minute."""

import hashlib
import json
import random
import shlex
import threading
import time
import unittest
from collections import Counter, defaultdict
from contextlib import ExitStack
from datetime import UTC, datetime
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from harness import Cluster

BOOLEAN = {"type": "VALUE_TYPE_BOOLEAN", "variants": {"on": True, "off": False}}


def pairs(labels):
    return [{"key": key, "value": {"stringValue": str(value)}} for key, value in labels.items()]


def stamp(seconds):
    return datetime.fromtimestamp(int(time.time() + seconds), UTC).isoformat()


def ramp(first, seconds):
    return f'always -> ramp on from {first}% at "{stamp(0)}" to 100% at "{stamp(seconds)}" else off'


class World:
    """One environment. `traffic(world)` makes the requests of one period."""

    def __init__(self, cluster, name, traffic, flags=("f",), seed=0):
        self.cluster, self.name, self.traffic, self.rng = cluster, name, traffic, random.Random(f"{name}/{seed}")
        self.parent, self.shares, self.sent, self.end = f"environments/{name}", dict.fromkeys(flags, 0.0), 0, 0
        self.client = cluster.in_environment(name)
        # Spans by service and node, and what the application itself has counted by variant.
        self.spans, self.requests, self.failures = defaultdict(list), Counter(), Counter()
        for key in flags:
            flag = {"name": f"{self.parent}/flags/{key}", **BOOLEAN, "defaultVariant": "off", "safeVariant": "off"}
            self.client.call("FlagService/SetFlag", flag=flag)

    def run(self, line):
        """The output of a command in this environment, on one line."""
        return " ".join(self.client.run(line).split())

    def serve(self, rule, flag="f"):
        self.run(f"flag set {flag} --update --rule {shlex.quote(rule)}")

    def flag(self, key="f"):
        return self.client.call("FlagService/GetFlag", name=f"{self.parent}/flags/{key}")

    def guard(self, key="f"):
        return self.client.call("GuardrailService/GetGuard", name=f"{self.parent}/guards/{key}")["status"]

    def rollout(self, key="f"):
        return self.client.call("RolloutService/GetRollout", name=f"{self.parent}/rollouts/{key}")

    def listed(self, kind):
        return self.client.call(f"{kind}Service/List{kind}s", parent=self.parent).get(f"{kind.lower()}s", [])[::-1]

    def reductions(self):
        """The decisions that take traffic from a variant, or propose to."""
        harmless = ("GUARD_ACTION_UNSPECIFIED", "GUARD_ACTION_HOLD")
        return [own for own in self.listed("Decision") if own["guard"].get("action", harmless[0]) not in harmless]

    def variant(self, user, flag="f"):
        bucket = int(hashlib.md5(f"{flag}/{user}".encode()).hexdigest()[:8], 16) / 2**32
        return "on" if bucket < self.shares[flag] else "off"

    def users(self, count, among=20_000):
        """Users, each with whether they have the flag."""
        users = [f"user-{self.rng.randrange(among)}" for _ in range(count)]
        return [(user, self.variant(user) == "on") for user in users]

    def chance(self, share):
        return self.rng.random() < share

    def request(self, user, failed=False, ms=100, route="GET /page", calls=(), tagged=True, named=True, weight=1):
        """A server span. Each call, as (milliseconds, failed), is one of a second service, which has its own node."""
        trace, root = self.rng.randbytes(16).hex(), self.rng.randbytes(8).hex()
        ms *= self.rng.lognormvariate(0, 0.2)

        def span(name, ms, failed, **more):
            times = {"startTimeUnixNano": str(self.end - int(ms * 1e6)), "endTimeUnixNano": str(self.end)}
            state = {"traceState": f"ot=p:{weight.bit_length() - 1}"} if weight > 1 else {}
            return {"traceId": trace, "name": name, "kind": 2, "status": {"code": 2 * failed}, **times, **state, **more}

        def event(flag):
            labels = {"feature_flag.key": flag, "feature_flag.result.variant": self.variant(user, flag)}
            labels |= {"feature_flag.context.id": user} if named else {}
            is_split = 0 < self.shares[flag] < 1
            labels |= {"feature_flag.result.reason": "split" if is_split else "static"}
            return {"name": "feature_flag.evaluation", "attributes": pairs(labels)}

        events = [event(flag) for flag in self.shares if tagged]
        labels = {"http.route": route.split()[1]}
        self.spans["web", 1].append(span(route, ms, failed, spanId=root, events=events, attributes=pairs(labels)))
        for call in calls:
            child = span("POST /rows", *call, spanId=self.rng.randbytes(8).hex(), parentSpanId=root)
            self.spans["backend", len(self.cluster.nodes)].append(child)
        variant = self.variant(user, next(iter(self.shares)))
        self.requests[variant] += weight
        self.failures[variant] += weight * (failed or any(failed for _, failed in calls))

    def is_ramp_held(self):
        return bool((self.flag()["rules"][0]["ramp"].get("clock") or {}).get("stopTime"))

    def follow(self):
        for key in self.shares:
            flag = self.flag(key)
            rule = flag["rules"][-1] if flag.get("rules") and not flag.get("trip") else {}
            if own := rule.get("ramp"):
                start, end = (datetime.fromisoformat(own[name]).timestamp() for name in ("startTime", "endTime"))
                low = own.get("startBasisPoints", 0)
                clock = own.get("clock") or {}
                stop = datetime.fromisoformat(clock["stopTime"]).timestamp() if clock.get("stopTime") else time.time()
                reached = min(time.time(), stop) - int(clock.get("delaySeconds", 0))
                points = low + (10_000 - low) * min(1, max(0, (reached - start) / (end - start)))
            else:
                weights = {
                    own["variant"]: own.get("weightBasisPoints", 0) for own in rule.get("split", {}).get("variants", [])
                }
                points = weights.get("on", 10_000 * (rule.get("variant") == "on"))
            self.shares[key] = points / 10_000

    def keep_up(self, past=0):
        """Sends the periods that have begun since the last call, or these earlier ones."""
        now = int(time.time())
        if self.sent == now:
            return
        self.follow()
        for second in range(self.sent + 1 if self.sent else now - past, now + 1):
            self.end = second * 10**9 + 10**6
            self.traffic(self)
        self.sent = now
        batches = list(self.spans.items())
        self.rng.shuffle(batches)
        for (service, node), spans in batches:
            labels = {"service.name": service, "service.version": "1"}
            resource = {"resource": {"attributes": pairs(labels)}, "scopeSpans": [{"spans": spans}]}
            headers = {"featureops-environment": self.name}
            status, answer = self.cluster.nodes[node].post("/v1/traces", {"resourceSpans": [resource]}, headers)
            assert status == 200, answer
        self.spans.clear()


class Receiver(ThreadingHTTPServer):
    """Collects webhook events."""

    def __init__(self):
        events = self.events = []

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self):
                events.append(json.loads(self.rfile.read(int(self.headers["content-length"]))))
                self.send_response(204)
                self.end_headers()

            def log_message(self, *_):
                pass

        super().__init__(("127.0.0.1", 0), Handler)
        threading.Thread(target=self.serve_forever, daemon=True).start()
        self.url = f"http://127.0.0.1:{self.server_port}/"

    def of(self, kind):
        return [event["data"] for event in self.events if event["type"] == kind]


class WorldTest(unittest.TestCase):
    """Each world's traffic flows in the background until the test ends."""

    nodes = 1

    def setUp(self):
        self.stack = self.enterContext(ExitStack())
        self.cluster = Cluster(self.stack, self.nodes)
        self.cluster.run("telemetry configure --period 1s")
        self.worlds, self.problems, stop = [], [], threading.Event()

        def send():
            while not stop.wait(0.1):
                for world in list(self.worlds):
                    try:
                        world.keep_up()
                    except (AssertionError, OSError) as error:
                        self.problems.append(error)

        sender = threading.Thread(target=send)
        sender.start()
        self.stack.callback(sender.join)
        self.stack.callback(stop.set)

    def world(self, name, traffic, past=8, **more):
        world = World(self.cluster, name, traffic, **more)
        world.keep_up(past)
        self.worlds.append(world)
        return world

    def until(self, what, done, seconds=90):
        deadline = time.monotonic() + seconds
        while not (found := done()):
            self.assertEqual(self.problems, [])
            self.assertLess(time.monotonic(), deadline, f"waited for {what}")
            time.sleep(0.5)
        return found

    def start(self, world, options="--stage-time 3s --watch 5s"):
        self.until("telemetry", lambda: "server_spans" in world.run("guardrail defaults"))
        return world.run(f"rollout start f {options}")

    def receiver(self, world, options=""):
        receiver = self.stack.enter_context(Receiver())
        self.stack.callback(receiver.shutdown)
        world.run(f"webhook create ops --url {receiver.url} {options}")
        return receiver
