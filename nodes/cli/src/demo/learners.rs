//! The shop's past releases and clean-ups, and the two learners that train on them.

use std::ops::Range;
use std::time::Duration;

use featureops_proto::internal::units::{DAY_MS, HOUR_MS};
use featureops_proto::v1;
use featureops_terminal::failure::Failure;

use super::{ENVIRONMENT, Tour};

const AREAS: [&str; 10] = [
    "account", "cart", "delivery", "gifts", "home", "orders", "product", "returns", "reviews",
    "wishlist",
];
const FEATURES: [&str; 10] = [
    "layout", "filters", "cache", "hints", "sorting", "images", "search", "badges", "sharing",
    "paging",
];
const RELEASES: usize = AREAS.len() * FEATURES.len();
/// Days ago. A learner looks back a week, so each kind of example is collected within that time.
const FIRST_RELEASE: i64 = 130;
const RELEASES_COLLECTED: i64 = 124;
const CODE_REMOVED: i64 = 85;
const CLEAN_UP: i64 = 65;
const CLEAN_UP_COLLECTED: i64 = 64;
const COLLECTION_TIME: Duration = Duration::from_secs(2);
const RELEASES_PER_DAY: usize = 20;

pub struct PastRelease {
    pub key: String,
    days_ago: i64,
    /// It went to everyone at once. The others began with a tenth.
    is_hasty: bool,
    pub failed: bool,
    /// Its flag stays in the code, as a switch.
    pub is_kept: bool,
}

impl PastRelease {
    /// Days ago: from its last evaluation back to its creation.
    pub const fn used(&self) -> Range<i64> {
        (if self.is_kept { 0 } else { CODE_REMOVED })..self.days_ago
    }

    pub const fn share(&self) -> f64 {
        match (self.failed, self.is_hasty) {
            (true, _) => 0.0,
            (false, true) => 1.0,
            (false, false) => 0.1,
        }
    }
}

pub fn releases() -> impl Iterator<Item = PastRelease> {
    let names = AREAS
        .iter()
        .flat_map(|area| FEATURES.map(|feature| (area, feature)));
    names.enumerate().map(|(number, (area, feature))| {
        let is_hasty = number % 2 == 1;
        PastRelease {
            key: format!("{area}-{feature}"),
            days_ago: FIRST_RELEASE - (number / RELEASES_PER_DAY) as i64,
            is_hasty,
            failed: is_hasty && number % 7 == 3,
            is_kept: feature == "cache",
        }
    })
}

pub fn is_busy_on(days_ago: i64) -> bool {
    [RELEASES_COLLECTED, CLEAN_UP, CLEAN_UP_COLLECTED].contains(&days_ago)
        || releases().any(|release| release.days_ago == days_ago)
}

fn model_request(model: &str) -> v1::GetModelRequest {
    v1::GetModelRequest {
        name: format!("models/{model}"),
    }
}

/// Does what the shop's team did on one day.
pub async fn play_day(tour: &mut Tour, days_ago: i64) -> Result<(), Failure> {
    for release in releases() {
        let key = &release.key;
        if days_ago == release.days_ago {
            tour.run(&format!("flag create {key} --owner web")).await?;
            tour.run(&format!(
                "flag on {key} --share {}%",
                if release.is_hasty { 100 } else { 10 }
            ))
            .await?;

            if release.failed {
                tour.run(&format!("flag off {key}")).await?;
            }
        } else if days_ago == CLEAN_UP && release.is_kept {
            tour.run(&format!(
                "stale keep {key} --reason 'We tune the cache with it'"
            ))
            .await?;
        } else if days_ago == CLEAN_UP {
            tour.run(&format!("flag archive {key} --yes")).await?;
        }
    }

    let model = match days_ago {
        RELEASES_COLLECTED => "impact",
        CLEAN_UP_COLLECTED => "stale",
        _ => return Ok(()),
    };

    // A learner collects once in five minutes, and may have done so just before this day began.
    let is_collected = |model: &v1::Model| model.available_examples >= RELEASES as u64;
    for hour in 1..24 {
        tour.skip_to(days_ago * DAY_MS - hour * HOUR_MS).await?;
        if is_collected(
            &tour
                .read_until(model_request(model), COLLECTION_TIME, is_collected)
                .await?,
        ) {
            break;
        }
    }

    Ok(())
}

/// Trains both models from their built-in weights. Returns how the stale-flag model orders the team's past decisions.
pub async fn train(tour: &mut Tour) -> Result<Option<v1::ReviewOrders>, Failure> {
    let kept = releases().filter(|release| release.is_kept).count();
    let mut review_orders = None;
    for model in ["impact", "stale"] {
        if tour.call(model_request(model)).await?.serving_version > 0 {
            tour.run(&format!("model rollback {model} --to 0")).await?;
        }
        tour.run(&format!("model train {model}")).await?;
        let run = tour
            .call(model_request(model))
            .await?
            .last_run
            .unwrap_or_default();

        tour.check(
            run.scores.len() > 1,
            "each learner compares trained models with its priors",
        );

        if let Some(orders) = run.review_orders {
            review_orders = Some(orders);
            let is_counted =
                orders.decisions as usize == RELEASES && orders.first as usize == RELEASES - kept;
            tour.check(
                is_counted,
                "the stale-flag learner has the team's decisions",
            );
        }
    }

    let examples: Vec<v1::FinishedRollout> = tour.host.replica.read(|state| {
        state
            .stored_in(ENVIRONMENT, "")
            .map(|stored| stored.value)
            .collect()
    });

    let is_recorded = |release: PastRelease| {
        examples
            .iter()
            .filter(|example| example.flag == release.key)
            .map(|example| example.failed)
            .eq([release.failed])
    };

    tour.check(
        releases().all(is_recorded),
        "the impact learner has each release's outcome",
    );

    Ok(review_orders)
}
