//! The top-level help, with commands grouped by task.

use clap::Command;

/// Headings and their commands. Any command not listed here appears under "Other".
const GROUPS: [(&str, &[&str]); 7] = [
    ("Get started", &["demo", "serve", "ask", "mcp"]),
    ("Flags", &["flag", "segment", "environment", "schedule", "impact", "stale", "model"]),
    ("Experiments", &["experiment", "design", "layer", "holdout", "campaign", "variation", "memory"]),
    (
        "Metrics and integrations",
        &["metric", "event", "history", "exposure", "outcome", "replay", "telemetry", "connector", "webhook"],
    ),
    (
        "Safety and approvals",
        &["change", "guardrail", "incident", "trip", "resume", "alarm", "decision", "autonomy", "freeze"],
    ),
    ("Offline analysis", &["analyze", "srm", "uplift", "bandit", "detect", "rca", "localize"]),
    (
        "Administration",
        &["doctor", "cluster", "token", "audit", "backup", "restore", "upgrade", "budget", "clock", "unit"],
    ),
];

/// Replaces the flat list of subcommands, which clap cannot divide under headings.
pub fn grouped(command: Command) -> Command {
    let header = *command.get_styles().get_header();
    let literal = *command.get_styles().get_literal();
    let others: Vec<&str> = command
        .get_subcommands()
        .filter(|child| !child.is_hide_set())
        .map(Command::get_name)
        .filter(|name| !GROUPS.iter().any(|(_, names)| names.contains(name)))
        .collect();
    let section = |heading: &str, names: &[&str]| {
        let mut lines = vec![format!("{header}{heading}:{header:#}")];
        for child in names.iter().filter_map(|name| command.find_subcommand(name)) {
            let about = child.get_about().unwrap_or_default();
            lines.push(format!("  {literal}{:<12}{literal:#} {about}", child.get_name()));
        }
        lines.join("\n")
    };
    let mut sections = vec!["{about}\n\n{usage-heading} {usage}".to_owned()];
    sections.extend(GROUPS.iter().map(|&(heading, names)| section(heading, names)));
    sections.push(section("Other", &others));
    sections.push(format!("{header}Global options:{header:#}\n{{options}}{{after-help}}"));
    command.help_template(sections.join("\n\n"))
}

#[cfg(test)]
mod tests {
    #[test]
    fn help_lists_every_command_once_and_the_global_options() {
        let help = crate::command().render_help().to_string();
        for child in crate::command().get_subcommands().filter(|child| !child.is_hide_set()) {
            let name = child.get_name();
            assert_eq!(help.matches(&format!("\n  {name} ")).count(), 1, "{name}: {help}");
        }
        assert!(help.contains("\nExperiments:\n  experiment ") && help.contains("--server"), "{help}");
    }
}
