//! Completed means healthy, for generated harm. The benchmark `rollouts` measures the error rates.

use std::sync::Arc;

use featureops_proto::v1::rollout::State;
use featureops_proto::v1::rollout_status::Wait;
use featureops_simulation::rng::SeededRng;
use featureops_simulation::story::MINUTE;
use parking_lot::Mutex;

use super::application::{ALL_USERS, Application, Request};
use super::endpoints::prometheus;
use super::shop::Shop;

const USUAL_ERROR_RATE: f64 = 0.002;
const PAYMENT: &str = "POST /pay";
const JOB: &str = "send invoices";

#[derive(Debug, Clone, Copy, PartialEq)]
enum Victims {
    Nobody,
    Variant,
    Everyone,
    Route,
    Service,
    Job,
    LargeAccounts,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Harm {
    Errors,
    Refusals,
    Latency,
    /// Only a guardrail's Prometheus query shows it.
    InQuery,
}

#[derive(Debug, Clone, Copy)]
enum Onset {
    AtOnce,
    Late,
    InBursts,
    AboveAShare,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Meanwhile {
    Nothing,
    Outage,
    Deploy,
    AnotherRollout,
}

#[derive(Debug, Clone, Copy)]
struct Case {
    victims: Victims,
    harm: Harm,
    onset: Onset,
    meanwhile: Meanwhile,
}

/// What has happened since the rollout began.
#[derive(Default)]
struct Progress {
    periods: u32,
    periods_at_full_share: u32,
    periods_of_gross_harm: u32,
    query_value: f64,
}

impl Case {
    fn draw(rng: &mut SeededRng, victims: Victims) -> Self {
        Self {
            victims,
            harm: *rng
                .pick(&[Harm::Errors, Harm::Refusals, Harm::Latency])
                .unwrap(),
            onset: *rng
                .pick(&[
                    Onset::AtOnce,
                    Onset::Late,
                    Onset::InBursts,
                    Onset::AboveAShare,
                ])
                .unwrap(),
            meanwhile: *rng
                .pick(&[
                    Meanwhile::Nothing,
                    Meanwhile::Outage,
                    Meanwhile::Deploy,
                    Meanwhile::AnotherRollout,
                ])
                .unwrap(),
        }
    }

    fn is_harmful_now(self, share: f64, progress: &Progress) -> bool {
        let has_begun = match self.onset {
            Onset::AtOnce => true,
            Onset::Late => progress.periods_at_full_share > 18,
            Onset::InBursts => progress.periods % 8 < 5,
            Onset::AboveAShare => share > 0.6,
        };
        self.victims != Victims::Nobody && share > 0.0 && has_begun
    }

    /// How much of the harm a request suffers, from 0 to 1.
    fn strength(self, request: &Request, is_large_account: bool, share: f64) -> f64 {
        let is_victim = match self.victims {
            Victims::Everyone => return share,
            Victims::Nobody => false,
            Victims::Variant => true,
            Victims::Route => request.route == PAYMENT,
            Victims::Service => request.service == "api",
            Victims::Job => request.route == JOB,
            Victims::LargeAccounts => is_large_account,
        };
        f64::from(request.is_on && is_victim)
    }

    fn serve_period(self, app: &mut Application, progress: &mut Progress) {
        let share = app.share();
        progress.periods += u32::from(progress.periods > 0 || share > 0.0);
        progress.periods_at_full_share += u32::from(share == 1.0);
        let is_harmful = self.is_harmful_now(share, progress);
        progress.periods_of_gross_harm +=
            u32::from(is_harmful && (share == 1.0 || self.victims != Victims::Everyone));
        let is_outage = self.meanwhile == Meanwhile::Outage && (4..10).contains(&progress.periods);
        let error_rate = USUAL_ERROR_RATE + 0.3 * f64::from(is_outage);
        progress.query_value = error_rate + 0.2 * f64::from(is_harmful) * share;
        if self.meanwhile == Meanwhile::Deploy && progress.periods >= 4 {
            app.version = 2;
        }

        let jobs = if self.victims == Victims::Job { 8 } else { 0 };
        for (route, service, count) in [
            ("GET /page", "web", 20),
            ("GET /rows", "api", 12),
            (PAYMENT, "web", 8),
            (JOB, "web", jobs),
        ] {
            for number in 0..count {
                let is_large_account = self.victims == Victims::LargeAccounts && number % 2 == 1;
                app.serve_among(
                    if is_large_account { 12 } else { ALL_USERS },
                    1,
                    |app, request| {
                        request.route = route;
                        request.service = service;
                        let strength =
                            f64::from(is_harmful) * self.strength(request, is_large_account, share);
                        self.finish(app, request, error_rate, strength);
                    },
                );
            }
        }
    }

