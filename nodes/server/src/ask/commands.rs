//! Points from a sentence that was not understood to the command that is nearest to it.

/// The starts of words, and the command that they suggest. Earlier rows win ties.
const COMMANDS: [(&str, &str); 17] = [
    ("approv reject review", "change approve ID"),
    ("promot copy compare differ", "environment promote --help"),
    ("incident outage regress", "incident list"),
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
];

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
