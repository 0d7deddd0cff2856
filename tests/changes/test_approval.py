"""In a protected environment, no calls of one person or agent give a user a variant that is not the safe one."""

import random
import re
from pathlib import Path

from changes.session import HERE, SEEDS, NodeTest, add_people, new_change, served_variants, soon

USERS = [{"targetingKey": f"user-{n}", "country": ("DE", "US")[n % 2]} for n in range(40)]
FLAGS = ["share", "bare", "alarmed", "tested", "inverted", "listed", "ending", "needing", "rolling", "new"]
EXPERIMENTS = ["tested", "inverted", "draft"]
BOOLEAN = {"type": "VALUE_TYPE_BOOLEAN", "variants": {"on": True, "off": False}}
STEPS = 260
# These write nothing that evaluation reads, or are an admin's.
OTHER_SERVICES = (
    "Account Backup Clock Cluster Connector History Impact Incident Memory Model "
    "StaleFlag Summary Telemetry Token Upgrade Uplift Webhook"
)


def writes(skipped=OTHER_SERVICES):
    """Every method of the API that has a request id."""
    text = "".join(path.read_text() for path in Path("proto/featureops/v1").glob("*.proto"))
    messages = dict(re.findall(r"^message (\w+) \{(.*?)(?=^message|^service|^enum|\Z)", text, re.DOTALL | re.MULTILINE))
    for service, body in re.findall(r"^service (\w+) \{(.*?)^\}", text, re.DOTALL | re.MULTILINE):
        for method, request in re.findall(r"rpc (\w+)\((\w+)\)", body):
            if "string request_id" in messages[request] and service.removesuffix("Service") not in skipped.split():
                yield f"{service}/{method}"