    fn finish(
        self,
        app: &mut Application,
        request: &mut Request,
        mut error_rate: f64,
        strength: f64,
    ) {
        let mut status = 200;
        match self.harm {
            Harm::Errors => error_rate += 0.3 * strength,
            // A job has no status, so it fails instead.
            Harm::Refusals if request.route == JOB => error_rate += 0.3 * strength,
            Harm::Refusals if app.happens(0.3 * strength) => status = 403,
            Harm::Latency => request.ms *= 1.0 + 5.0 * strength,
            Harm::Refusals | Harm::InQuery => {}
        }
        request.failed = app.happens(error_rate);
        request.status = Some(if request.failed { 500 } else { status });
    }

    fn play(self, shop: &Shop<'_>) {
        let progress = Arc::<Mutex<Progress>>::default();
        let written = Arc::clone(&progress);
        shop.traffic(move |app| self.serve_period(app, &mut written.lock()));
        let mut options = String::from("--stages 50:12s,100:45s");
        if self.harm == Harm::InQuery {
            let read = Arc::clone(&progress);
            shop.run(&format!(
                "guardrail prometheus {}",
                prometheus(shop.story, move || read.lock().query_value)
            ));

            options += " --guardrail errors:max=1%,query=errors";
        }

        if self.meanwhile == Meanwhile::AnotherRollout {
            shop.add_flag("g");
        }
        shop.start_rollout(&options);
        if self.meanwhile == Meanwhile::AnotherRollout {
            shop.run("rollout start g --stages 30:1h,100");
        }

        let deadline_ms = shop.story.now_ms() + 600_000;
        shop.story.wait_until(11 * MINUTE, || {
            has_ended(shop, &progress) || shop.story.now_ms() > deadline_ms
        });
        assert!(
            has_ended(shop, &progress),
            "{}\n{}",
            shop.rollout().status.unwrap().next_step,
            shop.run("decision list")
        );

        let is_completed = shop.rollout().state() == State::Completed;
        assert_eq!(
            is_completed,
            self.victims == Victims::Nobody,
            "{}",
            shop.run("decision list")
        );

        shop.assert_decisions_replay();
    }
}

/// Whether the rollout is over, or is held and a person has been told.
fn has_ended(shop: &Shop<'_>, progress: &Mutex<Progress>) -> bool {
    let rollout = shop.rollout();
    let is_suspect = rollout
        .course
        .as_ref()
        .is_some_and(|course| course.breaches >= 2);
    if rollout.state() != State::Running || is_suspect {
        return true;
    }
    let is_held = match rollout.status.unwrap().wait() {
        Wait::Time => false,
        // Without traffic, the harm cannot go on.
        Wait::Person if rollout.basis_points == 0 => true,
        _ => progress.lock().periods_of_gross_harm >= 15,
    };
    is_held && !shop.incidents().is_empty()
}

#[test]
#[ignore = "run by .ci/long"]
fn harmful_rollouts_do_not_complete_and_harmless_ones_do() {
    let first = std::env::var("FEATUREOPS_SEED").map_or(1, |seed| seed.parse::<u64>().unwrap());
    for seed in first..first + featureops_testkit::count(1, 6) {
        let mut rng = SeededRng::new(seed, "cases");
        let mut draw = |victims| Case::draw(&mut rng, victims);
        let cases = [
            draw(Victims::Variant),
            draw(Victims::Everyone),
            draw(Victims::Route),
            draw(Victims::Service),
            draw(Victims::Job),
            draw(Victims::LargeAccounts),
            draw(Victims::Nobody),
            Case {
                harm: Harm::InQuery,
                ..draw(Victims::Variant)
            },
            Case {
                harm: Harm::InQuery,
                meanwhile: Meanwhile::Outage,
                ..draw(Victims::Nobody)
            },
        ];

        for case in cases {
            println!(
                "{case:?}; replay with: FEATUREOPS_SEED={seed} cargo test --workspace completion::"
            );
            Shop::play(rng.bits(), |shop| case.play(shop));
        }
    }
}

#[test]
fn refusals_that_reach_control_too_and_keep_holding_a_rollout_reach_a_person() {
    let case = Case {
        victims: Victims::Everyone,
        harm: Harm::Refusals,
        onset: Onset::InBursts,
        meanwhile: Meanwhile::AnotherRollout,
    };
    Shop::play(5_678_257_781_916_074_732, |shop| case.play(shop));
}
