//! The steward: the cluster's administrator. It forms the cluster, re-adds nodes that lost their disk,
//! replaces machines, transfers leadership and drains nodes, and finally makes sure that every node is a
//! voter.

use std::collections::BTreeSet;
use std::time::Duration;

use featureops_api::rpc::cluster_service_client::ClusterServiceClient;
use featureops_api::rpc::upgrade_service_client::UpgradeServiceClient;
use featureops_proto::v1::member::Role;
use featureops_proto::v1::{self};
use featureops_state::{FEATURE_LEVEL, ROLLING_LEVEL};
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use super::{RunContext, Stage};
use crate::machine::Machine;
use crate::rng::SeededRng;
use crate::trace::now_micros;
use crate::workload::caller::{Answer, Caller};

/// Pause between polls.
const LOOK: Duration = Duration::from_millis(250);
/// Polls to wait for a replacement machine to be ready before giving up.
const LOOKS_MAX: u64 = 40;

/// A coverage counter.
pub const RAISED: &str = "feature level raised";
/// See [`RAISED`].
pub const KEPT_OUT: &str = "older release kept out";

/// The membership change in progress. There is at most one.
enum Work {
    None,
    /// The machine lost its disk: remove its old member, then promote the new one.
    Readmit {
        machine: u64,
        removed: bool,
        /// The data folder's id on the lost disk; 0 until looked up.
        lost: u64,
    },
    /// A spare joins as a non-voting node, then replaces the machine as a voter.
    Replace {
        old: u64,
        new: u64,
        looks: u64,
    },
    /// A spare joins as a non-voting node and leaves again.
    Visit {
        machine: u64,
        looks: u64,
    },
    /// A machine with an old release asks to join, and must be rejected.
    Outdated {
        machine: u64,
        looks: u64,
    },
}

struct Steward {
    simulation: RunContext,
    caller: Caller,
    rng: SeededRng,
    request: u64,
    work: Work,
    drained: BTreeSet<u64>,
    next_ms: u64,
    /// The cluster is at the newest feature level.
    raised: bool,
}

/// Manages the cluster until the run closes and every node is a voter.
pub async fn run(simulation: RunContext) -> turmoil::Result {
    let caller = simulation.caller("steward", "human:steward");
    let rng = SeededRng::new(simulation.plan.seed, "steward");
    let work = Work::None;
    let drained = BTreeSet::new();
    let mut steward = Steward {
        simulation,
        caller,
        rng,
        request: 0,
        work,
        drained,
        next_ms: 8_000,
        raised: false,
    };

    loop {
        tokio::time::sleep(LOOK).await;
        let leader = steward.simulation.leader.get();
        if let Some(machine) = steward.machine(leader)
            && steward.rng.percent(70)
        {
            steward.caller.move_to(&machine.name);
        }

        let act = |channel, request| async move {
            ClusterServiceClient::new(channel)
                .get_cluster(request)
                .await
        };

        let asked = steward
            .caller
            .call("look at cluster", v1::GetClusterRequest::default(), act)
            .await;

        let Some(cluster) = asked.ok() else {
            if steward.simulation.given_up.get() && steward.simulation.stage.reached(Stage::Closing)
            {
                return Ok(());
            }

            continue;
        };

        let closing = steward.simulation.stage.reached(Stage::Closing);
        if steward.simulation.given_up.get() {
            // A halted state machine cannot promote or remove members.
            if closing {
                return Ok(());
            }
            continue;
        }

        if !steward.is_told(&cluster) {
            continue;
        }
        if steward.tend(&cluster).await && closing {
            return Ok(());
        }
        let now_ms = now_micros() / 1_000;
        if !steward.simulation.stage.reached(Stage::Healed) && now_ms >= steward.next_ms {
            let most = steward.simulation.plan.churn_max_ms;
            steward.next_ms = now_ms.saturating_add(steward.rng.between(500, most));
            if steward.simulation.plan.upgrades {
                steward.note_raise().await;
            }
            steward.churn(&cluster).await;
        }
    }
}

fn role(cluster: &v1::Cluster, node: u64) -> Option<Role> {
    cluster
        .members
        .iter()
        .find(|member| member.node == node)
        .map(v1::Member::role)
}

