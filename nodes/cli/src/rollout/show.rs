//! A rollout, and a list of them, as text.

use featureops_guard::course;
use featureops_guard::report::{plain_readings as wording, rollout_notice as notice};

use featureops_proto::unix_ms;
use featureops_proto::v1::rollout::State;
use featureops_proto::v1::rollout_status::Advice;
use featureops_proto::v1::totals_check::Outcome;
use featureops_proto::v1::{self, OnHarm, Rollout};

use featureops_proto::internal::cut::Cut;
use featureops_terminal::page::{Cell, Page, Tone};
use featureops_text::format::{key_of, plural, word_of};
use featureops_text::internal::review::{ROLLED_BACK, rollout_outcome, stages};
use featureops_text::span::{moment_text, span_text};
use featureops_text::words;

use crate::guardrail;

const MAX_TOTALS: usize = 4;

/// From two minutes on, an estimate is given in whole minutes.
const fn rounded_seconds(ms: i64) -> i64 {
    if ms < 120_000 {
        ms / 1_000
    } else {
        (ms + 30_000) / 60_000 * 60
    }
}

pub fn served(rollout: &Rollout) -> String {
    let audience = if rollout.conditions.is_empty() {
        String::new()
    } else {
        format!(" where {}", words::conditions(&rollout.conditions))
    };
    let apart = match rollout.earlier_rules.as_slice() {
        [] => String::new(),
        rules => format!(", apart from those of {}", rules.join(", ")),
    };
    format!(
        "{} for {} of users{audience}{apart}",
        rollout.variant,
        words::basis_points(rollout.basis_points)
    )
}

pub fn guardrails(rollout: &Rollout) -> String {
    let describe = |rule: &v1::GuardRule| {
        format!(
            "{}{} ({})",
            wording::label(rule),
            if rule.by_route {
                " and of each route"
            } else {
                ""
            },
            wording::limit(rule)
        )
    };

    match rollout
        .guardrails
        .iter()
        .map(describe)
        .collect::<Vec<_>>()
        .join("; ")
    {
        text if !text.is_empty() => text,
        _ if rollout
            .status
            .as_ref()
            .is_some_and(|status| status.guard.is_some()) =>
        {
            "those of the flag".to_owned()
        }
        _ => "none; it advances by time alone".to_owned(),
    }
}

/// Without `details`, a single route has a row only if it looks worse.
fn checks(page: &mut Page, checks: &[v1::GateCheck], details: bool) {
    let is_shown = |check: &&v1::GateCheck| {
        details
            || check.harmful
            || check.doubtful
            || check.rule.iter().all(|rule| rule.route.is_empty())
    };

    page.list_under("Evidence", checks.iter().filter(is_shown), |check| {
        let rule = check.rule.clone().unwrap_or_default();
        let amount = |value: Option<f64>| {
            let known = value.filter(|_| check.events > 0.0);
            Cell::number(
                known
                    .map(|value| wording::amount(&rule, value))
                    .unwrap_or_default(),
            )
        };
        let sample = plural(
            check.events.round() as u64,
            if rule.per_user { "user" } else { "event" },
        );

        let (verdict, tone) = if check.harmful {
            ("harmful", Tone::Bad)
        } else if check.passed {
            ("no serious harm", Tone::Good)
        } else if check.doubtful {
            ("looks worse", Tone::Warn)
        } else {
            ("needs more data", Tone::Warn)
        };

        [
            ("METRIC", Cell::new(wording::label(&rule))),
            ("VARIANT", amount(Some(check.value))),
            ("CONTROL", amount(Some(check.expected))),
            ("AT WORST", amount(check.worst)),
            ("SAMPLE", Cell::number(sample)),
            ("", Cell::new(verdict).tone(tone)),
        ]
    });
}

