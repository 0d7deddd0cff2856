//! Shows what a node says that a write disturbs, and asks a person at a terminal before a destructive one.

use std::collections::BTreeSet;
use std::sync::Arc;

use featureops_proto::v1::Consequences;
use featureops_text::internal::consequences::{METADATA, hinted_warnings, warnings};
use parking_lot::Mutex;
use prost::Message as _;
use tonic::metadata::MetadataMap;

use crate::failure::Failure;
use crate::session::progress;
use crate::surroundings::is_terminal;

/// What a command has told and asked its user, so that a command of several writes repeats neither.
#[derive(Debug, Clone, Default)]
pub struct Warnings {
    printed: Arc<Mutex<BTreeSet<String>>>,
    /// The code and subject of each finding that the person has accepted.
    accepted: Arc<Mutex<BTreeSet<(i32, String)>>>,
}

impl Warnings {
    /// Prints a warning on standard error, unless it has been printed.
    pub fn print(&self, warning: &str) {
        if self.printed.lock().insert(warning.to_owned()) {
            progress(&format!("warning: {warning}"));
        }
    }

    pub fn print_all(&self, consequences: &Consequences) {
        for warning in hinted_warnings(consequences) {
            self.print(&warning);
        }
        // A review has the same sentences without their hints.
        self.printed.lock().extend(warnings(consequences));
    }

    /// Prints why a node has held a write back, and fails unless a person wants it all the same.
    pub(crate) fn confirm(&self, consequences: &Consequences) -> Result<(), Failure> {
        self.print_all(consequences);

        let findings = consequences.findings.iter();
        let asked: BTreeSet<(i32, String)> = findings
            .map(|finding| (finding.code, finding.subject.clone()))
            .collect();
        let was_accepted = !asked.is_empty() && asked.is_subset(&self.accepted.lock());
        if !was_accepted {
            ask("Go ahead?")?;
        }
        self.accepted.lock().extend(asked);
        Ok(())
    }

    /// Takes the printed ones out of a page's warnings, if both streams go to one screen.
    pub fn remove_printed(&self, warnings: &mut Vec<String>) {
        if is_terminal(&std::io::stdout()) && is_terminal(&std::io::stderr()) {
            let printed = self.printed.lock();
            warnings.retain(|warning| !printed.contains(warning));
        }
    }
}

/// The consequences in the metadata of a response or of a refusal.
pub(crate) fn of(metadata: &MetadataMap) -> Option<Consequences> {
    let bytes = metadata.get_bin(METADATA)?.to_bytes().ok();
    let decoded = bytes.and_then(|bytes| Consequences::decode(bytes).ok());
    Some(decoded.unwrap_or_else(|| Consequences {
        left_out: 1,
        ..Consequences::default()
    }))
}

/// Whether a person is there to answer a question.
#[must_use]
pub fn has_person() -> bool {
    is_terminal(&std::io::stdin()) && is_terminal(&std::io::stderr())
}

/// Fails unless a person is there and agrees.
pub(crate) fn ask(question: &str) -> Result<(), Failure> {
    let refused = Failure::refused("this change was not confirmed, so it was not made");
    if !has_person() {
        return Err(refused.note("if you mean it, add --yes"));
    }
    if agrees(question) {
        Ok(())
    } else {
        Err(refused)
    }
}

/// Asks a question on the terminal. Anything but a yes is a no.
#[must_use]
pub fn agrees(question: &str) -> bool {
    progress(&format!("{question} [y/N]"));
    let mut reply = String::new();
    std::io::stdin().read_line(&mut reply).is_ok()
        && matches!(reply.trim().to_lowercase().as_str(), "y" | "yes")
}
