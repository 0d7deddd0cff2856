//! Part 4 of the tour: a healthy rollout grows by itself. With `--keep`, also a second environment and a change to approve.

use std::time::Duration;

use featureops_decision::traffic::Behavior;
use featureops_proto::v1;
use featureops_proto::v1::ask_step::Request as Operation;
use featureops_proto::v1::edit_flag_request::{Edit, Share};
use featureops_proto::v1::metric::{Direction, Kind};
use tokio::time::Instant;

use super::rollout::MINUTE_MS;
use super::traffic::{Traffic, outcome};
use super::{PARENT, Tour, shop};
use crate::failure::Failure;
use crate::session::Session;
use crate::settings::Settings;

/// Minutes before the present.
pub const START: i64 = 48;
const FLAG: &str = "quick-reorder";
const METRIC: &str = "page-error";
const STAGES: &str = "5:10m,10:10m,25:1d,50:1d,100";
/// The stage that lasts beyond the tour, in basis points.
const REACHED: u32 = 2_500;
const VISITS_PER_MINUTE: u64 = 600;
/// A guardrail is checked every three seconds of real time, so the tour waits for it at these intervals.
const CHECK: (i64, Duration) = (12, Duration::from_secs(5));
const STAGING: &str = "environments/staging";

pub struct Release(Traffic);

impl Release {
    async fn visit(&mut self, count: u64) -> Result<(), Failure> {
        let behavior = Behavior { error_rate: 0.01, ..Behavior::default() };
        let visits = self.0.visit(count, 0).await?;
        let outcomes = visits
            .iter()
            .map(|(visit, _)| outcome(METRIC, visit.user, f64::from(visit.respond(&behavior).failed)));
        self.0.report(outcomes.collect()).await
    }

    /// Keeps the rollout's guardrail supplied, until a call fails.
    pub async fn keep_visiting(&mut self) -> Failure {
        loop {
            tokio::time::sleep(Duration::from_secs(2)).await;
            if let Err(failure) = self.visit(VISITS_PER_MINUTE / 30).await {
                return failure;
            }
        }
    }
}

async fn share(tour: &Tour) -> Result<u32, Failure> {
    let flag = tour.session.read(v1::GetFlagRequest { name: format!("{PARENT}/flags/{FLAG}") }).await?;
    Ok(flag.rollout_basis_points())
}

pub async fn run(tour: &mut Tour) -> Result<Release, Failure> {
    tour.screen.heading("4. A healthy rollout grows by itself");
    tour.skip_to(START * MINUTE_MS).await?;
    shop::set_flag(tour, shop::flag(FLAG, "web", "Repeat an order with one click", &[])?).await?;
    shop::set_metric(tour, METRIC, Kind::Proportion, Direction::LowerIsBetter).await?;
    tour.show(&["rollout", "start", FLAG, "--guardrail", METRIC, "--stages", STAGES]).await?;
    let mut release = Release(Traffic::new(tour, FLAG, 2).unpaced());
    for ago in (0..START).rev() {
        tour.skip_to(ago * MINUTE_MS).await?;
        release.visit(VISITS_PER_MINUTE).await?;
        let (before, deadline) = (share(tour).await?, Instant::now() + CHECK.1);
        while ago % CHECK.0 == 0
            && before < REACHED
            && share(tour).await? == before
            && Instant::now() < deadline
        {
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }
    tour.show(&["rollout", "status", FLAG]).await?;
    let reached = share(tour).await?;
    tour.check(reached == REACHED, "the healthy rollout reaches 25%");
    Ok(release)
}

fn turn_on(parent: &str, flag: &str, share: Share) -> Operation {
    let (name, edit) = (format!("{parent}/flags/{flag}"), Some(Edit::TurnOn(share)));
    Operation::EditFlag(v1::EditFlagRequest { name, edit, end_time: None })
}

/// Creates staging, where the new features are on, and asks for approval to widen one in production.
pub async fn request_next(tour: &Tour) -> Result<(), Failure> {
    let environment = Some(v1::Environment { name: STAGING.to_owned(), ..Default::default() });
    let copy =
        v1::PromoteFlagsRequest { from: PARENT.to_owned(), to: STAGING.to_owned(), ..Default::default() };
    tour.call(v1::SetEnvironmentRequest { environment, ..Default::default() }).await?;
    tour.call(copy).await?;
    let operations =
        [FLAG, "new-checkout", "wallet-pay"].map(|flag| turn_on(STAGING, flag, Share::default()));
    let mut request = shop::change("try-all", "Try the new features together", operations.into());
    request.change.iter_mut().for_each(|change| change.name = format!("{STAGING}/changes/try-all"));
    tour.call(request).await?;

    let conditions = featureops_text::rule::parse_clause(r#"country = "FR""#)
        .map_err(|error| Failure::internal(error.to_string()))?;
    let widen = turn_on(
        PARENT,
        "new-checkout",
        Share { conditions, basis_points: Some(5_000), ..Default::default() },
    );
    let mut request =
        shop::change("checkout-france", "Germany has run for three weeks without trouble", vec![widen]);
    request.change.iter_mut().for_each(|change| change.request_approval = true);
    // An approver is never the author.
    let author =
        Session::new(Settings { principal: "human:payments".to_owned(), ..tour.session.settings.clone() })?;
    author.read(request).await?;
    Ok(())
}
