//! Reads an imported flagd document, and decides for each flag what replaces the live one and what stays.

use std::collections::{BTreeMap, BTreeSet};

use featureops_core::publish::publisher::READ_MAX;
use featureops_core::refusal::{self, Hinted as _};
use featureops_core::replication::replica::Replica;
use featureops_evaluation::CompileError;
use featureops_evaluation::flagd::{self, LeftOut, What};
use featureops_flagfile::Vendor;
use featureops_proto::v1::{Environment, Flag, ImportFlagsRequest, ImportWarning, Purpose};
use featureops_proto::{Collection, id_of};
use featureops_state::MAX_SEGMENTS;
use tonic::Status;

use super::super::import_merge::Merge;
use super::{goes, loses_prerequisites, staying, warning_of};

/// Parses a document, and returns the names of the flags that it replaces. A flag whose entry equals its own
/// export is kept unchanged.
pub(super) fn taken_in(
    replica: &Replica,
    request: &ImportFlagsRequest,
    environment: &str,
    present: &Environment,
) -> Result<(flagd::Imported, BTreeSet<String>, Merge), CompileError> {
    // Without a document, flags are written as they are given.
    let is_file =
        !request.document.is_empty() || (request.flags.is_empty() && request.segments.is_empty());
    let mut read = read_request(request, is_file, environment, present)?;
    let (mut warnings, more) = read.take_warnings();
    let native: BTreeSet<&String> = request.flags.iter().map(|flag| &flag.name).collect();

    let said: Vec<_> = read
        .flags
        .iter()
        .map(featureops_core::plan::parts::digests)
        .collect();

    let mut held = live_flags(replica, environment, &read.flags);
    let flags: Vec<Flag> = held.values().cloned().collect();
    let segments = replica.read(|state| state.segments(environment, "", MAX_SEGMENTS));
    let again = flagd::again(&read.flags, &flags, present, &segments);
    let left_out = flagd::left_out_of(&flags, present, &segments);
    let mut replaced = BTreeSet::new();
    let mut replaced_by_document = BTreeMap::new();

    for flag in &mut read.flags {
        let path = format!("flags.{}", id_of(&flag.name, Collection::Flags));
        let held = held.remove(&flag.name).filter(|held| !held.archived);

        // Vendors call a flag temporary by default, which must not undo a person's decision that it stays.
        let stays =
            |flag: &Flag| matches!(flag.purpose(), Purpose::Operational | Purpose::Permanent);
        if flag.origin.is_some()
            && flag.purpose() != Purpose::Permanent
            && held.as_ref().is_some_and(stays)
        {
            flag.set_purpose(Purpose::Unspecified);
        }

        let (Some(held), again) = (held, again.get(&flag.name)) else {
            replaced.insert(flag.name.clone());
            continue;
        };

        if flag.variants.is_empty() && !held.variants.is_empty() && !flag.disabled {
            let message = "has no variants and would replace a flag that has some; add them, or archive the flag";
            return Err(CompileError {
                path,
                value: String::new(),
                message: message.to_owned(),
            });
        }

        warnings.extend(flag_set_warning(
            present,
            &held,
            &read.environment,
            flag,
            &path,
        ));
        if again.is_none() || native.contains(&flag.name) {
            replaced.insert(flag.name.clone());
            if !native.contains(&flag.name) {
                replaced_by_document.insert(flag.name.clone(), held);
            }
            continue;
        }

        if again == Some(&flagd::Again::OtherWeights) {
            let message = "unchanged, because a running experiment controls its weights; change them in the experiment";
            warnings.push(ImportWarning {
                path,
                message: message.to_owned(),
                hint: "use `experiment set-allocation`".to_owned(),
            });
        }

        keep_definition(flag, held);
    }

    let mut merge = Merge::new(
        request.conflicts(),
        request.source.clone(),
        request.projects.clone(),
    );
    if is_file {
        let state = replica.copy();
        let mut said = said.into_iter();
        merge.compare_keys(&state, environment, &read.flags);
        read.flags.retain_mut(|flag| {
            merge.flag(&state, environment, flag, said.next().unwrap_or_default())
        });
    }

    for flag in &read.flags {
        if let Some(held) = replaced_by_document.get(&flag.name) {
            warnings.extend(losses(flag, held, &read.environment, left_out(held)));
        }
    }

    if read.environment.evaluators != present.evaluators
        || read.environment.metadata != present.metadata
    {
        let prunes_all = request.prune
            && replica
                .read(|state| merge.pruned(state, environment))
                .is_none();

        let others = staying(replica, environment, &read.flags, prunes_all);
        warnings.extend(flagd::confine(&mut read, present, &others));
    }

    read.warnings = warnings;
    read.more = more;
    Ok((read, replaced, merge))
}

