"""Several teams on one cluster: what a member can change, who approves, and what each is told."""

import csv
import json
import random
from pathlib import Path

from changes.session import HERE, SEEDS, Forms, NodeTest, add_people, console_page, served_variants, soon
from changes.test_approval import EXPERIMENTS, FLAGS, USERS, Catalogue, writes
from harness import wait_for

THEIRS = sorted(set(FLAGS) - {"new"})
LISTS = [
    ("FlagService/ListFlags", "flags"),
    ("GuardrailService/ListGuards", "guards"),
    ("ExperimentService/ListExperiments", "experiments"),
    ("RolloutService/ListRollouts", "rollouts"),
    ("ScheduleService/ListSchedules", "schedules"),
    ("CampaignService/ListCampaigns", "campaigns"),
    ("ChangeService/ListChanges", "changes"),
    ("DecisionService/ListDecisions", "decisions"),
]


class Limits(Catalogue):
    def theirs(self):
        """All that the other team's flags are, serve and wait for."""
        found = {"variants": {key: own for key, own in served_variants(self.node, USERS).items() if key in THEIRS}}
        for method, field in LISTS:
            for own in self.node.call(method, {"parent": HERE})[field]:
                keys = {name.rsplit("/", 1)[-1] for name in own.get("flags") or [own.get("flag") or own["name"]]}
                is_request = field == "changes" and own["author"]["id"] == "anna" and own["state"] != "APPLIED"
                if keys & set(THEIRS) and not is_request:
                    found[own["name"]] = [
                        own.get(name) for name in ("etag", "state", "team", "trip", "autonomy", "rules")
                    ]
                    found[own["name"]] += [own.get("status")] * (field == "decisions")
        for method, name in (
            ("MetricService/GetMetric", "metrics/order"),
            ("SegmentService/GetSegment", "segments/blocked"),
        ):
            found[name] = self.node.call(method, {"name": f"{HERE}/{name}"})["etag"]
        return found

    def test_no_method_lets_a_member_change_another_teams_flag(self):
        for seed in SEEDS:
            self.setUp()
            self.prepare(anna="member edit approve operate")
            node, rng, accepted = self.node, random.Random(seed), set()
            node.run("team set ours --reviewer anna")
            node.run("team set theirs --member bot")
            node.run(f"team assign theirs --flag {','.join(THEIRS)}")
            node.run("change submit --request-approval --reason x -- flag on share")
            node.run("change submit --request-approval --reason x -- segment remove blocked --unit user-1")
            before = self.theirs()
            for method in rng.sample(sorted(writes()) * 4, 4 * len(set(writes()))):
                request = self.requests(rng)[method]
                if node.try_call(method, request, "anna")[0] == 200:
                    accepted.add(method)
                    self.assertEqual(self.theirs(), before, (seed, method, request))
            self.assertIn("ChangeService/CommentOnChange", accepted)

    def test_the_other_services_refuse_a_member_too(self):
        self.prepare(anna="member edit approve operate")
        node, flag = self.node, {"name": f"{HERE}/flags/share"}
        node.run("team set ours --reviewer anna")
        node.run("team set theirs --member bot")
        node.run(f"team assign theirs --flag {','.join(THEIRS)}")
        node.run("webhook create ops --url http://127.0.0.1:9/ --event digest --flag none")
        token, hook = {"name": "tokens/anna", "roles": ["ADMIN"]}, {"name": f"{HERE}/webhooks/ops"}
        memory, scan = {"name": f"{HERE}/memory-imports/old"}, {"name": f"{HERE}/scans/shop"}
        wait_for("an incident", lambda: node.call("IncidentService/ListIncidents", {"parent": HERE})["incidents"])
        incident = self.names("IncidentService/ListIncidents", "incidents")[0]
        requests = {
            "AccountService/InvitePerson": {"token": {"name": "tokens/ben", "roles": ["ADMIN"]}},
            "BackupService/RecordBackup": {"backup": {"position": 1}},
            "ClockService/ConfirmTime": {"time": soon(0)},
            "ClusterService/InitializeCluster": {},
            "ClusterService/JoinCluster": {},
            "ClusterService/RebalanceOwners": {},
            "ClusterService/ReplaceMember": {"oldNode": 1, "newNode": 2},
            **{
                f"ClusterService/{name}": {"node": 1}
                for name in [
                    "AddLearner",
                    "PromoteMember",
                    "RemoveMember",
                    "TransferLeadership",
                    "DrainMember",
                    "SetOwnerWeight",
                ]
            },
            "ConnectorService/ResetConnector": {"name": "connectors/kafka"},
            "HistoryService/SetHistory": {"settings": {"retentionDays": 1}},
            "ImpactService/SetContextSample": {"parent": HERE, "sample": {"disabled": True}},
            "IncidentService/ResolveIncident": {"name": incident, "resolution": "x"},
            "IncidentService/RecordIncidentEvent": {"parent": HERE, "event": {"kind": "deploy", "description": "x"}},
            "MemoryService/ImportMemory": {**memory, "entries": [{"id": "a", "description": "x"}]},
            "MemoryService/DeleteMemoryImport": memory,
            **{f"ModelService/{verb}Model": {"name": "models/stale"} for verb in ("Train", "Rollback")},
            "ModelService/SetSearchModel": {"enabled": False},
            "StaleFlagService/KeepFlag": {**flag, "reason": "x"},
            "StaleFlagService/UploadCodeScan": {**scan, "scan": {}},
            "StaleFlagService/DeleteCodeScan": scan,
            "SummaryService/ConcludeExperiment": {"name": f"{HERE}/experiments/{EXPERIMENTS[0]}", "learned": "x"},
            "TelemetryService/SetTelemetrySettings": {"settings": {"periodSeconds": 5}},
            **{f"TokenService/{verb}Token": {"token": token} for verb in ("Create", "Update")},
            **{f"TokenService/{verb}Token": {"name": "tokens/bot"} for verb in ("Revoke", "Rotate")},
            "UpgradeService/RaiseLevel": {},
            "UpliftService/TrainUplift": {"name": f"{HERE}/experiments/{EXPERIMENTS[0]}"},
            "WebhookService/CreateWebhook": {"webhook": {"name": f"{HERE}/webhooks/new", "url": "http://127.0.0.1:9/"}},
            **{f"WebhookService/{verb}Webhook": hook for verb in ("Delete", "Ping")},
        }
        self.assertEqual(set(requests), set(writes(skipped="")) - set(writes()))
        before = self.theirs()
        answers = {method: node.try_call(method, request, "anna") for method, request in requests.items()}
        # These find no data to work on, before they would write. A model changes no flag.
        for method in ("ModelService/RollbackModel", "UpliftService/TrainUplift"):
            self.assertEqual(answers.pop(method)[1]["reason"], "WRONG_STATE")
        # Every team announces its own deploys.
        self.assertEqual(answers.pop("IncidentService/RecordIncidentEvent")[0], 200)
        self.assertEqual({method: own[1].get("message") for method, own in answers.items() if own[0] != 403}, {})
        self.assertEqual(self.theirs(), before)


