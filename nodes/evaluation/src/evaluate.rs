//! Evaluates one flag for one user, in a single pass from the flag's state to a variant.
//!
//! Nodes and relays call it with a compiled snapshot. It reads no clock and draws no random number, so equal inputs give equal answers.
//!
//! ```text
//!   unknown, archived -> FLAG_NOT_FOUND        (does not compile -> GENERAL)
//!   tripped           -> safe variant          over everything below, for everybody
//!   state too old     -> safe variant
//!   disabled          -> no value, or the safe variant if the flag says so
//!   forced            -> the unit's own variant, which is no assignment
//!   prerequisites     -> one that does not hold: the default variant, or no value
//!   rules, in order   -> the first whose conditions all hold: its variant, or its split or ramp by bucket
//!                        (one asks for a list that cannot be read here: NOT_READY)
//!   or targeting      -> the variant it names; null leaves the choice open, what cannot be evaluated is an error
//!   held out          -> the variant from before a ship; also instead of a failed prerequisite's default or a shipped rule
//!   allocation        -> (a unit of more than 1,024 bytes: no arm) the arm of the receipt while its generation lives, else
//!                        (outside its slots of a layer, held out, or new after the close: no arm) the enrolled arm, or the bucket's
//!   default           -> the default variant, or no value
//! ```
//!
//! A rule that matched has decided: when its split finds no unit, the answer is the default, not the next rule. This
//! is what the exported rule does in an in-process client.
//!
//! "No value" tells the caller to use its code default. The walk is written once and told to a [`Trace`]; evaluation
//! passes one that hears nothing, so what [`crate::explain`] shows is what was done.

mod experiment;

use featureops_proto::v1::{self, EvaluationError, Reason, ValueType};
use featureops_values::{IdFlaw, UnitId};
use prost_types::Value;

use self::experiment::{allocate, allocate_unchecked, counts, find_experiment_bucket, serve_arm};
use crate::bucket::{spread, target_of};
use crate::condition::{Condition, Test};
use crate::context::{Context, Path, Seen, TARGETING_KEY_ATTRIBUTE};
use crate::explain::{Trace, Untraced, step};
use crate::extended::CURRENT_TIME;
use crate::flag::{Allocation, CompiledFlag, Rule, Serve, State, find};
use crate::holdout::held_variant;
use crate::inputs::is_unchecked;
use crate::logic::{Asked, Decision};
use crate::prerequisite::{self, hold};
use crate::segment::{Asking, Members, NobodyAsks};
use crate::shares::{find_bucket, serve_hashed, serve_ramp, split_bucket};
use crate::snapshot::Snapshot;

/// The result of evaluating one flag for one user. It borrows its strings from the snapshot.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Evaluation<'s> {
    /// The variant that the user gets. `None` tells the caller to use its fallback value.
    pub variant: Option<&'s str>,
    /// The variant's value. It is `None` exactly when `variant` is.
    pub value: Option<&'s Value>,
    /// Why the user gets this variant, such as a matching rule or the kill switch.
    pub reason: Reason,
    /// What went wrong. It is set exactly when `reason` is `Error`.
    pub error: Option<EvaluationError>,
    /// The version of the flag that was evaluated. It is 0 for an unknown flag.
    pub flag_version: u64,
    /// The user's bucket, from 0 to 9,999, if a percentage needed it.
    pub bucket: Option<u16>,
    /// The user's place in the experiment, if an experiment chose the variant.
    /// Exposures and receipts are built from it.
    pub assignment: Option<Assignment>,
}

/// The variant that a running experiment has assigned to a user.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Assignment {
    /// The experiment's number in the cluster.
    pub experiment: u32,
    /// The variant's position in the experiment. Control is 0.
    pub arm: u16,
    /// The experiment's generation, a number that rises each time the experiment resumes after a kill switch.
    pub generation: u32,
    /// The version of the experiment's current traffic split.
    pub allocation_version: u32,
    /// The variant's share of traffic when the user was assigned.
    /// With a receipt, it is the share that the receipt recorded.
    pub propensity_basis_points: u32,
    /// Whether the user's receipt chose the variant, instead of their bucket.
    pub from_receipt: bool,
}