/// Warns of what a live flag loses by its merged replacement. `left_out` is what the live flag's export lacks.
fn losses(
    merged: &Flag,
    held: &Flag,
    environment: &Environment,
    mut left_out: Vec<LeftOut>,
) -> Vec<ImportWarning> {
    // An edited export that is reimported already has this omission.
    left_out.retain(|lost| lost.what == What::Prerequisite && loses_prerequisites(merged, held));

    let path = format!("flags.{}", id_of(&merged.name, Collection::Flags));
    let omissions = left_out.into_iter().map(warning_of);
    omissions
        .chain(goes(merged, held, environment, &path))
        .collect()
}

/// The refusal of a document that cannot be taken in.
pub(super) fn refused(error: &CompileError) -> Status {
    // A listed flag's key is refused with its value only if two flag sets have it.
    let is_listed_key = error.path.starts_with("flags[") && error.path.ends_with("].key");
    let status = refusal::invalid(&error.path, &error.value, &error.message);
    if is_listed_key && !error.value.is_empty() {
        status.hint("use `flag import --select SET --environment SET`")
    } else {
        status
    }
}

/// Parses the document, and adds the flags that the request gives in native form. Those win over the document's.
fn read_request(
    request: &ImportFlagsRequest,
    is_file: bool,
    environment: &str,
    present: &Environment,
) -> Result<flagd::Imported, CompileError> {
    let document = if is_file {
        request.document.as_str()
    } else {
        r#"{"flags":{}}"#
    };

    if let Some(vendor) = serde_json::from_str(document)
        .ok()
        .and_then(|parsed| Vendor::of(&parsed))
    {
        let message =
            "this export is not a flagd document; `featureops flag import` converts it".to_owned();
        return Err(CompileError {
            path: "document".to_owned(),
            value: vendor.to_string(),
            message,
        });
    }

    let mut read = flagd::import(document, environment, present)?;
    let native: BTreeSet<&String> = request.flags.iter().map(|flag| &flag.name).collect();
    read.flags.retain(|flag| !native.contains(&flag.name));
    for given in &request.flags {
        let flag = Flag {
            origin: given.origin.clone(),
            ..featureops_proto::internal::flag::definition(given)
        };

        let located = |error: CompileError| CompileError {
            path: format!(
                "flags.{}.{}",
                id_of(&flag.name, Collection::Flags),
                error.path
            ),
            ..error
        };

        featureops_evaluation::check(&flag, &read.environment).map_err(located)?;
        featureops_evaluation::internal::check_nesting(&flag, None).map_err(located)?;
        read.flags.push(flag);
    }

    for imported_segment in &request.segments {
        featureops_evaluation::check_segment(
            &imported_segment.segment.clone().unwrap_or_default(),
        )?;
    }

    Ok(read)
}

/// The live versions of these flags and of their prerequisites, by name.
fn live_flags(replica: &Replica, environment: &str, flags: &[Flag]) -> BTreeMap<String, Flag> {
    let mut held = BTreeMap::new();
    for some in flags.chunks(READ_MAX) {
        let found = replica.read(|state| {
            let flags = some
                .iter()
                .filter_map(|flag| state.flag(environment, id_of(&flag.name, Collection::Flags)));
            let flags: Vec<Flag> = flags.collect();
            let mut all: Vec<Flag> = state.rested_on(environment, &flags).into_values().collect();
            all.extend(flags);
            all
        });

        held.extend(found.into_iter().map(|flag| (flag.name.clone(), flag)));
    }

    held
}

/// Warns that a flag moves to another of flagd's flag sets.
fn flag_set_warning(
    present: &Environment,
    held: &Flag,
    imported: &Environment,
    flag: &Flag,
    path: &str,
) -> Option<ImportWarning> {
    let old = flagd::flag_set(present, held)?;
    let new = flagd::flag_set(imported, flag)?;
    (old != new).then(|| ImportWarning {
        path: path.to_owned(),
        message: format!(
            "moves from flag set '{old}' to '{new}'; to keep both, use one environment per set"
        ),
        hint: String::new(),
    })
}

/// Puts the live definition in the imported flag's place, with the labels that the document gives.
fn keep_definition(flag: &mut Flag, held: Flag) {
    let given = std::mem::replace(flag, held);
    flag.safe_variant = given.safe_variant.or(flag.safe_variant.take());
    if !given.description.is_empty() {
        flag.description = given.description;
    }
    if !given.tags.is_empty() {
        flag.tags = given.tags;
    }
    if !given.owner.is_empty() {
        flag.owner = given.owner;
    }
    if given.purpose != 0 {
        flag.purpose = given.purpose;
    }
    flag.origin = given.origin;
}
