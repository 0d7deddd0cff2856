//! Compares a query's result with what the ledger counted, and passes on the ledger's data-quality findings.

use featureops_core::ingest::fixed_point::one;
use featureops_history::query::{Answer, note};
use featureops_proto::v1::QueryResult;
use featureops_state::ExperimentView;
use featureops_state::history::WRITER;
use featureops_text::format::{count_text, number_text};

use super::Question;
use crate::insights::Material;

/// The findings that bias every metric, not only the primary one.
const ABOUT_USERS: [&str; 7] = [
    "sample_ratio",
    "unmatched",
    "link_conflicts",
    "shared_devices",
    "lost_links",
    "unrecorded",
    "units_in_two_arms",
];

pub(super) fn compare(question: &Question, answer: &Answer, result: &mut QueryResult) {
    let (subject, state) = (&question.plan.subject, &question.state);
    let id = subject.experiments.first().filter(|_| question.experiment.is_some() && question.is_last_phase);
    let Some(material) = id.and_then(|id| Material::of(state, &subject.environment, id)) else { return };
    let findings = material.findings().into_iter().filter(|finding| ABOUT_USERS.contains(&finding.id));
    result.notes.extend(findings.map(|finding| note(finding.id, finding.text)));
    if !question.is_unfiltered() || question.plan.per_user || question.plan.complete_windows {
        return;
    }
    let view = material.view();
    for input in
        view.metrics.iter().filter(|input| question.plan.metrics.iter().any(|own| own.key == input.metric))
    {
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
        result.agrees_with_ledger = Some(result.agrees_with_ledger != Some(false) && difference.is_none());
        if let Some(difference) = difference {
            let mut own = answer.ledger_causes.get(&input.metric).cloned().unwrap_or_default();
            let pending = state
                .history_header()
                .and_then(|header| header.erasures.last().map(|erasure| erasure.position));
            if pending.unwrap_or_else(|| state.history_progress(WRITER).erased_position)
                > subject.span.opened_position
            {
                own.push("a user was erased, and the ledger keeps their amounts in merged sums, or in those of an account or a shared device".to_owned());
            }
            let text = format!("{}: {difference}. {}", input.metric, causes(view, result, own));
            result.notes.push(note("ledger", text));
        }
    }
}

fn causes(view: &ExperimentView, result: &QueryResult, mut causes: Vec<String>) -> String {
    let has = |verdict: &str| view.verdicts.get(verdict).is_some_and(|count| *count > 0);
    let known = [
        (view.kept < 1.0, "the ledger was thinned to a part of the users"),
        (!result.gaps.is_empty(), "the history has a gap"),
        (has("WAITING_FULL"), "too many events waited for their exposure, so the ledger dropped some"),
        (has("NO_ROOM") || has("SUM_OVERFLOW"), "the ledger had no room for some events"),
        (
            view.experiment.rules_version < 3,
            "the experiment was started below feature level 5, under other counting rules",
        ),
    ];
    causes.extend(known.into_iter().filter(|(applies, _)| *applies).map(|(_, cause)| cause.to_owned()));
    if causes.is_empty() {
        return "The cause is not known. The ledger differs if events arrive late, wait over 60 seconds for their exposure, or precede \
                an old exposure by seconds, or if the metric was changed after the end"
            .to_owned();
    }
    format!("Cause: {}", causes.join("; "))
}
