//! Sets and deletes segments and changes their lists. The API layer has already compiled the clauses and
//! hashed the units; this checks what other commands rely on.

use std::sync::Arc;

use featureops_proto::internal::names;
use featureops_proto::log::{
    DeleteSegment, Done, ImportFlags, Refusal, SegmentRecord, SegmentUnitsChanged, SetSegment,
    UpdateSegmentUnits,
};
use featureops_proto::v1::{Segment, SegmentClause};
use featureops_proto::{Collection, ErrorCode};
use prost::Message as _;

use super::{Context, Outcome, done, invalid, limit_reached, not_found, refuse, wrong_state};
use crate::State;
use crate::effect::Effect;
use crate::flags::segments::{
    MAX_CHANGED, MAX_CLAUSES, MAX_SEGMENT_BYTES, MAX_SEGMENTS, MAX_SEGMENTS_OVER_ALL, MAX_UNITS,
    MAX_UNITS_OVER_ALL, Units, etag,
};
use crate::flags::{above, check_etag, parse};
use crate::state::{Before, Key};
use crate::traffic::SegmentEdit;

impl State {
    pub(super) fn set_segment(
        &mut self,
        ctx: &Context,
        c: &SetSegment,
        effects: &mut Vec<Effect>,
    ) -> Result<Outcome, Refusal> {
        let Some(segment) = &c.segment else {
            return invalid("segment", "", "missing");
        };
        let key = parse(&segment.name, Collection::Segments)?;
        let definition = checked(segment)?;
        let held = self.segments.get(&key).cloned();
        match &held {
            Some(record) => {
                check_etag(&c.etag, &etag(record))?;
                if record
                    .definition
                    .as_ref()
                    .is_none_or(|held| held.clauses != definition.clauses)
                {
                    self.check_asked_by_held(
                        ctx,
                        &key,
                        SegmentEdit::of_clauses(&definition.clauses),
                    )?;
                }
            }
            None if !c.etag.is_empty() => {
                let message = "no such segment; leave etag empty to create it";
                return not_found("name", &segment.name, message);
            }
            None => {
                self.check_asked_by_held(ctx, &key, SegmentEdit::of_clauses(&definition.clauses))?;
                self.check_room_for_segment(&key, &segment.name)?;
            }
        }

        self.check_segments_of_segment(&key, &definition)?;
        let version = held.as_ref().map_or(0, |record| record.version) + 1;
        let kept = held.as_deref().filter(|record| {
            let earlier = record.definition.as_ref();
            earlier.is_some_and(|earlier| earlier.clauses == definition.clauses)
        });
        let clauses_ms = self.clauses_ms(kept, ctx.now_ms);
        let (environment, id) = key.clone();
        let record = SegmentRecord {
            environment,
            segment: id,
            definition: Some(definition),
            version,
            definition_version: version,
            units_version: held.as_ref().map_or(0, |record| record.units_version),
            import_digest: held.as_ref().map_or(0, |record| record.import_digest),
            import_version: held.as_ref().map_or(0, |record| record.import_version),
            create_ms: held.as_ref().map_or(ctx.now_ms, |record| record.create_ms),
            update_ms: ctx.now_ms,
            clauses_ms,
        };

        let units = self.segment_units.get(&key).cloned();
        let etag = etag(&record);
        self.write_segment(&key, Some(Arc::new(record)), units);
        effects.push(changed(&key));
        let done = done(&segment.name, version, etag);
        Ok(Outcome {
            done,
            detail: format!("version {version}"),
            ..Outcome::default()
        })
    }

    pub(super) fn delete_segment(
        &mut self,
        c: &DeleteSegment,
        effects: &mut Vec<Effect>,
    ) -> Result<Outcome, Refusal> {
        let key = parse(&c.name, Collection::Segments)?;
        let Some(record) = self.segments.get(&key) else {
            return refuse_unknown(&c.name);
        };
        check_etag(&c.etag, &etag(record))?;
        self.check_segment_unnamed(&key, &c.name)?;
        self.check_segment_not_excluded(&key, &c.name)?;
        let version = record.version;
        let units = self.segment_units.get(&key).map_or(0, Units::len);
        self.write_segment(&key, None, None);
        effects.push(changed(&key));
        let done = done(&c.name, version, String::new());
        Ok(Outcome {
            done,
            detail: format!("{units} units on its list"),
            ..Outcome::default()
        })
    }

