//! Asks every reader for its totals, and compares them with the reference.

use featureops_proto::v1;
use featureops_simulation::story::{MINUTE, SECOND};
use serde_json::Value;

use super::reference::{Reader, Totals};
use super::shop::Shop;
use super::steps::{Flag, Holdout};

/// An event waits a minute for its link. One whose link came about then may count or not.
const SHORT_WAIT: Reader = Reader::Live { wait_ms: 55_000 };
const LONG_WAIT: Reader = Reader::Live { wait_ms: 65_000 };
const STORED_EVENTS: [&str; 4] = ["buy", "crash", "added", "replaced"];

fn totals<'a>(cells: impl Iterator<Item = (&'a str, u64, f64)>) -> Totals {
    cells
        .filter(|(_, units, _)| *units > 0)
        .map(|(variant, units, total)| (variant.to_owned(), (units, total as u64)))
        .collect()
}

fn totals_of_query(answer: &Value, metric: &str) -> Totals {
    let rows = answer["rows"].as_array().into_iter().flatten();
    totals(rows.filter(|row| row["metric"] == metric).map(|row| {
        (
            row["variant"].as_str().unwrap(),
            row["users"].as_u64().unwrap_or(0),
            row["total"].as_f64().unwrap_or(0.0),
        )
    }))
}

struct Check<'a> {
    shop: &'a Shop<'a>,
    faults: Vec<String>,
}

impl Check<'_> {
    fn compare(&mut self, reader: &str, found: &Totals, expected: &Totals) {
        if found != expected {
            self.faults
                .push(format!("{reader}: {found:?}, and not {expected:?}"));
        }
    }

    fn query(&mut self, command: &str, expected: impl Fn(&str, Reader) -> Totals) {
        let operator = self.shop.story.operator();
        let metrics = STORED_EVENTS.map(|event| format!("--metric {event}"));
        let answer = operator.json(&format!("{command} {}", metrics.join(" ")));
        for event in STORED_EVENTS {
            self.compare(
                &format!("{command} --metric {event}"),
                &totals_of_query(&answer, event),
                &expected(event, Reader::History),
            );
        }

        if let Some(file) = self.shop.table("joined") {
            let answer = operator.json(&format!("{command} --metric joined --events {file}"));
            self.compare(
                &format!("{command} --events"),
                &totals_of_query(&answer, "joined"),
                &expected("joined", Reader::HistoryWithTable),
            );
        }
    }

    /// The live counts, which guardrails read too, and the result.
    fn status(&mut self, flag: Flag) {
        let reference = &self.shop.reference;
        let request = v1::GetExperimentStatusRequest {
            name: format!("environments/production/experiments/{}", flag.key()),
        };
        let status = self.shop.story.operator().call(request).unwrap();

        for (at, metric) in status.arms[0].metrics.iter().enumerate() {
            let arms = status.arms.iter();
            let found = totals(arms.map(|arm| (&*arm.variant, arm.units, arm.metrics[at].total)));
            let least = reference.experiment(flag, &metric.metric, SHORT_WAIT);
            let most = reference.experiment(flag, &metric.metric, LONG_WAIT);
            let is_between = |(variant, count): (&String, &(u64, u64))| {
                (least[variant]..=most[variant]).contains(count)
            };
            if !(found.keys().eq(least.keys()) && found.iter().all(is_between)) {
                let reader = format!("live counts of {} in {flag:?}", metric.metric);
                self.compare(&reader, &found, &least);
            }
        }

        let result = status.result.unwrap();
        let cells = result.metrics[0].cells.iter();
        self.compare(
            &format!("result of {flag:?}"),
            &totals(cells.map(|cell| (&*cell.variant, cell.users, cell.total))),
            &reference.experiment(flag, "buy", Reader::History),
        );
    }

    fn event_list(&mut self) {
        let reference = &self.shop.reference;
        let request = v1::ListEventsRequest {
            parent: "environments/production".into(),
        };
        let listed = self.shop.story.operator().call(request).unwrap().events;

        for (event, flags) in [("buy", &Flag::TESTED[..]), ("crash", &[Flag::Search])] {
            let orders = reference.orders.iter();
            let sent = orders.filter(|sent| sent.order.event == event).count() as u64;
            let counted = reference.counted_on_arrival(flags, event) as u64;
            let summary = listed.iter().find(|summary| summary.name == event);
            let summary = summary.cloned().unwrap_or_default();
            let mut reasons = summary.reasons.iter();

            // The list goes on showing what was counted for a user who has been erased since.
            let is_right = summary.received == sent
                && summary.counted >= counted
                && (summary.counted == counted || !reference.erased.is_empty())
                && reasons.all(|reason| reason.verdict() != v1::Verdict::Unused);
            if !is_right {
                self.faults.push(format!(
                    "event list: {summary:?}, and not {counted} of {sent} counted"
                ));
            }
        }
    }
}

/// Runs the nightly loads, and then reads.
pub fn check(shop: &Shop<'_>) -> Result<(), String> {
    let story = shop.story;
    story.jump(2 * MINUTE);
    story.wait(SECOND);
    shop.add_rows();
    shop.replace_rows();
    story.jump(MINUTE);
    story.wait(10 * SECOND);

    let reference = &shop.reference;
    let mut check = Check {
        shop,
        faults: Vec::new(),
    };
    for flag in Flag::TESTED {
        check.status(flag);
        let command = format!("experiment query {}", flag.key());
        check.query(&command, |event, reader| {
            reference.experiment(flag, event, reader)
        });
    }
    if reference.holdout != Holdout::None {
        check.query("holdout query q3", |event, reader| {
            reference.holdout(event, reader)
        });
    }
    check.event_list();

    if check.faults.is_empty() {
        Ok(())
    } else {
        Err(check.faults.join("\n=> "))
    }
}
