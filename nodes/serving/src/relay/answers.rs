//! A relay's answers: from the rules where those decide, otherwise a node's, and in an outage the best that the rules give.

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use featureops_core::publish::view::View;
use featureops_core::{mirror, usage};
use featureops_evaluation::internal::{
    Need, counts_users, evaluate_alone, is_unchecked, may_need_node, shipped_experiments,
    with_variant,
};
use featureops_evaluation::{
    ANONYMOUS_ID_ATTRIBUTE, CompiledFlag, Context, Evaluation, RECEIPT_ATTRIBUTE, Snapshot,
    TARGETING_KEY_ATTRIBUTE, evaluate_flag,
};
use featureops_proto::timestamp;
use featureops_proto::v1::{
    EvaluateResponse, EvaluationError, LocalEvaluation, Reason, RelayRules, RelayedRead,
};
use parking_lot::Mutex;
use prost::Message as _;
use prost_types::Struct;
use prost_types::value::Kind;
use xxhash_rust::xxh3::xxh3_128_with_seed;

use super::{Relay, is_enriched};
use crate::answer::{Answer, Question};
use crate::connectors::features::{self, Flags, UNAVAILABLE};
use crate::host::Host;

/// After this time a node is asked again, and the exposure is reported again.
const FRESH_MS: u64 = 60_000;
/// After a failure, requests do not wait for a node for this long.
const PAUSE_MS: u64 = 2_000;
/// Clients that got no node's answer are told to ask again after this long. It outlasts the pause, and limits the load.
const REFETCH_MS: u64 = 5_000;
/// A queued exposure reaches a node within this time, unless there is an outage.
const TRANSIT_MS: u64 = 2_000;
/// For this long after a failure, a node may not have the exposures that were served here. A failure takes time to notice, so
/// the same holds for each exposure after it was served.
const RECOVERY_MS: u64 = 60_000;
const SHARDS: usize = 16;
/// Each shard has two generations of this size, so the cache holds 65,536 to 131,072 answers.
const GENERATION: usize = 4_096;

type Generation = HashMap<u128, Arc<Entry>, BuildHasherDefault<DefaultHasher>>;

struct Entry {
    /// `None` for the relay's own approximation.
    of_node: Option<NodeAnswer>,
    /// The approximation lacked attributes that only nodes can look up, so it enrolls nobody.
    is_unchecked: bool,
    time_ms: u64,
    is_reported: AtomicBool,
}

struct NodeAnswer {
    variant: Option<String>,
    reason: Reason,
    receipt: String,
    propensity: Option<u32>,
    /// Set if the node's lookup of attributes failed. The next read then asks again.
    feature_store: String,
}

/// The cache's entry behind an answer.
pub struct Kept(Arc<Entry>);

impl Kept {
    pub fn receipt(&self) -> Option<String> {
        self.0
            .of_node
            .as_ref()
            .map(|answer| &answer.receipt)
            .filter(|receipt| !receipt.is_empty())
            .cloned()
    }

    pub fn propensity(&self) -> Option<u32> {
        self.0.of_node.as_ref()?.propensity
    }

    /// As [`features::degraded`] on a node.
    pub fn feature_store(&self) -> Option<&str> {
        match &self.0.of_node {
            Some(answer) => Some(answer.feature_store.as_str()).filter(|status| !status.is_empty()),
            None => self.0.is_unchecked.then_some(UNAVAILABLE),
        }
    }
}

#[derive(Default)]
struct Cache {
    /// The younger and the older generation.
    shards: [Mutex<[Generation; 2]>; SHARDS],
}

#[derive(Default)]
pub(super) struct Answers {
    cache: Cache,
    /// The variants that experiments gave, by user or visitor.
    assignments: Cache,
    /// No node can be reached, so no request waits for one.
    is_suspended: AtomicBool,
    recovered_ms: AtomicU64,
    paused_until_ms: AtomicU64,
    refetches: Mutex<Refetches>,
}

/// A page keeps an answer until it is told to refetch, also one that is an error because no node answered in time.
#[derive(Default)]
struct Refetches {
    due_ms: Option<u64>,
    count: u64,
}

impl Refetches {
    fn request(&mut self, now_ms: u64) {
        self.count_at(now_ms);
        self.due_ms.get_or_insert(now_ms + REFETCH_MS);
    }

    fn count_at(&mut self, now_ms: u64) -> u64 {
        self.count += u64::from(self.due_ms.take_if(|due_ms| *due_ms <= now_ms).is_some());
        self.count
    }
}