    /// Copies the segments of a promotion, with their lists.
    pub(super) fn copy_segments(
        &mut self,
        ctx: &Context,
        c: &ImportFlags,
        effects: &mut Vec<Effect>,
    ) -> Result<(), Refusal> {
        for promoted_segment in &c.segments {
            let [source, name] = [&c.promoted_from, &c.parent]
                .map(|parent| names::child(parent, "segments", &promoted_segment.segment));
            let from = parse(&source, Collection::Segments)?;
            let to = parse(&name, Collection::Segments)?;
            let is_unchanged = || self.members_pin(&from.0, &from.1) == promoted_segment.pin;
            let segment = match self.segment(&from.0, &from.1) {
                Some(segment) if is_unchanged() => segment,
                _ => {
                    let message = format!(
                        "the segment {} has changed in {} since it was read; promote again",
                        from.1, from.0
                    );
                    return wrong_state("", "", message);
                }
            };

            let [copied, replaced] =
                [&from, &to].map(|key| self.segment_units.get(key).map_or(0, Units::len));
            self.check_asked_by_held(ctx, &to, SegmentEdit::of_list(copied > 0, replaced > 0))?;
            let set = SetSegment {
                segment: Some(Segment { name, ..segment }),
                etag: String::new(),
            };

            self.set_segment(ctx, &set, effects)?;
            if self.listed_units - replaced + copied > MAX_UNITS_OVER_ALL {
                let message = format!(
                    "all lists together have at most {MAX_UNITS_OVER_ALL} units; remove some first"
                );
                return limit_reached("segments", &promoted_segment.segment, message);
            }

            let record = self.segments.get(&to).map(|record| SegmentRecord {
                units_version: record.version,
                ..record.as_ref().clone()
            });

            self.write_segment(
                &to,
                record.map(Arc::new),
                self.segment_units.get(&from).cloned(),
            );
        }

        Ok(())
    }

    /// Writes the segments of a file, each with its whole list.
    pub(super) fn import_segments(
        &mut self,
        ctx: &Context,
        c: &ImportFlags,
        effects: &mut Vec<Effect>,
    ) -> Result<(), Refusal> {
        for imported_segment in &c.imported_segments {
            let set = imported_segment.set.clone().unwrap_or_default();
            let name = set
                .segment
                .as_ref()
                .map_or(&imported_segment.kept, |segment| &segment.name)
                .clone();

            let key = parse(&name, Collection::Segments)?;
            if !name.starts_with(&format!("{}/", c.parent)) {
                return invalid(
                    "segments.name",
                    &name,
                    format!("is not a segment of {}", c.parent),
                );
            }

            if !imported_segment.kept.is_empty() {
                let noted = |record: &Arc<SegmentRecord>| SegmentRecord {
                    import_digest: imported_segment.digest,
                    ..record.as_ref().clone()
                };

                let record = self.segments.get(&key).map(noted);
                self.write_segment(
                    &key,
                    record.map(Arc::new),
                    self.segment_units.get(&key).cloned(),
                );

                continue;
            }

            self.set_segment(ctx, &set, effects)?;
            if self
                .segment_units
                .get(&key)
                .is_some_and(|units| units.len() > 0)
            {
                self.check_asked_by_held(ctx, &key, SegmentEdit::of_list(false, true))?;
                let record = self.segments.get(&key).map(|record| SegmentRecord {
                    units_version: record.version,
                    ..record.as_ref().clone()
                });

                self.write_segment(&key, record.map(Arc::new), Some(Units::default()));
            }

            let mut client_hashes = imported_segment.client_hashes.chunks(MAX_CHANGED);
            for add in imported_segment.units.chunks(MAX_CHANGED) {
                let update = UpdateSegmentUnits {
                    name: name.clone(),
                    unit_key_id: imported_segment.unit_key_id,
                    add: add.to_vec(),
                    remove: Vec::new(),
                    client_hashes: client_hashes.next().unwrap_or_default().to_vec(),
                };

                self.update_segment_units(ctx, &update, effects)?;
            }

            let record = self.segments.get(&key).map(|record| SegmentRecord {
                import_digest: imported_segment.digest,
                import_version: record.version,
                ..record.as_ref().clone()
            });

            self.write_segment(
                &key,
                record.map(Arc::new),
                self.segment_units.get(&key).cloned(),
            );
        }

        Ok(())
    }

