//! Plays cases on real nodes. Similar cases share a node, because its idle work costs more than theirs.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::http::Uri;
use axum::{Json, Router};
use featureops_server::config::NodeConfig;
use featureops_simulation::story::{MINUTE, Story};
use parking_lot::Mutex;
use serde_json::json;

use crate::application::{Application, FIXED_SHARE_SECONDS};
use crate::case::{Case, Meanwhile, Signal};
use crate::export::{Exporter, FLAG};
use crate::outcome::Outcome;

/// OpenTelemetry's SDKs send their spans this often.
const EXPORT_SECONDS: i64 = 5;
/// A node has stored and judged a minute's telemetry this long after its end.
const JUDGED_AFTER_SECONDS: i64 = 10;
const QUARTER_HOUR_SECONDS: i64 = 900;
const DOWNTIME_MINUTES: u32 = 10;
const MAX_CASES_PER_NODE: usize = 40;
/// Replays have few routes, so more of them fit within a node's limits.
const MAX_REPLAYS_PER_NODE: usize = 75;
const MAX_REQUESTS_PER_MINUTE: u32 = 40_000;

pub struct Run {
    pub case: Case,
    pub outcome: Outcome,
}

type QueryValues = Arc<Mutex<BTreeMap<String, Option<f64>>>>;

/// Returns its URL.
fn start_prometheus(story: &Story, values: QueryValues) -> String {
    let answer = move |uri: Uri| async move {
        let name = uri
            .query()
            .and_then(|query| query.strip_prefix("query=")?.split('&').next());
        let data = match name.and_then(|name| *values.lock().get(name)?) {
            Some(value) => json!({"resultType": "scalar", "result": [0, value.to_string()]}),
            None => json!({"resultType": "vector", "result": []}),
        };

        Json(json!({"status": "success", "data": data}))
    };

    let listener = story
        .block_on(tokio::net::TcpListener::bind("127.0.0.1:0"))
        .expect("a port is free");
    let url = format!("http://{}", listener.local_addr().expect("it is bound"));
    story.spawn(async {
        axum::serve(listener, Router::new().fallback(answer))
            .await
            .expect("it serves")
    });

    url
}

struct Play<'a> {
    story: &'a Story,
    start_ms: i64,
    exporter: Exporter<'a>,
    running: Vec<Application>,
    ended: Vec<Application>,
    query_values: QueryValues,
}

impl Play<'_> {
    fn time_until(&self, second: i64) -> Duration {
        Duration::from_millis((self.start_ms + 1_000 * second - self.story.now_ms()).max(0) as u64)
    }

    /// Sends the traffic before the rollouts. Nothing is judged yet, so the time passes in jumps.
    fn send_history(&mut self, history_seconds: i64) {
        let mut second = -history_seconds;
        while second < 0 {
            let is_last_hour = second >= -3_600;
            let seconds = second
                ..second
                    + if is_last_hour {
                        60
                    } else {
                        QUARTER_HOUR_SECONDS
                    };

            self.story.jump(self.time_until(seconds.end));
            for application in &mut self.running {
                if is_last_hour {
                    application.serve_and_report(&mut self.exporter, &seconds);
                } else {
                    application.report_earlier_day(&mut self.exporter, &seconds);
                }
            }

            self.exporter.send();
            second = seconds.end;
        }
    }

    fn observe(&mut self, second: i64) {
        self.story.host().replica.read(|state| {
            for application in &mut self.running {
                if second % 60 == 0 {
                    application
                        .outcome
                        .read_inbox(state, &application.environment, self.start_ms);
                }

                application
                    .outcome
                    .read_decisions(state, &application.environment, self.start_ms);
            }
        });

        for mut application in self
            .running
            .extract_if(.., |application| application.has_ended(second))
        {
            // The plain rules need the traffic that would have followed at the same share.
            if application.case.has_fixed_share && second < FIXED_SHARE_SECONDS {
                application.serve(&(second..FIXED_SHARE_SECONDS));
            }
            self.story
                .operator()
                .working_in(&application.environment)
                .run(&format!("flag off {FLAG}"));

            self.ended.push(application);
        }
    }

    /// Plays the seconds until the next export, and returns their end.
    fn step(&mut self, second: i64) -> i64 {
        // After a completion, the node looks only once in several minutes.
        let is_day_after = self
            .running
            .iter()
            .all(|application| application.outcome.completed.is_some());

        let is_busy = second % 60 < JUDGED_AFTER_SECONDS
            || self.running.iter().any(Application::exports_often);
        let end = second
            + if is_busy && !is_day_after {
                EXPORT_SECONDS
            } else {
                60 - second % 60
            };

        for application in &mut self.running {
            application.answer_question(self.story, second);
            application.follow_flag(self.story, second);
            if application.case.signal == Signal::Query {
                self.query_values
                    .lock()
                    .extend(application.query_values(second));
            }
        }

        // Timers that are quicker than the exports only matter where the reaction is timed.
        if self
            .running
            .iter()
            .any(|application| application.case.has_fixed_share)
        {
            self.story.wait(self.time_until(end));
        } else {
            self.story.jump(self.time_until(end));
        }

        for application in &mut self.running {
            application.serve_and_report(&mut self.exporter, &(second..end));
        }
        self.exporter.send();
        self.observe(end);
        end
    }
}

