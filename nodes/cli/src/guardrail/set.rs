//! `guardrail set`: adds guardrails, and proposes some from the series that carry the flag.

use std::collections::BTreeMap;

use featureops_guard::report::names;
use featureops_guard::{quantile_of, suggest};
use featureops_proto::v1;
use featureops_proto::v1::guard_rule::Source;
use featureops_state::guards::rules::{matches, option_text};
use featureops_terminal::calls;
use featureops_terminal::failure::{Failure, present};
use featureops_terminal::page::{Cell, Page, Tone};
use featureops_terminal::session::{Session, progress};
use featureops_text::format::count_text;

use super::options::RuleArg;
use super::{SetArgs, get, name, store};
use crate::metric::confirm_reset;

/// Series that are listed.
const MAX_LISTED: usize = 20;

/// The series of the last hour that carry a flag, with their numbers of events, busiest first.
async fn tagged_series(session: &Session, flag: &str) -> Result<Vec<(String, f64)>, Failure> {
    let request = v1::GetTelemetryRequest {
        parent: session.parent(),
        flag: flag.to_owned(),
        window_seconds: 3_600,
        ..Default::default()
    };
    let report: v1::TelemetryReport = session.read(request).await?;
    let mut events = BTreeMap::<String, f64>::new();
    for series in report.series {
        *events.entry(series.metric).or_default() += series.count;
    }
    let mut series = Vec::from_iter(events);
    series.sort_by(|a, b| b.1.total_cmp(&a.1));
    Ok(series)
}

fn show_series(page: &mut Page, flag: &str, series: &[(String, f64)]) {
    page.heading(&format!("Series that carry {flag}"));
    let events = |events: f64| {
        if events > 0.0 {
            count_text(events.round() as u64)
        } else {
            "counter".to_owned()
        }
    };

    page.list(series.iter().take(MAX_LISTED), "", |(name, count)| {
        [
            ("METRIC", Cell::new(name)),
            ("EVENTS", Cell::number(events(*count))),
        ]
    });

    if series.len() > MAX_LISTED {
        page.line(
            Tone::Plain,
            format!(
                "{} more: featureops telemetry show --flag {flag}",
                series.len() - MAX_LISTED
            ),
        );
    }

    let proposed = suggest::guardrails(series);
    if !proposed.is_empty() {
        page.heading("Proposed guardrails");
        proposed
            .iter()
            .for_each(|rule| page.line(Tone::Plain, option_text(rule)));
        page.line(
            Tone::Plain,
            format!("To add them: featureops guardrail set {flag} --suggested"),
        );
    }
}

/// The rule in its metric's unit, and whether it reads telemetry.
async fn resolved(session: &Session, arg: RuleArg) -> Result<(v1::GuardRule, bool), Failure> {
    let rule = &arg.rule;
    let mut defined = None;
    for name in [&rule.per, &rule.metric].into_iter().filter(|name| {
        !name.is_empty() && rule.source() != Source::Telemetry && rule.query.is_empty()
    }) {
        let recording = session.client.recording();
        defined = recording.and_then(|earlier| earlier.metric(name));
        if defined.is_none() {
            defined = present(calls::metric(session, name).await).ok().flatten();
        }
    }

    let unit = match defined.as_ref().map(|metric| metric.unit.as_str()) {
        Some("ms" | "millisecond" | "milliseconds") => Some(0.001),
        Some("s" | "second" | "seconds") => Some(1.0),
        _ => suggest::seconds_per_unit(&rule.metric),
    };

    if unit.is_none() && arg.has_durations() {
        let message = format!(
            "the unit of '{}' is not known; write the amount as a plain number in the metric's own unit",
            rule.metric
        );

        return Err(Failure::usage(message));
    }

    let is_telemetry = defined.is_none() && rule.query.is_empty();
    Ok((arg.in_unit(unit.unwrap_or(1.0)), is_telemetry))
}

/// The rules in their metrics' units.
pub async fn all_resolved(
    session: &Session,
    args: Vec<RuleArg>,
) -> Result<Vec<v1::GuardRule>, Failure> {
    let mut rules = Vec::new();
    for arg in args {
        rules.push(resolved(session, arg).await?.0);
    }
    Ok(rules)
}

fn is_absolute(rule: &v1::GuardRule) -> bool {
    rule.bound.is_some() && rule.limit_basis_points == 0
}

/// Whether a rule that a person chose already compares what a proposed one would.
fn covers(chosen: &v1::GuardRule, proposed: &v1::GuardRule) -> bool {
    let is_whole = chosen.filters.is_empty()
        && chosen.per.is_empty()
        && quantile_of(chosen) == quantile_of(proposed);
    chosen.metric == proposed.metric && is_whole && !is_absolute(chosen)
}

/// Whether a new rule takes an old one's place. An absolute limit stands beside a relative one on the same metric.
pub(super) fn replaces(new: &v1::GuardRule, old: &v1::GuardRule) -> bool {
    let overlaps =
        (!is_absolute(new) && !is_absolute(old)) || (new.bound.is_some() && old.bound.is_some());
    names::rule(new) == names::rule(old) && overlaps
}

