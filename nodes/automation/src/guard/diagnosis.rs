//! Gathers the stored evidence about an incident for `featureops_guard::diagnosis`.

pub(super) mod leads;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use featureops_core::Core;
use featureops_core::request::named_decision;
use featureops_guard::data::periods::HORIZON;
use featureops_guard::diagnosis::{self, FlagEvidence};
use featureops_guard::report::{incident_summary, plain_readings as wording};
use featureops_guard::suspects::rank_guardrail_first;
use featureops_guard::{ALL_TRAFFIC, Measured, quantile_of, routes};
use featureops_proto::v1::guard_rule::Source;
use featureops_proto::v1::incident::Recovery;
use featureops_proto::v1::{
    GuardAction, GuardArm, GuardReading, GuardRule, Incident, IncidentEvent,
};
use featureops_proto::{ALARM_POLICY, Collection, Name, timestamp};
use featureops_state::services::{EXCEPTIONS, FAILED_TRACES};
use featureops_state::{State, guards, telemetry};
use featureops_text::format::plural;

use self::leads::{Side, Sides};
use super::read::Window;
use super::recent_causes::evidence_of;
use super::reserved::Senders;
use super::routes::MAX_OTHER_FLAGS;
use crate::learning::millis;

const MAX_RELATED: usize = 12;
/// The kind of a related event that says what the incident had no room for.
const LEFT_OUT: &str = "left_out";
const MAX_TRACES: usize = 3;
/// So many events of a variant, well after its rollout was undone, are more than stragglers.
const STILL_SERVED: f64 = 3.0;
/// The periods after an undo that show whether the variant is still served.
const UNDO_PERIODS: i64 = 6;
/// The periods after a rollback for which recovery is checked closely, and at all.
const RECOVERY_PERIODS: (i64, i64) = (60, 360);
/// How long before the onset a change counts as related.
const RELATED_MS: i64 = 30 * 60_000;

/// Service versions that appeared in the window beside or after another version.
fn deploys(state: &State, window: &Window<'_>, flag: &str) -> BTreeMap<String, i64> {
    let mut services = BTreeMap::<&str, BTreeMap<&str, i64>>::new();
    for (kind, flag) in [
        (&telemetry::SEGMENTS, ALL_TRAFFIC),
        (&telemetry::SEGMENTS, flag),
        (&guards::SEGMENTS, ALL_TRAFFIC),
    ] {
        for point in state.metric_points(kind, &[window.environment, flag], window.since_ms()) {
            let label = |name: &str| {
                point
                    .segment
                    .iter()
                    .find_map(|label| label.strip_prefix(name))
            };

            if let Some(version) = label("service.version=") {
                let first_ms = services
                    .entry(label("service.name=").unwrap_or("a service"))
                    .or_default()
                    .entry(version)
                    .or_insert(i64::MAX);

                *first_ms = point.start_ms.min(*first_ms);
            }
        }
    }

    let mut found = BTreeMap::new();
    for (service, versions) in services {
        let oldest_ms = versions.values().min().copied().unwrap_or(0);
        let new = versions
            .into_iter()
            .filter(|(_, first_ms)| *first_ms > oldest_ms + window.period_ms);
        found.extend(new.map(|(version, first_ms)| {
            (
                format!("{service} started to report version {version}"),
                first_ms,
            )
        }));
    }

    found
}

/// When a flag's definition last changed, up to the period of the onset.
fn last_change_ms(state: &State, window: &Window<'_>, flag: &str, onset_ms: i64) -> Option<i64> {
    let history = state.flag_history(window.environment, flag)?;
    let mut times = history
        .newest_first()
        .filter(|version| version.definition.is_some())
        .map(|version| millis(version.time));
    times.find(|time_ms| *time_ms <= onset_ms + window.period_ms)
}

/// Says how many of something the incident leaves out, if any.
fn left_out(incident: &Incident, count: usize, noun: &str, detail: &str) -> Option<IncidentEvent> {
    (count > 0).then(|| IncidentEvent {
        kind: LEFT_OUT.to_owned(),
        description: format!("{} {detail}", plural(count as u64, noun)),
        time: incident.onset_time,
    })
}

