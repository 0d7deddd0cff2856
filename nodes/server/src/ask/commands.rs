//! Points from a request to the command that is nearest to it. These are hints, which only the command line shows.

use featureops_language::Action;
use featureops_language::request::{Step, Verb};
use featureops_proto::v1::ask_response::Kind;

/// The starts of words, and the command that they suggest. Earlier rows win ties.
const COMMANDS: [(&str, &str); 19] = [
    ("approv reject review", "change approve ID"),
    ("promot copy compare differ", "environment promote --help"),
    ("incident outage regress", "incident list"),
    ("risk", "impact assess FLAG"),
    ("campaign autopilot", "campaign --help"),
    (
        "guardrail threshold alert limit",
        "guardrail set FLAG --help",
    ),
    (
        "rollout ramp gradual stage cancel advance",
        "rollout --help",
    ),
    (
        "experiment test bandit holdout allocat",
        "experiment --help",
    ),
    (
        "segment list member group",
        "segment set NAME --clause CONDITION",
    ),
    ("metric track measur", "metric set NAME --help"),
    ("stale unused clean", "stale report"),
    ("import migrat", "flag import FILE"),
    ("token permission role access", "token create --help"),
    ("webhook slack notif", "webhook create --help"),
    (
        "schedul tomorrow weekend tonight",
        "schedule create FLAG --at TIME",
    ),
    ("creat", "flag create KEY"),
    ("disabl hide block exclu", "flag off FLAG --for CONDITION"),
    (
        "enabl give releas percent compan account share version",
        "flag on FLAG --for CONDITION --share PERCENT",
    ),
    ("event many", "event list"),
];

/// The command that does more than a response of this kind could, to a step that was understood.
pub fn of_step(step: &Step, kind: Kind) -> Option<String> {
    let hint = match (kind, step.verb, step.intent.action) {
        (Kind::Answer, Verb::SampleSize, _) => {
            "For another baseline, a mean, or the days that it takes, use `featureops design sample-size` and `design duration`."
        }
        (Kind::Answer, Verb::WinRate, _) => {
            "`featureops memory stats` also counts by variant, and `featureops memory import` adds earlier experiments."
        }
        (Kind::Plan, Verb::Flag, Action::Pause) => {
            "To take a rollout back instead, run `featureops rollout cancel FLAG`."
        }
        (Kind::Plan, Verb::CreateExperiment, _) => {
            "To edit the draft, use `featureops experiment edit`."
        }
        (Kind::Clarification, Verb::AddToSegment | Verb::RemoveFromSegment, _) => {
            "To edit a segment's conditions, use `featureops segment set`."
        }
        (Kind::Clarification, Verb::Flag, Action::Revert) => {
            "To restore an earlier version, use `featureops flag revert FLAG`."
        }
        (Kind::Clarification, Verb::Flag, Action::Enable | Action::Disable | Action::Rollout) => {
            "`featureops flag on FLAG` takes --for, --share and --by, and `featureops flag set FLAG --update` edits everything."
        }
        (Kind::Clarification, Verb::Flag, Action::Kill | Action::Guard) => {
            "To set a safe variant, use `featureops flag set FLAG --update --safe VARIANT`."
        }
        _ => return None,
    };
    Some(hint.to_owned())
}

/// `None` if no word points to a command. A flag's key says nothing about the request.
pub fn nearest(text: &str) -> Option<String> {
    let text = text.to_lowercase();
    let words: Vec<&str> = text
        .split(|character: char| !character.is_alphanumeric() && character != '-')
        .filter(|word| !word.contains('-'))
        .collect();

    let count = |starts: &str| {
        starts
            .split(' ')
            .filter(|start| words.iter().any(|word| word.starts_with(start)))
            .count()
    };

    let scored = COMMANDS
        .iter()
        .rev()
        .map(|(starts, command)| (count(starts), *command));

    let best = scored
        .filter(|(count, _)| *count > 0)
        .max_by_key(|(count, _)| *count);
    best.map(|(_, command)| format!("The nearest command is `featureops {command}`."))
}
