"""For each product: a generated export, and its own SDK's answers by the key that a flag has after the import.

`edit` changes the export before the SDK loads it, as someone would at the vendor.
"""

import base64
import json
import logging
import zlib

from flag_engine.engine import get_evaluation_result
from flagsmith.mappers import (
    map_environment_document_to_context,
    map_environment_document_to_identity_overrides_segments,
)
from flipt_client import FliptClient
from flipt_client.models import ClientOptions, ErrorStrategy
from growthbook import GrowthBook
from ldclient import Config, Context, LDClient
from ldclient.feature_store import InMemoryFeatureStore
from ldclient.versioned_data_kind import FEATURES, SEGMENTS
from yggdrasil_engine.engine import UnleashEngine

FLAGS = 14
logging.disable(logging.CRITICAL)


def user(rng, number):
    attributes = {
        "country": rng.choice(["DE", "FR", "US", "de"]),
        "email": rng.choice(["ada@example.com", "Ben@EXAMPLE.com", "cy@exampleXcom", "di@mail.test"]),
        "age": rng.choice([0, 17, 18, 40]),
        "version": rng.choice(["1.9.3", "2.10.0", "2.10.0-rc.1", "10.0.1"]),
        "joined": rng.choice(["2024-03-01T10:00:00Z", "2025-01-01T00:30:00+02:00", "2026-06-30T23:59:59Z"]),
        "remoteAddress": rng.choice(["10.1.2.3", "192.168.0.7", "2001:db8::1"]),
        "company": f"company-{rng.randrange(500)}",
    }
    key = rng.choice([f"user-{number}", str(number), f"zoë-{number}"])
    return {"targetingKey": key} | {name: value for name, value in attributes.items() if rng.random() < 0.85}


def others(fields):
    return {name: value for name, value in fields.items() if name != "targetingKey"}


def keys(step, count):
    return [f"user-{number}" for number in range(0, step * count, step)]


def launchdarkly(rng, edit=id):
    tests = [
        ("country", "in", ["DE", "FR"]),
        ("email", "matches", ["@example.com$"]),
        ("email", "endsWith", [".test", "Xcom"]),
        ("age", "greaterThanOrEqual", [18]),
        ("version", "semVerGreaterThan", ["2.9"]),
        ("joined", "before", [1735689600000]),
        ("key", "startsWith", ["zoë"]),
        ("anonymous", "in", [False]),
    ]

    def clauses(pool):
        picked = rng.sample(pool, rng.randint(1, 2))
        return [{"attribute": a, "op": op, "values": v, "negate": rng.random() < 0.25} for a, op, v in picked]

    def serve():
        if rng.random() < 0.3:
            return {"variation": rng.randrange(3)}
        weights = rng.choice([(10_000, 90_000, 0), (33_333, 33_333, 33_334), (4, 49_996, 50_000)])
        shares = [{"variation": at, "weight": weight} for at, weight in enumerate(weights)]
        more = rng.choice([{}, {}, {"bucketBy": "company"}, {"kind": "experiment", "seed": 61}])
        return {"rollout": {"variations": shares, **more}}

    segments = {
        "many": {"included": keys(3, 7_000), "excluded": keys(5, 40), "rules": [{"clauses": clauses(tests)}]},
        "share": {"included": [], "excluded": [], "rules": [{"clauses": clauses(tests), "weight": 42_500}]},
    }
    segments = {key: own | {"key": key, "salt": "s" + key, "version": 1} for key, own in segments.items()}
    pool, flags = tests + [("", "segmentMatch", [key]) for key in segments], {}
    for number in range(FLAGS):
        needed = [{"key": rng.choice(list(flags)), "variation": 1}] if flags and rng.random() < 0.3 else []
        flags[f"flag-{number}"] = {
            "key": f"flag-{number}",
            "version": 1,
            "salt": f"{rng.getrandbits(64):x}",
            "on": rng.random() < 0.85,
            "variations": ["a", "b", "c"],
            "offVariation": rng.choice([0, 0, 2, None]),
            "prerequisites": needed,
            "targets": [{"variation": 2, "values": keys(7, 20)}][: rng.randrange(2)],
            "rules": [{"clauses": clauses(pool), **serve()} for _ in range(rng.randrange(4))],
            "fallthrough": serve(),
        }
    edit({"flags": flags, "segments": segments})
    store = InMemoryFeatureStore()
    store.init({FEATURES: flags, SEGMENTS: segments})
    client = LDClient(Config("none", feature_store=store, use_ldd=True, send_events=False, diagnostic_opt_out=True))

    def answers(fields):
        context = Context.from_dict({"kind": "user", "key": fields["targetingKey"], **others(fields)})
        return {key: client.variation(key, context, None) for key in flags}

    return {"flags": flags, "segments": segments}, answers