fn related(state: &State, window: &Window<'_>, incident: &Incident) -> Vec<IncidentEvent> {
    let onset_ms = millis(incident.onset_time);
    let from_ms = onset_ms - RELATED_MS;
    let event = |kind: &str, description: String, time_ms: i64| IncidentEvent {
        kind: kind.to_owned(),
        description,
        time: Some(timestamp(time_ms)),
    };

    let mut events: Vec<IncidentEvent> = state
        .stored_in(window.environment, "")
        .map(|stored| stored.value)
        .collect();

    let changes = state.flag_changes(window.environment, from_ms, onset_ms + window.period_ms);
    events.extend(
        changes
            .into_iter()
            .map(|(flag, time_ms)| event("flag_change", format!("flag {flag} changed"), time_ms)),
    );

    events.extend(
        deploys(state, window, &incident.detected_by)
            .into_iter()
            .map(|(text, time_ms)| event("deploy", text, time_ms)),
    );

    for alarm in state
        .newest_decisions(10_000)
        .filter(|decision| decision.policy == ALARM_POLICY)
    {
        if Name::parse(&alarm.flag, Collection::Flags)
            .is_ok_and(|flag| flag.environment == window.environment)
        {
            events.push(event(
                "alert",
                alarm.reason.chars().take(500).collect(),
                millis(alarm.time),
            ));
        }
    }

    // Only a flag's last change can be found, so those that were listed before stay.
    let is_new = |event: &&IncidentEvent| {
        events
            .iter()
            .all(|new| new.description != event.description)
    };
    let earlier: Vec<_> = incident.related.iter().filter(is_new).cloned().collect();
    events.extend(earlier);
    events.retain(|event| event.kind != LEFT_OUT);

    events.retain(|event| (from_ms..=window.now_ms + 60_000).contains(&millis(event.time)));
    events.sort_by_key(|event| {
        (
            event.kind == "flag_change",
            (millis(event.time) - onset_ms).abs(),
        )
    });

    let mut rest = events.split_off(events.len().min(MAX_RELATED));

    // Gradual harm may begin long after the change, and a flag's later changes hide it from the list above.
    if let Some(time_ms) = last_change_ms(state, window, &incident.flag, onset_ms) {
        let change = event(
            "flag_change",
            format!("flag {} changed", incident.flag),
            time_ms,
        );
        if events
            .iter()
            .all(|listed| listed.description != change.description)
        {
            rest.extend(events.split_off(events.len().min(MAX_RELATED - 1)));
            rest.retain(|other| other.description != change.description);
            events.push(change);
        }
    }
    events.sort_by_key(|event| millis(event.time));
    let detail = "around the onset (alerts, deploys or flag changes)";
    events.extend(left_out(incident, rest.len(), "more event", detail));
    events
}

/// A flag's arms. Those of the flag that was acted on are as they were before.
fn arms(state: &State, window: &Window<'_>, incident: &Incident, flag: &str) -> Vec<GuardArm> {
    let first = incident.actions.first().filter(|_| flag == incident.flag);
    let recorded =
        first.and_then(|action| Some(named_decision(state, &action.decision)?.guard?.inputs?.arms));
    recorded
        .or_else(|| Some(state.guard_plan(window.environment, flag)?.arms))
        .unwrap_or_default()
}

