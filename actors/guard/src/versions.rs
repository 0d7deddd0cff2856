//! The rules that differ between versions of the policy. No other code compares versions.
//!
//! [`Policy::LIVE`] has them all. An earlier version decides only in a cluster below the newest feature level, for a rollout
//! or an experiment that began without its records, and when an old decision is replayed.

use featureops_proto::v1::GuardInputs;

/// A rule that the scorecard can leave out, to show that it is needed. None of them affects a replay.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Special {
    /// A watch does not end while the evidence of bursts since the rollout's start is high.
    BurstSums,
    /// A watch does not end while its worst quarter stands out.
    WorstQuarter,
    /// A watch does not end within 15 periods of a doubt that delayed it.
    RecentDoubts,
    /// Totals may be as bad as the service's usual bursts.
    UsualBursts,
    /// Without user ids, a slower mean is excused while the total has not risen.
    UserMix,
    /// A raised failure rate or mean does not pass the gate.
    RaisedValues,
}

impl Special {
    pub const ALL: &[Self] = &[
        Self::BurstSums,
        Self::WorstQuarter,
        Self::RecentDoubts,
        Self::UsualBursts,
        Self::UserMix,
        Self::RaisedValues,
    ];
}

#[derive(Debug, Clone, Copy, PartialEq)]
#[non_exhaustive]
pub struct Policy {
    pub name: &'static str,
    /// What a decision's inputs record.
    pub version: u32,
    pub left_out: Option<Special>,

    /// A variant with few events may grow, but beyond 25% only once its data exclude gross harm.
    pub has_gate: bool,
    /// Readings include the very large users whom the tests leave out, and those users are checked one by one.
    pub checks_large_users: bool,
    /// A failure rate is tested against an absolute limit by the binomial likelihood.
    pub tests_limits_exactly: bool,
    /// A gross shift of the totals long after the flag's change proposes a rollback.
    pub proposes_on_late_shifts: bool,
    /// Reasons read "45% of GET /cart failed".
    pub has_plain_wording: bool,

    /// Control's periods are weighted as the variant's, so that a share which changes during an outage convicts nobody.
    pub weights_control_by_period: bool,
    /// Half of the error rate goes to the series over all requests, so that many routes do not slow them.
    pub splits_error_rate: bool,
    /// A forecast holds growth on weaker evidence, also if few users make the trend, and says when the limit will be crossed.
    pub holds_on_early_forecasts: bool,
    /// The events of the last three periods from which a forecast may step down.
    pub min_events_to_step_on_forecast: f64,
    /// A query's values beyond its limit count also with good ones between them, and each delays growth by 15 periods.
    pub remembers_query_breaches: bool,
    /// The gate steps down on gross harm, and keeps raised values and vanished routes from passing.
    pub gate_shows_harm: bool,
    pub checks_slow_large_users: bool,
    /// A rollout's small share may lack the large users, so few events there are no sample mismatch.
    pub excuses_small_shares: bool,
    /// Harm to the users of other rules is left to a person, and a route without a control to the totals.
    pub compares_only_within_rollout: bool,
    /// Counts of occurrences are marked as such, and a rate beyond 100% is reported as bad data.
    pub checks_kinds_of_rates: bool,
    /// For a flag that is read only in jobs, the jobs stand for its requests.
    pub judges_jobs_as_requests: bool,
    /// An overdue rollout opens an incident, and so does a gross rise under a guardrail that only holds.
    pub opens_incidents_for_holds: bool,

    /// As [`Self::min_events_to_step_on_forecast`], for a trend that has reached its limit.
    pub min_events_to_step_on_crossed_trend: f64,
    /// The events that a forecast needs before it pauses traffic increases.
    pub min_events_to_hold_on_forecast: f64,
    /// A query's values must outlast its own window, unless they keep rising.
    pub waits_out_query_windows: bool,
    /// Rare routes delay a rollout by at most an hour, and are watched for a day after it. Probable harm is told to a person.
    pub limits_wait_for_evidence: bool,
    /// Totals are compared with the bursts of earlier days, and requests with the flag's evaluations.
    pub knows_usual_traffic: bool,
    /// A first step back opens no incident, unless its breach lasts.
    pub steps_back_quietly: bool,
    /// Only a service that reads the flag restarts a stage with a new version. After its planned time, a stage restarts only once.
    pub limits_restarts: bool,
    /// A few failures in a row prove nothing while control has begun to fail too.
    pub checks_control_for_outages: bool,
    /// A guardrail that only holds opens an incident if its harm lasts.
    pub reports_lasting_holds: bool,
    /// A slope predicts a breach. It replaces the forecasts in `retired/`, and all of their thresholds above.
    pub predicts_from_slope: bool,
    /// Latency is compared within routes, and events are grouped by what the flag splits by.
    pub compares_like_with_like: bool,
    /// Service-wide metrics do not reduce traffic where a control shows that the variant is not the cause, or once they have recovered.
    pub totals_give_way: bool,
    /// A failure rate is also tested for being only a little beyond an absolute limit.
    pub seeks_small_breaches: bool,
    /// Earlier policies recorded the same as "gross harm".
    pub says_serious_harm: bool,

