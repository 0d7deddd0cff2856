//! The table: what each way in takes. What is not in it is not there, so a method that is forgotten is closed, and a test that
//! walks every service fails until somebody has decided.

use At::{Anywhere, Handler, Listed, Names, Nothing, Whole};
use Flags::{All, Any, ByName, In};
use featureops_proto::v1::token::Role::{
    self, Admin, Agent, Approve, Backup, Browser, Edit, Evaluate, Load, Member, Operate, Relay,
    Scan, Track, View,
};

/// What one way in takes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rule {
    /// Any of them.
    pub roles: &'static [Role],
    /// Who needs no token.
    pub strangers: Strangers,
    /// What it is about.
    pub at: At,
    /// Of which flags.
    pub flags: Flags,
}

/// Who is let in without a token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Strangers {
    /// Nobody, once there are tokens.
    Never,
    /// Whoever may evaluate without one.
    Evaluate,
    /// Whoever is on this machine.
    Loopback,
    /// Everybody.
    Always,
}

/// Where a request says which environment it is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum At {
    /// It is about none.
    Nothing,
    /// It is about all of them: a token with a scope is refused.
    Whole,
    /// In these fields: a resource's name, or an environment's. Each must be of the token's scope.
    Names(&'static [&'static str]),
    /// It is about all of them, but its handler allows a part of it to a token with a scope, or with the role in a single one.
    Anywhere,
    /// It lists, and its handler leaves out what is beyond the scope.
    Listed,
    /// Its handler looks, for there are many requests in one, or no time for a second look.
    Handler,
}

/// What a request concerns, of a token that is of some flags only.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Flags {
    /// No flag of others: it may pass.
    Any,
    /// Others too: it may not.
    All,
    /// The flag that the resource is, or is about.
    ByName,
    /// The flag whose id stands in this field.
    In(&'static str),
    /// Those that its handler leaves in.
    Left,
}

/// What a request is counted as.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Changes nothing.
    Read,
    /// A command.
    Write,
    /// Reporting events.
    Fact,
}

impl Rule {
    /// What it is counted as.
    #[must_use]
    pub fn kind(&self) -> Kind {
        match self.roles {
            [Track, ..] => Kind::Fact,
            [View | Evaluate | Relay, ..] | [] => Kind::Read,
            _ => Kind::Write,
        }
    }
}

const fn rule(roles: &'static [Role], at: At, flags: Flags) -> Rule {
    Rule {
        roles,
        strangers: Strangers::Never,
        at,
        flags,
    }
}

const fn view(at: At, flags: Flags) -> Rule {
    rule(&[View], at, flags)
}

const fn edit(at: At, flags: Flags) -> Rule {
    rule(&[Edit], at, flags)
}

const EVALUATE: Rule = Rule {
    roles: &[Evaluate, Browser],
    ..SYNC
};
/// Definitions can name users, so a browser token may not fetch them.
const SYNC: Rule = Rule {
    roles: &[Evaluate],
    strangers: Strangers::Evaluate,
    at: Handler,
    flags: Any,
};
const TRACK: Rule = rule(&[Track], Handler, Any);
/// Events from an SDK or an analytics library.
pub const SDK_EVENTS: Rule = rule(&[Track, Browser], Handler, Any);
const RELAY: Rule = rule(&[Relay, Admin], Handler, All);
const LOAD: Rule = rule(&[Track], Names(&["parent"]), All);
const REPLACE: Rule = rule(&[Load], Names(&["parent"]), All);
const TELEMETRY: Rule = rule(&[Track], Handler, All);
const ADMIN: Rule = rule(&[Admin], Whole, All);
const BACKUP: Rule = rule(&[Admin, Backup], Whole, All);
const PUBLIC: Rule = Rule {
    roles: &[],
    strangers: Strangers::Always,
    at: Nothing,
    flags: Any,
};
const METRICS: Rule = Rule {
    roles: &[View],
    strangers: Strangers::Loopback,
    at: Nothing,
    flags: Any,
};
/// The webhook's body is read as the request of `RaiseAlarm`, and held against the scope there.
const ALARM: Rule = rule(&[Operate, Agent], Handler, Any);

/// The roles that allow some write for which approval can be required. An approver can request to revert a decision.
const REQUESTERS: &[Role] = &[Edit, Operate, Approve];

