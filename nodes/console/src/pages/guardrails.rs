//! Guarded flags: their rules, current readings and breach forecast.

use featureops_guard::report::plain_readings as wording;

use crate::pages::prelude::*;

pub async fn list(cx: &Context) -> Result<Page> {
    let page = cx
        .read(cx.current_page::<v1::ListGuardsRequest>(PAGE_SIZE))
        .await?;
    cx.read_flag_names(
        page.guards
            .iter()
            .map(|guard| guard.name.as_str())
            .collect(),
    )
    .await?;
    let rows = page.guards.iter().map(|guard| {
        let link = html! {
            a.key href=(cx.url(&format!("flags/{}/guardrails", key_of(&guard.name)))) { (cx.flag_name(&guard.name)) }
        };
        let inherited = guard.status.iter().flat_map(|status| status.experiment_rules.iter().chain(&status.rollout_rules));
        let metrics = ui::first(guard.rules.iter().chain(inherited), 8, |rule| html! {
            span.tag { (rule_name(cx, rule)) } " "
        });
        let state = html! {
            @if let Some(status) = &guard.status {
                (ui::state(&status.state))
                (ui::bullets(&status.notes))
            }
        };
        row![link, state, metrics]
    });
    let empty = ui::empty(
        "No guarded flags yet",
        html! { a href=(cx.url("flags")) { "Open a flag" } " and add a metric under Monitoring, Guardrails." },
    );
    let content = html! {
        (card("", table(&["Flag", "Status", "Metrics"], rows, empty)))
        (cx.pager(&page.next_page_token))
    };
    Ok(Page::new("Guarded flags", content)
        .summary("Flags whose traffic is paused, reduced or rolled back when a metric gets worse.")
        .live())
}

pub async fn of_flag(cx: &Context) -> Result<Html> {
    let guard = cx
        .read_or_empty(v1::GetGuardRequest {
            name: cx.name("guards", cx.key()),
        })
        .await?;

    let rules = guard.rules.iter().enumerate().map(|(index, rule)| {
        let remove = html! {
            @if cx.may(Role::Operate) {
                (cx.confirm("remove", "Remove", "quiet", html! {
                    (hidden("etag", &guard.etag))
                    (hidden("index", &index.to_string()))
                    (hidden("removed", &rule.metric))
                    p { (rule_name(cx, rule)) " will no longer protect this flag." }
                }))
            }
        };

        rule_row(cx, rule, remove)
    });

    let inherited = guard.status.iter().flat_map(|status| {
        let of_rollout = status
            .rollout_rules
            .iter()
            .map(|rule| (rule, "From the rollout"));
        of_rollout.chain(
            status
                .experiment_rules
                .iter()
                .map(|rule| (rule, "From the experiment")),
        )
    });
    let rules = rules.chain(
        inherited.map(|(rule, source)| rule_row(cx, rule, html! { span.muted { (source) } })),
    );

    Ok(html! {
        @if let Some(status) = &guard.status {
            (current(cx, status))
            (trends(cx, status.trends.iter()))
        }
        (card("Guardrails", html! {
            (table(&["Metric", "Tolerated harm", "Response", "#Actions"], rules, ui::empty("No guardrail watches this flag", "Add a metric such as errors or latency before you roll out.")))
            @if cx.may(Role::Operate) {
                div.actions {
                    (cx.confirm("add", "Add guardrail", "primary", html! {
                        (cx.field("metric", "Metric").example("error").hint("A metric key or a telemetry name.").required())
                        (cx.field("better", "Which way is better").select([("", "As already known"), ("lower", "Lower"), ("higher", "Higher")]))
                        div.fields {
                            (cx.field("statistic", "Statistic").select([("", "Automatic"), ("mean", "Mean"), ("p50", "Median"), ("p95", "95th percentile"), ("p99", "99th percentile")]))
                            (cx.field("limit", "Tolerated harm (%)").kind("number").initial(5))
                        }
                        div.fields {
                            (cx.field("change", "Smallest change that matters").kind("number").hint("In the metric's unit."))
                            (cx.field("bound", "Absolute limit").kind("number").hint("In the metric's unit: 0.01 is a rate of 1%."))
                        }
                        div.fields {
                            (cx.field("filter", "Only events where").example("http.route=/cart"))
                            (cx.field("warm_up", "Warm-up (minutes)").kind("number"))
                        }
                        (cx.checkbox("hold", "on", "Only pause traffic increases; never reduce traffic", false))
                    }))
                }
            }
        }))
    })
}

fn rule_row(cx: &Context, rule: &v1::GuardRule, actions: Html) -> Vec<Html> {
    let response = if rule.hold_only {
        "Pause increases"
    } else {
        "Pause, reduce or roll back"
    };
    row![rule_name(cx, rule), limit(cx, rule), response, actions]
}