/// Evaluates a flag for a context at a time.
/// It always returns an answer, and never waits, allocates, reads a clock or draws a random number.
#[must_use]
pub fn evaluate<'s>(
    snapshot: &'s Snapshot,
    environment: &str,
    flag: &str,
    context: &Context<'_>,
    now_ms: i64,
) -> Evaluation<'s> {
    match snapshot.get(environment, flag) {
        Some(flag) => evaluate_flag(snapshot, flag, context, now_ms),
        None => Evaluation::error(EvaluationError::FlagNotFound, 0),
    }
}

/// Evaluates a flag that the caller has already looked up in the snapshot.
#[must_use]
pub fn evaluate_flag<'s>(
    snapshot: &'s Snapshot,
    flag: &'s CompiledFlag,
    context: &Context<'_>,
    now_ms: i64,
) -> Evaluation<'s> {
    walk(flag, context, Now::of(snapshot, now_ms), &mut Untraced)
}

/// The user's bucket in the flag's experiment, which may have its own salt. `None` without a targeting key.
#[must_use]
pub fn experiment_bucket(flag: &CompiledFlag, context: &Context<'_>) -> Option<u16> {
    match flag.unit_attribute() {
        Some(attribute) => {
            let id = UnitId::of(context.attribute(attribute)).ok()?;
            Some(flag.experiment_bucket(id.as_str()))
        }
        None => find_experiment_bucket(flag, context, &mut Untraced),
    }
}

/// The user's bucket for this flag, from 0 to 9,999. `None` without a targeting key.
#[must_use]
pub fn flag_bucket(flag: &CompiledFlag, context: &Context<'_>) -> Option<u16> {
    find_bucket(flag, context, &mut Untraced)
}

/// Whether the flag has a rollout that records which users got which variant, to compare business metrics per user.
#[must_use]
pub const fn counts_users(flag: &CompiledFlag) -> bool {
    flag.rollout_measurement.is_some()
}

/// Returns the record that a rollout gave this user the variant `served`. `None` if something else chose the variant,
/// such as a targeting rule.
#[inline]
#[must_use]
pub fn rollout_exposure<'s>(
    snapshot: &'s Snapshot,
    flag: &'s CompiledFlag,
    context: &Context<'_>,
    now_ms: i64,
    served: &str,
) -> Option<&'s featureops_proto::v1::RolloutMeasurement> {
    let measurement = flag.rollout_measurement.as_deref()?;
    let evaluation = evaluate_flag(snapshot, flag, context, now_ms);
    let is_served = evaluation.reason == Reason::Split && evaluation.variant == Some(served);
    if !is_served || is_unchecked(snapshot, flag, context) {
        return None;
    }

    match matching_asking(flag, context, Now::of(snapshot, now_ms), &mut Untraced) {
        Matching::Rule(rule) if *rule.id == measurement.rule => Some(measurement),
        _ => None,
    }
}

/// Whether the flag's experiment would take this user if the flag were on and the enrollment open.
/// Prerequisites that were turned off after `read_ms` count as on too.
#[must_use]
pub fn is_eligible(
    snapshot: &Snapshot,
    flag: &CompiledFlag,
    context: &Context<'_>,
    now_ms: i64,
    read_ms: i64,
) -> bool {
    let Some(allocation) = &flag.allocation else {
        return false;
    };
    let now = Now::of(snapshot, now_ms);
    let is_usable = matches!(flag.state, State::Serving | State::Off | State::Disabled);
    let is_forced = context
        .unit()
        .is_some_and(|unit| prerequisite::forced_for(flag, unit).is_some());
    let held = prerequisite::held_at(flag, context, now, read_ms, &mut Untraced);
    if !is_usable || is_forced || held != Some(true) {
        return false;
    }

    let evaluation = after_prerequisites(flag, context, now, &mut Untraced);
    let is_only_closed = || {
        allocation.is_closed
            && evaluation.reason == Reason::Default
            && serve_held(flag, None, context, &mut Untraced).is_none()
            && !is_unchecked(snapshot, flag, context)
            && allocation
                .placement
                .as_ref()
                .is_none_or(|placement| placement.admits(flag, context, &mut Untraced))
    };
    evaluation.assignment.is_some() || is_only_closed()
}