impl Answers {
    /// Lets the next request ask a node, because clients refetch as soon as the relay is current again.
    pub(super) fn end_pause(&self) {
        self.paused_until_ms.store(0, Ordering::Relaxed);
        self.is_suspended.store(false, Ordering::Relaxed);
    }

    pub(super) fn begin_recovery(&self, now_ms: u64) {
        self.recovered_ms
            .store(now_ms + RECOVERY_MS, Ordering::Relaxed);
    }

    /// Whether a node's answer changes the variant of a visitor who was served here, and whom it may not have heard of.
    fn moves_visitor(
        &self,
        flag: &CompiledFlag,
        attributes: &Struct,
        answer: &EvaluateResponse,
        now_ms: u64,
    ) -> bool {
        if answer.propensity_basis_points.is_none()
            || attributes.fields.contains_key(RECEIPT_ATTRIBUTE)
        {
            return false;
        }

        let is_recovering = now_ms < self.recovered_ms.load(Ordering::Relaxed);
        self.visit(flag, &Context::new(attributes))
            .filter(|visit| is_recovering || now_ms < visit.time_ms + RECOVERY_MS)
            .is_some_and(|visit| {
                visit
                    .of_node
                    .iter()
                    .any(|served| served.variant != answer.variant)
            })
    }

    /// What this relay served to the context's anonymous id.
    fn visit(&self, flag: &CompiledFlag, context: &Context<'_>) -> Option<Arc<Entry>> {
        let key = assignment_key(flag, context.anonymous_id()?.as_str())?;
        self.assignments.get(key)
    }

    pub(super) fn suspend(&self) {
        self.is_suspended.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_suspended(&self) -> bool {
        self.is_suspended.load(Ordering::Relaxed)
    }

    /// The reason is `Stale` for a variant that only the rules gave.
    fn note_assignment(
        &self,
        flag: &CompiledFlag,
        context: &Context<'_>,
        variant: Option<&str>,
        reason: Reason,
        now_ms: u64,
    ) {
        let Some(key) = context.unit().and_then(|id| assignment_key(flag, id)) else {
            return;
        };
        let is_same = |entry: Arc<Entry>| {
            let mut known = entry.of_node.iter();
            known.any(|known| known.variant.as_deref() == variant && known.reason == reason)
        };

        if !self.assignments.get(key).is_some_and(is_same) {
            let answer = NodeAnswer {
                variant: variant.map(str::to_owned),
                reason,
                receipt: String::new(),
                propensity: None,
                feature_store: String::new(),
            };

            self.assignments.put(key, Some(answer), now_ms);
        }
    }

    /// An earlier guess about the user does not count, because the rules may know better by now.
    fn earlier_assignment(&self, flag: &CompiledFlag, context: &Context<'_>) -> Option<Arc<Entry>> {
        self.visit(flag, context)
            .or_else(|| self.assignment_by_node(flag, context))
    }

    fn assignment_by_node(&self, flag: &CompiledFlag, context: &Context<'_>) -> Option<Arc<Entry>> {
        let key = assignment_key(flag, context.unit()?)?;
        let entry = self.assignments.get(key)?;
        let is_guess = entry.of_node.as_ref()?.reason == Reason::Stale;
        (!is_guess).then_some(entry)
    }

    /// As on a node, a user keeps the variant that they had as a visitor, or else their own.
    fn keep_assignment<'a>(
        &self,
        flag: &'a CompiledFlag,
        context: &Context<'_>,
        from_rules: Evaluation<'a>,
        now_ms: u64,
    ) -> Evaluation<'a> {
        if from_rules.assignment.is_none() {
            return from_rules;
        }
        let earlier = self.earlier_assignment(flag, context).and_then(|entry| {
            let variant = entry.of_node.as_ref()?.variant.as_deref();
            with_variant(flag, variant, from_rules.reason)
        });

        let reason = earlier.map_or(Reason::Stale, |_| Reason::Split);
        let evaluation = Evaluation {
            assignment: from_rules.assignment,
            ..earlier.unwrap_or(from_rules)
        };
        self.note_assignment(flag, context, evaluation.variant, reason, now_ms);
        evaluation
    }
}

/// `None` in an experiment on accounts, where a sign-in changes nothing.
fn assignment_key(flag: &CompiledFlag, id: &str) -> Option<u128> {
    let is_on_users = flag.unit_attribute().is_none();
    is_on_users.then(|| xxh3_128_with_seed(id.as_bytes(), seed(flag)))
}