/// Returns how many flags that split their users had no room in the comparison.
fn rank_flags(
    window: &Window<'_>,
    rule: &GuardRule,
    during: &RangeInclusive<i64>,
    incident: &mut Incident,
) -> usize {
    let replica = &window.core.replica;
    let mut rule = rule.clone();
    if quantile_of(&rule).is_some() && rule.source() == Source::Outcomes {
        // Only the flags that guard a quantile have histograms of outcomes.
        rule.statistic = "mean".to_owned();
    }

    let split = replica.read(|state| state.split_flags(window.environment, usize::MAX));
    let mut flags = BTreeSet::from_iter(split.iter().take(8 * MAX_OTHER_FLAGS).cloned());
    flags.insert(incident.flag.clone());
    let evidence = flags.into_iter().filter_map(|flag| {
        Some(FlagEvidence {
            arms: replica.read(|state| arms(state, window, incident, &flag)),
            ..evidence_of(window, &flag, &rule)?
        })
    });

    let evidence: Vec<FlagEvidence> = evidence.collect();
    let (suspects, culprit) = diagnosis::suspects(&evidence, during);
    incident.suspects = suspects;
    rank_guardrail_first(incident);
    if incident.actions.is_empty() {
        (incident.flag, incident.variant) = culprit
            .map(|culprit| (culprit.flag, culprit.variant))
            .unwrap_or_default();
    }

    // Outcomes are summed for fewer flags, besides those that guard the metric.
    let room = if rule.source() == Source::Outcomes {
        MAX_OTHER_FLAGS
    } else {
        8 * MAX_OTHER_FLAGS
    };
    let compared: BTreeSet<&String> = evidence
        .iter()
        .filter(|found| !found.measured.values.is_empty())
        .map(|found| &found.flag)
        .collect();
    let further = split.iter().skip(room);
    further.filter(|flag| !compared.contains(*flag)).count()
}

/// The guardrail that a reading is of, for all routes.
fn whole(rule: &GuardRule) -> GuardRule {
    GuardRule {
        service: String::new(),
        route: String::new(),
        ..rule.clone()
    }
}

/// The traffic that a finding judged, as one series: its variant until the period `ended`, then what took its place.
fn judged(
    window: &Window<'_>,
    flag: &str,
    finding: &GuardReading,
    rule: &GuardRule,
    ended: i64,
) -> Option<Measured> {
    let observed = match rule.route.as_str() {
        "" => window.observe(flag, rule, false, Senders::All).0,
        _ => window
            .observe_routes(flag, &whole(rule))
            .into_iter()
            .find(|observed| observed.rule == *rule)?,
    };

    let later = observed.merged(|_| ALL_TRAFFIC);

    // The outcomes of a flag that is rolled back are summed only over all traffic.
    if rule.source() == Source::Outcomes
        || (finding.variant.is_empty() && !later.has_events(ended + 1))
    {
        return Some(window.measure(ALL_TRAFFIC, rule));
    }

    let is_judged = |variant: &str| finding.variant.is_empty() || variant == finding.variant;
    let earlier = observed.merged(|variant| {
        if is_judged(variant) {
            ALL_TRAFFIC
        } else {
            variant
        }
    });

    // After an undo, some users may keep the variant. The others must not dilute its failures.
    let earlier = earlier.into_measured(rule);
    let since = earlier
        .values
        .get(ALL_TRAFFIC)
        .into_iter()
        .flat_map(|cells| cells.range(ended + 3..));

    if !finding.variant.is_empty()
        && since.map(|(_, cell)| cell.events).sum::<f64>() >= STILL_SERVED
    {
        return Some(earlier);
    }

    let mut all = earlier;
    let mut later = later.into_measured(rule);
    for (into, from) in [
        (&mut all.values, &mut later.values),
        (&mut all.attempts, &mut later.attempts),
    ] {
        let after = from
            .remove(ALL_TRAFFIC)
            .unwrap_or_default()
            .split_off(&(ended + 1));

        into.entry(ALL_TRAFFIC.to_owned())
            .or_default()
            .extend(after);
    }

    Some(all)
}

/// Adds the route that has most of the harm to the findings, so that one failure has one figure.
fn locate(
    window: &Window<'_>,
    rule: &GuardRule,
    during: &RangeInclusive<i64>,
    incident: &mut Incident,
) {
    let Some(leading) = wording::leading(&incident.findings).cloned() else {
        return;
    };
    let is_same_failure = |finding: &GuardReading| {
        finding.variant == leading.variant
            && finding.rule.as_ref().map(whole).as_ref() == Some(rule)
    };
    if leading.variant.is_empty() || !is_same_failure(&leading) {
        return;
    }

    let routes = window.observe_routes(&incident.detected_by, rule);
    let has_route = leading.rule.as_ref() != Some(rule);
    if let [only] = routes.as_slice() {
        // All requests are that route's, so a second reading would differ only by its periods.
        if !has_route {
            incident.findings.push(GuardReading {
                rule: Some(only.rule.clone()),
                ..leading.clone()
            });
        }
        for finding in &mut incident.findings {
            if is_same_failure(finding) {
                *finding = GuardReading {
                    rule: finding.rule.take(),
                    ..leading.clone()
                };
            }
        }
    } else if !has_route {
        // The onset may be dated early. The route that explains the failures cannot fail less often than all requests do.
        let is_undiluted =
            |route: &GuardReading| !wording::is_share(rule) || route.value >= leading.value;
        let latest = (during.end() - HORIZON).max(during.start() + 1)..=*during.end();
        let starts = std::iter::once(*during.start()).chain(latest);
        let route = starts
            .filter_map(|start| routes::worst(&routes, &leading, &(start..=*during.end())))
            .find(is_undiluted);
        incident.findings.extend(route);
    }
}