pub async fn act(cx: &Context) -> Result<Outcome> {
    let name = cx.name("guards", cx.key());
    let stored = cx
        .read_or_empty(v1::GetGuardRequest { name: name.clone() })
        .await?;
    let mut guard = v1::Guard {
        name,
        status: None,
        ..stored
    };

    // A second click finds that its guardrail is gone.
    if let Some(metric) = cx.form.get("removed")
        && guard.rules.iter().all(|rule| rule.metric != metric)
    {
        return cx.done("Guardrails saved");
    }
    cx.check_read(&guard.etag, outdated::GUARDRAILS_CHANGED)?;

    let etag = guard.etag.clone();
    match (cx.action(), cx.form.raw("index").parse::<usize>()) {
        ("add", _) => guard.rules.push(v1::GuardRule {
            metric: cx.form.text("metric"),
            statistic: cx.form.text("statistic"),
            higher_is_better: match cx.form.raw("better") {
                "higher" => Some(true),
                "lower" => Some(false),
                _ => None,
            },
            // The API reads 0 as its default.
            limit_basis_points: cx
                .form
                .number("limit")?
                .map_or(0, |percent| basis_points(percent).max(1)),
            minimum_change: cx.form.number("change")?.unwrap_or(0.0),
            bound: cx.form.number("bound")?,
            filters: Some(cx.form.text("filter"))
                .filter(|filter| !filter.is_empty())
                .into_iter()
                .collect(),
            warm_up_seconds: cx
                .form
                .number("warm_up")?
                .map_or(0, |minutes: f64| (60.0 * minutes).ceil() as u32),
            hold_only: cx.form.get("hold").is_some(),
            ..Default::default()
        }),
        ("remove", Ok(index)) if index < guard.rules.len() => drop(guard.rules.remove(index)),
        _ => return unknown_action(),
    }

    if guard.rules.is_empty() {
        cx.write(v1::DeleteGuardRequest {
            name: guard.name,
            etag,
            ..Default::default()
        })
        .await?;
    } else {
        let set = Operation::SetGuard(v1::SetGuardRequest {
            guard: Some(guard),
            etag,
            ..Default::default()
        });

        return super::changes::submit::direct_or_request(
            cx,
            set,
            "Set guardrails",
            "Guardrails saved",
        )
        .await;
    }

    cx.done("Guardrails saved")
}

pub fn current(cx: &Context, status: &v1::GuardStatus) -> Html {
    let lost = v1::guard_coverage::Problem::LostTelemetry;
    let calm = if status
        .coverage
        .iter()
        .any(|coverage| coverage.problem() == lost)
    {
        "Cannot tell"
    } else {
        NO_HARM
    };

    card(
        "Current readings and forecast",
        html! {
            p.lead { (ui::prose(&ui::problem::finished(&status.next_step))) }
            dl.facts {
                (fact("Status", ui::state(&status.state)))
                @if let Some(chance) = status.breach_probability {
                    (fact("Chance of passing a limit within 15 minutes", chart::meter(chance, &text::probability(chance))))
                }
                (fact("Compared with", ui::chip(&status.control)))
                (fact("Autonomy", text::autonomy(status.autonomy)))
                @if !status.last_decision.is_empty() {
                    (fact("Last decision", html! {
                        a href=(cx.url_of("decisions", &status.last_decision)) { "See why" }
                    }))
                }
            }
            (ui::bullets(&status.notes))
            (sample(status))
            (reading_table(cx, &status.readings, calm))
        },
    )
}

pub fn trends<'a>(cx: &Context, all: impl Iterator<Item = &'a v1::GuardTrend>) -> Html {
    let chart = |trend: &v1::GuardTrend| {
        let rule = trend.rule.clone().unwrap_or_default();

        // Totals hold the quantile itself. A comparison holds its harm, whose limit is 1.
        let is_compared = trend.points.iter().all(|point| point.limit == Some(1.0));
        let (detail, unit) = match rule.statistic.as_str() {
            statistic if is_compared && statistic.starts_with('p') => {
                (": share of the tolerated harm", chart::Unit::Rate)
            }
            _ if trend.is_count => (
                ": occurrences in a period, scaled to all traffic",
                chart::Unit::Number,
            ),
            _ => ("", unit_of(&rule)),
        };

        let points = |all: &[v1::guard_trend::Point],
                      value: fn(&v1::guard_trend::Point) -> Option<f64>| {
            all.iter()
                .filter_map(|point| Some((point.time?.seconds, value(point)?)))
                .collect::<Vec<_>>()
        };

        let suffix = if trend.is_count {
            String::new()
        } else {
            suffix_of(cx, &rule)
        };
        let mut lines = chart::Chart::of(unit).with_suffix(suffix);
        let variant = if trend.variant.is_empty() {
            "All traffic"
        } else {
            &trend.variant
        };

        for (name, points) in [
            ("Control", points(&trend.points, |point| point.expected)),
            (variant, points(&trend.points, |point| point.value)),
        ] {
            if !points.is_empty() {
                lines.line(name, points);
            }
        }

        let limits = [&trend.forecast, &trend.points].map(|all| points(all, |point| point.limit));
        lines.limit(limits.concat());
        lines.forecast(points(&trend.forecast, |point| point.value));

        lines.card(
            &format!("{}{detail}", rule_name(cx, &rule)),
            "It appears after the first full minute of events.",
        )
    };

    let charts: Vec<Html> = all.map(chart).collect();
    html! {
        @if !charts.is_empty() {
            div.columns {
                @for chart in &charts {
                    (chart)
                }
            }
        }
    }
}

