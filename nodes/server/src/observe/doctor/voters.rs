//! Checks that the cluster has enough voting nodes to survive the loss of one.

use featureops_cluster::Health;
use featureops_text::format::plural;

use super::Finding;

/// The fewest voters that survive a failure.
const SAFE_VOTERS: usize = 3;

pub(super) fn finding(health: &Health) -> Option<Finding> {
    let members = health.members.len();
    if members < 2 {
        return None;
    }

    let voters = health.members.iter().filter(|member| member.voter).count();
    let spare = voters.saturating_sub(1) / 2;
    let mut detail = match spare {
        0 => format!(
            "{voters} of {members} members vote, so losing one voting node stops all writes"
        ),
        _ => format!(
            "{voters} of {members} members vote, so writes survive the loss of {}",
            plural(spare as u64, "voting node")
        ),
    };
    for member in health.members.iter().filter(|member| !member.voter) {
        detail.push_str(&format!("; node {} does not vote", member.node));
    }

    // With fewer members, no promotion would help.
    let lacks_promotion = voters < SAFE_VOTERS && members >= SAFE_VOTERS;
    let finding = Finding::advice(
        "voters",
        lacks_promotion.then(|| detail.clone()),
        detail,
        "give three nodes a vote: featureops cluster promote NODE",
    );
    Some(finding.notable(spare == 0))
}

#[cfg(test)]
mod tests {
    use featureops_cluster::MemberHealth;

    use super::*;

    #[test]
    fn only_a_cluster_that_a_promotion_would_protect_fails() {
        // Voters, members, and whether the check passes and is worth reading.
        for (voters, members, ok, notice) in [
            (1, 2, true, true),
            (2, 2, true, true),
            (1, 3, false, false),
            (2, 3, false, false),
            (3, 3, true, false),
            (3, 7, true, false),
        ] {
            let member = |node| MemberHealth {
                node,
                voter: node <= voters,
                ..MemberHealth::default()
            };
            let health = Health {
                members: (1..=members).map(member).collect(),
                ..Health::default()
            };

            let check = finding(&health).unwrap().check();
            assert_eq!((check.ok, check.notice), (ok, notice), "{}", check.detail);
        }
    }
}
