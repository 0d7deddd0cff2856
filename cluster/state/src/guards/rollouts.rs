//! A flag's rollout: its stored plan, its stages, and the rule that it writes.

use std::collections::BTreeSet;

use featureops_proto::internal::names;
use featureops_proto::log::{FlagRecord, Refusal};
use featureops_proto::v1::rollout::{Stage, State as Phase};
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{
    Flag, GuardRule, GuardStage, OnHarm, Rollout, Rule, Split, WeightedVariant,
};
use featureops_proto::{check_id, unix_ms};

use crate::State;
use crate::apply::invalid;
use crate::experiments::allocation::BUCKETS;
use crate::guards::shares;
use crate::replay::levels;
use crate::state::Key;
use crate::traffic::{Hold, Mover};

/// The feature level of rollouts, the gate, and guardrails by route or on a query.
pub(crate) const LEVEL: u32 = levels::ROLLOUTS;
/// The feature level of a rollout's course: its second comparison, its deadline, and a rollback that undoes only it.
pub(crate) const COURSE_LEVEL: u32 = levels::ROLLOUT_COURSE;
/// The feature level of `guard/5`, of a release's name, and of the day after a rollout.
pub(crate) const RELEASE_LEVEL: u32 = levels::NAMED_RELEASES;
/// The feature level of `guard/6`, of metrics per user, and of stages that need approval.
pub(crate) const PER_USER_LEVEL: u32 = levels::PER_USER_GUARDS;
/// A person is asked about a watch that has taken this many times as long as planned.
const LONG_WATCH_FACTOR: i64 = 3;
/// For how long after its completion a rollout's rare routes are watched: a day, with the default period.
const DAY_AFTER_PERIODS: i64 = 1_440;
const DEFAULT_DEADLINE_SECONDS: u32 = 86_400;
pub const COLLECTION: &str = "rollouts";
/// In basis points.
pub const DEFAULT_STAGES: [u32; 5] = featureops_proto::internal::stages::DEFAULT_STAGES;

/// The environment and flag in a rollout's name.
///
/// # Errors
/// It is no such name.
pub fn parse_name(name: &str) -> Result<(&str, &str), Refusal> {
    match *name.splitn(5, '/').collect::<Vec<_>>() {
        ["environments", environment, COLLECTION, flag]
            if check_id(environment).and(check_id(flag)).is_ok() =>
        {
            Ok((environment, flag))
        }
        _ => invalid(
            "name",
            name,
            "must be environments/{environment}/rollouts/{flag}",
        ),
    }
}

#[must_use]
pub fn name(environment: &str, flag: &str) -> String {
    names::resource(environment, COLLECTION, flag)
}

/// The rollout that has not ended.
pub(crate) fn active(record: &FlagRecord) -> Option<&Rollout> {
    record
        .rollout
        .as_ref()
        .filter(|rollout| rollout.end_time.is_none())
}

/// Whether a guardrail has undone the flag's rollout, and no person has resumed it.
pub(crate) fn is_undone(record: &FlagRecord) -> bool {
    active(record).is_some_and(|rollout| rollout.undone.is_some())
}

/// The first stage above the present share.
#[must_use]
pub fn next_stage(rollout: &Rollout) -> Option<&Stage> {
    rollout
        .stages
        .iter()
        .find(|stage| stage.basis_points > rollout.basis_points)
}

/// The least time for which the rollout stays at its present share.
pub(crate) fn stage_seconds(rollout: &Rollout) -> u32 {
    let reached = rollout
        .stages
        .iter()
        .rfind(|stage| stage.basis_points <= rollout.basis_points);
    reached
        .or(rollout.stages.first())
        .map_or(0, |stage| stage.seconds)
}

/// The share that the rollout's rule gives its variant. `None` if the rule is gone, or serves other users or variants.
pub(crate) fn served_share(flag: &Flag, rollout: &Rollout) -> Option<u32> {
    let rule = flag
        .rules
        .iter()
        .find(|rule| rule.id == rollout.rule && rule.conditions == rollout.conditions)?;

    let is_own = |variant: &String| *variant == rollout.variant || *variant == rollout.control;
    match rule.serve.as_ref()? {
        Serve::Variant(variant) if is_own(variant) => {
            Some(BUCKETS * u32::from(*variant == rollout.variant))
        }
        Serve::Split(split)
            if split.attribute == rollout.attribute
                && split
                    .variants
                    .iter()
                    .all(|weighted_variant| is_own(&weighted_variant.variant)) =>
        {
            Some(shares::share(&split.variants, &rollout.variant))
        }
        _ => None,
    }
}

/// The flag's last rollout with the flag's definition, if the rollout has ended and the flag still serves what it left.
fn left_in_place(record: &FlagRecord) -> Option<(&Rollout, &Flag)> {
    let rollout = record.rollout.as_ref()?;
    let definition = record.definition.as_ref()?;
    let is_overridden =
        record.archived || definition.disabled || record.trip.is_some() || record.experiment != 0;

    let is_in_place = rollout.end_time.is_some()
        && !is_overridden
        && served_share(definition, rollout) == Some(rollout.basis_points);
    is_in_place.then_some((rollout, definition))
}

