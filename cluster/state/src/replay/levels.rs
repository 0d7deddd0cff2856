//! What feature levels 1 to 10 changed in the state machine.
//!
//! Old logs replay under these numbers, so they never change. The list is closed: later formats need only
//! [`crate::FEATURE_LEVEL`].

/// Flags, experiments and the cluster.
pub const FIRST: u32 = 1;

/// Owners are placed by marks of who is up.
/// Below it, the log holds no marks.
pub const LIVENESS_MARKS: u32 = 2;
/// The log notes backups.
/// Below it, backups are not recorded.
pub const NOTED_BACKUPS: u32 = 2;
/// A cluster may be one that was restored.
/// Below it, the log does not record a restore.
pub const RESTORED_CLUSTERS: u32 = 2;

/// A change is held to its author's rights, and to the flag, as they are when it takes effect.
/// Below it, a scheduled change is judged when it is made.
pub const RECHECKS: u32 = 3;
/// The founder of a cluster is not noted as let in by somebody.
/// Below it, the founder is noted like any member.
pub const FOUNDER: u32 = 3;

/// Commands that turn authentication off and confirm a clock jump.
/// Below it, these commands are refused.
pub const OPERATOR_COMMANDS: u32 = 4;
/// Generic storage of records, blobs and aggregates, and the resources that came with it.
/// Below it, writes to the store are refused.
pub const STORE: u32 = 4;
/// Batches of events have ids, and tokens may have the role `browser`.
/// Below it, a batch has no id, and the role is refused.
pub const BATCH_IDS: u32 = 4;
/// Users count once, assignment is sticky, and a winner can be promoted automatically.
/// Below it, experiments start under the first rules.
pub const OPTIMIZER: u32 = 4;
/// Further policies for bandits.
/// Below it, these policies are refused.
pub const BANDIT_POLICIES: u32 = 4;
/// Guardrails on flags, and their telemetry.
/// Below it, only experiments have guardrails.
pub const GUARDED_FLAGS: u32 = 4;

/// Change requests, approvals and single sign-on.
/// Below it, these commands are refused.
pub const CHANGE_REQUESTS: u32 = 5;
/// A contextual bandit ships its tree as rules.
/// Below it, a ship names one variant.
pub const SHIPPED_MODELS: u32 = 5;
/// Links between user ids, metric definitions and the event history.
/// Below it, commands that use them are refused.
pub const HISTORY: u32 = 5;
/// Salts, phases, editable drafts and verdicts on complete windows.
/// Below it, verdicts count users whose window is still open.
pub const PHASES: u32 = 5;
/// Evidence without a split, holds that end by themselves, and reserved series.
/// Below it, guardrails need a split.
pub const GUARD_EVIDENCE: u32 = 5;
/// A guard's plan parses JsonLogic.
/// Below it, it searches for the names of operators.
pub const PARSED_LOGIC: u32 = 5;
/// An import can say where a flag came from.
/// Below it, an import with origins is refused.
pub const FLAG_ORIGINS: u32 = 5;
/// Counts of the most requested unknown keys, and of evaluations without a key.
/// Below it, unknown keys share one limit.
pub const FREQUENT_KEYS: u32 = 5;
/// One environment cannot use up another's limits for aggregates.
/// Below it, environments share the limits.
pub const LIMITS_PER_ENVIRONMENT: u32 = 5;
/// The store has a memory budget, and the audit log says what a record's write changed.
/// Below it, only each collection has a limit.
pub const STORE_BUDGET: u32 = 5;
/// Webhooks have headers and body templates.
/// Below it, they are refused, because an older leader would deliver without them.
pub const WEBHOOK_TEMPLATES: u32 = 5;

/// Labels void no review, a timed change applies whole, and every way to raise exposure needs approval; named
/// rules, flags for clients, and editable tokens.
/// Below it, the new fields are refused, and fewer writes need approval.
pub const STRICT_APPROVAL: u32 = 6;
/// An erasure follows a user's aliases.
/// Below it, it erases only the given id.
pub const ERASED_ALIASES: u32 = 6;
/// An erasure reaches the export.
/// Below it, exported events stay.
pub const ERASED_EXPORTS: u32 = 6;
/// The history checks its store.
/// Below it, the store is not checked.
pub const HISTORY_CHECK: u32 = 6;
/// Loads, and event ids in the history.
/// Below it, loads are refused.
pub const LOADS: u32 = 6;
/// The history judges experiments.
/// Below it, the ledger judges them.
pub const HISTORY_RESULTS: u32 = 6;
/// Rollouts, the gate, and guardrails by route or on a query.
/// Below it, rollouts are refused.
pub const ROLLOUTS: u32 = 6;