class Teams(NodeTest):
    def setUp(self):
        super().setUp()
        node = self.node
        add_people(node, anna="member edit", ben="member edit approve", cleo="member edit approve", lead="edit approve")
        node.run("team set pay --member anna --reviewer ben --require-reviewer")
        node.run("team set search --reviewer cleo")
        node.run("environment set staging")
        node.run("flag create checkout", "anna")
        node.run("flag create ranking", "cleo")

    def test_a_flags_audit_filter_finds_each_kind_of_refusal(self):
        node = self.node
        node.tokens["guest"] = node.read("token create guest --role view")["secret"]
        flag = {"state": "ENABLED", "variants": {"on": True, "off": False}, "defaultVariant": "on"}
        Path(node.folder, "flagd.json").write_text(json.dumps({"flags": {"checkout": flag}}))
        Path(node.folder, "flags.yaml").write_text("flags: {checkout: {variants: {'on': true}, defaultVariant: 'on'}}")
        lines = [
            "flag on checkout",
            f"apply {node.folder}/flags.yaml --overwrite",
            f"flag import {node.folder}/flagd.json --overwrite",
        ]
        attempts = [(line, "cleo") for line in lines] + [("resume checkout --reason x", "anna"), (lines[0], "guest")]
        for line, who in attempts:
            node.refused(line, who)
        self.assertEqual(node.try_call("FlagService/ArchiveFlag", {"name": f"{HERE}/flags/checkout"}, "guest")[0], 403)

        def callers():
            rows = csv.DictReader(node.run("audit list --flag checkout --refused --csv").splitlines())
            return sorted(own["principal_id"] for own in rows)

        wait_for("the records", lambda: len(callers()) > len(attempts))
        self.assertEqual(callers(), sorted([who for _, who in attempts] + ["guest"]))


