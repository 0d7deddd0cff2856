//! Experiments: start, pause, stop.

use featureops_proto::internal::audit::AuditAction;
use featureops_proto::internal::targeting::serve_rest;
use featureops_proto::internal::words::ChangeKind;
use featureops_proto::log::{
    ExperimentRecord, GenerationRecord, OwnerRecord, PauseExperiment, Refusal, StartExperiment,
    StopExperiment,
};
use featureops_proto::v1::experiment::State as Phase;
use featureops_proto::v1::metric::LateRule;
use featureops_proto::v1::{AutonomyLevel, AutonomyLevels, Experiment};
use featureops_proto::{Collection, ErrorCode, initial_weights};

use super::{
    Context, Outcome, done, flag_changed, flag_name, invalid, limit_reached, not_found, refuse,
    tripped, wrong_state,
};
use crate::State;
use crate::access::oversight::default_levels;
use crate::effect::Effect;
use crate::events::metrics::{late_limit_ms, window_minutes};
use crate::experiments::allocation::runs_of;
use crate::experiments::{ramps, shape_of};
use crate::flags::{Change, check_etag, parse};
use crate::ledger::Ledger;
use crate::replay::levels;
use crate::state::{Key, MAX_ROUTES, Route, key};
use crate::traffic::Hold;

/// Experiments that count a metric, ended ones whose window is open among them.
const MAX_ENDED_ROUTES: usize = 512;
/// Minutes before the start that a ledger's base lies: events may be that late.
pub(super) const BASE_MARGIN_MINUTES: u32 = 72 * 60 + 10;

impl State {
    /// The experiment's number, by name.
    pub(super) fn named_experiment(&self, name: &str) -> Result<u32, Refusal> {
        let id = parse(name, Collection::Experiments)?;
        match self.experiment_numbers.get(&id) {
            Some(number) => Ok(*number),
            None => not_found("name", name, "no such experiment"),
        }
    }

    pub(super) fn start_experiment(
        &mut self,
        ctx: &Context,
        c: &StartExperiment,
        effects: &mut Vec<Effect>,
    ) -> Result<Outcome, Refusal> {
        let number = self.named_experiment(&c.name)?;
        let Some(record) = self.experiments.get(&number).cloned() else {
            return not_found("name", &c.name, "no such experiment");
        };
        check_etag(&c.etag, &format!("e{}", record.version))?;
        let definition = record.definition.clone().unwrap_or_default();
        let flag = key(&record.environment, &definition.flag);
        let Ok(level) = AutonomyLevel::try_from(c.autonomy) else {
            let message = "A0 to A5; leave it out to start at the flag's own level";
            return invalid("autonomy", c.autonomy, message);
        };

        let present = self
            .flags
            .get(&flag)
            .and_then(|flag_record| flag_record.autonomy)
            .unwrap_or_else(default_levels)
            .growth();

        let after = if level == AutonomyLevel::Unspecified {
            present
        } else {
            level
        };

        if after > AutonomyLevel::A2Recommend || after > present {
            ctx.require_human("starting with more autonomy than A2, or more than before,")?;
        }
        if record.state() == Phase::Paused {
            ctx.require_human("starting what was paused")?;
        }
        match record.state() {
            Phase::Draft => self.first_start(ctx, &record, &definition, &flag)?,
            Phase::Paused => {
                if let Some(record) = self.experiment_mut(number) {
                    record.state = Phase::Running as i32;
                }
            }
            Phase::Tripped => {
                let message = "the flag is tripped; a person must resume it";
                return tripped("name", &c.name, message);
            }
            Phase::Running | Phase::Stopped | Phase::Unspecified => {
                let message = "only a draft or paused experiment can be started";
                return wrong_state("name", record.state().as_str_name(), message);
            }
        }

        // A campaign raised the flag's level for its own rounds, and not for other experiments.
        let takes_flags_level = level == AutonomyLevel::Unspecified
            && record.state() == Phase::Draft
            && self.feature_level() >= levels::APPROVAL_BY_EFFECT;
        let level = self
            .growth_before_campaign(&flag)
            .filter(|earlier| takes_flags_level && *earlier < present)
            .unwrap_or(level);

        let mut detail = String::new();
        if level != AutonomyLevel::Unspecified
            && let Some(flag) = self.flag_mut(&flag)
        {
            let mut levels = flag.autonomy.unwrap_or_else(default_levels);
            detail = format!(
                "growth autonomy {} -> {}",
                levels.growth().as_str_name(),
                level.as_str_name()
            );

            levels.growth = level as i32;
            flag.autonomy = Some(levels);
        }

        if let Some(record) = self.experiment_mut(number) {
            record.version += 1;

            // Given for as long as it runs: its end gives back what the flag had before the first such start.
            if level != AutonomyLevel::Unspecified && record.growth_before == 0 {
                record.growth_before = present as i32;
            }
        }

        self.mark_dirty(number);
        self.change_flag(ctx, &flag, Change::Other(ChangeKind::Start.as_str()), "");
        effects.push(flag_changed(&flag));
        let mut outcome = self.experiment_done(number, effects);
        outcome.detail = detail;
        Ok(outcome)
    }

