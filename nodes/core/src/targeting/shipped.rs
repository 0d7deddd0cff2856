//! What a ship to an audience leaves: the winner as the default, behind a rule that keeps everyone else on the earlier variant.
//!
//! Nobody wrote that rule, so it is no exclusion.

use featureops_proto::internal::flag::{is_audience_rule, off_variant};
use featureops_proto::internal::targeting::{add_last_rule, pin_ramps};
use featureops_proto::v1::condition::Operator;
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{Condition, Flag, Rule};

use super::share::serves;

/// The variant that a rule keeps for the users outside an experiment's audience. `None` for any other rule.
pub(super) fn outsiders_variant<'a>(flag: &Flag, rule: &'a Rule) -> Option<&'a str> {
    let (Some(Serve::Variant(variant)), [only]) = (&rule.serve, rule.conditions.as_slice()) else {
        return None;
    };
    let is_left = is_audience_rule(flag, &rule.id) && only.operator() == Operator::NotInSegment;
    is_left.then_some(variant.as_str())
}

/// The flag with an ordinary rule for each shipped audience, and the earlier variant as its default. A release to everyone else
/// starts from that. `flag` has its output fields, and no running experiment.
#[must_use]
pub fn with_winners_as_rules(mut flag: Flag) -> Flag {
    let off = off_variant(&flag).cloned();
    let is_exclusion = |rule: &Rule| {
        !rule.conditions.is_empty() && off.as_ref().is_some_and(|off| serves(rule, off))
    };

    for at in (0..flag.rules.len()).rev() {
        let rule = flag.rules.get(at);
        let Some(earlier) = rule.and_then(|rule| outsiders_variant(&flag, rule)) else {
            continue;
        };
        let earlier = earlier.to_owned();
        let outside = flag.rules.remove(at).conditions;
        let inside = Vec::from_iter(outside.into_iter().map(|condition| Condition {
            operator: Operator::InSegment.into(),
            ..condition
        }));

        pin_ramps(&mut flag);
        if let Some(winner) = flag.default_variant.replace(earlier) {
            add_last_rule(&mut flag, &winner, 0);
        }

        // Only the audience has reached the later rules. An exclusion must also hold for the users who reach it from now on.
        let later = flag.rules.iter_mut().skip(at);
        for rule in later.filter(|rule| !is_exclusion(rule)) {
            rule.conditions.extend_from_slice(&inside);
        }
    }
    flag
}
