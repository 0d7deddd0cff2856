//! Compares a query's result with what the ledger counted, and passes on the ledger's data-quality findings.

use featureops_core::ingest::fixed_point::one;
use featureops_decision::inputs::has_phases;
use featureops_history::plan::Subject;
use featureops_history::query::{Answer, note};
use featureops_proto::internal::words::FindingId;
use featureops_proto::v1::{DecisionInputs, QueryNote, QueryResult};
use featureops_state::history::WRITER;
use featureops_state::{ExperimentView, State};
use featureops_text::format::{count_text, number_text};

use super::Question;
use super::question::Phase;
use crate::insights::Material;

/// The findings that bias every metric, not only the primary one.
const ABOUT_USERS: [&str; 7] = [
    FindingId::SampleRatio.as_str(),
    FindingId::Unmatched.as_str(),
    FindingId::LinkConflicts.as_str(),
    FindingId::SharedDevices.as_str(),
    FindingId::LostLinks.as_str(),
    FindingId::Unrecorded.as_str(),
    FindingId::UnitsInTwoArms.as_str(),
];

/// The history lacks users if it has fewer than the ledger by this share and this number.
const MISSING_SHARE: f64 = 0.01;
const MISSING_USERS: u64 = 10;

/// The most users whose hashes fit in a query's memory budget.
const MAX_USERS: u64 = 16 << 20;

/// How often the ledger's sample of users was halved.
fn ledger_halvings(inputs: &DecisionInputs) -> u32 {
    inputs
        .kept_parts
        .checked_ilog2()
        .map_or(0, |bits| u8::BITS.saturating_sub(bits))
}

/// How often the history halves its sample of a phase's users: until they fit in memory, and until all of their links are known.
pub(super) fn halvings(inputs: &DecisionInputs) -> u32 {
    let counts = inputs
        .optimizer
        .as_ref()
        .and_then(|optimizer| optimizer.follow_up.as_ref()?.counts.as_ref());
    let for_links = if counts.is_some_and(|counts| counts.links_thinned) {
        ledger_halvings(inputs)
    } else {
        0
    };
    let users = inputs
        .exposed_units
        .saturating_mul(1 << ledger_halvings(inputs));
    for_links.max(users.div_ceil(MAX_USERS).next_power_of_two().ilog2())
}

pub(super) fn sample_note(subject: &Subject) -> Option<QueryNote> {
    let text = format!(
        "the experiment outgrew a memory budget, so these figures are those of a random 1 in {} of its users",
        1_u64 << subject.halvings
    );
    (subject.halvings > 0).then(|| note("sampled", text))
}

/// The log position of the last erasure, or 0.
pub(crate) fn last_erasure(state: &State) -> u64 {
    let pending = state
        .history_header()
        .and_then(|header| header.erasures.last());
    pending.map_or_else(
        || state.history_progress(WRITER).erased_position,
        |erasure| erasure.position,
    )
}

/// Says so if the history has clearly fewer of a phase's users than the ledger.
pub(super) fn missing_users(
    state: &State,
    subject: &Subject,
    phase: &Phase,
    enrolled: u64,
) -> Option<String> {
    // The counts of a phase that has ended may still include users who were erased since.
    if subject.span.closed_ms != 0 && last_erasure(state) > subject.span.closed_position {
        return None;
    }
    let counted: u64 = phase
        .inputs
        .strata
        .iter()
        .flat_map(|stratum| &stratum.arms)
        .map(|arm| arm.units)
        .sum();

    let counted = counted
        >> subject
            .halvings
            .saturating_sub(ledger_halvings(&phase.inputs));

    let missing = counted.saturating_sub(enrolled);
    (missing >= MISSING_USERS && missing as f64 > MISSING_SHARE * counted as f64).then(|| {
        format!(
            "users are missing: the history has {} of the {} that enrolled",
            count_text(enrolled),
            count_text(counted)
        )
    })
}