    pub(super) fn first_start(
        &mut self,
        ctx: &Context,
        record: &ExperimentRecord,
        definition: &Experiment,
        flag: &Key,
    ) -> Result<(), Refusal> {
        let Some(held) = self
            .flags
            .get(flag)
            .filter(|flag_record| !flag_record.archived)
        else {
            return not_found("experiment.flag", &definition.flag, "the flag is gone");
        };

        if record.needs_person {
            ctx.require_human("starting an even split that an agent drafted")?;
        }
        self.check_control(ctx, flag, definition)?;
        self.check_excluded_segments(&flag.0, definition)?;
        self.check_rested_on(ctx, flag, "starting an experiment on a flag")?;
        if held.trip.is_some() {
            return tripped("experiment.flag", &definition.flag, "resume the flag first");
        }
        self.check_no_rollout(&flag.0, &flag.1)?;
        if held.experiment != 0 {
            let by = self
                .experiments
                .get(&held.experiment)
                .map(|experiment_record| experiment_record.experiment.clone())
                .unwrap_or_default();

            return wrong_state(
                "experiment.flag",
                &definition.flag,
                format!("experiment {by} holds the flag; stop it first"),
            );
        }

        for slot in &record.slots {
            let routes = self
                .routes
                .get(&slot.metric)
                .map(Vec::as_slice)
                .unwrap_or_default();

            if routes.len() >= MAX_ENDED_ROUTES {
                let message = "too many ended experiments still count this metric; wait for their windows to close";
                return limit_reached("experiment.metrics", slot.metric, message);
            }

            let running = routes.iter().filter(|route| {
                self.experiments
                    .get(&route.experiment)
                    .is_some_and(|experiment_record| {
                        experiment_record.end_ms == 0 && !experiment_record.measures_rollout
                    })
            });

            if running.count() >= MAX_ROUTES {
                let name = self
                    .metric_keys
                    .get(&slot.metric)
                    .map(|metric_key| metric_key.1.clone())
                    .unwrap_or_default();

                let message =
                    format!("{MAX_ROUTES} running experiments use this metric; stop one first");
                return limit_reached("experiment.metrics", name, message);
            }
        }

        if ctx.now_ms == 0 {
            let message = "no log time yet; try again";
            return refuse(ErrorCode::NotInitialized, "clock", 0, message);
        }

        let established: Vec<bool> = definition.arms.iter().map(|arm| arm.established).collect();
        let cap = self.new_arm_cap(record);
        let weights = match ramps::first_weights(definition) {
            Some(weights) => {
                ramps::check_start(ctx, definition)?;
                self.check_bounds(record, &runs_of(&weights))?;
                Some(weights)
            }
            None => initial_weights(&established, definition.control_floor_basis_points, cap),
        };

        let Some(weights) = weights else {
            let message =
                "control's floor and the other arms cannot both be served; lower the floor";
            return refuse(
                ErrorCode::BelowFloor,
                "experiment.control_floor_basis_points",
                definition.control_floor_basis_points,
                message,
            );
        };

        let mut current = definition.clone();
        self.read_initial_values(&record.environment, &mut current)?;
        self.check_room_for_sample(definition)?;
        self.check_primary_cap(&record.environment, definition)?;
        let started = self.under_current_rules(record);
        let slots = self.take_share(record)?;
        self.begin_running(
            ctx,
            ExperimentRecord {
                layer_slots: slots,
                ..started
            },
            &weights,
        );

        self.start_policy(record.number, current.bandit);
        if let Some(stored) = self.flag_mut(flag) {
            stored.experiment = record.number;

            // What a person did before the start is what the experiment starts from.
            stored.cool_down_until_ms = 0;
        }
        if !self.is_below_current_level() {
            self.end_left_pause(ctx, flag);
        }

        Ok(())
    }

