//! Decides for each segment of an import whether it is written, and in which form.

use std::collections::{BTreeMap, BTreeSet};

use featureops_evaluation::UnitKey;
use featureops_evaluation::flagd::asked;
use featureops_proto::log;
use featureops_proto::v1::import_flags_request::{Conflicts, ImportedSegment};
use featureops_proto::v1::{ImportFlagsRequest, ImportWarning, Segment, SegmentClause};
use featureops_state::{MAX_SEGMENTS, State};
use featureops_text::format::key_of;
use featureops_values::UnitId;
use prost::Message as _;
use xxhash_rust::xxh3::xxh3_64;

use super::{BOTH_CHANGED, Merge};

/// A segment's members, as the file gives them.
struct Members<'a> {
    clauses: &'a [SegmentClause],
    /// By their hashes.
    units: BTreeMap<u64, UnitId<'a>>,
    digest: u64,
}

impl<'a> Members<'a> {
    fn new(clauses: &'a [SegmentClause], units: &'a [String], key: &UnitKey) -> Self {
        let units: BTreeMap<u64, UnitId<'a>> = units
            .iter()
            .flat_map(|unit| UnitId::of_text(unit))
            .map(|id| (key.hash(id), id))
            .collect();

        // The digests of earlier imports are stored, so these bytes must stay the same.
        let definition = Segment {
            clauses: clauses.to_vec(),
            ..Segment::default()
        };
        let list = log::ImportedSegment {
            units: units.keys().copied().collect(),
            unit_key_id: key.id(),
            ..Default::default()
        };

        Self {
            clauses,
            units,
            digest: xxh3_64(&[definition.encode_to_vec(), list.encode_to_vec()].concat()),
        }
    }

    /// A list cannot be read back, so only segments without one can be compared.
    fn equals(&self, live: &Segment) -> bool {
        live.clauses == self.clauses && live.unit_count == 0 && self.units.is_empty()
    }
}

/// One segment of a file.
struct Offer<'a> {
    given: &'a Segment,
    members: Members<'a>,
    /// None of the file's flags needs it, so it must not stop the import.
    is_optional: bool,
}

/// Whether an earlier import wrote the users into conditions. They stay there, because not every client receives a list.
fn is_inline(live: &Segment, last_digest: u64, listed: &Members<'_>, inline: &Members<'_>) -> bool {
    if inline.clauses.is_empty() || last_digest == 0 || last_digest == listed.digest {
        return false;
    }

    let names_users = |held: &SegmentClause| {
        let mut moved = inline
            .clauses
            .iter()
            .filter(|clause| !listed.clauses.contains(clause));
        moved.any(
            |clause| match (held.conditions.as_slice(), clause.conditions.as_slice()) {
                ([here], [there]) => {
                    here.attribute == there.attribute
                        && here.operator == there.operator
                        && here.options == there.options
                }
                _ => false,
            },
        )
    };

    last_digest == inline.digest || live.unit_count == 0 && live.clauses.iter().any(names_users)
}

/// The ids of the segments that the request's flags use, directly or through others.
fn needed(request: &ImportFlagsRequest) -> BTreeSet<&str> {
    let rules = request.flags.iter().flat_map(|flag| &flag.rules);
    let mut ids: BTreeSet<&str> = rules
        .flat_map(|rule| &rule.conditions)
        .flat_map(asked)
        .collect();

    // Each segment comes after those that it names.
    for segment in request
        .segments
        .iter()
        .rev()
        .flat_map(|imported| &imported.segment)
    {
        if ids.contains(key_of(&segment.name)) {
            let conditions = segment.clauses.iter().flat_map(|clause| &clause.conditions);
            ids.extend(conditions.flat_map(asked));
        }
    }
    ids
}

/// Leaves out the client hashes of the lists that would make the import too large for one log entry.
/// `doctor` then names these lists.
fn within_one_entry(mut segments: Vec<log::ImportedSegment>) -> Vec<log::ImportedSegment> {
    const MAX_HASHES: usize = 400_000;
    let units: usize = segments.iter().map(|segment| segment.units.len()).sum();
    let mut room = MAX_HASHES.saturating_sub(units);
    for segment in &mut segments {
        match room.checked_sub(segment.client_hashes.len()) {
            Some(left) => room = left,
            None => segment.client_hashes.clear(),
        }
    }
    segments
}

impl Merge {
    /// The writes of the request's segments, without those that stay as they are.
    pub fn segments(
        &mut self,
        state: &State,
        environment: &str,
        request: &ImportFlagsRequest,
        key: &UnitKey,
    ) -> Vec<log::ImportedSegment> {
        let needed = needed(request);
        let is_new = |id: &str| state.segment_import(environment, id).is_none();
        let taken = state.segments(environment, "", MAX_SEGMENTS).len()
            + needed.iter().filter(|id| is_new(id)).count();
        let mut room = MAX_SEGMENTS.saturating_sub(taken);

        let mut writes = Vec::new();
        for imported in &request.segments {
            let Some(given) = &imported.segment else {
                continue;
            };
            let id = key_of(&given.name);
            let is_optional = !request.source.is_empty() && !needed.contains(id);
            if is_optional && is_new(id) {
                let Some(left) = room.checked_sub(1) else {
                    let message = format!(
                        "skipped: no flag needs it, and an environment has at most {MAX_SEGMENTS} segments"
                    );
                    self.note_segment(id, message);
                    continue;
                };
                room = left;
            }

            let offer = Offer {
                given,
                members: self.members(state, environment, given, imported, key),
                is_optional,
            };
            writes.extend(self.segment(state, environment, &offer, key));
        }

        within_one_entry(writes)
    }

