//! Names in each verdict which way is better for the guardrails.

use featureops_text::internal::result::direction_text;

use crate::report::Report;
use crate::tester::Tester;
use crate::verdict::{Sentence, decide};
use crate::{InputError, Options};

/// Writes the verdicts anew, each with the guardrails' directions.
///
/// # Errors
/// The options make no test.
pub fn add_to(report: &mut Report<'_>, options: &Options) -> Result<(), InputError> {
    report.verdicts = decide(report, &Tester::of(options)?);

    for verdict in &mut report.verdicts {
        let guardrails = report
            .lines
            .iter()
            .filter(|line| line.segment.is_none() && line.metric.guardrail.is_some());

        for line in guardrails.filter(|line| line.arm == verdict.arm) {
            let direction = direction_text(line.metric.lower_is_better, false);
            verdict.sentences.push(Sentence {
                text: format!("For the guardrail {}, {direction}.", line.metric.name),
                statistics: vec![line.id()],
            });
        }
    }

    Ok(())
}
