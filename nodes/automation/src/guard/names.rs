//! Calls a guardrail's metrics by their display names, in sentences that are written when they are read.

use featureops_guard::report::plain_readings as wording;
use featureops_proto::v1::{Decision, GuardCoverage, GuardReading, Incident, Trip};
use featureops_state::State;
use featureops_text::format::key_of;
use featureops_text::stored::{self, MetricWords};

/// The metrics of one environment.
#[derive(Clone, Copy)]
pub struct Names<'a> {
    state: &'a State,
    environment: &'a str,
}

impl<'a> Names<'a> {
    #[must_use]
    pub const fn new(state: &'a State, environment: &'a str) -> Self {
        Self { state, environment }
    }

    /// With the metric's unit, because a guardrail's figures have none.
    #[must_use]
    pub fn label(self, key: &str) -> String {
        let unit = self
            .state
            .metric(self.environment, key)
            .unwrap_or_default()
            .unit;
        wording::with_unit(&self.state.metric_name(self.environment, key), &unit)
    }

    /// A copy for the functions that write sentences about it.
    #[must_use]
    pub fn problem(self, coverage: &GuardCoverage) -> GuardCoverage {
        wording::named_problem(coverage, &|key| self.label(key))
    }

    #[must_use]
    pub fn finding(self, reading: &GuardReading) -> String {
        wording::finding(&wording::named_reading(reading, &|key| self.label(key)))
    }

    #[must_use]
    pub fn headline(self, incident: &Incident) -> String {
        featureops_guard::report::incident_summary::headline(&wording::named_incident(
            incident,
            &|key| self.label(key),
        ))
    }

    /// The recorded reason, or else the finding behind it if that has a metric with a display name.
    #[must_use]
    pub fn decision_reason(self, decision: &Decision) -> String {
        self.named_finding(decision)
            .unwrap_or_else(|| self.recorded(&decision.reason))
    }

    /// As [`Self::decision_reason`]. A person's own reason stays as it is.
    #[must_use]
    pub fn trip_reason(self, trip: &Trip) -> String {
        let Ok(number) = key_of(&trip.decision).parse() else {
            return trip.reason.clone();
        };
        let decision = self.state.decision(self.environment, number);
        let named = decision.and_then(|decision| self.named_finding(&decision));
        named.unwrap_or_else(|| self.recorded(&trip.reason))
    }

    fn named_finding(self, decision: &Decision) -> Option<String> {
        let reading = wording::leading(&decision.guard.as_ref()?.findings)?;
        Some(self.finding(reading)).filter(|named| *named != wording::finding(reading))
    }

    fn recorded(self, reason: &str) -> String {
        let words = MetricWords {
            name: &|key| self.state.metric_name(self.environment, key),
            ..MetricWords::KEYS
        };
        stored::display_with(reason, words)
    }
}
