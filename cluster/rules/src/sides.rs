//! The two sides of a change: a flag with the segments and prerequisites that it reads.

use std::collections::BTreeMap;

use featureops_proto::v1::{Flag, SegmentClause};

/// Who belongs to a segment, on one side of a change.
#[derive(Debug, Clone, Default)]
pub struct Members {
    pub clauses: Vec<SegmentClause>,
    /// Whether its list has users whom the other side's list lacks.
    pub lists_others: bool,
}

/// The flags and segments that a flag may read, by id.
///
/// Whatever the change alters must be on both sides, and so must everything through which the flag reads it. What is left
/// out counts as unchanged, and as able to give any user any answer.
#[derive(Debug, Clone, Default)]
pub struct Surroundings {
    pub flags: BTreeMap<String, Flag>,
    pub segments: BTreeMap<String, Members>,
}

static UNCHANGED: Surroundings = Surroundings {
    flags: BTreeMap::new(),
    segments: BTreeMap::new(),
};

/// A flag before or after a change, with the output fields that evaluation reads, such as `allocation` and `trip`.
#[derive(Debug, Clone, Copy)]
pub struct Side<'a> {
    pub flag: &'a Flag,
    pub surroundings: &'a Surroundings,
}

impl<'a> Side<'a> {
    /// A flag whose segments and prerequisites do not change.
    #[must_use]
    pub fn alone(flag: &'a Flag) -> Self {
        Self {
            flag,
            surroundings: &UNCHANGED,
        }
    }
}

/// Names a side.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum When {
    Before,
    After,
}

/// A value for each side.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Both<T> {
    pub before: T,
    pub after: T,
}

impl<T: Copy> Both<T> {
    pub(crate) const fn new(before: T, after: T) -> Self {
        Self { before, after }
    }

    pub(crate) const fn at(self, when: When) -> T {
        match when {
            When::Before => self.before,
            When::After => self.after,
        }
    }
}

/// The variant that a user gets. `None` stands for the fallback value in the caller's code.
pub(crate) type Served<'a> = Option<&'a str>;

/// What one user gets on each side, which may be equal.
pub(crate) type Move<'a> = Both<Served<'a>>;
