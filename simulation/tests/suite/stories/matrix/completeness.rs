//! Every command and every method that writes is an operation of the matrix, or is exempt for a reason.

use std::collections::BTreeSet;

use featureops_core::access::rules;
use featureops_simulation::story::Story;
use prost::Message as _;

use super::operations::OPERATIONS;

/// A command with one of these options writes.
const WRITE_OPTIONS: [&str; 5] = [
    "`--dry-run`",
    "`--request-id ",
    "`--apply`",
    "`--upload`",
    "`--yes`",
];

/// The commands that are doors.
const DOORS: [&str; 4] = ["apply", "ask", "change refresh", "change submit"];

/// A reason, and the commands and methods that it exempts. An entry that ends in a space or a slash stands for a whole group.
const EXEMPT: [(&str, &[&str]); 8] = [
    (
        "They run the cluster, and a story has one node. The fault simulation covers them",
        &[
            "cluster ",
            "clock confirm",
            "connector reset",
            "upgrade raise",
            "budget set",
            "backup create",
            "restore",
            "ClusterService/",
            "ClockService/",
            "ConnectorService/",
            "UpgradeService/",
            "BackupService/",
            "AdministrationService/SetBudgets",
            "HistoryService/CheckHistory",
        ],
    ),
    (
        "They change who may act, and no flag. `grants.rs` and `accounts/` cover them",
        &[
            "token ",
            "team delete",
            "TokenService/",
            "AccountService/",
            "TeamService/DeleteTeam",
        ],
    ),
    (
        "They send events, and define nothing. `tables/` generates the loads",
        &["event load", "exposure ", "outcome send", "LoadService/"],
    ),
    (
        "They change only advice, which serves no user",
        &[
            "stale ",
            "model ",
            "memory ",
            "impact sample",
            "StaleFlagService/",
            "ModelService/",
            "MemoryService/",
            "ImpactService/SetContextSample",
            "UpliftService/TrainUplift",
        ],
    ),
    (
        "They set up the matrix's own observer",
        &["webhook ", "WebhookService/"],
    ),
    (
        "They say where telemetry comes from, which needs a sender. `rollouts/` has one",
        &[
            "telemetry configure",
            "guardrail prometheus",
            "TelemetryService/",
        ],
    ),
    (
        "It needs a trained model, and then writes rules as `flag set` does",
        &["experiment uplift"],
    ),
    (
        "They only read, although viewing is not enough for them",
        &["ImpactService/AssessImpact", "HistoryService/HashUnits"],
    ),
];

/// The methods that the operations and doors call, each with one command that calls it.
const CALLED: &[(&str, &str)] = &[
    ("TripFlag", "trip"),
    ("ResumeFlag", "resume"),
    ("RaiseAlarm", "alarm"),
    ("SetOversight", "freeze add"),
    ("SetFlagAutonomy", "autonomy set"),
    ("SetGuard", "guardrail set"),
    ("DeleteGuard", "guardrail remove"),
    ("SetGuardSettings", "guardrail defaults"),
    ("SetExperimentGuard", "experiment run"),
    ("StartRollout", "rollout start"),
    ("ChangeRollout", "rollout pause"),
    ("ResolveIncident", "incident resolve"),
    ("RecordIncidentEvent", "incident event"),
    ("SetTeam", "team set"),
    ("AssignTeam", "team assign"),
    ("ApproveDecision", "decision approve"),
    ("RejectDecision", "decision reject"),
    ("RevertDecision", "decision revert"),
    ("SetEnvironment", "environment set"),
    ("DeleteEnvironment", "environment delete"),
    ("ImportFlags", "flag import"),
    ("PromoteFlags", "environment promote"),
    ("CreateExperiment", "experiment create"),
    ("UpdateExperiment", "experiment edit"),
    ("DiscardExperiment", "experiment discard"),
    ("StartExperiment", "experiment start"),
    ("PauseExperiment", "experiment pause"),
    ("StopExperiment", "experiment stop"),
    ("SetAllocation", "experiment set-allocation"),
    ("SetLayerShare", "experiment layer-share"),
    ("ChangeAddedMetrics", "experiment add-metric"),
    ("CloseEnrollment", "experiment close"),
    ("ConcludeExperiment", "experiment conclude"),
    ("SetFlag", "flag set"),
    ("ArchiveFlag", "flag archive"),
    ("RevertFlag", "flag revert"),
    ("CreateCampaign", "campaign create"),
    ("PauseCampaign", "campaign pause"),
    ("ResumeCampaign", "campaign resume"),
    ("StopCampaign", "campaign stop"),
    ("ReviewCampaign", "campaign approve"),
    ("SubmitChange", "change submit"),
    ("ApproveChange", "change approve"),
    ("RejectChange", "change reject"),
    ("CancelChange", "change cancel"),
    ("RefreshChange", "change refresh"),
    ("CommentOnChange", "change comment"),
    ("SetChangePolicy", "change policy"),
    ("ApplyPlan", "ask"),
    ("SetLayer", "layer set"),
    ("DeleteLayer", "layer delete"),
    ("SetHoldout", "holdout set"),
    ("DeleteHoldout", "holdout delete"),
    ("EraseUnit", "unit erase"),
    ("SetHistory", "history set"),
    ("SetMetric", "metric set"),
    ("CreateSchedule", "schedule create"),
    ("CancelSchedule", "schedule cancel"),
    ("SetSegment", "segment set"),
    ("DeleteSegment", "segment delete"),
    ("UpdateSegmentUnits", "segment add"),
];