/// The command that follows the status's advice. Empty if there is nothing to do.
fn command(rollout: &Rollout, status: &v1::RolloutStatus) -> String {
    let flag = key_of(&rollout.name);
    let words = match status.advice() {
        Advice::Unspecified => return String::new(),
        Advice::Advance => format!("rollout advance {flag}"),
        Advice::Cancel => format!("rollout cancel {flag}"),
        Advice::ResumeRollout => format!("rollout resume {flag}"),
        Advice::ResumeFlag => format!("resume {flag} --reason TEXT"),
        Advice::ReviewDecision => format!("decision show {}", status.subject),
        Advice::ReviewIncident => format!("incident show {}", status.subject),
        Advice::CheckData => format!("guardrail get {flag}"),
    };

    wording::command_about(&rollout.name, &words)
}

/// The first line: the rollout's state, and what it serves.
fn headline(page: &mut Page, rollout: &Rollout) {
    let flag = key_of(&rollout.name);
    let state = state(rollout);
    let is_troubled = rollout
        .course
        .as_ref()
        .is_some_and(|course| course.breach.is_some() || course.is_overdue);

    match rollout.state() {
        State::Requested | State::Rejected => {
            page.line(Tone::Warn, format!("the rollout of {flag} has not started: {}", rollout.note));}
        State::RolledBack if rollout.undone.is_some() => page.line(
            Tone::Bad,
            format!("the rollout of {flag} was undone, and its rule now serves {}", served(rollout)),
        ),

        State::RolledBack => page.line(
            Tone::Bad,
            format!("the rollout of {flag} was rolled back at {}", words::basis_points(rollout.basis_points)),
        ),
State::Completed if rollout.status.is_some() => page.line(Tone::Bad, format!("the rollout of {flag} has completed, but the flag is tripped")),
        State::Cancelled => page.line(
            Tone::Warn,
            format!(
                "the rollout of {flag} ended after it had reached {}: {}. To see what the flag serves now: {}",
                words::basis_points(rollout.basis_points),
                rollout.note,
                wording::command_about(&rollout.name, &format!("flag get {flag}"))
            ),
        ),
        other => {
            let warns = other == State::Paused || other == State::Running && is_troubled;
            let tone = if warns { Tone::Warn } else { Tone::Good };
            page.line(tone, format!("the rollout of {flag} is {state}: {}", served(rollout)));
        }
    }
}

/// The state, the reason and one next step, and then the evidence.
pub fn describe(page: &mut Page, rollout: &Rollout, details: bool) {
    headline(page, rollout);
    if matches!(rollout.state(), State::Requested | State::Rejected) {
        return;
    }

    let status = rollout.status.clone().unwrap_or_default();
    let expected = status
        .expected_time
        .zip(rollout.stage_time)
        .map(|(end, start)| {
            format!(
                "{}, after {}",
                words::time(Some(&end)),
                span_text(rounded_seconds(unix_ms(&end) - unix_ms(&start)))
            )
        });

    let ending = match rollout.note.as_str() {
        _ if rollout.state() != State::Completed || rollout.course.is_none() => "",
        "" => "A person completed it, without the guardrails' judgement",
        note => note,
    };

    let share = status.guard.as_ref().and_then(|guard| guard.sampled_share);
    let sample = share.map(|share| {
        let percent = featureops_text::format::digits(100.0 * share, 2);
        format!("guardrails judge {percent}% of the traces, and totals are scaled up")
    });

    page.facts([
        ("why", status.reason.clone()),
        ("next", status.advice_text.clone()),
        ("command", command(rollout, &status)),
        ("judgement", ending.to_owned()),
        ("stage ends", expected.unwrap_or_default()),
        ("sample", sample.unwrap_or_default()),
        ("release", rollout.release.clone()),
    ]);

    if let Some(guard) = &status.guard {
        page.lines(Tone::Warn, &guard.warnings);
        // After a rollback, the facts above have the command.
        if guard.state != "rolled_back" {
            page.lines(Tone::Plain, &guard.hints);
        }
        evidence(page, guard, details);
    }
    if details {
        settings(page, rollout);
    }
}

fn settings(page: &mut Page, rollout: &Rollout) {
    let time = |time: Option<prost_types::Timestamp>| {
        time.map(|time| words::time(Some(&time)))
            .unwrap_or_default()
    };

    page.heading("Settings");
    page.facts([
        ("stages", stages(&rollout.stages)),
        ("control", rollout.control.clone()),
        ("guardrails", guardrails(rollout)),
        ("on harm", on_harm(rollout)),
        ("started", time(rollout.start_time)),
        ("ended", time(rollout.end_time)),
    ]);
}

