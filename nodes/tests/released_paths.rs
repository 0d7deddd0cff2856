//! Every public module and item of release b501f66. This file stops compiling if one is removed or renamed.
//!
//! It checks names only. `tests/tests/suite/consumer.rs` checks the signatures and behavior of the client and the evaluator.

#![allow(unused_imports, reason = "that each import resolves is the test")]

use featureops::access::grant::{Grant as _, check as _, granted as _};
use featureops::access::rates::{Bucket as _, Peers as _, Rate as _};
use featureops::access::rules::{At as _, Flags as _, Kind as _, Rule as _, Strangers as _, of as _};
use featureops::access::scope::check as _;
use featureops::access::secret::{Made as _, PREFIX as _, make as _, read as _, same as _};
use featureops::access::{
    Access as _, Admitted as _, Anonymous as _, Now as _, hide as _, lapsed as _, no_token as _,
    role_text as _,
};
use featureops::backup::cut::Cutter as _;
use featureops::backup::file::{Draft as _, begins_as_backup as _, check as _, peek as _};
use featureops::backup::restore::{Order as _, Restored as _, restore as _};
use featureops::backup::{
    FORMAT as _, FRAME_BYTES_MAX as _, PIECE_BYTES as _, Sum as _, encoded as _, hex as _,
};
use featureops::budget::{Account as _, Budget as _, Connection as _, Full as _, Held as _};
use featureops::caller::{
    HEADER as _, ID_BYTES_MAX as _, WEBHOOK as _, named as _, principal as _, system as _,
};
use featureops::cli::failure::{Failure as _, exit_code_help as _, present as _};
use featureops::cli::run as _;
use featureops::config::{
    ConfigError as _, ENVIRONMENT_PREFIX as _, FILE_BYTES_MAX as _, Hidden as _, JoinToken as _, KEYS as _,
    Key as _, LogFormat as _, NodeConfig as _, PORT as _, is_reachable as _, is_variable as _,
    variable_of as _,
};
use featureops::covariates::{CovariateEntry as _, of as _};
use featureops::dimensions::{of as _, text as _};
use featureops::doctor::{examine as _, is_ready as _, look_around as _, resident_bytes as _};
use featureops::door::{
    Door as _, KEY_BYTES_MAX as _, UNIT_BYTES_MAX as _, answer as _, detail as _, unix_minute as _,
};
use featureops::exposition::exposition as _;
use featureops::exposures::{
    BATCH_WAIT as _, Exposed as _, Exposures as _, FactLog as _, Sender as _, Told as _,
};
use featureops::face::{Shared as _, face as _, of_segment as _, settle as _};
use featureops::fixed_point::{
    DECIMAL_SCALE_MAX as _, SCALED_MAX as _, Unscalable as _, one as _, scaled as _,
};
use featureops::freshness::{ABOUT_NODE as _, Barrier as _, STALE as _, publish as _, reach as _};
use featureops::front::{Front as _, Straight as _};
use featureops::fronts::changes::{Change as _, Follower as _, between as _};
use featureops::fronts::connect::{answer as _, is_asked as _, is_of_other_type as _, other_type as _};
use featureops::fronts::context::Overlay as _;
use featureops::fronts::cors::{admitted as _, is_preflight as _, open as _, preflight as _, varies as _};
use featureops::fronts::evaluation_v1::EvaluationV1 as _;
use featureops::fronts::evaluation_v2::EvaluationV2 as _;
use featureops::fronts::events::{Event as _, KEEP_ALIVE as _, expired as _, expiry as _, stream as _};
use featureops::fronts::json::{Json as _, Object as _, object as _, value as _};
use featureops::fronts::ofrep::{
    Refusal as _, context as _, has as _, query as _, routes as _, turned_away as _,
};
use featureops::fronts::outcome::{
    Failure as _, Outcome as _, bad_selector as _, reason as _, selector_fault as _,
};
use featureops::fronts::selector::{
    Called as _, HEADER as _, Scope as _, Selection as _, Selector as _, Views as _,
};
use featureops::fronts::settings::{
    ENVIRONMENT_DEFAULT as _, Ports as _, Settings as _, anonymous as _, authorities as _, certificates as _,
    context_headers as _, context_values as _, duration as _, environments as _, origins as _, ports as _,
    truth as _,
};
use featureops::fronts::sse::{EVENTS as _, INACTIVITY_DELAY_S as _, Version as _, events as _, uri as _};
use featureops::fronts::sync::{Documents as _, Sync as _};
use featureops::fronts::values::{
    as_boolean as _, as_float as _, as_integer as _, as_object as _, as_text as _,
};
use featureops::fronts::{Fronts as _, Resolved as _, ask as _, resolve as _, resolve_all as _};
use featureops::host::{AWAY as _, Host as _, ReplicaFacts as _, Write as _};
use featureops::http::{Ways as _, set_serving as _, ways as _};
use featureops::hygiene::{Look as _, message as _};
use featureops::identity::{
    fetch_key as _, follow_key as _, give_identity as _, read_unit_key as _, secret_of as _, take_key as _,
};
use featureops::insights::draft::check as _;
use featureops::insights::message::{days_text as _, metrics_of as _, of as _, report_of as _};
use featureops::insights::{Material as _, Print as _, inside as _, question as _};
use featureops::limits::{
    ADDRESSES_MAX as _, ALARM_BYTES_MAX as _, ATTRIBUTE_BYTES_MAX as _, ATTRIBUTES_MAX as _,
    BACKUP_FRAMES_MAX as _, BURST_SECONDS as _, CONNECTION_WINDOW as _, EVALUATION_BYTES_MAX as _,
    EVENT_KEYS_MAX as _, EVENTS_MAX as _, EXPORT_BYTES_MAX as _, EXPOSURE_BATCH_MAX as _,
    EXPOSURE_BATCHES_MAX as _, FLAGD_REQUEST_BYTES_MAX as _, GREETINGS_MAX as _, GREETINGS_OF_ONE_MAX as _,
    HEADER_TIMEOUT as _, Limits as _, PAGE_BYTES_MAX as _, PAGE_SIZE_MAX as _, PRODUCER_BYTES_MAX as _,
    PROTOCOL_TIMEOUT as _, REQUEST_ID_BYTES_MAX as _, SELECTOR_BYTES_MAX as _, SMALL_BYTES_MAX as _,
    SPARE_PLACES as _, STREAM_IN_FLIGHT_MAX as _, STREAM_WINDOW as _, SYNC_BYTES_MAX as _,
    SYNC_SCOPES_MAX as _, TAIL_QUEUE_MAX as _, TEXT_BYTES_MAX as _, WATCHES_MAX as _,
    WRONG_TOKENS_A_SECOND as _,
};
use featureops::log_clock::LogClock as _;
use featureops::membership::{Id as _, Read as _, compiled as _, read as _, read_all as _};
use featureops::meter::{Form as _, Metered as _, meter as _};
use featureops::nearest::{distance as _, nearest as _, suggestion as _};
use featureops::node::{Node as _, StartError as _};
use featureops::observation::{Observation as _, Proposed as _};
use featureops::outgoing::{Lasting as _, Outgoing as _, Piece as _, Tasks as _};
use featureops::owners::{Bell as _, Owners as _, frozen_view as _, replay as _};
use featureops::page::{Page as _, SIZE_DEFAULT as _};
use featureops::parting::Parting as _;
use featureops::peer_key::{FILE_NAME as _, replace_private as _, write_beside as _};
use featureops::placement::{PRINCIPAL as _, assignments as _, leave as _, run as _};
use featureops::places::{Place as _, Places as _, SPARE_TIME as _};
use featureops::publisher::{INTERVAL as _, Published as _, Publisher as _, Source as _};
use featureops::recovery::{FILE_NAME as _, make as _};
use featureops::refusal::{
    DOMAIN as _, Failure as _, bad_name as _, clip as _, coded as _, draining as _, foreign_host as _,
    invalid as _, invalid_fields as _, is_moved as _, no_place as _, no_state as _, no_unit_key as _,
    not_found as _, not_now as _, permission_denied as _, refused as _, status_code as _,
    token_in_query as _, too_many as _, unauthenticated as _, wrong_unit_key as _,
};
use featureops::registry::{ExperimentEntry as _, MetricEntry as _, Registry as _};
use featureops::replica::Replica as _;
use featureops::reply::{
    SEND_JSON as _, is_grpc as _, is_json as _, is_native_grpc as _, json as _, refused as _,
    unknown_method as _,
};
use featureops::schedules::{Bell as _, run as _};
use featureops::sent::{Meant as _, Sent as _, sent as _};
use featureops::serve::{Leaving as _, serve as _};
use featureops::services::administration::{Administration as _, raise_alarm as _};
use featureops::services::backup::{Backups as _, noted as _};
use featureops::services::cluster::{Clusters as _, cluster_of as _, follow_members as _};
use featureops::services::compiled::{compiled_against as _, settled as _};
use featureops::services::decision::{Decisions as _, named_decision as _};
use featureops::services::environment::{Environments as _, definition as _};
use featureops::services::evaluation::Evaluations as _;
use featureops::services::experiment::{Experiments as _, definition as _};
use featureops::services::facts::Facts as _;
use featureops::services::flag::{
    Flags as _, clear_maps as _, definition as _, merge as _, named_flag as _, without_log as _,
};
use featureops::services::health::Healths as _;
use featureops::services::insights::Analyses as _;
use featureops::services::layer::{Layers as _, definition as _, holdout_definition as _};
use featureops::services::ledger::Ledgers as _;
use featureops::services::metric::{Metrics as _, definition as _};
use featureops::services::schedule::{Schedules as _, changed as _};
use featureops::services::segment::{Segments as _, definition as _};
use featureops::services::token::{Tokens as _, definition as _};
use featureops::services::upgrade::{Upgrades as _, plan as _};
use featureops::services::{
    Streamed as _, environment as _, name as _, person as _, position as _, request_id as _, required as _,
    text as _, until_drain as _, until_end as _,
};
use featureops::slice::Walk as _;
use featureops::status::of as _;
use featureops::telemetry::{Telemetry as _, callers_trace as _, export as _, install as _};
use featureops::tls::peers::{Files as _, PeerTls as _, Secured as _};
use featureops::tls::{
    Files as _, Identity as _, Tls as _, client_config as _, names as _, not_after_ms as _, roots as _,
    server_config as _,
};
use featureops::unit_key::{
    FILE_NAME as _, KEY_BYTES as _, KeyFile as _, Standing as _, UnitKeyStore as _, read_private as _,
};
use featureops::view::View as _;
use featureops::vital::Vital as _;
use featureops::webhook::{alarm as _, plain as _, read as _};
use featureops::{flagd as _, rpc as _};
use featureops_actors::directory::{
    Directory as _, Full as _, Notice as _, OWNERS_MAX as _, OwnerHealth as _, Standing as _,
};
use featureops_actors::mind::{Mind as _, Minds as _, OwnerMinds as _};
use featureops_actors::ports::{
    Answer as _, Clock as _, Compute as _, Inline as _, OwnerView as _, Ports as _, Proposal as _,
    Proposer as _, Submission as _, Views as _, Work as _, Worked as _, chance_of as _,
};
use featureops_actors::supervisor::Restarts as _;
use featureops_actors::{NotStarted as _, Owners as _};
use featureops_client::{
    BATCH_EVENTS_MAX as _, BadSettings as _, Counts as _, Event as _, Facts as _, Fate as _, Hear as _,
    NotTaken as _, Settings as _, Token as _, v1 as _,
};
use featureops_cluster::cluster::{Cluster as _, Health as _, StartError as _, Waits as _};
use featureops_cluster::environment::{
    BlockingThreads as _, BoxFuture as _, BoxStream as _, Clock as _, Compute as _, Entropy as _,
    Environment as _, Inline as _, Listener as _, Stream as _, SystemClock as _, SystemEntropy as _,
    Tcp as _, Transport as _,
};
use featureops_cluster::facts::BATCH_BYTES_MAX as _;
use featureops_cluster::fold::{EffectSink as _, Fold as _, Halted as _, NoSink as _, Violation as _};
use featureops_cluster::member::Member as _;
use featureops_cluster::members::{
    Change as _, ChangeError as _, LAG_ENTRIES_MAX as _, MEMBERS_MAX as _, MemberHealth as _, Newcomer as _,
    VOTERS_MAX as _,
};
use featureops_cluster::options::{Options as _, Pace as _, ROUND_TRIP_MS as _, ROUND_TRIP_MS_MAX as _};
use featureops_cluster::peer::caller::{METADATA as _, Purpose as _, check as _, read as _, write as _};
use featureops_cluster::peer::failure::write as _;
use featureops_cluster::peer::network::{Network as _, Way as _, target_of as _};
use featureops_cluster::peer::proof::{PEER_KEY_BYTES as _, PeerKey as _, PeerKeyStore as _, PeerKeys as _};
use featureops_cluster::peer::serve as _;
use featureops_cluster::peer::service::Service as _;
use featureops_cluster::peer::wire::{
    append_request as _, append_response as _, ballot as _, life as _, log_id as _, position as _,
    raft_append_request as _, raft_append_response as _, raft_vote_request as _, raft_vote_response as _,
    stored_life as _, vote as _, vote_request as _, vote_response as _,
};
use featureops_cluster::peer::{
    JoinToken as _, LEVEL as _, LEVEL_MIN as _, LEVEL_OF_LIVES as _, LEVEL_OF_PROOFS as _,
    MESSAGE_BYTES_MAX as _, PeerListener as _, Peers as _, Secret as _, Target as _, UNPROVEN_BYTES_MAX as _,
    Use as _, is_loopback as _, rpc as _,
};
use featureops_cluster::proposer::ProposeError as _;
use featureops_cluster::raft::log_store::LogStore as _;
use featureops_cluster::raft::machine::{Builder as _, Machine as _, Shared as _};
use featureops_cluster::raft::record::{
    decode as _, decode_membership as _, encode as _, encode_membership as _,
};
use featureops_cluster::raft::snapshots::{SNAPSHOT_BYTES_MAX as _, Snapshots as _, load as _};
use featureops_cluster::raft::types::{
    Answer as _, Entry as _, LogId as _, Membership as _, Peer as _, Proposal as _, RaftVote as _,
    Runtime as _, Snapshot as _, SnapshotMeta as _, StoredMembership as _, log_id as _, position as _,
    raft_vote as _, stored_vote as _,
};
use featureops_cluster::raft::{Identity as _, Stores as _, open_stores as _};
use featureops_cluster::restore::{Beginning as _, check_empty as _, found as _};
use featureops_cluster::storage::chunks::{ChunkLog as _, Inspection as _, inspect as _, replay as _};
use featureops_cluster::storage::folder::{Folder as _, Restoring as _};
use featureops_cluster::storage::held::{Entries as _, EntryOperation as _, Pairs as _};
use featureops_cluster::storage::lane::{
    Done as _, Fault as _, GROUP_LENGTH_MAX as _, LaneFuture as _, LogLane as _, QUEUE_LENGTH_MAX as _,
    SyncTimes as _, ValueLane as _,
};
use featureops_cluster::storage::log::{
    ENTRY_BYTES_MAX as _, Log as _, LogEntry as _, LogExtent as _, LogPosition as _, SyncFuture as _,
};
use featureops_cluster::storage::marks::{
    FILE_BYTES as _, Life as _, Mark as _, MarkFile as _, Marks as _, Reading as _, SLOT_BYTES as _,
    SLOT_STRIDE_BYTES as _, Vote as _, decode as _, encode as _, read as _,
};
use featureops_cluster::storage::memory::{MemoryDisk as _, SyncDelay as _};
use featureops_cluster::storage::sled::SledValues as _;
use featureops_cluster::storage::values::{
    Change as _, Named as _, VALUE_BYTES_MAX as _, Values as _, check_sizes as _,
};
use featureops_cluster::storage::{
    Change as _, Disk as _, Done as _, ENTRY_BYTES_MAX as _, Fault as _, Glimpse as _, Inspection as _,
    LaneFuture as _, Life as _, Log as _, LogEntry as _, LogExtent as _, LogLane as _, LogPosition as _,
    Mark as _, Marks as _, Named as _, OpenError as _, Outlook as _, Reading as _, Replay as _, Storage as _,
    SyncFuture as _, SyncTimes as _, VALUE_BYTES_MAX as _, ValueLane as _, Values as _, Verdict as _,
    Vote as _, is_file_bound as _, mark_of as _, outlook as _, verify as _, way_out as _,
};
use featureops_cluster::{
    Change as _, ChangeError as _, Cluster as _, EffectSink as _, Environment as _, Fold as _, Halted as _,
    Health as _, JoinToken as _, LAYOUT as _, Member as _, MemberHealth as _, Newcomer as _, NoSink as _,
    Options as _, PEER_KEY_BYTES as _, Pace as _, PeerKey as _, PeerKeyStore as _, PeerKeys as _,
    PeerListener as _, ProposeError as _, StartError as _, Surveyed as _, Violation as _, Waits as _,
    crc32 as _,
};
use featureops_decision::ENGINE as _;
use featureops_decision::analysis::adjusted::{Covaried as _, combined as _};
use featureops_decision::analysis::arm::{
    Arm as _, ArmError as _, Part as _, covariance as _, pooled_theta as _,
};
use featureops_decision::analysis::bayes::{
    Posterior as _, Prior as _, expected_excess as _, posterior as _,
};
use featureops_decision::analysis::bounded::{
    betting as _, betting_interval as _, empirical_bernstein as _, gamma_exponential_mixture as _,
    ln_normal_mixture as _, normal_mixture_one_sided as _, normal_mixture_two_sided as _,
    poly_stitching as _, rate_interval as _,
};
use featureops_decision::analysis::distribution::{
    UpperTail as _, ln_incomplete_beta as _, ln_incomplete_gamma as _, ln_student_tail as _,
    noncentral_student_tail as _, normal_density as _, normal_quantile as _, normal_upper_quantile_ln as _,
    student_upper_quantile as _,
};
use featureops_decision::analysis::effect::{
    Effect as _, Heterogeneity as _, Scale as _, Undefined as _, effect as _, effect_with as _,
    heterogeneity as _, is_thin as _, post_stratified as _,
};
use featureops_decision::analysis::exact::{Sample as _, compare as _};
use featureops_decision::analysis::frequentist::{
    Side as _, Test as _, non_inferior as _, p_of as _, welch as _, welch_both as _,
};
use featureops_decision::analysis::group::{
    DesignError as _, LOOKS_MAX as _, Spending as _, boundaries as _, constant_boundary as _, crossing as _,
};
use featureops_decision::analysis::multiplicity::{
    Adjusted as _, Correction as _, correct as _, e_benjamini_hochberg as _,
};
use featureops_decision::analysis::peeking::{
    ALPHA as _, Outcome as _, Row as _, Scenario as _, simulate as _,
};
use featureops_decision::analysis::power::{
    Formula as _, Goal as _, GoalError as _, Midway as _, assurance as _, duration as _, power_at as _,
    power_for_means as _, units_for_means as _, units_for_proportions as _,
};
use featureops_decision::analysis::ruling::{
    Evidence as _, Guarded as _, Ruling as _, Treated as _, apart as _, believed as _, between as _,
    rule as _,
};
use featureops_decision::analysis::running::{Comparison as _, baseline as _, comparisons as _};
use featureops_decision::analysis::segments::{
    Against as _, DIMENSIONS_MAX as _, Dimension as _, Discovery as _, Finding as _, Search as _,
    SearchError as _, UNITS_MAX as _, Units as _, VALUES_MAX as _, discover as _, linearise as _,
};
use featureops_decision::analysis::sequential::{
    confidence_sequence as _, mixture_ratio_test as _, one_sided_radius as _,
};
use featureops_decision::analysis::sketch::{Ranked as _, Sketch as _};
use featureops_decision::analysis::winners_curse::corrected as _;
use featureops_decision::analysis::{ALPHA as _, Adjustment as _, Line as _, contrasts as _};
use featureops_decision::best::{Posterior as _, probability_best as _};
use featureops_decision::blocks::{
    Block as _, CROSSED_SHARE_MAX as _, MARKED_ALPHA as _, UNRECORDED_SHARE_MAX as _, blocks as _,
};
use featureops_decision::chance::Chance as _;
use featureops_decision::confidence::{
    Interval as _, evidence as _, interval as _, one_sided_evidence as _, planned as _,
    planned_for_pair as _, ratio as _, ratio_at_plan as _, two_sided_radius as _,
};
use featureops_decision::contrast::{Adjusted as _, AdjustedArm as _, Contrast as _, adjust as _};
use featureops_decision::covariates::{Beside as _, COVARIATES_MAX as _, FREEDOM_MIN as _, take as _};
use featureops_decision::draft::{
    Draft as _, POWER as _, Point as _, hypothesis as _, lacks as _, points as _, units_needed as _,
};
use featureops_decision::error::InputError as _;
use featureops_decision::guardrail::{
    ALPHA as _, Judgement as _, LIMIT_BASIS_POINTS as _, POLICY as _, UNITS_MIN as _, judge as _, trip as _,
};
use featureops_decision::hygiene::{Edits as _, Evidence as _, Finding as _, findings as _, peeking as _};
use featureops_decision::matrix::Matrix as _;
use featureops_decision::moments::{
    ARMS_MAX as _, Both as _, Cell as _, STRATA_MAX as _, Scope as _, Table as _, both as _, metric_of as _,
    table as _,
};
use featureops_decision::number::{number as _, ten_digits as _};
use featureops_decision::owner::{
    Action as _, Config as _, Event as _, FrozenView as _, Owner as _, Recent as _,
};
use featureops_decision::policy as _;
use featureops_decision::policy::ramp::{
    Climb as _, POLICY as _, Standing as _, Verdict as _, Wait as _, decide as _, record as _, standing as _,
};
use featureops_decision::policy::thompson::{
    Allocation as _, Beliefs as _, EXPLORATION as _, MOVE_MIN_BASIS_POINTS as _, POLICY as _, SHARPNESS as _,
    Stay as _, Verdict as _, beliefs as _, bounds_of as _, decide as _, moved as _,
};
use featureops_decision::policy::weights::{Bounds as _, WHOLE as _};
use featureops_decision::record::{promotion as _, reallocation as _, trip as _};
use featureops_decision::replay::{Unavailable as _, replay as _};
use featureops_decision::sample_ratio::{
    ALPHA as _, Shares as _, UNITS_MIN as _, ln_p_value as _, of_inputs as _, of_sums as _, p_value as _,
    same_shares as _,
};
use featureops_decision::special::{
    chi_square_tail as _, ln_beta as _, ln_chi_square_tail as _, ln_normal_cdf as _, normal_cdf as _,
};
use featureops_decision::winner::{
    ALPHA as _, P_BEST_MIN as _, POLICY as _, UNITS_MIN as _, Winner as _, winner as _,
};
use featureops_evaluation::flagd::{
    Again as _, ImportError as _, Imported as _, LeftOut as _, Others as _, SyncForm as _, What as _,
    again as _, always_decides as _, asked as _, bounded as _, export as _, export_for_sync as _,
    export_with_segments as _, import as _, left_out as _, left_out_of as _,
};
use featureops_evaluation::limits::{
    MAX_ARMS as _, MAX_ATTRIBUTE_BYTES as _, MAX_ATTRIBUTE_KEYS as _, MAX_CLAUSES as _, MAX_CONDITIONS as _,
    MAX_CONTEXT_BYTES as _, MAX_DEPTH as _, MAX_DOCUMENT_BYTES as _, MAX_DOCUMENT_FLAGS as _,
    MAX_DOCUMENT_VALUES as _, MAX_EVALUATORS as _, MAX_EXPLAINED_DETAILS as _, MAX_FLAG_BYTES as _,
    MAX_FORCED as _, MAX_HOLDOUTS as _, MAX_NAME_BYTES as _, MAX_PREREQUISITE_FLAGS as _,
    MAX_PREREQUISITE_LEVELS as _, MAX_PREREQUISITES as _, MAX_RULES as _, MAX_RUNS as _,
    MAX_SEGMENT_BYTES as _, MAX_SEGMENT_LEVELS as _, MAX_SEGMENTS_ASKED as _, MAX_SLOT_RANGES as _,
    MAX_SPLIT as _, MAX_STALE_AFTER_SECONDS as _, MAX_TARGETING_BYTES as _, MAX_TARGETING_DEPTH as _,
    MAX_TARGETING_ITEMS as _, MAX_TARGETING_STEPS as _, MAX_TARGETING_TEXT_BYTES as _, MAX_UNIT_BYTES as _,
    MAX_VALUES as _, MAX_VARIANTS as _, MAX_WARNINGS as _,
};
use featureops_evaluation::logic::apply as _;
use featureops_evaluation::minute::{
    MINUTE_BITS as _, MINUTE_EPOCH_UNIX_MINUTES as _, of_unix_ms as _, to_unix_minute as _,
};
use featureops_evaluation::{
    Assignment as _, BUCKETS as _, CompileError as _, CompiledFlag as _, CompiledSegment as _, Context as _,
    Evaluation as _, Explanation as _, Key as _, MAX_SAFE_INTEGER as _, Murmur3 as _, RECEIPT_ATTRIBUTE as _,
    Receipt as _, ReceiptError as _, SealedReceipt as _, Snapshot as _, TARGETING_KEY_ATTRIBUTE as _,
    UnitKey as _, UnitList as _, VerifiedReceipt as _, as_float as _, as_integer as _, bucket_of as _,
    bucket_of_version as _, check as _, check_segment as _, compile as _, compile_segment as _,
    evaluate as _, evaluate_all as _, evaluate_flag as _, explain as _, explain_segment as _,
    is_lossless as _, warnings as _,
};
use featureops_proto::{
    ALARM_POLICY as _, Collection as _, DESCRIPTORS as _, ErrorCode as _, Name as _, NameError as _,
    environment_of as _, id_of as _, log as _, peer as _, timestamp as _, timestamp_if_set as _,
    unix_ms as _, v1 as _,
};
use featureops_state::liveness::{
    DOWN_AFTER_MS as _, Heard as _, LOOK_MS as _, OWNER_WEIGHT as _, OWNER_WEIGHT_MAX as _,
    STEADY_GAP_MS as _, UP_AFTER_MS as _, Watch as _, weight_of as _,
};
use featureops_state::placement::{
    Candidate as _, MAX_ASSIGNMENTS as _, Move as _, Owned as _, SPREAD_MOVES_A_SECOND as _, moves as _,
    owner_of as _,
};
use featureops_state::{
    ArmTotals as _, BUCKETS as _, Command as _, DecodeError as _, Effect as _, ExperimentView as _,
    FEATURE_LEVEL as _, FEATURE_LEVELS as _, FIRST_FEATURE_LEVEL as _, Group as _, History as _,
    Invariant as _, JoinRefused as _, KEY_ID_DIGITS as _, LEAST_HISTORY as _, LedgerUsage as _,
    MAX_ADDRESS_BYTES as _, MAX_DIMENSION_BYTES as _, MAX_DIMENSIONS as _, MAX_ENTRY_BYTES as _,
    MAX_ENVIRONMENTS as _, MAX_HISTORY as _, MAX_HISTORY_BYTES as _, MAX_IMPORT_BYTES as _, MAX_MEMBERS as _,
    MAX_RUNS as _, MAX_SEGMENT_UNITS_CHANGED as _, MAX_SEGMENTS as _, MAX_TOKENS as _, OwnerView as _,
    PeriodView as _, Reply as _, Restoration as _, SECRET_HASH_BYTES as _, SERIES_HOURS as _,
    SampleView as _, Section as _, SectionDigest as _, SectionStream as _, SeriesCell as _, SeriesView as _,
    Shards as _, SnapshotError as _, State as _, Stay as _, Violation as _, audit_hash as _,
    check_feature_level as _, initial_weights as _, is_node_producer as _, move_buckets as _,
    node_producer as _, runs_of as _, strata_digest as _, token_expire_ms as _, weights_of as _,
};
