//! Vocabularies that messages store as text: verdicts, findings, kinds of change and checklist points.
//!
//! The text is stored and released, so it never changes. Messages keep it as a string, so that a word
//! of a newer release passes through. Other code writes and reads it only through this module.

macro_rules! vocabulary {
    ($(#[$doc:meta])* $name:ident { $($variant:ident = $text:literal,)* }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum $name {
            $($variant,)*
        }

        impl $name {
            const ALL: &[Self] = &[$(Self::$variant,)*];

            /// The text that a message stores.
            #[must_use]
            pub const fn as_str(self) -> &'static str {
                match self {
                    $(Self::$variant => $text,)*
                }
            }

            /// The word with this text. It is `None` for a word that this release does not know.
            #[must_use]
            pub fn of(text: &str) -> Option<Self> {
                Self::ALL.iter().copied().find(|word| word.as_str() == text)
            }
        }

        impl PartialEq<$name> for String {
            fn eq(&self, word: &$name) -> bool {
                self == word.as_str()
            }
        }

        impl PartialEq<$name> for &str {
            fn eq(&self, word: &$name) -> bool {
                *self == word.as_str()
            }
        }
    };
}

vocabulary! {
    /// What a result recommends for a variant. The last four say how a metric moved, where no recommendation rests on it.
    VerdictWord {
        Ship = "ship",
        Kill = "kill",
        Iterate = "iterate",
        KeepRunning = "keep_running",
        Blocked = "blocked",
        Better = "better",
        Worse = "worse",
        Mixed = "mixed",
        Inconclusive = "inconclusive",
    }
}

vocabulary! {
    /// The findings and notes on a result that code tells apart. The others are only displayed.
    FindingId {
        AheadOfExposure = "ahead_of_exposure",
        ChangedSplit = "changed_split",
        Diluted = "diluted",
        Dominated = "dominated",
        Early = "early",
        Edited = "edited",
        HistoryGap = "history_gap",
        IncompleteWindows = "incomplete_windows",
        Interaction = "interaction",
        Late = "late",
        LinkConflicts = "link_conflicts",
        LoadedRamp = "loaded_ramp",
        LostLinks = "lost_links",
        MissingColumn = "missing_column",
        Moved = "moved",
        NoInterval = "no_interval",
        NoOutcomes = "no_outcomes",
        NoTraffic = "no_traffic",
        NoValues = "no_values",
        OutsideWindow = "outside_window",
        SampleRatio = "sample_ratio",
        SharedDevices = "shared_devices",
        ShortLoadPeriod = "short_load_period",
        SilentGuardrail = "silent_guardrail",
        SkippedLoad = "skipped_load",
        UnitsInTwoArms = "units_in_two_arms",
        Unmatched = "unmatched",
        Unrecorded = "unrecorded",
        UnsettledRows = "unsettled_rows",
        WaitingFull = "waiting_full",
        Zombie = "zombie",
    }
}

vocabulary! {
    /// What made a new version of a flag.
    ChangeKind {
        Archive = "archive",
        CloseEnrollment = "close enrollment",
        CompleteRollout = "complete rollout",
        GrowLayerShare = "grow layer share",
        Guardrail = "guardrail",
        Holdout = "holdout",
        Import = "import",
        Pause = "pause",
        Reallocate = "reallocate",
        RecountUsers = "recount users",
        Resume = "resume",
        Revert = "revert",
        RevertDecision = "revert decision",
        Rollout = "rollout",
        Set = "set",
        SetAllocation = "set allocation",
        SetAutonomy = "set autonomy",
        ShrinkLayerShare = "shrink layer share",
        Start = "start",
        Stop = "stop",
        Trip = "trip",
    }
}

vocabulary! {
    /// The points of an experiment's checklist, apart from the one for each variant that could ship.
    ChecklistPoint {
        Hypothesis = "hypothesis",
        Guardrails = "guardrails",
        History = "history",
        Size = "size",
        Duration = "duration",
        Window = "window",
        Flag = "flag",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    macro_rules! assert_texts {
        ($name:ident, $released:literal) => {
            let texts: Vec<&str> = $name::ALL.iter().map(|word| word.as_str()).collect();
            assert_eq!(texts.join(", "), $released);
            for word in $name::ALL {
                assert_eq!($name::of(word.as_str()), Some(*word));
            }
            assert_eq!($name::of("from a newer release"), None);
        };
    }

    #[test]
    fn every_word_keeps_its_released_text() {
        assert_texts!(
            VerdictWord,
            "ship, kill, iterate, keep_running, blocked, \
             better, worse, mixed, inconclusive"
        );
        assert_texts!(
            FindingId,
            "ahead_of_exposure, changed_split, diluted, dominated, early, \
             edited, history_gap, incomplete_windows, interaction, late, link_conflicts, \
             loaded_ramp, lost_links, missing_column, moved, no_interval, \
             no_outcomes, no_traffic, no_values, outside_window, sample_ratio, \
             shared_devices, short_load_period, silent_guardrail, skipped_load, units_in_two_arms, \
             unmatched, unrecorded, unsettled_rows, waiting_full, zombie"
        );
        assert_texts!(
            ChangeKind,
            "archive, close enrollment, complete rollout, grow layer share, guardrail, \
             holdout, import, pause, reallocate, recount users, \
             resume, revert, revert decision, rollout, set, \
             set allocation, set autonomy, shrink layer share, start, stop, \
             trip"
        );
        assert_texts!(
            ChecklistPoint,
            "hypothesis, guardrails, history, size, duration, \
             window, flag"
        );
    }
}
