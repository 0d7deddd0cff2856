//! The edits that apply across environments, and the operations that they need in one.

use featureops_proto::internal::flag::{FIELDS, Kind, copy, differing, set_fields};
use featureops_proto::v1::ask_step::Request as Operation;
use featureops_proto::v1::{self, Flag};

use super::Outcome;
use crate::format::key_of;

#[derive(Debug, Clone)]
pub enum Edit {
    Archive,
    /// Brings a flag back as it was when it was archived.
    Restore,
    Labels(Box<Labels>),
}

/// The labels that a person has edited. The others keep the value that they have in each environment.
#[derive(Debug, Clone, Default)]
pub struct Labels {
    /// Has the new values of the fields at `paths`.
    pub values: Flag,
    pub paths: Vec<String>,
    pub added_tags: Vec<String>,
    pub removed_tags: Vec<String>,
}

impl Labels {
    #[must_use]
    pub fn is_label(path: &str) -> bool {
        FIELDS
            .iter()
            .any(|(name, kind)| *name == path && *kind == Kind::Label)
    }

    /// What an editor has changed. Tags count one by one, so that another environment keeps its own.
    #[must_use]
    pub fn between(before: &Flag, after: &Flag) -> Self {
        let only_in = |one: &Flag, other: &Flag| {
            let tags = one.tags.iter().filter(|tag| !other.tags.contains(tag));
            tags.cloned().collect()
        };
        let mut paths = differing(before, after);
        paths.retain(|path| Self::is_label(path) && path != "tags");
        Self {
            values: after.clone(),
            paths,
            added_tags: only_in(after, before),
            removed_tags: only_in(before, after),
        }
    }

    /// What people call the edited labels. Empty if there are none.
    #[must_use]
    pub fn names(&self) -> Vec<String> {
        let has_tags = !(self.added_tags.is_empty() && self.removed_tags.is_empty());
        let names = self.paths.iter().map(|path| path.replace('_', " "));
        names.chain(has_tags.then(|| "tags".to_owned())).collect()
    }

    fn operation(&self, flag: &Flag) -> Option<Operation> {
        let mut edited = flag.clone();
        for path in &self.paths {
            copy(&mut edited, &self.values, path);
        }
        edited.tags.retain(|tag| !self.removed_tags.contains(tag));
        for tag in &self.added_tags {
            if !edited.tags.contains(tag) {
                edited.tags.push(tag.clone());
            }
        }

        let paths = differing(flag, &edited);
        let mut written = Flag {
            name: flag.name.clone(),
            ..Flag::default()
        };
        for path in &paths {
            copy(&mut written, &edited, path);
        }
        (!paths.is_empty())
            .then(|| Operation::SetFlag(set_fields(written, paths, flag.etag.clone())))
    }
}

impl Edit {
    #[must_use]
    pub const fn title(&self) -> &'static str {
        match self {
            Self::Archive => "Archive",
            Self::Restore => "Restore",
            Self::Labels(_) => "Change labels",
        }
    }

    /// `None` if the flag needs none.
    fn operation(&self, flag: &Flag) -> Option<Operation> {
        let name = flag.name.clone();
        let etag = flag.etag.clone();
        match (self, flag.archived) {
            (Self::Archive, false) => Some(Operation::ArchiveFlag(v1::ArchiveFlagRequest {
                name,
                etag,
                ..Default::default()
            })),
            (Self::Restore, true) => Some(Operation::RevertFlag(v1::RevertFlagRequest {
                name,
                etag,
                to_version: flag.flag_version,
                ..Default::default()
            })),
            (Self::Labels(labels), false) => labels.operation(flag),
            _ => None,
        }
    }

    /// The flags that change, with their operations, in an order that prerequisites allow.
    pub(super) fn operations(&self, flags: Vec<Flag>) -> Result<Vec<(Flag, Operation)>, Outcome> {
        if flags.is_empty() {
            return Err(Outcome::Absent);
        }
        if matches!(self, Self::Labels(_)) && flags.iter().all(|flag| flag.archived) {
            return Err(Outcome::Archived);
        }

        let mut flags = prerequisites_first(flags);
        if matches!(self, Self::Archive) {
            flags.reverse();
        }
        let operations: Vec<(Flag, Operation)> = flags
            .into_iter()
            .filter_map(|flag| self.operation(&flag).map(|operation| (flag, operation)))
            .collect();

        if operations.is_empty() {
            return Err(Outcome::Unchanged);
        }
        Ok(operations)
    }
}

fn prerequisites_first(mut waiting: Vec<Flag>) -> Vec<Flag> {
    let mut ordered = Vec::new();
    while !waiting.is_empty() {
        let is_waiting = |key: &str| waiting.iter().any(|flag| key_of(&flag.name) == key);
        let is_free = |flag: &Flag| {
            !flag
                .prerequisites
                .iter()
                .any(|needed| is_waiting(&needed.flag))
        };

        // Archived flags can form a cycle, which the review then refuses.
        let next = waiting.iter().position(is_free).unwrap_or(0);
        ordered.push(waiting.remove(next));
    }
    ordered
}
