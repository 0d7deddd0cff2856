//! One request's view: what is published, and now. Every protocol's evaluation looks through it, so that a receipt and an
//! exposure are the same thing in all of them.
//!
//! A handler creates one view for each request. The view holds one snapshot and one time, so that the parts of an answer agree.

use featureops_evaluation::internal::{
    met_after_ship, rollout_exposure, shipped_experiments, slots_to_remember,
};
use featureops_evaluation::{CompiledFlag, Context, Evaluation, Receipt, held_out_by, minute};
use featureops_proto::internal::names;
use featureops_proto::log::{ExposureFact, HeldOutFact, HoldoutSlotFact, LinkFact};
use prost_types::Struct;
use xxhash_rust::xxh3::xxh3_64;

use crate::Core;
use crate::ingest::events::{Envelope, link_record};
use crate::ingest::exposures::{Exposed, Implied, Told};
use crate::ingest::validation::unix_minute;
use crate::ingest::{covariates, dimensions};
use crate::publish::publisher::Published;

/// Whether a user is kept out of one experiment.
#[derive(Clone, Copy, PartialEq)]
struct Side<'f> {
    experiment: u32,
    /// The key of the holdout that keeps them out. `None` if they may take part.
    holdout: Option<&'f str>,
    /// The user's hash, or the account's if the context names no user.
    user: u64,
    /// Set if the holdout takes whole accounts.
    account: Option<u64>,
}

fn slot_record((holdout, slot): (&str, u16), user_hash: u64) -> HoldoutSlotFact {
    HoldoutSlotFact {
        holdout: holdout.to_owned(),
        user_hash,
        slot: slot.into(),
    }
}

/// One request's view of an environment: the published flags, the time, and the means to record exposures.
pub struct View<'a> {
    core: &'a Core,
    published: &'a Published,
    environment: &'a str,
    now_ms: i64,
    /// The time that is written on exposures and receipts.
    /// It is never later than log time, so an event cannot seem to precede its own exposure.
    stamp_ms: i64,
}

impl<'a> View<'a> {
    /// A view of an environment, named by its id or as `environments/{id}`.
    pub fn new(core: &'a Core, published: &'a Published, environment: &'a str) -> Self {
        let environment = environment
            .strip_prefix(names::ENVIRONMENTS)
            .unwrap_or(environment);
        let log_time_ms = published.snapshot.log_time_ms();
        let now_ms = core.plausible_time_ms(log_time_ms);
        let stamp_ms = if log_time_ms > 0 {
            now_ms.min(log_time_ms)
        } else {
            now_ms
        };
        Self {
            core,
            published,
            environment,
            now_ms,
            stamp_ms,
        }
    }

    /// This request's view of another environment. It uses the same snapshot of the flags, and the same time.
    #[must_use]
    pub const fn of(&self, environment: &'a str) -> Self {
        Self {
            environment,
            ..*self
        }
    }

