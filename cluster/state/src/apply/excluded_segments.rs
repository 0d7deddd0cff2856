//! Segments that an experiment leaves out of its result. The ledger counts their users; the history's sums do not.

use std::collections::BTreeSet;

use featureops_proto::log::{ExperimentRecord, Refusal};
use featureops_proto::timestamp;
use featureops_proto::v1::bandit_settings::Algorithm;
use featureops_proto::v1::experiment::State as Phase;
use featureops_proto::v1::{ExcludedSegmentChange, Experiment};

use super::{Context, Outcome, invalid, limit_reached, not_found, wrong_state};
use crate::State;
use crate::effect::Effect;
use crate::experiments::optimizer::follow_up_end_ms;
use crate::flags::check_etag;
use crate::flags::segments::named_by_segment;
use crate::state::{Key, key};

const FIELD: &str = "experiment.excluded_segments";
const MAX_EXCLUDED: usize = 8;
const MAX_CHANGES: usize = 32;

impl State {
    /// Checks the segments that a definition excludes.
    pub(super) fn check_excluded_segments(
        &self,
        environment: &str,
        given: &Experiment,
    ) -> Result<(), Refusal> {
        let segments = &given.excluded_segments;
        let Some(first) = segments.first() else {
            return Ok(());
        };
        if segments.len() > MAX_EXCLUDED {
            let message =
                format!("at most {MAX_EXCLUDED} segments; name several in one segment's clauses");
            return invalid(FIELD, segments.len(), message);
        }

        for (at, segment) in segments.iter().enumerate() {
            if !self.segments.contains_key(&key(environment, segment)) {
                let message = "no such segment; create it with 'featureops segment set'";
                return not_found(FIELD, segment, message);
            }
            if segments.iter().take(at).any(|earlier| earlier == segment) {
                return invalid(FIELD, segment, "is named twice");
            }
            if *segment == given.audience {
                let message = "is the experiment's audience, so no user would be left";
                return invalid(FIELD, segment, message);
            }
        }

        let algorithm = given.bandit.as_ref().map(|bandit| bandit.algorithm());
        if !matches!(
            algorithm,
            None | Some(Algorithm::Unspecified | Algorithm::Balanced)
        ) {
            let message = "this policy learns from live counts, which have every user; keep the segment out of the \
                           experiment with a rule on its flag";
            return invalid(FIELD, first, message);
        }

        if !self.records_history() {
            let message = "only the event history can leave users out, and it is off; turn it on with \
                           'featureops history set --on' before the start";
            return wrong_state(FIELD, first, message);
        }
        Ok(())
    }

    pub(super) fn change_excluded_segments(
        &mut self,
        ctx: &Context,
        given: &Experiment,
        etag: &str,
        effects: &mut Vec<Effect>,
    ) -> Result<Outcome, Refusal> {
        let number = self.named_experiment(&given.name)?;
        let record = self.experiments.get(&number).cloned().unwrap_or_default();
        check_etag(etag, &format!("e{}", record.version))?;
        let mut definition = record.definition.clone().unwrap_or_default();

        // The caller's rights were checked against the flag in the request.
        if given.flag != definition.flag {
            let message = "is not the experiment's flag";
            return invalid("experiment.flag", &given.flag, message);
        }
        ctx.require_human("changing the users whom a result counts")?;

        let before = std::mem::take(&mut definition.excluded_segments);
        let after = &given.excluded_segments;
        let change = |segment: &String, removed| ExcludedSegmentChange {
            segment: segment.clone(),
            removed,
            time: Some(timestamp(ctx.now_ms)),
            author: ctx.principal.id.clone(),
        };
        let removed = before.iter().filter(|segment| !after.contains(segment));
        let added = after.iter().filter(|segment| !before.contains(segment));
        let changes: Vec<_> = removed
            .map(|segment| change(segment, true))
            .chain(added.map(|segment| change(segment, false)))
            .collect();

        let adds = changes.iter().any(|change| !change.removed);
        self.check_result_is_open(&record, adds)?;
        definition.excluded_segments.clone_from(after);

        // An exclusion can be taken back also while the history is off.
        let only_removes = !adds && after.len() + changes.len() == before.len();
        if !only_removes {
            self.check_excluded_segments(&record.environment, &definition)?;
        }

        definition.excluded_segment_changes.extend(changes);
        if adds && definition.excluded_segment_changes.len() > MAX_CHANGES {
            let message = format!(
                "an experiment records at most {MAX_CHANGES} such changes; try exclusions with 'featureops experiment query'"
            );
            return limit_reached(FIELD, after.join(", "), message);
        }

        if let Some(record) = self.experiment_mut(number) {
            record.version += 1;
            record.definition = Some(definition);
        }
        self.mark_dirty(number);

        let detail = if after.is_empty() {
            "none".to_owned()
        } else {
            after.join(", ")
        };
        Ok(Outcome {
            detail: format!("excluded segments: {detail}"),
            ..self.experiment_done(number, effects)
        })
    }

