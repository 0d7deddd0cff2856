//! Runs a request's handler up to its write, to get the command that it would propose.
//!
//! A change request stores these commands, so its operations are checked and compiled by the same code as direct requests.

use std::cell::RefCell;

use featureops_proto::log::Entry;
use tonic::Status;

tokio::task_local! {
    static CAPTURED: RefCell<Option<Entry>>;
    static WARNINGS: RefCell<Vec<String>>;
}

/// # Errors
/// The handler's, if it fails before its write.
pub async fn capture(handler: impl Future<Output = Result<(), Status>>) -> Result<Entry, Status> {
    let run = async {
        let result = handler.await;
        match CAPTURED.with(RefCell::take) {
            Some(entry) => Ok(entry),
            None => result.and(Err(Status::internal("the operation proposed no change"))),
        }
    };
    CAPTURED.scope(RefCell::default(), run).await
}

/// Ends the handler if its write is being captured.
pub(crate) fn divert(entry: &Entry) -> Result<(), Status> {
    let kept = || Entry {
        command: entry.command.clone(),
        compiled_against: entry.compiled_against.clone(),
        title: entry.title.clone(),
        ..Entry::default()
    };
    CAPTURED
        .try_with(|slot| slot.replace(Some(kept())))
        .map_or(Ok(()), |_| Err(Status::cancelled("captured")))
}

/// As [`capture`], with the warnings that the handler would have answered with.
pub async fn capture_with_warnings(
    handler: impl Future<Output = Result<(), Status>>,
) -> Result<(Entry, Vec<String>), Status> {
    WARNINGS
        .scope(RefCell::default(), async {
            Ok((capture(handler).await?, WARNINGS.with(RefCell::take)))
        })
        .await
}

/// Passes a handler's warnings to the change request that captures its write, if any.
pub fn warn(warnings: impl IntoIterator<Item = String>) {
    let _ = WARNINGS.try_with(|all| all.borrow_mut().extend(warnings));
}
