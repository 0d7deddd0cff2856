//! The remaining steps of an upgrade, from what each member says about itself.

use featureops_cluster::Surveyed;
use featureops_proto::v1::upgrade_member::Role;
use featureops_proto::v1::{UpgradeMember, UpgradePlan};
use featureops_state::FEATURE_LEVEL;

const fn role_of(member: &Surveyed) -> Role {
    match (member.leads, member.voter) {
        (true, _) => Role::Leader,
        (false, true) => Role::Voter,
        (false, false) => Role::Learner,
    }
}

/// A release's sort key, by Semantic Versioning 2.0.0, section 11: numeric parts (0.10.0 is after 0.9.0),
/// with a prerelease (0.10.0-rc.1) before its release and build metadata ignored. An invalid version sorts
/// first.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Release<'t> {
    numbers: Vec<u64>,
    is_final: bool,
    suffix: Vec<Identifier<'t>>,
}

/// A part of a suffix; numbers come before words.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Identifier<'t> {
    Number(u64),
    Word(&'t str),
}

impl<'t> Release<'t> {
    fn of(text: &'t str) -> Self {
        let text = text.split_once('+').map_or(text, |(release, _)| release);
        let (numbers, suffix) = text.split_once('-').unwrap_or((text, ""));
        let mut numbers: Vec<u64> = numbers
            .split('.')
            .map(str::parse)
            .collect::<Result<_, _>>()
            .unwrap_or_default();

        // 0.2 is 0.2.0.
        while numbers.last() == Some(&0) {
            numbers.pop();
        }
        let identifier = |part: &'t str| {
            part.parse()
                .map_or(Identifier::Word(part), Identifier::Number)
        };

        let suffix: Vec<_> = suffix
            .split('.')
            .filter(|part| !part.is_empty())
            .map(identifier)
            .collect();

        Self {
            numbers,
            is_final: suffix.is_empty(),
            suffix,
        }
    }
}

/// A member's progress: its feature level and release.
fn reach(member: &Surveyed) -> (u32, Release<'_>) {
    (member.feature_level_max, Release::of(&member.release))
}

/// Plans the upgrade from the members' responses: non-voting nodes first, and the leader last so that its
/// successor runs the new release. `is_led` says whether there is a quorum.
#[must_use]
pub fn plan(feature_level: u32, mut members: Vec<Surveyed>, is_led: bool) -> UpgradePlan {
    members.sort_by_key(|member| (role_of(member) as i32, member.node));
    let heard = || members.iter().filter(|member| member.fault.is_none());
    let newest = heard().max_by_key(|member| reach(member));
    let newest_release = newest
        .map(|member| member.release.clone())
        .unwrap_or_default();
    let mut steps = Vec::new();
    for member in members.iter().filter(|member| member.fault.is_some()) {
        let why = member.fault.as_deref().unwrap_or_default();
        let hint = match is_led {
            true => format!(
                "start it, or remove it permanently (featureops cluster remove {})",
                member.node
            ),
            false => "start it, or fix the network; nothing else is possible without a majority"
                .to_owned(),
        };

        steps.push(format!(
            "node {} is unreachable ({why}): {hint}",
            member.node
        ));
    }

    let next_leader = heard()
        .find(|member| member.voter && !member.leads)
        .map(|member| member.node);

    // Without a quorum, stopping another node would make things worse.
    let behind =
        |member: &&Surveyed| is_led && newest.is_some_and(|newest| reach(member) < reach(newest));
    for member in heard().filter(behind) {
        let node = member.node;
        let hand_over = match next_leader.filter(|_| member.leads) {
            Some(next) => {
                format!(
                    "make node {next} the leader (featureops cluster transfer-leader {next}); then "
                )
            }
            None => String::new(),
        };

        let is_held_back = member.release == newest_release;
        let setting = if is_held_back {
            " without feature_level_max"
        } else {
            ""
        };
        steps.push(format!(
            "{hand_over}stop node {node} ({}, release {}, supports level {}), start release {} on its data \
             folder{setting}, and wait until 'featureops cluster members' shows it caught up",
            role_of(member).as_str_name().to_lowercase(),
            member.release,
            member.feature_level_max,
            newest_release
        ));
    }

    let is_heard = members.iter().all(|member| member.fault.is_none());
    let all_know = heard()
        .map(|member| member.feature_level_max)
        .min()
        .filter(|_| is_heard)
        .unwrap_or_default();

    if steps.is_empty() && all_know > feature_level {
        steps.push(format!(
            "wait a few seconds: the cluster raises itself to level {all_know}, which cannot be undone"
        ));
    } else if steps.is_empty() && feature_level < FEATURE_LEVEL {
        steps.push(format!(
            "to let the cluster raise itself to level {FEATURE_LEVEL}, restart each node without the setting \
             feature_level_max"
        ));
    }

    UpgradePlan {
        feature_level,
        feature_level_max: all_know,
        members: members
            .into_iter()
            .map(|member| UpgradeMember {
                node: member.node,
                role: role_of(&member).into(),
                release: member.release,
                feature_level: member.feature_level_max,
                fault: member.fault.unwrap_or_default(),
            })
            .collect(),
        steps,
        ..UpgradePlan::default()
    }
}

