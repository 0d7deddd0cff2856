//! Which rows belong to erased users: their own, and those of the devices that they were the first user of.

use bytes::Bytes;
use featureops_proto::log::HistoryErasure;

use crate::Result;
use crate::entries::SIGN_IN;
use crate::format::{File, Groups, Key, Row, Table, encode};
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
        let own = self.ids.get(&id)?.iter().filter(|(only, _)| only.is_empty() || only == environment);
        own.map(|(_, position)| *position).max()
    }

    /// Adds the devices that a file of links names. They must all be known before any file is rewritten.
    ///
    /// # Errors
    /// The file is damaged.
    pub fn follow_links(&mut self, asked: &Self, links: Bytes) -> Result<()> {
        let file = File::open(links)?;
        for group in file.groups.iter().filter(|group| group.key.tag == SIGN_IN) {
            for row in file.read(group, false)?.rows() {
                if let Some(until) =
                    asked.until(row.user, &group.key.environment).filter(|until| row.position < *until)
                {
                    self.ids.entry(row.other).or_default().push((group.key.environment.clone(), until));
                }
            }
        }
        Ok(())
    }

    fn holds(&self, table: Table, key: &Key, row: Row, json: &[u8]) -> bool {
        let is_erased = |id| self.until(id, &key.environment).is_some_and(|until| row.position < until);
        match table {
            Table::Events => is_erased(row.user) || crate::json::hashes(json).any(is_erased),
            // An account stays enrolled when its first user is erased.
            Table::Exposures => is_erased(row.other),
            Table::Links => is_erased(row.user) || is_erased(row.other),
        }
    }

    /// The file without the erased users. `None` if it has none of them.
    ///
    /// # Errors
    /// The file is damaged.
    pub fn rewrite(&self, table: Table, bytes: Bytes) -> Result<Option<Bytes>> {
        let (file, mut kept, mut changed) = (File::open(bytes)?, Groups::new(), false);
        for group in &file.groups {
            let columns = file.read(group, true)?;
            let own = kept.entry(group.key.clone()).or_default();
            for ((mut row, value), json) in columns.rows().zip(&columns.values).zip(&columns.json) {
                if self.holds(table, &group.key, row, json.data()) {
                    changed = true;
                    continue;
                }
                let mut json = json.clone();
                if table == Table::Exposures && self.holds(Table::Links, &group.key, row, &[]) {
                    (row.user, json, changed) = (row.other, crate::format::json_cell(Bytes::new()), true);
                }
                own.push(row, *value, json);
            }
        }
        kept.retain(|_, columns| !columns.values.is_empty());
        changed.then(|| encode(table, &kept).map(Bytes::from)).transpose()
    }
}