/// A new rule with the options of the old one that it does not set itself.
fn with_kept_options(new: &v1::GuardRule, old: &v1::GuardRule) -> v1::GuardRule {
    fn given_or<T: Default + PartialEq>(given: T, kept: T) -> T {
        if given == T::default() { kept } else { given }
    }

    v1::GuardRule {
        source: given_or(new.source, old.source),
        higher_is_better: new.higher_is_better.or(old.higher_is_better),
        limit_basis_points: given_or(new.limit_basis_points, old.limit_basis_points),
        minimum_events: given_or(new.minimum_events, old.minimum_events),
        hold_only: new.hold_only || old.hold_only,
        bound: new.bound.or(old.bound),
        minimum_change: given_or(new.minimum_change, old.minimum_change),
        warm_up_seconds: given_or(new.warm_up_seconds, old.warm_up_seconds),
        on_missing: given_or(new.on_missing, old.on_missing),
        trust_browsers: new.trust_browsers || old.trust_browsers,
        by_route: new.by_route || old.by_route,
        ..new.clone()
    }
}

/// Whether the old rule has options that the new one lacks.
pub(super) fn loses_options(new: &v1::GuardRule, old: &v1::GuardRule) -> bool {
    let kept = with_kept_options(new, old);

    // The node fills in these two.
    let filled = v1::GuardRule {
        source: kept.source,
        higher_is_better: kept.higher_is_better,
        ..new.clone()
    };
    kept != filled
}

/// Gives a rule the options of the stored one whose place it takes. Without `--update`, it may lose them only if that is confirmed.
fn take_over_options(
    session: &Session,
    args: &SetArgs,
    rule: &mut v1::GuardRule,
    stored: &[v1::GuardRule],
    holds_if_missing: bool,
) -> Result<(), Failure> {
    let Some(old) = stored.iter().find(|old| replaces(rule, old)) else {
        return Ok(());
    };
    let unnamed = v1::GuardRule {
        on_missing: if holds_if_missing { 0 } else { old.on_missing },
        ..old.clone()
    };

    if args.update {
        *rule = with_kept_options(rule, &unnamed);
        return Ok(());
    }

    // A direction never goes back to a default. That of an absolute limit goes with the limit.
    if old.bound.is_none() {
        rule.higher_is_better = rule.higher_is_better.or(old.higher_is_better);
    }
    if !loses_options(rule, &unnamed) {
        return Ok(());
    }

    let effect = format!(
        "this replaces the guardrail {} with all its options; --update keeps those that you do not give",
        option_text(old)
    );
    confirm_reset(session, &args.write, &effect)
}

pub async fn run(session: &Session, mut args: SetArgs) -> Result<(), Failure> {
    let given = std::mem::take(&mut args.metric);
    let flag = &args.flag;
    let new = v1::Guard {
        name: name(session, flag)?,
        etag: "r0".to_owned(),
        ..v1::Guard::default()
    };

    let mut guard = present(get(session, flag).await)?.unwrap_or(new);
    let mut rules = Vec::new();
    let mut of_telemetry = Vec::new();
    for arg in given {
        let holds_if_missing = arg.holds_if_missing;
        let (mut rule, is_telemetry) = resolved(session, arg).await?;
        if !args.replace {
            take_over_options(session, &args, &mut rule, &guard.rules, holds_if_missing)?;
        }
        of_telemetry.extend(is_telemetry.then(|| rule.metric.clone()));
        rules.push(rule);
    }

    let changes_settings = !guard.rules.is_empty()
        && !args.replace
        && (args.control.is_some() || args.window.is_some());
    if args.suggested || (rules.is_empty() && !changes_settings) {
        let series = tagged_series(session, flag).await?;
        let mut proposed = suggest::guardrails(&series);
        if series.is_empty() {
            // Before the flag has traffic, the environment's shows what it will report.
            proposed = super::settings(session).await?.effective_rules;
        }

        if (series.is_empty() && (proposed.is_empty() || !args.suggested))
            || (args.suggested && proposed.is_empty())
        {
            return Err(Failure::usage(format!(
                "no error or latency series of the last hour carries {flag}; name a metric with --metric"
            ))
            .note("add OpenFeature's OpenTelemetry hook, or the attribute feature_flag.KEY to a metric"));
        } else if !args.suggested {
            let proposal = v1::Guard {
                name: guard.name,
                rules: proposed,
                ..v1::Guard::default()
            };

            return session.show(&proposal, |page| {
                page.line(Tone::Plain, "Nothing was changed.");
                show_series(page, flag, &series);
            });
        }

        let chosen = || {
            rules
                .iter()
                .chain(guard.rules.iter().filter(|_| !args.replace))
        };

        let added: Vec<_> = proposed
            .into_iter()
            .filter(|proposed_rule| !chosen().any(|rule| covers(rule, proposed_rule)))
            .collect();

        rules.extend(added);
    }

    guard
        .rules
        .retain(|old| !args.replace && rules.iter().all(|rule| !replaces(rule, old)));
    guard.rules.extend(rules);
    guard.control = args.control.unwrap_or(guard.control);
    guard.window_periods = args.window.unwrap_or(guard.window_periods);
    let series = if of_telemetry.is_empty() {
        Vec::new()
    } else {
        tagged_series(session, flag).await.unwrap_or_default()
    };

    if !of_telemetry.is_empty() && series.is_empty() {
        progress(&format!(
            "note: no telemetry carries {flag} yet, so the metric's name is not checked; see 'featureops guardrail get {flag}' once it has traffic"
        ));
    }

    of_telemetry.retain(|metric| {
        !series.is_empty() && series.iter().all(|(name, _)| !matches(metric, name))
    });
    store(session, guard, &args.write, |page| {
        if !of_telemetry.is_empty() {
            let names = of_telemetry.join(", ");
            page.line(Tone::Warn, format!("No series of {names} carries {flag}, so only totals before and after a change can be compared."));
            show_series(page, flag, &series);
        }
    })
    .await
}