    /// The node's shared services, such as the exposure queue and the usage counters.
    #[must_use]
    pub const fn host(&self) -> &'a Core {
        self.core
    }

    /// The environment's id.
    #[must_use]
    pub const fn environment(&self) -> &'a str {
        self.environment
    }

    /// The time, in unix milliseconds, with which this request's time-dependent rules are evaluated.
    #[must_use]
    pub const fn now_ms(&self) -> i64 {
        self.now_ms
    }

    /// The time at which this request's evaluations are counted in the flags' usage statistics.
    /// It is never later than log time.
    pub(crate) const fn stamp_ms(&self) -> i64 {
        self.stamp_ms
    }

    /// A hash seed that all nodes of the cluster share.
    pub(crate) fn cluster_seed(&self) -> u64 {
        self.published.unit_key_id.unwrap_or(0)
    }

    pub fn flag(&self, key: &str) -> Option<&'a CompiledFlag> {
        self.published
            .snapshot
            .get(self.environment, key)
            .filter(|flag| !flag.is_archived())
    }

    pub(crate) fn has_flags(&self) -> bool {
        self.published
            .snapshot
            .flags(self.environment)
            .next()
            .is_some()
    }

    /// Whether this node's flags are at most a few seconds behind the cluster's.
    #[must_use]
    pub fn is_current(&self) -> bool {
        crate::replication::freshness::is_current(self.core, self.published.snapshot.log_time_ms())
    }

    /// How far this node's copy of the flags may be behind the cluster, in milliseconds.
    #[must_use]
    pub fn state_age_ms(&self) -> i64 {
        self.published.snapshot.age_ms(self.now_ms)
    }

    /// Builds the evaluation context from the caller's attributes.
    /// It adds the key that hashes user ids, which segment lists need, and the caller's receipt.
    /// A receipt whose signature is wrong is ignored.
    #[must_use]
    pub fn context<'c>(&self, attributes: &'c Struct) -> Context<'c>
    where
        'a: 'c,
    {
        let mut context = Context::new(attributes);
        if let Some(key) = self.core.unit_key.get() {
            context = context
                .with_unit_key(key)
                .with_sticky_arms(&self.published.registry);
        } else if let Some(users) = self.published.registry.relayed_users.as_deref()
            && let Some(key) = &users.key
        {
            context = context.with_unit_key(key).with_sticky_arms(users);
        }
        if let Some(text) = context.receipt_text() {
            let _ = context.open_receipt(text.as_bytes(), &self.published.receipt_keys);
        }
        context
    }

    /// A signed receipt for the variant that an experiment served.
    /// A client sends it back with events, to prove which variant the user saw.
    #[must_use]
    pub fn receipt(&self, context: &Context<'_>, evaluation: &Evaluation<'_>) -> Option<String> {
        let assignment = evaluation.assignment?;
        let unit = context.unit()?;
        let key = self.published.receipt_keys.first()?;
        // A receipt that decided the arm is returned unchanged, so that it keeps the minute of the first exposure.
        let receipt = match context.receipt() {
            Some(held) if assignment.from_receipt => *held.fields(),
            _ => Receipt {
                experiment: assignment.experiment,
                arm: u8::try_from(assignment.arm).ok()?,
                generation: assignment.generation,
                minute: minute::of_unix_ms(self.stamp_ms),
                propensity_basis_points: assignment.propensity_basis_points,
                position: self.published.snapshot.position(),
            },
        };
        receipt
            .seal(key, unit.as_bytes())
            .map(|sealed| sealed.as_str().to_owned())
    }

    /// Queues an exposure: the record that this user saw the experiment's variant.
    pub fn expose(&self, context: &Context<'_>, evaluation: &Evaluation<'_>) {
        let (Some(assignment), Some(key)) = (evaluation.assignment, self.core.unit_key.get())
        else {
            return;
        };

        let intake = self.published.registry.intake();
        let user = context.unit_id().map(|id| key.hash(id));
        let group = |name| key.hash_account(name, context.attribute(name));
        let (unit_hash, user_hash) = match (
            intake.unit_attribute(assignment.experiment).and_then(group),
            user,
        ) {
            (Some(group), user) => (group, user.unwrap_or(0)),
            (None, Some(user)) => (user, 0),
            (None, None) => return,
        };

        let anonymous = context.anonymous_id();
        let anonymous_hash = anonymous.map_or(0, |id| key.hash(id));
        let exposed = Exposed {
            experiment: assignment.experiment,
            generation: assignment.generation,
            arm: assignment.arm,
            unit_hash,
        };

        let values = || {
            let experiment = self
                .published
                .registry
                .experiment_by_number(assignment.experiment);

            let names = experiment
                .map(|experiment| &*experiment.dimensions)
                .unwrap_or_default();
            let numbers = experiment
                .map(|experiment| &*experiment.covariates)
                .unwrap_or_default();
            let unusable = &self.core.observation.covariates_unusable;
            let logged = experiment.and_then(|experiment| {
                let attributes = self
                    .published
                    .snapshot
                    .get(&experiment.environment, &experiment.flag)?
                    .model_attributes()?;

                let served = experiment.arm(evaluation.variant?)?;
                Some(crate::ingest::context_exposure(
                    attributes,
                    served,
                    |name| context.attribute(name),
                ))
            });

            Told {
                propensity_basis_points: assignment.propensity_basis_points,
                context: logged,
                dimensions: dimensions::of(names, |name| context.attribute(name)),
                covariates: covariates::of(numbers, |name| context.attribute(name), unusable),
            }
        };

        let implied = || {
            let record = values().record(exposed, unix_minute(self.stamp_ms));
            if anonymous_hash == 0 {
                intake.note_served(exposed.experiment, exposed.generation, unit_hash);
            }
            let second = 1 + (self.stamp_ms / 1_000 % 60) as u32;
            let attributes = self.kept(exposed.experiment, context);
            let exposure = ExposureFact {
                second,
                anonymous_hash,
                user_hash,
                attributes,
                ..record
            };
            Implied::Exposure(exposure, self.link_of(context))
        };

        // Erasure clears the cache by the hash in this key, and it is users who are erased.
        let (cached, other) = if user_hash == 0 {
            (unit_hash, 0)
        } else {
            (user_hash, unit_hash)
        };

        let cached = Exposed {
            unit_hash: cached,
            ..exposed
        };

        self.core
            .exposures
            .imply_with(self.environment, cached, other ^ anonymous_hash, implied);
    }

    /// Queues the record that a rollout gave this user a variant.
    /// Only a rollout that compares business metrics per user needs it.
    ///
    /// `read_ms` is the time of a client's own evaluation. `None` means now.
    pub fn expose_to_rollout(
        &self,
        flag: &CompiledFlag,
        context: &Context<'_>,
        variant: &str,
        read_ms: Option<i64>,
    ) {
        let measurement = rollout_exposure(
            &self.published.snapshot,
            flag,
            context,
            self.now_ms,
            variant,
        );
        let (Some(measurement), Some(key)) = (measurement, self.core.unit_key.get()) else {
            return;
        };

        // A read from an earlier stage was served under another share.
        if read_ms.is_some_and(|read_ms| read_ms < measurement.since_ms) {
            return;
        }

        let user = self.user_hash(context);
        let attribute = measurement.attribute.as_str();
        let account = key.hash_account(attribute, context.attribute(attribute));
        let Some(unit_hash) = (if attribute.is_empty() { user } else { account }) else {
            return;
        };

        let time_ms = read_ms.map_or(self.stamp_ms, |read_ms| read_ms.min(self.stamp_ms));
        let anonymous_hash = context.anonymous_id().map_or(0, |id| key.hash(id));
        // Erasure clears the cache by the hash in this key, and it is users who are erased.
        let cached = Exposed {
            experiment: measurement.number,
            generation: 1,
            arm: u16::from(variant == measurement.variant),
            unit_hash: user.unwrap_or(unit_hash),
        };

        let exposure = || {
            let exposure = ExposureFact {
                unit_hash,
                user_hash: account.and(user).unwrap_or(0),
                anonymous_hash,
                second: 1 + (time_ms / 1_000 % 60) as u32,
                ..Told::default().record(cached, unix_minute(time_ms))
            };
            Implied::Exposure(exposure, self.link_of(context))
        };

        let other_ids = account.unwrap_or(0) ^ anonymous_hash;
        self.core
            .exposures
            .imply_with(self.environment, cached, other_ids, exposure);
    }

    fn kept(&self, experiment: u32, context: &Context<'_>) -> String {
        let entry = self.published.registry.experiment_by_number(experiment);
        entry
            .map(|entry| self.published.history_attributes(entry, context))
            .unwrap_or_default()
    }

    /// Queues everything that an evaluation implies: the exposure, the link from a visitor to a user, and the
    /// holdouts that applied.
    pub fn report(&self, flag: &str, context: &Context<'_>, evaluation: &Evaluation<'_>) {
        let flag = self.flag(flag);
        if let Some(flag) = flag {
            self.report_slots(flag, context);
            self.report_sides(self.sides_after_ship(flag, context), true, context);
            if let Some(variant) = evaluation.variant {
                self.expose_to_rollout(flag, context, variant, None);
            }
        }
        self.report_experiment(flag, context, evaluation);
    }

    fn report_experiment(
        &self,
        flag: Option<&CompiledFlag>,
        context: &Context<'_>,
        evaluation: &Evaluation<'_>,
    ) {
        if evaluation.assignment.is_some() {
            return self.expose(context, evaluation);
        }
        self.link(context);
        if evaluation.reason == featureops_proto::v1::Reason::Default {
            self.report_sides(
                flag.and_then(|flag| self.side_in_experiment(flag, context)),
                false,
                context,
            );
        }
    }

    /// Queues the records for one flag, when a client evaluates all flags at once. The user may never see this flag, so
    /// an exposure is recorded only if the flag's experiment is set to count such evaluations.
    pub fn report_in_bulk(
        &self,
        flag: &CompiledFlag,
        context: &Context<'_>,
        evaluation: &Evaluation<'_>,
    ) {
        crate::usage::note_missing_key(self, flag, context, evaluation);
        self.report_slots(flag, context);
        let exposes = |number: u32| {
            self.published
                .registry
                .experiment_by_number(number)
                .is_some_and(|experiment| experiment.bulk_exposes)
        };

        if shipped_experiments(flag).any(exposes) {
            self.report_sides(
                self.sides_after_ship(flag, context)
                    .filter(|side| exposes(side.experiment)),
                true,
                context,
            );
        }

        match flag.experiment() {
            Some(number) if exposes(number) => {
                self.report_experiment(Some(flag), context, evaluation)
            }
            Some(_) => self.link(context),
            None => {}
        }
    }

    /// Builds a row for the event history. The row says that a holdout kept this user out of the flag's experiment.
    #[must_use]
    pub fn held_out(&self, flag: &CompiledFlag, context: &Context<'_>) -> Option<HeldOutFact> {
        let side = self.side_in_experiment(flag, context)?;
        Some(self.row_of(side, context))
    }

    /// Works out which holdouts applied when a client evaluated the flag by itself at `time_ms`, and adds them to
    /// `out`.
    pub fn note_holdouts(
        &self,
        flag: &CompiledFlag,
        context: &Context<'_>,
        time_ms: Option<i64>,
        out: &mut Envelope,
    ) {
        if let Some(user_hash) = self.user_hash(context) {
            let slots = slots_to_remember(flag, context);
            out.holdout_slots
                .extend(slots.map(|slot| slot_record(slot, user_hash)));
        }
        let mut sides: Vec<Side<'_>> = self.sides_after_ship(flag, context).collect();
        sides.dedup();
        for side in sides
            .into_iter()
            .chain(self.side_in_experiment(flag, context))
        {
            let row = self.row_of(side, context);
            out.held_out.push(HeldOutFact {
                time_ms: time_ms.unwrap_or(row.time_ms),
                ..row
            });
        }
    }

    fn user_hash(&self, context: &Context<'_>) -> Option<u64> {
        Some(self.core.unit_key.get()?.hash(context.unit_id()?))
    }

    /// `None` if the context lacks the id by which the holdout takes its units.
    fn side<'f>(
        &self,
        flag: &CompiledFlag,
        experiment: u32,
        holdout: Option<&'f str>,
        context: &Context<'_>,
    ) -> Option<Side<'f>> {
        let account = match flag.holdout_attribute(experiment) {
            None => None,
            Some(name) => {
                let key = self.core.unit_key.get()?;
                Some(key.hash_account(name, context.attribute(name))?)
            }
        };

        Some(Side {
            experiment,
            holdout,
            user: self.user_hash(context).or(account)?,
            account,
        })
    }

    fn side_in_experiment<'f>(
        &self,
        flag: &'f CompiledFlag,
        context: &Context<'_>,
    ) -> Option<Side<'f>>
    where
        'a: 'f,
    {
        if !flag.has_holdouts() || !self.published.registry.intake().records_history() {
            return None;
        }
        let holdout = held_out_by(&self.published.snapshot, flag, context, self.now_ms)?;
        self.side(flag, flag.experiment()?, Some(holdout), context)
    }

    fn sides_after_ship<'f>(
        &self,
        flag: &'f CompiledFlag,
        context: &Context<'_>,
    ) -> impl Iterator<Item = Side<'f>>
    where
        'a: 'f,
    {
        let sides = || met_after_ship(&self.published.snapshot, flag, context, self.now_ms);
        self.published
            .registry
            .intake()
            .records_history()
            .then(sides)
            .into_iter()
            .flatten()
            .filter_map(move |(experiment, holdout)| self.side(flag, experiment, holdout, context))
    }

    fn row_of(&self, side: Side<'_>, context: &Context<'_>) -> HeldOutFact {
        HeldOutFact {
            experiment: side.experiment,
            holdout: side.holdout.unwrap_or_default().to_owned(),
            user_hash: side.user,
            account_hash: side.account.unwrap_or(0),
            time_ms: self.stamp_ms,
            attributes: self.kept(side.experiment, context),
        }
    }

    /// Queues a record of whether a holdout kept this user out, for each experiment in `sides`. Each user is recorded
    /// once per experiment. After that experiment's winner has shipped (`is_shipped`), they are recorded once more,
    /// because the holdout's result counts only the users who came back after that.
    fn report_sides<'f>(
        &self,
        sides: impl IntoIterator<Item = Side<'f>>,
        is_shipped: bool,
        context: &Context<'_>,
    ) {
        for side in sides {
            let exposed = Exposed {
                experiment: side.experiment,
                generation: 0,
                arm: 0,
                unit_hash: side.user,
            };

            let other = side.account.unwrap_or(0) ^ u64::from(is_shipped);
            let row = || Implied::HeldOut(self.row_of(side, context));
            self.core
                .exposures
                .imply_with(self.environment, exposed, other, row);
        }
    }

    fn report_slots(&self, flag: &CompiledFlag, context: &Context<'_>) {
        for slot in slots_to_remember(flag, context) {
            let Some(unit_hash) = self.user_hash(context) else {
                return;
            };
            let exposed = Exposed {
                experiment: 0,
                generation: 0,
                arm: 1,
                unit_hash,
            };
            let other =
                xxh3_64(self.environment.as_bytes()).rotate_left(1) ^ xxh3_64(slot.0.as_bytes());
            let record = || Implied::HoldoutSlot(slot_record(slot, unit_hash));
            self.core
                .exposures
                .imply_with(self.environment, exposed, other, record);
        }
    }

    /// The link from the context's anonymous id to its user. `None` unless the context has both, and they differ.
    fn link_of(&self, context: &Context<'_>) -> Option<LinkFact> {
        let anonymous = context.anonymous_id()?;
        let key = self.core.unit_key.get()?;
        Some(link_record(key, anonymous, context.unit_id()?))
    }

    fn link(&self, context: &Context<'_>) {
        let (Some(anonymous), Some(user), Some(key)) = (
            context.anonymous_id(),
            context.unit_id(),
            self.core.unit_key.get(),
        ) else {
            return;
        };

        if self.has_flags() {
            let [anonymous_hash, user_hash] = [anonymous, user].map(|id| key.hash(id));
            let exposed = Exposed {
                experiment: 0,
                generation: 0,
                arm: 0,
                unit_hash: user_hash,
            };

            let other = anonymous_hash ^ xxh3_64(self.environment.as_bytes());
            self.core
                .exposures
                .imply_with(self.environment, exposed, other, || {
                    Implied::Link(link_record(key, anonymous, user))
                });
        }
    }
}