/// The flag with the rollout's variant at a share. A growing share loses no user.
///
/// # Errors
/// The rule's buckets cannot be assigned.
pub fn at_share(flag: &Flag, rollout: &Rollout, basis_points: u32) -> Result<Flag, Refusal> {
    let weighted = |(variant, weight_basis_points): (&String, u32)| WeightedVariant {
        variant: variant.clone(),
        weight_basis_points,
    };

    let serve = match BUCKETS.saturating_sub(basis_points) {
        0 => Serve::Variant(rollout.variant.clone()),
        rest => Serve::Split(Split {
            variants: [(&rollout.variant, basis_points), (&rollout.control, rest)]
                .map(weighted)
                .into(),
            sticky: true,
            runs: Vec::new(),
            attribute: rollout.attribute.clone(),
            hashing: None,
        }),
    };

    let mut after = flag.clone();
    if let Some(rule) = after.rules.iter_mut().find(|rule| rule.id == rollout.rule) {
        rule.serve = Some(serve);
    }
    crate::flags::sticky::settle(&mut after, Some(flag))?;
    Ok(after)
}

/// A cancellation below feature level 10: the flag as before the rollout, or with the lower share that a guardrail has left.
pub(crate) fn taken_back(flag: &Flag, rollout: &Rollout) -> Result<Flag, Refusal> {
    let before = rollout.before.clone().unwrap_or_default();
    let is_own = |rule: &Rule| rule.id == rollout.rule && rule.conditions == rollout.conditions;
    let is_unedited = flag
        .rules
        .iter()
        .all(|rule| is_own(rule) || before.rules.contains(rule));

    let mut after = flag.clone();
    if before.disabled && is_unedited && flag.safe_variant() == rollout.control {
        let Flag {
            rules,
            default_variant,
            disabled,
            disabled_serves_safe,
            ..
        } = before;

        let restored = Flag {
            rules,
            default_variant,
            disabled,
            disabled_serves_safe,
            ..after.clone()
        };

        if crate::guards::named(&Flag {
            disabled: false,
            ..restored.clone()
        })
        .iter()
        .all(|variant| flag.variants.contains_key(variant))
        {
            return Ok(restored);
        }

        return at_share(flag, rollout, 0);
    }

    // Whatever else would serve the audience now could give it more than it had. So could a ramp, which has grown since.
    let is_exact = !before.disabled
        && rollout.basis_points >= rollout.start_basis_points
        && before
            .rules
            .iter()
            .all(|rule| !matches!(rule.serve, Some(Serve::Ramp(_))));

    match before.rules.iter().find(|rule| is_own(rule)) {
        Some(old) if is_exact => after
            .rules
            .iter_mut()
            .filter(|rule| is_own(rule))
            .for_each(|rule| rule.serve.clone_from(&old.serve)),
        None if is_exact
            && flag.default_variant == before.default_variant
            && flag
                .rules
                .iter()
                .filter(|rule| !is_own(rule))
                .eq(&before.rules) =>
        {
            after.rules.retain(|rule| !is_own(rule));
        }
        _ => {
            return at_share(
                flag,
                rollout,
                rollout.start_basis_points.min(rollout.basis_points),
            );
        }
    }

    Ok(after)
}

impl State {
    /// A flag's present or last rollout.
    #[must_use]
    pub fn rollout(&self, environment: &str, flag: &str) -> Option<Rollout> {
        let record = self.flag_record(environment, flag)?;
        let mut rollout = Rollout {
            before: None,
            measurement: 0,
            ..record.rollout.clone()?
        };

        let earlier = record
            .definition
            .iter()
            .flat_map(|flag| &flag.rules)
            .take_while(|rule| rule.id != rollout.rule);

        let withholds = |rule: &&Rule| !matches!(&rule.serve, Some(Serve::Variant(served)) if *served == rollout.variant);
        rollout.earlier_rules = earlier
            .filter(withholds)
            .map(|rule| rule.id.clone())
            .collect();

        if rollout.end_time.is_none() && (record.trip.is_some() || rollout.undone.is_some()) {
            rollout.set_state(Phase::RolledBack);
        }
        Some(rollout)
    }