    /// Refuses a change that the present phase's result could not follow.
    fn check_result_is_open(&self, record: &ExperimentRecord, adds: bool) -> Result<(), Refusal> {
        let id = &record.experiment;
        let query = format!("use 'featureops experiment query {id} --exclude-segment SEGMENT'");
        let optimizer = record.optimizer.clone().unwrap_or_default();
        let is_from_history = self
            .result_inputs(record.number, record.generations.len() as u32)
            .is_some_and(|inputs| {
                inputs.from_history && inputs.history.iter().all(|sums| sums.gap.is_empty())
            });

        let message = match record.state() {
            Phase::Draft => "it has not started; replace its whole definition instead".to_owned(),
            Phase::Stopped | Phase::Unspecified => format!("its result is final; {query}"),
            Phase::Tripped => {
                "the kill switch has ended its phase; resume the flag first".to_owned()
            }
            _ if follow_up_end_ms(record).is_some() => {
                "its phase has ended, because enrolled users lost their variants".to_owned()
            }
            _ if optimizer.last_look.is_some() => {
                format!("it has had its last look, so its result is final; {query}")
            }
            _ if optimizer.in_campaign => {
                format!("a campaign judges all of its rounds on the same users; {query}")
            }
            _ if is_from_history || !adds => return Ok(()),
            _ => {
                "only the event history can leave users out, and it does not cover this phase; see \
                  'featureops history status', and start a new experiment while the history is on"
                    .to_owned()
            }
        };
        wrong_state("name", id, message)
    }

    /// A segment and those that it names, directly or indirectly.
    #[must_use]
    pub fn segment_with_parts(&self, environment: &str, segment: &str) -> BTreeSet<String> {
        let mut found = BTreeSet::new();
        let mut waiting = vec![segment];
        while let Some(next) = waiting.pop() {
            if found.insert(next.to_owned())
                && let Some(record) = self.segments.get(&key(environment, next))
            {
                waiting.extend(record.definition.iter().flat_map(named_by_segment));
            }
        }
        found
    }

    /// An experiment whose result can still change, and depends on who is in the segment.
    pub(super) fn experiment_excluding(&self, segment: &Key) -> Option<&str> {
        let excludes = |record: &&ExperimentRecord| {
            let definitions = record.definition.iter();
            let mut excluded = definitions.flat_map(|definition| &definition.excluded_segments);
            record.environment == segment.0
                && excluded.any(|id| self.segment_with_parts(&segment.0, id).contains(&segment.1))
        };
        let record = self.unarchived_experiments().find(excludes)?;
        Some(&record.experiment)
    }

    pub(super) fn check_segment_not_excluded(
        &self,
        segment: &Key,
        name: &str,
    ) -> Result<(), Refusal> {
        let Some(experiment) = self.experiment_excluding(segment) else {
            return Ok(());
        };
        let message = format!(
            "experiment {experiment} leaves it out of its result; remove that exclusion, or wait until the result is final"
        );
        wrong_state("name", name, message)
    }
}