impl Cache {
    fn get(&self, key: u128) -> Option<Arc<Entry>> {
        self.shards
            .get(key as usize % SHARDS)?
            .lock()
            .iter()
            .find_map(|generation| generation.get(&key).cloned())
    }

    fn put(&self, key: u128, of_node: Option<NodeAnswer>, time_ms: u64) -> Arc<Entry> {
        self.insert(key, Entry::new(of_node, time_ms))
    }

    fn insert(&self, key: u128, entry: Entry) -> Arc<Entry> {
        let entry = Arc::new(entry);
        if let Some(shard) = self.shards.get(key as usize % SHARDS) {
            let [young, old] = &mut *shard.lock();
            if young.len() >= GENERATION {
                std::mem::swap(young, old);
                young.clear();
            }
            young.insert(key, Arc::clone(&entry));
        }
        entry
    }
}

impl Entry {
    const fn new(of_node: Option<NodeAnswer>, time_ms: u64) -> Self {
        Self {
            of_node,
            is_unchecked: false,
            time_ms,
            is_reported: AtomicBool::new(false),
        }
    }

    /// Whether a read can do without asking a node.
    fn is_reusable(&self, now_ms: u64) -> bool {
        let is_checked = |answer: &NodeAnswer| answer.feature_store.is_empty();
        self.of_node.as_ref().is_some_and(is_checked) && self.is_fresh(now_ms)
    }

    const fn is_fresh(&self, now_ms: u64) -> bool {
        now_ms < self.time_ms + FRESH_MS
    }
}

/// A hash of some attributes.
fn hash_of<'n>(attributes: &Struct, names: impl Iterator<Item = &'n str>, seed: u64) -> u128 {
    let mut bytes = Vec::with_capacity(128);
    for name in names {
        match attributes.fields.get(name) {
            Some(value) => drop(value.encode_length_delimited(&mut bytes)),
            None => bytes.push(0),
        }
    }
    xxh3_128_with_seed(&bytes, seed)
}

/// Every change of the flag ends its entries, also one that restores an earlier definition.
fn seed(flag: &CompiledFlag) -> u64 {
    flag.face() ^ flag.face_position()
}

fn identity_key(flag: &CompiledFlag, attributes: &Struct) -> u128 {
    let identity = [
        TARGETING_KEY_ATTRIBUTE,
        ANONYMOUS_ID_ATTRIBUTE,
        RECEIPT_ATTRIBUTE,
    ];
    hash_of(
        attributes,
        identity.into_iter().chain(flag.unit_attribute()),
        seed(flag),
    )
}

/// The relay's own evaluation and, if a node's answer is needed, its key in the cache.
fn evaluate<'s>(
    rules: &RelayRules,
    snapshot: &'s Snapshot,
    flag: &'s CompiledFlag,
    attributes: &Struct,
    context: &Context<'_>,
    now_ms: i64,
) -> (Evaluation<'s>, Option<u128>) {
    let (evaluation, need) = evaluate_alone(snapshot, flag, context, now_ms);
    let key = match if is_enriched(rules, flag) && evaluation.reason != Reason::Stale {
        Need::Context
    } else {
        need
    } {
        Need::Nothing => None,
        Need::Identity => Some(identity_key(flag, attributes)),
        _ => Some(xxh3_128_with_seed(&attributes.encode_to_vec(), seed(flag))),
    };
    (evaluation, key)
}

/// Whether a node lacked the attributes for a rule, and kept no enrollment. An earlier answer is then the better one.
fn could_not_check(host: &Host, flag: &CompiledFlag, answer: &EvaluateResponse) -> bool {
    answer.feature_store == UNAVAILABLE
        && answer.propensity_basis_points.is_none()
        && mirror::rules(host).is_some_and(|rules| is_enriched(&rules, flag))
}

/// The attributes, with a note of those that a node would have looked up.
fn without_store(rules: &RelayRules, attributes: &Struct) -> Struct {
    let mut marked = attributes.clone();
    let names = rules.store_attributes.iter().map(String::as_str);
    features::mark_unavailable(&mut marked, names);
    marked
}

/// The flags to ask a node about: key, version and key in the cache.
pub struct Missing {
    flags: Vec<(String, u64, u128)>,
    /// The user has just signed in on a device whose exposure no node may have yet.
    follows_visitor: bool,
}

