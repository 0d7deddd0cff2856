//! The parts of an incident: suspects, segments, logs, other metrics, recovery and similar incidents.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use featureops_detection::canary::MetricRule;
use featureops_detection::{attribution, rca};
use featureops_proto::v1::incident::Recovery;
use featureops_proto::v1::{GuardArm, Incident, IncidentMatch, IncidentSegment, IncidentSuspect};

use crate::data::compare::{excess, sign};
use crate::data::measure::{limit, tested_as, z_score};
use crate::report::leads::{self, Measure, Segmented, Sums};
use crate::{ALL_TRAFFIC, Measured};

const MAX_LISTED: usize = 5;
/// An onset may be dated this many periods too late. A gap that a change opened within them is no earlier gap.
const LATE_ONSET: i64 = 10;

/// The incident's metric, by the variants of one flag.
pub struct FlagEvidence {
    pub flag: String,
    /// Control first.
    pub arms: Vec<GuardArm>,
    /// The period of its last change.
    pub change: i64,
    pub measured: Measured,
}

/// Ranks the flags by how much worse a variant is than its control. The second value is the one to blame, if any is.
#[must_use]
pub fn suspects(
    flags: &[FlagEvidence],
    during: &RangeInclusive<i64>,
) -> (Vec<IncidentSuspect>, Option<IncidentSuspect>) {
    let mut names = Vec::new();
    let mut candidates = Vec::new();
    let onset = *during.start();
    for FlagEvidence {
        flag,
        arms,
        change,
        measured,
    } in flags
    {
        let Some((control, treatments)) = arms.split_first() else {
            continue;
        };
        for arm in treatments {
            let contrast = |periods: RangeInclusive<i64>| {
                let [control, treated] = [control, arm]
                    .map(|arm| measured.pooled(&arm.variant, arm.basis_points, periods.clone()));
                let (control, treated) =
                    measured.tested(measured.statistic(&control), &control, &treated);
                (control.events > 0.0 && treated.events > 0.0)
                    .then(|| (treated.moments(), control.moments()))
            };

            let Some((exposed, unexposed)) = contrast(during.clone()) else {
                continue;
            };
            candidates.push(attribution::Candidate {
                flag: names.len().to_string(),
                minutes_since_change: Some((onset - change) as f64),
                exposed,
                unexposed,
                before: contrast(
                    i64::MIN..=if onset - change <= LATE_ONSET {
                        onset.min(*change)
                    } else {
                        onset
                    } - 1,
                ),
                segment_overlap: 1.0,
            });

            names.push((flag.clone(), arm.variant.clone()));
        }
    }

    let Some(first) = flags.first() else {
        return (Vec::new(), None);
    };
    let found = attribution::attribute(&candidates, tested_as(&first.measured.rule));
    let named = |suspect: &attribution::Suspect| {
        let (flag, variant) = names.get(suspect.flag.parse::<usize>().ok()?)?.clone();
        Some(IncidentSuspect {
            flag,
            variant,
            probability: suspect.probability,
        })
    };

    let culprit = found
        .ranking
        .iter()
        .find(|suspect| found.culprit.as_ref() == Some(&suspect.flag))
        .and_then(named);

    (
        found
            .ranking
            .iter()
            .filter_map(named)
            .take(MAX_LISTED)
            .collect(),
        culprit,
    )
}

/// Exposure and metric total by segment, whose labels have the form `attribute=value`.
pub type SegmentTotals = BTreeMap<Vec<String>, [f64; 2]>;

/// The segments that explain why the affected traffic differs from the reference.
#[must_use]
pub fn segments(affected: &SegmentTotals, reference: &SegmentTotals) -> Vec<IncidentSegment> {
    let [affected, reference] = [affected, reference].map(|totals| Segmented {
        segments: totals
            .iter()
            .map(|(labels, &[n, sum])| (labels.clone(), Sums::of_count(n, sum)))
            .collect(),
        ..Segmented::default()
    });

    let mean = |side: &Segmented| {
        let mut total = Sums::default();
        side.segments.values().for_each(|sums| total.add(*sums));
        total.mean()
    };
    let measure = Measure {
        higher_is_better: mean(&affected) < mean(&reference),
        is_count: false,
    };
    leads::segments(&affected, &reference, measure)
}

/// The metrics that are worse over all traffic than before the incident, the most likely origin first.
#[must_use]
pub fn shifted_metrics(all: &[Measured], during: &RangeInclusive<i64>) -> Vec<String> {
    let series = all.iter().filter_map(|measured| {
        let [before, after] = [i64::MIN..=during.start() - 1, during.clone()]
            .map(|periods| measured.pooled(ALL_TRAFFIC, 10_000, periods));
        let (before, after) = measured.tested(measured.statistic(&before), &before, &after);
        let overall = measured.overall();
        (z_score(tested_as(&measured.rule), &before, &after) >= 4.0).then(|| rca::Series {
            name: crate::report::names::rule(&measured.rule),
            service: String::new(),
            normal: overall
                .range(..during.start())
                .map(|(_, value)| *value)
                .collect(),
            anomalous: overall
                .range(during.clone())
                .map(|(_, value)| *value)
                .collect(),
        })
    });

    rca::rank(&series.collect::<Vec<_>>(), &[])
        .into_iter()
        .take(MAX_LISTED)
        .map(|cause| cause.metric)
        .collect()
}