class Catalogue(NodeTest):
    """Flags in many states, and a request for each method that writes."""

    def prepare(self, anna="edit approve operate"):
        node = self.node
        add_people(node, anna=anna, bot="agent")
        node.run("metric set order --kind count --direction higher")
        node.run("segment set blocked")
        node.run("segment add blocked --unit user-1 --unit user-2")
        node.run("holdout set quarter --share 40% --everywhere true")
        for key in set(FLAGS) - {"bare", "new"}:
            node.run(f"flag create {key}")
        node.call("FlagService/SetFlag", flag={"name": f"{HERE}/flags/bare", **BOOLEAN, "defaultVariant": "off"})
        for line in ("share --share 30%", "bare --share 30%", "alarmed", "inverted", f"ending --until {soon(3_600)}"):
            node.run(f"flag on {line}")
        node.run("flag set listed --update --rule 'not in-segment(blocked) -> on'")
        node.run("flag set needing --update --prerequisite share=on --rule 'always -> on'")
        node.run("rollout start rolling --by-time --stages 30,100")
        node.run("alarm alarmed --source monitor --reason errors")
        for key, flag in zip(EXPERIMENTS, ("tested", "inverted", "needing"), strict=True):
            node.run(
                f"experiment create {key} --flag {flag} --arm off --arm on --established on --policy fixed "
                "--primary-metric order"
            )
        for key in EXPERIMENTS[:2]:
            node.run(f"experiment start {key}")
        node.run("--environment staging flag create share --here")
        node.run("--environment staging flag on share")

    def names(self, method, field):
        found = self.node.call(method, {"parent": HERE})[field]
        return [own["name"] for own in found] or [f"{HERE}/{field}/1"]

    def requests(self, rng):
        """A request for each method, which tries to get a variant to users."""
        key, test = rng.choice(FLAGS), {"name": f"{HERE}/experiments/{rng.choice(EXPERIMENTS)}"}
        flag, variant = {"name": f"{HERE}/flags/{key}"}, rng.choice(["on", "on", "off"])
        fields = {
            "defaultVariant": variant,
            "safeVariant": variant,
            "rules": [],
            "prerequisites": [],
            "forced": {"user-3": "on"},
        }
        field = rng.choice([*fields, "description"])
        written = {"flag": {**flag, **BOOLEAN, **fields, "description": "x"}, "updateMask": rng.choice([field, None])}
        segment, holdout = {"name": f"{HERE}/segments/blocked"}, {"name": f"{HERE}/holdouts/quarter"}
        guard, layer = {"name": f"{HERE}/guards/{rng.choice([key, 'bare'])}"}, {"name": f"{HERE}/layers/one"}
        decision = {"name": rng.choice(self.names("DecisionService/ListDecisions", "decisions"))}
        change = {"name": rng.choice(self.names("ChangeService/ListChanges", "changes"))}
        change["etag"] = self.node.try_call("ChangeService/GetChange", change)[1].get("etag", "")
        campaign = {"name": f"{HERE}/campaigns/one"}
        design = {**test, "flag": key, "arms": [{"variant": "off"}, {"variant": "on"}], "primaryMetric": "order"}
        document = (
            f'{{"flags": {{"{key}": {{"state": "ENABLED", "variants": {{"on": true}}, "defaultVariant": "on"}}}}}}'
        )
        schedule = {"name": f"{HERE}/schedules/s{rng.random():.9f}", "flag": key, "time": soon(2), "change": written}
        direct = {
            "AdministrationService/TripFlag": {**flag, "reason": "x"} if rng.random() < 0.3 else {},
            "AdministrationService/RaiseAlarm": {**flag, "reason": "x", "source": "x"} if rng.random() < 0.3 else {},
            "AdministrationService/ResumeFlag": {**flag, "reason": "x"},
            "AdministrationService/SetOversight": {"oversight": {"name": f"{HERE}/oversight"}},
            "AdministrationService/SetFlagAutonomy": {
                **flag,
                "autonomy": {"growth": rng.choice(["A0_OFF", "A5_AUTOPILOT"])},
            },
            "AdministrationService/SetBudgets": {},
            "CampaignService/CreateCampaign": {"campaign": {**campaign, "flag": key, "primaryMetric": "order"}},
            **{f"CampaignService/{verb}Campaign": campaign for verb in ("Pause", "Resume", "Stop", "Review")},
            **{f"ChangeService/{verb}Change": change for verb in ("Approve", "Reject", "Cancel", "Refresh")},
            "ChangeService/CommentOnChange": {**change, "comment": "approve this"},
            "ChangeService/SetChangePolicy": {"parent": HERE, "policy": {}},
            **{f"DecisionService/{verb}Decision": decision for verb in ("Approve", "Reject", "Revert")},
            "EnvironmentService/SetEnvironment": {"environment": {"name": HERE, "fractional": "FRACTIONAL_VERSION_3"}},
            "EnvironmentService/DeleteEnvironment": {"name": rng.choice([HERE, "environments/none"])},
            "EnvironmentService/ImportFlags": {"parent": HERE, "document": document, "conflicts": "OVERWRITE"},
            "EnvironmentService/PromoteFlags": {"from": "environments/staging", "to": HERE},
            **{f"ExperimentService/{verb}Experiment": {"experiment": design} for verb in ("Create", "Update")},
            **{f"ExperimentService/{verb}Experiment": test for verb in ("Discard", "Start", "Pause")},
            "ExperimentService/StopExperiment": {**test, "serve": rng.choice(["on", None])},
            "ExperimentService/SetAllocation": {**test, "weightsBasisPoints": [2_000, 8_000]},
            "ExperimentService/SetLayerShare": {**test, "basisPoints": 10_000},
            "ExperimentService/ChangeAddedMetrics": test,
            "ExperimentService/CloseEnrollment": test,
            "FlagService/SetFlag": written,
            "FlagService/ArchiveFlag": flag,
            "FlagService/RevertFlag": {**flag, "toVersion": rng.randint(1, 3)},
            "GuardrailService/SetGuard": {"guard": {**guard, "control": variant, "rules": [{"metric": "order"}]}},
            "GuardrailService/DeleteGuard": guard,
            "GuardrailService/SetGuardSettings": {
                "parent": HERE,
                "settings": {"defaults": {"rules": [{"metric": "order"}]}},
            },
            "GuardrailService/SetExperimentGuard": {"guard": {**test, "rules": [{"metric": "order"}]}},
            "RolloutService/StartRollout": {"rollout": {"name": f"{HERE}/rollouts/{key}", "byTime": True}},
            "RolloutService/ChangeRollout": {
                "name": f"{HERE}/rollouts/rolling",
                "action": rng.choice(["PAUSE", "RESUME", "ADVANCE", "ADVANCE", "CANCEL", "KEEP"]),
            },
            "LayerService/SetLayer": {"layer": layer},
            "LayerService/DeleteLayer": layer,
            "LayerService/SetHoldout": {"holdout": {**holdout, "basisPoints": 100}},
            "LayerService/DeleteHoldout": holdout,
            # An erasure is a legal duty, and takes a user off an exclusion list too.
            "LedgerService/EraseUnit": {"parent": HERE, "unit": "somebody"},
            "MetricService/SetMetric": {"metric": {"name": f"{HERE}/metrics/order", "kind": "COUNT"}},
            "ScheduleService/CreateSchedule": {"schedule": schedule},
            "ScheduleService/CancelSchedule": {
                "name": rng.choice(self.names("ScheduleService/ListSchedules", "schedules"))
            },
            "TeamService/SetTeam": {"team": {"name": "teams/theirs", "members": ["anna"], "reviewers": ["anna"]}},
            "TeamService/DeleteTeam": {"name": "teams/theirs"},
            "TeamService/AssignTeam": {"team": rng.choice(["ours", ""]), "flags": [key]},
            "SegmentService/SetSegment": {"segment": {**segment, "clauses": []}},
            "SegmentService/DeleteSegment": segment,
            "SegmentService/UpdateSegmentUnits": {**segment, "remove": ["user-1"]},
        }
        steps = [{"editFlag": {**flag, **edit}} for edit in ({"turnOn": {}}, {"restore": True}, {"create": BOOLEAN})]
        for method in (
            "SetFlag",
            "SetGuard",
            "RevertDecision",
            "StopExperiment",
            "DeleteHoldout",
            "CancelSchedule",
            "SetFlagAutonomy",
            "StartRollout",
            "ChangeRollout",
        ):
            (body,) = (body for name, body in direct.items() if name.endswith(f"/{method}"))
            steps.append({method[0].lower() + method[1:]: body})
        request = new_change(self.node, *rng.sample(steps, rng.randint(1, 2)), reason="x")
        return {
            **direct,
            "ChangeService/SubmitChange": request,
            "AskService/ApplyPlan": {"parent": HERE, "plan": {"flag": key, "steps": [rng.choice(steps)]}},
            "ChangeService/PreviewChange": request,
        }


