//! Makes one write of a request's several writes of a flag, with the result that they would have one after the other.

use std::collections::{BTreeMap, BTreeSet};

use featureops_core::plan::{Base, Current, Source, Wanted, named_paths, plan};
use featureops_core::request::required;
use featureops_core::targeting::edit;
use featureops_core::{definition, refusal};
use featureops_proto::internal::flag::{differing, set_fields};
use featureops_proto::internal::operation::target;
use featureops_proto::internal::targeting::highest_rule_number;
use featureops_proto::v1::ask_step::Request as Operation;
use featureops_proto::v1::edit_flag_request::Edit;
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{AskStep, ChangeRequest, Flag, Rule, SetFlagRequest};
use featureops_state::State;
use featureops_text::format::key_of;
use prost_types::Timestamp;
use tonic::Status;

use super::merges::{current_of, environment_of};

/// What becomes one step of a request.
pub enum Part {
    Writes(Writes),
    Other(Box<Operation>),
}

/// `SetFlag` and `EditFlag` operations of one flag, in their order.
pub struct Writes {
    /// The flag's resource name.
    pub name: String,
    pub operations: Vec<Operation>,
    /// An earlier step may change the flag, so these writes must be planned on what that step leaves.
    pub follow_step: bool,
}

/// The flags whose definitions the operations so far may change in another way than by a write.
#[derive(Default)]
struct Redefined {
    keys: BTreeSet<String>,
    has_any_flag: bool,
}

impl Redefined {
    fn add(&mut self, state: &State, operation: &Operation) {
        match operation {
            Operation::ImportFlags(import) => {
                self.has_any_flag |= !import.document.is_empty();
                let keys = import.flags.iter().map(|flag| key_of(&flag.name));
                self.keys.extend(keys.map(str::to_owned));
            }
            Operation::PromoteFlags(promote) => {
                self.has_any_flag |= promote.flags.is_empty();
                self.keys.extend(promote.flags.iter().cloned());
            }
            Operation::CreateSchedule(_)
            | Operation::CancelSchedule(_)
            | Operation::SetGuard(_) => {}
            _ => {
                let key = target(operation).map(|(_, name)| super::flag_of(state, operation, name));
                self.keys.extend(key);
            }
        }
    }

    fn has(&self, name: &str) -> bool {
        self.has_any_flag || self.keys.contains(key_of(name))
    }
}

/// The name of the flag that an operation writes. An `EditFlag` with only an end time writes nothing.
fn written_flag(operation: &Operation) -> Option<&str> {
    match operation {
        Operation::SetFlag(set) => Some(&set.flag.as_ref()?.name),
        Operation::EditFlag(request) if request.edit.is_some() || request.end_time.is_none() => {
            Some(&request.name)
        }
        _ => None,
    }
}

/// Groups the writes of a flag that follow each other. A later one may need what comes between, such as a new segment, and
/// so stays apart. A flag that is written for a time has only one group, because a schedule starts or ends one write.
pub fn parts(state: &State, change: &ChangeRequest) -> Result<Vec<Part>, Status> {
    let with_end: BTreeSet<&str> = change
        .operations
        .iter()
        .filter_map(|step| match &step.request {
            Some(Operation::EditFlag(request)) if request.end_time.is_some() => {
                Some(request.name.as_str())
            }
            _ => None,
        })
        .collect();

    let mut parts = Vec::new();
    let mut places = BTreeMap::<&str, usize>::new();
    let mut redefined = Redefined::default();
    for step in &change.operations {
        let operation = required(step.request.as_ref(), "change.operations.request")?;
        let Some(name) = written_flag(operation) else {
            redefined.add(state, operation);
            parts.push(Part::Other(Box::new(operation.clone())));
            continue;
        };

        let is_timed = change.apply_time.is_some() || with_end.contains(name);
        let earlier = places.get(name).copied();
        if let Some(place) = earlier
            && (is_timed || place + 1 == parts.len())
            && let Some(Part::Writes(writes)) = parts.get_mut(place)
        {
            writes.operations.push(operation.clone());
            continue;
        }

        places.insert(name, parts.len());
        parts.push(Part::Writes(Writes {
            name: name.to_owned(),
            operations: vec![operation.clone()],
            follow_step: !is_timed && (earlier.is_some() || redefined.has(name)),
        }));
    }
    Ok(parts)
}

