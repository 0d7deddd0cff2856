//! Layers and holdouts: set and deleted; and how much of its layer an experiment has.

use std::sync::Arc;

use featureops_proto::Collection;
use featureops_proto::internal::audit::detail;
use featureops_proto::internal::operation::NEW_LAYER_ETAG;
use featureops_proto::internal::words::ChangeKind;
use featureops_proto::log::{
    DeleteHoldout, DeleteLayer, ExperimentRecord, HoldoutRecord, LayerRecord, Refusal, SetHoldout,
    SetLayer, SetLayerShare,
};
use featureops_proto::v1::experiment::State as Phase;
use featureops_proto::v1::{Experiment, Holdout, HoldoutShare, Layer, SlotRange};

use super::{
    Context, Outcome, check_description, done, flag_changed, invalid, limit_reached, not_found,
    wrong_state,
};
use crate::State;
use crate::effect::Effect;
use crate::experiments::allocation::BUCKETS;
use crate::experiments::layers::{
    MAX_ALL_HOLDOUTS, MAX_HOLDOUTS, MAX_HOLDOUTS_OF_ONE, MAX_LAYERS, earlier_first, grown,
    holdout_etag, is_held, layer_etag, limited, remembered, set_limit, share_of, shrunk,
};
use crate::flags::{Change, above, check_etag, parse};
use crate::replay::levels;
use crate::state::{Before, Key, key};

/// Experiments that a refusal names.
const NAMED: usize = 8;

impl State {
    pub(super) fn set_layer(&mut self, ctx: &Context, c: &SetLayer) -> Result<Outcome, Refusal> {
        let Some(given) = &c.layer else {
            return invalid("layer", "", "missing");
        };
        let id = parse(&given.name, Collection::Layers)?;
        let held = self.layers.get(&id).map(AsRef::as_ref);
        let is_new_as_required = held.is_none()
            && c.etag == NEW_LAYER_ETAG
            && self.feature_level() >= levels::REQUESTED_LAYERS;
        if !is_new_as_required {
            check_present(&c.etag, held.map(layer_etag), "layer", &given.name)?;
        }
        if held.is_none() && self.layers.len() >= MAX_LAYERS {
            let message =
                format!("{MAX_LAYERS} layers are kept; delete one that no experiment names");
            return limit_reached("layer", &given.name, message);
        }

        check_description(&given.description, "layer.description")?;
        let record = LayerRecord {
            environment: id.0.clone(),
            layer: id.1.clone(),
            definition: Some(Layer {
                description: given.description.clone(),
                ..Layer::default()
            }),
            version: held.map_or(0, |held| held.version) + 1,
            position: ctx.position,
        };

        let version = record.version;
        let etag = layer_etag(&record);
        self.layers.insert(id, Arc::new(record));
        Ok(done(&given.name, version, etag).into())
    }

    pub(super) fn delete_layer(&mut self, c: &DeleteLayer) -> Result<Outcome, Refusal> {
        let id = parse(&c.name, Collection::Layers)?;
        let Some(held) = self.layers.get(&id) else {
            return not_found("name", &c.name, "no such layer");
        };
        check_etag(&c.etag, &layer_etag(held))?;
        self.check_unused(&id.0, &c.name, |experiment| {
            experiment
                .definition
                .as_ref()
                .is_some_and(|definition| definition.layer == id.1)
        })?;
        self.layers.remove(&id);
        Ok(done(&c.name, 0, String::new()).into())
    }

