//! Tracks the clients that sync flags from this node, to warn when they receive a flag with an experiment, or a split
//! that they may hash differently.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use featureops_core::gather::{FlagClients, Gathered, Question, set_client_source};
use featureops_core::usage::read::{is_read_only_in_bulk, keyless_evaluations, wrong_type_reads};
use featureops_proto::v1::{ExperimentStatus, HygieneFinding};
use featureops_proto::{Collection, Name};
use featureops_text::format::plural;
use featureops_text::internal::splits::splitting_flags_text;
use parking_lot::Mutex;
use tonic::metadata::MetadataMap;

use crate::fronts::selector::Scope;
use crate::host::Host;

pub const WARNING: &str = "in-process clients record no exposures, and assign other variants if their \
    `fractional` version differs from the environment's; use the provider's rpc resolver, or the \
    featureops SDK's in-process option, which reports exposures and hashes as the nodes do";

/// By experiment number: the queued reads that enrolled nobody, because a rule had taken their users when they arrived.
#[derive(Default)]
pub(crate) struct OvertakenReads(Mutex<BTreeMap<u32, u64>>);

impl OvertakenReads {
    /// Counts one read for each number.
    pub(crate) fn add(&self, experiments: &[u32]) {
        for number in experiments {
            *self.0.lock().entry(*number).or_default() += 1;
        }
    }

    fn of(&self, experiment: u32) -> u64 {
        self.0.lock().get(&experiment).copied().unwrap_or(0)
    }
}

/// Open sync streams by scope.
#[derive(Default)]
pub(crate) struct Clients(Mutex<BTreeMap<Scope, usize>>);

/// Counts one stream until it is dropped.
pub(crate) struct Stream<'a> {
    host: &'a Host,
    scope: Scope,
    warned: BTreeSet<String>,
}

impl<'a> Stream<'a> {
    pub(crate) fn open(host: &'a Host, scope: Scope) -> Self {
        *host
            .fronts
            .documents
            .clients
            .0
            .lock()
            .entry(scope.clone())
            .or_default() += 1;
        Self {
            host,
            scope,
            warned: BTreeSet::new(),
        }
    }

    /// Logs the experiments that this stream receives for the first time.
    pub(crate) fn warn(&mut self) {
        let flags = experiment_flags(self.host, &self.scope);
        if let Some(flag) = flags.difference(&self.warned).next() {
            tracing::warn!(
                flag,
                experiments = flags.len(),
                "a client syncs a flag with an experiment: {WARNING}"
            );
        }
        self.warned = flags;
    }
}

/// Whether a sync request comes from Node.js, by the name that its gRPC library sends.
pub(crate) fn is_node_js(metadata: &MetadataMap) -> bool {
    let agent = metadata.get("user-agent");
    agent.is_some_and(|agent| agent.to_str().is_ok_and(|name| name.contains("grpc-node")))
}

/// Logs the flags of a document whose splits flagd's Node.js provider may hash differently. Returns whether there are any.
pub(crate) async fn warn_of_splits(host: &Host, document: Arc<str>) -> bool {
    let Ok(Some(flags)) = host.beside(move || splitting_flags_text(&document)).await else {
        return false;
    };
    tracing::warn!(
        flags = flags.as_str(),
        "a Node.js client syncs flags with a split: flagd's provider gives keys with characters beyond ASCII other \
         variants than the nodes do; if you have such keys, use its rpc resolver or the featureops SDK"
    );
    true
}

impl Drop for Stream<'_> {
    fn drop(&mut self) {
        let mut open = self.host.fronts.documents.clients.0.lock();
        if let Some((scope, count @ 2..)) = open.remove_entry(&self.scope) {
            open.insert(scope, count - 1);
        }
    }
}

fn scopes(host: &Host) -> Vec<Scope> {
    host.fronts
        .documents
        .clients
        .0
        .lock()
        .keys()
        .cloned()
        .collect()
}

fn experiment_flags(host: &Host, scope: &Scope) -> BTreeSet<String> {
    let published = host.publisher.load();
    if published.registry.running() == 0 {
        return BTreeSet::new();
    }
    let selection = scope.select(&published);
    let flags = selection
        .environments()
        .iter()
        .flat_map(|environment| published.snapshot.flags(environment));
    flags
        .filter(|flag| flag.experiment().is_some())
        .filter(|flag| {
            selection
                .find(flag.key())
                .is_some_and(|seen| seen.environment() == flag.environment())
        })
        .map(|flag| Name::format(flag.environment(), Collection::Flags, flag.key()))
        .collect()
}

/// Names of the flags with an experiment that any connected client syncs.
pub fn synced_experiments(host: &Host) -> BTreeSet<String> {
    scopes(host)
        .iter()
        .flat_map(|scope| experiment_flags(host, scope))
        .collect()
}

/// Warnings, by flag name, about in-process clients that report other variants than this node gives.
pub fn mismatches(host: &Host) -> BTreeMap<String, String> {
    host.fronts
        .documents
        .mismatches
        .warnings(host.clock.unix_ms())
}