/// Why each member that blocks the raise does so.
pub fn blockers(members: &[Surveyed]) -> impl Iterator<Item = String> {
    members.iter().filter_map(|member| match &member.fault {
        Some(fault) => Some(format!("node {} is unreachable ({fault})", member.node)),
        None if member.feature_level_max < FEATURE_LEVEL => Some(format!(
            "node {} (release {}) supports up to {}",
            member.node, member.release, member.feature_level_max
        )),
        None => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(node: u64, (voter, leads): (bool, bool), release: &str, level: u32) -> Surveyed {
        Surveyed {
            node,
            voter,
            leads,
            release: release.to_owned(),
            feature_level_max: level,
            ..Surveyed::default()
        }
    }

    #[test]
    fn releases_are_compared_as_numbers() {
        let rising = [
            "",
            "0.1.0",
            "0.2.0",
            "0.9.0",
            "0.10.0-rc.2",
            "0.10.0-rc.10",
            "0.10.0",
            "0.10.1",
            "1.0.0",
            "9.0.0",
            "10.0.0",
        ];

        for (before, after) in rising.iter().zip(&rising[1..]) {
            assert!(Release::of(before) < Release::of(after), "{before} {after}");
        }
        assert_eq!(Release::of("0.2"), Release::of("0.2.0"));
        assert_eq!(Release::of("0.2.0+a"), Release::of("0.2.0+b"));
        let members = vec![
            member(1, (true, true), "0.9.0", 11),
            member(2, (true, false), "0.10.0", 11),
        ];

        let steps = plan(11, members, true).steps;
        assert_eq!(steps.len(), 1, "{steps:#?}");
        assert!(
            steps[0].contains("stop node 1") && steps[0].contains("start release 0.10.0"),
            "{steps:#?}"
        );
    }

    #[test]
    fn non_voters_go_first_the_leader_last_and_then_the_level() {
        let members = vec![
            member(1, (true, true), "0.1", 10),
            member(2, (true, false), "0.1", 10),
            member(3, (true, false), "0.2", 11),
            member(4, (false, false), "0.1", 10),
        ];

        let planned = plan(10, members.clone(), true);
        let order: Vec<u64> = planned.members.iter().map(|member| member.node).collect();
        assert_eq!(order, [4, 2, 3, 1]);
        assert_eq!((planned.feature_level, planned.feature_level_max), (10, 10));
        assert_eq!(planned.steps.len(), 3, "{:#?}", planned.steps);
        assert!(planned.steps[0].starts_with(
            "stop node 4 (learner, release 0.1, supports level 10), start release 0.2"
        ));
        assert!(planned.steps[1].starts_with("stop node 2"));
        assert!(
            planned.steps[2].starts_with("make node 2 the leader")
                && planned.steps[2].contains("then stop node 1")
        );

        let blocking: String = blockers(&members).collect();
        for node in ["node 1 ", "node 2 ", "node 4 "] {
            assert!(blocking.contains(node), "{blocking}");
        }
        assert!(!blocking.contains("node 3 "));

        let through: Vec<Surveyed> = members
            .into_iter()
            .map(|member| Surveyed {
                release: "0.2".into(),
                feature_level_max: 11,
                ..member
            })
            .collect();

        let planned = plan(10, through.clone(), true);
        assert!(planned.steps.len() == 1 && planned.steps[0].contains("raises itself to level 11"));
        assert_eq!(blockers(&through).next(), None);
        assert!(plan(11, through.clone(), true).steps.is_empty());

        let mut silent = through;
        silent[1].fault = Some("no answer".into());
        let planned = plan(10, silent.clone(), true);
        assert!(
            planned.feature_level_max == 0
                && planned.steps[0].contains("node 2 is unreachable (no answer)")
        );

        assert!(
            planned.steps[0].contains("cluster remove 2"),
            "{:#?}",
            planned.steps
        );

        assert!(
            blockers(&silent)
                .collect::<String>()
                .contains("node 2 is unreachable")
        );

        // Only one of three voters is left, on an old release, so the plan must not remove or stop anything.
        silent[0].release = "0.1".into();
        silent[2].fault = Some("no answer".into());
        let steps = plan(10, silent, false).steps;
        assert!(
            steps.len() == 2
                && steps
                    .iter()
                    .all(|step| step.contains(": start it, or fix the network")),
            "{steps:#?}"
        );
    }

    #[test]
    fn a_cluster_that_is_held_back_is_told_the_setting() {
        let mut members = vec![
            member(1, (true, true), "0.2", 10),
            member(2, (true, false), "0.2", 10),
        ];
        let steps = plan(10, members.clone(), true).steps;
        assert!(steps.len() == 1 && steps[0].contains("without the setting feature_level_max"));

        members[1].feature_level_max = 11;
        let steps = plan(10, members, true).steps;
        assert!(steps.len() == 1 && steps[0].contains("without feature_level_max"));
    }
}