    /// Gives a draft its ledger, its weights and its first phase.
    pub(super) fn begin_running(
        &mut self,
        ctx: &Context,
        record: ExperimentRecord,
        weights: &[u32],
    ) {
        let number = record.number;
        let base = self.clock.minute().saturating_sub(BASE_MARGIN_MINUTES);
        let mut ledger = Ledger::new(base, shape_of(&record));
        self.begin_parts(&record, &mut ledger);
        self.ledgers.insert(number, ledger);
        self.open_routes(&record);
        if let Some(stored) = self.experiment_mut(number) {
            *stored = record;
            stored.state = Phase::Running as i32;
            stored.start_ms = ctx.now_ms;
            stored.runs = runs_of(weights);
            stored.allocation_version = 1;
            stored.owner = Some(OwnerRecord::default());
            stored.generations = vec![GenerationRecord {
                opened_position: ctx.position,
                opened_ms: ctx.now_ms,
                ..GenerationRecord::default()
            }];
        }

        self.ramp_allocated(number);
        self.start_optimizer(number);
    }

    fn check_primary_cap(&self, environment: &str, definition: &Experiment) -> Result<(), Refusal> {
        let metric = self.metric(environment, &definition.primary_metric);
        if self.records_history() || metric.is_none_or(|metric| metric.cap_quantile == 0.0) {
            return Ok(());
        }
        let message = "its cap at a percentile is computed from the event history, which is off; run 'featureops history \
                       set --on', or use a metric with a fixed cap";
        wrong_state(
            "experiment.primary_metric",
            &definition.primary_metric,
            message,
        )
    }

    /// A draft with the rules that the feature level gives it. It keeps them until its end.
    pub(super) fn under_current_rules(&self, draft: &ExperimentRecord) -> ExperimentRecord {
        let mut record = draft.clone();
        if self.feature_level() >= crate::experiments::results::LEVEL {
            record
                .slots
                .iter_mut()
                .for_each(|slot| slot.caps_both_ways = slot.cap != 0);

            // A holdout that follows sign-ins hashes the user, and would split an account.
            let design = draft.definition.as_ref();
            record.holds_out_accounts = self.unifies_ids()
                && design.is_some_and(|design| !design.unit_attribute.is_empty());
            record.follows_sign_in = !record.holds_out_accounts;

            // Slots only keep experiments apart if all of them hash the same id.
            let layer = key(
                &draft.environment,
                draft
                    .definition
                    .as_ref()
                    .map_or("", |definition| &definition.layer),
            );

            record.layer_by_targeting_key = self
                .occupants(&layer)
                .any(|other| !other.follows_sign_in || other.layer_by_targeting_key);
        }

        record
    }

    /// Outcomes of the experiment's metrics find it from now on.
    pub(crate) fn open_routes(&mut self, record: &ExperimentRecord) {
        for (slot, metric) in record.slots.iter().enumerate() {
            let routes = self.routes.entry(metric.metric).or_default();
            let at = routes.partition_point(|route| route.experiment < record.number);
            routes.insert(
                at,
                Route {
                    experiment: record.number,
                    slot,
                },
            );
        }
    }

    /// Outcomes of the metric no longer find the experiment; with its last metric its rows and sums are let go.
    pub(crate) fn close_route(&mut self, metric: u32, number: u32) {
        if let Some(routes) = self.routes.get_mut(&metric) {
            routes.retain(|route| route.experiment != number);
            if routes.is_empty() {
                self.routes.remove(&metric);
            }
        }
        let still = self
            .routes
            .values()
            .flatten()
            .any(|route| route.experiment == number);
        if !still && !self.summary_needs_sample(number) {
            self.release_ledger(number);
        }
    }

    pub(super) fn pause_experiment(
        &mut self,
        ctx: &Context,
        c: &PauseExperiment,
        effects: &mut Vec<Effect>,
    ) -> Result<Outcome, Refusal> {
        let number = self.named_experiment(&c.name)?;
        let flag = self.in_phase(number, &c.name, &c.etag, &[Phase::Running])?;
        if let Some(record) = self.experiment_mut(number) {
            record.state = Phase::Paused as i32;
            record.version += 1;
        }
        self.change_flag(ctx, &flag, Change::Other(ChangeKind::Pause.as_str()), "");
        self.supersede_growth(ctx, &flag, effects);
        effects.push(flag_changed(&flag));
        Ok(self.experiment_done(number, effects))
    }

    /// The flag of an experiment in one of the phases, whose traffic is to change.
    pub(super) fn in_phase(
        &self,
        number: u32,
        name: &str,
        etag: &str,
        phases: &[Phase],
    ) -> Result<Key, Refusal> {
        if self
            .experiments
            .get(&number)
            .is_some_and(|record| crate::experiments::is_external(record))
        {
            let message = "another system assigned its users, so change its traffic there; here it can only be stopped";
            return wrong_state("name", name, message);
        }
        self.flag_in_phase(number, name, etag, phases)
    }