    /// Every route of a service that reads the flag is compared with its past, and a change in the mix of routes holds nothing.
    pub judges_all_routes: bool,
    /// A value per user is also tested on the number of users who have any.
    pub counts_buyers: bool,
    /// Probable harm that lasts opens an incident, and serious harm at the smallest share rolls back.
    pub follows_doubts: bool,
    /// A rise that control shares, and that followed no increase, pauses a rollout before it steps it back.
    pub waits_out_outages: bool,
    /// A large user is blamed only if the other users are within the limit.
    pub compares_other_users: bool,
    /// Without user ids, a higher failure rate reduces no traffic while the total has not risen.
    pub excuses_moved_failures: bool,
    /// Slowness that begins with a rollout's increase only pauses it for three periods, whatever earlier stages showed.
    pub waits_out_cold_starts: bool,
}

impl Policy {
    pub const LIVE: Self = Self {
        name: "guard/7",
        version: 7,
        left_out: None,
        has_gate: true,
        checks_large_users: true,
        tests_limits_exactly: true,
        proposes_on_late_shifts: true,
        has_plain_wording: true,
        weights_control_by_period: true,
        splits_error_rate: true,
        holds_on_early_forecasts: true,
        min_events_to_step_on_forecast: 200.0,
        remembers_query_breaches: true,
        gate_shows_harm: true,
        checks_slow_large_users: true,
        excuses_small_shares: true,
        compares_only_within_rollout: true,
        checks_kinds_of_rates: true,
        judges_jobs_as_requests: true,
        opens_incidents_for_holds: true,
        min_events_to_step_on_crossed_trend: 40.0,
        min_events_to_hold_on_forecast: 20.0,
        waits_out_query_windows: true,
        limits_wait_for_evidence: true,
        knows_usual_traffic: true,
        steps_back_quietly: true,
        limits_restarts: true,
        checks_control_for_outages: true,
        reports_lasting_holds: true,
        predicts_from_slope: true,
        compares_like_with_like: true,
        totals_give_way: true,
        seeks_small_breaches: true,
        says_serious_harm: true,
        judges_all_routes: true,
        counts_buyers: true,
        follows_doubts: true,
        waits_out_outages: true,
        compares_other_users: true,
        excuses_moved_failures: true,
        waits_out_cold_starts: true,
    };

    /// The policy of feature level 9.
    #[doc(hidden)]
    pub const GUARD_6: Self = Self {
        name: "guard/6",
        version: 6,
        judges_all_routes: false,
        counts_buyers: false,
        follows_doubts: false,
        waits_out_outages: false,
        compares_other_users: false,
        excuses_moved_failures: false,
        waits_out_cold_starts: false,
        ..Self::LIVE
    };

    /// The policy of feature level 8.
    pub const GUARD_5: Self = Self {
        name: "guard/5",
        version: 5,
        predicts_from_slope: false,
        compares_like_with_like: false,
        totals_give_way: false,
        seeks_small_breaches: false,
        says_serious_harm: false,
        ..Self::GUARD_6
    };

    /// The policy of feature level 7.
    pub const GUARD_4: Self = Self {
        name: "guard/4",
        version: 4,
        min_events_to_step_on_crossed_trend: 200.0,
        min_events_to_hold_on_forecast: 0.0,
        waits_out_query_windows: false,
        limits_wait_for_evidence: false,
        knows_usual_traffic: false,
        steps_back_quietly: false,
        limits_restarts: false,
        checks_control_for_outages: false,
        reports_lasting_holds: false,
        ..Self::GUARD_5
    };

    /// The policy of feature level 6.
    pub const GUARD_3: Self = Self {
        name: "guard/3",
        version: 3,
        weights_control_by_period: false,
        splits_error_rate: false,
        holds_on_early_forecasts: false,
        min_events_to_step_on_forecast: 0.0,
        min_events_to_step_on_crossed_trend: 0.0,
        remembers_query_breaches: false,
        gate_shows_harm: false,
        checks_slow_large_users: false,
        excuses_small_shares: false,
        compares_only_within_rollout: false,
        checks_kinds_of_rates: false,
        judges_jobs_as_requests: false,
        opens_incidents_for_holds: false,
        ..Self::GUARD_4
    };

    /// The policy of feature level 5. Its inputs have no version.
    pub const GUARD_2: Self = Self {
        name: "guard/2",
        version: 0,
        has_gate: false,
        checks_large_users: false,
        tests_limits_exactly: false,
        proposes_on_late_shifts: false,
        has_plain_wording: false,
        ..Self::GUARD_3
    };

    const NEWEST_FIRST: [Self; 6] = [
        Self::LIVE,
        Self::GUARD_6,
        Self::GUARD_5,
        Self::GUARD_4,
        Self::GUARD_3,
        Self::GUARD_2,
    ];

    #[must_use]
    pub fn of(inputs: &GuardInputs) -> Self {
        Self::NEWEST_FIRST
            .into_iter()
            .find(|policy| policy.version <= inputs.version)
            .unwrap_or(Self::GUARD_2)
    }

    /// `None` for `guard/1`, which has its own code, and for the decisions of others.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::NEWEST_FIRST
            .into_iter()
            .find(|policy| policy.name == name)
    }

    pub(crate) fn has(&self, rule: Special) -> bool {
        self.left_out != Some(rule)
    }
}

/// What callers of the released interface get, who choose no policy.
impl Default for Policy {
    fn default() -> Self {
        Self::GUARD_3
    }
}