impl Steward {
    /// Whether this view of the cluster is the newest leader's. A lagging node's view is no basis for
    /// removing a member or considering a change done.
    fn is_told(&self, cluster: &v1::Cluster) -> bool {
        cluster.leader == cluster.node
            && cluster.leader != 0
            && cluster.term >= self.simulation.leader.term()
    }

    fn machine(&self, number: u64) -> Option<Machine> {
        self.simulation
            .machines
            .iter()
            .find(|machine| machine.number == number)
            .cloned()
    }

    fn request_id(&mut self) -> String {
        self.request = self.request.saturating_add(1);
        format!("steward-{}", self.request)
    }

    async fn ask<Q, R>(
        &mut self,
        what: &str,
        request: Q,
        act: impl Fn(Channel, Request<Q>) -> R,
    ) -> Answer<v1::Cluster>
    where
        Q: Clone,
        R: Future<Output = Result<Response<v1::Cluster>, Status>>,
    {
        let answer = self.caller.call(what, request, act).await;
        if matches!(answer, Answer::Ok(_)) {
            self.simulation.trace.note("steward", what);
        }
        answer
    }

    /// Takes the next step. Returns true if the leader reports all expected voters and no change is in
    /// progress.
    async fn tend(&mut self, cluster: &v1::Cluster) -> bool {
        self.take_up();
        match self.work {
            Work::None => {}
            Work::Readmit {
                machine,
                removed,
                lost,
            } => self.readmit(cluster, machine, removed, lost).await,
            Work::Replace { old, new, looks } => self.replace(cluster, old, new, looks).await,
            Work::Visit { machine, looks } => self.visit(cluster, machine, looks).await,
            Work::Outdated { machine, looks } => self.keep_out(cluster, machine, looks),
        }

        let visitor = match self.work {
            Work::Replace { new, .. } => new,
            Work::Visit { machine, .. } | Work::Outdated { machine, .. } => machine,
            _ => 0,
        };

        let mut whole = !matches!(self.work, Work::None) || self.clear(cluster).await;
        let powered: Vec<u64> = self
            .simulation
            .machines
            .iter()
            .filter(|machine| machine.life.is_powered() && machine.number != visitor)
            .map(|machine| machine.number)
            .collect();

        for number in powered {
            match role(cluster, number) {
                Some(Role::Learner) => {
                    whole = false;
                    self.promote(number).await;
                }
                Some(_) => {}
                None => whole = false,
            }
        }

        if self.simulation.stage.reached(Stage::Closing) {
            for node in std::mem::take(&mut self.drained) {
                self.drain(node, true).await;
            }
        }

        whole && matches!(self.work, Work::None) && self.drained.is_empty()
    }

    /// Starts handling a disk loss that a fault caused.
    fn take_up(&mut self) {
        let lost = self.simulation.works.get();
        if matches!(self.work, Work::None) && lost != 0 {
            self.work = Work::Readmit {
                machine: lost,
                removed: false,
                lost: 0,
            };
        }
    }

    fn done(&mut self, what: &'static str) {
        self.simulation.trace.note("steward", what);
        self.simulation
            .history
            .write(|seen| seen.ended_well.push(what));
        self.work = Work::None;
        self.simulation.works.end();
    }

    async fn promote(&mut self, node: u64) {
        let request = v1::PromoteMemberRequest {
            node,
            request_id: self.request_id(),
        };
        let act = |channel, request| async move {
            ClusterServiceClient::new(channel)
                .promote_member(request)
                .await
        };
        let _ = self.ask(&format!("promote {node}"), request, act).await;
    }

    async fn remove(&mut self, node: u64) -> bool {
        let request = v1::RemoveMemberRequest {
            node,
            request_id: self.request_id(),
            ..Default::default()
        };
        let act = |channel, request| async move {
            ClusterServiceClient::new(channel)
                .remove_member(request)
                .await
        };
        matches!(
            self.ask(&format!("remove {node}"), request, act).await,
            Answer::Ok(_)
        )
    }