/// Finds segments, exceptions, log lines and failed traces, each by the first comparison that has such data.
///
/// Data that is not tagged with the flag can still be compared with the time before the onset.
fn find_leads(
    window: &Window<'_>,
    rule: Option<&GuardRule>,
    comparisons: &[&Sides<'_>],
    incident: &mut Incident,
) {
    let leading = wording::leading(&incident.findings);
    let on_route = leading
        .and_then(|finding| finding.rule.clone())
        .filter(|on_route| Some(&whole(on_route)) == rule);

    // A finding about all traffic may have a cause that the variants share.
    let is_shared = leading.is_none_or(|finding| finding.variant.is_empty());
    let decides = |count: usize| count > 0 || !is_shared;

    incident.segments = comparisons
        .iter()
        .filter_map(|sides| leads::segments(window, on_route.as_ref().or(rule)?, sides))
        .find(|found| decides(found.len()))
        .unwrap_or_default();
    [incident.logs, incident.exceptions] = [&telemetry::LOGS, &EXCEPTIONS].map(|kind| {
        comparisons
            .iter()
            .filter_map(|sides| leads::grown(window, kind, rule, sides))
            .find(|found| decides(found.len()))
            .unwrap_or_default()
    });

    // Failed traces say nothing about latency.
    let is_about_errors =
        rule.is_some_and(|rule| rule.metric.ends_with(".error") && rule.error_statuses.is_empty());
    let newest = |[_, affected]: &Sides<'_>| -> Vec<String> {
        window.core.replica.read(|state| {
            let traces = affected.points(state, window, &FAILED_TRACES);
            let ids = traces.iter().rev().take(MAX_TRACES);
            ids.map(|(_, id, _)| (*id).to_owned()).collect()
        })
    };
    incident.trace_ids = comparisons
        .iter()
        .filter(|_| is_about_errors)
        .map(|sides| newest(sides))
        .find(|ids| !ids.is_empty())
        .unwrap_or_default();
}

fn diagnose(window: &Window<'_>, during: &RangeInclusive<i64>, incident: &mut Incident) {
    let replica = &window.core.replica;
    let rule = incident
        .findings
        .first()
        .and_then(|first| first.rule.as_ref().map(whole));

    // The stored events say nothing about a metric per user, because they lack the users who sent none.
    let rule = rule.filter(|rule| !rule.per_user);
    rank_guardrail_first(incident);

    let mut uncompared = 0;
    if let Some(rule) = &rule {
        uncompared = rank_flags(window, rule, during, incident);
        locate(window, rule, during, incident);
    }

    let flag = incident.flag.clone();
    let arms = replica.read(|state| arms(state, window, incident, &incident.flag));
    let pair = arms.first().zip(
        arms.iter()
            .skip(1)
            .find(|arm| arm.variant == incident.variant),
    );

    let by_variant = pair.map(|(control, arm)| {
        [control, arm].map(|arm| Side {
            flag: &flag,
            variant: &arm.variant,
            periods: during.clone(),
            share: f64::from(arm.basis_points.max(1)) / 1e4,
        })
    });

    let by_time = leads::by_time(window, during);
    let comparisons: Vec<&Sides<'_>> = by_variant.iter().chain([&by_time]).collect();
    find_leads(window, rule.as_ref(), &comparisons, incident);

    let plan = replica
        .read(|state| state.guard_plan(window.environment, &incident.detected_by))
        .unwrap_or_default();
    let others = window
        .rules(&plan)
        .into_iter()
        .filter(|other| Some(other) != rule.as_ref());

    incident.shifted_metrics = diagnosis::shifted_metrics(
        &others
            .map(|rule| window.measure(ALL_TRAFFIC, &rule))
            .collect::<Vec<_>>(),
        during,
    );

    incident.related = replica.read(|state| related(state, window, incident));
    let detail = "that could be the cause: only the split flags that changed last were compared";
    let note = left_out(incident, uncompared, "more flag", detail);
    incident.related.extend(note);

    let past = replica
        .read(|state| state.incident_numbers(window.environment))
        .into_iter();
    let past = past.filter_map(|number| {
        Some(
            replica
                .read(|state| state.stored::<Incident>(window.environment, &number.to_string()))?
                .value,
        )
    });

    incident.similar = diagnosis::similar(incident, past);
}

