//! Removes erased users from the exported files.
//!
//! One pass over the files serves all erasures that were pending when it began. The exporter runs it in short turns between
//! its batches, so a long or failing pass does not hold up the export, and no file has two writers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use featureops_actors::supervisor;
use featureops_automation::history::erased_with_links;
use featureops_connectors::Result;
use featureops_connectors::warehouse::Destination;
use featureops_connectors::warehouse::internal::{Erased, names_in, without_events};
use tokio::time::Instant;

use super::checkpoint::{Checkpoint, note_error};
use crate::host::Host;

/// The tables that name users.
const TABLES: [&str; 4] = ["accounts", "exposures", "outcomes", "sign_ins"];
const TURN: Duration = Duration::from_millis(100);
const MIN_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// A pass reads every file, so it is followed by a pause this many times as long.
const PAUSE_FACTOR: u32 = 4;

#[derive(Default)]
pub struct Eraser {
    pass: Option<Pass>,
    paused_until: Option<Instant>,
}

enum Step {
    Table(&'static str),
    Day(String),
    File(String),
    /// A temporary file of an interrupted write.
    Leftover(String),
}

struct Pass {
    erased: Arc<Erased>,
    position: u64,
    began: Instant,
    /// A stack, so it holds one day's files at a time.
    steps: Vec<Step>,
    /// The first one. The pass goes on, to clean all other files.
    error: Option<String>,
}

impl Eraser {
    pub fn is_busy(&self) -> bool {
        self.pass.is_some()
    }

    /// Takes one turn. Fails only if the checkpoint cannot be saved.
    pub async fn advance(
        &mut self,
        host: &Host,
        destination: &Destination,
        checkpoint: &mut Checkpoint,
    ) -> Result<()> {
        if self
            .paused_until
            .is_some_and(|until| Instant::now() < until)
        {
            return Ok(());
        }

        if self.pass.is_none() {
            self.pass = Pass::begin(host, checkpoint.value.delivered).await;
        }
        let Some(mut pass) = self.pass.take() else {
            return Ok(());
        };
        let turn = Instant::now();
        while let Some(step) = pass.steps.pop() {
            if let Err(error) = pass.take(step, destination).await {
                pass.error.get_or_insert(error);
            }
            if turn.elapsed() > TURN {
                self.pass = Some(pass);
                return Ok(());
            }
        }

        // An empty mount point has no rows to erase.
        if let Err(error) = super::export_volume::verify(host, destination).await {
            pass.error.get_or_insert(error);
        }

        let least = if pass.error.is_some() {
            MIN_RETRY_INTERVAL
        } else {
            Duration::ZERO
        };

        self.paused_until = Some(Instant::now() + least.max(pass.began.elapsed() * PAUSE_FACTOR));
        checkpoint
            .save(|value, status| match pass.error {
                Some(error) => {
                    note_error(host, status, &format!("an erasure cannot finish: {error}"));
                    value.erasure_failure_time = status.last_error_time;
                }
                None => {
                    value.erased_position = pass.position;
                    if value.erasure_failure_time.take() == status.last_error_time {
                        status.last_error = String::new();
                        status.last_error_time = None;
                    }
                }
            })
            .await
    }
}

impl Pass {
    /// With the erasures whose earlier events are all in files.
    async fn begin(host: &Host, delivered: u64) -> Option<Self> {
        let began = Instant::now();
        let mut erased = Erased::default();
        let mut times = BTreeMap::new();
        host.replica.read(|state| {
            let pending = state.export_erasures().unwrap_or_default();
            for due in pending
                .iter()
                .take_while(|erasure| erasure.sequence <= delivered)
            {
                due.user_hashes
                    .iter()
                    .for_each(|id| erased.add(*id, &due.environment, due.position, due.time_ms));
                times.insert(due.position, due.time_ms);
            }
        });

        let position = *times.last_key_value()?.0;

        // The ledgers know only the devices that enrolled. The history knows all.
        let replica = host.replica.clone();
        let files = host.history.files.get().cloned();
        let find = move || {
            files
                .map(|files| erased_with_links(&replica.copy(), files, position))
                .transpose()
        };

        let (linked, error) = match supervisor::idle(super::compute(find)).await {
            Ok(found) => found.map_or((None, None), |(linked, gap)| (Some(linked), gap)),
            Err(error) => (None, Some(error)),
        };

        for (id, environment, position) in linked
            .iter()
            .flat_map(featureops_history::erase::Erased::ids)
        {
            erased.add(
                id,
                environment,
                position,
                times.get(&position).copied().unwrap_or(0),
            );
        }

        Some(Self {
            erased: Arc::new(erased),
            position,
            began,
            steps: TABLES.map(Step::Table).into(),
            error,
        })
    }

    async fn take(&mut self, step: Step, destination: &Destination) -> Result<()> {
        match step {
            Step::Table(table) => {
                let days = names_in(destination, table)
                    .await?
                    .into_iter()
                    .filter(|name| name.starts_with("date="));

                self.steps
                    .extend(days.map(|day| Step::Day(format!("{table}/{day}"))));
            }
            Step::Day(day) => {
                for name in names_in(destination, &day).await? {
                    if name.ends_with(".parquet") {
                        self.steps.push(Step::File(format!("{day}/{name}")));
                    } else if name.contains(".parquet#") {
                        self.steps.push(Step::Leftover(format!("{day}/{name}")));
                    }
                }
            }
            Step::Leftover(path) => destination.delete(&path).await?,
            Step::File(path) => match path.strip_prefix("accounts/") {
                Some(file) => self.erase_by_accounts(file, destination).await?,
                None => self.erase_rows(&path, destination).await?,
            },
        }

        Ok(())
    }

    async fn erase_rows(&self, path: &str, destination: &Destination) -> Result<()> {
        // A retention rule may have deleted it.
        let Some(bytes) = destination.get(path).await? else {
            return Ok(());
        };
        let erased = Arc::clone(&self.erased);
        let left = super::compute(move || erased.rewrite(bytes)).await;
        if let Some(left) = left.map_err(|cause| damaged(path, &cause))? {
            destination.put(path, left).await?;
        }
        Ok(())
    }

    /// An account's outcomes go with it, as in the history. They are in the file of the same name.
    async fn erase_by_accounts(&self, file: &str, destination: &Destination) -> Result<()> {
        let accounts = format!("accounts/{file}");
        let Some(bytes) = destination.get(&accounts).await? else {
            return Ok(());
        };
        let erased = Arc::clone(&self.erased);
        let found = super::compute(move || erased.events_in(bytes)).await;
        let events = Arc::new(found.map_err(|cause| damaged(&accounts, &cause))?);
        if events.is_empty() {
            return Ok(());
        }

        // Only `accounts` tells which outcomes are meant, so it changes last.
        for path in [format!("outcomes/{file}"), accounts] {
            let Some(bytes) = destination.get(&path).await? else {
                continue;
            };
            let events = Arc::clone(&events);
            let left = super::compute(move || without_events(bytes, &events)).await;
            if let Some(left) = left.map_err(|cause| damaged(&path, &cause))? {
                destination.put(&path, left).await?;
            }
        }
        Ok(())
    }
}

fn damaged(path: &str, cause: &str) -> String {
    format!("{path} {cause}; delete it, or move it out of the export")
}
