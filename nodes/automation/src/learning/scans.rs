//! Uploaded code scans: what is stored of one, and what all of an environment's say together.

use std::collections::BTreeMap;

use featureops_core::refusal::clip;
use featureops_core::replication::replica::Replica;
use featureops_core::usage::day_of;
use featureops_learning::stale::{CodeReferences, Scan};
use featureops_proto::internal::units::DAY_MS;
use featureops_proto::timestamp;
use featureops_proto::v1::{self, CodeScan};
use featureops_state::store::{Resource as _, Stored};
use prost::Message as _;

use super::millis;

const MAX_LOCATIONS: usize = 10;
const MAX_UNREAD_FILES: usize = 100;
/// How long a flag's archive may follow the removal of its code and still be dated by it.
const REMEMBERED_MS: i64 = 180 * DAY_MS;

/// An upload as it is stored. If it is too large, it loses what no verdict depends on.
#[must_use]
pub fn stored_form(
    mut scan: CodeScan,
    previous: Option<Stored<CodeScan>>,
    now_ms: i64,
) -> CodeScan {
    let has = |scan: &CodeScan, key: &str| {
        scan.references
            .get(key)
            .is_some_and(|found| found.count > 0)
    };

    let mut times = BTreeMap::new();
    if let Some(Stored {
        value: earlier,
        update_ms,
        ..
    }) = previous
    {
        let found = earlier.references.keys().filter(|key| has(&earlier, key));
        times.extend(found.map(|key| (key.clone(), timestamp(update_ms))));
        times.extend(earlier.last_reference_times);
    }

    times.retain(|key, time| !has(&scan, key) && now_ms - millis(Some(*time)) < REMEMBERED_MS);
    scan.last_reference_times = times;
    scan.unread_files = scan
        .unread_files
        .iter()
        .take(MAX_UNREAD_FILES)
        .map(|path| clip(path))
        .collect();

    let is_large = |scan: &CodeScan| scan.encoded_len() > CodeScan::MAX_BYTES;
    if is_large(&scan) {
        // One key always stays, because a scan without any is taken for an older release's.
        let keys = std::mem::take(&mut scan.searched_keys)
            .into_iter()
            .enumerate();
        scan.searched_keys = keys
            .filter(|(at, key)| *at == 0 || !has(&scan, key))
            .map(|(_, key)| key)
            .collect();
    }

    for locations in [1, 0] {
        if is_large(&scan) {
            scan.references
                .values_mut()
                .for_each(|found| found.locations.truncate(locations));
        }
    }

    if is_large(&scan) {
        scan.last_reference_times.clear();
    }
    scan
}

/// All repositories of an environment.
#[derive(Default)]
pub(super) struct Scans {
    limits: Vec<Scan>,
    references: BTreeMap<String, v1::CodeReferences>,
    last_reference_ms: BTreeMap<String, i64>,
}

impl Scans {
    pub fn load(replica: &Replica, environment: &str) -> Self {
        let mut all = Self::default();
        let next = |after: &str| {
            replica.read(|state| state.stored_in::<CodeScan>(environment, after).next())
        };
        for Stored {
            id,
            value,
            update_ms,
            ..
        } in std::iter::successors(next(""), |last| next(&last.id))
        {
            for (key, found) in value.references {
                let sum = all.references.entry(key).or_default();
                sum.count = sum.count.saturating_add(found.count);
                let locations = found
                    .locations
                    .iter()
                    .take(MAX_LOCATIONS - sum.locations.len());

                sum.locations
                    .extend(locations.map(|location| format!("{id}: {location}")));
            }

            for (key, time) in value.last_reference_times {
                let latest = all.last_reference_ms.entry(key).or_default();
                *latest = millis(Some(time)).max(*latest);
            }

            let mut scan = Scan::default();
            scan.repository = id;
            scan.time_ms = update_ms;
            scan.dynamic_keys = value.dynamic_keys;
            scan.dynamic_patterns = value.dynamic_patterns;
            scan.unread_files = value.unread_files;
            scan.searched_keys = value.searched_keys.into_iter().collect();
            all.limits.push(scan);
        }

        all
    }

    pub fn oldest(&self) -> Option<&Scan> {
        self.limits.iter().min_by_key(|scan| scan.time_ms)
    }

    /// `None` without a scan.
    pub fn references(&self, key: &str) -> Option<v1::CodeReferences> {
        self.limits
            .first()
            .map(|_| self.references.get(key).cloned().unwrap_or_default())
    }

    pub fn evidence(&self, key: &str) -> Option<CodeReferences> {
        Some(CodeReferences {
            scan_day: day_of(self.oldest()?.time_ms),
            references: self.references.get(key).map_or(0, |found| found.count),
            dynamic_keys: self
                .limits
                .iter()
                .map(Scan::unexplained_calls)
                .fold(0, u32::saturating_add),
        })
    }

    pub fn doubt(&self, key: &str, created_ms: i64) -> Option<String> {
        self.limits
            .iter()
            .find_map(|scan| scan.doubt(key, created_ms))
    }

    pub fn last_reference_day(&self, key: &str) -> Option<i64> {
        self.last_reference_ms.get(key).copied().map(day_of)
    }

    /// A caveat for a flag that was searched and not found.
    pub fn unknown_keys_note(&self) -> Option<String> {
        let scan = self.limits.iter().find(|scan| scan.has_unknown_keys())?;
        Some(format!(
            "{} also reads flags by keys that are unknown until run time (`*`). This key is spelled nowhere in it, so it \
             is read only if keys come from outside, such as from a database.",
            scan.repository
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scan(keys: std::ops::Range<usize>, referenced: usize) -> CodeScan {
        let key = |number| format!("checkout-service.payment-page.one-click-purchase-{number:05}");
        let locations =
            vec!["services/checkout/src/main/java/shop/payment/OneClick.java:120".to_owned(); 3];
        let found = v1::CodeReferences {
            count: 7,
            locations,
        };
        CodeScan {
            references: keys
                .clone()
                .take(referenced)
                .map(|number| (key(number), found.clone()))
                .collect(),
            searched_keys: keys.map(key).collect(),
            ..CodeScan::default()
        }
    }

    #[test]
    fn a_scan_of_ten_thousand_flags_fits_and_keeps_every_count() {
        for referenced in [0, 5_000, 10_000] {
            let upload = scan(0..10_000, referenced);
            let stored = stored_form(upload.clone(), None, 0);
            assert!(
                stored.encoded_len() <= CodeScan::MAX_BYTES && !stored.searched_keys.is_empty()
            );
            assert_eq!(
                stored
                    .references
                    .values()
                    .filter(|found| found.count == 7)
                    .count(),
                referenced
            );

            assert!(
                stored
                    .searched_keys
                    .ends_with(&upload.searched_keys[referenced..])
            );
        }
    }

    #[test]
    fn the_last_scan_that_found_a_key_is_remembered_for_half_a_year() {
        let mut previous = None;
        let remembered = [(0, 2), (10, 1), (20, 0), (30, 1), (185, 0)].map(|(day, referenced)| {
            let value = stored_form(scan(0..2, referenced), previous.take(), day * DAY_MS);
            let days: Vec<_> = value
                .last_reference_times
                .values()
                .map(|time| time.seconds / 86_400)
                .collect();

            let (environment, id, etag) = Default::default();
            previous = Some(Stored {
                environment,
                id,
                value,
                version: 1,
                etag,
                create_ms: 0,
                update_ms: day * DAY_MS,
            });

            days
        });

        assert_eq!(
            remembered,
            [vec![], vec![0], vec![10, 0], vec![0], vec![30]]
        );
    }
}