    fn note_segment(&mut self, id: &str, message: String) {
        let path = format!("segments.{id}");
        self.warnings.push(ImportWarning {
            path,
            message,
            hint: String::new(),
        });
    }

    /// The file's members, in the form that the segment has here.
    fn members<'a>(
        &mut self,
        state: &State,
        environment: &str,
        given: &'a Segment,
        imported: &'a ImportedSegment,
        key: &UnitKey,
    ) -> Members<'a> {
        let id = key_of(&given.name);
        let mut users = imported.units.iter();
        if let Some(flaw) = users.find_map(|user| UnitId::of_text(user).err()) {
            self.warnings.push(ImportWarning {
                path: format!("segments.{id}"),
                message: "leaves out the users whose ids no list can hold".to_owned(),
                hint: format!("the first such id {flaw}"),
            });
        }

        let listed = Members::new(&given.clauses, &imported.units, key);
        let inline = Members::new(&imported.inline_clauses, &[], key);
        let live = state.segment(environment, id).unwrap_or_default();
        let (last_digest, _) = state.segment_import(environment, id).unwrap_or_default();
        if !is_inline(&live, last_digest, &listed, &inline) {
            return listed;
        }

        let message = "has the file's users in a condition, as from an earlier import, so removing them from its list has no effect";
        self.warnings.push(ImportWarning {
            path: format!("segments.{id}"),
            message: message.to_owned(),
            hint: "--convert moves them to its list".to_owned(),
        });
        inline
    }

    /// The write of a segment, unless it stays as it is.
    fn segment(
        &mut self,
        state: &State,
        environment: &str,
        offer: &Offer<'_>,
        key: &UnitKey,
    ) -> Option<log::ImportedSegment> {
        let Offer { given, members, .. } = offer;
        let id = key_of(&given.name);
        let live = state.segment(environment, id).unwrap_or_default();
        let is_equal = members.equals(&live);
        match state.segment_import(environment, id) {
            Some((digest, false)) if digest == members.digest => return None,
            Some((digest, true)) if self.conflicts != Conflicts::Overwrite && !is_equal => {
                let is_conflict = digest != members.digest && !offer.is_optional;
                if is_conflict && self.conflicts == Conflicts::Unspecified {
                    self.conflicting
                        .push(format!("segments.{id} ({BOTH_CHANGED})"));
                }

                self.warn(format!("segments.{id}"), "stays as it was changed here");

                // The next import of the same file then meets no conflict.
                return is_conflict.then(|| log::ImportedSegment {
                    digest: members.digest,
                    kept: given.name.clone(),
                    ..Default::default()
                });
            }
            _ => {}
        }

        if !(live.name.is_empty() || is_equal || self.replaces(state, environment, offer)) {
            return None;
        }

        let client_key = key.client_key();
        let units = members.units.values();
        let client_hashes = Vec::from_iter(units.map(|id| client_key.hash(*id)));

        let etag = live.etag.clone();
        let mut segment = Segment {
            name: given.name.clone(),
            clauses: members.clauses.to_vec(),
            ..featureops_core::definition::segment(live)
        };
        if segment.description.is_empty() {
            segment.description.clone_from(&given.description);
        }

        Some(log::ImportedSegment {
            set: Some(log::SetSegment {
                segment: Some(segment),
                etag,
            }),
            units: members.units.keys().copied().collect(),
            unit_key_id: key.id(),
            digest: members.digest,
            kept: String::new(),
            client_hashes,
        })
    }

    /// Whether a segment is as an import wrote it, and this file's project has been imported before.
    fn has_imported(&self, state: &State, environment: &str, id: &str) -> bool {
        let is_as_imported = matches!(state.segment_import(environment, id), Some((1.., false)));
        let is_repeated = |flag: &String| {
            state.import_base(environment, flag).is_some()
                && self.other_source(state, environment, flag).is_none()
        };
        is_as_imported && self.bases.keys().any(is_repeated)
    }

    /// Whether the file's segment takes the place of a different one here. Names the flags that this affects.
    fn replaces(&mut self, state: &State, environment: &str, offer: &Offer<'_>) -> bool {
        let id = key_of(&offer.given.name);
        let using = state.flags_asking(environment, id);
        let outside = Vec::from_iter(
            using
                .iter()
                .filter(|key| !self.bases.contains_key(*key))
                .map(String::as_str),
        );

        // Only other flags use it, so the file's segment may merely have the same name.
        let is_foreign = !(outside.is_empty() || self.bases.is_empty())
            && outside.len() == using.len()
            && !self.has_imported(state, environment, id);
        let is_of_other_project = outside
            .iter()
            .any(|flag| self.other_source(state, environment, flag).is_some());
        let users = format!("{:.300}", outside.join(", "));
        if (is_foreign || is_of_other_project) && self.conflicts != Conflicts::Overwrite {
            let path = format!("segments.{id}");
            if self.conflicts != Conflicts::Keep && !offer.is_optional {
                self.conflicting
                    .push(format!("{path} (used here by {users})"));
            }

            let sharing = if offer.is_optional {
                ""
            } else {
                ", and the file's flags use that"
            };
            self.warnings.push(ImportWarning {
                path,
                message: format!("stays as it is for {users}{sharing}"),
                hint: format!("--segment-prefix keeps both; {}", super::OVERWRITE_HINT),
            });
            return false;
        }

        let others = if outside.is_empty() {
            String::new()
        } else {
            format!(", also {users}")
        };
        self.note_segment(
            id,
            format!("changes, and with it every flag that uses it{others}"),
        );
        true
    }
}
