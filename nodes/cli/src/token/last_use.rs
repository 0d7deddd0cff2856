//! Shows when tokens were last used, and whose uses are missing.

use featureops_proto::internal::cut::more_text;
use featureops_proto::v1;
use featureops_proto::v1::missing_uses::Cause;
use featureops_terminal::page::{Page, Tone};
use featureops_text::span::moment_text;
use prost_types::Timestamp;

const GAPS_HEADING: &str = "Uses may be missing";

/// The last use of one of the token's secrets.
pub fn text(token: &v1::Token, time: Option<Timestamp>) -> String {
    match time {
        Some(time) => moment_text(Some(&time)),
        None if token.uses_known_time.is_some() && token.missing_uses.is_empty() => {
            "never".to_owned()
        }
        None => "unknown".to_owned(),
    }
}

/// Says how far the times of one token can be trusted.
pub fn describe(page: &mut Page, token: &v1::Token) {
    if token.uses_known_time.is_some() && token.missing_uses.is_empty() {
        let time = moment_text(token.uses_known_time.as_ref());
        page.blank();
        page.line(
            Tone::Faint,
            format!("All nodes and relays have reported their uses up to {time}."),
        );
    }
    let mut earlier = token.earlier_secrets.iter();
    if token.uses_known_time.is_some() && earlier.any(|secret| secret.last_use_time.is_some()) {
        page.line(
            Tone::Plain,
            "To see which applications use an earlier secret, run: featureops token apps",
        );
    }
    describe_gaps(page, std::slice::from_ref(token));
}

/// Names each gap once, however many of the tokens have it.
pub fn describe_gaps(page: &mut Page, tokens: &[v1::Token]) {
    let mut lines = Vec::new();
    for token in tokens {
        for line in gap_lines(&token.missing_uses, token.missing_uses_left_out) {
            if !lines.contains(&line) {
                lines.push(line);
            }
        }
    }
    page.section(GAPS_HEADING, Tone::Warn, lines);
}

pub fn gap_lines(gaps: &[v1::MissingUses], left_out: u32) -> Vec<String> {
    let more = more_text(left_out as usize);
    gaps.iter().map(gap_text).chain(more).collect()
}

fn gap_text(gap: &v1::MissingUses) -> String {
    let start = moment_text(gap.start_time.as_ref());
    let end = moment_text(gap.end_time.as_ref());
    let has_ended = gap.end_time.is_some();
    let server = match gap.node {
        0 => format!("relay {}", gap.relay),
        node => format!("node {node}"),
    };

    match gap.cause() {
        Cause::NotRecorded if has_ended => format!("the record begins at {end}"),
        Cause::NotRecorded => "the record has not begun yet".to_owned(),
        Cause::NotReporting if has_ended => {
            format!("{server} ran a release that reports no uses, until {end}")
        }
        Cause::NotReporting => {
            format!("{server} has reported no uses; if it runs an older release, upgrade it")
        }
        Cause::Silent => {
            format!("{server} has not reported since {start}; see 'featureops doctor'")
        }
        Cause::Lost => {
            format!("{server} ended without reporting its uses between {start} and {end}")
        }
        Cause::Full => {
            let callers = match gap.token.as_str() {
                "" => "a token, or the callers without one,".to_owned(),
                token => format!("token {token}"),
            };
            format!(
                "{callers} had too many applications, so some that were seen up to {end} are not listed; give all processes of an application the same name"
            )
        }
        Cause::Unspecified => "the node names a cause that this release does not know".to_owned(),
    }
}
