//! The table of feature levels, and of experiments' rules versions.
//!
//! No other code gives one of these as a number. A released entry never changes, because old logs replay under it.

/// Something that a cluster can do from a feature level on, or an experiment from a rules version on.
#[derive(Clone, Copy, Debug)]
pub struct Capability {
    pub name: &'static str,
    /// The first feature level or rules version that has it.
    pub since: u32,
    /// What happens instead at a lower one.
    pub below: &'static str,
}

/// Defines a constant for each entry, and a slice of all entries.
macro_rules! table {
    ($table:ident: $($(#[$doc:meta])* $name:ident = $since:literal, below: $below:literal;)*) => {
        $($(#[$doc])* pub const $name: u32 = $since;)*

        pub const $table: &[Capability] = &[
            $(Capability { name: stringify!($name), since: $name, below: $below },)*
        ];
    };
}

/// The highest feature level that this build knows.
pub const NEWEST: u32 = 10;

table! {
    CAPABILITIES:

    /// Flags, experiments and the cluster.
    FIRST = 1, below: "no cluster is below it";

    /// Owners are placed by marks of who is up.
    LIVENESS_MARKS = 2, below: "the log holds no marks";
    /// The log notes backups.
    NOTED_BACKUPS = 2, below: "backups are not recorded";
    /// A cluster may be one that was restored.
    RESTORED_CLUSTERS = 2, below: "the log does not record a restore";

    /// A change is held to its author's rights, and to the flag, as they are when it takes effect.
    RECHECKS = 3, below: "a scheduled change is judged when it is made";
    /// The founder of a cluster is not noted as let in by somebody.
    FOUNDER = 3, below: "the founder is noted like any member";

    /// Commands that turn authentication off and confirm a clock jump.
    OPERATOR_COMMANDS = 4, below: "these commands are refused";
    /// Generic storage of records, blobs and aggregates, and the resources that came with it.
    STORE = 4, below: "writes to the store are refused";
    /// Batches of events have ids, and tokens may have the role `browser`.
    BATCH_IDS = 4, below: "a batch has no id, and the role is refused";
    /// Users count once, assignment is sticky, and a winner can be promoted automatically.
    OPTIMIZER = 4, below: "experiments start under the first rules";
    /// Further policies for bandits.
    BANDIT_POLICIES = 4, below: "these policies are refused";
    /// Guardrails on flags, and their telemetry.
    GUARDED_FLAGS = 4, below: "only experiments have guardrails";

    /// Change requests, approvals and single sign-on.
    CHANGE_REQUESTS = 5, below: "these commands are refused";
    /// A contextual bandit ships its tree as rules.
    SHIPPED_MODELS = 5, below: "a ship names one variant";
    /// Links between user ids, metric definitions and the event history.
    HISTORY = 5, below: "commands that use them are refused";
    /// Salts, phases, editable drafts and verdicts on complete windows.
    PHASES = 5, below: "verdicts count users whose window is still open";
    /// Evidence without a split, holds that end by themselves, and reserved series.
    GUARD_EVIDENCE = 5, below: "guardrails need a split";
    /// A guard's plan parses JsonLogic.
    PARSED_LOGIC = 5, below: "it searches for the names of operators";
    /// An import can say where a flag came from.
    FLAG_ORIGINS = 5, below: "an import with origins is refused";
    /// Counts of the most requested unknown keys, and of evaluations without a key.
    FREQUENT_KEYS = 5, below: "unknown keys share one limit";
    /// One environment cannot use up another's limits for aggregates.
    LIMITS_PER_ENVIRONMENT = 5, below: "environments share the limits";
    /// The store has a memory budget, and the audit log says what a record's write changed.
    STORE_BUDGET = 5, below: "only each collection has a limit";
    /// Webhooks have headers and body templates.
    WEBHOOK_TEMPLATES = 5, below: "they are refused, because an older leader would deliver without them";

    /// Labels void no review, a timed change applies whole, and every way to raise exposure needs approval; named
    /// rules, flags for clients, and editable tokens.
    STRICT_APPROVAL = 6, below: "the new fields are refused, and fewer writes need approval";
    /// An erasure follows a user's aliases.
    ERASED_ALIASES = 6, below: "it erases only the given id";
    /// An erasure reaches the export.
    ERASED_EXPORTS = 6, below: "exported events stay";
    /// The history checks its store.
    HISTORY_CHECK = 6, below: "the store is not checked";
    /// Loads, and event ids in the history.
    LOADS = 6, below: "loads are refused";
    /// The history judges experiments.
    HISTORY_RESULTS = 6, below: "the ledger judges them";
    /// Rollouts, the gate, and guardrails by route or on a query.
    ROLLOUTS = 6, below: "rollouts are refused";

    /// Teams, comments, records of applied files, and audit records that name their flags.
    TEAMS = 7, below: "these commands are refused, and an audit record names only its resource";
    /// Replacing loads, loaded exposures, and erasures that loads respect.
    REPLACING_LOADS = 7, below: "a load only adds events";
    /// The balanced allocation, durations, and one estimator for all decisions.
    AUTOPILOT = 7, below: "the autopilot is a Thompson bandit";
    /// Relays report to the cluster.
    RELAYS = 7, below: "their reports are refused";
    /// A rollout has a second comparison, a deadline, and a rollback that undoes only it.
    ROLLOUT_COURSE = 7, below: "harm trips the flag";

    /// Schedules store their intent, imports their project, and members request what they may not do.
    INTENT = 8, below: "a schedule stores the whole flag";
    /// Each of a member's roles has its own teams.
    ROLE_SCOPES = 8, below: "all roles have the same teams";
    /// A campaign records that it paused itself.
    SELF_PAUSE = 8, below: "its pause looks like a person's";
    /// Loads record their columns and periods, and loaded experiments follow their rows.
    LOADED_TABLES = 8, below: "a loaded experiment cannot change";
    /// A silent relay stays listed until it is removed.
    LASTING_RELAYS = 8, below: "its record expires";
    /// The policy `guard/5`, a release's name, and the day after a rollout.
    NAMED_RELEASES = 8, below: "the watch ends with the rollout";

    /// A token can rotate its secret, and have the role `scan`.
    TOKEN_ROTATION = 9, below: "both are refused";
    /// A metric records that its direction is assumed.
    ASSUMED_DIRECTIONS = 9, below: "higher counts as better";
    /// Commands carry the hashes that providers and relays need for lists and links.
    CLIENT_HASHES = 9, below: "providers and relays ask a node";
    /// A metric's window may last over 30 days.
    LONG_WINDOWS = 9, below: "such a window is refused";
    /// An experiment keeps its conclusion.
    CONCLUSIONS = 9, below: "no conclusion is stored";
    /// Younger users may count once the complete ones have 100 conversions.
    YOUNG_USERS = 9, below: "they wait until half of all users are complete";
    /// Flags and metrics have display names.
    DISPLAY_NAMES = 9, below: "a display name is refused";
    /// The policy `guard/6`, metrics per user, and stages that need approval.
    PER_USER_GUARDS = 9, below: "a rollout compares metrics per event";
    /// The cluster stores a model for search.
    SEARCH_MODELS = 9, below: "no model is stored";
    /// A correction of a result compares guardrails and secondary metrics too.
    ALL_METRICS_CORRECTED = 9, below: "it compares the primary metric";
    /// A stored review has notes, and says what its estimates assume.
    REVIEW_NOTES = 9, below: "it is stored without them";

    /// Links apply in any order, a receipt hides no event, holdouts take whole accounts, and an erasure reaches loaded devices.
    UNIFIED_IDS = 10, below: "an early link may be lost, a receipt names the only experiment, and holdouts take users";
    /// A result goes on from the event history after a restore, and stores the time of which the restore has lost events.
    RESTORED_RESULTS = 10, below: "it switches to the ledger, which has no replaced rows";
    /// The warehouse export has the tables `sign_ins` and `accounts`.
    EXPORTED_SIGN_INS = 10, below: "it has no sign-ins";
    /// The cluster records when secrets were used, and by which applications.
    RECORDED_USES = 10, below: "a node knows only its own callers, and applications are not listed";
    /// Snapshots keep every record that one entry wrote to a collection.
    SHARED_POSITIONS = 10, below: "they keep only the last one";
    /// A split of two variants stores the order of its buckets.
    NESTED_SHARES = 10, below: "a lowered share gives up its last buckets";
    /// Cancelling a rollout restores the rules that it set aside, and keeps later edits.
    EXACT_UNDO = 10, below: "the rules that it set aside may be lost";
    /// A ship or another automatic write never leaves a flag that cannot be evaluated.
    EVALUABLE_FLAGS = 10, below: "such a write is not checked";
    /// Delayed writes merge variants, overrides, prerequisites, tags and segments with later edits.
    MERGED_LISTS = 10, below: "each of these lists counts as one value";
    /// Approval, teams and an agent's limits follow a write's effect, also for campaigns.
    APPROVAL_BY_EFFECT = 10, below: "they follow the kind of command";
    /// Audit records carry the reason and every affected flag, and webhooks have the event `change.flag`.
    CHANGES_TOLD = 10, below: "a record names the flags that its command names, and the event is refused";
    /// Guardrails act in a paused experiment, and an override keeps a guardrail's pause.
    LASTING_GUARDS = 10, below: "they act only while it runs, and an override ends the pause";
    /// The review of a change request stores what the change disturbs.
    CONSEQUENCES = 10, below: "it is stored without that";
    /// An experiment stores the variants that a person or a guardrail has excluded, and no policy brings them back.
    EXCLUSIONS = 10, below: "a policy may give such a variant traffic again";
    /// A campaign takes more ideas after its start, and keeps them on the flag.
    ADDED_IDEAS = 10, below: "they are refused, and an old idea leaves the flag like a generated variant";
    /// An experiment leaves segments out of its result.
    EXCLUDED_SEGMENTS = 10, below: "they are refused";
    /// Lost telemetry and events hold the flags whose guardrails would have read them.
    TELEMETRY_LOSSES = 10, below: "losses are only counted";
    /// An experiment neither grows, ships nor takes its last look while its events wait in Kafka.
    KAFKA_BACKLOG = 10, below: "it decides without them";
    /// A node decodes the spans that it receives, traces have a memory setting, and an environment stores more routes.
    TELEMETRY_AT_SCALE = 10, below: "the leader decodes all spans, the setting is refused, and guarded flags share 2,000 routes";
    /// A change request can create the layer for its experiment, and so can a team's member.
    REQUESTED_LAYERS = 10, below: "a layer is created by itself, by someone who may edit what all teams share";
    /// A change request can promote flags with their overrides, or turned off.
    REQUESTED_COPIES = 10, below: "such a promotion is made by itself";
    /// What the leader has learned of a metric's type is replicated.
    METRIC_TYPES = 10, below: "a new leader learns it again";
    /// Reverting a decision leaves later decisions applied, and unrelated edits do not prevent it.
    SINGLE_REVERTS = 10, below: "it also reverts later moves, and any edit of the flag prevents the revert of a ship";
    /// A flag keeps its earlier rollouts, and a rollout its last rollback.
    PAST_ROLLOUTS = 10, below: "a new rollout replaces the last one, and a resume erases its rollback";
    /// An environment has default stages for rollouts, and changing them needs approval.
    DEFAULT_ROLLOUT_STAGES = 10, below: "they are refused";
    /// The policy `guard/7`, and the sums of every route of a service.
    ALL_ROUTES = 10, below: "`guard/6` decides, and judges requests that read no flag as one sum per service";
    /// People are invited by a link, and sign in to the console with a password.
    ACCOUNTS = 10, below: "invitations are refused, and the console takes only tokens and single sign-on";
    /// Tokens with the same name or address are one person for approvals, and a team can name an address with `'` or `+`.
    ONE_PERSON = 10, below: "each token counts as a person, and a team refuses such an address";
    /// A campaign's variant records on whose winner it is based.
    VARIANT_ORIGINS = 10, below: "only its rationale says so";
    /// A segment records when its clauses last changed.
    DATED_CLAUSES = 10, below: "an edit of its labels counts as one of its clauses";
    /// A loaded experiment records its daily arrivals.
    LOADED_ARRIVALS = 10, below: "its monthly gain extends its pace although its audience has run out";
    /// A guardrail follows a change of its metric's direction.
    FOLLOWED_DIRECTIONS = 10, below: "it keeps the direction that the metric had when the guardrail was set";
}

table! {
    RULES_VERSIONS:

    /// An experiment that started before there were versions.
    FIRST_RULES = 0, below: "no experiment is below it";
    /// A user counts once, for the arm of the first exposure, and assignment is sticky.
    OPTIMIZER_RULES = 2, below: "assignment follows the current weights";
    /// Salts, phases and verdicts on complete windows.
    PHASES_RULES = 3, below: "verdicts count users whose window is still open";
    /// The current estimator and policies.
    AUTOPILOT_RULES = 4, below: "the retired ones decide";
    /// The autopilot may ship at its verdict, and removes a harmful variant alone.
    DIRECT_SHIP_RULES = 5, below: "a winner is ramped up first";
    /// Younger users may count before half of all users are complete.
    YOUNG_USERS_RULES = 6, below: "they wait for that half";
}

/// What each feature level brings, in one sentence.
pub const SUMMARIES: &[(u32, &str)] = &[
    (FIRST, "flags, experiments and the cluster"),
    (
        2,
        "owners are placed over the members by marks of who is up (cluster.liveness); backups are noted in the log \
         (cluster.note_backup); clusters that were restored from one",
    ),
    (
        3,
        "a scheduled change is judged by its author's token and its flag as they are when it is due; changing what a tripped \
         flag serves takes the role operate; the founder is noted as let in by nobody",
    ),
    (
        4,
        "users count once, for the arm of their first exposure; sticky assignment; automatic promotion; experiment \
         summaries, usage counts and models; confirmation of clock jumps",
    ),
    (
        5,
        "verdicts rest on users whose attribution window is complete; each experiment has its own salt; manual weights and \
         resumes start a new phase; drafts can be edited and discarded; guardrails work without a split and hold \
         a rollout without data; the stores have a memory budget; links between user ids, randomization by an attribute, metric \
         definitions and the event history; change requests and approvals; rules on versions and dates; webhook templates; \
         imported flags keep their dates",
    ),
    (
        6,
        "the event history judges new experiments, and their intervals are tuned to their traffic; metrics can be added and \
         enrollment closed after the start; caps apply in both directions, or at a percentile; holdouts outlast a ship; \
         layers and holdouts follow a sign-in; links have a budget; rules have names and split by an attribute; \
         roles per environment; promotions copy segments; every way to raise exposure needs approval; \
         rollouts; guardrails by route and on Prometheus queries; guarded ramps wait for evidence; traces are joined across nodes",
    ),
    (
        7,
        "guardrails, ramps and bandits of new experiments use the result's estimator; the margin for late conversions follows \
         the data; the autopilot and campaigns keep control level with the leader and drop hopeless variants; experiments can \
         have a duration, and end without a winner; rollouts also compare totals with a baseline, have a deadline, and can be \
         undone alone; their guardrails' metrics take the role operate to edit; relays; lists as flag values; versions of four \
         parts; replacing loads; teams; comments on changes; audit records name their flags, and include refused requests; \
         environments can be deleted",
    ),
    (
        8,
        "guardrails count harmed users and vanished requests, and know a service's usual bursts; a rollout can have a name, \
         watches its rare routes for a day after its end, and is undone by an alarm if it asks for that; scheduled changes store \
         their intent; a ship respects prerequisites; imports know their project; members can request a resume, or a change to a \
         shared segment; a rejected request can be amended; loads record their columns and periods, and verdicts wait for \
         settled rows; loaded experiments follow their rows and can be edited; the autopilot may ship at its verdict, and removes \
         a harmful variant alone; a member's role can apply to all teams; lost relays stay listed",
    ),
    (
        9,
        "guardrails compare latency within routes, group requests by the attribute that a rollout splits by, and predict from \
         the slope; a rollout compares business metrics per user, returns from a step back that did not help, and can wait \
         for approval before a stage; a metric's window can last 180 days, and a result asks for a guardrail's direction; \
         younger users count sooner; an experiment keeps its conclusion; flags and metrics have display names; \
         providers and relays receive lists and links; a token can rotate its secret; the role scan",
    ),
    (
        10,
        "sign-ins count in any order, receipts hide no event, and holdouts take whole accounts; \
         a lowered share keeps its earliest users; a cancelled rollout restores the rules that it set aside; automatic writes \
         leave flags that can be evaluated; delayed writes merge lists with later edits; approval follows a write's effect; \
         audit records carry the reason and every affected flag, and webhooks get change.flag; guardrails act in a paused \
         experiment; a review says what its change disturbs; an excluded variant stays out of its experiment; a revert \
         undoes only its own decision; people sign in with a password",
    ),
];

#[cfg(test)]
mod tests {
    use super::*;

    fn names_at(table: &[Capability], since: u32) -> String {
        let entries = table.iter().filter(|entry| entry.since == since);
        let names: Vec<_> = entries.map(|entry| entry.name).collect();
        names.join(" ")
    }

    #[test]
    fn released_feature_levels_keep_their_numbers() {
        let released = [
            (1, "FIRST"),
            (2, "LIVENESS_MARKS NOTED_BACKUPS RESTORED_CLUSTERS"),
            (3, "RECHECKS FOUNDER"),
            (
                4,
                "OPERATOR_COMMANDS STORE BATCH_IDS OPTIMIZER BANDIT_POLICIES GUARDED_FLAGS",
            ),
            (
                5,
                "CHANGE_REQUESTS SHIPPED_MODELS HISTORY PHASES GUARD_EVIDENCE PARSED_LOGIC FLAG_ORIGINS FREQUENT_KEYS \
                 LIMITS_PER_ENVIRONMENT STORE_BUDGET WEBHOOK_TEMPLATES",
            ),
            (
                6,
                "STRICT_APPROVAL ERASED_ALIASES ERASED_EXPORTS HISTORY_CHECK LOADS HISTORY_RESULTS ROLLOUTS",
            ),
            (7, "TEAMS REPLACING_LOADS AUTOPILOT RELAYS ROLLOUT_COURSE"),
            (
                8,
                "INTENT ROLE_SCOPES SELF_PAUSE LOADED_TABLES LASTING_RELAYS NAMED_RELEASES",
            ),
            (
                9,
                "TOKEN_ROTATION ASSUMED_DIRECTIONS CLIENT_HASHES LONG_WINDOWS CONCLUSIONS YOUNG_USERS DISPLAY_NAMES \
                 PER_USER_GUARDS SEARCH_MODELS ALL_METRICS_CORRECTED REVIEW_NOTES",
            ),
        ];
        for (level, names) in released {
            assert_eq!(names_at(CAPABILITIES, level), names, "level {level}");
        }
    }

    #[test]
    fn released_rules_versions_keep_their_numbers() {
        let released = [
            (0, "FIRST_RULES"),
            (2, "OPTIMIZER_RULES"),
            (3, "PHASES_RULES"),
            (4, "AUTOPILOT_RULES"),
            (5, "DIRECT_SHIP_RULES"),
            (6, "YOUNG_USERS_RULES"),
        ];
        for (version, names) in released {
            assert_eq!(names_at(RULES_VERSIONS, version), names);
        }
    }

    #[test]
    fn every_level_has_a_summary_and_a_capability() {
        assert!(SUMMARIES.iter().map(|(level, _)| *level).eq(FIRST..=NEWEST));

        let mut levels: Vec<_> = CAPABILITIES.iter().map(|entry| entry.since).collect();
        levels.dedup();
        assert!(levels.into_iter().eq(FIRST..=NEWEST));
    }
}