/// Lets every node's answers cover this node's in-process clients.
pub fn share_with_peers(host: &Arc<Host>) {
    let weak = Arc::downgrade(host);
    let source = move |environment: &str, flag: &str| {
        let mut clients = FlagClients::default();
        if let Some(host) = weak.upgrade() {
            let name = Name::format(environment, Collection::Flags, flag);
            let mismatches = &host.fronts.documents.mismatches;
            clients.is_synced = synced_experiments(&host).contains(&name);
            clients.periods = mismatches.of_flag(&name, host.clock.unix_ms());

            let published = host.publisher.load();
            let compiled = published.snapshot.get(environment, flag);
            if let Some(number) = compiled.and_then(|compiled| compiled.experiment()) {
                clients.overtaken_reads = host.fronts.documents.overtaken.of(number);
            }
        }
        clients
    };
    set_client_source(host, Box::new(source));
}

/// Adds warnings about this node's clients to an experiment's status: some sync its flag, or send no key.
pub fn annotate(host: &Host, environment: &str, status: ExperimentStatus) -> ExperimentStatus {
    let flag = status
        .experiment
        .as_ref()
        .map_or("", |experiment| &experiment.flag);
    let local = Gathered::local(host, &Question::clients(environment, flag));
    annotate_with(host, &local, environment, status)
}

/// As [`annotate`], for the clients of all nodes that were asked about the experiment's flag.
pub fn annotate_with(
    host: &Host,
    gathered: &Gathered,
    environment: &str,
    mut status: ExperimentStatus,
) -> ExperimentStatus {
    let finding = |id: &str, text| HygieneFinding {
        id: id.to_owned(),
        text,
        blocks: false,
    };

    let live = status
        .experiment
        .as_ref()
        .filter(|experiment| experiment.end_time.is_none());

    let keyless = |flag: &str| {
        host.replica
            .read(|state| keyless_evaluations(state, environment, flag))
    };

    if let Some((experiment, count @ 1..)) =
        live.map(|experiment| (experiment, keyless(&experiment.flag)))
    {
        let key = Some(experiment.unit_attribute.as_str())
            .filter(|name| !name.is_empty())
            .unwrap_or("targetingKey");
        let text = format!(
            "since yesterday, {} had no usable {key}; those users got the default and are in no variant. Send it as text or a whole number",
            plural(count, "evaluation")
        );

        status.hygiene.push(finding("missing_targeting_key", text));
    }

    let mistyped = |flag: &str| {
        host.replica
            .read(|state| wrong_type_reads(state, environment, flag))
    };

    if let Some(count @ 1..) = live.map(|experiment| mistyped(&experiment.flag)) {
        let text = format!(
            "since yesterday, {} asked for another type than the flag has; those users got the fallback value and are in no variant. Read the flag with the method for its type",
            plural(count, "evaluation")
        );

        status.hygiene.push(finding("wrong_type", text));
    }

    let reported = gathered.clients().flat_map(|clients| &clients.periods);
    if let Some(text) = live.and(super::mismatches::warning(reported)) {
        status.hygiene.push(finding("variant_mismatch", text));
    }

    let overtaken: u64 = gathered
        .clients()
        .map(|clients| clients.overtaken_reads)
        .sum();
    if live.is_some() && overtaken > 0 {
        let text = format!(
            "{} arrived after a new rule had taken their users, and enrolled nobody; those users may have seen a variant, and are missing from the result unless they enrolled earlier",
            plural(overtaken, "queued read")
        );

        status.hygiene.push(finding("overtaken_reads", text));
    }

    let start_ms = live
        .and_then(|experiment| experiment.start_time.as_ref())
        .map(featureops_proto::unix_ms);
    if let Some((experiment, start_ms)) = live.zip(start_ms)
        && status.arms.iter().all(|arm| arm.units == 0)
        && host
            .replica
            .read(|state| is_read_only_in_bulk(state, environment, &experiment.flag, start_ms))
    {
        let text = "no user is enrolled: clients ask for all flags at once, which does not tell who saw this one. Report \
                    an exposure when the app shows the variant, or use the featureops web provider, which does that";
        status.hygiene.push(finding("bulk_only", text.to_owned()));
    }

    if live.is_some() && gathered.clients().any(|clients| clients.is_synced) {
        let text = format!("a client syncs this flag: {WARNING}");
        status.hygiene.push(finding("in_process_clients", text));
    }

    status
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_node_js_client_is_taken_for_one() {
        let mut metadata = MetadataMap::new();
        assert!(!is_node_js(&metadata));
        for (agent, expected) in [
            ("grpc-go/1.70.0", false),
            ("shop grpc-node-js/1.13.4", true),
        ] {
            metadata.insert("user-agent", agent.parse().unwrap());
            assert_eq!(is_node_js(&metadata), expected, "{agent}");
        }
    }
}