/// Whether all traffic is within its limit in the periods `after` an action, and its value there.
///
/// `expected` is control's value or an absolute limit. A value beyond the limit is no recovery, however much better it is.
#[must_use]
pub fn recovery(
    measured: &Measured,
    expected: f64,
    during: RangeInclusive<i64>,
    after: RangeInclusive<i64>,
) -> (Recovery, Option<f64>) {
    let rule = &measured.rule;
    let waited = after.end() - after.start() + 1;
    let onset = *during.start();
    let pooled = |periods| measured.pooled(ALL_TRAFFIC, 10_000, periods);
    let [during, after] = [during, after].map(pooled);

    // The onset may be dated late, so the earlier level leaves out the last periods that already show the harm.
    let halfway = expected.midpoint(measured.statistic(&during));
    let is_harmed = |period: &i64| {
        sign(rule) * (measured.statistic(&pooled(*period..=*period)) - halfway) > 0.0
    };
    let start = (onset - LATE_ONSET..onset)
        .rev()
        .take_while(is_harmed)
        .last()
        .unwrap_or(onset);

    let before = pooled(i64::MIN..=start - 1);

    // Control's value in a short incident can be too good by chance. The earlier level counts too, if it is not far off.
    let usual = measured.statistic(&before);
    let is_lucky = before.events >= 30.0
        && sign(rule) * (usual - expected) > 0.0
        && (0.5..=2.0).contains(&(usual / expected));
    let expected = if is_lucky { usual } else { expected };

    // A query gives one value a period.
    if after.events < if rule.query.is_empty() { 30.0 } else { 3.0 } {
        return (Recovery::Unverified, None);
    }
    let value = measured.statistic(&after);
    let noise = sign(rule) * 2.0 * after.variance().sqrt();
    let is_beyond = |value: f64| match rule.bound {
        Some(bound) => sign(rule) * (value - bound) > 0.0,
        None => excess(rule, limit(rule), value, expected) > 0.0,
    };

    // A few events can be within the limit by chance, so they must also be clearly better than before.
    let (tested_after, tested_during) = measured.tested(value, &after, &during);
    let improved = z_score(
        MetricRule {
            margin: 0.0,
            ..tested_as(rule)
        },
        &tested_after,
        &tested_during,
    ) >= 2.0;

    let recovery = match is_beyond(value) {
        false if improved || (!is_beyond(value + noise) && (noise != 0.0 || waited >= 5)) => {
            Recovery::Recovered
        }
        true if waited >= 5 && is_beyond(value - noise) => Recovery::NotRecovered,
        _ => Recovery::Unverified,
    };

    (recovery, Some(value))
}

fn features(incident: &Incident) -> BTreeSet<(&str, &str)> {
    let metrics = incident
        .findings
        .iter()
        .filter_map(|finding| Some(("metric", finding.rule.as_ref()?.metric.as_str())));
    let segments = incident
        .segments
        .iter()
        .flat_map(|segment| &segment.attributes)
        .map(|(name, value)| (name.as_str(), value.as_str()));
    let logs = incident
        .logs
        .iter()
        .map(|log| ("log", log.template.as_str()));
    metrics
        .chain(segments)
        .chain(logs)
        .chain([("flag", incident.flag.as_str())])
        .collect()
}

/// The resolved incidents that share the most flags, metrics, segments and log templates (Dice's coefficient).
pub fn similar(incident: &Incident, past: impl Iterator<Item = Incident>) -> Vec<IncidentMatch> {
    let incident_features = features(incident);
    let mut found: Vec<_> = past
        .filter(|other| !other.resolution.is_empty())
        .filter_map(|other| {
            let theirs = features(&other);
            let shared = incident_features.intersection(&theirs).count();
            let is_related = incident_features
                .intersection(&theirs)
                .any(|feature| *feature != ("flag", ""));
            let similarity = 2.0 * shared as f64 / (incident_features.len() + theirs.len()) as f64;
            (is_related && similarity >= 0.4).then(|| IncidentMatch {
                incident: other.name.clone(),
                similarity,
                flag: other.flag.clone(),
                resolution: other.resolution.clone(),
            })
        })
        .collect();

    found.sort_by(|a, b| b.similarity.total_cmp(&a.similarity));
    found.truncate(3);
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 40 requests of 50 ms in each segment, of which `slowness` says how much longer they take.
    fn named(slowness: impl Fn(&str, &str) -> f64) -> Vec<IncidentSegment> {
        let mut affected = SegmentTotals::new();
        let mut reference = SegmentTotals::new();
        for country in ["DE", "FR", "US"] {
            for platform in ["android", "ios", "web"] {
                let labels = vec![format!("country={country}"), format!("platform={platform}")];
                affected.insert(
                    labels.clone(),
                    [40.0, 2_000.0 * slowness(country, platform)],
                );
                reference.insert(labels, [40.0, 2_000.0]);
            }
        }
        segments(&affected, &reference)
    }

    #[test]
    fn only_harm_that_spares_the_others_is_concentrated() {
        let noise = |country: &str, platform: &str| {
            f64::from(country.as_bytes()[0] % 5) / 4.0 + platform.len() as f64 / 9.0
        };
        assert_eq!(
            named(|country, platform| 3.0 + noise(country, platform)),
            []
        );
        let found = named(|_, platform| if platform == "ios" { 5.0 } else { 1.0 });
        let attributes = BTreeMap::from([("platform".to_owned(), "ios".to_owned())]);
        assert_eq!(
            Vec::from_iter(found.into_iter().map(|segment| segment.attributes)),
            [attributes]
        );
    }
}
