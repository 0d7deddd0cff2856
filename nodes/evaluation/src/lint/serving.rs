//! What a flag serves at one time. Lists, filters, reviews and answers format this value, and select by it.
//!
//! Wanted: each share equals that of real evaluations, unless a [`Qualifier`] names the users whom it leaves out.

use std::borrow::Cow;
use std::collections::BTreeSet;

use featureops_proto::PERSONALIZED_ARM;
use featureops_proto::internal::flag::{off_variant, ramp_of};
use featureops_proto::v1::flag_status::Kind;
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{
    Allocation, Condition, Flag, FlagStatus, HeldVariant, HoldoutShare, Ramp, Rule, Split,
    WeightedVariant,
};

use super::audiences::{Shares, shares};
use crate::BUCKETS;

/// What explains a flag's shares, or takes users out of them.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub enum Qualifier {
    /// The shares count this ramp as far as it has come. It has a stop only if it stands still.
    Ramp(Ramp),
    /// As `Ramp`, for one that grows until its stop, at the start of a planned freeze.
    RampUntilFreeze(Ramp),
    /// The shares count this ramp, which an edit adds, as it ends. Until then it serves less.
    PlannedRamp(Ramp),
    /// The experiment has only this part of a layer's users. The others get the default.
    Layer { id: String, basis_points: u32 },
    /// The holdout's users stay out of the experiment, and get the default.
    Holdout(HoldoutShare),
    /// The holdout's users keep a variant from before a ship.
    Held(HeldVariant),
    /// A guardrail has removed this variant from the experiment, and its users get control.
    RemovedVariant(String),
    /// A contextual bandit's model divides this arm's share among the variants.
    Personalized,
    /// A guardrail has taken back what the rollout gave.
    UndoneRollout,
    /// The shares are those of new users. Enrolled users keep their variant.
    ClosedEnrollment,
    /// The shares are those of new users. Enrolled users may keep a variant from earlier weights.
    EarlierWeights,
    /// The shares are those of the users who meet the prerequisites.
    Prerequisites,
    /// The shares leave out this many users, who have an override.
    Overrides(usize),
}

impl Qualifier {
    /// Whether the shares leave some users out because of it.
    #[must_use]
    pub const fn is_exception(&self) -> bool {
        matches!(
            self,
            Self::ClosedEnrollment
                | Self::EarlierWeights
                | Self::Prerequisites
                | Self::Overrides(_)
        )
    }
}

/// What a flag serves at one time.
#[doc(hidden)]
#[derive(Debug, Clone)]
pub struct Serving<'f> {
    flag: &'f Flag,
    fixed: Cow<'f, Flag>,
    /// The share of the first ramp that still grows.
    ramp_basis_points: Option<u32>,
    /// Empty while the flag is off, tripped or archived.
    pub qualifiers: Vec<Qualifier>,
}

/// Divides some users among variants, one part after another.
struct Division {
    given: Shares,
    /// The share of the users who have no variant yet.
    rest: f64,
}

impl Division {
    /// Begins with the users whom these holdouts keep. Holdouts are independent of each other.
    fn after_holdouts<'h>(held: impl Iterator<Item = &'h HeldVariant>) -> Self {
        let mut division = Self {
            given: Shares::new(),
            rest: 1.0,
        };
        let mut seen = BTreeSet::new();
        for held in held.filter(|held| seen.insert(&held.holdout)) {
            division.give(&held.variant, division.rest * fraction(held.basis_points));
        }
        division
    }

    fn give(&mut self, variant: &str, share: f64) {
        *self.given.entry(variant.to_owned()).or_default() += share;
        self.rest -= share;
    }

    /// Basis points that sum to all buckets. `last` gets the remaining users.
    fn finish(mut self, last: &str) -> Vec<(String, u32)> {
        self.give(last, self.rest);
        let mut sum = 0.0_f64;
        let mut border = 0;
        let part = |(variant, share): (String, f64)| {
            sum += share;
            let start = border;
            border = ((sum * f64::from(BUCKETS)).round() as u32).max(start);
            (variant, border - start)
        };
        self.given.into_iter().map(part).collect()
    }
}

