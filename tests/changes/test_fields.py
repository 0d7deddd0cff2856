"""Every writable field of a flag survives every way of writing it."""

import re
from pathlib import Path

from changes.session import HERE, NodeTest, get_flag, new_change, review_form, soon
from harness import wait_for

BASE = {"type": "VALUE_TYPE_STRING", "variants": {"a": "1", "b": "2"}, "defaultVariant": "a", "safeVariant": "a"}
SPLIT = {
    "variants": [{"variant": "b", "weightBasisPoints": 10_000}],
    "sticky": False,
    "runs": [],
    "attribute": "account",
}
# Each field with another value, and what must change with it.
EDITS = {
    "type": {"type": "VALUE_TYPE_NUMBER", "variants": {"a": 1, "b": 2}},
    "variants": {"variants": {"a": "1", "b": " two\n"}},
    "default_variant": {"defaultVariant": "b"},
    "safe_variant": {"safeVariant": "b"},
    "off_variant": {"offVariant": "b"},
    "rules": {"rules": [{"id": "one", "name": "The first", "conditions": [], "split": SPLIT}]},
    "disabled": {"disabled": True},
    "disabled_serves_safe": {"disabled": True, "disabledServesSafe": True},
    "disabled_serves_off": {"disabled": True, "disabledServesSafe": True, "disabledServesOff": True},
    "display_name": {"displayName": "Wallet payments"},
    "description": {"description": "Some words"},
    "owner": {"owner": "payments"},
    "tags": {"tags": ["web"]},
    "stale_after_seconds": {"staleAfterSeconds": "300"},
    "targeting": {"targeting": '{"if":[true,"b"]}'},
    "metadata": {"metadata": {"team": "shop"}},
    "purpose": {"purpose": "PERMANENT"},
    "prerequisites": {"prerequisites": [{"flag": "other", "variants": ["on"]}]},
    "forced": {"forced": {"qa": "b"}},
    "for_clients": {"forClients": True},
    "float_variants": {"type": "VALUE_TYPE_NUMBER", "variants": {"a": 1, "b": 2}, "floatVariants": True},
}


class Fields(NodeTest):
    def test_the_edits_cover_the_message(self):
        text = Path("proto/featureops/v1/flag.proto").read_text()
        writable = text[text.index("message Flag {") : text.index("// Output only from here on.")]
        self.assertEqual(set(re.findall(r" (\w+) = \d+;", writable)) - {"name", "imported"}, set(EDITS))

    def test_every_field_survives_every_path(self):
        node, staging = self.node, "environments/staging"
        node.run("--environment staging flag create other")

        def write(key, fields, place=HERE, **more):
            return {"flag": {"name": f"{place}/flags/{key}", **BASE, **fields}, **more}

        def submit(key, edit, **fields):
            request = new_change(node, {"setFlag": write(key, edit)}, reason="test", **fields)
            change = node.call("ChangeService/SubmitChange", request)
            self.assertNotEqual(change["review"]["diff"], "", edit)
            return change

        def approved(key, edit):
            change = submit(key, edit, requestApproval=True)
            node.run(f"--principal human:ben change approve {change['name']}")

        def promoted(key, edit):
            node.call("FlagService/SetFlag", write(key, edit, staging))
            node.call(
                "EnvironmentService/PromoteFlags", {"from": staging, "to": HERE, "flags": [key], "keepLabels": False}
            )

        def reverted(key, edit):
            for fields in (edit, {}):
                node.call("FlagService/SetFlag", write(key, fields))
            node.run(f"flag revert {key} --to 2")

        def kept_by_forms(key, edit):
            node.call("FlagService/SetFlag", write(key, edit))
            self.assertIsNone(review_form(node, f"flags/{key}"), edit)
            self.assertIsNone(review_form(node, f"flags/{key}/settings"), edit)

        paths = {
            "masked": lambda key, edit: node.call("FlagService/SetFlag", write(key, edit, updateMask=",".join(edit))),
            "approved": approved,
            "promoted": promoted,
            "reverted": reverted,
            "forms": kept_by_forms,
            # Last, because a promotion must be tried again if a schedule fires during it.
            "timed": lambda key, edit: submit(key, edit, applyTime=soon(4)),
        }
        # Overrides belong to their environment.
        cases = [(path, field) for path in paths for field in EDITS if (path, field) != ("promoted", "forced")]
        for path, field in cases:
            node.call("FlagService/SetFlag", write(f"{path}-{field}", {}))
            paths[path](f"{path}-{field}", EDITS[field])
        wait_for("the schedules", lambda: not node.call("ScheduleService/ListSchedules", {"parent": HERE})["schedules"])
        for path, field in cases:
            flag = get_flag(node, f"{path}-{field}")
            self.assertEqual({name: flag[name] for name in EDITS[field]}, EDITS[field], path)
