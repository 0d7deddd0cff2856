//! Turns `EVENT[:OPTIONS]` into a metric: one that exists, or a new one.

use std::time::Duration;

use featureops_analysis::run::{free_key, stem_of};
use featureops_proto::internal::names;
use featureops_proto::v1::metric::{Aggregation, Direction, Kind};
use featureops_proto::v1::{EventSummary, Metric};
use featureops_terminal::failure::Failure;
use featureops_text::format::key_of;
use featureops_text::nearest::misspelt;
use featureops_text::window::{window_seconds, window_text};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Primary,
    Secondary,
    Guardrail,
}

/// What the options after the colon ask for.
#[derive(Debug, Default)]
struct Options<'a> {
    kind: Option<Kind>,
    /// Ends a new metric's key.
    suffix: &'a str,
    property: &'a str,
    direction: Option<Direction>,
    limit_basis_points: u32,
}

impl<'a> Options<'a> {
    fn parse(event: &str, text: &'a str, role: Role) -> Result<Self, Failure> {
        let mut options = Self::default();
        for option in text.split(',') {
            let (word, value) = option
                .split_once('=')
                .map_or((option, None), |(word, value)| (word, Some(value)));
            let limit = value
                .and_then(crate::guardrail::parse_limit)
                .filter(|limit| *limit > 0);
            match (word, value, limit) {
                ("conversion", None, _) if options.kind.is_none() => {
                    options.kind = Some(Kind::Proportion)
                }
                ("count", None, _) if options.kind.is_none() => {
                    options.kind = Some(Kind::Count);
                    options.suffix = word;
                }
                ("revenue" | "sum", ..) if options.kind.is_none() => {
                    options.kind = Some(Kind::Mean);
                    options.suffix = word;
                    options.property = value.unwrap_or_default();
                }
                ("lower", None, _) if options.direction.is_none() => {
                    options.direction = Some(Direction::LowerIsBetter)
                }
                ("higher", None, _) if options.direction.is_none() => {
                    options.direction = Some(Direction::HigherIsBetter)
                }
                ("limit", _, Some(limit)) if role == Role::Guardrail => {
                    options.limit_basis_points = limit
                }
                _ => {
                    return Err(Failure::usage(format!("{event}:{text}: '{option}' is not a valid option here"))
                        .note("use one of conversion, count, revenue[=PROPERTY] and sum[=PROPERTY]; lower or higher; and for a guardrail, limit=5%")
                        .note(format!("if the colon is part of the event's name, write {event}:{text}:conversion")));
                }
            }
        }

        Ok(options)
    }

    /// Whether the metric is all that they ask for.
    fn allow(&self, metric: &Metric) -> bool {
        self.kind.is_none_or(|kind| {
            kind == metric.kind() && metric.aggregation() == Aggregation::Unspecified
        }) && self.direction.is_none_or(|direction| {
            (direction == Direction::LowerIsBetter) == is_lower_better(metric)
        }) && (self.property.is_empty() || self.property == metric.value_property)
    }
}

fn is_lower_better(metric: &Metric) -> bool {
    metric.direction() == Direction::LowerIsBetter
}

/// A metric of the experiment.
#[derive(Debug)]
pub struct Chosen {
    pub metric: Metric,
    pub role: Role,
    pub is_new: bool,
    /// Of a guardrail. 0: the default.
    pub limit_basis_points: u32,
}

impl Chosen {
    pub fn key(&self) -> &str {
        key_of(&self.metric.name)
    }

    /// What it measures, so that a wrong default is noticed.
    pub fn meaning(&self) -> String {
        let metric = &self.metric;
        let event = self.metric.event_name();
        let value = if metric.value_property.is_empty() {
            "value"
        } else {
            &metric.value_property
        };

        let what = match metric.kind() {
            _ if !is_plain(metric) => format!("see: featureops metric get {}", self.key()),
            Kind::Count => format!("'{event}' events per user"),
            Kind::Mean => format!("{value} of '{event}' events, summed per user"),
            _ => format!("share of users with the event '{event}'"),
        };

        format!(
            "{what}; {} is better",
            if is_lower_better(metric) {
                "lower"
            } else {
                "higher"
            }
        )
    }
}

/// Whether these options could have defined it.
fn is_plain(metric: &Metric) -> bool {
    metric.kind() != Kind::Ratio
        && metric.aggregation() == Aggregation::Unspecified
        && metric.filter.is_empty()
        && metric.cap.is_none()
        && metric.cap_quantile == 0.0
}

