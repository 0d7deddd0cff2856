//! Tests a value per user, such as revenue, for a collapse of the number of buyers.
//!
//! Order values vary so much that a test of their mean needs a thousand users even if the variant sells nothing. The exact
//! test on buyers needs about twenty in control. The ledger does not count buyers, so they are estimated in two ways.

use featureops_core::Core;
use featureops_decision::harms::lost_buyers;
use featureops_guard::Cell;
use featureops_proto::v1::{DecisionInputs, GuardRule, Int128, SlotMoments};
use featureops_state::apply::measurement::MeasuredUsers;
use featureops_state::guards::{CLUSTERS, GuardPlan};

use crate::guard::read::Window;
use crate::guard::reserved::Senders;

/// The orders of at most this many last periods are read.
const MAX_PERIODS: i64 = 360;
/// From this many groups of users with an order on, the number of groups says little about the number of buyers.
const CROWDED_GROUPS: f64 = 24.0;

#[derive(Clone, Copy)]
pub struct Collapse {
    pub ln_evidence: f64,
    /// It shows only with events from browsers.
    pub untrusted: bool,
}

/// How many distinct users have made these orders. One user's many orders fall into one group, and count once.
fn buyers_of_orders(orders: &Cell) -> f64 {
    let all = CLUSTERS as f64;
    let groups = orders.clusters.iter().filter(|[_, sum]| *sum > 0.0).count() as f64;
    if groups < CROWDED_GROUPS {
        return (-all * (1.0 - groups / all).ln()).min(orders.events);
    }

    // The groups' counts have a variance of their mean times the orders of a typical buyer.
    let scale = orders.events / orders.clusters.iter().map(|[count, _]| count).sum::<f64>();
    let mean = orders.events / all;
    let squares: f64 = orders
        .clusters
        .iter()
        .map(|[count, _]| (scale * count - mean).powi(2))
        .sum();
    let orders_of_buyer = squares / (all - 1.0) / mean;
    (orders.events / orders_of_buyer.max(1.0)).max(groups)
}

/// The buyers of control and of the variant, from the orders of this stage.
fn from_orders(
    window: &Window<'_>,
    plan: &GuardPlan,
    variant: &str,
    rule: &GuardRule,
    senders: Senders,
) -> [f64; 2] {
    let (observed, _) = window.observe(&plan.flag, rule, false, senders);
    let [control, treated] = [plan.control(), variant].map(|name| {
        let cells = observed
            .split
            .measured
            .values
            .get(name)
            .into_iter()
            .flatten();
        let mut orders = Cell::default();
        cells.for_each(|(_, cell)| orders.add(cell));
        orders
    });

    let in_control = buyers_of_orders(&control);
    let by_orders = treated.events * in_control / control.events.max(1.0);
    [in_control, buyers_of_orders(&treated).max(by_orders)]
}

/// Each variant's buyers from the ledger's sums, and whether browsers have added to them. There are at least sum² / squares buyers.
///
/// This estimate is low, but it leaves out the orders of users who never saw the flag.
fn from_ledger(sums: &DecisionInputs, metric: &str) -> Option<([f64; 2], bool)> {
    let slot = sums
        .metrics
        .iter()
        .find(|input| input.metric == metric)?
        .slot as usize;
    let cells = |arm: usize| {
        sums.strata
            .iter()
            .filter_map(move |cohort| cohort.arms.get(arm))
    };
    let read = |part: &Option<Int128>| part.as_ref().map_or(0, Int128::get) as f64;
    let total = |arm: usize, part: fn(&SlotMoments) -> &Option<Int128>| -> f64 {
        cells(arm)
            .filter_map(|cell| cell.slots.get(slot))
            .map(|moments| read(part(moments)))
            .sum()
    };

    let sum = |arm: usize| total(arm, |moments| &moments.sum).max(0.0);
    let buyers = |arm: usize| sum(arm).powi(2) / total(arm, |moments| &moments.squares).max(1.0);
    let by_value = buyers(0) * sum(1) / sum(0).max(1.0);
    let untrusted = cells(0)
        .chain(cells(1))
        .filter_map(|cell| cell.untrusted.get(slot))
        .any(|moments| read(&moments.sum) != 0.0);

    Some(([buyers(0), buyers(1).max(by_value)], untrusted))
}

/// The evidence that the rollout's variant has lost at least half of its buyers, if it is enough to roll back.
pub fn collapse(
    core: &Core,
    plan: &GuardPlan,
    measured: &MeasuredUsers,
    metric: &str,
    on_events: &GuardRule,
) -> Option<Collapse> {
    let share = |variant: &str| {
        let arm = plan.arms.iter().find(|arm| arm.variant == variant)?;
        (arm.basis_points > 0).then_some(f64::from(arm.basis_points))
    };
    let control_share =
        share(plan.control())? / (share(plan.control())? + share(&measured.variant)?);
    let test = |[in_control, in_variant]: [f64; 2], untrusted: bool| {
        let ln_evidence = lost_buyers(
            in_control,
            in_variant,
            control_share,
            measured.guardrails.len(),
        )?;
        Some(Collapse {
            ln_evidence,
            untrusted: untrusted && !on_events.trust_browsers,
        })
    };

    // The period in which the stage began has orders of the earlier share.
    let mut window = Window::last(core, &plan.environment, MAX_PERIODS);
    window.first = window.first.max(measured.since_ms / window.period_ms + 1);
    let orders = |senders| from_orders(&window, plan, &measured.variant, on_events, senders);
    let in_ledger = from_ledger(measured.sums.as_ref()?, metric);

    [
        test(orders(Senders::Trusted), false),
        in_ledger.and_then(|(buyers, untrusted)| test(buyers, untrusted)),
        test(orders(Senders::All), true),
    ]
    .into_iter()
    .flatten()
    .min_by_key(|collapse| collapse.untrusted)
}
