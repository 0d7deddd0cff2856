//! Collects a parser's cells into batches and sends them to the [`crate::Table`].

use std::collections::BTreeMap;
use std::sync::mpsc::SyncSender;

use indicatif::ProgressBar;

use crate::batch::{BATCH_ROWS, Batch, Column, Kind, Metadata};
use crate::options::{Header, Options, same_name};
use crate::table::no_column;

const BATCH_BYTES: usize = 2 << 20;
/// Memory per cell, apart from its text.
const CELL_BYTES: usize = 12;
pub const MAX_COLUMNS: usize = 100_000;
const MAX_NOTES: usize = 20;
pub const NOT_A_LIST: &str = "is a table with several columns; choose one with --column NAME, or use \
    --whole-lines if each line is one value";

pub struct Sink {
    pub options: Options,
    pub metadata: Metadata,
    pub progress: ProgressBar,
    pub batch: Batch,
    sender: SyncSender<Batch>,
    bytes: usize,
    /// Every name seen so far, with its index if the column is read.
    indexes: BTreeMap<String, Option<usize>>,
    columns_read: usize,
    /// The sorted header of the first part. JSON has none.
    header: Option<Vec<String>>,
    /// Expected JSON fields that no row has had yet.
    awaited: Vec<usize>,
    partition: Vec<(usize, String)>,
}

impl Sink {
    pub fn new(options: Options, sender: SyncSender<Batch>) -> Self {
        Self {
            options,
            metadata: Metadata::default(),
            progress: ProgressBar::hidden(),
            batch: Batch::default(),
            sender,
            bytes: 0,
            indexes: BTreeMap::new(),
            columns_read: 0,
            header: None,
            awaited: Vec::new(),
            partition: Vec::new(),
        }
    }

    pub fn note(&mut self, note: String) {
        if self.metadata.notes.len() < MAX_NOTES && !self.metadata.notes.contains(&note) {
            self.metadata.notes.push(note);
        }
    }

    pub fn start_part(
        &mut self,
        name: String,
        partition: Vec<(String, String)>,
    ) -> Result<(), String> {
        self.flush()?;
        self.metadata.part = name;
        self.partition.clear();
        for (name, value) in partition {
            if let Some(index) = self.column(&name)? {
                self.partition.push((index, value));
            }
        }
        Ok(())
    }

    fn add_column(&mut self, name: &str) -> usize {
        self.metadata.names.push(name.to_owned());
        self.batch.columns.push(Column::default());
        self.metadata.names.len() - 1
    }

    /// The index of a column, which is added if it is new. `None` if the caller does not read it.
    pub fn column(&mut self, name: &str) -> Result<Option<usize>, String> {
        if let Some(index) = self.indexes.get(name) {
            return Ok(*index);
        }
        if self.indexes.len() >= MAX_COLUMNS {
            return Err(format!("has more than {MAX_COLUMNS} columns"));
        }
        if self.options.header != Header::Present && !self.indexes.is_empty() {
            return Err(NOT_A_LIST.to_owned());
        }
        let names = &self.metadata.names;
        let index = match self.awaited.iter().position(|index| {
            names
                .get(*index)
                .is_some_and(|column_name| same_name(column_name, name))
        }) {
            Some(position) => self.awaited.remove(position),
            None => self.add_column(name),
        };

        let expected = self.options.expected.iter().map(String::as_str);
        let mut wanted = expected.chain(self.options.first_of.iter().copied());
        let read =
            !self.options.only_expected || wanted.any(|wanted_name| same_name(wanted_name, name));

        self.columns_read += usize::from(read);
        self.indexes.insert(name.to_owned(), read.then_some(index));
        Ok(read.then_some(index))
    }

