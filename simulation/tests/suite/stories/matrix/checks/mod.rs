//! The promises, as checks of any operation in any situation. None knows the right answer for a single cell.

mod answers;
mod consequences;
pub mod edits;
mod exceptions;
mod rules;
mod standing;

use super::sentences;
use super::step::Record;

/// A broken promise.
pub struct Finding {
    /// Without users or numbers, so that the findings of many cells group by it.
    pub cause: String,
    pub evidence: String,
}

fn finding(cause: impl Into<String>, evidence: impl Into<String>) -> Finding {
    Finding {
        cause: cause.into(),
        evidence: evidence.into(),
    }
}

pub struct Check {
    pub name: &'static str,
    run: fn(&Record) -> Vec<Finding>,
}

const fn check(name: &'static str, run: fn(&Record) -> Vec<Finding>) -> Check {
    Check { name, run }
}

pub const CHECKS: [Check; 23] = [
    check("other users keep their variant", edits::other_users),
    check("other fields keep their value", edits::other_fields),
    check("the write takes effect", edits::effect),
    check("undoing restores", edits::undo),
    check("every flag evaluates", edits::evaluation),
    check("a dry run changes nothing", edits::dry_run),
    check("the effect equals the preview", edits::preview),
    check("the same share serves the same users", edits::same_users),
    check("nothing changes by itself", edits::quiet_time),
    check("a write names what it disturbs", consequences::named),
    check(
        "a destructive write waits for confirmation",
        consequences::confirmed,
    ),
    check(
        "healthy use shows no warning",
        consequences::no_false_warning,
    ),
    check("guardrails act", standing::guardrails_act),
    check("what is under way is visible", standing::visible),
    check("every change is told", standing::told),
    check("one person raises nothing", rules::approval),
    check(
        "what needs approval can be requested",
        rules::can_be_requested,
    ),
    check("outsiders change nothing", rules::teams),
    check("a pause holds", rules::pause),
    check("a stated share is the real one", answers::stated_shares),
    check("a filter lists its label", answers::filtered_lists),
    check("all places agree on an experiment", answers::experiments),
    check(sentences::CHECK, |record| {
        sentences::faults(&record.answer.pages)
    }),
];

/// What the step has broken, apart from the exceptions, each with the name of its check.
pub fn findings(record: &Record) -> Vec<(&'static str, Finding)> {
    let mut found = Vec::new();
    for check in &CHECKS {
        let findings = (check.run)(record).into_iter();
        let faults = findings.filter(|finding| !exceptions::covers(check.name, finding, record));
        found.extend(faults.map(|finding| (check.name, finding)));
    }
    found
}