/// The flag `name` as a request's `earlier` operations leave it. `None` if there is no such flag, if one of its writes fails,
/// or if another kind of operation may change it.
pub fn flag_after(state: &State, name: &str, earlier: &[AskStep]) -> Option<Flag> {
    let mut redefined = Redefined::default();
    let mut operations = Vec::new();
    for operation in earlier.iter().flat_map(|step| &step.request) {
        match written_flag(operation) {
            Some(written) if written == name => operations.push(operation.clone()),
            Some(_) => {}
            None => redefined.add(state, operation),
        }
    }
    if redefined.has(name) {
        return None;
    }

    let mut current = current_of(state, name);
    if !operations.is_empty() {
        let writes = Writes {
            name: name.to_owned(),
            operations,
            follow_step: false,
        };
        let result = writes.result(state, current.flag.as_ref()).ok()?;
        current.advance(&result);
    }
    current.flag
}

/// What a `SetFlag` makes of the flag after the request's earlier steps. With an etag, its author has `read` the flag as it
/// was before them, so only the differences from that are written. Where two of the author's writes conflict, the later wins.
fn after_set(set: &SetFlagRequest, read: Option<&Flag>, current: &Current) -> Result<Flag, Status> {
    let base = match (read, &current.flag) {
        (Some(read), Some(held)) if !set.etag.is_empty() && !differing(read, held).is_empty() => {
            Base::Read(read)
        }
        _ => Base::Current,
    };
    let wanted = Wanted {
        flag: required(set.flag.as_ref(), "flag")?,
        paths: named_paths(set.update_mask.as_ref()),
        source: Source::Written,
    };
    Ok(plan(base, wanted, current)?.write)
}

/// The fields that a write of `flag` must name. It is empty for a whole definition, which a new or an archived flag needs.
pub fn written_paths(held: Option<&Flag>, flag: &Flag) -> Vec<String> {
    match held {
        Some(held) if !held.archived => differing(held, flag),
        _ => Vec::new(),
    }
}

/// What the state machine would store for a write of `flag`.
fn stored(flag: &Flag, current: &Current) -> Result<Flag, Status> {
    let paths = written_paths(current.flag.as_ref(), flag);
    let wanted = Wanted {
        flag,
        paths: (!paths.is_empty()).then_some(paths.as_slice()),
        source: Source::Written,
    };
    Ok(plan(Base::Current, wanted, current)?.stored)
}

/// The one write of a `result` is planned against the flag `before` all writes, and would get back another product's hash that
/// an earlier one has dropped. So its splits say that they have none. `current` is the flag before the last write.
fn keep_hashes_dropped(
    result: &mut Flag,
    before: &Current,
    current: &Current,
) -> Result<(), Status> {
    let is_hashed =
        |rule: &Rule| matches!(&rule.serve, Some(Serve::Split(split)) if split.hashing.is_some());
    let in_order = stored(result, current)?.rules;
    let at_once = stored(result, before)?.rules;

    for (rule, (meant, other)) in result.rules.iter_mut().zip(in_order.iter().zip(&at_once)) {
        if is_hashed(other)
            && !is_hashed(meant)
            && let Some(Serve::Split(split)) = &mut rule.serve
        {
            split.hashing = Some(Box::default());
        }
    }
    Ok(())
}

impl Writes {
    /// The edits, unless a `SetFlag` is among the writes.
    pub fn only_edits(&self) -> Option<Vec<Edit>> {
        let edits = self.operations.iter().map(edit_of);
        edits.map(Option::<&Edit>::cloned).collect()
    }

