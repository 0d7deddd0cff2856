//! Flags: set, archive, revert. The proposing node has compiled the rules; what is checked here is what other commands rely on.

use std::sync::Arc;

use featureops_proto::Collection;
use featureops_proto::internal::audit::detail;
use featureops_proto::log::{ArchiveFlag, FlagRecord, Refusal, RevertFlag, SetFlag};
use featureops_proto::v1::experiment::State as Phase;
use featureops_proto::v1::token::Role;
use featureops_proto::v1::{Flag, Purpose, ValueType};

use super::{
    Context, Outcome, done, flag_changed, flag_name, invalid, limit_reached, not_found,
    not_permitted, tripped, wrong_state,
};
use crate::State;
use crate::effect::Effect;
use crate::flags::prerequisites::Serves;
use crate::flags::{Change, check_etag, etag, parse, sticky};
use crate::replay::levels;
use crate::state::{Before, Key, MAX_FLAGS};

/// Bytes of one encoded definition.
const MAX_FLAG_BYTES: usize = 1 << 20;

impl State {
    pub(super) fn set_flag(
        &mut self,
        ctx: &Context,
        c: &SetFlag,
        effects: &mut Vec<Effect>,
    ) -> Result<Outcome, Refusal> {
        let Some(flag) = &c.flag else {
            return invalid("flag", "", "missing");
        };
        let key = parse(&flag.name, Collection::Flags)?;

        // Whoever writes a flag by hand means what he writes: from here on it must compile.
        let mut definition = Flag {
            imported: false,
            ..checked(flag)?
        };

        self.recall_hashing(&key, &mut definition);
        sticky::settle(
            &mut definition,
            self.flags
                .get(&key)
                .and_then(|held| held.definition.as_ref()),
        )?;

        match self.flags.get(&key) {
            Some(record) => {
                check_etag(&c.etag, &etag(record))?;
                self.check_holds_experiment(ctx, &key, record, &definition)?;
                self.check_named(&key, &definition)?;
            }
            None if !c.etag.is_empty() => {
                return not_found(
                    "name",
                    &flag.name,
                    "no such flag; leave etag empty to create it",
                );
            }
            None if self.flags.len() >= MAX_FLAGS => {
                return limit_reached("flag", &flag.name, format!("{MAX_FLAGS} flags are kept"));
            }
            None => {
                self.check_serves_held(ctx, &key, &definition)?;
                self.check_named(&key, &definition)?;
                let record = self.new_flag_record(ctx, key.clone());
                self.flags.insert(key.clone(), Arc::new(record));
            }
        }

        let released = self.holdouts_released_by(&key, &definition);
        let serves = self.define(&key, Some(definition));
        let mut outcome = self.flag_written(ctx, &key, Change::Set, serves, String::new(), effects);
        if !released.is_empty() {
            outcome.detail += &format!(
                "; the default also applies to holdout {}",
                released.join(", ")
            );
        }

        Ok(outcome)
    }

    pub(super) fn archive_flag(
        &mut self,
        ctx: &Context,
        c: &ArchiveFlag,
        effects: &mut Vec<Effect>,
    ) -> Result<Outcome, Refusal> {
        let key = self.live_flag(&c.name)?;
        if let Some(record) = self.flags.get(&key) {
            check_etag(&c.etag, &etag(record))?;
            if record.trip.is_some() {
                return tripped("name", &c.name, "the flag is tripped; resume it first");
            }
            if record.experiment != 0 {
                let message = "an experiment holds the flag; stop it first";
                return wrong_state("name", &c.name, message);
            }
        }

        self.check_unnamed(&key, &c.name)?;
        let serves = self.define(&key, None);
        Ok(self.flag_written(ctx, &key, Change::Archive, serves, String::new(), effects))
    }

    /// The definition that a flag had at a version, if that is kept.
    /// A version that left the definition as it was stands for the newest one that wrote it.
    pub(crate) fn definition_at(&self, flag: &Key, flag_version: u64) -> Option<Flag> {
        let history = self.history(flag);
        let mut until = history
            .newest_first()
            .skip_while(|version| version.flag_version > flag_version)
            .peekable();

        if until.peek()?.flag_version != flag_version {
            return None;
        }
        until.find_map(|version| version.definition)
    }