/// Nothing unless the guardrails judge only some of the traces.
pub fn sample(status: &v1::GuardStatus) -> Html {
    html! {
        @if let Some(share) = status.sampled_share {
            p {
                "Guardrails judge " (featureops_text::format::digits(100.0 * share, 2))
                "% of the traces, and totals are scaled up."
            }
        }
    }
}

const NO_HARM: &str = "No harm found";

pub fn readings(cx: &Context, readings: &[v1::GuardReading]) -> Html {
    reading_table(cx, readings, NO_HARM)
}

/// `calm` is the verdict on a reading that shows no harm.
fn reading_table(cx: &Context, readings: &[v1::GuardReading], calm: &str) -> Html {
    let rows = wording::distinct(readings).map(|reading| {
        let format = |value: f64| match &reading.rule {
            Some(rule) if !reading.is_count => amount(cx, rule, value),
            _ => wording::reading_amount(reading, value),
        };
        row![
            reading
                .rule
                .as_ref()
                .map(|rule| rule_name(cx, rule))
                .unwrap_or_default(),
            if reading.variant.is_empty() {
                "All traffic"
            } else {
                &reading.variant
            },
            format(reading.value),
            format(reading.expected),
            text::lift((reading.value - reading.expected) / reading.expected.abs()),
            evidence_name(reading.evidence()),
            match reading.onset_time {
                Some(_) => html! { (ui::state("harm")) " " (cx.time(reading.onset_time)) },
                None if is_beyond_limit(reading) =>
                    ui::badge(Tone::Warning, "Looks worse, not yet certain"),
                None => ui::badge(Tone::Neutral, calm),
            },
        ]
    });

    table(
        &[
            "Metric",
            "Variant",
            "#Value",
            "#Compared with",
            "#Change",
            "Comparison",
            "Result",
        ],
        rows,
        "",
    )
}

/// Whether the plain values differ by more than the guardrail tolerates. That may still be chance.
fn is_beyond_limit(reading: &v1::GuardReading) -> bool {
    reading.rule.as_ref().is_some_and(|rule| {
        let rise = reading.value - reading.expected;
        let harm = if rule.higher_is_better() { -rise } else { rise };
        let tolerated = match reading.evidence() {
            v1::GuardEvidence::Limit => 0.0,
            _ => (reading.expected.abs() * f64::from(limit_basis_points(rule)) / 10_000.0)
                .max(rule.minimum_change),
        };
        reading.events > 0.0 && harm > tolerated
    })
}