    fn flag_in_phase(
        &self,
        number: u32,
        name: &str,
        etag: &str,
        phases: &[Phase],
    ) -> Result<Key, Refusal> {
        let Some(record) = self.experiments.get(&number) else {
            return not_found("name", name, "no such experiment");
        };
        check_etag(etag, &format!("e{}", record.version))?;
        if !phases.contains(&record.state()) {
            let wanted: Vec<&str> = phases.iter().map(|phase| phase.as_str_name()).collect();
            let message = format!("the experiment must be {}", wanted.join(" or "));
            return wrong_state("name", record.state().as_str_name(), message);
        }

        let flag = record
            .definition
            .as_ref()
            .map(|definition| definition.flag.clone())
            .unwrap_or_default();

        Ok(key(&record.environment, &flag))
    }

    pub(super) fn stop_experiment(
        &mut self,
        ctx: &Context,
        c: &StopExperiment,
        effects: &mut Vec<Effect>,
    ) -> Result<Outcome, Refusal> {
        ctx.require_human("stopping an experiment")?;
        let number = self.named_experiment(&c.name)?;
        let phases = [Phase::Running, Phase::Paused, Phase::Tripped, Phase::Draft];
        let flag = self.flag_in_phase(number, &c.name, &c.etag, &phases)?;
        if let Some(serve) = &c.serve {
            self.in_phase(number, &c.name, &c.etag, &phases)?;
            if self
                .experiments
                .get(&number)
                .is_some_and(|record| record.state() == Phase::Draft)
            {
                let message = "a draft holds no flag: stop it without serve, and set the flag's default by itself";
                return wrong_state("serve", serve, message);
            }

            if self.names_model(number, &flag, serve) {
                return self.ship_model(ctx, number, &flag, effects);
            }
            let known = self
                .flags
                .get(&flag)
                .and_then(|flag_record| flag_record.definition.as_ref());

            if !known.is_some_and(|definition| definition.variants.contains_key(serve)) {
                return invalid("serve", serve, "not among the flag's variants");
            }

            let needs_missing_room = known.is_some_and(|definition| {
                !definition.prerequisites.is_empty()
                    && definition.rules.len() >= crate::flags::MAX_RULES
            });
            if needs_missing_room && self.feature_level() >= levels::EVALUABLE_FLAGS {
                let message =
                    "needs a rule on the flag, which has as many rules as it may; remove one first";
                return wrong_state("serve", serve, message);
            }
        }

        self.end_experiment(ctx, number, &flag, c.serve.as_deref(), effects);
        Ok(self.experiment_done(number, effects))
    }

    /// The definition that gives an experiment's users a variant. Notes what its holdouts keep.
    fn prepare_ship(
        &mut self,
        number: u32,
        flag: &Key,
        variant: &str,
    ) -> Option<featureops_proto::v1::Flag> {
        let mut shipped = self.flags.get(flag)?.definition.clone()?;
        let earlier_rules = shipped.rules.len();
        let highest_used = self.highest_rule_number(&flag.0, &flag.1);
        let ramp_needs_no_default = self.feature_level() >= levels::EVALUABLE_FLAGS
            && shipped.default_variant() != variant
            && !featureops_proto::internal::targeting::pin_ramps(&mut shipped);
        if ramp_needs_no_default {
            featureops_proto::internal::targeting::add_last_rule(
                &mut shipped,
                variant,
                highest_used,
            );
        } else if self.feature_level() >= crate::access::changes::INTENT_LEVEL {
            serve_rest(&mut shipped, variant, highest_used);
        } else {
            shipped.default_variant = Some(variant.to_owned());
        }

        let added: Vec<String> = shipped
            .rules
            .iter()
            .skip(earlier_rules)
            .map(|rule| rule.id.clone())
            .collect();

        self.hold_variants(number, flag, shipped.default_variant(), &added);
        Some(shipped)
    }