    /// When the writes are taken back.
    pub fn end_time(&self) -> Result<Option<Timestamp>, Status> {
        let mut times = self.operations.iter().map(|operation| match operation {
            Operation::EditFlag(request) => request.end_time,
            _ => None,
        });
        let first = times.next().flatten();
        if times.any(|time| time != first) {
            let problem = "must be the same for all edits of one flag; submit a lasting edit in a request of its own";
            return Err(refusal::invalid("end_time", "", problem));
        }
        Ok(first)
    }

    /// The definition that the writes make of the flag in `state`. `read` is the flag as it is before the whole request.
    pub fn result(&self, state: &State, read: Option<&Flag>) -> Result<Flag, Status> {
        let environment = environment_of(&self.name);
        let key = key_of(&self.name);
        let history = state.flag_history(environment, key);
        let mut highest_number = state.highest_rule_number(environment, key);
        let mut current = current_of(state, &self.name);
        let mut between = Vec::new();
        let mut written = None::<Flag>;

        for operation in &self.operations {
            if let Some(earlier) = written.take() {
                let earlier = stored(&earlier, &current)?;
                highest_number = highest_number.max(highest_rule_number(&earlier.rules));
                current.advance(&earlier);
                between.push(earlier);
            }

            written = Some(match (operation, &current.flag) {
                (Operation::SetFlag(set), _) => after_set(set, read, &current)?,
                (_, held) => {
                    let wanted = required(edit_of(operation), "change.operations.edit")?;
                    let versions = history.iter().flat_map(|kept| kept.newest_first());
                    let past = between.iter().rev().cloned();
                    let past = past.chain(versions.filter_map(|version| version.definition));
                    match held {
                        Some(held) => {
                            let mut flag = edit::apply_drawn(held, wanted, &current.draws, past)?;
                            edit::number_new_rules(held, &mut flag, highest_number);
                            flag
                        }
                        None => edit::apply(&self.name, None, wanted)?,
                    }
                }
            });
        }

        let mut result = definition::flag(written.unwrap_or_default());
        if !between.is_empty() {
            keep_hashes_dropped(&mut result, &current_of(state, &self.name), &current)?;
        }
        Ok(result)
    }

    /// The one write that takes the place of these. It gives the `held` flag their `result`. `read` is the flag as it is
    /// before the whole request.
    pub fn as_one(&self, result: Flag, held: Option<&Flag>, read: Option<&Flag>) -> SetFlagRequest {
        let sets = self
            .operations
            .iter()
            .filter_map(|operation| match operation {
                Operation::SetFlag(set) => Some(set),
                _ => None,
            });
        let mut paths = written_paths(held, &result);
        let mut etag = String::new();

        for set in sets {
            // A schedule also writes a named field that has the value already.
            if held.is_some_and(|held| !held.archived) {
                for path in named_paths(set.update_mask.as_ref()).unwrap_or_default() {
                    if !paths.contains(path) {
                        paths.push(path.clone());
                    }
                }
            }

            // The write is then refused, as it would be by itself.
            if !set.etag.is_empty() && read.is_none_or(|read| read.etag != set.etag) {
                etag.clone_from(&set.etag);
            }
        }
        set_fields(result, paths, etag)
    }

    /// The one write that takes the place of these, for the flag as the earlier steps leave it in `rehearsed`.
    pub fn after_steps(&self, before: &State, rehearsed: &State) -> Result<SetFlagRequest, Status> {
        let [read, held] = [before, rehearsed]
            .map(|state| state.flag(environment_of(&self.name), key_of(&self.name)));
        let result = self.result(rehearsed, read.as_ref())?;
        Ok(self.as_one(result, held.as_ref(), read.as_ref()))
    }
}

/// The edit of an `EditFlag`.
const fn edit_of(operation: &Operation) -> Option<&Edit> {
    match operation {
        Operation::EditFlag(request) => request.edit.as_ref(),
        _ => None,
    }
}