class WithoutTeams(NodeTest):
    def gets(self, key, **attributes):
        return served_variants(self.node, [{"targetingKey": "u", **attributes}])[key][0]

    def test_a_status_says_what_is_served(self):
        node = self.node
        node.run("flag set cache --type boolean --variant on=true --variant off=false --default on --safe on --off")
        node.run("flag create size --variant small=25 --variant large=100")
        node.run("flag create plain")
        for text in (node.run("flag list"), console_page(node, "flags")):
            self.assertEqual([own in text for own in ("Serves on", "Serves small", "Serves off")], [True, True, False])

    def test_a_condition_of_another_type_than_the_traffic_warns_everywhere(self):
        node = self.node
        node.run("flag create ranking")

        def is_seen():
            for number in range(50):
                node.post(
                    "/ofrep/v1/evaluate/flags/ranking", {"context": {"targetingKey": f"u{number}", "accountId": "1001"}}
                )
            return node.call("ImpactService/GetContextSample", {"parent": HERE})["seen"]

        wait_for("the sample", is_seen)
        for line in ("on ranking --for 'accountId not in [1001]'", "set ranking --update --rule 'accountId = 7 -> on'"):
            ended = node.attempt(f"flag {line} --dry-run")
            self.assertIn("clients send accountId as text", ended.stdout + ended.stderr, line)
        self.assertNotIn("clients send", node.run("flag on ranking --for 'accountId = \"7\"' --dry-run"))

    def test_release_reads_ids_and_versions_as_the_rule_editor_does(self):
        self.node.run("flag create ranking")
        rows = [("accountId", "NOT_IN", "1001,1002"), ("appVersion", "GREATER_OR_EQUAL", "2.10")]
        fields = "".join(f"&audience.attribute={a}&audience.operator={b}&audience.values={c}" for a, b, c in rows)
        form = Forms(console_page(self.node, f"flags/ranking/release?to=share&share=100{fields}")).having("reviewed")
        console_page(self.node, "flags/ranking/release", form, "save")
        users = [("1001", "3.0.1"), ("7", "2.10.0"), ("7", "2.9.0")]
        self.assertEqual([self.gets("ranking", accountId=a, appVersion=b) for a, b in users], ["off", "on", "off"])

    def test_the_switch_takes_a_start_and_an_end_in_one_review(self):
        self.node.run("flag create sale")
        form = Forms(console_page(self.node, "flags/sale/release?to=on")).having("reviewed")
        times = {"apply_time": soon(3), "end_time": soon(8)}
        console_page(
            self.node,
            "flags/sale/release",
            [[name, times.get(name, "").removesuffix("Z") or value] for name, value in form],
            "save",
        )
        for variant in ("on", "off"):
            wait_for(variant, lambda variant=variant: self.gets("sale") == variant)