    /// The completed rollout whose rare routes are still watched. That ends early if the flag no longer serves what it left.
    pub(crate) fn in_day_after<'r>(&self, record: &'r FlagRecord) -> Option<&'r Rollout> {
        let (rollout, _) = left_in_place(record)?;
        let age_ms = self.log_time_ms() - unix_ms(rollout.end_time.as_ref()?);
        let is_watched = !rollout.course.as_ref()?.unjudged_routes.is_empty()
            && age_ms < DAY_AFTER_PERIODS * self.telemetry_period_ms();
        is_watched.then_some(rollout)
    }

    /// The completed rollout that a rollback undoes, because the kill switch would give its users a third variant.
    pub(crate) fn completed_to_undo<'r>(&self, record: &'r FlagRecord) -> Option<&'r Rollout> {
        if self.is_below_current_level() {
            return None;
        }

        let (rollout, definition) = left_in_place(record)?;
        let safe = definition.safe_variant.as_ref()?;
        let is_undone = rollout.state() == Phase::Completed
            && rollout.on_harm() == OnHarm::Undo
            && ![&rollout.control, &rollout.variant].contains(&safe)
            && definition.variants.contains_key(&rollout.control);
        is_undone.then_some(rollout)
    }

    /// Where the flag's completed rollout stands, if a rollback undoes it.
    #[must_use]
    pub fn completed_stage(&self, environment: &str, flag: &str) -> Option<GuardStage> {
        let rollout = self.completed_to_undo(self.flag_record(environment, flag)?)?;
        Some(GuardStage {
            variant: rollout.variant.clone(),
            basis_points: rollout.basis_points,
            undo_basis_points: Some(rollout.start_basis_points),
            ..GuardStage::default()
        })
    }

    /// The flag's last rollout and its guardrails by route, during the day after its completion.
    #[must_use]
    pub fn day_after_rollout(
        &self,
        environment: &str,
        flag: &str,
    ) -> Option<(&Rollout, Vec<GuardRule>)> {
        let rollout = self.in_day_after(self.flag_record(environment, flag)?)?;
        let mut rules = Vec::new();
        self.add_rules(environment, rollout.guardrails.iter(), &mut rules);
        rules.retain(|rule| rule.by_route && rule.bound.is_none());
        Some((rollout, rules))
    }

    /// The flags that have an owner: the guarded ones, and those in the day after their rollout.
    #[must_use]
    pub fn watched_flags(&self) -> BTreeSet<(String, String)> {
        let mut flags = self.guarded_flags();
        let completed = self
            .flags
            .iter()
            .filter(|(_, record)| self.in_day_after(record).is_some());
        flags.extend(completed.map(|(key, _)| key.clone()));
        flags
    }

    /// The flag as its rollout would leave it, if it has one.
    #[must_use]
    pub fn at_rollout_end(&self, environment: &str, flag: &str) -> Option<Flag> {
        let rollout = active(self.flag_record(environment, flag)?)?;
        at_share(
            &self.flag(environment, flag)?,
            rollout,
            rollout.stages.last()?.basis_points,
        )
        .ok()
    }

    /// Where the flag's rollout stands, until it has ended or is undone.
    #[must_use]
    pub fn rollout_stage(&self, environment: &str, flag: &str) -> Option<GuardStage> {
        let record = self.flag_record(environment, flag)?;
        let rollout = active(record).filter(|rollout| rollout.undone.is_none())?;
        let seconds = stage_seconds(rollout);
        let start_ms = rollout.stage_time.as_ref().map_or(0, unix_ms);
        let held_ms = crate::traffic::clocks::delay_ms(record, start_ms);

        let is_paused = rollout.state() == Phase::Paused;
        let is_stopped = is_paused || !self.environment_holds(environment).is_empty();
        // The guard reads a step back from the course, and may itself return to the higher share.
        let holds = self.holds_against(environment, flag, Mover::Stage);
        let is_held = holds.iter().any(|active| active.hold != Hold::StepBack);

        let deadline = Some(rollout.deadline_seconds)
            .filter(|deadline_seconds| *deadline_seconds > 0)
            .unwrap_or(DEFAULT_DEADLINE_SECONDS);
        let course = rollout.course.as_ref();
        let shares = std::iter::once(rollout.start_basis_points)
            .chain(rollout.stages.iter().map(|stage| stage.basis_points));
        Some(GuardStage {
            variant: rollout.variant.clone(),
            basis_points: rollout.basis_points,
            next_basis_points: next_stage(rollout).map_or(0, |stage| stage.basis_points),
            due_ms: start_ms + held_ms + i64::from(seconds) * 1_000,
            waits: is_paused || is_held,
            course: course.cloned(),
            next_needs_approval: next_stage(rollout).is_some_and(|stage| stage.needs_approval),
            long_watch_ms: course
                .filter(|course| {
                    course.watch_ms > 0 && next_stage(rollout).is_none() && !is_stopped
                })
                .map_or(0, |course| {
                    course.watch_ms + held_ms + LONG_WATCH_FACTOR * i64::from(seconds) * 1_000
                }),
            lower_basis_points: shares
                .filter(|share| course.is_some() && *share < rollout.basis_points)
                .collect(),
            undo_basis_points: (rollout.on_harm() == OnHarm::Undo)
                .then_some(rollout.start_basis_points),
            deadline_ms: match course {
                Some(course) if !is_stopped => {
                    course.reached_ms + held_ms + (i64::from(seconds) + i64::from(deadline)) * 1_000
                }
                _ => 0,
            },
        })
    }

    /// Whether the state machine keeps the flag's rollout from a higher share.
    pub(crate) fn stage_waits(&self, flag: &Key, stage: &GuardStage) -> bool {
        if self.is_below_current_level() {
            return self.listed_stage_waits(flag);
        }
        stage.waits
    }
}