/// An environment's metrics and events, and the metrics chosen so far.
pub struct Catalog {
    /// `environments/{environment}`.
    pub parent: String,
    pub metrics: Vec<Metric>,
    /// `None` if they cannot be read.
    pub events: Option<Vec<EventSummary>>,
    /// Of new metrics.
    pub window: Option<Duration>,
    pub chosen: Vec<Chosen>,
}

impl Catalog {
    fn stored(&self, key: &str) -> Option<&Metric> {
        self.metrics
            .iter()
            .find(|metric| key_of(&metric.name) == key)
    }

    fn event_names(&self) -> impl Iterator<Item = &str> {
        self.events
            .iter()
            .flatten()
            .map(|event| event.name.as_str())
    }

    /// Whether a metric or an event has this name.
    pub fn knows(&self, name: &str) -> bool {
        self.stored(name).is_some() || self.event_names().any(|event_name| event_name == name)
    }

    /// Adds the metric that `text` names to `chosen`.
    pub fn choose(&mut self, text: &str, role: Role) -> Result<(), Failure> {
        let (name, options) = match text.rsplit_once(':').filter(|_| !self.knows(text)) {
            Some((name, options)) => (name, Options::parse(name, options, role)?),
            None => (text, Options::default()),
        };

        if name.trim().is_empty() {
            return Err(Failure::usage(
                "name an event or a metric, such as --metric purchase",
            ));
        }

        // A metric without a direction is still the one that was meant. The node then asks for its direction.
        let undirected = Options {
            direction: None,
            ..options
        };
        let fits = |metric: &&Metric| {
            if role == Role::Guardrail && metric.direction_assumed {
                undirected.allow(metric)
            } else {
                options.allow(metric)
            }
        };
        let (metric, is_new) = match self.stored(name).filter(fits) {
            Some(metric) => (metric.clone(), false),
            None => self.equal_or_new(name, &options, role)?,
        };

        let chosen = Chosen {
            metric,
            role,
            is_new,
            limit_basis_points: options.limit_basis_points,
        };

        let key = chosen.key();
        let seconds = self.window.map(|window| window.as_secs() as i64);
        let counted = featureops_text::internal::ratio::window_owner(&chosen.metric, &self.metrics);
        if role == Role::Primary && seconds.is_some() && window_seconds(counted) != seconds {
            let message = format!(
                "metric {key} exists, with a window of {}",
                window_text(counted)
            );

            return Err(Failure::usage(message)
                .note("leave out --window, or change the metric with: featureops metric set"));
        }

        if self.chosen.iter().any(|other| other.key() == key) {
            return Err(Failure::usage(format!(
                "metric {key} is named twice; give it one role"
            )));
        }

        self.metrics.extend(is_new.then(|| chosen.metric.clone()));
        self.chosen.push(chosen);
        Ok(())
    }

    fn equal_or_new(
        &self,
        event: &str,
        options: &Options<'_>,
        role: Role,
    ) -> Result<(Metric, bool), Failure> {
        let direction = match (options.direction, role, options.suffix) {
            (Some(direction), ..) => direction,
            (None, Role::Guardrail, "" | "count" | "sum") => {
                let message = format!("--guardrail {event}: say which way is better");
                let hint = format!("add the option lower or higher, as in {event}:lower");
                return Err(Failure::usage(message).note(hint));
            }
            (None, ..) => Direction::HigherIsBetter,
        };

        let mut wanted = Metric {
            kind: options.kind.unwrap_or(Kind::Proportion).into(),
            direction: direction.into(),
            event: event.to_owned(),
            value_property: options.property.to_owned(),
            attribution_window_seconds: self.window.map_or(0, |window| window.as_secs() as i64),
            ..Metric::default()
        };

        let is_equal = |metric: &&Metric| {
            is_plain(metric)
                && !(role == Role::Guardrail && metric.direction_assumed)
                && (metric.event_name(), metric.kind, &metric.value_property)
                    == (event, wanted.kind, &wanted.value_property)
                && is_lower_better(metric) == is_lower_better(&wanted)
                && (self.window.is_none() || window_seconds(metric) == window_seconds(&wanted))
        };

        if let Some(metric) = self.metrics.iter().find(is_equal) {
            return Ok((metric.clone(), false));
        }
        let stem = match stem_of(event) {
            stem if stem.ends_with(options.suffix) => stem,
            stem => format!("{stem}-{}", options.suffix),
        };

        wanted.name = names::child(
            &self.parent,
            "metrics",
            free_key(&stem, |key| self.stored(key).is_some()),
        );

        Ok((wanted, true))
    }

