//! Gives an environment the flags of another one, turned off.

use std::collections::BTreeSet;

use featureops_proto::internal::cut::more_text;
use featureops_proto::internal::names;
use featureops_proto::v1::not_copied::Kind;
use featureops_proto::v1::{self, NotCopied};

use super::{Node, Problem};
use crate::format::plural;

/// Far more than the flags that a cluster can hold need.
const BATCHES_MAX: u32 = 10_000;

#[derive(Debug, Clone, Default)]
pub struct Started {
    pub flag_count: u32,
    pub segments: BTreeSet<String>,
    /// Those that the environment had already, with other users.
    pub differing_segments: BTreeSet<String>,
    pub not_copied: Vec<NotCopied>,
}

/// Copies every flag that `to` lacks, in as many writes as it takes. After a failure, another call goes on with the rest.
pub async fn start(
    node: &impl Node,
    from: &str,
    to: &str,
    is_dry_run: bool,
) -> Result<Started, Problem> {
    let mut started = Started::default();
    for batch in 0..BATCHES_MAX {
        let request = v1::PromoteFlagsRequest {
            from: names::environment(from),
            to: names::environment(to),
            start_off: true,
            request_id: batch.to_string(),
            validate_only: is_dry_run,
            ..Default::default()
        };
        let done = node.write(request).await?;

        // A repeated request names the flags of its first attempt as changed, and those that are still missing as differences.
        let missing = done.differences.first().map(|difference| &difference.flag);
        let is_complete = done.remaining_count == 0
            && missing.is_none_or(|flag| done.changed.first() == Some(flag));

        started.flag_count += done.changed_count;
        started.segments.extend(done.copied_segments);
        started.differing_segments.extend(done.differing_segments);
        if batch == 0 {
            started.not_copied = done.not_copied;
        }
        if is_dry_run || is_complete {
            started.flag_count += done.remaining_count;
            return Ok(started);
        }
    }
    Err(Problem::Refused(format!(
        "Flags of {from} are still missing after {BATCHES_MAX} writes."
    )))
}

/// As "The experiments of 2 flags: cart, search".
#[must_use]
pub fn not_copied_text(entry: &NotCopied) -> String {
    let flags = plural(entry.flag_count.into(), "flag");
    let what = match entry.kind() {
        Kind::Flag => format!("{flags} whose rules or prerequisites would not work there"),
        Kind::Experiment => format!("The running experiment of {flags}"),
        Kind::Rollout => format!("The rollout of {flags}"),
        Kind::Schedules => format!("The scheduled changes of {flags}"),
        Kind::Guardrails => format!("The guardrails of {flags}"),
        Kind::KillSwitch => format!("The kill switch of {flags}"),
        Kind::Overrides => format!("The named users of {flags}"),
        Kind::Unspecified => format!("Other settings of {flags}"),
    };
    let left_out = (entry.flag_count as usize).saturating_sub(entry.flags.len());
    let keys: Vec<String> = entry
        .flags
        .iter()
        .cloned()
        .chain(more_text(left_out))
        .collect();
    format!("{what}: {}", keys.join(", "))
}
