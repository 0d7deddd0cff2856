//! Reports what an exported document omits, which makes locally evaluating clients differ from the server.
//!
//! It covers the omissions that a flag's author cannot see: segment lists, and prerequisites that flagd's
//! rules cannot express.

use featureops_proto::internal::cut::{Cut, more_text};
use featureops_proto::internal::flag::serves_safe;
use featureops_proto::v1;

use super::export::{Others, SyncForm, by_key, key};
use super::{prerequisites, rules, segments};
use crate::limits;

/// What is left out of a flag's entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum What {
    /// The members of a segment's list.
    SegmentList,
    /// A prerequisite, which then counts as not met.
    Prerequisite,
}

/// One thing that a document leaves out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeftOut {
    /// The flag's key.
    pub flag: String,
    /// What is left out.
    pub what: What,
    /// A description of the consequence.
    pub message: String,
}

/// The omissions of these flags' document, up to a limit. `flags` must be the whole environment, because
/// flags may depend on each other.
#[must_use]
pub fn left_out(
    flags: &[v1::Flag],
    environment: &v1::Environment,
    segments: &[v1::Segment],
) -> Vec<LeftOut> {
    let by_flag = left_out_of(flags, environment, segments);
    let all = flags.iter().flat_map(&by_flag);
    let (mut told, left_out) = Cut::new(all, limits::MAX_WARNINGS).into_parts();
    if let Some(more) = more_text(left_out)
        && let Some(last) = told.last_mut()
    {
        last.message = format!("{}; {more}", last.message);
    }
    told.shrink_to_fit();
    told
}

/// All omissions per flag, for callers that need only some flags.
pub fn left_out_of<'a>(
    flags: &'a [v1::Flag],
    environment: &'a v1::Environment,
    segments: &'a [v1::Segment],
) -> impl Fn(&v1::Flag) -> Vec<LeftOut> + 'a {
    let form = SyncForm::of(environment).with_segments(segments);
    let by_key = by_key(flags);
    move |flag| {
        let others = |id: &str| by_key.get(id).copied();
        let mut all = Vec::new();
        if flag.archived || flag.trip.is_some() {
            return all;
        }
        let Some(id) = key(flag) else {
            return all;
        };
        let mut add = |what, message| {
            all.push(LeftOut {
                flag: id.to_owned(),
                what,
                message,
            })
        };

        let effect_or = |otherwise: &'static str| {
            if withholds(flag, &form, &others) {
                "keep out every user whom the flag's rules might keep out"
            } else {
                otherwise
            }
        };

        let conditions = flag.rules.iter().flat_map(|rule| &rule.conditions);
        for segment in segments::with_lists(conditions, form.segments()) {
            let effect = effect_or("treat it as empty");
            let message = format!(
                "the list of segment {segment} is not exported: third-party in-process providers {effect}"
            );
            add(What::SegmentList, message);
        }

        if depends_on_others(flag) {
            for why in prerequisites::lost(flag, &form, &others) {
                let effect = effect_or("treat it as not met");
                let message = format!(
                    "a prerequisite is not exported ({why}): third-party in-process providers {effect}"
                );
                add(What::Prerequisite, message);
            }
        }

        all
    }
}

/// The keys of the flags that keep users out by something that a document cannot say, such as a block list. Their entries
/// keep out everyone who might be among those users.
#[must_use]
pub fn withheld(
    flags: &[v1::Flag],
    environment: &v1::Environment,
    segments: &[v1::Segment],
) -> Vec<String> {
    let form = SyncForm::of(environment).with_segments(segments);
    let by_key = by_key(flags);
    let others = |id: &str| by_key.get(id).copied();

    let withheld = flags.iter().filter(|flag| withholds(flag, &form, &others));
    withheld.filter_map(key).map(str::to_owned).collect()
}

fn withholds(flag: &v1::Flag, form: &SyncForm<'_>, others: Others<'_>) -> bool {
    if flag.archived || flag.disabled || serves_safe(flag) {
        return false;
    }

    let inlining = form.segments().inlining();
    rules::targeting(flag, &inlining);
    inlining.withholds.get()
        || (depends_on_others(flag) && prerequisites::withholds(flag, form, others))
}

/// Without rules, a flag serves its default whether or not its prerequisites are met.
fn depends_on_others(flag: &v1::Flag) -> bool {
    let varies = !flag.rules.is_empty() || !flag.targeting.is_empty() || flag.allocation.is_some();
    varies && !flag.prerequisites.is_empty()
}