/// The first series that a decision rests on.
pub fn evidence_chart(cx: &Context, decision: &v1::GuardDecision) -> Html {
    let Some(inputs) = &decision.inputs else {
        return html! {};
    };
    let seconds = |period: i64| period.saturating_mul(inputs.period_ms) / 1_000;
    let mean = |period: i64, sums: &[f64]| {
        Some((
            seconds(period),
            sums.get(1)? / sums.first().filter(|count| **count > 0.0)?,
        ))
    };

    // A record also keeps healthy series, which must not stand for the finding.
    let shown = decision.findings.iter().find_map(|finding| {
        inputs
            .series
            .iter()
            .find(|series| series.rule == finding.rule && series.variant == finding.variant)
    });
    let compared = shown.and_then(|series| series.rule.as_ref());

    let mut lines = match (shown, compared) {
        (Some(series), _) if series.is_count => chart::Chart::default(),
        (_, Some(rule)) if rule.statistic.starts_with('p') => chart::Chart::of(chart::Unit::Rate),
        (_, Some(rule)) => chart::Chart::of(unit_of(rule)).with_suffix(suffix_of(cx, rule)),
        (_, None) => chart::Chart::default(),
    };
    let title = if let Some(series) = shown {
        lines.line(
            "Control",
            series
                .periods
                .iter()
                .filter_map(|period| mean(period.period, &period.control)),
        );

        lines.line(
            &series.variant,
            series
                .periods
                .iter()
                .filter_map(|period| mean(period.period, &period.treated)),
        );

        // A quantile is tested as the share of events beyond it.
        series.rule.as_ref().map(|rule| {
            format!(
                "{}{}",
                rule_name(cx, rule),
                if rule.statistic.starts_with('p') {
                    ": share of events over the limit"
                } else {
                    ""
                }
            )
        })
    } else if let Some(totals) = inputs.totals.first() {
        lines.line(
            "All traffic",
            totals
                .periods
                .iter()
                .copied()
                .map(seconds)
                .zip(totals.values.iter().copied()),
        );

        totals.rule.as_ref().map(|rule| rule_name(cx, rule))
    } else if let Some(baseline) = inputs.baselines.first() {
        let times = baseline.periods.iter().copied().map(seconds);
        lines.line(
            "Observed",
            times.clone().zip(baseline.values.iter().copied()),
        );

        if !baseline.forecasts.is_empty() {
            lines.line(
                "Forecast",
                times.rev().zip(baseline.forecasts.iter().rev().copied()),
            );
        }

        baseline.rule.as_ref().map(|rule| rule_name(cx, rule))
    } else {
        None
    };

    title
        .map(|title| lines.card(&title, ""))
        .unwrap_or_default()
}

fn unit_of(rule: &v1::GuardRule) -> chart::Unit {
    if wording::is_share(rule) {
        chart::Unit::Rate
    } else {
        chart::Unit::Number
    }
}

fn suffix_of(cx: &Context, rule: &v1::GuardRule) -> String {
    match wording::time_unit(rule) {
        "" => cx.names.unit(&rule.metric),
        unit => unit.to_owned(),
    }
}

/// A value of the guardrail's metric, with its unit.
pub fn amount(cx: &Context, rule: &v1::GuardRule, value: f64) -> String {
    if wording::is_share(rule)
        || !wording::time_unit(rule).is_empty()
        || cx.names.unit(&rule.metric).is_empty()
    {
        wording::amount(rule, value)
    } else {
        cx.amount(&rule.metric, value)
    }
}

/// As `Errors of GET /cart`, `4xx responses` or a metric's display name.
pub fn rule_name(cx: &Context, rule: &v1::GuardRule) -> String {
    let display_name = cx.metric_name(&rule.metric);
    let place = if rule.route.is_empty() {
        String::new()
    } else {
        format!(" of {}", rule.route)
    };

    if !rule.error_statuses.is_empty() {
        return format!("{} responses{place}", rule.error_statuses.join(" and "));
    }
    if display_name == rule.metric {
        return ui::problem::sentence_case(&wording::label(rule));
    }

    let statistic = Some(rule.statistic.clone()).filter(|statistic| statistic.starts_with('p'));
    let basis = wording::is_business_metric_per_event(rule).then(|| "per event".to_owned());
    let divisor = (!rule.per.is_empty()).then(|| format!("per {}", cx.metric_name(&rule.per)));
    let details: Vec<String> = statistic
        .into_iter()
        .chain(basis)
        .chain(divisor)
        .chain(rule.filters.clone())
        .collect();

    if details.is_empty() {
        format!("{display_name}{place}")
    } else {
        format!("{display_name}{place} ({})", details.join(", "))
    }
}

/// The API reads a rule without any limit as one of 5%.
fn limit_basis_points(rule: &v1::GuardRule) -> u32 {
    if rule.limit_basis_points == 0 && rule.bound.is_none() {
        500
    } else {
        rule.limit_basis_points
    }
}

fn limit(cx: &Context, rule: &v1::GuardRule) -> String {
    let basis_points = limit_basis_points(rule);
    let parts = [
        (basis_points > 0).then(|| text::share(basis_points)),
        (rule.minimum_change > 0.0)
            .then(|| format!("or up to {} more", amount(cx, rule, rule.minimum_change))),
        rule.bound
            .map(|bound| format!("limit {}", amount(cx, rule, bound))),
    ];
    parts.into_iter().flatten().collect::<Vec<_>>().join(", ")
}

const fn evidence_name(evidence: v1::GuardEvidence) -> &'static str {
    match evidence {
        v1::GuardEvidence::Unspecified => "",
        v1::GuardEvidence::Split => "Randomized split",
        v1::GuardEvidence::Tagged => "Tagged variants",
        v1::GuardEvidence::Totals => "Before and after",
        v1::GuardEvidence::Limit => "Absolute limit",
    }
}