/// Teams, comments, records of applied files, and audit records that name their flags.
/// Below it, these commands are refused, and an audit record names only its resource.
pub const TEAMS: u32 = 7;
/// Replacing loads, loaded exposures, and erasures that loads respect.
/// Below it, a load only adds events.
pub const REPLACING_LOADS: u32 = 7;
/// The balanced allocation, durations, and one estimator for all decisions.
/// Below it, the autopilot is a Thompson bandit.
pub const AUTOPILOT: u32 = 7;
/// Relays report to the cluster.
/// Below it, their reports are refused.
pub const RELAYS: u32 = 7;
/// A rollout has a second comparison, a deadline, and a rollback that undoes only it.
/// Below it, harm trips the flag.
pub const ROLLOUT_COURSE: u32 = 7;

/// Schedules store their intent, imports their project, and members request what they may not do.
/// Below it, a schedule stores the whole flag.
pub const INTENT: u32 = 8;
/// Each of a member's roles has its own teams.
/// Below it, all roles have the same teams.
pub const ROLE_SCOPES: u32 = 8;
/// A campaign records that it paused itself.
/// Below it, its pause looks like a person's.
pub const SELF_PAUSE: u32 = 8;
/// Loads record their columns and periods, and loaded experiments follow their rows.
/// Below it, a loaded experiment cannot change.
pub const LOADED_TABLES: u32 = 8;
/// A silent relay stays listed until it is removed.
/// Below it, its record expires.
pub const LASTING_RELAYS: u32 = 8;
/// The policy `guard/5`, a release's name, and the day after a rollout.
/// Below it, the watch ends with the rollout.
pub const NAMED_RELEASES: u32 = 8;

/// A token can rotate its secret, and have the role `scan`.
/// Below it, both are refused.
pub const TOKEN_ROTATION: u32 = 9;
/// A metric records that its direction is assumed.
/// Below it, higher counts as better.
pub const ASSUMED_DIRECTIONS: u32 = 9;
/// Commands carry the hashes that providers and relays need for lists and links.
/// Below it, providers and relays ask a node.
pub const CLIENT_HASHES: u32 = 9;
/// A metric's window may last over 30 days.
/// Below it, such a window is refused.
pub const LONG_WINDOWS: u32 = 9;
/// An experiment keeps its conclusion.
/// Below it, no conclusion is stored.
pub const CONCLUSIONS: u32 = 9;
/// Younger users may count once the complete ones have 100 conversions.
/// Below it, they wait until half of all users are complete.
pub const YOUNG_USERS: u32 = 9;
/// Flags and metrics have display names.
/// Below it, a display name is refused.
pub const DISPLAY_NAMES: u32 = 9;
/// The policy `guard/6`, metrics per user, and stages that need approval.
/// Below it, a rollout compares metrics per event.
pub const PER_USER_GUARDS: u32 = 9;
/// The cluster stores a model for search.
/// Below it, no model is stored.
pub const SEARCH_MODELS: u32 = 9;
/// A correction of a result compares guardrails and secondary metrics too.
/// Below it, it compares the primary metric.
pub const ALL_METRICS_CORRECTED: u32 = 9;
/// A stored review has notes, and says what its estimates assume.
/// Below it, it is stored without them.
pub const REVIEW_NOTES: u32 = 9;

