"""The review is what happens, for the catalogue's operations two at a time, and the audit log finds each change."""

import random
import re
from pathlib import Path

from changes.session import HERE, SEEDS, new_change, served_variants, soon
from changes.test_approval import USERS, Catalogue
from harness import wait_for

STEPS = 14
TIMED = {"setFlag", "archiveFlag", "editFlag"}


def catalogue():
    """The names of the operations that a change request can hold."""
    text = re.search(
        r"^message AskStep \{(.*?)^\}", Path("proto/featureops/v1/ask.proto").read_text(), re.DOTALL | re.MULTILINE
    )[1]
    return {re.sub("_(.)", lambda own: own[1].upper(), name) for name in re.findall(r"Request (\w+) =", text)}


class Pairs(Catalogue):
    def operations(self, rng):
        bodies = {method.split("/")[1]: body for method, body in self.requests(rng).items()}
        known = {name[0].lower() + name[1:]: body for name, body in bodies.items()}
        edit = rng.choice(
            [{"turnOn": {"basisPoints": rng.choice([2_000, 10_000])}}, {"turnOff": {}}, {"restore": True}]
        )
        known["editFlag"] = {"name": known["archiveFlag"]["name"], **edit}
        known["concludeExperiment"] = {"name": known["stopExperiment"]["name"], "conclusion": "x"}
        self.assertEqual(catalogue() - set(known), set(), "each operation needs a request")
        return {name: known[name] for name in sorted(catalogue() - {"tripFlag"})}

    def flags(self):
        listed = self.node.call("FlagService/ListFlags", {"parent": HERE, "showArchived": True})["flags"]
        return {own["name"].rsplit("/", 1)[1]: own["flagVersion"] for own in listed}

    def audit(self, **filters):
        return self.node.call("AdministrationService/ListAudit", filters).get("records", [])

    def is_accepted(self, *steps, **fields):
        return (
            self.node.try_call(
                "ChangeService/SubmitChange", {**new_change(self.node, *steps, **fields), "validateOnly": True}
            )[0]
            == 200
        )

    def submit(self, steps, time):
        node, last = self.node, int(self.audit(pageSize=1)[0]["number"])
        request, before, versions = new_change(node, *steps, applyTime=time), served_variants(node, USERS), self.flags()
        preview = node.call("ChangeService/PreviewChange", request)
        self.assertEqual(self.flags(), versions, "a preview wrote")
        stored = node.call("ChangeService/SubmitChange", request)
        self.assertEqual(*[(own["review"]["summary"], own["review"]["diff"]) for own in (preview, stored)])
        wait_for(
            "the change", lambda: node.call("ChangeService/GetChange", {"name": stored["name"]})["state"] != "SCHEDULED"
        )
        after, review = served_variants(node, USERS), stored["review"]
        told = {*stored["flags"], *review["dependentFlags"], *re.findall(r"[\w-]+", " ".join(review["warnings"]))}
        # A holdout and the environment's hashing reach every experiment, as the summary says.
        if not re.search("holdout|settings of", review["summary"]):
            self.assertEqual(
                {key for key in {*before, *after} if before.get(key) != after.get(key)} - told, set(), review
            )
        for key in (key for key, version in self.flags().items() if versions.get(key) != version):
            found = [
                own
                for own in self.audit(flag=key)
                if int(own["number"]) > last and not own["action"].startswith("change.")
            ]
            self.assertTrue(found and all(key in own["flags"] for own in found), (key, review["summary"]))

    def test_reviews_and_the_audit_log_name_every_flag_that_changes(self):
        drawn = set()
        for seed in SEEDS:
            self.setUp()
            self.prepare()
            rng = random.Random(seed)
            for _ in range(STEPS):
                steps = []
                for _ in range(2):
                    # Those that were not drawn yet come first.
                    pool = sorted(
                        self.operations(rng).items(),
                        key=lambda own: (own[0] in drawn and rng.random() < 0.9, rng.random()),
                    )
                    # A schedule of its own would apply during a later step.
                    pool = [
                        {
                            name: body | {"schedule": body["schedule"] | {"time": soon(3_600)}}
                            if "schedule" in body
                            else body
                        }
                        for name, body in pool
                    ]
                    steps += [next(step for step in pool if step not in steps and self.is_accepted(*steps, step))]
                names = {name for step in steps for name in step}
                is_timed = names <= TIMED and self.is_accepted(*steps, applyTime=soon(60))
                self.submit(steps, soon(3) if is_timed else None)
                drawn |= names
        self.assertGreaterEqual(len(drawn), 20, drawn)
