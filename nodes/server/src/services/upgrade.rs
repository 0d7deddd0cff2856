//! The upgrade service: each member's release and feature level, the next step, and the cluster's feature
//! level.

use std::sync::Arc;

use featureops_api::rpc::upgrade_service_server::UpgradeService;
use featureops_cluster::Surveyed;
use featureops_core::request::Reply;
use featureops_core::sent::sent;
use featureops_core::{Write, refusal};
use featureops_proto::internal::levels;
use featureops_proto::log::{self, MemberLevel, entry};
use featureops_proto::v1::upgrade_member::Role;
use featureops_proto::v1::{
    FeatureLevel, GetUpgradePlanRequest, RaiseLevelRequest, UpgradeMember, UpgradePlan,
};
use featureops_serving::host::Host;
use featureops_state::State;
use tonic::{Request, Response, Status};

use crate::services::person;

/// The service.
pub struct Upgrades(pub Arc<Host>);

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

        steps.push(format!(
            "{hand_over}stop node {node} ({}, release {}, supports level {}), start release {} on its data \
             folder, and wait until 'featureops cluster members' shows it caught up",
            role_of(member).as_str_name().to_lowercase(),
            if member.release.is_empty() { "unknown" } else { &member.release },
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
            "featureops upgrade raise --to {all_know}: this cannot be undone, and releases without this \
             level can no longer join"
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
        levels: levels::SUMMARIES
            .iter()
            .map(|(feature_level, brings)| FeatureLevel {
                feature_level: *feature_level,
                brings: featureops_text::stored::display(brings),
            })
            .collect(),
    }
}

/// Rejects a level that a member does not support or did not confirm.
fn check(level: u32, members: &[Surveyed]) -> Result<(), Status> {
    if let Some(silent) = members.iter().find(|member| member.fault.is_some()) {
        return Err(refusal::not_now(format!(
            "node {} is unreachable ({}), so its support for level {level} is unknown: start it, or remove \
             it",
            silent.node,
            silent.fault.as_deref().unwrap_or_default()
        )));
    }

    let behind: Vec<String> = members
        .iter()
        .filter(|member| member.feature_level_max < level)
        .map(|member| {
            format!(
                "node {} (release {}) supports up to {}",
                member.node, member.release, member.feature_level_max
            )
        })
        .collect();

    if behind.is_empty() {
        return Ok(());
    }
    Err(refusal::not_now(format!(
        "not every member supports feature level {level}: {}; upgrade them first (featureops upgrade plan)",
        behind.join(", ")
    )))
}

#[tonic::async_trait]
impl UpgradeService for Upgrades {
    async fn get_upgrade_plan(&self, _: Request<GetUpgradePlanRequest>) -> Reply<UpgradePlan> {
        let health = self.0.replica.health();
        if let Some(why) = health
            .excluded
            .or(health.joins.filter(|_| health.cluster == 0))
        {
            return Err(refusal::not_now(format!(
                "this node is not an active cluster member; try another one: {why}"
            )));
        }
        let members = self.0.replica.member().survey().await;
        let is_led = self.0.replica.health().missing.is_none();
        Ok(Response::new(plan(
            self.0.replica.read(State::feature_level),
            members,
            is_led,
        )))
    }

    async fn raise_level(&self, request: Request<RaiseLevelRequest>) -> Reply<UpgradePlan> {
        person(&self.0, &request)?;
        let (from, request) = sent(request);
        let level = request.feature_level;
        if level == 0 {
            return Err(refusal::invalid(
                "feature_level",
                level,
                "is not a feature level; levels start at 1",
            ));
        }

        self.0.accepts_writes()?;
        let members = self.0.replica.member().survey().await;
        check(level, &members)?;
        let said = members.iter().map(|member| MemberLevel {
            node: member.node,
            release: member.release.clone(),
            feature_level: member.feature_level_max,
        });

        let command = entry::Command::RaiseLevel(log::RaiseLevel {
            feature_level: level,
            members: said.collect(),
        });

        let write = Write::new(&from, &request.request_id, request.validate_only, command);
        let raised = self
            .0
            .write(write, |state, _| Some(state.feature_level()))
            .await?;

        Ok(Response::new(plan(raised, members, true)))
    }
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
            member(1, (true, true), "0.9.0", 2),
            member(2, (true, false), "0.10.0", 2),
        ];

        let steps = plan(2, members, true).steps;
        assert_eq!(steps.len(), 1, "{steps:#?}");
        assert!(
            steps[0].contains("stop node 1") && steps[0].contains("start release 0.10.0"),
            "{steps:#?}"
        );
    }

    #[test]
    fn non_voters_go_first_the_leader_last_and_then_the_level() {
        let members = vec![
            member(1, (true, true), "0.1", 1),
            member(2, (true, false), "0.1", 1),
            member(3, (true, false), "0.2", 2),
            member(4, (false, false), "0.1", 1),
        ];

        let planned = plan(1, members.clone(), true);
        let order: Vec<u64> = planned.members.iter().map(|member| member.node).collect();
        assert_eq!(order, [4, 2, 3, 1]);
        assert_eq!((planned.feature_level, planned.feature_level_max), (1, 1));
        assert_eq!(planned.steps.len(), 3, "{:#?}", planned.steps);
        assert!(planned.steps[0].starts_with(
            "stop node 4 (learner, release 0.1, supports level 1), start release 0.2"
        ));
        assert!(planned.steps[1].starts_with("stop node 2"));
        assert!(
            planned.steps[2].starts_with("make node 2 the leader")
                && planned.steps[2].contains("then stop node 1")
        );

        let refused = check(2, &members).unwrap_err();
        for node in ["node 1 ", "node 2 ", "node 4 "] {
            assert!(refused.message().contains(node), "{}", refused.message());
        }
        assert!(!refused.message().contains("node 3 "));

        let through: Vec<Surveyed> = members
            .into_iter()
            .map(|member| Surveyed {
                release: "0.2".into(),
                feature_level_max: 2,
                ..member
            })
            .collect();

        let planned = plan(1, through.clone(), true);
        assert!(planned.steps.len() == 1 && planned.steps[0].contains("upgrade raise --to 2"));
        check(2, &through).unwrap();
        assert!(plan(2, through.clone(), true).steps.is_empty());

        let mut silent = through;
        silent[1].fault = Some("no answer".into());
        let planned = plan(1, silent.clone(), true);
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
            check(2, &silent)
                .unwrap_err()
                .message()
                .contains("node 2 is unreachable")
        );

        // Only one of three voters is left, on an old release, so the plan must not remove or stop anything.
        silent[0].release = "0.1".into();
        silent[2].fault = Some("no answer".into());
        let steps = plan(1, silent, false).steps;
        assert!(
            steps.len() == 2
                && steps
                    .iter()
                    .all(|step| step.contains(": start it, or fix the network")),
            "{steps:#?}"
        );
    }
}
