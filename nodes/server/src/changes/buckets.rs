//! Warns of a share that adds to the buckets of an earlier rule, such as an imported rollout.

use featureops_core::targeting::share::{ALL, serves};
use featureops_evaluation::lint;
use featureops_proto::internal::flag::on_variant;
use featureops_proto::v1::ask_step::Request as Operation;
use featureops_proto::v1::condition::Operator;
use featureops_proto::v1::edit_flag_request::Edit;
use featureops_proto::v1::{ChangeRequest, Condition, Flag, Rule};
use featureops_text::format::key_of;
use featureops_text::words;

/// The variant and the audience, if the operation gives a part of that audience a variant of this flag.
fn share_of<'a>(operation: &'a Operation, flag: &Flag) -> Option<(&'a str, &'a [Condition])> {
    match operation {
        Operation::EditFlag(request) if request.name == flag.name => match &request.edit {
            Some(Edit::TurnOn(share)) if (1..ALL).contains(&share.basis_points.unwrap_or(ALL)) => {
                Some((share.variant.as_str(), share.conditions.as_slice()))
            }
            _ => None,
        },
        Operation::StartRollout(start) => {
            let rollout = start.rollout.as_ref()?;
            let is_same_flag = key_of(&rollout.name) == key_of(&flag.name);
            is_same_flag.then_some((rollout.variant.as_str(), rollout.conditions.as_slice()))
        }
        _ => None,
    }
}

/// Whether a condition selects a range of buckets that is not empty.
fn selects_buckets(condition: &Condition) -> bool {
    condition.operator() == Operator::InBuckets
        && condition.values.first() != condition.values.last()
}

/// `flag` is the definition after the change. A share for the rule's own audience is refused, so this finds the other overlaps.
pub(super) fn added_share(flag: &Flag, change: &ChangeRequest) -> Option<String> {
    let rule = change.operations.iter().find_map(|step| {
        let (named, audience) = share_of(step.request.as_ref()?, flag)?;
        let variant = if named.is_empty() {
            on_variant(flag)?.as_str()
        } else {
            named
        };

        // An audience that names buckets was chosen to fit them.
        if audience.iter().any(selects_buckets) {
            return None;
        }

        let adds = |rule: &&Rule| {
            let both = [rule.conditions.as_slice(), audience].concat();
            serves(rule, variant)
                && rule.conditions.iter().any(selects_buckets)
                && lint::contradiction(&both).is_none()
        };
        flag.rules
            .iter()
            .take_while(|rule| !lint::covers(&rule.conditions, audience))
            .find(adds)
    })?;

    Some(format!(
        "{}: this share adds to the buckets of the rule {}: {}. Where both apply, more users get the variant than either says. To prevent that, remove the rule or leave its audience out.",
        key_of(&flag.name),
        rule.id,
        words::rule(rule)
    ))
}
