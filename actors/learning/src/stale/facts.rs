//! A flag's history, with what its scans cannot tell and what its import said.

use super::{CodeReferences, FlagHistory};

#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct FlagFacts {
    pub history: FlagHistory,
    /// Why a flag without references may still be in the code.
    doubt: Option<String>,
    pub import: Option<Import>,
    /// The holdout that keeps a variant from before a ship, where that and no running experiment keeps the flag in use.
    pub holdout: Option<String>,
}

/// The import of a flag that is older than its arrival here.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct Import {
    pub day: i64,
    /// The product that it came from.
    pub source: String,
    /// The history's last change is a guess, because the export has no date for it.
    pub is_undated: bool,
    /// It was marked stale there, and serves here what it served there.
    pub is_stale: bool,
}

impl FlagFacts {
    /// A `doubt` matters only without references. The scans then count as if there were none.
    pub fn new(mut history: FlagHistory, doubt: Option<String>) -> Self {
        let doubt = doubt.filter(|_| {
            history
                .code
                .as_ref()
                .is_some_and(|code| code.references == 0)
        });
        history.code.take_if(|_| doubt.is_some());
        Self {
            history,
            doubt,
            import: None,
            holdout: None,
        }
    }

    pub fn doubt(&self) -> Option<&str> {
        self.doubt.as_deref()
    }
}

impl FlagHistory {
    /// The last day on which the flag was still in the code, if it seems to have left it.
    /// `last_reference_day` is when a scan last found it.
    pub fn last_day_in_code(&self, last_reference_day: Option<i64>) -> Option<i64> {
        let is_referenced = self.code.as_ref().is_some_and(|code| code.references > 0);
        let scanned = last_reference_day.filter(|_| !is_referenced);
        let used = self
            .usage
            .iter()
            .filter(|usage| usage.variants.values().any(|count| *count > 0));
        let evaluated = used.map(|usage| usage.day).max();
        if self.hidden_clients {
            scanned.or(evaluated.filter(|_| !is_referenced))
        } else {
            // Old releases can evaluate a flag long after its code was removed.
            scanned.into_iter().chain(evaluated).min()
        }
    }

    /// The history as it was on a day when the flag was still in the code.
    pub(super) fn while_in_code(mut self, day: i64) -> Self {
        self.usage.retain(|usage| usage.day <= day);
        self.kept_day = self.kept_day.filter(|kept| *kept <= day);
        self.code = self.code.map(|_| CodeReferences {
            scan_day: day,
            references: 1,
            dynamic_keys: 0,
        });
        self
    }
}