/// The variant that a percentage rule gives the user, with that variant's share of the rule.
/// `None` unless the rule divides its users between `control` and another variant.
#[must_use]
pub fn split_share<'s>(
    snapshot: &'s Snapshot,
    flag: &'s CompiledFlag,
    context: &Context<'_>,
    now_ms: i64,
    control: &str,
) -> Option<(&'s str, f64)> {
    let evaluation = evaluate_flag(snapshot, flag, context, now_ms);
    if evaluation.reason != Reason::Split {
        return None;
    }
    let variant = evaluation.variant?;
    let Matching::Rule(rule) =
        matching_asking(flag, context, Now::of(snapshot, now_ms), &mut Untraced)
    else {
        return None;
    };

    let share = |name: &str| {
        let target = find(&flag.variants, name)?;
        let share = match &rule.serve {
            // Its users are not independent.
            Serve::Variant(_)
            | Serve::Split {
                attribute: Some(_), ..
            } => 0.0,
            Serve::Split {
                hashed: Some(hashed_split),
                ..
            } if hashed_split
                .hashing
                .attributes
                .iter()
                .all(|path| &*path.text != crate::TARGETING_KEY_ATTRIBUTE) =>
            {
                0.0
            }
            Serve::Ramp(ramp) => ramp.share(target, now_ms.div_euclid(1_000)),
            Serve::Split { stretches, .. } => {
                let starts = std::iter::once(0).chain(stretches.iter().map(|stretch| stretch.end));
                let target_stretches = stretches
                    .iter()
                    .zip(starts)
                    .filter(|(stretch, _)| stretch.target == target);

                target_stretches
                    .map(|(stretch, start)| f64::from(stretch.end - start))
                    .sum::<f64>()
                    / f64::from(crate::BUCKETS)
            }
        };

        (share > 0.0 && share < 1.0).then_some(share)
    };

    share(control)
        .and(share(variant))
        .map(|share| (variant, share))
}

/// Evaluates every flag of an environment that is not archived, sorted by key. Like [`evaluate`], it cannot fail.
pub fn evaluate_all<'s>(
    snapshot: &'s Snapshot,
    environment: &str,
    context: &Context<'_>,
    now_ms: i64,
) -> impl Iterator<Item = (&'s CompiledFlag, Evaluation<'s>)> {
    let now = Now::of(snapshot, now_ms);
    snapshot
        .flags(environment)
        .map(move |flag| (flag, walk(flag, context, now, &mut Untraced)))
}

impl Evaluation<'_> {
    /// Checks the value's type, and turns the answer into a TYPE_MISMATCH error if it is not the expected one.
    /// `Unspecified` accepts any type.
    ///
    /// A mismatch serves nothing, so it carries no assignment: it is no exposure.
    #[must_use]
    pub fn expecting(self, expected: ValueType) -> Self {
        let Some(value) = self.value else { return self };
        if expected == ValueType::Unspecified || has_type(value, expected) {
            return self;
        }
        Self::error(EvaluationError::TypeMismatch, self.flag_version)
    }

    pub(crate) const fn error(error: EvaluationError, flag_version: u64) -> Self {
        Self {
            error: Some(error),
            ..Self::nothing(Reason::Error, flag_version)
        }
    }

    const fn nothing(reason: Reason, flag_version: u64) -> Self {
        Self {
            variant: None,
            value: None,
            reason,
            error: None,
            flag_version,
            bucket: None,
            assignment: None,
        }
    }
}

