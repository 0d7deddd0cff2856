//! A release gets a little slower each minute, and the node cuts its traffic before it crosses the limit.

use std::time::Duration;

use featureops_proto::v1;
use featureops_terminal::failure::Failure;
use featureops_text::format::{Decimals::Fixed, percent};

use super::rollout::{BASELINE_MINUTES, Minutes, flag_request};
use super::service::{Profile, Request, Service};
use super::{PARENT, TIMEOUT, Tour};

pub const FLAG: &str = "search-suggestions";
const SEARCH: Profile = Profile {
    name: "search",
    flag: FLAG,
    population: 0,
    requests_per_second: 10,
};
/// The length of the scene, which ends at the present.
pub const MINUTES: i64 = 30;
const HEALTHY_MINUTES: i64 = 4;
/// The rollout's first stage, in basis points.
const SHARE: u32 = 2_500;
/// The default guardrail on latency tolerates a variant that is this much slower than control.
const LIMIT: f64 = 0.2;
const SLOWDOWN_PER_MINUTE: f64 = 0.01;
/// The last minute of the leak in which the variant is still within the limit.
const LAST_MINUTE: i64 = 19;
/// From this minute of the leak on, the trend can be clear, so the demo leaves the node time to judge each minute.
const FIRST_TELLING_MINUTE: i64 = 8;
const JUDGING_TIME: Duration = Duration::from_secs(2);

/// How much slower the variant's requests were than the others, as a fraction.
fn measured_slowdown(requests: &[Request]) -> f64 {
    let mean_ms = |is_on: bool| {
        let side = requests.iter().filter(|request| request.is_on == is_on);
        side.clone().map(|request| request.duration_ms).sum::<f64>() / side.count() as f64
    };
    mean_ms(true) / mean_ms(false) - 1.0
}

fn describe(minute: i64, slowdown: f64) -> String {
    let bar = "█".repeat((100.0 * slowdown).round().max(0.0) as usize);
    format!(
        "  minute {minute:<3} {:>4} slower {bar}",
        percent(slowdown, Fixed(0))
    )
}

/// Lets the variant slow down until its traffic is cut. Returns that minute, and the flag afterwards.
async fn leak(
    tour: &mut Tour,
    minutes: &mut Minutes,
    search: &mut Service,
) -> Result<Option<(i64, v1::Flag)>, Failure> {
    let is_cut = |flag: &v1::Flag| flag.rollout_basis_points() < SHARE;
    for minute in 1..=LAST_MINUTE {
        search.slowdown = SLOWDOWN_PER_MINUTE * minute as f64;
        minutes.pass(tour, search, 1).await?;
        let patience = match minute {
            ..FIRST_TELLING_MINUTE => Duration::ZERO,
            LAST_MINUTE => TIMEOUT,
            _ => JUDGING_TIME,
        };

        let flag = tour
            .read_until(flag_request(FLAG), patience, is_cut)
            .await?;
        if minute % 4 == 0 || is_cut(&flag) {
            tour.screen.say(&describe(minute, search.slowdown));
        }
        if is_cut(&flag) {
            return Ok(Some((minute, flag)));
        }
    }

    Ok(None)
}

pub async fn present(tour: &mut Tour, minutes: &mut Minutes) -> Result<(), Failure> {
    tour.screen.scene(
        "A slowdown is stopped before it crosses the limit",
        &format!("The shop releases search suggestions, and tolerates searches that are up to {} slower.", percent(LIMIT, Fixed(0))),
    );

    tour.run(&format!("flag create {FLAG} --owner search --display-name 'Search suggestions' --description 'Suggest products while the user types'")).await?;
    let mut search = Service::new(tour, SEARCH)?;
    minutes.pass(tour, &mut search, BASELINE_MINUTES).await?;
    tour.announce(&format!(
        "rollout start {FLAG} --stages 25,50,100 --stage-time 1h"
    ))
    .await?;
    minutes.pass(tour, &mut search, HEALTHY_MINUTES).await?;

    tour.screen.tell(
        "The new code leaks memory, and gets 1% slower each minute. featureops follows that trend:",
    );
    tour.screen.say("");
    let cut = leak(tour, minutes, &mut search).await?;
    if let Some((minute, flag)) = &cut {
        let early = (LIMIT / SLOWDOWN_PER_MINUTE).round() as i64 - minute;
        tour.screen.result(&format!(
            "featureops saw that the limit would be crossed in about {early} minutes, and cut the share from 25% to {}%. The team cancels the rollout to fix the leak.",
            flag.rollout_basis_points() / 100
        ));
    }

    let last_minutes = search
        .requests
        .len()
        .saturating_sub(3 * 60 * SEARCH.requests_per_second as usize);
    let measured = measured_slowdown(search.requests.get(last_minutes..).unwrap_or_default());
    tour.check(cut.is_some(), "the slowing rollout loses traffic");
    tour.check(
        measured < LIMIT,
        "the shop's searches are still within the limit when the traffic is cut",
    );

    clean_up(tour).await?;
    search.slowdown = 0.0;
    minutes
        .pass(tour, &mut search, minutes.left)
        .await
        .map(drop)
}

/// Does what the team would: it cancels the rollout, and resolves its incident if there is one.
async fn clean_up(tour: &mut Tour) -> Result<(), Failure> {
    tour.run(&format!("rollout cancel {FLAG}")).await?;
    let request = v1::ListIncidentsRequest {
        parent: PARENT.to_owned(),
        flag: FLAG.to_owned(),
        ..Default::default()
    };
    for incident in tour.call(request).await?.incidents {
        let number = featureops_text::format::key_of(&incident.name);
        tour.run(&format!("incident resolve {number} --resolution 'Fixed a memory leak in the cache of suggestions'")).await?;
    }

    Ok(())
}
