//! Which rows belong to erased users: their own, and those of the devices and earlier ids that they were the first user of.

use bytes::Bytes;
use featureops_proto::log::HistoryErasure;

use crate::Result;
use crate::entries::{LOADED_SIGN_IN, SIGN_IN};
use crate::format::{Columns, File, Groups, Key, Read, Row, Table, encode, json_cell};
use crate::ids::IdMap;

#[derive(Debug, Clone, Default)]
pub struct Erased {
    /// By id: the environment, or empty for all, and the log position up to which rows go.
    ids: IdMap<Vec<(String, i64)>>,
}

impl Erased {
    #[must_use]
    pub fn new(erasures: &[HistoryErasure]) -> Self {
        let mut ids = IdMap::<Vec<_>>::default();
        for erasure in erasures {
            ids.entry(erasure.user_hash.cast_signed())
                .or_default()
                .push((erasure.environment.clone(), erasure.position as i64));
        }
        Self { ids }
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.ids.is_empty()
    }

    fn until(&self, id: i64, environment: &str) -> Option<i64> {
        let erasures = self
            .ids
            .get(&id)?
            .iter()
            .filter(|(only, _)| only.is_empty() || only == environment);
        erasures.map(|(_, position)| *position).max()
    }

    /// Adds the devices and earlier ids that a file of links names, and returns whether there were new ones.
    /// A chain can span files, so repeat all files until none adds an id, before any file is rewritten.
    ///
    /// # Errors
    /// The file is damaged.
    pub fn follow_chains(&mut self, links: Bytes) -> Result<bool> {
        // An empty file stands for a lost one.
        if links.is_empty() {
            return Ok(false);
        }
        let file = File::open(links)?;
        let mut has_added = false;
        while self.add_linked(None, &file)? {
            has_added = true;
        }
        Ok(has_added)
    }

    /// Adds the ids that are linked to those in `asked`, or else to its own. Returns whether there were new ones.
    fn add_linked(&mut self, asked: Option<&Self>, file: &File) -> Result<bool> {
        let mut is_growing = false;
        file.each(
            &|key| {
                [SIGN_IN, LOADED_SIGN_IN]
                    .contains(&key.tag.as_str())
                    .then_some(Read::Numbers)
            },
            &mut |key, columns| {
                for row in columns.rows() {
                    let until = asked.unwrap_or(self).until(row.user, &key.environment);
                    if let Some(until) = until.filter(|until| row.position < *until) {
                        is_growing |= self.add(row.unit(), &key.environment, until);
                    }
                }
            },
        )?;
        Ok(is_growing)
    }

    fn add(&mut self, id: i64, environment: &str, until: i64) -> bool {
        let is_new = self
            .until(id, environment)
            .is_none_or(|known| known < until);
        if is_new {
            self.ids
                .entry(id)
                .or_default()
                .push((environment.to_owned(), until));
        }
        is_new
    }

    /// Each id with its environment, or empty for all, and the position of its erasure.
    pub fn ids(&self) -> impl Iterator<Item = (u64, &str, u64)> {
        self.ids.iter().flat_map(|(id, erasures)| {
            erasures
                .iter()
                .map(|(only, until)| (id.cast_unsigned(), only.as_str(), until.cast_unsigned()))
        })
    }

    fn holds(&self, table: Table, key: &Key, row: Row, json: &[u8]) -> bool {
        let is_erased = |id| {
            self.until(id, &key.environment)
                .is_some_and(|until| row.position < until)
        };
        match table {
            Table::Events => is_erased(row.user) || crate::json::hashes(json).any(is_erased),
            // An account stays enrolled when its first user is erased.
            Table::Exposures => is_erased(row.unit()),
            Table::Links => is_erased(row.user) || is_erased(row.unit()),
        }
    }

    /// Rows, which must have their JSON, without the erased users. `None` if they have none of them.
    pub(crate) fn filter(&self, table: Table, key: &Key, columns: &Columns) -> Option<Columns> {
        let mut kept = Columns::default();
        let mut changed = false;
        kept.start = columns.start;
        for ((mut row, value), json) in columns.rows().zip(&columns.values).zip(&columns.json) {
            if self.holds(table, key, row, json.data()) {
                changed = true;
                continue;
            }
            let mut json = json.clone();
            if table == Table::Exposures && self.holds(Table::Links, key, row, &[]) {
                row.user = row.unit();
                json = json_cell(Bytes::new());
                changed = true;
            }
            kept.push(row, *value, json);
        }
        changed.then_some(kept)
    }

    /// The file without the erased users. `None` if it has none of them.
    ///
    /// # Errors
    /// The file is damaged.
    pub fn rewrite(&self, table: Table, bytes: Bytes) -> Result<Option<Bytes>> {
        let mut kept = Groups::new();
        let mut changed = false;
        File::open(bytes)?.each(&|_| Some(Read::WithJson), &mut |key, columns| {
            let left = self.filter(table, key, columns);
            changed |= left.is_some();
            kept.entry(key.clone())
                .or_default()
                .append(left.as_ref().unwrap_or(columns));
        })?;
        kept.retain(|_, columns| !columns.values.is_empty());
        changed
            .then(|| encode(table, &kept).map(Bytes::from))
            .transpose()
    }
}
