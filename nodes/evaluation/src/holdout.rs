//! Whom a holdout holds, and the variants that it keeps from before a ship.
//!
//! A holdout that follows sign-ins places a user by the first of: the slot that the cluster remembers for them, the identity
//! under which they are enrolled in the flag's experiment, their anonymous id, and their key. For an experiment that is randomized
//! by an attribute, a holdout hashes that attribute instead, and so takes whole accounts.

use featureops_proto::v1;
use featureops_values::UnitId;

use crate::bucket::{BUCKETS, spread};
use crate::compile::index_of;
use crate::context::Context;
use crate::evaluate::{Now, walk};
use crate::explain::{Trace, Untraced, step};
use crate::flag::{CompiledFlag, Variant};
use crate::identity::Enrolled;
use crate::limits;
use crate::placement::holdout_text;
use crate::refusal::{Outcome, refused, within};
use crate::snapshot::Snapshot;

#[derive(Debug)]
pub(crate) struct Holdout {
    id: Box<str>,
    hashed: Box<str>,
    /// Slots below it are held out.
    end: u16,
    follows_sign_in: bool,
    /// It is hashed instead of the user.
    attribute: Option<Box<str>>,
}

impl Holdout {
    pub(crate) fn new(
        id: &str,
        share: u32,
        follows_sign_in: bool,
        unit_attribute: &str,
        path: impl Fn() -> String,
    ) -> Outcome<Self> {
        if share > BUCKETS {
            return refused(
                path(),
                share,
                "a holdout's share must be 0 to 10000 basis points",
            );
        }
        Ok(Self {
            id: id.into(),
            hashed: holdout_text(id).into(),
            end: share as u16,
            follows_sign_in,
            attribute: (!follows_sign_in && !unit_attribute.is_empty())
                .then(|| unit_attribute.into()),
        })
    }

    fn remembered_slot(&self, flag: &CompiledFlag, context: &Context<'_>) -> Option<u16> {
        self.follows_sign_in
            .then(|| context.holdout_slot(&flag.environment, &self.id))
            .flatten()
    }

    /// `None` without a key, and for a user who is enrolled under an id that is not in the context.
    fn hashed_slot(&self, flag: &CompiledFlag, context: &Context<'_>) -> Option<u16> {
        let slot_of = |id: &str| spread(flag.generation.hash_of_joined(&self.hashed, id));
        if let Some(attribute) = &self.attribute {
            let account = UnitId::of(context.attribute(attribute)).ok()?;
            return Some(slot_of(account.as_str()));
        }

        let unit = context.unit()?;
        let anonymous = match self.follows_sign_in.then(|| flag.enrolled_as(context)) {
            None | Some(Some(Enrolled::Key)) => None,
            Some(Some(Enrolled::Link)) => return None,
            Some(None | Some(Enrolled::Device)) => context.anonymous_id(),
        };
        Some(slot_of(anonymous.as_ref().map_or(unit, UnitId::as_str)))
    }

    pub(crate) fn holds(
        &self,
        flag: &CompiledFlag,
        context: &Context<'_>,
        trace: &mut impl Trace,
    ) -> bool {
        let remembered = self.remembered_slot(flag, context);
        let Some(slot) = remembered.or_else(|| self.hashed_slot(flag, context)) else {
            return false;
        };
        let is_held = slot < self.end;
        trace.step(|| {
            let verdict = if is_held { "held out" } else { "not held out" };
            let finding = format!(
                "slot {slot} of 10,000, of which {} are held out: {verdict}",
                self.end
            );

            step(format!("holdout {}", self.id), finding, !is_held)
        });

        is_held
    }
}

/// See [`v1::HeldVariant`].
#[derive(Debug)]
pub(crate) struct HeldVariant {
    holdout: Holdout,
    variant: u16,
    experiment: u32,
    experiment_id: Box<str>,
    shipped_rules: Box<[Box<str>]>,
}

pub(crate) fn held_variants(flag: &v1::Flag, variants: &[Variant]) -> Outcome<Box<[HeldVariant]>> {
    within(
        "held_variants",
        flag.held_variants.len(),
        limits::MAX_HELD_VARIANTS,
        "holdouts",
    )?;

    let one = |(nth, given): (usize, &v1::HeldVariant)| {
        let path = || format!("held_variants[{nth}]");
        Ok(HeldVariant {
            holdout: Holdout::new(
                &given.holdout,
                given.basis_points,
                given.follows_sign_in,
                &given.unit_attribute,
                path,
            )?,
            variant: index_of(variants, &given.variant, path)?,
            experiment: given.experiment_number,
            experiment_id: given.experiment.as_str().into(),
            shipped_rules: given
                .shipped_rules
                .iter()
                .map(|id| id.as_str().into())
                .collect(),
        })
    };

    // A draft of the flag may have changed its default or its variants since these were read.
    flag.held_variants
        .iter()
        .enumerate()
        .filter(|(_, given)| given.applies_to(flag))
        .map(one)
        .collect()
}