/// The contexts with which a signed-in user's device may have read flags before.
fn as_visitor(attributes: &Struct, context: &Context<'_>) -> Vec<Struct> {
    let is_linked = context
        .unit()
        .zip(context.anonymous_id())
        .is_some_and(|(user, device)| user != device.as_str());

    let Some(device) = attributes
        .fields
        .get(ANONYMOUS_ID_ATTRIBUTE)
        .filter(|_| is_linked)
    else {
        return Vec::new();
    };

    let key = TARGETING_KEY_ATTRIBUTE;
    let id = ANONYMOUS_ID_ATTRIBUTE;
    let form = |names: &[&str]| Struct {
        fields: names
            .iter()
            .map(|name| ((*name).to_owned(), device.clone()))
            .collect(),
    };

    vec![form(&[key]), form(&[id]), form(&[key, id])]
}

impl Relay {
    /// How often clients should have asked again for answers that need a node.
    pub(crate) fn refetches(&self, host: &Host) -> u64 {
        self.answers
            .refetches
            .lock()
            .count_at(host.clock.monotonic_ms())
    }

    /// Finds the answers to fetch before the evaluation.
    pub(crate) fn missing_answers(
        &self,
        host: &Host,
        flags: Flags<'_>,
        key: Option<&str>,
        attributes: &Struct,
    ) -> Option<Missing> {
        let rules = mirror::rules(host)?;
        let published = host.publisher.load();
        let snapshot = &published.snapshot;
        let is_candidate = |flag: &&CompiledFlag| may_need_node(flag) || is_enriched(&rules, flag);
        let mut candidates: Vec<&CompiledFlag> = match key {
            Some(key) => vec![snapshot.get(&self.environment, key).filter(is_candidate)?],
            None => snapshot
                .flags(&self.environment)
                .filter(is_candidate)
                .collect(),
        };

        if let Flags::Scope(scope) = flags {
            let selection = scope.select(&published);
            candidates.retain(|flag| selection.find(flag.key()).is_some());
        }

        let view = View::new(host, &published, &self.environment);
        let now_ms = host.clock.monotonic_ms();
        if self.answers.is_suspended()
            || now_ms < self.answers.paused_until_ms.load(Ordering::Relaxed)
        {
            self.answers.refetches.lock().request(now_ms);
            return None;
        }

        let context = view.context(attributes);
        let missing = candidates.iter().filter_map(|flag| {
            let key = evaluate(&rules, snapshot, flag, attributes, &context, view.now_ms()).1?;

            let is_known = self
                .answers
                .cache
                .get(key)
                .is_some_and(|entry| entry.is_reusable(now_ms));

            (!is_known).then(|| (flag.key().to_owned(), flag.flag_version(), key))
        });

        let flags = Some(Vec::from_iter(missing)).filter(|flags| !flags.is_empty())?;
        let follows_visitor = as_visitor(attributes, &context).iter().any(|visitor| {
            let mut entries = candidates
                .iter()
                .filter_map(|flag| self.answers.cache.get(identity_key(flag, visitor)));
            entries.any(|entry| {
                now_ms < entry.time_ms + TRANSIT_MS
                    || (entry.of_node.is_none() && self.queued_bytes() > 0)
            })
        });

        Some(Missing {
            flags,
            follows_visitor,
        })
    }