def unleash(rng, edit=id):
    tests = [
        {"contextName": "country", "operator": "IN", "values": ["DE", "FR"]},
        {"contextName": "age", "operator": "NOT_IN", "values": ["0", "17"]},
        {"contextName": "email", "operator": "STR_CONTAINS", "values": ["example.COM"], "caseInsensitive": True},
        {"contextName": "email", "operator": "REGEX", "value": "^[a-c].*com$"},
        {"contextName": "age", "operator": "NUM_GTE", "value": "18"},
        {"contextName": "version", "operator": "SEMVER_LT", "value": "2.10.0"},
        {"contextName": "currentTime", "operator": "DATE_AFTER", "value": "2020-01-01T00:00:00.000Z"},
        {"contextName": "remoteAddress", "operator": "IN_CIDR", "values": ["10.0.0.0/8", "2001:db8::/32"]},
    ]

    def constraints():
        return [own | {"inverted": rng.random() < 0.2} for own in rng.sample(tests, rng.randrange(3))]

    def variants():
        weights = rng.choice([(333, 333, 334), (1, 1, 1), (100, 900)])
        return [{"name": name, "weight": w, "stickiness": "default"} for name, w in zip("abc", weights, strict=False)]

    def strategy(key):
        rollout = {"rollout": str(rng.choice([10, 25, 50, 100])), "groupId": rng.choice([key, "shared"])}
        name, parameters = rng.choice(
            [("flexibleRollout", rollout | {"stickiness": own}) for own in ("default", "userId", "company")]
            + [("userWithId", {"userIds": ",".join(keys(4, 1_500))}), ("remoteAddress", {"IPs": "192.168.0.0/24"})]
        )
        more = {"variants": variants()} if name == "flexibleRollout" and rng.random() < 0.3 else {}
        segments = [1][: rng.random() < 0.3]
        return {"name": name, "parameters": parameters, "constraints": constraints(), "segments": segments, **more}

    features = []
    for number in range(FLAGS):
        key = f"flag-{number}"
        strategies = [strategy(key) for _ in range(rng.randint(1, 3))]
        needed = [{"feature": f"flag-{rng.randrange(3)}"}] if number > 3 and rng.random() < 0.3 else []
        more = {"variants": variants()} if rng.random() < 0.3 else {}
        features.append(
            {"name": key, "enabled": rng.random() < 0.85, "strategies": strategies, "dependencies": needed, **more}
        )
    export = {"version": 2, "features": features, "segments": [{"id": 1, "name": "Adults", "constraints": tests[4:5]}]}
    edit(export)
    engine = UnleashEngine()
    assert not engine.take_state(json.dumps(export))

    def answers(fields):
        texts = {name: str(value) for name, value in others(fields).items()}
        address = {"remoteAddress": texts.pop("remoteAddress")} if "remoteAddress" in texts else {}
        context = {
            "userId": fields["targetingKey"],
            "currentTime": "2026-01-01T00:00:00Z",
            **address,
            "properties": texts,
        }
        found = {}
        for feature in features:
            key, variant = feature["name"], engine.get_variant(feature["name"], context).variant
            found[key] = variant.feature_enabled
            if any("variants" in own for own in [feature, *feature["strategies"]]):
                found[f"{key}.variant"] = variant.name if variant.enabled else None
        return found

    return export, answers


def growthbook(rng, edit=id):
    tests = [
        {"country": "DE"},
        {"country": {"$nin": ["US", "de"]}},
        {"email": {"$regex": "@example.com$"}},
        {"age": {"$gte": 18}},
        {"version": {"$vgte": "2.10.0"}},
        {"$or": [{"country": "FR"}, {"email": {"$exists": False}}]},
        {"id": {"$inGroup": "staff"}},
    ]

    def rule(key):
        own = {"hashAttribute": rng.choice(["id", "id", "company"]), "hashVersion": rng.choice([1, 2])}
        own |= rng.choice([{}, {"condition": rng.choice(tests)}])
        weights = rng.choice([[0.5, 0.25, 0.25], [0.3334, 0.3333, 0.3333]])
        test = {
            "key": f"test-{key}",
            "variations": ["a", "b", "c"],
            "weights": weights,
            "coverage": rng.choice([1, 0.37]),
        }
        return own | rng.choice(
            [
                {"force": rng.choice("ac"), "condition": rng.choice(tests)},
                {"force": "b", "coverage": rng.choice([0.1, 0.25, 0.5])},
                test,
                test | {"seed": "7f3", "namespace": ["checkout", 0.2, 0.7]},
            ]
        )

    features = {}
    for number in range(FLAGS):
        gate = {"parentConditions": [{"id": f"flag-{rng.randrange(3)}", "condition": {"value": "b"}, "gate": True}]}
        rules = [gate][: number > 3 and rng.random() < 0.3] + [rule(number) for _ in range(rng.randint(1, 3))]
        features[f"flag-{number}"] = {"defaultValue": "a", "rules": rules}
    export = {"features": features, "savedGroups": {"staff": keys(2, 100)}}
    edit(export)
    client = GrowthBook(features=features, savedGroups=export["savedGroups"])

    def answers(fields):
        client.set_attributes({"id": fields["targetingKey"], **others(fields)})
        return {key: client.eval_feature(key).value for key in features}

    return export, answers


