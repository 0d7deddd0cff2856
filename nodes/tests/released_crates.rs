//! Every public item of the server, actor and command-line crates in release 1b123f3. This file stops compiling if one is removed.

#![allow(unused_imports, reason = "that each import resolves is the test")]

use featureops_actors::directory::{
    Directory as _, Full as _, Notice as _, OWNERS_MAX as _, OwnerHealth as _, Standing as _,
};
use featureops_actors::guard::{FlagKey as _, Handle as _, Watch as _, start as _};
use featureops_actors::learner::{
    DEADLINE as _, Failure as _, Fit as _, Handle as _, Subject as _, start as _,
};
use featureops_actors::mind::{Mind as _, Minds as _, OwnerMinds as _};
use featureops_actors::ports::{
    Answer as _, Clock as _, Compute as _, Inline as _, OwnerView as _, Ports as _, Proposal as _,
    Proposer as _, Submission as _, Views as _, Work as _, Worked as _, chance_of as _,
};
use featureops_actors::supervisor::Restarts as _;
use featureops_actors::{NotStarted as _, Owners as _};
use featureops_cli::failure::{Failure as _, exit_code_help as _, present as _};
use featureops_cli::run as _;
use featureops_server::access::caller::{
    HEADER as _, ID_BYTES_MAX as _, WEBHOOK as _, named as _, principal as _, system as _,
};
use featureops_server::access::grant::{Grant as _, check as _, granted as _};
use featureops_server::access::rates::{Bucket as _, Peers as _, Rate as _};
use featureops_server::access::recovery::{FILE_NAME as _, make as _};
use featureops_server::access::rules::{At as _, Flags as _, Kind as _, Rule as _, Strangers as _, of as _};
use featureops_server::access::scope::check as _;
use featureops_server::access::secret::{Made as _, PREFIX as _, make as _, read as _, same as _};
use featureops_server::access::{
    Access as _, Admitted as _, Anonymous as _, Now as _, hide as _, lapsed as _, no_token as _,
    role_text as _,
};
use featureops_server::backup::cut::Cutter as _;
use featureops_server::backup::encryption::Passphrase as _;
use featureops_server::backup::file::{
    Draft as _, begins_as_backup as _, check as _, check_with as _, peek as _, peek_with as _,
};
use featureops_server::backup::restore::{Order as _, Restored as _, restore as _, restore_with as _};
use featureops_server::backup::{
    FORMAT as _, FRAME_BYTES_MAX as _, PIECE_BYTES as _, Sum as _, encoded as _, hex as _,
};
use featureops_server::campaigns::{command as _, describe as _, digest as _, situation as _};
use featureops_server::config::{
    ConfigError as _, ENVIRONMENT_PREFIX as _, FILE_BYTES_MAX as _, Hidden as _, JoinToken as _, KEYS as _,
    Key as _, LogFormat as _, NodeConfig as _, PORT as _, is_reachable as _, is_service_link as _,
    is_variable as _, variable_of as _,
};
use featureops_server::connectors::{Connectors as _, status as _};
use featureops_server::fronts::changes::{Change as _, Follower as _, between as _};
use featureops_server::fronts::connect::{
    answer as _, is_asked as _, is_of_other_type as _, other_type as _,
};
use featureops_server::fronts::context::Overlay as _;
use featureops_server::fronts::cors::{
    admitted as _, is_preflight as _, open as _, preflight as _, varies as _,
};
use featureops_server::fronts::evaluation_v1::EvaluationV1 as _;
use featureops_server::fronts::evaluation_v2::EvaluationV2 as _;
use featureops_server::fronts::events::{
    Event as _, KEEP_ALIVE as _, expired as _, expiry as _, stream as _,
};
use featureops_server::fronts::ofrep::{
    Refusal as _, context as _, has as _, query as _, routes as _, turned_away as _,
};
use featureops_server::fronts::outcome::{
    Failure as _, Outcome as _, bad_selector as _, reason as _, selector_fault as _,
};
use featureops_server::fronts::selector::{
    Called as _, HEADER as _, Scope as _, Selection as _, Selector as _, Views as _,
};
use featureops_server::fronts::settings::{
    ENVIRONMENT_DEFAULT as _, Ports as _, Settings as _, anonymous as _, authorities as _, certificates as _,
    context_headers as _, context_values as _, duration as _, environments as _, origins as _, ports as _,
    truth as _,
};
use featureops_server::fronts::sse::{
    EVENTS as _, INACTIVITY_DELAY_S as _, Version as _, events as _, uri as _,
};
use featureops_server::fronts::sync::{Documents as _, Sync as _};
use featureops_server::fronts::values::{
    as_boolean as _, as_float as _, as_integer as _, as_object as _, as_text as _,
};
use featureops_server::fronts::{
    Fronts as _, Resolved as _, ask as _, json as _, resolve as _, resolve_all as _,
};
use featureops_server::guard::outcomes::{GuardQueue as _, Guarded as _};
use featureops_server::host::{AWAY as _, Host as _, ReplicaFacts as _, Write as _};
use featureops_server::ingest::alerts::{
    NOTIFICATION_BYTES_MAX as _, is_notification as _, read as _, without_flag as _,
};
use featureops_server::ingest::anonymous::AnonymousProducer as _;
use featureops_server::ingest::covariates::{CovariateEntry as _, of as _};
use featureops_server::ingest::dimensions::{of as _, text as _};
use featureops_server::ingest::exposures::{
    BATCH_WAIT as _, Exposed as _, Exposures as _, FactLog as _, Sender as _, Told as _,
};
use featureops_server::ingest::fixed_point::{
    DECIMAL_SCALE_MAX as _, SCALED_MAX as _, Unscalable as _, one as _, scaled as _,
};
use featureops_server::ingest::validation::{
    Door as _, KEY_BYTES_MAX as _, UNIT_BYTES_MAX as _, answer as _, detail as _, unix_minute as _,
};
use featureops_server::ingest::webhook::{alarm as _, plain as _, read as _};
use featureops_server::insights::draft::check as _;
use featureops_server::insights::hygiene::{Look as _, message as _};
use featureops_server::insights::message::{days_text as _, metrics_of as _, of as _, report_of as _};
use featureops_server::insights::status::of as _;
use featureops_server::insights::{Material as _, Print as _, inside as _, question as _};
use featureops_server::learning::draft::{Comparison as _, apply as _};
use featureops_server::learning::impact::assess as _;
use featureops_server::learning::models::{Serving as _, record as _, serving as _};
use featureops_server::learning::stale::{Evidence as _, WEEKLY as _};
use featureops_server::limits::{
    ADDRESSES_MAX as _, ALARM_BYTES_MAX as _, ATTRIBUTE_BYTES_MAX as _, ATTRIBUTES_MAX as _,
    BACKUP_FRAMES_MAX as _, BURST_SECONDS as _, CONNECTION_WINDOW as _, CONTEXT_OBJECTS_MAX as _,
    DOCUMENT_OBJECTS_MAX as _, EVALUATION_BYTES_MAX as _, EVENT_KEYS_MAX as _, EVENTS_MAX as _,
    EXPORT_BYTES_MAX as _, EXPOSURE_BATCH_MAX as _, EXPOSURE_BATCHES_MAX as _, FLAGD_REQUEST_BYTES_MAX as _,
    GREETINGS_MAX as _, GREETINGS_OF_ONE_MAX as _, HEADER_TIMEOUT as _, Limits as _, PAGE_BYTES_MAX as _,
    PAGE_SIZE_MAX as _, PRODUCER_BYTES_MAX as _, PROTOCOL_TIMEOUT as _, REQUEST_ID_BYTES_MAX as _,
    SELECTOR_BYTES_MAX as _, SMALL_BYTES_MAX as _, SPARE_PLACES as _, STREAM_IN_FLIGHT_MAX as _,
    STREAM_WINDOW as _, SYNC_BYTES_MAX as _, SYNC_SCOPES_MAX as _, TAIL_QUEUE_MAX as _, TEXT_BYTES_MAX as _,
    WATCHES_MAX as _, WRONG_TOKENS_A_SECOND as _,
};
use featureops_server::memory::design::design as _;
use featureops_server::memory::search::{search as _, similar as _};
use featureops_server::memory::text::{design as _, lift as _, matches as _, variations as _};
use featureops_server::memory::variations::generate as _;
use featureops_server::memory::{Cache as _, arm_priors as _, current as _, load as _, prior as _};
use featureops_server::node::{Node as _, StartError as _};
use featureops_server::observe::doctor::{
    examine as _, is_ready as _, look_around as _, resident_bytes as _,
};
use featureops_server::observe::exposition::exposition as _;
use featureops_server::observe::observation::{Observation as _, Proposed as _};
use featureops_server::observe::telemetry::{
    Telemetry as _, callers_trace as _, export as _, install as _, install_from_environment as _,
};
use featureops_server::publish::fingerprint::{Shared as _, face as _, of_segment as _, settle as _};
use featureops_server::publish::membership::{Id as _, Read as _, compiled as _, read as _, read_all as _};
use featureops_server::publish::publisher::{INTERVAL as _, Published as _, Publisher as _, Source as _};
use featureops_server::publish::registry::{ExperimentEntry as _, MetricEntry as _, Registry as _};
use featureops_server::publish::view::View as _;
use featureops_server::refusal::{
    DOMAIN as _, Failure as _, bad_name as _, clip as _, coded as _, draining as _, foreign_host as _,
    invalid as _, invalid_fields as _, is_moved as _, no_place as _, no_state as _, no_unit_key as _,
    not_found as _, not_now as _, permission_denied as _, refused as _, status_code as _,
    token_in_query as _, too_many as _, unauthenticated as _, wrong_unit_key as _,
};
use featureops_server::replication::freshness::{
    ABOUT_NODE as _, Barrier as _, STALE as _, publish as _, reach as _,
};
use featureops_server::replication::identity::{
    fetch_key as _, follow_key as _, give_identity as _, read_unit_key as _, secret_of as _, take_key as _,
};
use featureops_server::replication::log_clock::LogClock as _;
use featureops_server::replication::peer_key::{FILE_NAME as _, replace_private as _, write_beside as _};
use featureops_server::replication::replica::Replica as _;
use featureops_server::replication::unit_key::{
    FILE_NAME as _, KEY_BYTES as _, KeyFile as _, Standing as _, UnitKeyStore as _, read_private as _,
};
use featureops_server::services::administration::{Administration as _, raise_alarm as _};
use featureops_server::services::ask::Asks as _;
use featureops_server::services::backup::{Backups as _, noted as _};
use featureops_server::services::campaign::Campaigns as _;
use featureops_server::services::clock::Clocks as _;
use featureops_server::services::cluster::{Clusters as _, cluster_of as _, follow_members as _};
use featureops_server::services::compiled::{compiled_against as _, settled as _};
use featureops_server::services::connector::Connectors as _;
use featureops_server::services::decision::{Decisions as _, named_decision as _};
use featureops_server::services::environment::{Environments as _, definition as _};
use featureops_server::services::evaluation::Evaluations as _;
use featureops_server::services::experiment::{Experiments as _, definition as _};
use featureops_server::services::facts::Facts as _;
use featureops_server::services::flag::{
    Flags as _, clear_maps as _, definition as _, merge as _, named_flag as _, without_log as _,
};
use featureops_server::services::guardrail::{Guardrails as _, definition as _, set_command as _};
use featureops_server::services::health::Healths as _;
use featureops_server::services::impact::Impacts as _;
use featureops_server::services::incident::Incidents as _;
use featureops_server::services::insights::Analyses as _;
use featureops_server::services::layer::{Layers as _, definition as _, holdout_definition as _};
use featureops_server::services::ledger::Ledgers as _;
use featureops_server::services::memory::Memories as _;
use featureops_server::services::metric::{Metrics as _, definition as _};
use featureops_server::services::model::Models as _;
use featureops_server::services::overview::Overviews as _;
use featureops_server::services::page::{Page as _, SIZE_DEFAULT as _};
use featureops_server::services::schedule::{Schedules as _, changed as _};
use featureops_server::services::segment::{Segments as _, definition as _};
use featureops_server::services::sent::{Meant as _, Sent as _, sent as _};
use featureops_server::services::stale::StaleFlags as _;
use featureops_server::services::summary::Summaries as _;
use featureops_server::services::telemetry::Telemetries as _;
use featureops_server::services::token::{Tokens as _, definition as _};
use featureops_server::services::tracking::Tracking as _;
use featureops_server::services::upgrade::{Upgrades as _, plan as _};
use featureops_server::services::uplift::Uplifts as _;
use featureops_server::services::usage::Usages as _;
use featureops_server::services::webhook::{Webhooks as _, create_command as _};
use featureops_server::services::{
    Streamed as _, environment as _, name as _, person as _, position as _, request_id as _, required as _,
    text as _, until_drain as _, until_end as _,
};
use featureops_server::store::{AggregateWriter as _, get as _, list as _, propose as _, upload as _};
use featureops_server::tasks::owners::{Bell as _, Owners as _, frozen_view as _, replay as _};
use featureops_server::tasks::placement::{PRINCIPAL as _, assignments as _, leave as _, run as _};
use featureops_server::tasks::schedules::{Bell as _, run as _};
use featureops_server::tasks::summaries::run as _;
use featureops_server::tasks::vital::Vital as _;
use featureops_server::telemetry::receivers::owns as _;
use featureops_server::telemetry::report::report as _;
use featureops_server::telemetry::{Telemetry as _, flush as _};
use featureops_server::transport::budget::{
    Account as _, Budget as _, Connection as _, Full as _, Held as _,
};
use featureops_server::transport::console::{Handler as _, Reply as _, Settings as _};
use featureops_server::transport::draining::Parting as _;
use featureops_server::transport::http::{Ways as _, set_serving as _, ways as _};
use featureops_server::transport::meter::{Form as _, Metered as _, meter as _};
use featureops_server::transport::middleware::{Front as _, Straight as _};
use featureops_server::transport::outgoing::{Lasting as _, Outgoing as _, Piece as _, Tasks as _};
use featureops_server::transport::reply::{
    SEND_JSON as _, is_grpc as _, is_json as _, is_native_grpc as _, json as _, refused as _,
    unknown_method as _,
};
use featureops_server::transport::serve::{Leaving as _, serve as _};
use featureops_server::transport::slice::Walk as _;
use featureops_server::transport::slots::{Place as _, Places as _, SPARE_TIME as _};
use featureops_server::transport::tls::peers::{Files as _, PeerTls as _, Secured as _};
use featureops_server::transport::tls::{
    Files as _, Identity as _, Tls as _, client_config as _, names as _, not_after_ms as _, roots as _,
    server_config as _,
};
use featureops_server::usage::read::{
    DEFAULT_DAYS as _, flag_usage as _, hidden_clients as _, hour_of_week as _, hourly_traffic as _,
    tracked_since_day as _, unknown_keys as _,
};
use featureops_server::usage::sample::Samples as _;
use featureops_server::usage::{Usage as _, flush as _};
use featureops_server::webhooks::{SECRET_PREFIX as _, TYPES as _, publish as _, selects as _};
