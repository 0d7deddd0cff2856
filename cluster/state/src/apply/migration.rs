//! The raise to the current feature level, which brings running work to today's rules. Nobody's variant changes.

use featureops_proto::internal::audit::AuditAction;
use featureops_proto::internal::flag::ramp_of;
use featureops_proto::internal::rules_versions;
use featureops_proto::log::{ExperimentRecord, UpgradeRecord};
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::upgrade_effect::Kind;
use featureops_proto::v1::{Flag, Guard, UpgradeEffect};
use featureops_proto::{Collection, Name, timestamp, unix_ms};

use super::course::new_course;
use super::{Context, flag_changed, flag_name};
use crate::State;
use crate::effect::Effect;
use crate::feature_levels::FEATURE_LEVEL;
use crate::flags::{Change, unarchived_definition};
use crate::guards::rollouts::active;
use crate::replay::{self, levels};
use crate::state::{Key, key};
use crate::store::Resource as _;
use crate::traffic::Hold;
use crate::traffic::clocks::{continued_from, has_clock, has_unfinished_ramp};

/// How long an upgrade's effects are shown after the raise.
const SHOWN_MS: i64 = 30 * 86_400_000;
/// The most resources of one kind that the audit record names.
const MAX_AUDITED: usize = 20;

fn experiment_name(record: &ExperimentRecord) -> String {
    Name::format(
        &record.environment,
        Collection::Experiments,
        &record.experiment,
    )
}

/// A part of the audit record's detail. Empty without names.
fn audited(what: &str, names: &[String]) -> String {
    let Some(named) = names.chunks(MAX_AUDITED).next() else {
        return String::new();
    };
    match names.len() - named.len() {
        0 => format!("; {what}: {}", named.join(", ")),
        more => format!("; {what}: {} and {more} more", named.join(", ")),
    }
}

impl State {
    /// The running and paused experiments that started under earlier rules, with the version of those.
    fn outdated_experiments(&self) -> impl Iterator<Item = (&ExperimentRecord, u32)> {
        self.unarchived_experiments()
            .filter(|record| record.start_ms != 0 && record.end_ms == 0)
            .filter_map(|record| Some((record, record.definition.as_ref()?.rules_version)))
            .filter(|(_, version)| *version < rules_versions::CURRENT)
    }

    fn rollouts_without_course(&self) -> impl Iterator<Item = &Key> {
        self.flags
            .iter()
            .filter(|(_, record)| active(record).is_some_and(|rollout| rollout.course.is_none()))
            .map(|(flag, _)| flag)
    }

    /// Returns what the audit record says about it.
    pub(super) fn migrate(
        &mut self,
        ctx: &Context,
        from_level: u32,
        lost_guardrails: &[String],
        effects: &mut Vec<Effect>,
    ) -> String {
        let level_10_ms = if from_level < levels::EXCLUDED_SEGMENTS {
            ctx.now_ms
        } else {
            self.last_raise_ms()
        };
        self.upgrade = Some(UpgradeRecord {
            position: ctx.position,
            time_ms: ctx.now_ms,
            from_level,
            level_10_ms,
            lost_guardrails: lost_guardrails.to_vec(),
        });

        self.convert_flags();
        let experiments = self.migrate_experiments(ctx, effects);
        self.end_switched_off_phases(ctx, effects);
        let rollouts = self.migrate_rollouts(ctx, effects);
        let ramps = self.migrate_clocks(ctx, effects);
        let former_members = self.drop_former_members(ctx);
        audited("migrated experiments", &experiments)
            + &audited("restarted the stage of", &rollouts)
            + &audited("converted the waiting ramps of", &ramps)
            + &audited("discarded the guardrails of", lost_guardrails)
            + &audited("removed from their teams", &former_members)
    }

    /// Returns the experiments' names.
    fn migrate_experiments(&mut self, ctx: &Context, effects: &mut Vec<Effect>) -> Vec<String> {
        let outdated: Vec<u32> = self
            .outdated_experiments()
            .map(|(record, _)| record.number)
            .collect();

        let mut names = Vec::new();
        for number in outdated {
            let Some(record) = self.experiment_mut(number) else {
                continue;
            };
            names.push(experiment_name(record));
            let definition = record.definition.get_or_insert_default();

            // Without phases, counts by window were never stored, and a higher version would claim that they were.
            if definition.rules_version >= rules_versions::PHASES {
                definition.rules_version = rules_versions::CURRENT;
            }

            let flag = key(&record.environment, &definition.flag);
            self.supersede_growth(ctx, &flag, effects);
            effects.push(Effect::ExperimentChanged { number });
        }
        names
    }

    /// Returns the names of the rollouts' flags.
    fn migrate_rollouts(&mut self, ctx: &Context, effects: &mut Vec<Effect>) -> Vec<String> {
        let flags: Vec<Key> = self.rollouts_without_course().cloned().collect();
        for flag in &flags {
            if let Some(rollout) = self.rollout_mut(flag) {
                rollout.course = Some(new_course(ctx.now_ms));
                rollout.stage_time = Some(timestamp(ctx.now_ms));
            }
            self.note_share_reached(ctx.now_ms, flag);
            effects.push(flag_changed(flag));
        }
        flags.iter().map(flag_name).collect()
    }