def flipt(rng, edit=id, extend=id):
    """`edit` changes the SDK's snapshot. `extend` may add segments to the export, and flags that are on for one."""
    tests = [
        ("STRING", "country", "isoneof", '["DE","FR"]'),
        ("STRING", "country", "neq", "US"),
        ("STRING", "email", "suffix", "example.com"),
        ("NUMBER", "age", "gte", "18"),
        ("DATETIME", "joined", "lt", "2025-01-01T00:00:00Z"),
        ("ENTITY_ID", "entityId", "prefix", "user"),
    ]
    segments = {}
    for key in ("one", "two", "three"):
        constraints = [
            {"type": f"{kind}_COMPARISON_TYPE", "property": name, "operator": operator, "value": value}
            for kind, name, operator, value in rng.sample(tests, 2)
        ]
        segments[key] = {
            "key": key,
            "match_type": rng.choice(["ALL", "ANY"]) + "_MATCH_TYPE",
            "constraints": constraints,
        }

    def stored(key):
        own = segments[key]
        constraints = [
            one | {"type": one["type"].replace("_COMPARISON", "_CONSTRAINT_COMPARISON")} for one in own["constraints"]
        ]
        match = own["match_type"].replace("_MATCH", "_SEGMENT_MATCH")
        return {key: {"segment_key": key, "match_type": match, "constraints": constraints}}

    # The SDK starts from a snapshot of its own format.
    flags, snapshot = (
        [],
        {"key": "default", "flags": {}, "eval_rules": {}, "eval_rollouts": {}, "eval_distributions": {}},
    )
    for number in range(FLAGS):
        key, segment, operator = f"flag-{number}", rng.choice(list(segments)), "OR_SEGMENT_OPERATOR"
        if number % 2:
            threshold = {"percentage": rng.choice([10.0, 25.0, 50.5]), "value": True}
            flag = {"key": key, "type": "BOOLEAN_FLAG_TYPE", "enabled": False}
            flags.append(flag | {"rollouts": [{"segment": {"key": segment, "value": False}}, {"threshold": threshold}]})
            excluded = {"value": False, "segment_operator": operator, "segments": stored(segment)}
            snapshot["eval_rollouts"][key] = [
                {"rollout_type": "SEGMENT_ROLLOUT_TYPE", "rank": 1, "segment": excluded},
                {"rollout_type": "THRESHOLD_ROLLOUT_TYPE", "rank": 2, "threshold": threshold},
            ]
        else:
            shares = dict(
                zip("abc", rng.choice([(33.33, 33.33, 33.34), (10.0, 25.5, 64.5), (10.0, 20.0, 30.0)]), strict=True)
            )
            flag = {"key": key, "type": "VARIANT_FLAG_TYPE", "enabled": True}
            rule = {
                "segment": segment,
                "distributions": [{"variant": name, "rollout": own} for name, own in shares.items()],
            }
            flags.append(flag | {"variants": [{"key": name} for name in shares], "rules": [rule]})
            snapshot["eval_rules"][key] = [
                {"id": key, "flag_key": key, "segments": stored(segment), "rank": 1, "segment_operator": operator}
            ]
            snapshot["eval_distributions"][key] = [
                {"rule_id": key, "rollout": own, "variant_key": name} for name, own in shares.items()
            ]
        snapshot["flags"][key] = flag

    export = {"namespace": "default", "flags": flags, "segments": list(segments.values())}
    extend(export)
    segments = {segment["key"]: segment for segment in export["segments"]}
    for flag in flags[FLAGS:]:
        members = stored(flag["rollouts"][0]["segment"]["key"])
        included = {"value": True, "segment_operator": "OR_SEGMENT_OPERATOR", "segments": members}
        rollout = {"rollout_type": "SEGMENT_ROLLOUT_TYPE", "rank": 1, "segment": included}
        snapshot["eval_rollouts"][flag["key"]] = [rollout]
        snapshot["flags"][flag["key"]] = {name: flag[name] for name in ("key", "type", "enabled")}
    edit(snapshot)
    encoded = base64.b64encode(json.dumps({"version": 1, "namespace": snapshot}).encode()).decode()
    return export, FliptAnswers(flags, encoded)