/// Links apply in any order, a receipt hides no event, holdouts take whole accounts, and an erasure reaches loaded devices.
/// Below it, an early link may be lost, a receipt names the only experiment, and holdouts take users.
pub const UNIFIED_IDS: u32 = 10;
/// A result goes on from the event history after a restore, and stores the time of which the restore has lost events.
/// Below it, it switches to the ledger, which has no replaced rows.
pub const RESTORED_RESULTS: u32 = 10;
/// The warehouse export has the tables `sign_ins` and `accounts`.
/// Below it, it has no sign-ins.
pub const EXPORTED_SIGN_INS: u32 = 10;
/// The cluster records when secrets were used, and by which applications.
/// Below it, a node knows only its own callers, and applications are not listed.
pub const RECORDED_USES: u32 = 10;
/// Snapshots keep every record that one entry wrote to a collection.
/// Below it, they keep only the last one.
pub const SHARED_POSITIONS: u32 = 10;
/// A split of two variants stores the order of its buckets.
/// Below it, a lowered share gives up its last buckets.
pub const NESTED_SHARES: u32 = 10;
/// Cancelling a rollout restores the rules that it set aside, and keeps later edits.
/// Below it, the rules that it set aside may be lost.
pub const EXACT_UNDO: u32 = 10;
/// A ship or another automatic write never leaves a flag that cannot be evaluated.
/// Below it, such a write is not checked.
pub const EVALUABLE_FLAGS: u32 = 10;
/// Delayed writes merge variants, overrides, prerequisites, tags and segments with later edits.
/// Below it, each of these lists counts as one value.
pub const MERGED_LISTS: u32 = 10;
/// Approval, teams and an agent's limits follow a write's effect, also for campaigns.
/// Below it, they follow the kind of command.
pub const APPROVAL_BY_EFFECT: u32 = 10;
/// Audit records carry the reason and every affected flag, and webhooks have the event `change.flag`.
/// Below it, a record names the flags that its command names, and the event is refused.
pub const CHANGES_TOLD: u32 = 10;
/// Guardrails act in a paused experiment, and an override keeps a guardrail's pause.
/// Below it, they act only while it runs, and an override ends the pause.
pub const LASTING_GUARDS: u32 = 10;
/// The review of a change request stores what the change disturbs.
/// Below it, it is stored without that.
pub const CONSEQUENCES: u32 = 10;
/// An experiment stores the variants that a person or a guardrail has excluded, and no policy brings them back.
/// Below it, a policy may give such a variant traffic again.
pub const EXCLUSIONS: u32 = 10;
/// A campaign takes more ideas after its start, and keeps them on the flag.
/// Below it, they are refused, and an old idea leaves the flag like a generated variant.
pub const ADDED_IDEAS: u32 = 10;
/// An experiment leaves segments out of its result.
/// Below it, they are refused.
pub const EXCLUDED_SEGMENTS: u32 = 10;
/// Lost telemetry and events hold the flags whose guardrails would have read them.
/// Below it, losses are only counted.
pub const TELEMETRY_LOSSES: u32 = 10;
/// An experiment neither grows, ships nor takes its last look while its events wait in Kafka.
/// Below it, it decides without them.
pub const KAFKA_BACKLOG: u32 = 10;
/// A node decodes the spans that it receives, traces have a memory setting, and an environment stores more routes.
/// Below it, the leader decodes all spans, the setting is refused, and guarded flags share 2,000 routes.
pub const TELEMETRY_AT_SCALE: u32 = 10;
/// A change request can create the layer for its experiment, and so can a team's member.
/// Below it, a layer is created by itself, by someone who may edit what all teams share.
pub const REQUESTED_LAYERS: u32 = 10;
/// A change request can promote flags with their overrides, or turned off.
/// Below it, such a promotion is made by itself.
pub const REQUESTED_COPIES: u32 = 10;
/// What the leader has learned of a metric's type is replicated.
/// Below it, a new leader learns it again.
pub const METRIC_TYPES: u32 = 10;
/// Reverting a decision leaves later decisions applied, and unrelated edits do not prevent it.
/// Below it, it also reverts later moves, and any edit of the flag prevents the revert of a ship.
pub const SINGLE_REVERTS: u32 = 10;
/// A flag keeps its earlier rollouts, and a rollout its last rollback.
/// Below it, a new rollout replaces the last one, and a resume erases its rollback.
pub const PAST_ROLLOUTS: u32 = 10;
/// An environment has default stages for rollouts, and changing them needs approval.
/// Below it, they are refused.
pub const DEFAULT_ROLLOUT_STAGES: u32 = 10;
/// The policy `guard/7`, and the sums of every route of a service.
/// Below it, `guard/6` decides, and judges requests that read no flag as one sum per service.
pub const ALL_ROUTES: u32 = 10;
/// People are invited by a link, and sign in to the console with a password.
/// Below it, invitations are refused, and the console takes only tokens and single sign-on.
pub const ACCOUNTS: u32 = 10;
/// Tokens with the same name or address are one person for approvals, and a team can name an address with `'` or `+`.
/// Below it, each token counts as a person, and a team refuses such an address.
pub const ONE_PERSON: u32 = 10;
/// A campaign's variant records on whose winner it is based.
/// Below it, only its rationale says so.
pub const VARIANT_ORIGINS: u32 = 10;
/// A segment records when its clauses last changed.
/// Below it, an edit of its labels counts as one of its clauses.
pub const DATED_CLAUSES: u32 = 10;
/// A loaded experiment records its daily arrivals.
/// Below it, its monthly gain extends its pace although its audience has run out.
pub const LOADED_ARRIVALS: u32 = 10;
/// A guardrail follows a change of its metric's direction.
/// Below it, it keeps the direction that the metric had when the guardrail was set.
pub const FOLLOWED_DIRECTIONS: u32 = 10;
