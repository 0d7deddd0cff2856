//! `audit tail`: follows the audit log through restarts and restores.
//!
//! A restore takes the log back to the backup, and then uses the later numbers again. So the cursor remembers which restore
//! its record came after. When a newer one appears, the tail continues from that restore's own record.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use featureops_proto::internal::audit::AuditAction;
use featureops_proto::v1::{self, AuditRecord};
use featureops_terminal::client::Client;
use featureops_terminal::failure::{Exit, Failure};
use featureops_terminal::page::{Page, Tone};
use featureops_terminal::session::{Session, progress};
use featureops_text::span::moment_text;
use serde::{Deserialize, Serialize};

use super::{caller_text, records_from, told};
use crate::listing::{MAX_LISTED, read_pages};
use crate::replace_file::replace_file;

const RETRY_DELAY: Duration = Duration::from_secs(1);

#[derive(Debug, Args)]
pub struct TailArgs {
    /// Record number to start from [default: new records only].
    #[arg(long)]
    from: Option<u64>,
    /// Keep the position in this file. Once it exists, the next run continues from there, and ignores --from.
    #[arg(long, value_name = "FILE")]
    cursor: Option<PathBuf>,
    /// Accepted for familiarity; this command always follows.
    #[arg(long)]
    follow: bool,
}

/// The last record that was shown.
#[derive(Serialize, Deserialize)]
struct Cursor {
    number: u64,
    hash: String,
    /// The id of the cluster that the latest restore before it made. Empty: there was none.
    restored_as: String,
}

impl Cursor {
    /// `restores` are the records of all restores, newest first.
    fn at(record: &AuditRecord, restores: &[AuditRecord]) -> Self {
        let restore = restores
            .iter()
            .find(|restore| restore.number <= record.number);
        Self {
            number: record.number,
            hash: hex::encode(&record.hash),
            restored_as: restore
                .map(|restore| restore.resource.clone())
                .unwrap_or_default(),
        }
    }

    fn read(file: &Path) -> Result<Option<Self>, Failure> {
        let fault = |cause: String| {
            Failure::usage(format!(
                "{} is no cursor of audit tail: {cause}",
                file.display()
            ))
        };
        match std::fs::read(file) {
            Ok(bytes) => serde_json::from_slice(&bytes).map_err(|error| fault(error.to_string())),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(fault(error.to_string())),
        }
    }
}

struct Tail {
    session: Session,
    args: TailArgs,
    cursor: Option<Cursor>,
    has_connected: bool,
    is_reconnecting: bool,
}

pub async fn run(session: &Session, args: TailArgs) -> Result<(), Failure> {
    let mut tail = Tail {
        session: session.clone(),
        cursor: args
            .cursor
            .as_deref()
            .map(Cursor::read)
            .transpose()?
            .flatten(),
        args,
        has_connected: false,
        is_reconnecting: false,
    };

    tokio::select! {
        _ = tokio::signal::ctrl_c() => Ok(()),
        failed = tail.follow() => failed,
    }
}

impl Tail {
    async fn follow(&mut self) -> Result<(), Failure> {
        loop {
            match self.follow_one_node().await {
                Err(failure) if !self.has_connected || !is_passing(&failure) => {
                    return Err(failure);
                }
                _ if self.is_reconnecting => {}
                _ => progress(
                    "warning: the connection ended; reconnecting, and no record will be skipped",
                ),
            }

            self.is_reconnecting = true;
            tokio::time::sleep(RETRY_DELAY).await;
            // A new client chooses among the servers again.
            self.session.client = Client::new(&self.session.settings)?;
        }
    }