    /// `lost` is the id of the lost data folder. The node number is not enough, because a retried removal
    /// could hit the node after it has rejoined.
    async fn readmit(&mut self, cluster: &v1::Cluster, machine: u64, removed: bool, lost: u64) {
        let known = cluster.members.iter().find(|member| member.node == machine);
        let known = known
            .and_then(|member| u64::from_str_radix(&member.incarnation, 16).ok())
            .unwrap_or(0);
        let lost = if lost == 0 { known } else { lost };
        if !removed {
            // An unanswered removal may have succeeded, so check the current membership.
            let removed = known != lost || known == 0 || self.remove(machine).await;
            self.work = Work::Readmit {
                machine,
                removed,
                lost,
            };

            return;
        }

        match role(cluster, machine) {
            Some(Role::Voter | Role::Leader) => self.done("readmitted"),
            // A delayed removal can still hit the node after it has rejoined.
            None if self.send_back(machine).await => {
                self.machine(machine)
                    .inspect(|machine| machine.life.set_powered(true));
            }
            _ => {}
        }
    }

    async fn replace(&mut self, cluster: &v1::Cluster, old: u64, new: u64, looks: u64) {
        let votes = |node| matches!(role(cluster, node), Some(Role::Voter | Role::Leader));
        if votes(new) && role(cluster, old).is_none() {
            if let Some(machine) = self.machine(old) {
                machine.life.retire();
            }
            self.done("replaced");
            return;
        }

        self.work = Work::Replace {
            old,
            new,
            looks: looks.saturating_add(1),
        };

        if role(cluster, new) == Some(Role::Learner) {
            let request = v1::ReplaceMemberRequest {
                old_node: old,
                new_node: new,
                request_id: self.request_id(),
            };

            let act = |channel, request| async move {
                ClusterServiceClient::new(channel)
                    .replace_member(request)
                    .await
            };

            let _ = self
                .ask(&format!("replace {old} by {new}"), request, act)
                .await;
        } else if votes(new) {
            // The change is half done, so just remove the old member.
            self.remove(old).await;
        } else if looks > LOOKS_MAX && self.send_back(new).await {
            self.done("not replaced");
        }
    }

    /// Stops and empties a node that says it cannot join with its data, and returns whether it did. That
    /// happens after a removal, or if the admitting leader lost leadership before the admission was committed.
    async fn send_back(&mut self, new: u64) -> bool {
        let Some(machine) = self.machine(new) else {
            return false;
        };
        let mut caller = Caller::new(
            "steward",
            "human:steward",
            &machine.name,
            self.simulation.trace.clone(),
        );

        let act = |channel, request| async move {
            ClusterServiceClient::new(channel)
                .get_cluster(request)
                .await
        };

        let told = caller
            .call("ask the newcomer", v1::GetClusterRequest::default(), act)
            .await
            .ok();

        let is_sent_back = |cluster: v1::Cluster| {
            cluster.joins.contains("has existing data") || !cluster.excluded.is_empty()
        };
        let is_emptied = told.is_some_and(is_sent_back);
        if is_emptied {
            machine.life.retire();
        }
        is_emptied
    }

    async fn visit(&mut self, cluster: &v1::Cluster, machine: u64, looks: u64) {
        let knows = role(cluster, machine).is_some();
        self.work = Work::Visit {
            machine,
            looks: looks.saturating_add(1),
        };
        if looks <= LOOKS_MAX / 2 && !self.simulation.stage.reached(Stage::Healed) {
            return;
        }
        // Retire it first, because it could be admitted at any time while it runs.
        match self
            .machine(machine)
            .filter(|machine| machine.life.is_powered())
        {
            Some(machine) => machine.life.retire(),
            None if knows => drop(self.remove(machine).await),
            None => self.done("visited"),
        }
    }

    /// Removes a retired machine that a delayed join request made a member.
    async fn clear(&mut self, cluster: &v1::Cluster) -> bool {
        let machines = self.simulation.machines.iter();
        let gone = machines
            .filter(|machine| !machine.life.is_powered())
            .map(|machine| machine.number);
        let Some(left) = gone
            .into_iter()
            .find(|number| role(cluster, *number).is_some())
        else {
            return true;
        };
        self.remove(left).await;
        false
    }

    /// Notes when the cluster has raised its feature level by itself.
    async fn note_raise(&mut self) {
        if self.raised {
            return;
        }
        let act = |channel, request| async move {
            UpgradeServiceClient::new(channel)
                .get_upgrade_plan(request)
                .await
        };

        let request = v1::GetUpgradePlanRequest {};
        let plan = self.caller.call("upgrade plan", request, act).await.ok();
        if plan.is_some_and(|plan| plan.feature_level == FEATURE_LEVEL) {
            self.raised = true;
            self.simulation.trace.note("steward", RAISED);
            self.simulation
                .history
                .write(|seen| seen.ended_well.push(RAISED));
        }
    }