/// The variant that the user keeps from before a ship: instead of `rule`, or without one instead of the default.
#[inline(never)]
pub(crate) fn held_variant(
    flag: &CompiledFlag,
    rule: Option<&str>,
    context: &Context<'_>,
    trace: &mut impl Trace,
) -> Option<u16> {
    let replaces = |held: &&HeldVariant| {
        rule.is_none_or(|id| {
            held.shipped_rules
                .iter()
                .any(|shipped_rule_id| **shipped_rule_id == *id)
        })
    };

    let held = flag.held_variants.iter().filter(replaces).find(|held| {
        trace.met_shipped();
        held.holdout.holds(flag, context, trace)
    })?;

    trace.step(|| {
        let finding = format!(
            "keeps the variant from before experiment {} shipped",
            held.experiment_id
        );

        step(format!("holdout {}", held.holdout.id), finding, true)
    });

    Some(held.variant)
}

impl CompiledFlag {
    /// Whether a holdout keeps some users out of the flag's experiment.
    #[must_use]
    pub fn has_holdouts(&self) -> bool {
        !self.experiment_holdouts().is_empty()
    }

    fn experiment_holdouts(&self) -> &[Holdout] {
        let placement = self
            .allocation
            .as_ref()
            .and_then(|allocation| allocation.placement.as_ref());
        placement.map_or(&[], |placement| &placement.holdouts)
    }

    /// The attribute by which holdouts take the units of the flag's experiment, or of one that has shipped. `None`: they take users.
    #[doc(hidden)]
    #[must_use]
    pub fn holdout_attribute(&self, experiment: u32) -> Option<&str> {
        let mut shipped = self.held_variants.iter();
        let holdout = match shipped.find(|held| held.experiment == experiment) {
            Some(held) => &held.holdout,
            None => self.experiment_holdouts().first()?,
        };
        holdout.attribute.as_deref()
    }

    /// One may come twice.
    fn holdouts(&self) -> impl Iterator<Item = &Holdout> {
        self.held_variants
            .iter()
            .map(|held| &held.holdout)
            .chain(self.experiment_holdouts())
    }
}

/// Hears only what holdouts did.
#[derive(Default)]
struct Heard {
    held_out: bool,
    met_shipped: bool,
}

impl Trace for Heard {
    fn step(&mut self, _: impl FnOnce() -> v1::ExplainStep) {}

    fn detail(&mut self, _: impl FnOnce() -> v1::ExplainStep) {}

    fn held_out(&mut self) {
        self.held_out = true;
    }

    fn met_shipped(&mut self) {
        self.met_shipped = true;
    }
}

fn hear(snapshot: &Snapshot, flag: &CompiledFlag, context: &Context<'_>, now_ms: i64) -> Heard {
    let mut heard = Heard::default();
    walk(flag, context, Now::of(snapshot, now_ms), &mut heard);
    heard
}

/// The holdout without which the user would have entered the flag's experiment.
#[must_use]
pub fn held_out_by<'s>(
    snapshot: &'s Snapshot,
    flag: &'s CompiledFlag,
    context: &Context<'_>,
    now_ms: i64,
) -> Option<&'s str> {
    // A holdout that takes single users out of accounts cannot be compared with those accounts.
    let attribute = flag.holdout_attribute(flag.experiment()?);
    if attribute != flag.unit_attribute() {
        return None;
    }
    let mut holding = flag
        .experiment_holdouts()
        .iter()
        .filter(|holdout| holdout.holds(flag, context, &mut Untraced));
    let sole = holding.next()?;
    if holding.next().is_some() {
        return None;
    }
    hear(snapshot, flag, context, now_ms)
        .held_out
        .then_some(&sole.id)
}

/// The numbers of the ended experiments whose holdouts keep a variant of the flag.
pub fn shipped_experiments(flag: &CompiledFlag) -> impl Iterator<Item = u32> {
    flag.held_variants.iter().map(|held| held.experiment)
}

/// The ended experiments for which the user counts, each with the holdout that holds them, or with none if they get what was
/// shipped. Users of several holdouts count for none, as during an experiment.
pub fn met_after_ship<'s>(
    snapshot: &'s Snapshot,
    flag: &'s CompiledFlag,
    context: &Context<'_>,
    now_ms: i64,
) -> impl Iterator<Item = (u32, Option<&'s str>)> {
    let has_unit =
        |held: &HeldVariant| held.holdout.attribute.is_some() || context.unit_id().is_some();
    let has_met = flag.held_variants.iter().any(has_unit)
        && !crate::inputs::is_unchecked(snapshot, flag, context)
        && hear(snapshot, flag, context, now_ms).met_shipped;
    let mut holding = flag
        .holdouts()
        .filter(|holdout| has_met && holdout.holds(flag, context, &mut Untraced));
    let first = holding.next().map(|holdout| &*holdout.id);
    let counts = has_met && holding.all(|holdout| Some(&*holdout.id) == first);
    let is_counted =
        move |held: &&HeldVariant| counts && first.is_none_or(|id| *held.holdout.id == *id);
    flag.held_variants
        .iter()
        .filter(is_counted)
        .map(move |held| (held.experiment, first))
}

/// The user's slots that the cluster should remember, by holdout: their key alone, or an id that is linked later,
/// may not give them again.
pub fn slots_to_remember<'s>(
    flag: &'s CompiledFlag,
    context: &Context<'_>,
) -> impl Iterator<Item = (&'s str, u16)> {
    let is_new = move |holdout: &&Holdout| {
        holdout.follows_sign_in && holdout.remembered_slot(flag, context).is_none()
    };
    flag.holdouts().filter(is_new).filter_map(move |holdout| {
        let slot = holdout.hashed_slot(flag, context)?;
        Some((&*holdout.id, slot))
    })
}