    async fn follow_one_node(&mut self) -> Result<(), Failure> {
        let newest = read_pages(&self.session, 1, 1, v1::ListAuditRequest::default()).await?;
        let newest = newest.records.into_iter().next().unwrap_or_default();
        let restores = self.restores().await?;
        if self.cursor.is_none() && self.args.from.is_none() {
            self.advance(Cursor::at(&newest, &restores))?;
        }

        let (mut next, mut is_linked) = self.start(newest.number, &restores)?;
        let mut records = records_from(&self.session, next).await?;
        self.has_connected = true;
        if std::mem::take(&mut self.is_reconnecting) {
            progress(&format!("continuing from record {next}"));
        }

        // Whatever broke the stream, the next attempt shows whether it lasts.
        while let Ok(Some(record)) = records.message().await {
            let follows = |cursor: &Cursor| cursor.hash == hex::encode(&record.previous_hash);
            if record.number > next {
                progress(&format!(
                    "warning: records {next} to {} are missing, because the cluster no longer keeps them",
                    record.number - 1
                ));
            } else if is_linked && !self.cursor.as_ref().is_some_and(follows) {
                let message = format!(
                    "record {next} does not follow the last one that was read, so this is another cluster's log"
                );
                return Err(Failure::new(Exit::Conflict, message)
                    .note("check --server, or start anew with another --cursor file"));
            }

            self.session
                .show_next(&record, |page| describe(page, &record))?;
            self.advance(Cursor::at(&record, &restores))?;
            next = record.number + 1;
            is_linked = true;
        }

        Ok(())
    }

    /// Newest first.
    async fn restores(&self) -> Result<Vec<AuditRecord>, Failure> {
        let filters = v1::ListAuditRequest {
            principal: "restore".to_owned(),
            ..Default::default()
        };

        let mut records = read_pages(&self.session, MAX_LISTED, 500, filters)
            .await?
            .records;
        records.retain(|record| {
            AuditAction::ClusterRestore.is_in(record) && record.refused.is_empty()
        });
        Ok(records)
    }

    /// The number of the first record to show, and whether that must follow the cursor's.
    fn start(&self, newest: u64, restores: &[AuditRecord]) -> Result<(u64, bool), Failure> {
        let Some(cursor) = &self.cursor else {
            let from = self.args.from.unwrap_or(1).max(1);
            let restore = restores
                .first()
                .filter(|restore| restore.number < from && from <= newest + 1);
            if let Some(AuditRecord { number, .. }) = restore {
                progress(&format!(
                    "note: the cluster was restored at record {number}; if you took the number {from} from before that, start \
                     from {number}. With --cursor, this command knows by itself"
                ));
            }
            return Ok((from, false));
        };

        let unseen = restores
            .iter()
            .take_while(|restore| restore.resource != cursor.restored_as);
        match unseen.last() {
            Some(AuditRecord { number, .. }) if *number <= cursor.number => {
                progress(&format!(
                    "warning: the cluster was restored from a backup, which undid records {number} to {}; their numbers \
                     are used again from here on",
                    cursor.number
                ));
                Ok((*number, false))
            }
            _ if newest < cursor.number => {
                let message = format!(
                    "this node's audit log ends with record {newest}, but record {} was already read",
                    cursor.number
                );
                Err(Failure::new(Exit::Unavailable, message)
                    .note("the node is behind, or belongs to another cluster"))
            }
            _ => Ok((cursor.number + 1, true)),
        }
    }

    fn advance(&mut self, cursor: Cursor) -> Result<(), Failure> {
        if let Some(file) = &self.args.cursor {
            replace_file(file, &format!("{}\n", serde_json::json!(cursor)))?;
        }
        self.cursor = Some(cursor);
        Ok(())
    }
}

/// Whether another attempt may succeed.
fn is_passing(failure: &Failure) -> bool {
    matches!(failure.exit, Exit::Unavailable | Exit::Unknown)
}

/// One line. A stream has no columns to align, because the next record's widths are not known.
fn describe(page: &mut Page, record: &AuditRecord) {
    let refusal =
        (!record.refused.is_empty()).then(|| format!("refused: {}", record.refused.to_lowercase()));
    let tone = if refusal.is_some() {
        Tone::Warn
    } else {
        Tone::Plain
    };
    let mut parts = vec![
        format!("{:>6}", record.number),
        moment_text(record.time.as_ref()),
        caller_text(record),
        record.action.clone(),
        record.resource.clone(),
    ];

    parts.extend(Some(told(record)).filter(|detail| !detail.is_empty()));
    parts.extend(refusal);
    page.line(tone, parts.join("  "));
}