class FliptAnswers:
    """The SDK insists on a server. `start` takes the address of one that has no flags for it."""

    def __init__(self, flags, snapshot):
        self.flags, self.snapshot = flags, snapshot

    def start(self, url):
        self.client = FliptClient(ClientOptions(url=url, snapshot=self.snapshot, error_strategy=ErrorStrategy.FALLBACK))

    def __call__(self, fields):
        asked = (fields["targetingKey"], {name: str(value) for name, value in others(fields).items()})
        return {
            flag["key"]: self.client.evaluate_boolean(flag["key"], *asked).enabled
            if "rollouts" in flag
            else self.variant(flag, asked)
            for flag in self.flags
        }

    def variant(self, flag, asked):
        """This SDK stretches shares that leave a rest. For those, the reference is the algorithm of Flipt's server."""
        variant = self.client.evaluate_variant(flag["key"], *asked).variant_key or None
        shares = flag["rules"][0]["distributions"]
        if not variant or sum(own["rollout"] for own in shares) > 99.9:
            return variant
        bucket = zlib.crc32((flag["key"] + asked[0]).encode()) % 1000
        return next((own["variant"] for own in shares if (bucket := bucket - int(own["rollout"] * 10)) < 0), None)


def flagsmith(rng, edit=id):
    tests = [
        ("country", "EQUAL", "DE"),
        ("country", "IN", "FR,US"),
        ("age", "NOT_EQUAL", "17"),
        ("age", "GREATER_THAN_INCLUSIVE", "18"),
        ("email", "REGEX", ".*@example.com$"),
        ("email", "NOT_CONTAINS", "mail"),
        ("version", "LESS_THAN", "2.10.0:semver"),
        ("company", "IS_SET", None),
        (None, "PERCENTAGE_SPLIT", "25"),
        (None, "PERCENTAGE_SPLIT", "50"),
    ]
    ids = iter(range(100, 10_000))

    def state(number, **more):
        options = [
            {"id": next(ids), "percentage_allocation": share, "multivariate_feature_option": {"value": value}}
            for value, share in [("b", 10), ("c", 33.3)][: rng.choice([0, 2])]
        ]
        return {
            "feature": {"id": number, "name": f"flag-{number}", "type": "STANDARD"},
            "enabled": rng.random() < 0.5,
            "feature_state_value": rng.choice("ad"),
            "django_id": next(ids),
            "multivariate_feature_state_values": options,
            **more,
        }

    def rule():
        conditions = [{"property_": name, "operator": op, "value": value} for name, op, value in rng.sample(tests, 2)]
        return {"type": rng.choice(["ANY", "ANY", "ALL", "NONE"]), "rules": [], "conditions": conditions}

    segments = [
        {
            "id": number,
            "name": f"Segment {number}",
            "rules": [{"type": "ALL", "conditions": [], "rules": [rule() for _ in range(rng.randint(1, 2))]}],
            "feature_states": [
                state(flag, feature_segment={"priority": 9 - number}) for flag in rng.sample(range(FLAGS), 5)
            ],
        }
        for number in range(1, 7)
    ]
    overrides = [
        {"identifier": key, "identity_uuid": key, "identity_features": [state(1, multivariate_feature_state_values=[])]}
        for key in keys(3, 30)
    ]
    export = {"api_key": "K3y", "name": "Production", "feature_states": [state(number) for number in range(FLAGS)]}
    export |= {"project": {"segments": segments}, "identity_overrides": overrides}
    edit(export)
    context = map_environment_document_to_context(export)
    for key, segment in map_environment_document_to_identity_overrides_segments(export).items():
        context["segments"][f"identity {key}"] = segment

    def answers(fields):
        identity = {"identifier": fields["targetingKey"], "traits": others(fields)}
        found = get_evaluation_result(context | {"identity": identity})["flags"].items()
        return {key: own["enabled"] for key, own in found} | {f"{key}.value": own["value"] for key, own in found}

    return export, answers
