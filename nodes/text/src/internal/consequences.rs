//! How a write's consequences travel, and the lines that show them. The node has worded each one.

use featureops_proto::v1::Consequences;

/// The response metadata with an encoded [`Consequences`].
pub const METADATA: &str = "featureops-consequences-bin";
/// The response header that has them as JSON, in the JSON API.
pub const JSON_HEADER: &str = "featureops-consequences";
/// The request metadata that says for which consequences a node refuses a write.
pub const CONFIRM: &str = "featureops-confirm";
/// The values of [`CONFIRM`]: for none, for the destructive ones, and for all.
pub const CONFIRM_YES: &str = "yes";
pub const CONFIRM_DESTRUCTIVE: &str = "destructive";
pub const CONFIRM_ANY: &str = "any";
/// The reason of that refusal.
pub const UNCONFIRMED: &str = "UNCONFIRMED";

/// One line for each finding, and one for what is missing. No line names a command.
#[must_use]
pub fn warnings(consequences: &Consequences) -> Vec<String> {
    let findings = consequences.findings.iter();
    let mut lines: Vec<String> = findings.map(|finding| finding.text.clone()).collect();

    match consequences.left_out {
        0 => {}
        1 => lines.push("1 more consequence is not shown.".to_owned()),
        more => lines.push(format!("{more} more consequences are not shown.")),
    }
    if consequences.unknown {
        lines.push(
            "The change took effect, but this node no longer knows whether it disturbed anything. Check the inbox."
                .to_owned(),
        );
    }
    lines
}

/// The [`warnings`] for the command line, each with its hint.
#[must_use]
pub fn hinted_warnings(consequences: &Consequences) -> Vec<String> {
    let mut lines = warnings(consequences);
    for (line, finding) in lines.iter_mut().zip(&consequences.findings) {
        *line = super::hints::join(line, &finding.hint);
    }
    if let Some(last) = lines.last_mut().filter(|_| consequences.unknown) {
        last.push_str(" See `featureops status`.");
    }
    lines
}

/// Ends a statement about an unknown name, with the nearest known one if there is any.
#[must_use]
pub fn with_nearest(statement: &str, nearest: Option<&str>) -> String {
    match nearest {
        Some(near) => format!("{statement}; did you mean '{}'?", near.escape_debug()),
        None => format!("{statement}."),
    }
}

/// A node says this of a write, and the command line of a read.
#[must_use]
pub fn unknown_environment(id: &str, nearest: Option<&str>) -> String {
    with_nearest(&format!("There is no environment '{id}' yet"), nearest)
}