    /// Lets an old release try to join for a while. It must not become a member.
    fn keep_out(&mut self, cluster: &v1::Cluster, machine: u64, looks: u64) {
        if self
            .machine(machine)
            .is_some_and(|machine| machine.life.level_max().is_none())
        {
            // It was upgraded with all the others meanwhile.
            self.work = Work::Visit { machine, looks };
            return;
        }

        self.work = Work::Outdated {
            machine,
            looks: looks.saturating_add(1),
        };

        let is_in = role(cluster, machine).is_some();
        if is_in {
            let fault = format!(
                "node {machine} knows less than the cluster's feature level, and was let in"
            );
            self.simulation.history.write(|seen| seen.ended.push(fault));
        }

        let has_asked = looks > LOOKS_MAX / 2;
        if is_in || has_asked || self.simulation.stage.reached(Stage::Healed) {
            if let Some(machine) = self.machine(machine) {
                machine.life.set_level_max(None);
                machine.life.retire();
            }

            self.done(if has_asked && !is_in {
                KEPT_OUT
            } else {
                "outdated"
            });
        }
    }

    async fn drain(&mut self, node: u64, undo: bool) {
        let request = v1::DrainMemberRequest {
            node,
            undo,
            validate_only: false,
            request_id: self.request_id(),
        };

        let act = |channel, request| async move {
            ClusterServiceClient::new(channel)
                .drain_member(request)
                .await
        };

        let drained = self
            .ask(&format!("drain {node} {undo}"), request, act)
            .await;
        match drained {
            Answer::Ok(_) | Answer::Unknown(_) if !undo => drop(self.drained.insert(node)),
            Answer::Unknown(_) => drop(self.drained.insert(node)),
            _ => {}
        }
    }

    /// Performs one administrative action on the loaded cluster.
    async fn churn(&mut self, cluster: &v1::Cluster) {
        let voters: Vec<u64> = cluster
            .members
            .iter()
            .filter(|member| matches!(member.role(), Role::Voter | Role::Leader))
            .map(|member| member.node)
            .collect();

        let Some(node) = self.rng.pick(&voters).copied() else {
            return;
        };
        let is_spare = |machine: &&Machine| {
            !machine.life.is_powered() && role(cluster, machine.number).is_none()
        };
        let spare = self.simulation.machines.iter().find(is_spare).cloned();
        match self.rng.between(0, 9) {
            0..=2 => {
                let request = v1::TransferLeadershipRequest {
                    node,
                    request_id: self.request_id(),
                };

                let act = |channel, request| async move {
                    ClusterServiceClient::new(channel)
                        .transfer_leadership(request)
                        .await
                };

                let _ = self.ask(&format!("transfer to {node}"), request, act).await;
            }
            3..=4 => match self.drained.pop_first() {
                Some(drained) => self.drain(drained, true).await,
                None => self.drain(node, false).await,
            },
            5 => {
                let owner_weight = u32::try_from(self.rng.between(1, 300)).unwrap_or(100);
                let request = v1::SetOwnerWeightRequest {
                    node,
                    owner_weight,
                    validate_only: false,
                    request_id: self.request_id(),
                };

                let act = |channel, request| async move {
                    ClusterServiceClient::new(channel)
                        .set_owner_weight(request)
                        .await
                };

                let _ = self.ask(&format!("weigh {node}"), request, act).await;
            }
            _ => {
                let Some(spare) = spare.filter(|_| self.simulation.works.begin(node)) else {
                    return;
                };
                let outdated = self.raised && self.rng.percent(60);
                spare.life.set_level_max(outdated.then_some(ROLLING_LEVEL));
                spare.life.set_powered(true);
                self.work = if outdated {
                    Work::Outdated {
                        machine: spare.number,
                        looks: 0,
                    }
                } else if self.rng.percent(70) {
                    Work::Replace {
                        old: node,
                        new: spare.number,
                        looks: 0,
                    }
                } else {
                    Work::Visit {
                        machine: spare.number,
                        looks: 0,
                    }
                };
            }
        }
    }
}