fn play(cases: Vec<Case>) -> Vec<Run> {
    let first = cases[0].clone();
    let history_seconds = match () {
        () if first.has_fixed_share => 180,
        () if cases.iter().any(|case| case.has_earlier_days) => 48 * 3_600,
        () => 3_600,
    };

    let restart =
        (first.meanwhile == Meanwhile::Restart).then_some(60 * (1 + first.seed as i64 % 120));

    // Snapshots change no decision, and take an eighth of the time.
    let config = NodeConfig {
        snapshot_every_bytes: 1 << 30,
        ..NodeConfig::default()
    };

    Story::play_on(config, first.seed, |story| {
        let start_ms = story.now_ms() / 60_000 * 60_000 + 1_000 * history_seconds;
        let running = cases
            .into_iter()
            .enumerate()
            .map(|(number, case)| Application::new(story, case, number));

        let mut play = Play {
            story,
            start_ms,
            exporter: Exporter::new(story, start_ms),
            running: running.collect(),
            ended: Vec::new(),
            query_values: QueryValues::default(),
        };

        play.send_history(history_seconds);
        let prometheus_url = start_prometheus(story, Arc::clone(&play.query_values));
        play.running
            .iter_mut()
            .for_each(|application| application.start_rollout(story, &prometheus_url));
        let mut second = 0;
        while !play.running.is_empty() {
            if restart == Some(second) {
                story.restart_after(DOWNTIME_MINUTES * MINUTE);
                second += 60 * i64::from(DOWNTIME_MINUTES);
            }

            second = play.step(second);
        }

        let finish = |mut application: Application| {
            if application.case.meanwhile == Meanwhile::UnapprovedRollout {
                application.await_unapproved_rollout(story);
            }
            Run {
                case: application.case,
                outcome: application.outcome,
            }
        };

        play.ended.into_iter().map(finish).collect()
    })
}

fn share_nodes(mut cases: Vec<Case>) -> Vec<Vec<Case>> {
    let restarts = |case: &Case| case.meanwhile == Meanwhile::Restart;
    cases.sort_by_key(|case| (restarts(case), case.has_frequent_spans(), case.rate));
    let mut groups: Vec<Vec<Case>> = Vec::new();
    for case in cases {
        let has_room = |group: &&mut Vec<Case>| {
            let rate: u32 = group.iter().chain([&case]).map(|case| case.rate).sum();
            group.len()
                < if case.replay.is_some() {
                    MAX_REPLAYS_PER_NODE
                } else {
                    MAX_CASES_PER_NODE
                }
                && rate <= MAX_REQUESTS_PER_MINUTE
                && restarts(&group[0]) == restarts(&case)
        };

        match groups.last_mut().filter(has_room) {
            Some(group) => group.push(case),
            None => groups.push(vec![case]),
        }
    }

    groups
}

/// Plays the cases on several threads. The outcomes do not depend on their number.
pub fn play_all(cases: Vec<Case>, threads: usize) -> Vec<Run> {
    let waiting = Mutex::new(share_nodes(cases));
    let next_group = || {
        let mut waiting = waiting.lock();
        let group = waiting.pop()?;
        eprintln!(
            "Playing {} runs, with {} to follow.",
            group.len(),
            waiting.iter().flatten().count()
        );

        Some(group)
    };

    let work = || {
        std::iter::from_fn(next_group)
            .flat_map(play)
            .collect::<Vec<Run>>()
    };

    let mut runs: Vec<Run> = std::thread::scope(|scope| {
        let workers: Vec<_> = (0..threads).map(|_| scope.spawn(work)).collect();
        workers
            .into_iter()
            .flat_map(|worker| worker.join().expect("no run fails"))
            .collect()
    });

    runs.sort_by_key(|run| run.case.seed);
    runs
}