fn fraction(basis_points: u32) -> f64 {
    f64::from(basis_points.min(BUCKETS)) / f64::from(BUCKETS)
}

fn split(parts: impl IntoIterator<Item = (String, u32)>) -> Serve {
    let part = |(variant, weight_basis_points)| WeightedVariant {
        variant,
        weight_basis_points,
    };
    Serve::Split(Split {
        variants: parts.into_iter().map(part).collect(),
        ..Split::default()
    })
}

const fn uses_rules(flag: &Flag) -> bool {
    !(flag.archived || flag.disabled || flag.trip.is_some())
}

/// The share of a ramp's growing variant at this time.
#[doc(hidden)]
#[must_use]
pub fn ramp_basis_points(ramp: &Ramp, now_ms: i64) -> u32 {
    let last = ramp.end_basis_points.unwrap_or(BUCKETS).min(BUCKETS);
    // A draft's ramp may not compile.
    crate::ramp::Shares::of(ramp).map_or(last, |weights| weights.basis_points(now_ms / 1_000))
}

impl<'f> Serving<'f> {
    #[must_use]
    pub fn of(flag: &'f Flag, now_ms: i64) -> Self {
        Self::with_ramps(flag, now_ms, Some)
    }

    /// Before and after an edit. A ramp that the edit adds or changes counts as it ends, because that is what the edit grants.
    #[must_use]
    pub fn around(before: &'f Flag, after: &'f Flag, now_ms: i64) -> [Self; 2] {
        let course = |ramp: &Ramp| Ramp {
            otherwise: String::new(),
            end_basis_points: ramp.end_basis_points.or(Some(BUCKETS)),
            clock: None,
            ..ramp.clone()
        };
        let as_before = |ramp: &'f Ramp| {
            let mut known = before.rules.iter().filter_map(ramp_of);
            known.find(|old| course(old) == course(ramp))
        };
        [
            Self::of(before, now_ms),
            Self::with_ramps(after, now_ms, as_before),
        ]
    }

    /// `stored` finds a ramp as it is stored, with its clock. `None` means that it is only planned.
    fn with_ramps(
        flag: &'f Flag,
        now_ms: i64,
        stored: impl Fn(&'f Ramp) -> Option<&'f Ramp>,
    ) -> Self {
        let mut serving = Self {
            flag,
            fixed: Cow::Borrowed(flag),
            ramp_basis_points: None,
            qualifiers: Vec::new(),
        };
        if !uses_rules(flag) {
            return serving;
        }

        let applying = flag.held_variants.iter();
        let held: Vec<&HeldVariant> = applying
            .filter(|held| held.basis_points > 0 && held.applies_to(flag))
            .collect();
        let last_rule = flag
            .rules
            .iter()
            .position(|rule| rule.conditions.is_empty());
        let reached = last_rule.map_or(usize::MAX, |index| index + 1);
        for (index, rule) in flag.rules.iter().enumerate().take(reached) {
            let fixed = match &rule.serve {
                Some(Serve::Ramp(ramp)) => {
                    let known = stored(ramp);
                    let timed = Ramp {
                        clock: known.unwrap_or(ramp).clock,
                        ..ramp.clone()
                    };
                    serving.fix_ramp(&timed, now_ms, known.is_none())
                }
                Some(Serve::Variant(variant)) => serving.fix_shipped_rule(rule, variant, &held),
                _ => None,
            };
            if let Some(serve) = fixed
                && let Some(fixed_rule) = serving.fixed.to_mut().rules.get_mut(index)
            {
                fixed_rule.serve = Some(serve);
            }
        }

        if last_rule.is_none() {
            serving.fix_remaining_users(&held);
        }
        if flag.rollout_undone {
            serving.note(Qualifier::UndoneRollout);
        }
        if !flag.prerequisites.is_empty() {
            serving.note(Qualifier::Prerequisites);
        }
        if !flag.forced.is_empty() {
            serving.note(Qualifier::Overrides(flag.forced.len()));
        }
        serving
    }

    fn note(&mut self, qualifier: Qualifier) {
        if !self.qualifiers.contains(&qualifier) {
            self.qualifiers.push(qualifier);
        }
    }

    /// `None` if the ramp counts as it ends.
    fn fix_ramp(&mut self, ramp: &Ramp, now_ms: i64, is_planned: bool) -> Option<Serve> {
        if ramp.is_over(now_ms) {
            return None;
        }
        let share = ramp_basis_points(ramp, now_ms);
        self.ramp_basis_points.get_or_insert(share);
        if is_planned {
            self.note(Qualifier::PlannedRamp(ramp.clone()));
            return None;
        }

        self.note(match ramp.stop_second() {
            None => Qualifier::Ramp(ramp.started(now_ms)),
            Some(_) if ramp.is_stopped(now_ms) => Qualifier::Ramp(ramp.clone()),
            Some(_) => Qualifier::RampUntilFreeze(ramp.clone()),
        });
        let otherwise = match ramp.otherwise.as_str() {
            "" => self.flag.default_variant(),
            named => named,
        };
        Some(split([
            (ramp.variant.clone(), share),
            (otherwise.to_owned(), BUCKETS - share),
        ]))
    }

    /// A rule that shipping added does not apply to held-out users. `None` for any other rule.
    fn fix_shipped_rule(
        &mut self,
        rule: &Rule,
        variant: &str,
        held: &[&HeldVariant],
    ) -> Option<Serve> {
        let keeping = held.iter().copied();
        let keeping = keeping.filter(|held| held.shipped_rules.contains(&rule.id));
        keeping.clone().next()?;
        for held in keeping.clone() {
            self.note(Qualifier::Held(held.clone()));
        }
        Some(split(Division::after_holdouts(keeping).finish(variant)))
    }

    /// The users whom no rule serves meet the holdouts of earlier ships, then the experiment, and then the default.
    fn fix_remaining_users(&mut self, held: &[&HeldVariant]) {
        let flag = self.flag;
        if held.is_empty() && flag.allocation.is_none() {
            return;
        }
        for held in held {
            self.note(Qualifier::Held((*held).clone()));
        }
        let mut division = Division::after_holdouts(held.iter().copied());
        if let Some(allocation) = &flag.allocation {
            let admitted = division.rest * self.admitted_share(allocation, held);
            self.give_arms(allocation, admitted, &mut division);
        }

        let parts = division.finish(flag.default_variant());
        let (variants, weights_basis_points) = parts.into_iter().unzip();
        self.fixed.to_mut().allocation = Some(Allocation {
            variants,
            weights_basis_points,
            ..Allocation::default()
        });
    }

    /// The share of new users who enter the experiment, among those whom `held` does not keep.
    fn admitted_share(&mut self, allocation: &Allocation, held: &[&HeldVariant]) -> f64 {
        if allocation.enrollment_closed {
            self.note(Qualifier::ClosedEnrollment);
            return 0.0;
        }
        if allocation.allocation_version > 1 {
            self.note(Qualifier::EarlierWeights);
        }

        let mut admitted = 1.0;
        let basis_points: u32 = allocation.slots.iter().map(|range| range.length).sum();
        if !allocation.layer.is_empty() && basis_points < BUCKETS {
            admitted = fraction(basis_points);
            let id = allocation.layer.clone();
            self.note(Qualifier::Layer { id, basis_points });
        }
        for holdout in &allocation.holdouts {
            let is_counted = held.iter().any(|held| held.holdout == holdout.holdout);
            if holdout.basis_points > 0 && !is_counted {
                admitted *= 1.0 - fraction(holdout.basis_points);
                self.note(Qualifier::Holdout(holdout.clone()));
            }
        }
        admitted
    }

    fn give_arms(&mut self, allocation: &Allocation, admitted: f64, division: &mut Division) {
        let arms = allocation
            .variants
            .iter()
            .zip(&allocation.weights_basis_points);
        for (arm, (variant, weight)) in (0..).zip(arms) {
            let mut served = variant;
            if allocation.removed_arms.contains(&arm) {
                served = allocation.variants.first().unwrap_or(variant);
                self.note(Qualifier::RemovedVariant(variant.clone()));
            }
            if served == PERSONALIZED_ARM && !self.flag.variants.contains_key(served) {
                self.note(Qualifier::Personalized);
            }
            division.give(served, admitted * fraction(*weight));
        }
    }

    #[must_use]
    pub const fn flag(&self) -> &'f Flag {
        self.flag
    }

    /// The flag with fixed shares in place of its ramps, holdouts and experiment, for [`super::partition`] and its like.
    /// It has the right shares but not the right users, so it must never be saved.
    #[must_use]
    pub fn fixed(&self) -> &Flag {
        &self.fixed
    }

    /// What the users get who meet these conditions, and those of no other rule unless that follows from them.
    #[must_use]
    pub fn shares(&self, conditions: &[Condition]) -> Shares {
        shares(&self.fixed, conditions)
    }

    /// Each rule's audience with its shares, and everyone else last. There is only that one if all get the same.
    #[must_use]
    pub fn audiences(&self) -> Vec<(&'f [Condition], Shares)> {
        let mut all: Vec<(&[Condition], Shares)> = Vec::new();
        let rules = self
            .flag
            .rules
            .iter()
            .map(|rule| rule.conditions.as_slice());
        for conditions in rules.take_while(|conditions| !conditions.is_empty()) {
            if all.iter().all(|(known, _)| *known != conditions) {
                all.push((conditions, self.shares(conditions)));
            }
        }

        let rest = self.shares(&[]);
        if all.iter().all(|(_, shares)| *shares == rest) {
            all.clear();
        }
        all.push((&[], rest));
        all
    }

    /// The label that lists show and filters select by.
    #[must_use]
    pub fn status(&self) -> FlagStatus {
        let flag = self.flag;
        let rolling_out = flag.rollout_basis_points.or(self.ramp_basis_points);
        match rolling_out {
            _ if flag.archived => status(Kind::Archived, 0),
            _ if flag.trip.is_some() => status(Kind::RolledBack, 0),
            _ if flag.disabled => status(Kind::Off, 0),
            _ if flag.allocation.is_some() => status(Kind::InExperiment, 0),
            _ if flag.rollout_undone => status(Kind::RolledBack, 0),
            Some(basis_points) => status(Kind::RollingOut, basis_points),
            None => self.reach(),
        }
    }

    /// Who gets a variant other than off, whatever is under way: `Off`, `Share`, `Targeted` or `On`.
    #[must_use]
    pub fn reach(&self) -> FlagStatus {
        let flag = self.flag;
        if !uses_rules(flag) {
            return status(Kind::Off, 0);
        }
        if !flag.targeting.is_empty() || self.qualifiers.contains(&Qualifier::ClosedEnrollment) {
            return status(Kind::Targeted, 0);
        }

        let off = off_variant(flag);
        let is_on = |variant: &str| !variant.is_empty() && off.is_none_or(|off| off != variant);
        let on_share = |shares: &Shares| {
            let on = shares.iter().filter(|(variant, _)| is_on(variant));
            (on.map(|(_, share)| share).sum::<f64>() * f64::from(BUCKETS)).round() as u32
        };

        let basis_points = on_share(&self.shares(&[]));
        let unmet = (!flag.prerequisites.is_empty()).then(|| flag.default_variant());
        let mut exceptions = flag.forced.values().map(String::as_str).chain(unmet);
        let differs = |rule: &Rule| on_share(&self.shares(&rule.conditions)) != basis_points;
        let is_targeted = flag.rules.iter().any(differs)
            || exceptions.any(|variant| u32::from(is_on(variant)) * BUCKETS != basis_points);
        match basis_points {
            _ if is_targeted => status(Kind::Targeted, 0),
            0 => status(Kind::Off, 0),
            BUCKETS => status(Kind::On, 0),
            _ => status(Kind::Share, basis_points),
        }
    }
}

fn status(kind: Kind, basis_points: u32) -> FlagStatus {
    FlagStatus {
        kind: kind.into(),
        basis_points,
    }
}