    /// Registers a part's header. Returns (position in the part, column index) of the columns to read.
    pub fn header(&mut self, names: &[String]) -> Result<Vec<(usize, usize)>, String> {
        let mut sorted = names.to_vec();
        sorted.sort();
        let is_first = self.header.is_none();
        let first = self.header.get_or_insert_with(|| sorted.clone());
        let mut all = first.iter().chain(&sorted);
        if let Some(name) = all
            .find(|name| first.binary_search(name).is_err() || sorted.binary_search(name).is_err())
        {
            return Err(format!(
                "column '{name}' is not in every part; all files in a folder must have the same columns"
            ));
        }

        // The names so far are those of the folder's partitions, and of earlier parts.
        let candidates = self.options.first_of;
        let found = candidates.iter().find(|candidate| {
            let mut present = names.iter().chain(&self.metadata.names);
            present.any(|name| same_name(name, candidate))
        });
        self.options.first_of = found.map(std::slice::from_ref).unwrap_or_default();

        let mut selected = BTreeMap::new();
        for (position, name) in names.iter().enumerate() {
            if let Some(index) = self.column(name)?
                && let Some(earlier) = selected.insert(index, position)
                && is_first
            {
                // Listed twice, so that `Table::column` reports the duplicate.
                let repeated = self.add_column(name);
                if self.options.repeated_names {
                    self.columns_read += 1;
                    selected.extend([(index, earlier), (repeated, position)]);
                }
            }
        }

        self.partition
            .retain(|(index, _)| !selected.contains_key(index));
        Ok(selected
            .into_iter()
            .map(|(index, position)| (position, index))
            .collect())
    }

    #[inline]
    pub fn cell(&mut self, index: usize, kind: Kind, text: &str) {
        if let Some(column) = self.batch.columns.get_mut(index) {
            column.pad(self.batch.lines.len());
            column.push(kind, text);
            self.bytes += text.len();
        }
    }

    /// Ends the batch before a row with so many fields, if padding its earlier rows to that width would overfill it.
    pub fn make_room(&mut self, fields: usize) -> Result<(), String> {
        let padding = CELL_BYTES * fields * self.batch.lines.len();
        if padding > BATCH_BYTES && !self.options.only_expected {
            self.flush()
        } else {
            Ok(())
        }
    }

    /// Marks the current row as malformed.
    pub fn reject(&mut self, reason: String) {
        self.batch.malformed.insert(self.batch.lines.len(), reason);
    }

    #[inline]
    pub fn end_row(&mut self, line: u64) -> Result<(), String> {
        self.batch.lines.push(line);
        self.bytes += CELL_BYTES * self.columns_read;
        if self.batch.lines.len() >= BATCH_ROWS || self.bytes >= BATCH_BYTES {
            self.flush()
        } else {
            Ok(())
        }
    }

    pub fn flush(&mut self) -> Result<(), String> {
        if self.batch.lines.is_empty() {
            return Ok(());
        }
        if self.header.is_none() && self.options.only_expected {
            for name in self.options.expected.clone() {
                if !self
                    .metadata
                    .names
                    .iter()
                    .any(|column_name| same_name(column_name, &name))
                {
                    let index = self.add_column(&name);
                    self.awaited.push(index);
                }
            }
        }
        self.send()
    }

    fn send(&mut self) -> Result<(), String> {
        let mut batch = std::mem::take(&mut self.batch);
        for (index, value) in &self.partition {
            if let Some(column) = batch
                .columns
                .get_mut(*index)
                .filter(|column| column.entry_count() == 0)
            {
                column.push(Kind::Untyped, value);
                column.codes = vec![0; batch.lines.len()];
            }
        }

        batch.metadata = self.metadata.clone();
        batch.metadata.is_sparse = self.header.is_none();
        self.batch
            .columns
            .resize_with(batch.columns.len(), Column::default);
        self.bytes = 0;
        self.sender
            .send(batch)
            .map_err(|_| "the table was closed".to_owned())
    }

    pub fn finish(mut self) -> Result<(), String> {
        if let Some(name) = self
            .awaited
            .first()
            .and_then(|index| self.metadata.names.get(*index))
        {
            return Err(no_column(
                name,
                &self.indexes.into_keys().collect::<Vec<_>>(),
            ));
        }
        if self.metadata.names.is_empty() {
            return Err(self.batch.malformed.pop_first().map_or_else(
                || "is empty".to_owned(),
                |(_, reason)| format!("the first row {reason}"),
            ));
        }
        self.send()
    }
}
