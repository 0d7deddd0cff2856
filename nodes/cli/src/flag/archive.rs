//! What `flag archive` says of a flag's callers in scanned code. The node knows those that evaluate it.

use featureops_terminal::session::{Session, progress};
use featureops_text::format::plural;

/// The last scan may be older than the code's removal, so its references refuse nothing.
pub async fn warn_of_references(session: &Session, key: &str) {
    let references = crate::stale::references(session, key).await;
    if references > 0 {
        progress(&format!(
            "warning: {key} has {} in scanned code; once it is archived, callers get the default in their code",
            plural(references, "reference")
        ));
    }
}