    /// Ends the experiment and frees its flag. Its users get `serve` from then on, if given.
    pub(super) fn end_experiment(
        &mut self,
        ctx: &Context,
        number: u32,
        flag: &Key,
        serve: Option<&str>,
        effects: &mut Vec<Effect>,
    ) {
        let now = ctx.now_ms;
        let lost_audience_rule = self.remove_audience_rule(number, flag, serve);
        let shipped = serve.and_then(|variant| self.prepare_ship(number, flag, variant));
        let Some(record) = self.experiment_mut(number) else {
            return;
        };
        record.state = Phase::Stopped as i32;
        record.end_ms = now;
        record
            .exclusions
            .retain(|exclusion| Some(exclusion.variant.as_str()) != serve);
        if let (Some(variant), Some(definition), Some(_)) =
            (serve, &mut record.definition, &record.optimizer)
        {
            variant.clone_into(&mut definition.shipped_variant);
        }

        record.version += 1;
        let has_phases = crate::experiments::optimizer::has_phases(record);

        // A trip has ended follow-up already.
        if let Some(generation) = record
            .generations
            .last_mut()
            .filter(|generation| generation.closed_ms == 0 || !has_phases)
        {
            generation.closed_ms = now;
            generation.closed_position = if has_phases { ctx.position } else { 0 };
        }

        let slots: Vec<u32> = record.slots.iter().map(|slot| slot.metric).collect();
        let mut counts_until_ms = Vec::with_capacity(slots.len());
        for metric in slots {
            let definition = self
                .metric_by_number(metric)
                .and_then(|metric_record| metric_record.definition.as_ref());
            let until_end = definition
                .is_some_and(|definition| definition.late_rule() == LateRule::CountUntilEnd);
            let window_ms = if has_phases {
                0
            } else {
                i64::from(definition.map_or(0, window_minutes)) * 60_000
            };

            // The last event that a unit's window holds may come as late as any other.
            let late_ms = definition.map_or(0, late_limit_ms);
            let until_ms = if until_end {
                now
            } else {
                now.saturating_add(window_ms).saturating_add(late_ms)
            };

            counts_until_ms.push(until_ms);
            self.ended.insert((until_ms, metric, number));
        }

        if let Some(record) = self.experiment_mut(number) {
            record.counts_until_ms = counts_until_ms;
        }
        if self
            .flags
            .get(flag)
            .is_some_and(|stored| stored.experiment == number)
        {
            let was_paused =
                !self.is_below_current_level() && self.has_hold(flag, Hold::is_by_guardrail);
            self.reset_guard(ctx, flag);
            if was_paused {
                self.leave_pause(ctx, flag);
            }
        }

        let mut holds = false;
        if let Some(stored) = self.flag_mut(flag)
            && stored.experiment == number
        {
            stored.experiment = 0;
            holds = true;
        }

        if let Some(shipped) = shipped
            && let Some(record) = self.flag_mut(flag)
        {
            record.definition = Some(shipped);
        }

        let change = if serve.is_some() {
            Change::Set
        } else {
            Change::Other(ChangeKind::Stop.as_str())
        };

        if holds || serve.is_some() {
            self.change_flag(ctx, flag, change, "");
        }
        if lost_audience_rule && serve.is_none() {
            self.change_flag(ctx, flag, Change::Set, "");
        }
        if holds {
            self.supersede_outdated(ctx, flag, effects);
            self.give_back_growth(ctx, number, flag, effects);
        }

        effects.extend((!flag.1.is_empty()).then(|| flag_changed(flag)));
    }

    /// The level that a start gave was for the experiment, not for the next one on the flag.
    fn give_back_growth(
        &mut self,
        ctx: &Context,
        number: u32,
        flag: &Key,
        effects: &mut Vec<Effect>,
    ) {
        let Some(record) = self.experiment_mut(number) else {
            return;
        };
        let before =
            AutonomyLevel::try_from(std::mem::take(&mut record.growth_before)).unwrap_or_default();
        let levels = self
            .flags
            .get(flag)
            .and_then(|flag_record| flag_record.autonomy)
            .unwrap_or_else(default_levels);

        if before == AutonomyLevel::Unspecified || before == levels.growth() {
            return;
        }
        if let Some(stored) = self.flag_mut(flag) {
            stored.autonomy = Some(AutonomyLevels {
                growth: before as i32,
                ..levels
            });
        }

        let from = levels.growth().as_str_name();
        let to = before.as_str_name();
        let detail = format!(
            "growth autonomy {from} -> {to}: the experiment that was started with it ended"
        );
        self.record(
            ctx,
            AuditAction::FlagRestoreAutonomy,
            flag_name(flag),
            detail,
            String::new(),
            effects,
        );
    }

    pub(super) fn experiment_done(&mut self, number: u32, effects: &mut Vec<Effect>) -> Outcome {
        effects.push(Effect::ExperimentChanged { number });
        let message = self.experiment_by_number(number).unwrap_or_default();
        let version = self
            .experiments
            .get(&number)
            .map_or(0, |record| record.version);
        let done = done(&message.name, version, message.etag);
        Outcome {
            done,
            touched: vec![number],
            ..Outcome::default()
        }
    }
}
