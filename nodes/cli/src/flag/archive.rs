//! The question before `flag archive`, about the flag's callers.

use featureops_proto::v1;
use featureops_terminal::failure::Failure;
use featureops_terminal::session::{Session, progress};
use featureops_text::format::plural;

/// Shows how a flag is still used. A person at a terminal must then confirm; a script goes on.
pub async fn confirm(session: &Session, key: &str, is_confirmed: bool) -> Result<(), Failure> {
    let name = session.name(featureops_proto::Collection::Flags, key)?;

    // The archive itself reports a missing flag or right.
    let usage = session
        .read(v1::GetFlagUsageRequest { name, days: 7 })
        .await
        .unwrap_or_default();

    let references = crate::stale::references(session, key).await;
    let uses = [
        (usage.evaluations, "evaluation", "in the last 7 days"),
        (references, "reference", "in scanned code"),
    ];

    let uses = uses
        .iter()
        .filter(|(count, ..)| *count > 0)
        .map(|(count, what, place)| format!("{} {place}", plural(*count, what)));

    let uses = uses.collect::<Vec<_>>().join(" and ");
    if uses.is_empty() {
        return Ok(());
    }
    progress(&format!(
        "warning: {key} has {uses}; once it is archived, callers get the default in their code"
    ));
    if is_confirmed || crate::ask::agrees_or_is_absent("Archive it?") {
        return Ok(());
    }
    Err(Failure::refused(
        "the archive was not confirmed; nothing was changed",
    ))
}