fn evidence(page: &mut Page, guard: &v1::GuardStatus, details: bool) {
    checks(page, &guard.gate, details);
    let harmed: Vec<_> = wording::distinct(&guard.readings)
        .filter(|reading| reading.onset_time.is_some())
        .collect();
    harmed
        .iter()
        .for_each(|reading| page.line(Tone::Bad, wording::finding(reading)));

    // Among many routes, some always look doubtful by chance.
    let is_chance = |check: &v1::TotalsCheck| {
        let mut rules = check.reading.iter().flat_map(|reading| &reading.rule);
        check.outcome() == Outcome::Doubtful && rules.any(|rule| !rule.route.is_empty())
    };
    let abnormal = guard
        .totals
        .iter()
        .filter(|check| check.outcome() != Outcome::Normal && (details || !is_chance(check)));

    let mut abnormal: Vec<&v1::TotalsCheck> = abnormal.collect();
    abnormal.dedup_by(|a, b| {
        a.reading
            .as_ref()
            .zip(b.reading.as_ref())
            .is_some_and(|(a, b)| wording::is_same(a, b))
    });

    for line in Cut::new(abnormal, MAX_TOTALS).map(notice::doubt).lines() {
        page.line(Tone::Warn, line);
    }

    if guard.gate.is_empty() && harmed.is_empty() {
        guardrail::readings(page, "Readings", &guard.readings);
    }
}

fn state(rollout: &Rollout) -> String {
    let course = rollout
        .course
        .as_ref()
        .filter(|_| rollout.state() == State::Running);
    match course {
        _ if rollout.state() == State::RolledBack && rollout.undone.is_some() => {
            "undone".to_owned()
        }
        Some(course) if course::is_suspect(course) => "a suspect".to_owned(),
        Some(course) if course::has_lost_share(course) => "stepped back".to_owned(),
        Some(course) if course.breach.is_some() => "waiting".to_owned(),
        Some(course) if course.is_overdue => "overdue".to_owned(),
        Some(course)
            if course.has_asked
                || rollout
                    .status
                    .iter()
                    .any(|status| status.wait() == v1::rollout_status::Wait::Person) =>
        {
            "waiting for a person".to_owned()
        }
        _ => word_of(rollout.state().as_str_name(), "").replace(['-', '_'], " "),
    }
}

pub fn on_harm(rollout: &Rollout) -> String {
    match rollout.on_harm() {
        _ if rollout.guardrails.is_empty() && rollout.on_harm == 0 => "",
        OnHarm::Undo => "only this rollout is undone",
        OnHarm::Trip | OnHarm::Unspecified => "everyone gets the flag's safe variant",
    }
    .to_owned()
}

pub fn list(page: &mut Page, all: &[Rollout], with_ended: bool) {
    let columns = |rollout: &Rollout| {
        let share = words::basis_points(rollout.basis_points);
        let outcome = rollout_outcome(rollout, ROLLED_BACK).unwrap_or_else(|| state(rollout));
        [
            ("FLAG", Cell::new(key_of(&rollout.name))),
            ("VARIANT", Cell::new(&rollout.variant)),
            ("STATE", Cell::new(outcome)),
            ("SHARE", Cell::number(share)),
            (
                "STARTED",
                Cell::new(moment_text(rollout.start_time.as_ref())),
            ),
        ]
    };
    if !with_ended {
        page.list(all.iter(), "no rollouts", columns);
        return;
    }

    page.list(all.iter(), "no rollouts", |rollout| {
        let [flag, variant, outcome, share, started] = columns(rollout);
        let end = rollout
            .end_time
            .as_ref()
            .map(|time| moment_text(Some(time)));
        let ended = ("ENDED", Cell::new(end.unwrap_or_default()));
        let release = ("RELEASE", Cell::new(&rollout.release));
        [flag, variant, outcome, share, started, ended, release]
    });
}