    pub(super) fn set_holdout(
        &mut self,
        ctx: &Context,
        c: &SetHoldout,
        effects: &mut Vec<Effect>,
    ) -> Result<Outcome, Refusal> {
        let Some(given) = &c.holdout else {
            return invalid("holdout", "", "missing");
        };
        let id = parse(&given.name, Collection::Holdouts)?;
        let held = self.holdouts.get(&id).cloned();
        check_present(
            &c.etag,
            held.as_deref().map(holdout_etag),
            "holdout",
            &given.name,
        )?;

        self.check_holdout(&id, given, held.is_none())?;
        let before = held
            .as_ref()
            .and_then(|held| held.definition.clone())
            .unwrap_or_default();

        // The live experiments that it would grow into, each with the size that it has there.
        let mut growing = Vec::new();
        for experiment in self.live_in(&id.0) {
            let was = is_held(experiment, &id.1, before.everywhere) && held.is_some();
            let is = is_held(experiment, &id.1, given.everywhere);
            let size = |basis_points: u32| limited(&experiment.holdout_limits, &id.1, basis_points);
            let from = if was { size(before.basis_points) } else { 0 };
            let to = if is { size(given.basis_points) } else { 0 };
            if to < from {
                let message = format!(
                    "experiment {} holds out {from} of 10000 by it, and whom a holdout holds it holds on; stop that \
                     first, or make another holdout",
                    experiment.experiment
                );

                return wrong_state("holdout.basis_points", to, message);
            }

            if to > from {
                growing.push((experiment.number, from));
            }
        }

        let changed: Vec<u32> = if self.is_below_current_level() {
            growing.iter().map(|(number, _)| *number).collect()
        } else {
            Vec::new()
        };
        if !changed.is_empty() {
            ctx.require_human("holding more units out of live experiments")?;
        }
        let is_resized = given.basis_points != before.basis_points;
        let flags = if is_resized {
            self.flags_held_by(&id)
        } else {
            Vec::new()
        };

        if !flags.is_empty() {
            ctx.require_human("resizing a holdout that keeps variants from before a ship")?;
        }
        if !self.is_below_current_level() {
            self.spare_experiments(&id.1, &growing);
            if given.basis_points > before.basis_points {
                self.spare_later_experiments(&id.1, &flags, before.basis_points);
            }
        }

        let record = HoldoutRecord {
            environment: id.0.clone(),
            holdout: id.1.clone(),
            definition: Some(Holdout {
                description: given.description.clone(),
                basis_points: given.basis_points,
                everywhere: given.everywhere,
                ..Holdout::default()
            }),
            version: held.as_ref().map_or(0, |held| held.version) + 1,
            position: ctx.position,
            everywhere_ms: match &held {
                _ if !given.everywhere
                    || self.feature_level() < crate::experiments::optimizer::AUTOPILOT_LEVEL =>
                {
                    0
                }
                Some(held) if before.everywhere => held.everywhere_ms,
                _ => ctx.now_ms,
            },
        };

        let version = record.version;
        let etag = holdout_etag(&record);
        self.before.push(Before::Holdout(id.clone(), held));
        self.holdouts.insert(id.clone(), Arc::new(record));
        if given.basis_points == 0 {
            self.release_variants(&id);
        }
        self.holdout_changed(ctx, &flags, effects);
        for number in &changed {
            self.replaced(ctx, *number, ChangeKind::Holdout.as_str(), effects);
        }
        let detail = detail::holdout(given.basis_points, given.everywhere);

        Ok(Outcome {
            done: done(&given.name, version, etag),
            detail,
            touched: changed,
        })
    }

    /// Keeps a holdout at the size that it has in each of these experiments.
    fn spare_experiments(&mut self, holdout: &str, sizes: &[(u32, u32)]) {
        for (number, basis_points) in sizes {
            if let Some(record) = self.experiment_mut(*number) {
                set_limit(&mut record.holdout_limits, holdout, *basis_points);
            }
        }
    }

    /// Keeps a holdout at its size on those of its shipped flags that are in an experiment again.
    fn spare_later_experiments(&mut self, holdout: &str, shipped: &[Key], basis_points: u32) {
        for flag in shipped {
            let number = self.flags.get(flag).map_or(0, |record| record.experiment);
            if let Some(record) = self.experiment_mut(number) {
                set_limit(&mut record.held_variant_limits, holdout, basis_points);
            }
        }
    }

