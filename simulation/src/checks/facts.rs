//! H1 for facts: a batch that is sent again is answered as a duplicate, with the answer it had.

use featureops_proto::v1;

use super::Finding;
use crate::history::Seen;
use crate::plan::Plan;

/// H1.
pub fn repeats(plan: &Plan, seen: &Seen) -> Finding {
    let mut finding = Finding::default();
    for report in &seen.reports {
        let name = format!("batch {} {}", report.producer, report.sequence);
        let Some((first, later)) = report.answers.split_first() else {
            // Where the fold stopped, nobody owes an answer.
            finding.case(report.refused.is_some() || plan.stops(), || {
                format!("{name} was never answered in {} sends", report.sends)
            });
            continue;
        };
        // A node that hands a batch to the leader and hears nothing sends it again by itself.
        let may_be_second = plan.machines > 1 || report.sends > 1 || report.copied;
        finding.case(may_be_second || !first.duplicate, || {
            format!("{name}: reported as a duplicate when first sent")
        });
        for again in later {
            finding.case(again.duplicate, || format!("{name}: counted again when resent"));
            // Beyond the last sixteen batches of a producer only the fact that it was answered is kept.
            let same = again.counted == first.counted && again.verdicts == first.verdicts;
            let mut verdicts = again.verdicts.iter().map(v1::EventVerdict::verdict);
            let forgotten = !again.verdicts.is_empty() && verdicts.all(|said| said == v1::Verdict::Duplicate);
            finding.case(same || forgotten, || format!("{name}: {first:?}, then {again:?}"));
        }
    }
    finding
}