/// From the reference, which the command line generates from its tree of commands.
fn writing_commands() -> BTreeSet<String> {
    let reference = Story::play(1, |story| story.operator().run("reference"));
    let sections = reference.split("# featureops ").skip(1);
    let writing = sections.filter(|section| {
        WRITE_OPTIONS
            .iter()
            .any(|option| section.contains(&format!("- {option}")))
    });
    writing
        .map(|section| section.lines().next().unwrap().to_owned())
        .collect()
}

/// As `FlagService/SetFlag`.
fn writing_methods() -> BTreeSet<String> {
    let descriptors =
        prost_types::FileDescriptorSet::decode(featureops_proto::COMPACT_DESCRIPTORS).unwrap();
    let public = descriptors
        .file
        .iter()
        .filter(|file| file.package() == "featureops.v1");
    let mut methods = BTreeSet::new();
    for service in public.flat_map(|file| &file.service) {
        let names = service
            .method
            .iter()
            .map(|method| format!("{}/{}", service.name(), method.name()));
        let rule = |name: &String| rules::of(&format!("/featureops.v1.{name}")).unwrap();
        methods.extend(names.filter(|name| rule(name).kind() == rules::Kind::Write));
    }
    methods
}

fn is_covered_by(entry: &str, write: &str) -> bool {
    entry == write || (entry.ends_with([' ', '/']) && write.starts_with(entry))
}

fn is_tried(command: &str) -> bool {
    let mut lines = OPERATIONS.iter().map(|operation| operation.command);
    DOORS.contains(&command) || lines.any(|line| line.starts_with(&format!("{command} ")))
}

fn unlisted(writes: &BTreeSet<String>) -> Vec<&str> {
    let is_exempt = |write: &str| {
        EXEMPT
            .iter()
            .flat_map(|(_, entries)| *entries)
            .any(|entry| is_covered_by(entry, write))
    };
    let is_called = |write: &str| {
        let mut called = CALLED.iter();
        called.any(|(method, command)| write.ends_with(&format!("/{method}")) && is_tried(command))
    };
    let writes = writes.iter().map(String::as_str);
    writes
        .filter(|write| !is_tried(write) && !is_called(write) && !is_exempt(write))
        .collect()
}

#[test]
fn every_write_is_an_operation_or_exempt() {
    let mut writes = writing_commands();
    writes.extend(writing_methods());
    assert!(
        writes.contains("flag on") && writes.contains("FlagService/SetFlag"),
        "{writes:?}"
    );
    assert_eq!(
        unlisted(&writes),
        [""; 0],
        "add an operation to matrix/operations/, or an exemption with its reason to this file"
    );

    for entry in EXEMPT.iter().flat_map(|(_, entries)| *entries) {
        assert!(
            writes.iter().any(|write| is_covered_by(entry, write)),
            "'{entry}' exempts no write"
        );
    }
}

#[test]
fn a_new_write_is_noticed() {
    let writes = [
        "flag on",
        "flag rename",
        "FlagService/RenameFlag",
        "token create",
    ]
    .map(str::to_owned);
    assert_eq!(
        unlisted(&writes.into()),
        ["FlagService/RenameFlag", "flag rename"]
    );
}