    /// Forgets a deleted holdout, so that the limits of a long experiment stay few.
    fn forget_limits(&mut self, id: &Key) {
        let is_own = |limit: &HoldoutShare| limit.holdout == id.1;
        let has_limit = |record: &&ExperimentRecord| {
            record.holdout_limits.iter().any(is_own)
                || record.held_variant_limits.iter().any(is_own)
        };
        let limiting = self.live_in(&id.0).filter(has_limit);
        let numbers: Vec<u32> = limiting.map(|record| record.number).collect();

        for number in numbers {
            if let Some(record) = self.experiment_mut(number) {
                record.holdout_limits.retain(|limit| !is_own(limit));
                record.held_variant_limits.retain(|limit| !is_own(limit));
            }
        }
    }

    fn check_holdout(&self, id: &Key, given: &Holdout, new: bool) -> Result<(), Refusal> {
        check_description(&given.description, "holdout.description")?;
        if given.basis_points > BUCKETS {
            let message = "0 to 10000 basis points";
            return invalid("holdout.basis_points", given.basis_points, message);
        }

        let of_environment = above(&self.holdouts, &id.0, "").count();
        if new && (of_environment >= MAX_HOLDOUTS || self.holdouts.len() >= MAX_ALL_HOLDOUTS) {
            let message = format!(
                "{MAX_HOLDOUTS} holdouts an environment and {MAX_ALL_HOLDOUTS} over all are kept"
            );
            return limit_reached("holdout", &given.name, message);
        }

        let others = self
            .everywhere(&id.0)
            .filter(|record| record.holdout != id.1)
            .count();

        if given.everywhere && others >= MAX_HOLDOUTS_OF_ONE {
            let message =
                format!("{MAX_HOLDOUTS_OF_ONE} holdouts of an environment may be everywhere");
            return limit_reached("holdout.everywhere", true, message);
        }

        Ok(())
    }

    /// Other users than before keep these flags' variants from before a ship.
    fn holdout_changed(&mut self, ctx: &Context, flags: &[Key], effects: &mut Vec<Effect>) {
        for flag in flags {
            self.change_flag(ctx, flag, Change::Other(ChangeKind::Holdout.as_str()), "");
            effects.push(flag_changed(flag));
        }
    }

    pub(super) fn delete_holdout(
        &mut self,
        ctx: &Context,
        c: &DeleteHoldout,
        effects: &mut Vec<Effect>,
    ) -> Result<Outcome, Refusal> {
        let id = parse(&c.name, Collection::Holdouts)?;
        let Some(held) = self.holdouts.get(&id).cloned() else {
            return not_found("name", &c.name, "no such holdout");
        };
        check_etag(&c.etag, &holdout_etag(&held))?;
        let everywhere = held
            .definition
            .as_ref()
            .is_some_and(|definition| definition.everywhere);

        self.check_unused(&id.0, &c.name, |experiment| {
            is_held(
                experiment,
                &id.1,
                everywhere && experiment.state() != Phase::Draft,
            )
        })?;

        let flags = self.flags_held_by(&id);
        if !flags.is_empty() {
            ctx.require_human("deleting a holdout that keeps variants from before a ship")?;

            // From that level on, only an approved change request gets here.
            if self.requires_approval(&id.0) && self.feature_level() < levels::APPROVAL_BY_EFFECT {
                let message = format!(
                    "its users would get what was shipped, which needs approval here; first end it with 'featureops \
                     change submit --reason REASON -- holdout set {} --share 0%'",
                    id.1
                );

                return wrong_state("name", &c.name, message);
            }
        }

        self.holdouts.remove(&id);
        self.holdout_slots.remove(&id);
        self.forget_limits(&id);
        self.release_variants(&id);
        self.holdout_changed(ctx, &flags, effects);
        Ok(done(&c.name, 0, String::new()).into())
    }

    /// Refuses to let go of what an experiment that has not ended rests on.
    fn check_unused(
        &self,
        environment: &str,
        name: &str,
        uses: impl Fn(&ExperimentRecord) -> bool,
    ) -> Result<(), Refusal> {
        let mut experiments = self
            .unarchived_experiments()
            .filter(|experiment| experiment.environment == environment);
        match experiments
            .find(|experiment| experiment.state() != Phase::Stopped && uses(experiment))
        {
            None => Ok(()),
            Some(experiment) => {
                let message = format!(
                    "experiment {} uses it; stop it first",
                    experiment.experiment
                );

                wrong_state("name", name, message)
            }
        }
    }

