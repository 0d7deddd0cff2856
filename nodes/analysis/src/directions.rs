//! Guardrails whose direction nobody chose. If one of them moved, a verdict cannot tell a gain from a harm.

use featureops_decision::finding::Finding;
use featureops_text::internal::result::{NEEDS_DIRECTION, direction_text};

use crate::compare::Line;
use crate::report::Report;
use crate::tester::Tester;
use crate::verdict::{Sentence, decide};
use crate::{InputError, Options};

fn question(line: &Line<'_>) -> Finding {
    let name = &line.metric.name;
    let moved = if line.direction() > 0 { "rose" } else { "fell" };

    Finding {
        id: NEEDS_DIRECTION,
        text: format!(
            "the guardrail {name} {moved} under {}, and nobody has said whether that is good or bad; add --lower-is-better {name} \
             or --higher-is-better {name}",
            line.arm
        ),
        blocks: false,
        arm: Some(line.arm.to_owned()),
    }
}

/// Makes each verdict name the guardrails' directions, and ask for those in `assumed` that have moved.
///
/// # Errors
/// The options make no test.
pub fn add_to(
    report: &mut Report<'_>,
    assumed: &[String],
    options: &Options,
) -> Result<(), InputError> {
    let guardrails: Vec<&Line<'_>> = report
        .lines
        .iter()
        .filter(|line| line.segment.is_none() && line.metric.guardrail.is_some())
        .collect();
    let is_assumed = |line: &Line<'_>| assumed.contains(&line.metric.name);

    let moved = guardrails
        .iter()
        .filter(|line| is_assumed(line) && line.direction() != 0);
    report.hygiene.extend(moved.map(|line| question(line)));
    report.verdicts = decide(report, &Tester::of(options)?);

    for verdict in &mut report.verdicts {
        for line in guardrails.iter().filter(|line| line.arm == verdict.arm) {
            let direction = direction_text(line.metric.lower_is_better, is_assumed(line));
            verdict.sentences.push(Sentence {
                text: format!("For the guardrail {}, {direction}.", line.metric.name),
                statistics: vec![line.id()],
            });
        }
    }

    Ok(())
}