/// Whether a value has the expected type. As in OpenFeature, a list counts as an object.
pub(crate) fn has_type(value: &Value, expected: ValueType) -> bool {
    let is_list = matches!(value.kind, Some(prost_types::value::Kind::ListValue(_)));
    expected
        == if is_list {
            ValueType::Object
        } else {
            type_of(value)
        }
}

/// The type of a variant's value as flagd's protocols report it. Those protocols have no type for null or for lists.
pub(crate) fn type_of(value: &Value) -> ValueType {
    use prost_types::value::Kind;
    match value.kind {
        Some(Kind::BoolValue(_)) => ValueType::Boolean,
        Some(Kind::StringValue(_)) => ValueType::String,
        Some(Kind::NumberValue(_)) => ValueType::Number,
        Some(Kind::StructValue(_)) => ValueType::Object,
        Some(Kind::NullValue(_) | Kind::ListValue(_)) | None => ValueType::Unspecified,
    }
}

/// What an evaluation needs besides its flag: the other flags, the caller's time, and the snapshot's age.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Now<'s> {
    pub(crate) snapshot: &'s Snapshot,
    pub(crate) ms: i64,
    age_ms: i64,
}

impl<'s> Now<'s> {
    pub(crate) fn of(snapshot: &'s Snapshot, now_ms: i64) -> Self {
        Self {
            snapshot,
            ms: now_ms,
            age_ms: snapshot.age_ms(now_ms),
        }
    }
}

/// Runs all steps of one flag's evaluation. Each step is reported to `trace`, from which `flag explain` builds its
/// explanation.
pub(crate) fn walk<'s>(
    flag: &'s CompiledFlag,
    context: &Context<'_>,
    now: Now<'s>,
    trace: &mut impl Trace,
) -> Evaluation<'s> {
    if let Some(evaluation) = before_prerequisites(flag, context, now, trace) {
        return evaluation;
    }
    let holds = if flag.prerequisites.is_empty() {
        Some(true)
    } else {
        hold(flag, context, now, trace)
    };
    match holds {
        Some(true) => after_prerequisites(flag, context, now, trace),
        Some(false) => serve_unmet(flag, context, trace),
        None => Evaluation::error(EvaluationError::NotReady, flag.flag_version),
    }
}

/// The first steps of an evaluation, which can settle it before any prerequisite is checked: the flag is off or killed,
/// this node's rules are too old, or the user has an override. `None` means that none applies.
pub(crate) fn before_prerequisites<'s>(
    flag: &'s CompiledFlag,
    context: &Context<'_>,
    now: Now<'s>,
    trace: &mut impl Trace,
) -> Option<Evaluation<'s>> {
    match flag.state {
        State::Unusable => {
            trace.step(|| step("flag", "its definition does not compile", false));
            return Some(Evaluation::error(
                EvaluationError::General,
                flag.flag_version,
            ));
        }
        State::Archived => {
            trace.step(|| step("flag", "archived: treated as not found", false));
            return Some(Evaluation::error(
                EvaluationError::FlagNotFound,
                flag.flag_version,
            ));
        }
        State::Tripped => {
            trace.step(|| {
                step(
                    "trip",
                    "stopped by the kill switch or a rollback: all users get the safe variant",
                    true,
                )
            });
            return Some(serve(flag, flag.safe, Reason::Tripped, trace));
        }
        State::Disabled | State::Off | State::Serving => {}
    }

    if let Some(limit_ms) = flag.stale_after_ms {
        let age_ms = now.age_ms;
        let stale = age_ms > limit_ms;
        trace.step(|| {
            step(
                "age",
                format!("state is {age_ms} ms old, limit {limit_ms} ms"),
                stale,
            )
        });

        if stale {
            return Some(serve(flag, flag.safe, Reason::Stale, trace));
        }
    }

    if flag.state == State::Off {
        trace.step(|| step("flag", "off: all users get the safe variant", true));
        return Some(serve(flag, flag.safe, Reason::Static, trace));
    }

    if flag.state == State::Disabled {
        trace.step(|| step("flag", "disabled: the fallback value is used", true));
        return Some(Evaluation::nothing(Reason::Disabled, flag.flag_version));
    }

    if flag.forced.is_empty() {
        return None;
    }
    let variant = prerequisite::forced_for(flag, context.unit()?)?;
    trace.step(|| step("forced", "this user has an override", true));
    Some(serve(flag, Some(variant), Reason::TargetingMatch, trace))
}

