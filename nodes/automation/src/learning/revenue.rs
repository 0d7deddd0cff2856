//! Daily revenue from the event history, in total and by user.

use std::collections::BTreeMap;

use featureops_proto::internal::units::DAY_MS;
use featureops_proto::v1::Metric;
use featureops_proto::v1::metric::Kind;
use featureops_proto::{Collection, Name};
use featureops_state::State;

use crate::history::{History, gaps};

/// Metrics or events that are taken for revenue, in this order.
const NAMES: [&str; 3] = [super::impact::REVENUE, "purchase", "Order Completed"];

pub(super) struct Recorded {
    /// Of all users.
    pub per_day: f64,
    /// Over the whole period, by the keyed hash of a user.
    by_user: BTreeMap<u64, f64>,
    /// Where the figure comes from.
    pub note: String,
}

impl Recorded {
    /// Reads the last two weeks of a named metric or event, or else of the first usual one that has values. It blocks.
    pub fn read(
        history: &History,
        state: &State,
        environment: &str,
        named: &str,
    ) -> Result<Option<Self>, tonic::Status> {
        if state.history_header().is_none() {
            return Ok(None);
        }
        let received = state.received_events(environment).events;
        let given_names = [named];
        let names: &[&str] = if named.is_empty() {
            &NAMES
        } else {
            &given_names
        };

        let recorded = names.iter().find_map(|name| {
            let metric = summed(state, environment, name);
            let event = [metric.event_name().to_owned()];
            if named.is_empty() && received.iter().all(|known| known.name != metric.event_name()) {
                return None;
            }

            // With the event as the only step, no other event is read.
            let found = match history.read_behavior(state, environment, &metric, &event) {
                Ok(found) => found,
                Err(status) => return Some(Err(status)),
            };

            let users = &found.sample.users;
            let total =
                users.iter().map(|user| user.outcome).sum::<f64>() * found.people / users.len() as f64;
            let first_ms = found.span_ms.0;
            let now_ms = state.log_time_ms();
            let days = (now_ms - first_ms) as f64 / DAY_MS as f64;
            let per_day = Some(total / days.max(1.0)).filter(|per_day| (1e-9..1e15).contains(per_day))?;
            let basis = if days < 1.0 {
                "They cover less than a day, so it may be more.".to_owned()
            } else if gaps(state, first_ms, now_ms).is_empty() {
                format!("They cover {days:.1} days.")
            } else {
                format!("They cover {days:.1} days with gaps, so it may be more.")
            };

            Some(Ok(Self {
                per_day,
                by_user: users.iter().map(|user| (user.hash, user.outcome)).collect(),
                note: format!(
                    "All users together bring {per_day:.2} per day, by the recorded `{name}` events. {basis}"
                ),
            }))
        });

        recorded.transpose()
    }

    pub fn of(&self, units: impl IntoIterator<Item = u64>) -> Vec<f64> {
        units
            .into_iter()
            .filter_map(|unit| self.by_user.get(&unit).copied())
            .collect()
    }
}

/// The metric that adds up the values of a metric's or an event's occurrences, without a cap.
fn summed(state: &State, environment: &str, name: &str) -> Metric {
    let defined = state.metric(environment, name);
    let (event, filter, property) = defined.map_or_else(
        || (name.to_owned(), Vec::new(), String::new()),
        |metric| {
            (
                metric.event_name().to_owned(),
                metric.filter,
                metric.value_property,
            )
        },
    );

    Metric {
        name: Name::format(environment, Collection::Metrics, super::impact::REVENUE),
        kind: Kind::Mean.into(),
        event,
        filter,
        value_property: property,
        ..Metric::default()
    }
}