    pub(super) fn revert_flag(
        &mut self,
        ctx: &Context,
        c: &RevertFlag,
        effects: &mut Vec<Effect>,
    ) -> Result<Outcome, Refusal> {
        let key = parse(&c.name, Collection::Flags)?;
        let Some(record) = self.flags.get(&key) else {
            return not_found("name", &c.name, "no such flag");
        };
        check_etag(&c.etag, &etag(record))?;

        let Some(mut definition) = self.definition_at(&key, c.to_version) else {
            let message = "not among the versions kept; list them with flag history";
            return not_found("to_version", c.to_version, message);
        };

        self.keep_audience_rule(&key, &mut definition)?;
        self.check_holds_experiment(ctx, &key, record, &definition)?;
        self.check_named(&key, &definition)?;
        let serves = self.define_with_maps(&key, Some(definition));
        let detail = format!("to version {}", c.to_version);
        Ok(self.flag_written(ctx, &key, Change::Revert, serves, detail, effects))
    }

    /// What an experiment on the flag or a trip rests on may not be taken away.
    pub(super) fn check_holds_experiment(
        &self,
        ctx: &Context,
        key: &Key,
        record: &FlagRecord,
        definition: &Flag,
    ) -> Result<(), Refusal> {
        let present = record
            .definition
            .as_ref()
            .map_or(definition.r#type, |present| present.r#type);

        if record.experiment != 0 && present != definition.r#type {
            let by = self
                .experiments
                .get(&record.experiment)
                .map_or("", |experiment| experiment.experiment.as_str());

            let message = format!(
                "experiment {by} holds the flag, and callers ask for its type: stop that first, or use another flag"
            );
            let value =
                ValueType::try_from(definition.r#type).map_or("?", |given| given.as_str_name());
            return wrong_state("flag.type", value, message);
        }

        self.check_serves_held(ctx, key, definition)?;
        self.check_guarded_control(ctx, key, record, definition)?;
        let safe = |flag: &Flag| {
            let safe = flag.safe_variant.clone()?;
            let value = flag.variants.get(&safe).cloned();
            Some((safe, value))
        };

        if record.trip.is_some() && record.definition.as_ref().and_then(safe) != safe(definition) {
            ctx.require_human("changing what a tripped flag serves")?;
            if self.rechecks() && !self.may(&ctx.principal, Role::Operate, key) {
                let message = "the flag is tripped and serves this to everybody: to change it takes the role operate, as resuming does";
                return not_permitted("flag.safe_variant", ctx.caller(), message);
            }

            if definition.safe_variant.is_none() {
                let message = "the flag is tripped and serves its safe variant; resume it first";
                return tripped("flag.safe_variant", "", message);
            }
        }

        let live = self.unarchived_experiments().filter(|experiment| {
            experiment.environment == key.0
                && experiment
                    .definition
                    .as_ref()
                    .is_some_and(|experiment_definition| experiment_definition.flag == key.1)
                && experiment.state() != Phase::Stopped
        });

        for experiment in live {
            if definition.safe_variant.is_none() {
                let message = format!(
                    "experiment {} needs a safe variant; stop it first",
                    experiment.experiment
                );

                return wrong_state("flag.safe_variant", "", message);
            }

            for arm in experiment
                .definition
                .iter()
                .flat_map(|experiment_definition| &experiment_definition.arms)
            {
                let personalized =
                    experiment
                        .definition
                        .as_ref()
                        .is_some_and(|experiment_definition| {
                            crate::experiments::policies::is_personalized_arm(
                                experiment_definition,
                                arm,
                            )
                        });

                if !personalized && !definition.variants.contains_key(&arm.variant) {
                    let message = format!(
                        "it is an arm of experiment {}; stop that first",
                        experiment.experiment
                    );

                    return wrong_state("flag.variants", &arm.variant, message);
                }
            }
        }

        Ok(())
    }

    /// Counts and tells a write of the definition. One by which the flag `serves` as before (its words, owner, tags)
    /// overrules nothing.
    pub(super) fn flag_written(
        &mut self,
        ctx: &Context,
        key: &Key,
        change: Change,
        serves: Serves,
        detail: String,
        effects: &mut Vec<Effect>,
    ) -> Outcome {
        let version = self.change_flag(ctx, key, change, "");
        if serves == Serves::Otherwise {
            self.follow_edit(ctx, key, effects);
        }

        let touched = self
            .flags
            .get(key)
            .map(|record| record.experiment)
            .filter(|number| *number != 0);

        let touched = touched.into_iter().collect();
        effects.push(flag_changed(key));
        let etag = self
            .flags
            .get(key)
            .map(|record| etag(record))
            .unwrap_or_default();

        let done = done(&flag_name(key), version, etag);
        let detail = if detail.is_empty() {
            detail::flag_version(version)
        } else {
            detail
        };

        Outcome {
            done,
            detail,
            touched,
        }
    }

    /// Carries an edit of what a flag serves over to its rollout, its guardrails and its proposals.
    fn follow_edit(&mut self, ctx: &Context, key: &Key, effects: &mut Vec<Effect>) {
        let had_rollout = self.active_rollout(key).is_some();
        self.yield_to_edit(ctx, key, effects);
        let has_ended_rollout = had_rollout && self.active_rollout(key).is_none();
        if has_ended_rollout || self.feature_level() < levels::LASTING_GUARDS {
            return self.overrule(ctx, key, effects);
        }

        let earlier = self.record_before_edit(key);
        match earlier
            .as_ref()
            .and_then(|record| record.definition.as_ref())
        {
            Some(earlier) if !self.overrules_guard(key, earlier) => {
                self.restart_stage_for_new_value(ctx, key, earlier);
                self.interrupt_growth(ctx, key, effects);
            }
            _ => self.overrule(ctx, key, effects),
        }
    }

    /// The flag's record before the command in hand gave it its present definition. `None` for a new flag.
    fn record_before_edit(&self, key: &Key) -> Option<Arc<FlagRecord>> {
        let present = self.flags.get(key)?;
        self.before.iter().rev().find_map(|before| match before {
            Before::Flag(changed, record) if changed == key => {
                let differs =
                    record.definition != present.definition || record.archived != present.archived;
                differs.then(|| Arc::clone(record))
            }
            _ => None,
        })
    }

    /// Answers a command that leaves the guarded shares alone: growth rests for a while, and proposals to grow are overtaken.
    /// A guardrail's pause, its evidence and the proposals that protect users stay.
    pub(super) fn interrupt_growth(&mut self, ctx: &Context, key: &Key, effects: &mut Vec<Effect>) {
        if self.feature_level() < levels::LASTING_GUARDS {
            return self.overrule(ctx, key, effects);
        }
        self.cool_down(ctx, key);
        self.supersede_growth(ctx, key, effects);
    }
}

/// The definition without output fields, if other commands can rely on it.
pub(super) fn checked(flag: &Flag) -> Result<Flag, Refusal> {
    use prost::Message as _;
    let bytes = flag.encoded_len();
    if bytes > MAX_FLAG_BYTES {
        return invalid(
            "flag",
            format!("{bytes} bytes"),
            format!("at most {MAX_FLAG_BYTES} bytes"),
        );
    }

    known_enums(flag)?;

    // An imported flag may be whatever flagd would load: variants of several types, or none.
    if flag.r#type() == ValueType::Unspecified && !flag.imported {
        return invalid("flag.type", "", "boolean, string, number or object");
    }
    if flag.variants.is_empty() && !flag.imported {
        return invalid("flag.variants", "", "at least one variant");
    }
    for (field, variant) in [
        ("flag.default_variant", &flag.default_variant),
        ("flag.safe_variant", &flag.safe_variant),
    ] {
        if let Some(variant) = variant
            && !flag.variants.contains_key(variant)
        {
            return invalid(field, variant, "not among the flag's variants");
        }
    }

    Ok(featureops_proto::internal::flag::definition(flag))
}

/// Refuses a number that stands for nothing: it would be kept, and read as whatever a later version gives it.
pub(super) fn known_enums(flag: &Flag) -> Result<(), Refusal> {
    if ValueType::try_from(flag.r#type).is_err() {
        return invalid(
            "flag.type",
            flag.r#type,
            "boolean, string, number or object",
        );
    }
    if Purpose::try_from(flag.purpose).is_err() {
        let known = "no purpose; RELEASE, EXPERIMENT, OPERATIONAL, PERMANENT, or leave it out";
        return invalid("flag.purpose", flag.purpose, known);
    }
    Ok(())
}
