//! The server's side of generic storage (`featureops_state::store`): reads for RPC handlers, and a node's own writes.
//!
//! A caller's write goes through [`Core::write`](crate::Core::write) like any other command.

mod aggregates;
mod losses;

pub use aggregates::AggregateWriter;
use featureops_proto::log::{Done, entry, reply};
use featureops_state::store::{Resource, Stored, blob_digest, parse_record_name, put_blob};
pub use losses::LossWriter;
use tonic::Status;

use crate::access::caller;
use crate::page::Page;
use crate::refusal;
use crate::replication::replica::Replica;

/// Answers a `Get` RPC.
///
/// # Errors
/// The name is malformed, or there is no such record.
pub fn get<R: Resource>(replica: &Replica, name: &str) -> Result<Stored<R>, Status> {
    let (environment, id) =
        parse_record_name::<R>(name).map_err(|error| refusal::refused(&error))?;
    replica
        .read(|state| state.stored(environment, id))
        .ok_or_else(|| refusal::not_found("name", name))
}

/// Answers a `List` RPC with one page of the records that pass `keep`, and the next page's token.
///
/// # Errors
/// The page size or token is invalid.
pub fn list<R: Resource>(
    replica: &Replica,
    environment: &str,
    page_size: i32,
    page_token: &str,
    keep: impl Fn(&R) -> bool,
) -> Result<(Vec<R>, String), Status> {
    let page = Page::of(page_size, page_token, &[R::COLLECTION, environment])?;

    // The state is locked for one record at a time, so a selective filter does not delay writes.
    let next = |after: &str| replica.read(|state| state.stored_in::<R>(environment, after).next());
    let records = std::iter::successors(next(&page.after), |last| next(&last.id));
    let (records, token) = page.cut_by(
        records.filter(|record| keep(&record.value)),
        |record| record.id.clone(),
        |record| record.value.encoded_len(),
    );

    Ok((
        records.into_iter().map(|record| record.value).collect(),
        token,
    ))
}

/// Proposes a command as `system:{task}` from any node, and waits until it is applied here.
///
/// # Errors
/// The command was rejected, or its outcome is unknown.
pub async fn propose(
    replica: &Replica,
    task: &str,
    command: entry::Command,
) -> Result<Done, Status> {
    let entry = caller::entry(caller::system(task), command);
    match replica.propose(&entry).await?.1.result {
        Some(reply::Result::Done(done)) => Ok(done),
        Some(reply::Result::Refusal(error)) => Err(refusal::refused(&error)),
        Some(reply::Result::Ingested(_)) | None => {
            Err(Status::internal("the command has no result"))
        }
    }
}

/// Uploads a blob and returns its digest. Safe to repeat. Store a record that refers to it within ten minutes.
///
/// # Errors
/// As for [`propose`].
pub async fn upload(replica: &Replica, task: &str, bytes: &[u8]) -> Result<String, Status> {
    for chunk in put_blob(bytes) {
        propose(replica, task, chunk).await?;
    }
    Ok(blob_digest(bytes))
}
