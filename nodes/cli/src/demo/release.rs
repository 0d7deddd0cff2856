//! A healthy rollout has grown by itself. With `--keep`, the shop also gets a second environment and a change to approve.

use featureops_proto::internal::names;
use featureops_proto::v1;
use featureops_terminal::failure::Failure;

use super::rollout::await_share;
use super::service::{Profile, Service};
use super::{PARENT, Tour};

pub const FLAG: &str = "quick-reorder";
pub const ORDERS: Profile = Profile {
    name: "orders",
    flag: FLAG,
    population: 2,
    requests_per_second: 4,
};
/// The rollout starts this long before the present, and then spends 15 minutes at each of its first two stages.
pub const START_MINUTES_AGO: i64 = 42;
/// The stage that it has reached by the present, in basis points.
const REACHED: u32 = 2_500;

/// Starts the rollout when its minute has come, and later waits for each stage that is due.
pub async fn follow(tour: &mut Tour, minutes_ago: i64) -> Result<(), Failure> {
    match START_MINUTES_AGO - minutes_ago {
        0 => tour.run(&format!("rollout start {FLAG}")).await.map(drop),
        15 => await_share(tour, FLAG, 500).await,
        30 => await_share(tour, FLAG, REACHED).await,
        _ => Ok(()),
    }
}

pub async fn present(tour: &mut Tour, orders: &Service) -> Result<(), Failure> {
    tour.screen.scene(
        "A healthy release grows by itself",
        &format!("Another team started to roll out quick reordering {START_MINUTES_AGO} minutes ago. It wants the feature to reach everyone, as soon as that is safe."),
    );

    tour.announce(&format!("rollout status {FLAG}")).await?;
    let rollout = tour
        .call(v1::GetRolloutRequest {
            name: names::child(PARENT, "rollouts", FLAG),
            ..Default::default()
        })
        .await?;

    tour.check(
        rollout.basis_points >= REACHED,
        "the healthy rollout keeps its users",
    );

    let mut checks = rollout
        .status
        .iter()
        .flat_map(|status| &status.guard)
        .flat_map(|guard| &guard.gate);

    let errors = checks.find(|check| {
        check
            .rule
            .iter()
            .any(|rule| rule.metric.ends_with(".error") && !rule.hold_only)
    });

    if let Some(check) = errors {
        tour.screen.tell("Before each stage, featureops compares the errors and the latency of users with and without it:");
        tour.screen.list([
            format!(
                "with the feature      {:.1}% of {:.0} requests failed",
                100.0 * check.value,
                check.events
            ),
            format!(
                "without the feature   {:.1}% failed",
                100.0 * check.expected
            ),
        ]);
    }

    tour.screen.result(&format!(
        "featureops found no harm, and raised the share from 1% to 5% and then to {}%. The next stage follows by itself, and nobody has to do anything.",
        rollout.basis_points / 100
    ));

    tour.check(
        errors.is_some_and(|check| orders.had(check.events, check.value)),
        "the rollout has the shop's failure rate",
    );

    Ok(())
}

/// Creates staging, where the new features are on, and asks for approval to widen one in production.
pub async fn request_next(tour: &mut Tour) -> Result<(), Failure> {
    tour.run("environment set staging").await?;

    // Staging needs neither the rollouts nor the kill switches of production.
    tour.run("environment promote --from production --to staging --yes")
        .await?;
    for flag in [FLAG, "new-checkout", "wallet-pay"] {
        tour.run(&format!("flag on {flag} --environment staging"))
            .await?;
    }
    // An approver is never the author.
    let request = "--principal human:payments change submit --request-approval --reason 'Germany has run for three weeks without trouble.'";
    tour.run(&format!(
        r#"{request} -- flag on new-checkout --for 'country = "FR"' --share 50%"#
    ))
    .await
    .map(drop)
}