    /// Layer, share and holdouts of a definition: they are there and go together.
    pub(super) fn check_placement(
        &self,
        environment: &str,
        given: &Experiment,
    ) -> Result<(), Refusal> {
        let layer = &given.layer;
        let share = given.layer_share_basis_points;
        let field = "experiment.layer_share_basis_points";
        if layer.is_empty() && share != 0 {
            return invalid(field, share, "a share of no layer: name the layer too");
        }
        if !layer.is_empty() {
            if !self.layers.contains_key(&key(environment, layer)) {
                let message = "no such layer in this environment; set it first";
                return not_found("experiment.layer", layer, message);
            }

            if !(1..=BUCKETS).contains(&share) {
                return invalid(field, share, "1 to 10000 basis points of the layer");
            }
        }

        if given.holdouts.len() > MAX_HOLDOUTS_OF_ONE {
            let message = format!("at most {MAX_HOLDOUTS_OF_ONE} holdouts");
            return invalid("experiment.holdouts", given.holdouts.len(), message);
        }

        for (at, holdout) in given.holdouts.iter().enumerate() {
            let field = format!("experiment.holdouts[{at}]");
            if !self.holdouts.contains_key(&key(environment, holdout)) {
                let message = "no such holdout in this environment; set it first";
                return not_found(&field, holdout, message);
            }

            if given
                .holdouts
                .iter()
                .take(at)
                .any(|earlier| earlier == holdout)
            {
                return invalid(&field, holdout, "a holdout twice");
            }
        }

        Ok(())
    }

    /// The slots that an experiment gets at its start; from here on it is in its layer.
    pub(super) fn take_share(
        &mut self,
        record: &ExperimentRecord,
    ) -> Result<Vec<SlotRange>, Refusal> {
        let definition = record.definition.clone().unwrap_or_default();
        self.check_placement(&record.environment, &definition)?;
        if definition.layer.is_empty() {
            return Ok(Vec::new());
        }
        let layer = key(&record.environment, &definition.layer);
        let share = definition.layer_share_basis_points;
        let slots = self.more_slots(
            &layer,
            (&[], &[]),
            share,
            "experiment.layer_share_basis_points",
            share,
        )?;

        self.occupy(record);
        Ok(slots)
    }

    /// The slots with so many more of the layer's free ones, beginning with the earlier ones.
    fn more_slots(
        &self,
        layer: &Key,
        (slots, earlier): (&[SlotRange], &[SlotRange]),
        more: u32,
        field: &str,
        asked: u32,
    ) -> Result<Vec<SlotRange>, Refusal> {
        let mut free = self.free_slots(layer);
        if let Some(last) = slots.last()
            && self.feature_level() >= levels::NESTED_SHARES
        {
            // A share that was lowered before that level has no earlier slots. They most likely lie behind its last one.
            free.sort_by_key(|range| range.start < last.start);
        }
        let total = share_of(&free);
        let regrown = grown(slots, &earlier_first(earlier, &free), more);
        if let Some(slots) = regrown.or_else(|| grown(slots, &free, more)) {
            return Ok(slots);
        }
        if more <= total {
            let message = format!(
                "the {total} free slots of layer {} lie in too many pieces; ask for less, or stop an experiment in it",
                layer.1
            );

            return limit_reached(field, asked, message);
        }

        let mut holders: Vec<String> = self
            .occupants(layer)
            .take(NAMED)
            .map(|record| {
                format!(
                    "{} has {}",
                    record.experiment,
                    share_of(&record.layer_slots)
                )
            })
            .collect();

        let others = self.occupants(layer).count().saturating_sub(NAMED);
        if others > 0 {
            holders.push(format!("{others} more have the rest"));
        }
        let message = format!(
            "layer {} has {total} of 10000 free ({}); ask for less, or stop or shrink one of them",
            layer.1,
            holders.join(", ")
        );

        limit_reached(field, asked, message)
    }