/// By service and method. Evaluation first: it is asked for most.
const METHODS: &[(&str, &[(&str, Rule)])] = &[
    (
        "featureops.v1.EvaluationService",
        &[
            ("Evaluate", EVALUATE),
            ("EvaluateAll", EVALUATE),
            ("EvaluateStream", EVALUATE),
            ("Explain", rule(&[Evaluate, View], Handler, Any)),
        ],
    ),
    (
        "flagd.evaluation.v1.Service",
        &[
            ("ResolveAll", EVALUATE),
            ("ResolveBoolean", EVALUATE),
            ("ResolveString", EVALUATE),
            ("ResolveFloat", EVALUATE),
            ("ResolveInt", EVALUATE),
            ("ResolveObject", EVALUATE),
            ("EventStream", EVALUATE),
        ],
    ),
    (
        "flagd.evaluation.v2.Service",
        &[
            ("ResolveBoolean", EVALUATE),
            ("ResolveString", EVALUATE),
            ("ResolveFloat", EVALUATE),
            ("ResolveInt", EVALUATE),
            ("ResolveObject", EVALUATE),
            ("EventStream", EVALUATE),
        ],
    ),
    (
        "featureops.v1.FactService",
        &[
            ("ReportExposures", TRACK),
            ("ReportOutcomes", TRACK),
            ("StreamFacts", TRACK),
        ],
    ),
    (
        "featureops.v1.TrackingService",
        &[("ReportActivity", SDK_EVENTS)],
    ),
    (
        "featureops.v1.RelayService",
        &[
            ("WatchRules", RELAY),
            ("ResolveFlags", RELAY),
            ("ReportRelay", RELAY),
        ],
    ),
    (
        "featureops.v1.LoadService",
        &[
            ("PrepareLoad", LOAD),
            ("FindEvents", LOAD),
            ("GetOverlap", LOAD),
            ("ReportLoad", LOAD),
            ("BeginReplacement", REPLACE),
            ("CommitReplacement", REPLACE),
        ],
    ),
    (
        "featureops.v1.AdministrationService",
        &[
            (
                "TripFlag",
                rule(&[Operate, Agent, Member], Names(&["name"]), ByName),
            ),
            ("GetTripReach", view(Names(&["name"]), ByName)),
            ("ResumeFlag", rule(&[Operate], Names(&["name"]), ByName)),
            (
                "RaiseAlarm",
                rule(&[Operate, Agent], Names(&["name"]), ByName),
            ),
            ("GetOversight", view(Names(&["name"]), Any)),
            (
                "SetOversight",
                rule(&[Operate], Names(&["oversight.name"]), All),
            ),
            (
                "SetFlagAutonomy",
                rule(&[Operate, Agent], Names(&["name"]), ByName),
            ),
            ("ListAudit", view(Whole, All)),
            ("TailAudit", view(Whole, All)),
            ("VerifyAudit", view(Whole, All)),
            ("GetNodeHealth", view(Nothing, Any)),
            ("GetBudgets", view(Nothing, Any)),
            ("SetBudgets", ADMIN),
        ],
    ),
    (
        "featureops.v1.GuardrailService",
        &[
            (
                "SetGuard",
                rule(&[Operate, Agent], Names(&["guard.name"]), Flags::Left),
            ),
            ("GetGuard", view(Names(&["name"]), Flags::Left)),
            ("ListGuards", view(Names(&["parent"]), Flags::Left)),
            (
                "DeleteGuard",
                rule(&[Operate], Names(&["name"]), Flags::Left),
            ),
            ("GetGuardSettings", view(Names(&["parent"]), Any)),
            // Its handler asks for the role admin to change the Prometheus server.
            (
                "SetGuardSettings",
                rule(&[Operate, Admin], Names(&["parent"]), All),
            ),
            ("SetExperimentGuard", edit(Names(&["guard.name"]), ByName)),
        ],
    ),
    (
        "featureops.v1.RolloutService",
        &[
            ("StartRollout", edit(Names(&["rollout.name"]), ByName)),
            ("GetRollout", view(Names(&["name"]), ByName)),
            ("ListRollouts", view(Names(&["parent"]), Flags::Left)),
            (
                "ChangeRollout",
                rule(&[Edit, Operate, Agent], Names(&["name"]), ByName),
            ),
        ],
    ),
    (
        "featureops.v1.IncidentService",
        &[
            ("GetIncident", view(Names(&["name"]), All)),
            ("ListIncidents", view(Names(&["parent"]), All)),
            ("ResolveIncident", rule(&[Operate], Names(&["name"]), All)),
            (
                "RecordIncidentEvent",
                rule(&[Operate, Edit, Agent], Names(&["parent"]), Any),
            ),
        ],
    ),
    (
        "featureops.v1.TokenService",
        &[
            ("CreateToken", ADMIN),
            ("RotateToken", ADMIN),
            ("GetToken", ADMIN),
            ("ListTokens", ADMIN),
            ("UpdateToken", ADMIN),
            ("RevokeToken", ADMIN),
        ],
    ),
    (
        "featureops.v1.AccountService",
        &[
            ("InvitePerson", ADMIN),
            // The console calls these without a token, and their handlers refuse everyone else.
            ("GetSignInOptions", ADMIN),
            ("SignIn", ADMIN),
            ("SignOut", ADMIN),
        ],
    ),
    (
        "featureops.v1.TeamService",
        &[
            ("ListTeams", view(Nothing, Any)),
            ("SetTeam", ADMIN),
            ("DeleteTeam", ADMIN),
            // The state machine knows who may move each flag.
            (
                "AssignTeam",
                rule(&[Edit, Approve, Member], Anywhere, Flags::Left),
            ),
        ],
    ),
    (
        "featureops.v1.ClusterService",
        &[
            ("GetCluster", view(Nothing, Any)),
            ("InitializeCluster", ADMIN),
            ("JoinCluster", ADMIN),
            ("AddLearner", ADMIN),
            ("PromoteMember", ADMIN),
            ("RemoveMember", ADMIN),
            ("ReplaceMember", ADMIN),
            ("TransferLeadership", ADMIN),
            ("DrainMember", ADMIN),
            ("SetOwnerWeight", ADMIN),
            ("RebalanceOwners", ADMIN),
        ],
    ),
    (
        "featureops.v1.OverviewService",
        &[
            ("GetCaller", view(Listed, Any)),
            ("GetInbox", view(Listed, Flags::Left)),
            ("ListFlagStatuses", view(Listed, Flags::Left)),
            ("GetOverview", view(Names(&["parent"]), Flags::Left)),
            ("ListFlagMatches", view(Names(&["parent"]), Flags::Left)),
            ("GetAllocationHistory", view(Names(&["name"]), ByName)),
            ("GetSampleSize", view(Names(&["parent"]), Any)),
            ("WatchRevision", view(Names(&["parent"]), Any)),
        ],
    ),
    (
        "featureops.v1.ClockService",
        &[("GetClock", view(Nothing, Any)), ("ConfirmTime", ADMIN)],
    ),
    (
        "featureops.v1.BackupService",
        &[("StreamBackup", BACKUP), ("RecordBackup", BACKUP)],
    ),
    (
        "featureops.v1.ConnectorService",
        &[
            ("ListConnectors", view(Whole, All)),
            ("ResetConnector", ADMIN),
        ],
    ),
    (
        "featureops.v1.UpgradeService",
        &[
            ("GetUpgradePlan", view(Nothing, Any)),
            ("RaiseLevel", ADMIN),
        ],
    ),
    (
        "featureops.v1.DecisionService",
        &[
            ("GetDecision", view(Names(&["name"]), ByName)),
            ("ListDecisions", view(Names(&["parent"]), Flags::Left)),
            (
                "ApproveDecision",
                rule(&[Approve], Names(&["name"]), ByName),
            ),
            ("RejectDecision", rule(&[Approve], Names(&["name"]), ByName)),
            ("RevertDecision", rule(&[Approve], Names(&["name"]), ByName)),
            ("ReplayDecision", view(Names(&["name"]), ByName)),
        ],
    ),
    (
        "featureops.v1.EnvironmentService",
        &[
            ("GetEnvironment", view(Names(&["name"]), Any)),
            ("ListEnvironments", view(Listed, Any)),
            ("SetEnvironment", edit(Names(&["environment.name"]), All)),
            ("DeleteEnvironment", edit(Names(&["name"]), All)),
            ("ImportFlags", edit(Names(&["parent"]), All)),
            ("ExportFlags", view(Names(&["parent"]), All)),
            ("PromoteFlags", edit(Names(&["from", "to"]), All)),
        ],
    ),
    (
        "featureops.v1.ExperimentService",
        &[
            ("GetExperiment", view(Names(&["name"]), ByName)),
            ("ListExperiments", view(Names(&["parent"]), Flags::Left)),
            (
                "CreateExperiment",
                edit(Names(&["experiment.name"]), In("experiment.flag")),
            ),
            (
                "UpdateExperiment",
                edit(Names(&["experiment.name"]), In("experiment.flag")),
            ),
            ("DiscardExperiment", edit(Names(&["name"]), ByName)),
            ("StartExperiment", edit(Names(&["name"]), ByName)),
            ("PauseExperiment", edit(Names(&["name"]), ByName)),
            ("StopExperiment", edit(Names(&["name"]), ByName)),
            ("SetAllocation", edit(Names(&["name"]), ByName)),
            ("SetLayerShare", edit(Names(&["name"]), ByName)),
            ("ChangeAddedMetrics", edit(Names(&["name"]), ByName)),
            ("CloseEnrollment", edit(Names(&["name"]), ByName)),
            ("GetExperimentStatus", view(Names(&["name"]), ByName)),
            ("WatchExperimentStatus", view(Names(&["name"]), ByName)),
        ],
    ),
    (
        "featureops.v1.FlagService",
        &[
            ("GetFlag", view(Names(&["name"]), ByName)),
            ("ListFlags", view(Names(&["parent"]), Flags::Left)),
            ("SetFlag", edit(Names(&["flag.name"]), ByName)),
            ("ArchiveFlag", edit(Names(&["name"]), ByName)),
            ("RevertFlag", edit(Names(&["name"]), ByName)),
            ("ListFlagVersions", view(Names(&["name"]), ByName)),
        ],
    ),
    (
        "featureops.v1.CampaignService",
        &[
            (
                "CreateCampaign",
                edit(Names(&["campaign.name"]), In("campaign.flag")),
            ),
            ("GetCampaign", view(Names(&["name"]), Flags::Left)),
            ("ListCampaigns", view(Names(&["parent"]), Flags::Left)),
            (
                "PauseCampaign",
                rule(&[Operate, Edit, Agent], Names(&["name"]), Flags::Left),
            ),
            (
                "ResumeCampaign",
                rule(&[Operate, Edit], Names(&["name"]), Flags::Left),
            ),
            (
                "StopCampaign",
                rule(&[Operate, Edit], Names(&["name"]), Flags::Left),
            ),
            (
                "ReviewCampaign",
                rule(&[Approve], Names(&["name"]), Flags::Left),
            ),
            ("GetDecisionDigest", view(Names(&["parent"]), All)),
        ],
    ),
    (
        "featureops.v1.TelemetryService",
        &[
            ("GetTelemetry", view(Names(&["parent"]), In("flag"))),
            ("GetTelemetrySettings", view(Whole, All)),
            ("SetTelemetrySettings", rule(&[Operate], Whole, All)),
        ],
    ),
    (
        "featureops.v1.WebhookService",
        &[
            (
                "CreateWebhook",
                rule(&[Operate], Names(&["webhook.name"]), All),
            ),
            ("ListWebhooks", view(Names(&["parent"]), All)),
            ("DeleteWebhook", rule(&[Operate], Names(&["name"]), All)),
            ("PingWebhook", rule(&[Operate], Names(&["name"]), All)),
        ],
    ),
    (
        "featureops.v1.ChangeService",
        &[
            // Each operation also takes the role of its own method, and the state machine checks a reviewer's flags.
            ("PreviewChange", view(Names(&["change.name"]), Flags::Left)),
            (
                "SubmitChange",
                rule(REQUESTERS, Names(&["change.name"]), Flags::Left),
            ),
            ("GetChange", view(Names(&["name"]), Flags::Left)),
            ("ListChanges", view(Names(&["parent"]), Flags::Left)),
            (
                "ApproveChange",
                rule(&[Approve], Names(&["name"]), Flags::Left),
            ),
            (
                "RejectChange",
                rule(&[Approve], Names(&["name"]), Flags::Left),
            ),
            (
                "CancelChange",
                rule(REQUESTERS, Names(&["name"]), Flags::Left),
            ),
            (
                "RefreshChange",
                rule(REQUESTERS, Names(&["name"]), Flags::Left),
            ),
            (
                "CommentOnChange",
                rule(
                    &[Edit, Approve, Operate, Member],
                    Names(&["name"]),
                    Flags::Left,
                ),
            ),
            ("GetAppliedFile", view(Names(&["parent"]), Flags::Left)),
            ("PlanFile", view(Names(&["parent"]), Flags::Left)),
            ("GetChangePolicy", view(Names(&["parent"]), Any)),
            ("SetChangePolicy", rule(&[Admin], Names(&["parent"]), All)),
        ],
    ),
    (
        "featureops.v1.AskService",
        &[
            ("Ask", view(Names(&["parent"]), Flags::Left)),
            // Each step also takes the role of its own method.
            (
                "ApplyPlan",
                rule(&[Edit, Operate, Member], Names(&["parent"]), Flags::Left),
            ),
        ],
    ),
    (
        "featureops.v1.LayerService",
        &[
            ("GetLayer", view(Names(&["name"]), Any)),
            ("ListLayers", view(Names(&["parent"]), Any)),
            ("SetLayer", edit(Names(&["layer.name"]), All)),
            ("DeleteLayer", edit(Names(&["name"]), All)),
            ("GetHoldout", view(Names(&["name"]), Any)),
            ("ListHoldouts", view(Names(&["parent"]), Any)),
            ("SetHoldout", edit(Names(&["holdout.name"]), All)),
            ("DeleteHoldout", edit(Names(&["name"]), All)),
        ],
    ),
    (
        "featureops.v1.Insights",
        &[
            ("AnalyzeExperiment", view(Names(&["name"]), ByName)),
            ("CheckExperiment", view(Names(&["name"]), ByName)),
        ],
    ),
    (
        "featureops.v1.MemoryService",
        &[
            ("SearchMemory", view(Names(&["parent"]), All)),
            ("FindSimilarExperiments", view(Names(&["parent"]), All)),
            ("GetMemoryStats", view(Names(&["parent"]), All)),
            ("DesignExperiment", view(Names(&["parent"]), All)),
            ("ImportMemory", edit(Names(&["name"]), All)),
            ("DeleteMemoryImport", edit(Names(&["name"]), All)),
        ],
    ),
    (
        "featureops.v1.VariationService",
        &[("GenerateVariations", view(Names(&["parent"]), All))],
    ),
    (
        "featureops.v1.UpliftService",
        &[
            ("GetUplift", view(Names(&["name"]), ByName)),
            ("TrainUplift", edit(Names(&["name"]), ByName)),
        ],
    ),
    (
        "featureops.v1.SummaryService",
        &[
            ("ConcludeExperiment", edit(Names(&["name"]), ByName)),
            ("FindExperiments", view(Names(&["parent"]), Flags::Left)),
            ("GetExperimentSummary", view(Names(&["name"]), Flags::Left)),
            (
                "ListExperimentSummaries",
                view(Names(&["parent"]), Flags::Left),
            ),
        ],
    ),
    (
        "featureops.v1.LedgerService",
        &[
            ("GetExperimentSeries", view(Names(&["name"]), ByName)),
            ("GetExperimentSample", view(Names(&["name"]), ByName)),
            ("EraseUnit", rule(&[Operate], Names(&["parent"]), All)),
        ],
    ),
    (
        "featureops.v1.HistoryService",
        &[
            ("GetHistory", view(Whole, All)),
            ("SetHistory", ADMIN),
            ("CheckHistory", ADMIN),
            ("FlushHistory", view(Whole, All)),
            ("QueryExperiment", view(Names(&["name"]), Flags::Left)),
            ("StreamQuery", view(Handler, Flags::Left)),
            ("ExportUsers", view(Names(&["name"]), ByName)),
            ("ListEvents", view(Names(&["parent"]), All)),
            ("TailEvents", view(Names(&["parent"]), All)),
            // With hashes, whoever reads the files can tell what one person did.
            ("HashUnits", rule(&[Operate], Whole, All)),
        ],
    ),
    (
        "featureops.v1.MetricService",
        &[
            ("GetMetric", view(Names(&["name"]), Any)),
            ("ListMetrics", view(Names(&["parent"]), Any)),
            ("SetMetric", edit(Names(&["metric.name"]), All)),
        ],
    ),
    (
        "featureops.v1.UsageService",
        &[
            ("GetFlagUsage", view(Names(&["name"]), ByName)),
            ("ListFlagUsage", view(Names(&["parent"]), Flags::Left)),
            ("ListApplications", view(Listed, Any)),
        ],
    ),
    (
        "featureops.v1.ModelService",
        &[
            ("ListModels", view(Nothing, Any)),
            ("GetModel", view(Nothing, Any)),
            ("TrainModel", rule(&[Operate], Whole, All)),
            ("RollbackModel", rule(&[Operate], Whole, All)),
            ("SetSearchModel", ADMIN),
        ],
    ),
    (
        "featureops.v1.StaleFlagService",
        &[
            ("GetStaleReport", view(Names(&["parent"]), Flags::Left)),
            ("GetWeeklyStaleReport", view(Names(&["parent"]), All)),
            ("ExplainStaleFlag", view(Names(&["name"]), ByName)),
            ("KeepFlag", edit(Names(&["name"]), ByName)),
            ("UploadCodeScan", rule(&[Edit, Scan], Names(&["name"]), All)),
            ("DeleteCodeScan", edit(Names(&["name"]), All)),
        ],
    ),
    (
        "featureops.v1.ImpactService",
        &[
            // A draft is a query over real users' attributes, so viewing is not enough.
            ("AssessImpact", edit(Names(&["name"]), ByName)),
            ("TestDraft", view(Names(&["name"]), ByName)),
            ("GetContextSample", view(Names(&["parent"]), Any)),
            (
                "SetContextSample",
                rule(&[Operate], Names(&["parent"]), All),
            ),
        ],
    ),
    (
        "featureops.v1.ScheduleService",
        &[
            (
                "CreateSchedule",
                edit(Names(&["schedule.name"]), In("schedule.flag")),
            ),
            ("GetSchedule", view(Names(&["name"]), ByName)),
            ("ListSchedules", view(Names(&["parent"]), Flags::Left)),
            ("CancelSchedule", edit(Names(&["name"]), ByName)),
        ],
    ),
    (
        "featureops.v1.SegmentService",
        &[
            ("GetSegment", view(Names(&["name"]), Any)),
            ("ListSegments", view(Names(&["parent"]), Any)),
            ("SetSegment", edit(Names(&["segment.name"]), All)),
            ("DeleteSegment", edit(Names(&["name"]), All)),
            ("UpdateSegmentUnits", edit(Names(&["name"]), All)),
            ("TestSegment", view(Names(&["name"]), Any)),
        ],
    ),
    (
        "flagd.sync.v1.FlagSyncService",
        &[
            ("SyncFlags", SYNC),
            ("FetchAllFlags", SYNC),
            ("GetMetadata", SYNC),
        ],
    ),
];

