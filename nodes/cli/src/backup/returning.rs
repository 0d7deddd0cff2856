//! Shows what a restore brings back, and how to release the automation that it holds.

use featureops_proto::internal::PRODUCTION;
use featureops_proto::internal::cut::{Cut, more_text};
use featureops_proto::timestamp_if_set;
use featureops_proto::v1::Token;
use featureops_server::backup::returning::{Hold, Resumed, Returning};
use featureops_state::standing::Subject;
use featureops_terminal::page::{Cell, Page, Tone};
use featureops_text::format::{key_of, plural, word_of};
use featureops_text::span::moment_text;
use prost_types::Timestamp;
use serde_json::{Value, json};

/// JSON has them all.
const MAX_ROWS: usize = 30;

/// As in the API's `UnderWay.Kind`.
const fn kind_name(subject: Subject) -> &'static str {
    match subject {
        Subject::KillSwitch => "KILL_SWITCH",
        Subject::Rollout => "ROLLOUT",
        Subject::Experiment => "EXPERIMENT",
        Subject::Ramp => "RAMP",
        Subject::Reduction => "REDUCTION",
        Subject::Campaign => "CAMPAIGN",
        Subject::Schedule => "SCHEDULE",
        Subject::Request => "REQUEST",
        Subject::Freeze => "FREEZE",
    }
}

fn roles(token: &Token) -> Vec<&'static str> {
    token.roles().map(|role| role.as_str_name()).collect()
}

fn overdue(returning: &Returning) -> impl Iterator<Item = &Resumed> {
    returning.under_way.iter().filter(|thing| thing.is_overdue)
}

fn others(returning: &Returning) -> impl Iterator<Item = &Resumed> {
    returning.under_way.iter().filter(|thing| !thing.is_overdue)
}

fn thing_value(thing: &Resumed) -> Value {
    json!({
        "kind": kind_name(thing.standing.subject),
        "name": thing.standing.name,
        "environment": thing.environment,
        "flags": thing.standing.flags,
        "time": timestamp_if_set(thing.standing.time_ms).map(|time| time.to_string()),
        "change": thing.schedule.as_ref().map(crate::schedule::what),
        "held": thing.is_held,
    })
}

pub fn value(returning: &Returning, backup_time: Option<&Timestamp>) -> Value {
    let tokens = returning.tokens.iter().map(|token| {
        json!({
            "name": token.name,
            "roles": roles(token),
            "expireTime": token.expire_time.map(|time| time.to_string()),
        })
    });
    let holds = returning
        .holds
        .iter()
        .map(|hold| json!({"environment": hold.environment, "freezeNumber": hold.freeze_number}));

    json!({
        "repeatAfter": backup_time.map(ToString::to_string),
        "overdueSchedules": Vec::from_iter(overdue(returning).map(thing_value)),
        "underWay": Vec::from_iter(others(returning).map(thing_value)),
        "tokens": Vec::from_iter(tokens),
        "holds": Vec::from_iter(holds),
    })
}

fn table<T, const N: usize>(
    page: &mut Page,
    heading: &str,
    items: impl Iterator<Item = T>,
    row: impl Fn(T) -> [(&'static str, Cell); N],
) {
    let (shown, left_out) = Cut::new(items, MAX_ROWS).into_parts();
    page.list_under(heading, shown, row);
    page.lines(
        Tone::Plain,
        more_text(left_out).map(|more| format!("{more}; -o json lists all")),
    );
}

fn at_start(thing: &Resumed) -> Cell {
    match thing.standing.subject {
        Subject::KillSwitch => Cell::new("is on"),
        Subject::Request => Cell::new("awaits approval"),
        Subject::Experiment if thing.is_held => Cell::new("keeps its split"),
        _ if thing.is_held => Cell::new("is held"),
        Subject::Schedule if thing.is_overdue => Cell::new("runs").tone(Tone::Warn),
        Subject::Schedule => Cell::new("awaits its time"),
        _ => Cell::new("goes on").tone(Tone::Warn),
    }
}

fn thing_row(thing: &Resumed) -> [(&'static str, Cell); 5] {
    let standing = &thing.standing;
    let what = match &thing.schedule {
        Some(schedule) => format!(
            "{}, due {}",
            crate::schedule::what(schedule),
            moment_text(schedule.time.as_ref())
        ),
        None => word_of(kind_name(standing.subject), ""),
    };

    [
        ("ENVIRONMENT", Cell::new(&thing.environment)),
        ("FLAG", Cell::new(Cut::new(&standing.flags, 3).joined(", "))),
        ("ID", Cell::new(key_of(&standing.name))),
        ("AT THE START", at_start(thing)),
        ("WHAT", Cell::new(what)),
    ]
}

fn token_row(token: &Token) -> [(&'static str, Cell); 3] {
    [
        ("TOKEN", Cell::new(key_of(&token.name))),
        ("ROLES", Cell::new(roles(token).join(", ").to_lowercase())),
        (
            "EXPIRES",
            Cell::new(moment_text(token.expire_time.as_ref())),
        ),
    ]
}

fn release_command(hold: &Hold) -> String {
    let command = format!("featureops freeze remove {}", hold.freeze_number);
    match hold.environment.as_str() {
        PRODUCTION => command,
        other => format!("{command} --environment {other}"),
    }
}

pub fn describe(page: &mut Page, returning: &Returning, backup_time: Option<&Timestamp>) {
    table(page, "Overdue schedules", overdue(returning), thing_row);
    table(page, "Under way", others(returning), thing_row);
    table(page, "Tokens", returning.tokens.iter(), token_row);

    page.heading("Next steps");
    page.line(
        Tone::Warn,
        format!(
            "repeat what was done after {}: kill switches, cancellations, erasures, and revocations and rotations of tokens",
            moment_text(backup_time)
        ),
    );

    if returning.tokens.iter().any(|token| token.account.is_some()) {
        page.line(
            Tone::Warn,
            "passwords are those of the backup, so repeat later resets; sessions and invitation links end",
        );
    }

    let is_automatic = |thing: &&Resumed| {
        !matches!(
            thing.standing.subject,
            Subject::KillSwitch | Subject::Request
        )
    };
    let automatic = returning.under_way.iter().filter(is_automatic);
    let unheld = automatic.filter(|thing| !thing.is_held).count() as u64;
    if unheld > 0 {
        let remedy = if returning.holds.is_empty() {
            "to review them first, restore without --hold=false"
        } else {
            "a freeze holds no change that only takes a variant away"
        };
        let count = plural(unheld, "item");
        page.line(
            Tone::Warn,
            format!("{count} above will go on without a person: {remedy}"),
        );
    }

    let releases = returning.holds.iter().map(|hold| {
        format!(
            "automation is held; to release it: {}",
            release_command(hold)
        )
    });
    page.lines(Tone::Plain, Cut::new(releases, MAX_ROWS).lines());
}