    pub(crate) async fn fetch_answers(&self, host: &Host, missing: Missing, attributes: &Struct) {
        let Missing {
            flags: mut missing,
            follows_visitor,
        } = missing;

        missing.sort_unstable();

        // A node gives the user the visitor's variant only if it has the visitor's exposure.
        if follows_visitor {
            super::events::send_reads(self, host).await;
        }

        // Without contact with the cluster, one request at a time waits to see whether a node answers all the same.
        if !featureops_core::replication::freshness::status(host).1 {
            self.answers
                .paused_until_ms
                .store(host.clock.monotonic_ms() + PAUSE_MS, Ordering::Relaxed);
        }

        self.counters
            .forwarded_reads
            .fetch_add(1, Ordering::Relaxed);
        let flags = missing.iter().map(|(flag, ..)| flag.clone()).collect();
        let answered = self
            .forwarder
            .ask(RelayedRead {
                flags,
                context: attributes.encode_to_vec(),
            })
            .await;

        let now_ms = host.clock.monotonic_ms();
        let paused_until_ms = if answered.is_some() {
            0
        } else {
            now_ms + PAUSE_MS
        };

        self.answers
            .paused_until_ms
            .store(paused_until_ms, Ordering::Relaxed);
        if answered.is_none() || !featureops_core::replication::freshness::status(host).1 {
            self.answers.begin_recovery(now_ms);
        }
        let published = host.publisher.load();
        let mut answers = answered
            .unwrap_or_default()
            .evaluations
            .into_iter()
            .peekable();

        // A node answers in the order of the keys, and leaves out the flags that it lacks.
        for (flag, version, key) in missing {
            let is_current = |answer: &EvaluateResponse| {
                answer.flag_version >= version
                    && answer.reason() != Reason::Stale
                    && !published
                        .snapshot
                        .get(&self.environment, &flag)
                        .is_some_and(|flag| {
                            could_not_check(host, flag, answer)
                                || self.answers.moves_visitor(flag, attributes, answer, now_ms)
                        })
            };

            let answer = answers.next_if(|answer| answer.flag == flag);
            if answer
                .as_ref()
                .is_some_and(|answer| answer.error() != EvaluationError::Unspecified)
            {
                continue;
            }

            if let Some(node_answer) = answer.filter(is_current) {
                let reason = node_answer.reason();
                let propensity = node_answer.propensity_basis_points;
                self.answers.cache.put(
                    key,
                    Some(NodeAnswer {
                        variant: node_answer.variant,
                        reason,
                        receipt: node_answer.receipt,
                        propensity,
                        feature_store: node_answer.feature_store,
                    }),
                    now_ms,
                );
            } else {
                self.answers.refetches.lock().request(now_ms);
            }
        }
    }

    pub(crate) fn answer<'a>(&self, question: &Question<'a>, flag: &'a CompiledFlag) -> Answer<'a> {
        let Question {
            host,
            snapshot,
            view,
            attributes,
            context,
        } = *question;

        if !may_need_node(flag) && !mirror::has_enriched_flags(host) {
            return Answer {
                evaluation: evaluate_flag(snapshot, flag, context, view.now_ms()),
                kept: None,
            };
        }

        let rules = mirror::rules(host).unwrap_or_default();
        let (local_evaluation, key) =
            evaluate(&rules, snapshot, flag, attributes, context, view.now_ms());

        let Some(key) = key else {
            return Answer {
                evaluation: local_evaluation,
                kept: None,
            };
        };

        let entry = self.answers.cache.get(key);
        let now_ms = host.clock.monotonic_ms();
        let of_node = entry.as_ref().and_then(|entry| entry.of_node.as_ref());
        if let Some(evaluation) =
            of_node.and_then(|answer| with_variant(flag, answer.variant.as_deref(), answer.reason))
        {
            if of_node.is_some_and(|answer| answer.propensity.is_some()) {
                self.answers.note_assignment(
                    flag,
                    context,
                    evaluation.variant,
                    Reason::Split,
                    now_ms,
                );
            }

            return Answer {
                evaluation,
                kept: entry.map(Kept),
            };
        }

        if local_evaluation.error.is_some() {
            return Answer {
                evaluation: local_evaluation,
                kept: None,
            };
        }

        let unchecked = self.evaluate_unchecked(question, &rules, flag);
        let local_evaluation = unchecked.unwrap_or_else(|| {
            self.answers
                .keep_assignment(flag, context, local_evaluation, now_ms)
        });

        let is_unchecked = unchecked.is_some();
        let entry = entry.filter(|entry| {
            entry.of_node.is_none() && entry.is_unchecked == is_unchecked && entry.is_fresh(now_ms)
        });
        let entry = entry.unwrap_or_else(|| {
            let approximation = Entry {
                is_unchecked,
                ..Entry::new(None, now_ms)
            };
            self.answers.cache.insert(key, approximation)
        });
        Answer {
            evaluation: Evaluation {
                reason: Reason::Stale,
                ..local_evaluation
            },
            kept: Some(Kept(entry)),
        }
    }