/// Services of everybody: an orchestrator has no token, and what there is to call is no secret.
const PUBLIC_SERVICES: &[&str] = &[
    "grpc.health.v1.Health",
    "grpc.reflection.v1.ServerReflection",
    "grpc.reflection.v1alpha.ServerReflection",
];

/// Whether a role in any one environment lets a token call a method in all that it views. Its changes then wait for approval.
#[must_use]
pub fn is_request(path: &str) -> bool {
    matches!(
        path.strip_prefix("/featureops.v1."),
        Some(
            "ChangeService/SubmitChange"
                | "ChangeService/RefreshChange"
                | "ChangeService/CancelChange"
                | "ChangeService/CommentOnChange"
                | "AskService/ApplyPlan"
        )
    )
}

/// The full names of the services whose methods have rules.
pub fn services() -> impl Iterator<Item = &'static str> {
    METHODS.iter().map(|(name, _)| *name)
}

/// What a path takes; `None`: there is no such way in.
#[must_use]
pub fn of(path: &str) -> Option<&'static Rule> {
    let (service, method) = path.strip_prefix('/')?.split_once('/').unwrap_or_default();
    if let Some((_, methods)) = METHODS.iter().find(|(name, _)| *name == service) {
        return methods
            .iter()
            .find(|(name, _)| *name == method)
            .map(|(_, rule)| rule);
    }

    if PUBLIC_SERVICES.contains(&service) {
        return Some(&PUBLIC);
    }
    match path {
        "/livez" | "/readyz" | "/healthz" | "/openapi.json" => Some(&PUBLIC),
        "/metrics" => Some(&METRICS),
        "/v1/alarms" => Some(&ALARM),
        _ if path.starts_with("/ofrep/v1/") => Some(&EVALUATE),
        _ if crate::paths::is_telemetry(path) => Some(&TELEMETRY),
        // The write key may be in the body, so the handler admits the request by `SDK_EVENTS`.
        _ if crate::paths::is_segment(path) => Some(&PUBLIC),
        // Each API call that the console makes is admitted separately, with the user's token.
        _ if crate::paths::is_console(path) => Some(&PUBLIC),
        _ => None,
    }
}

#[cfg(test)]
mod tests;