    pub(super) fn update_segment_units(
        &mut self,
        ctx: &Context,
        c: &UpdateSegmentUnits,
        effects: &mut Vec<Effect>,
    ) -> Result<Outcome, Refusal> {
        let key = parse(&c.name, Collection::Segments)?;
        if c.unit_key_id != self.unit_key_id {
            let given = format!("{:016x}", c.unit_key_id);
            let wanted = self.unit_key_id;
            let message = format!("the cluster hashes units with the key {wanted:016x}");
            return refuse(ErrorCode::WrongUnitKey, "unit_key_id", given, message);
        }

        let count = c.add.len() + c.remove.len();
        if count > MAX_CHANGED {
            let message =
                format!("at most {MAX_CHANGED} units at once; send the others after them");
            return invalid("add", count, message);
        }

        let Some(record) = self.segments.get(&key) else {
            return refuse_unknown(&c.name);
        };
        let mut record = Arc::clone(record);
        let held = self.segment_units.get(&key).cloned();
        let add = rising(&c.add);
        let remove = rising(&c.remove);
        if let Some(both) = add.iter().find(|hash| remove.binary_search(hash).is_ok()) {
            let message = "a unit is to be added and removed: name it once";
            return invalid("remove", format!("{both:016x}"), message);
        }

        let held = held.unwrap_or_default();
        let change = held.changed(&add, &remove);
        let units = change.units;

        // A change that shrinks a list is never rejected for the list's length.
        if units.len() > held.len() {
            let full = |what: &str, length: u64, bound: u64| {
                let message =
                    format!("{what} has at most {bound} units; remove some first, or use clauses");
                limit_reached("add", length, message)
            };

            if units.len() > MAX_UNITS {
                return full("a segment's list", units.len(), MAX_UNITS);
            }
            let over_all = self.listed_units - held.len() + units.len();
            if over_all > MAX_UNITS_OVER_ALL {
                return full("all lists together", over_all, MAX_UNITS_OVER_ALL);
            }
        }

        let took_effect = change.added > 0 || change.removed > 0;
        let unit_count = units.len();
        if took_effect {
            let edit = SegmentEdit::of_list(change.added > 0, change.removed > 0);
            self.check_asked_by_held(ctx, &key, edit)?;
            let clauses_ms = self.clauses_ms(Some(record.as_ref()), ctx.now_ms);
            let written = Arc::make_mut(&mut record);
            written.version += 1;
            written.units_version = written.version;
            written.update_ms = ctx.now_ms;
            written.clauses_ms = clauses_ms;
            self.write_segment(&key, Some(Arc::clone(&record)), Some(units));
            effects.push(changed(&key));
        }

        // Also for users who were on the list already: adding them again lets clients receive an older list.
        if unit_count <= crate::events::client_hashes::MAX_SENT as u64 {
            let pairs = c.add.iter().zip(&c.client_hashes);
            self.note_client_hashes(pairs.map(|(unit, client)| (*unit, *client)));
        }

        let segment_units = SegmentUnitsChanged {
            added: change.added,
            removed: change.removed,
            unit_count,
        };

        let detail = format!(
            "{} added, {} removed, {unit_count} now",
            change.added, change.removed
        );

        let done = done(&c.name, record.version, etag(&record));
        let done = Done {
            took_effect,
            segment_units: Some(segment_units),
            ..done
        };

        Ok(Outcome {
            done,
            detail,
            ..Outcome::default()
        })
    }

    fn check_room_for_segment(&self, key: &Key, name: &str) -> Result<(), Refusal> {
        let here = above(&self.segments, &key.0, "").count();
        let full = |what: &str, bound: usize| {
            let message =
                format!("{what} has at most {bound} segments; delete one that nobody asks about");
            limit_reached("segment", name, message)
        };
        if here >= MAX_SEGMENTS {
            return full("an environment", MAX_SEGMENTS);
        }
        if self.segments.len() >= MAX_SEGMENTS_OVER_ALL {
            return full("a cluster", MAX_SEGMENTS_OVER_ALL);
        }
        Ok(())
    }

    /// Replaces a segment and its list, keeping the old ones for undo until the command completes.
    pub(super) fn write_segment(
        &mut self,
        key: &Key,
        record: Option<Arc<SegmentRecord>>,
        units: Option<Units>,
    ) {
        let before = Before::Segment(
            key.clone(),
            self.segments.get(key).cloned(),
            self.segment_units.get(key).cloned(),
        );
        self.before.push(before);
        self.put_segment(key, record, units);
    }
}

/// Validates a definition's limits and strips its output fields.
fn checked(segment: &Segment) -> Result<Segment, Refusal> {
    let bytes = segment.encoded_len();
    if bytes > MAX_SEGMENT_BYTES {
        let message = format!(
            "at most {MAX_SEGMENT_BYTES} bytes; put units on the list, or split the segment"
        );
        return invalid("segment", format!("{bytes} bytes"), message);
    }

    let count = segment.clauses.len();
    if count > MAX_CLAUSES {
        let message =
            format!("at most {MAX_CLAUSES} clauses; put some of them in a segment of their own");
        return invalid("segment.clauses", count, message);
    }

    let is_empty = |clause: &SegmentClause| clause.conditions.is_empty();
    if let Some(at) = segment.clauses.iter().position(is_empty) {
        let message = "a clause needs a condition; who means everybody needs no segment";
        return invalid(&format!("segment.clauses[{at}].conditions"), 0, message);
    }

    Ok(Segment {
        name: segment.name.clone(),
        description: segment.description.clone(),
        owner: segment.owner.clone(),
        tags: segment.tags.clone(),
        clauses: segment.clauses.clone(),
        ..Segment::default()
    })
}

fn rising(hashes: &[u64]) -> Vec<u64> {
    let mut hashes = hashes.to_vec();
    hashes.sort_unstable();
    hashes.dedup();
    hashes
}

fn refuse_unknown<T>(name: &str) -> Result<T, Refusal> {
    not_found("name", name, "no such segment; set it first")
}

fn changed(key: &Key) -> Effect {
    Effect::SegmentChanged {
        environment: key.0.clone(),
        segment: key.1.clone(),
    }
}
