//! A5: a variant that a person has excluded gets no traffic, and no node serves it, until a person brings it back.

use super::Finding;
use crate::history::Seen;
use crate::plan::Plan;

/// A5.
pub fn hold(_: &Plan, seen: &Seen) -> Finding {
    let mut finding = Finding::default();
    for (machine, log) in &seen.refolded {
        for period in &log.exclusions {
            finding.case(period.broken_at.is_none(), || {
                format!(
                    "machine {machine}: the exclusion on {} from version {} is gone at position {}",
                    period.flag,
                    period.first_version,
                    period.broken_at.unwrap_or_default()
                )
            });

            let within = seen
                .evaluations
                .iter()
                .filter(|evaluated| period.covers(&evaluated.flag, evaluated.answer.flag_version));
            for evaluated in within {
                finding.case(evaluated.answer.variant() != "treatment", || {
                    format!(
                        "{} at version {} served its excluded treatment to {}",
                        period.flag, evaluated.answer.flag_version, evaluated.unit
                    )
                });
            }
        }
    }
    finding
}