/// The last steps of an evaluation, once the prerequisites are met. The first rule that matches chooses the variant. If
/// none matches, the flag's flagd targeting is tried, then its experiment, and then its default variant.
pub(crate) fn after_prerequisites<'s>(
    flag: &'s CompiledFlag,
    context: &Context<'_>,
    now: Now<'s>,
    trace: &mut impl Trace,
) -> Evaluation<'s> {
    let matching = if flag.asks_segments {
        matching_asking(flag, context, now, trace)
    } else {
        matching(flag, context, &mut NobodyAsks(now.ms), trace)
    };

    match matching {
        Matching::Rule(rule) => {
            if let Some(held) = serve_held(flag, Some(&rule.id), context, trace) {
                return held;
            }
            return match &rule.serve {
                Serve::Variant(variant) => {
                    serve(flag, Some(*variant), Reason::TargetingMatch, trace)
                }
                Serve::Split {
                    stretches,
                    hashed: Some(split),
                    ..
                } => serve_hashed(flag, split, stretches, context, trace),
                Serve::Split {
                    stretches,
                    sticky,
                    attribute,
                    ..
                } => match split_bucket(flag, attribute.as_deref(), context, trace) {
                    Some(bucket) => {
                        if *sticky {
                            let finding =
                                || format!("sticky: uses {} stored bucket ranges", stretches.len());
                            trace.step(|| step("split", finding(), true));
                        }

                        Evaluation {
                            bucket: Some(bucket),
                            ..serve(flag, target_of(stretches, bucket), Reason::Split, trace)
                        }
                    }
                    None => serve_default(flag, trace),
                },
                Serve::Ramp(ramp) => serve_ramp(flag, ramp, context, now, trace),
            };
        }
        Matching::None => {}
        Matching::Miscounted => {
            return Evaluation::error(EvaluationError::General, flag.flag_version);
        }
        Matching::Unreadable => {
            return Evaluation::error(EvaluationError::NotReady, flag.flag_version);
        }
    }

    if let Some(targeting) = &flag.targeting {
        let asked = Asked {
            flag_key: &flag.key,
            seed: flag.seed,
            now_ms: now.ms,
        };

        match targeting.decide(context, asked, |name| find(&flag.variants, name), trace) {
            Decision::Variant(variant) => {
                return serve(flag, Some(variant), Reason::TargetingMatch, trace);
            }
            Decision::Error(error) => return Evaluation::error(error, flag.flag_version),
            Decision::Nothing => {}
        }
    }

    if let Some(held) = serve_held(flag, None, context, trace) {
        return held;
    }
    let allocation = match flag.allocation.as_ref() {
        Some(allocation) if counts(context, trace) => allocation,
        _ => return serve_default(flag, trace),
    };
    if is_unchecked(now.snapshot, flag, context) {
        return allocate_unchecked(flag, allocation, context, trace);
    }
    allocate(flag, allocation, context, trace)
}

/// What a user gets who does not meet the flag's prerequisites.
pub(crate) fn serve_unmet<'s>(
    flag: &'s CompiledFlag,
    context: &Context<'_>,
    trace: &mut impl Trace,
) -> Evaluation<'s> {
    serve_held(flag, None, context, trace).unwrap_or_else(|| serve_default(flag, trace))
}

#[inline(always)]
fn serve_held<'s>(
    flag: &'s CompiledFlag,
    rule: Option<&str>,
    context: &Context<'_>,
    trace: &mut impl Trace,
) -> Option<Evaluation<'s>> {
    if flag.held_variants.is_empty() {
        return None;
    }
    held_variant(flag, rule, context, trace)
        .map(|variant| serve(flag, Some(variant), Reason::Default, trace))
}