    pub(super) fn set_layer_share(
        &mut self,
        ctx: &Context,
        c: &SetLayerShare,
        effects: &mut Vec<Effect>,
    ) -> Result<Outcome, Refusal> {
        ctx.require_human("changing an experiment's share of its layer")?;
        let number = self.named_experiment(&c.name)?;
        let flag = self.in_phase(
            number,
            &c.name,
            &c.etag,
            &[Phase::Running, Phase::Paused, Phase::Draft],
        )?;

        let Some(record) = self.experiments.get(&number).cloned() else {
            return not_found("name", &c.name, "no such experiment");
        };
        let definition = record.definition.clone().unwrap_or_default();
        if definition.layer.is_empty() {
            let message =
                "the experiment is in no layer; a layer is named when an experiment is created";
            return wrong_state("name", &c.name, message);
        }

        super::enrollment::check_enrolling(&record)?;
        let have = share_of(&record.layer_slots);
        let want = c.basis_points;
        if !(1..=BUCKETS).contains(&want) {
            let message =
                "1 to 10000 basis points of the layer; stop the experiment to give all back";
            return invalid("basis_points", want, message);
        }

        let layer = key(&flag.0, &definition.layer);
        if record.state() == Phase::Draft {
            // It has no slots before its start, which looks whether there are as many; and nobody is served by it.
            let had = definition.layer_share_basis_points;
            if let Some(record) = self.experiment_mut(number) {
                record.version += 1;
                record
                    .definition
                    .get_or_insert_default()
                    .layer_share_basis_points = want;
            }

            let mut outcome = self.experiment_done(number, effects);
            outcome.detail = detail::layer_share(had, want, &layer.1) + ", asked for at the start";

            return Ok(outcome);
        }

        let slots = if want >= have {
            self.more_slots(
                &layer,
                (&record.layer_slots, &record.earlier_layer_slots),
                want - have,
                "basis_points",
                want,
            )?
        } else {
            // Receipts of units that fall out end with the generation: their slots may be another's soon.
            self.open_generation(ctx, number, super::phase::Opening::LayerShare)?;
            shrunk(&record.layer_slots, want)
        };

        let remembers = want < have && self.feature_level() >= levels::NESTED_SHARES;
        if let Some(record) = self.experiment_mut(number) {
            if remembers {
                record.earlier_layer_slots = remembered(record);
            }
            if want < have
                && let Some(closed) = record.generations.iter_mut().rev().nth(1)
                && closed.closed_ms == 0
            {
                closed.closed_ms = ctx.now_ms;
            }

            record.layer_slots = slots;
            if let Some(definition) = &mut record.definition {
                definition.layer_share_basis_points = want;
            }
        }

        let change = if want < have {
            ChangeKind::ShrinkLayerShare.as_str()
        } else {
            ChangeKind::GrowLayerShare.as_str()
        };

        self.replaced(ctx, number, change, effects);
        let mut outcome = self.experiment_done(number, effects);
        outcome.detail = detail::layer_share(have, want, &layer.1);
        Ok(outcome)
    }

    /// Other units are in a live experiment than before: its flag changed, by somebody from outside the loop.
    fn replaced(
        &mut self,
        ctx: &Context,
        number: u32,
        change: &'static str,
        effects: &mut Vec<Effect>,
    ) {
        let Some(record) = self.experiment_mut(number) else {
            return;
        };
        record.version += 1;
        let flag = record
            .definition
            .as_ref()
            .map(|definition| definition.flag.clone())
            .unwrap_or_default();

        let flag = key(&record.environment, &flag);
        self.change_flag(ctx, &flag, Change::Other(change), "");
        self.interrupt_growth(ctx, &flag, effects);
        effects.push(Effect::ExperimentChanged { number });
        effects.push(flag_changed(&flag));
    }
}

/// An etag names what is there: a resource that is not is created without one.
fn check_present(
    given: &str,
    present: Option<String>,
    what: &str,
    name: &str,
) -> Result<(), Refusal> {
    match present {
        Some(present) => check_etag(given, &present),
        None if given.is_empty() => Ok(()),
        None => {
            let message = format!("no such {what}; leave etag empty to create it");
            not_found(&format!("{what}.name"), name, message)
        }
    }
}