    /// Stops the clocks of everything that waits. Returns the names of the flags whose ramps had been paused or postponed.
    fn migrate_clocks(&mut self, ctx: &Context, effects: &mut Vec<Effect>) -> Vec<String> {
        let flags: Vec<Key> = self.flags.keys().cloned().collect();
        let mut names = Vec::new();
        for flag in flags {
            if let Some(definition) = self.with_ramps_going_on(&flag) {
                self.define(&flag, Some(definition));
                self.change_flag(ctx, &flag, Change::Set, "");
                effects.push(flag_changed(&flag));
                names.push(flag_name(&flag));
            }

            let Some(record) = self.flags.get(&flag).cloned() else {
                continue;
            };
            let has_paused_ramps = record
                .guard
                .iter()
                .any(|progress| progress.ramps_await_answer || !progress.paused_ramps.is_empty());
            if has_paused_ramps
                && let Some(progress) = self.flag_mut(&flag).and_then(|old| old.guard.as_mut())
            {
                progress.paused_ramps.clear();
                progress.ramps_await_answer = false;
            }
            if !has_clock(&record, 0) {
                continue;
            }

            // Nobody has had the variant since the kill switch, or for an unknown part of the stage.
            let trip_time = record.trip.as_ref().and_then(|trip| trip.time.as_ref());
            if let Some(time) = trip_time {
                self.run_clocks_of(&flag, unix_ms(time), effects);
            }
            if self.has_hold(&flag, |hold| matches!(hold, Hold::Off | Hold::Prerequisite)) {
                self.run_stage_clock(&flag, 0);
            }
        }
        names
    }

    /// The flag with the ramps that a hold had paused or postponed going on from now. `None` if it has no such ramp.
    fn with_ramps_going_on(&self, flag: &Key) -> Option<Flag> {
        let now_ms = self.log_time_ms();
        let record = self.flags.get(flag)?;
        let present = unarchived_definition(record)?;
        let mut going = match &record.guard {
            Some(progress) if !progress.paused_ramps.is_empty() => {
                let plan = self.guard_plan(&flag.0, &flag.1)?;
                replay::ramps::resumed(present, plan.control(), &progress.paused_ramps, now_ms)
            }
            _ if has_unfinished_ramp(record, now_ms) => present.clone(),
            _ => return None,
        };

        for (rule, old) in going.rules.iter_mut().zip(&present.rules) {
            let Some(Serve::Ramp(ramp)) = &mut rule.serve else {
                continue;
            };
            let start_ms = ramp.start_time.as_ref().map_or(0, unix_ms);
            let own_start_ms = match ramp_of(old) {
                None => Some(start_ms),
                Some(_) if start_ms > now_ms => self
                    .start_before_freezes(flag, old)
                    .map(|second| second.saturating_mul(1_000)),
                Some(_) => None,
            };
            if let Some(own_start_ms) = own_start_ms {
                *ramp = continued_from(ramp, ramp.start_basis_points, own_start_ms.max(now_ms));
            }
        }

        (going != *present).then_some(going)
    }

    fn last_raise_ms(&self) -> i64 {
        let raise = AuditAction::ClusterRaiseLevel;
        self.audit.latest_possible_ms(raise).unwrap_or(0)
    }

    /// Whether every exposure since a time has recorded all of its user's segments.
    #[must_use]
    pub fn records_all_segments_since(&self, since_ms: i64) -> bool {
        match (&self.upgrade, self.feature_level()) {
            (Some(upgrade), _) => since_ms > upgrade.level_10_ms,
            (None, FEATURE_LEVEL) => true,
            (None, levels::EXCLUDED_SEGMENTS) => since_ms > self.last_raise_ms(),
            (None, _) => false,
        }
    }

    /// The raise to the current level, unless the cluster was founded at it or has not reached it.
    #[must_use]
    pub const fn upgrade(&self) -> Option<&UpgradeRecord> {
        self.upgrade.as_ref()
    }

    /// The raise, for as long as its effects are shown.
    #[must_use]
    pub fn recent_upgrade(&self) -> Option<&UpgradeRecord> {
        self.upgrade()
            .filter(|upgrade| self.log_time_ms() - upgrade.time_ms < SHOWN_MS)
    }

    /// The flags whose guardrails the raise will discard, or has recently discarded while nobody has set them again.
    #[must_use]
    pub fn lost_guardrails(&self) -> Vec<String> {
        let is_unguarded = |name: &&String| {
            Name::parse(name, Collection::Flags).is_ok_and(|name| {
                let record = self.flags.get(&key(name.environment, name.id));
                record.is_some_and(|record| !record.archived)
                    && self.stored::<Guard>(name.environment, name.id).is_none()
            })
        };
        let hidden = self.store.unindexed(Guard::COLLECTION).map(flag_name);
        let discarded = self
            .recent_upgrade()
            .into_iter()
            .flat_map(|upgrade| &upgrade.lost_guardrails);

        hidden
            .chain(discarded.filter(is_unguarded).cloned())
            .collect()
    }

    /// What the raise will do to running work, and what it leaves for a person.
    #[must_use]
    pub fn upgrade_effects(&self) -> Vec<UpgradeEffect> {
        let experiments = self.outdated_experiments().map(|(record, version)| {
            let kind = if version < rules_versions::PHASES {
                Kind::ExperimentNeedsRestart
            } else {
                Kind::ExperimentMigrates
            };
            (kind, experiment_name(record))
        });
        let rollouts = self
            .rollouts_without_course()
            .map(|flag| (Kind::RolloutMigrates, flag_name(flag)));
        let guardrails = self
            .lost_guardrails()
            .into_iter()
            .map(|name| (Kind::LostGuardrails, name));

        guardrails
            .chain(experiments)
            .chain(rollouts)
            .map(|(kind, name)| UpgradeEffect {
                kind: kind.into(),
                name,
            })
            .collect()
    }
}