pub(super) fn compare(question: &Question, answer: &Answer, result: &mut QueryResult) {
    let subject = &question.plan.subject;
    let state = &question.state;
    let id = subject
        .experiments
        .first()
        .filter(|_| question.phase.as_ref().is_some_and(|phase| phase.is_last));

    let Some(material) = id.and_then(|id| Material::of(state, &subject.environment, id)) else {
        return;
    };
    let findings = material
        .findings()
        .into_iter()
        .filter(|finding| ABOUT_USERS.contains(&finding.id));

    result
        .notes
        .extend(findings.map(|finding| note(finding.id, finding.text)));
    if !question.is_unfiltered()
        || !question.plan.audience.is_everyone()
        || subject.is_external
        || question.plan.per_user
        || question.plan.complete_windows
    {
        return;
    }

    let view = material.view();
    let scorecard = view
        .inputs
        .optimizer
        .iter()
        .flat_map(|optimizer| &optimizer.result)
        .flat_map(|result| &result.metrics);

    let replaced: Vec<&str> = scorecard
        .filter(|metric| metric.replaced)
        .map(|metric| metric.metric.as_str())
        .collect();

    let is_asked = |key: &str| {
        !replaced.contains(&key)
            && question
                .plan
                .metrics
                .iter()
                .any(|metric| metric.key == key && metric.has_plain_totals())
    };

    for input in view.metrics.iter().filter(|input| is_asked(&input.metric)) {
        let difference = subject.variants.iter().zip(&view.arms).find_map(|(variant, arm)| {
            let rows = result.rows.iter().filter(|row| row.metric == input.metric && row.variant == *variant);
            let (users, total) =
                rows.fold((0, 0.0), |(users, total), row| (users + u64::from(row.users), total + row.total));
            let counted =
                arm.sums.get(input.slot as usize).map_or(0.0, |sum| *sum as f64) / one(input.decimal_scale);
            (users != arm.units || (total - counted).abs() > 1e-9 * counted.abs().max(1.0)).then(|| {
                format!(
                    "{variant} has {} users and a total of {} here, and {} and {} in the ledger",
                    count_text(users),
                    number_text(total),
                    count_text(arm.units),
                    number_text(counted)
                )
            })
        });

        result.agrees_with_ledger =
            Some(result.agrees_with_ledger != Some(false) && difference.is_none());
        if let Some(difference) = difference {
            let mut metric_causes = answer
                .ledger_causes
                .get(&input.metric)
                .cloned()
                .unwrap_or_default();

            if last_erasure(state) > subject.span.opened_position {
                metric_causes.push("a user was erased, and the ledger keeps their amounts in merged sums, or in those of an account or a shared device".to_owned());
            }
            let text = format!(
                "{}: {difference}. {}",
                input.metric,
                causes(view, result, metric_causes)
            );

            result.notes.push(note("ledger", text));
        }
    }
}

fn causes(view: &ExperimentView, result: &QueryResult, mut causes: Vec<String>) -> String {
    let has = |verdict: &str| view.verdicts.get(verdict).is_some_and(|count| *count > 0);
    let known = [
        (
            view.kept < 1.0,
            "the ledger was thinned to a part of the users",
        ),
        (
            has("STORED"),
            "exposures from before the stop or rollback arrived after it, and only the history has them",
        ),
        (!result.gaps.is_empty(), "the history has a gap"),
        (
            has("WAITING_FULL"),
            "too many events waited for their exposure, so the ledger dropped some",
        ),
        (
            has("NO_ROOM") || has("SUM_OVERFLOW"),
            "the ledger had no room for some events",
        ),
        (
            !has_phases(&view.inputs),
            "the experiment has no phases, so the ledger counts its events by other rules",
        ),
    ];

    causes.extend(
        known
            .into_iter()
            .filter(|(applies, _)| *applies)
            .map(|(_, cause)| cause.to_owned()),
    );

    if causes.is_empty() {
        return "The cause is not known. The ledger differs if events arrive late, wait over 60 seconds for their exposure, or precede \
                an old exposure by seconds, if a user's ids were linked after both had events, or if the metric was changed after the end"
            .to_owned();
    }

    format!("Cause: {}", causes.join("; "))
}