fn by_bucket<'s>(
    flag: &'s CompiledFlag,
    allocation: &Allocation,
    context: &Context<'_>,
    trace: &mut impl Trace,
) -> Evaluation<'s> {
    let placement = allocation
        .placement
        .as_ref()
        .filter(|placement| !placement.follows_sign_in);

    if placement.is_none_or(|placement| placement.admits(flag, context, trace))
        && let Some(bucket) = find_experiment_bucket(flag, context, trace)
        && let Some(arm) = target_of(&allocation.stretches, bucket)
    {
        let enrolled = context.sticky_arm(allocation.experiment, bucket);
        if enrolled.is_some() {
            trace.step(|| {
                step(
                    "sticky",
                    "the user is already enrolled and keeps their variant",
                    true,
                )
            });
        }

        let arm = enrolled.unwrap_or(arm);
        return Evaluation {
            bucket: Some(bucket),
            ..serve_arm(flag, allocation, arm, None, context, trace)
        };
    }

    serve_default(flag, trace)
}

/// How many looked-up attributes one evaluation remembers, so that several rules can share one lookup.
pub(crate) const KEPT: usize = 8;

/// The outcome of looking for the first rule whose conditions all hold.
enum Matching<'s> {
    Rule(&'s Rule),
    None,
    /// The compiled flag is damaged: it has fewer conditions than its rules need. No rule is served, because a rule
    /// without its conditions would match everyone.
    Miscounted,
    /// A rule depends on a list of users that this process cannot read, so the first matching rule is unknown.
    Unreadable,
}

#[inline(always)]
fn matching<'s>(
    flag: &'s CompiledFlag,
    context: &Context<'_>,
    members: &mut impl Members,
    trace: &mut impl Trace,
) -> Matching<'s> {
    let mut conditions = flag.conditions.as_ref();
    let mut kept = [None; KEPT];
    for rule in &flag.rules {
        let Some((rule_conditions, rest)) = conditions.split_at_checked(rule.conditions) else {
            return Matching::Miscounted;
        };
        conditions = rest;
        let holds = all_hold(
            &flag.attributes,
            rule_conditions,
            context,
            &mut kept,
            members,
            trace,
        );

        trace.step(|| {
            step(
                format!("rule {}", rule.id),
                if holds { "matches" } else { "does not match" },
                holds,
            )
        });

        if holds {
            return Matching::Rule(rule);
        }
    }

    Matching::None
}

/// Finds the first matching rule of a flag that uses segments.
/// It is a separate function, so that other flags do not pay for its cache of segment results.
#[inline(never)]
fn matching_asking<'s>(
    flag: &'s CompiledFlag,
    context: &Context<'_>,
    now: Now<'_>,
    trace: &mut impl Trace,
) -> Matching<'s> {
    let mut asking = Asking::new(now.snapshot, &flag.environment, context).at(now.ms);
    let found = matching(flag, context, &mut asking, trace);
    if asking.is_blind() {
        Matching::Unreadable
    } else {
        found
    }
}

pub(crate) fn all_hold<'c>(
    attributes: &[Path],
    conditions: &[Condition],
    context: &Context<'c>,
    kept: &mut [Option<Seen<'c>>; KEPT],
    members: &mut impl Members,
    trace: &mut impl Trace,
) -> bool {
    for condition in conditions {
        if let Some(holds) = members.ask(&condition.test, trace) {
            if !holds {
                return false;
            }
            continue;
        }

        let attribute = attributes.get(condition.attribute as usize);
        let look_up = || attribute.map_or(Seen::Missing, |path| context.look_up(path));
        let seen = match kept.get_mut(condition.attribute as usize) {
            Some(kept) => *kept.get_or_insert_with(look_up),
            None => look_up(),
        };

        let reads_clock = || {
            condition.test.compares_time()
                && attribute.is_some_and(|path| &*path.text == CURRENT_TIME)
        };
        let seen = match seen {
            Seen::Missing if reads_clock() => members
                .now_ms()
                .map_or(Seen::Missing, |now_ms| Seen::Number(now_ms as f64)),
            given => given,
        };

        let holds = match &condition.test {
            Test::Extended(extended) => extended.holds(&seen, context),
            test => test.holds(&seen),
        };

        trace.step(|| {
            let verdict = if holds { "holds" } else { "does not hold" };
            let finding = format!(
                "{} {verdict} for {}",
                condition.test.operator(),
                crate::explain::tested_value(&condition.test, &seen)
            );

            step(
                format!("condition {}", attribute.map_or("", |path| &path.text)),
                finding,
                holds,
            )
        });

        if !holds {
            return false;
        }
    }

    true
}