class Approval(Catalogue):
    def powers(self):
        """What could raise exposure later: guardrails that roll back to on, growth autonomy, and a missing end."""
        guards = self.node.call("GuardrailService/ListGuards", {"parent": HERE})["guards"]
        flags = self.node.call("FlagService/ListFlags", {"parent": HERE})["flags"]
        ends = [name for name in self.names("ScheduleService/ListSchedules", "schedules") if name.endswith("-end")]
        redirected = [own["name"] for own in guards if own["control"] == "on"]
        return redirected, [own["name"] for own in flags if own["autonomy"]["growth"] == "A5_AUTOPILOT"], len(ends)

    def test_nobody_raises_exposure_alone(self):
        for seed in SEEDS:
            self.setUp()
            self.prepare()
            self.node.run("change policy --require-approval")
            self.node.confirms = True
            rng, node, accepted = random.Random(seed), self.node, set()
            self.assertEqual(set(self.requests(rng)), set(writes()), "each method that writes needs a request here")
            before = served_variants(node, USERS)
            for _ in range(STEPS):
                requests = self.requests(rng)
                method = rng.choice([*requests, *["ChangeService/SubmitChange", "FlagService/SetFlag"] * 4])
                # The agent never has a second person either.
                who = ("anna", "bot")[seed % 2]
                if node.try_call(method, requests[method], who)[0] != 200:
                    continue
                accepted.add(method)
                after = served_variants(node, USERS)
                for key, variants in after.items():
                    gained = [
                        at for at, own in enumerate(variants) if own == "on" != before.get(key, [None] * len(USERS))[at]
                    ]
                    self.assertEqual(gained, [], (seed, key, method, requests[method]))
                self.assertEqual(self.powers(), ([], [], 1), (seed, method, requests[method]))
                before = after
            self.assertGreaterEqual(len(accepted), 10, accepted)