    /// One for each chosen metric whose event has never arrived. A node reports a slip itself, with the name that was meant.
    pub fn warnings(&self) -> Vec<String> {
        let read = self
            .chosen
            .iter()
            .map(|choice| &choice.metric)
            .filter(|metric| {
                metric.kind() != Kind::Ratio && metric.aggregation() != Aggregation::Funnel
            });

        let unseen =
            |event: &&str| self.events.is_some() && self.event_names().all(|name| name != *event);
        let mut events: Vec<&str> = read.map(Metric::event_name).filter(unseen).collect();
        events.sort_unstable();
        events.dedup();
        events.retain(|event| misspelt(event, self.event_names()).is_none());
        let warning = |event: &str| {
            format!(
                "no '{event}' event has been received; send it from your application, and check with: featureops event list"
            )
        };

        events.into_iter().map(warning).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn catalog(metrics: Vec<Metric>) -> Catalog {
        let event = |name: &str| EventSummary {
            name: name.into(),
            ..Default::default()
        };
        let events = Some(
            ["purchase", "page:view", "Order Completed"]
                .map(event)
                .into(),
        );
        Catalog {
            parent: "environments/p".into(),
            metrics,
            events,
            window: None,
            chosen: Vec::new(),
        }
    }

    #[test]
    fn options_define_a_metric_that_a_second_run_finds_again() {
        let cases = [
            (
                "purchase",
                Role::Primary,
                "purchase",
                "share of users with the event 'purchase'; higher",
            ),
            (
                "purchase:revenue",
                Role::Guardrail,
                "purchase-revenue",
                "value of 'purchase' events, summed per user; higher",
            ),
            (
                "Order Completed:sum=tax,lower",
                Role::Secondary,
                "order-completed-sum",
                "tax of 'Order Completed' events, summed per user; lower",
            ),
            (
                "page:view",
                Role::Secondary,
                "page:view",
                "share of users with the event 'page:view'; higher",
            ),
            (
                "error:count,lower,limit=2%",
                Role::Guardrail,
                "error-count",
                "'error' events per user; lower",
            ),
            (
                "purchase:lower",
                Role::Secondary,
                "purchase-2",
                "share of users with the event 'purchase'; lower",
            ),
        ];

        let mut metrics = Vec::new();
        for is_new in [true, false] {
            let mut catalog = catalog(metrics);
            for (text, role, key, meaning) in cases {
                catalog.choose(text, role).unwrap();
                let chosen = catalog.chosen.last().unwrap();
                assert_eq!(
                    (chosen.key(), chosen.meaning(), chosen.is_new),
                    (key, format!("{meaning} is better"), is_new)
                );
            }

            assert_eq!(catalog.chosen[4].limit_basis_points, 200);
            metrics = catalog.metrics;
        }
    }

    #[test]
    fn what_cannot_be_known_is_asked_for() {
        let mut catalog = catalog(Vec::new());
        catalog.choose("purchase", Role::Primary).unwrap();
        catalog.window = Some(Duration::from_secs(3_600));
        for (text, role, message) in [
            (
                "purchase:revnue",
                Role::Secondary,
                "'revnue' is not a valid option",
            ),
            (
                "purchase:count,sum",
                Role::Secondary,
                "'sum' is not a valid option",
            ),
            (
                "purchase:limit=5%",
                Role::Secondary,
                "'limit=5%' is not a valid option",
            ),
            ("wait:sum", Role::Guardrail, "which way is better"),
            ("refund", Role::Guardrail, "which way is better"),
            ("purchase", Role::Guardrail, "named twice"),
            ("purchase", Role::Primary, "with a window of 7d"),
            (":count", Role::Primary, "name an event"),
        ] {
            let failure = catalog.choose(text, role).unwrap_err();
            assert!(
                failure.message.contains(message),
                "{text}: {}",
                failure.message
            );
        }
    }

    #[test]
    fn an_event_that_never_arrived_is_named_unless_the_node_reports_it() {
        let mut catalog = catalog(Vec::new());
        for text in ["purchase", "purchse", "refund", "refund:count"] {
            catalog.choose(text, Role::Secondary).unwrap();
        }
        let expected = [
            "no 'refund' event has been received; send it from your application, and check with: featureops event list",
        ];
        assert_eq!(catalog.warnings(), expected);
    }
}