    /// The answer of rules that lack attributes from the feature store. `None` if they lack none, or if a node has
    /// enrolled the user.
    fn evaluate_unchecked<'a>(
        &self,
        question: &Question<'a>,
        rules: &RelayRules,
        flag: &'a CompiledFlag,
    ) -> Option<Evaluation<'a>> {
        let enrollment = || self.answers.assignment_by_node(flag, question.context);
        if !is_enriched(rules, flag) || enrollment().is_some() {
            return None;
        }

        let attributes = without_store(rules, question.attributes);
        let context = question.view.context(&attributes);
        if !is_unchecked(question.snapshot, flag, &context) {
            return None;
        }
        let now_ms = question.view.now_ms();
        Some(evaluate_alone(question.snapshot, flag, &context, now_ms).0)
    }

    fn queue_read(
        &self,
        question: &Question<'_>,
        flag: &str,
        answer: &Answer<'_>,
        no_exposure: bool,
    ) {
        let is_unchecked = answer.kept.as_ref().is_some_and(|kept| kept.0.is_unchecked);
        let mut context = match is_unchecked.then(|| mirror::rules(question.host)) {
            Some(Some(rules)) => without_store(&rules, question.attributes),
            _ => question.attributes.clone(),
        };
        context.fields.remove(RECEIPT_ATTRIBUTE);
        context
            .fields
            .extend(answer.kept.as_ref().and_then(Kept::receipt).map(|receipt| {
                (
                    RECEIPT_ATTRIBUTE.to_owned(),
                    Kind::StringValue(receipt).into(),
                )
            }));

        self.reads.add(LocalEvaluation {
            flag: flag.to_owned(),
            variant: answer.evaluation.variant.unwrap_or_default().to_owned(),
            context: Some(context),
            no_exposure: no_exposure || is_unchecked,
            event_time: Some(timestamp(question.view.now_ms())),
            ..LocalEvaluation::default()
        });
    }

    /// Whether the context links two ids that no node has heard of lately.
    fn is_new_link(&self, question: &Question<'_>) -> bool {
        if question.context.anonymous_id().is_none() || question.context.unit().is_none() {
            return false;
        }
        let key = hash_of(
            question.attributes,
            [TARGETING_KEY_ATTRIBUTE, ANONYMOUS_ID_ATTRIBUTE].into_iter(),
            0,
        );
        self.is_first_lately(question, key)
    }

    /// Whether this key has not been seen in the last minute. It counts as seen afterwards.
    fn is_first_lately(&self, question: &Question<'_>, key: u128) -> bool {
        let now_ms = question.host.clock.monotonic_ms();
        let is_new = self
            .answers
            .cache
            .get(key)
            .is_none_or(|entry| !entry.is_fresh(now_ms));
        if is_new {
            self.answers.cache.put(key, None, now_ms);
        }
        is_new
    }

    /// A node turns the read into an exposure, a link and what holdouts did, as for an in-process provider's.
    pub(crate) fn report(&self, question: &Question<'_>, flag: &CompiledFlag, answer: &Answer<'_>) {
        let is_first = |entry: &Entry| {
            !entry.is_reported.load(Ordering::Relaxed)
                && !entry.is_reported.swap(true, Ordering::Relaxed)
        };
        match &answer.kept {
            Some(kept) if is_first(&kept.0) => {
                let is_assigned = kept.propensity().is_some()
                    || answer.evaluation.assignment.is_some()
                    || counts_users(flag);
                self.queue_read(question, flag.key(), answer, !is_assigned);
            }
            None if counts_users(flag) && answer.evaluation.reason == Reason::Split => {
                let key = xxh3_128_with_seed(&question.attributes.encode_to_vec(), !seed(flag));
                if self.is_first_lately(question, key) {
                    self.queue_read(question, flag.key(), answer, false);
                }
            }
            None if self.is_new_link(question) || self.reads.wants_sample() => {
                self.queue_read(question, flag.key(), answer, true)
            }
            _ => {}
        }
    }

    pub(crate) fn report_in_bulk(
        &self,
        question: &Question<'_>,
        flag: &CompiledFlag,
        answer: &Answer<'_>,
    ) {
        usage::note_missing_key(question.view, flag, question.context, &answer.evaluation);
        let exposes = |number| {
            mirror::rules(question.host)
                .is_some_and(|rules| rules.bulk_experiments.binary_search(&number).is_ok())
        };

        if flag
            .experiment()
            .into_iter()
            .chain(shipped_experiments(flag))
            .any(exposes)
        {
            self.report(question, flag, answer);
        } else if flag.experiment().is_some() && self.is_new_link(question) {
            self.queue_read(question, "", answer, true);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unanswered_reads_lead_to_one_refetch_after_the_pause() {
        let mut refetches = Refetches::default();
        assert_eq!(refetches.count_at(60_000), 0);
        refetches.request(60_000);
        refetches.request(61_000);
        let counts = [PAUSE_MS, REFETCH_MS, 10 * REFETCH_MS]
            .map(|later_ms| refetches.count_at(60_000 + later_ms));
        assert_eq!(counts, [0, 1, 1]);
    }
}
