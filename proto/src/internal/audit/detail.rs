//! Writes each audit detail that a program reads back. Its reader follows it.

use crate::v1::change_request;

const COMPLETE: &str = "complete";
const VERSION: &str = "version ";

/// The detail of `rollout.advance`. `next_share` is a percentage, or `None` after the last stage.
#[must_use]
pub fn rollout_advance(next_share: Option<&str>, note: &str) -> String {
    format!("{}: {note}", next_share.unwrap_or(COMPLETE))
}

/// Whether the detail of a `rollout.advance` says that the rollout has completed.
#[must_use]
pub fn completes_rollout(detail: &str) -> bool {
    detail
        .split_once(':')
        .is_some_and(|(stage, _)| stage == COMPLETE)
}

/// The detail of an action on a change request, with the state that the action led to.
#[must_use]
pub fn change_request(state: change_request::State, summary: &str, reason: &str) -> String {
    let state = state.as_str_name().to_lowercase();
    format!("{state}: {summary} {reason}").trim_end().to_owned()
}

/// The state in a change request's detail, and the summary and the reason that follow it.
#[must_use]
pub fn read_change_request(detail: &str) -> Option<(change_request::State, &str)> {
    let (state, text) = detail.split_once(": ")?;
    Some((
        change_request::State::from_str_name(&state.to_uppercase())?,
        text,
    ))
}

/// The detail of `decision.submit`: the decision's name and its status.
#[must_use]
pub fn decision(name: &str, status: &str) -> String {
    format!("{name} {status}")
}

/// The decision that a `decision.submit` recorded.
#[derive(Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SubmittedDecision<'a> {
    pub environment: &'a str,
    pub number: &'a str,
    pub status: &'a str,
}

/// Reads the detail of `decision.submit`. A repeated decision has no name there, and gives `None`.
#[must_use]
pub fn read_decision(detail: &str) -> Option<SubmittedDecision<'_>> {
    let (name, status) = detail.split_once(' ').unwrap_or((detail, ""));
    let name = crate::Name::parse(name, crate::Collection::Decisions).ok()?;
    Some(SubmittedDecision {
        environment: name.environment,
        number: name.id,
        status,
    })
}

/// The detail of a flag's write for which nobody gave a reason.
#[must_use]
pub fn flag_version(version: u64) -> String {
    format!("{VERSION}{version}")
}

/// Whether the detail of a flag's write gives a reason, and not only the new version.
#[must_use]
pub fn gives_reason(detail: &str) -> bool {
    !detail.is_empty() && !detail.starts_with(VERSION)
}

/// A detail with the reason that was given, unless it has that already.
#[must_use]
pub fn with_reason(detail: &str, reason: &str) -> String {
    let reason_start = reason.trim_end_matches('…');
    if reason.is_empty() || (gives_reason(detail) && detail.contains(reason_start)) {
        detail.to_owned()
    } else if detail.is_empty() {
        format!("reason: {reason}")
    } else if gives_reason(detail) {
        format!("{detail}; reason: {reason}")
    } else {
        format!("reason: {reason}; {detail}")
    }
}

/// The detail of an `experiment.stop` that shipped a variant.
#[must_use]
pub fn with_shipped(detail: &str, variant: &str) -> String {
    match detail {
        "" => format!("shipped {variant}"),
        _ => format!("{detail}; shipped {variant}"),
    }
}

/// The detail of `experiment.set_allocation`.
#[must_use]
pub fn allocation(basis_points: &[u32], new_users_only: bool) -> String {
    let scope = if new_users_only { " for new users" } else { "" };
    format!("weights {basis_points:?}{scope}")
}

/// The detail of `experiment.set_allocation` for a person. `share` formats a number of basis points.
#[must_use]
pub fn show_allocation(detail: &str, share: fn(u32) -> String) -> Option<String> {
    let (start, rest) = detail.split_once("weights [")?;
    let (weights, end) = rest.split_once(']')?;
    let shares: Vec<String> = weights
        .split(',')
        .map(|weight| show_number(weight, share))
        .collect();
    Some(format!("{start}to {}{end}", shares.join(", ")))
}

/// The detail of `holdout.set`.
#[must_use]
pub fn holdout(basis_points: u32, everywhere: bool) -> String {
    format!("{basis_points} basis points, everywhere {everywhere}")
}

/// The detail of `experiment.set_layer_share`. Both shares are in basis points.
#[must_use]
pub fn layer_share(before: u32, after: u32, layer: &str) -> String {
    format!("{before} -> {after} of layer {layer}")
}

/// The detail of `holdout.set` or `experiment.set_layer_share` for a person.
/// `share` formats a number of basis points.
#[must_use]
pub fn show_shares(detail: &str, share: fn(u32) -> String) -> String {
    let words = detail
        .replace(" basis points", "")
        .replace("everywhere true", "in all experiments")
        .replace(", everywhere false", "");

    let show_word = |word: &str| match word.strip_suffix(',') {
        Some(word) => show_number(word, share) + ",",
        None => show_number(word, share),
    };

    Vec::from_iter(words.split(' ').map(show_word)).join(" ")
}

/// Formats a word that is a number as a share, and leaves any other word as it is.
fn show_number(word: &str, share: fn(u32) -> String) -> String {
    word.trim().parse().map_or_else(|_| word.to_owned(), share)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn percent(basis_points: u32) -> String {
        format!("{}%", basis_points / 100)
    }

    #[test]
    fn only_the_last_advance_completes_a_rollout() {
        assert!(completes_rollout(&rollout_advance(None, "by ana")));
        assert!(!completes_rollout(&rollout_advance(
            Some("50%"),
            "complete: nearly"
        )));
    }

    #[test]
    fn a_change_request_s_state_is_read_back() {
        use change_request::State;
        for state in [
            State::Pending,
            State::Applied,
            State::Scheduled,
            State::Rejected,
            State::Cancelled,
        ] {
            let detail = change_request(state, "Turn on: search.", "");
            assert_eq!(
                read_change_request(&detail),
                Some((state, "Turn on: search."))
            );
        }
    }

    #[test]
    fn a_decision_is_read_back() {
        let detail = decision("environments/shop/decisions/7", "APPLIED");
        let expected = SubmittedDecision {
            environment: "shop",
            number: "7",
            status: "APPLIED",
        };
        assert_eq!(read_decision(&detail), Some(expected));
        assert_eq!(read_decision("repeated"), None);
    }

    #[test]
    fn a_version_alone_is_no_reason() {
        assert!(!gives_reason(&flag_version(3)));
        assert!(gives_reason("checkout fails"));
    }

    #[test]
    fn a_reason_is_added_once_and_leaves_the_detail_readable() {
        let written = with_reason(&flag_version(3), "legal signed off");
        assert_eq!(written, "reason: legal signed off; version 3");
        assert!(gives_reason(&written));
        assert_eq!(with_reason(&written, "legal signed off"), written);
        assert_eq!(with_reason("paused", ""), "paused");
        assert!(completes_rollout(&with_reason(
            &rollout_advance(None, "by ana"),
            "done"
        )));
    }

    #[test]
    fn basis_points_are_shown_as_shares() {
        let shown = show_allocation(&allocation(&[8_000, 2_000], true), percent);
        assert_eq!(shown.unwrap(), "to 80%, 20% for new users");
        assert_eq!(
            show_shares(&holdout(500, true), percent),
            "5%, in all experiments"
        );
        assert_eq!(show_shares(&holdout(500, false), percent), "5%");
        assert_eq!(
            show_shares(&layer_share(100, 900, "page"), percent),
            "1% -> 9% of layer page"
        );
    }
}