/// The incident with a current analysis. It is final once its evidence has had time to arrive.
pub fn analyzed(core: &Core, environment: &str, mut incident: Incident) -> Incident {
    let mut window = Window::last(core, environment, 0);
    let now = window.first;
    let period_ms = window.period_ms;
    let onset = millis(incident.onset_time) / period_ms;
    window.first = onset - 2 * HORIZON;
    let applied: Vec<_> = incident
        .actions
        .iter()
        .filter(|action| action.status == "applied")
        .cloned()
        .collect();

    let latest = millis(
        incident
            .actions
            .last()
            .map_or(incident.create_time, |last| last.time),
    ) / period_ms;

    // Shares and the harm's reach change with the first action.
    let during = onset
        ..=applied
            .first()
            .map_or(latest + 1, |first| millis(first.time) / period_ms)
            .min(now)
            .max(onset);

    if incident.summary.is_empty() || now - latest <= HORIZON {
        diagnose(&window, &during, &mut incident);
    }
    if !applied.is_empty() {
        // Later actions protect users whom the first has counted.
        let arms = core
            .replica
            .read(|state| arms(state, &window, &incident, &incident.flag));
        let exposed = arms.iter().skip(1).map(|arm| arm.users).sum::<u64>();
        let each = || applied.iter().map(|action| action.users_protected);
        let most = each()
            .chain([exposed, incident.users_protected])
            .max()
            .unwrap_or(0);

        incident.users_protected = each().sum::<u64>().min(most);
    }

    let ended = applied
        .last()
        .filter(|last| last.action() > GuardAction::StepDown)
        .map(|last| millis(last.time) / period_ms);

    // After an undo, other rules may still serve the variant, so a quick recovery is checked for longer.
    let is_undo = applied.last().is_some_and(|last| last.undo);
    let confirmed = if is_undo { HORIZON } else { -1 };
    if let Some(ended) = ended.filter(|ended| {
        now - ended
            <= if incident.recovery() == Recovery::Recovered {
                confirmed
            } else {
                RECOVERY_PERIODS.1
            }
    }) && let Some(finding) = wording::leading(&incident.findings)
        && let Some(rule) = finding.rule.as_ref().filter(|rule| !rule.per_user)
    {
        let after = (ended + 1).max(window.complete() - HORIZON)..=window.complete();
        let is_late = now - ended > RECOVERY_PERIODS.0;
        window.first = if is_late {
            *after.start()
        } else {
            window.first
        };

        let (recovery, value) = diagnosis::recovery(
            &judged(&window, &incident.flag, finding, rule, ended).unwrap_or_default(),
            finding.expected,
            during,
            after,
        );

        let is_early =
            is_undo && recovery == Recovery::Recovered && window.complete() < ended + UNDO_PERIODS;
        let recovery = if is_early {
            Recovery::Unverified
        } else {
            recovery
        };

        // Each new value is a write to the log, so later only a large change counts.
        let has_moved = value
            .zip(incident.value_after)
            .is_none_or(|(new, old)| (new - old).abs() > 0.25 * old.abs());
        if !is_late || has_moved || recovery != incident.recovery() {
            incident.recovery = recovery.into();
            incident.value_after = value;
        }
    }

    incident_summary::describe(&mut incident);
    incident
}