pub(crate) fn bucket_step(bucket: Option<u16>) -> featureops_proto::v1::ExplainStep {
    match bucket {
        Some(bucket) => step("bucket", format!("{bucket} of 10,000"), true),
        None => step(
            "bucket",
            "the context has no targetingKey, so there is no user to assign",
            false,
        ),
    }
}

/// The step for the bucket of the targeting key. It names the flaw of a key that was sent, but is no id.
pub(crate) fn key_bucket_step(
    bucket: Option<u16>,
    context: &Context<'_>,
) -> featureops_proto::v1::ExplainStep {
    match UnitId::of(context.field(TARGETING_KEY_ATTRIBUTE)) {
        Err(flaw) if bucket.is_none() && flaw != IdFlaw::Missing => {
            step("bucket", format!("the targetingKey {flaw}"), false)
        }
        _ => bucket_step(bucket),
    }
}

/// Hashes the user's targeting key with the flag's key, which decides the user's bucket. The bucket is reported to
/// `trace`, for `flag explain`.
pub(crate) fn find_hash(
    flag: &CompiledFlag,
    context: &Context<'_>,
    trace: &mut impl Trace,
) -> Option<u32> {
    let hash = context
        .unit()
        .map(|unit| flag.generation.hash_of_unit(flag.seed, unit));
    trace.step(|| key_bucket_step(hash.map(spread), context));
    hash
}

pub(crate) fn serve_default<'s>(flag: &'s CompiledFlag, trace: &mut impl Trace) -> Evaluation<'s> {
    trace.step(|| {
        let finding = if flag.default.is_some() {
            "the default variant"
        } else {
            "none: the fallback value is used"
        };
        step("default", finding, true)
    });
    // Clients cache STATIC until they hear of a change, so it must be the same for everybody and at any time.
    let reason = if flag.default.is_some() && flag.is_static() {
        Reason::Static
    } else {
        Reason::Default
    };
    serve(flag, flag.default, reason, trace)
}

pub(crate) fn serve<'s>(
    flag: &'s CompiledFlag,
    variant: Option<u16>,
    reason: Reason,
    trace: &mut impl Trace,
) -> Evaluation<'s> {
    let nothing = Evaluation::nothing(reason, flag.flag_version);
    match variant.and_then(|index| flag.variants.get(usize::from(index))) {
        Some(variant) => {
            trace.step(|| step("variant", variant.name.as_ref(), true));
            Evaluation {
                variant: Some(&variant.name),
                value: Some(&variant.value),
                ..nothing
            }
        }
        None => nothing,
    }
}

impl From<&Evaluation<'_>> for v1::EvaluateResponse {
    /// Converts an evaluation to its message.
    /// The caller must add the flag's key, the receipt, the error's text and the state's age.
    fn from(evaluation: &Evaluation<'_>) -> Self {
        Self {
            value: evaluation.value.cloned(),
            variant: evaluation.variant.map(str::to_owned),
            reason: evaluation.reason.into(),
            flag_version: evaluation.flag_version,
            error: evaluation.error.unwrap_or_default().into(),
            propensity_basis_points: evaluation
                .assignment
                .map(|assignment| assignment.propensity_basis_points),
            ..Self::default()
        }
    }
}
