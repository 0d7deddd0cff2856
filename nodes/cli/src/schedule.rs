//! `schedule create|list|get|cancel`: changes of a flag at a time to come.

use clap::{Args, Subcommand};
use featureops_proto::Collection::Schedules;
use featureops_proto::internal::flag::{copy, differing};
use featureops_proto::v1::schedule::{Action, State};
use featureops_proto::v1::{self, ScheduledChange};
use featureops_terminal::failure::{Failure, present};
use featureops_terminal::page::{Cell, Page, Tone};
use featureops_terminal::session::{Session, WriteArgs, principal_text, verb};
use featureops_terminal::{calls, surroundings};
use featureops_text::format::{key_of, word_of};
use featureops_text::span::{moment_text, parse_moment_from};
use featureops_text::stored;
use prost_types::{FieldMask, Timestamp};

use super::flag::definition::items::{self, ItemArgs};
use super::flag::{Fields, named};
use super::listing::{MAX_LISTED, read_pages};

#[derive(Debug, Subcommand)]
pub enum ScheduleCommand {
    /// Schedule a flag to be changed or archived.
    Create(Box<CreateArgs>),
    /// List pending schedules.
    List {
        /// Only schedules for this flag.
        #[arg(long, value_name = "FLAG")]
        flag: Option<String>,
        /// Include completed, failed and cancelled schedules.
        #[arg(long)]
        finished: bool,
    },
    /// Show a schedule.
    Get { id: String },
    /// Cancel a pending schedule.
    Cancel {
        id: String,
        /// Fail if the schedule changed since this etag was read.
        #[arg(long)]
        etag: Option<String>,
        #[command(flatten)]
        write: WriteArgs,
    },
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  featureops schedule create checkout --at 2026-12-01T08:00:00Z --default on
  featureops schedule create checkout --at 2026-12-24T00:00:00Z --disabled --id christmas
  featureops schedule create checkout --at +2h --default on
  featureops schedule create checkout --at 2027-01-01T00:00:00Z --archive

The given fields are applied to the flag at the scheduled time, with your permissions. Rules, variants and other items
that someone adds or changes until then stay. If the change conflicts with such an edit, is invalid or is not permitted,
the schedule records the error and the flag is unchanged. A hold, such as a freeze or the kill switch,
delays a change that gives a variant to more users.")]
pub struct CreateArgs {
    /// The flag.
    flag: String,
    /// When to run: RFC 3339, Unix seconds or milliseconds, an offset such as +2h, or a time with a zone, as '2027-03-01 09:00 Berlin'.
    #[arg(long, value_name = "TIME", value_parser = moment)]
    at: Timestamp,
    /// Schedule ID [default: derived from the flag and time].
    #[arg(long)]
    id: Option<String>,
    /// Archive the flag.
    #[arg(long)]
    archive: bool,
    /// Reason for the change.
    #[arg(long, value_name = "TEXT")]
    note: Option<String>,
    #[command(flatten)]
    fields: Fields,
    #[command(flatten)]
    items: ItemArgs,
    #[command(flatten)]
    write: WriteArgs,
}

/// A span counts from this machine's clock; the node's log time decides when it is over.
pub(crate) fn moment(text: &str) -> Result<Timestamp, String> {
    parse_moment_from(text, surroundings::now_ms())
}

pub async fn run(session: &Session, command: ScheduleCommand) -> Result<(), Failure> {
    match command {
        ScheduleCommand::Create(args) => create(session, *args).await,
        ScheduleCommand::List { flag, finished } => {
            list(session, flag.unwrap_or_default(), finished).await
        }
        ScheduleCommand::Get { id } => {
            let request = v1::GetScheduleRequest {
                name: session.name(Schedules, &id)?,
            };
            let schedule = session.read(request).await?;
            session.show(&schedule, |page| describe(page, &schedule))
        }
        ScheduleCommand::Cancel { id, etag, write } => {
            let writer = session.writer(&write)?;
            let request = v1::CancelScheduleRequest {
                name: session.name(Schedules, &id)?,
                etag: etag.unwrap_or_default(),
                ..Default::default()
            };

            let schedule = writer.change(request).await?;
            let verb = verb(write.dry_run, "cancelled", "would cancel");
            session.show_done(
                &schedule,
                format!("{verb} {}: {}", key_of(&schedule.name), what(&schedule)),
            )
        }
    }
}

/// An option such as `--put-variant` copies the other items from today's flag, so that is the base of its edit.
fn base_of_items(
    today: &v1::Flag,
    edited: &v1::Flag,
    paths: &[String],
    replaced_lists: &[String],
) -> Option<v1::Flag> {
    let mut base = v1::Flag {
        name: today.name.clone(),
        flag_version: today.flag_version,
        ..v1::Flag::default()
    };
    for path in paths {
        copy(&mut base, today, path);
    }
    let edits_items = differing(&base, edited)
        .iter()
        .any(|path| !replaced_lists.contains(path));
    edits_items.then_some(base)
}

async fn create(session: &Session, args: CreateArgs) -> Result<(), Failure> {
    let (mut flag, mut paths) = named(&args.fields, String::new())?;
    let replaced_lists = paths.clone();
    let mut base = None;
    let today = if args.items.is_empty() {
        // The node names a missing flag in its own words.
        present(calls::flag(session, &args.flag).await)?
    } else {
        Some(calls::flag(session, &args.flag).await?)
    };
    if let Some(today) = &today {
        args.items.apply(today, &mut flag, &mut paths)?;
        base = base_of_items(today, &flag, &paths, &replaced_lists);
    }

    let named_flag = flag.clone();
    let action = match (args.archive, paths.is_empty()) {
        (true, true) => Action::Archive(true),
        (true, false) => {
            return Err(Failure::usage(
                "--archive cannot be combined with other changes",
            ));
        }
        (false, true) => {
            return Err(
                Failure::usage("specify a change, such as --default on or --archive")
                    .note("the options are those of flag set --update"),
            );
        }
        (false, false) => {
            let update_mask = Some(FieldMask { paths });
            Action::Change(ScheduledChange {
                base,
                flag: Some(flag),
                update_mask,
            })
        }
    };

    let id = args
        .id
        .unwrap_or_else(|| format!("{}-{}", args.flag, args.at.seconds));
    let writer = session.writer(&args.write)?;
    let request = v1::CreateScheduleRequest {
        schedule: Some(v1::Schedule {
            name: session.name(Schedules, &id)?,
            flag: args.flag,
            time: Some(args.at),
            description: args.note.unwrap_or_default(),
            action: Some(action),
            ..v1::Schedule::default()
        }),
        keep_experiment_audience: true,
        ..Default::default()
    };

    let schedule = writer.change(request).await?;
    // The schedule is stored, so a failure to read the clock must not fail the command.
    let _ = crate::clock::warn_if_behind(session).await;
    if let Some(today) = &today {
        let replaced = items::replaceable(today, &named_flag);
        items::note_replaced_lists(&replaced, &named_flag, &replaced_lists);
    }
    let verb = verb(args.write.dry_run, "scheduled", "would schedule");
    let id = key_of(&schedule.name);
    let when = moment_text(schedule.time.as_ref());
    session.show_done(
        &schedule,
        format!("{verb} {id} at {when}: {}", what(&schedule)),
    )
}

async fn list(session: &Session, flag: String, show_finished: bool) -> Result<(), Failure> {
    let filters = v1::ListSchedulesRequest {
        flag,
        show_finished,
        ..Default::default()
    };

    let all = read_pages(session, MAX_LISTED, 200, filters).await?;
    session.show(&all, |page| {
        let mut sorted: Vec<&v1::Schedule> = all.schedules.iter().collect();
        sorted.sort_by_key(|schedule| schedule.time.map(|time| (time.seconds, time.nanos)));
        let none = "nothing is scheduled; see: featureops schedule create --help";
        page.list(sorted, none, |schedule| {
            [
                ("TIME", Cell::new(moment_text(schedule.time.as_ref()))),
                ("SCHEDULE", Cell::new(key_of(&schedule.name))),
                ("FLAG", Cell::new(&schedule.flag)),
                ("STATE", Cell::new(state(schedule)).tone(tone(schedule))),
                ("WHAT", Cell::new(what(schedule))),
                (
                    "AUTHOR",
                    Cell::new(principal_text(schedule.author.as_ref())),
                ),
                ("REASON", Cell::new(stored::detail(&schedule.reason))),
            ]
        });

        crate::change::describe_timeline(page, &all.timeline);
    })
}

fn state(schedule: &v1::Schedule) -> String {
    word_of(schedule.state().as_str_name(), "STATE_")
}

fn tone(schedule: &v1::Schedule) -> Tone {
    match schedule.state() {
        State::Failed => Tone::Bad,
        State::Done if schedule.reason.is_empty() => Tone::Good,
        _ => Tone::Plain,
    }
}

/// `set default_variant`, or `archive`.
pub(crate) fn what(schedule: &v1::Schedule) -> String {
    if let Some(intent) = &schedule.intent {
        return featureops_core::targeting::intent::title(intent, &schedule.flag);
    }
    match &schedule.action {
        Some(Action::Archive(_)) => "archive".to_owned(),
        Some(Action::Change(change)) => match &change.update_mask {
            Some(mask) if !mask.paths.is_empty() => format!("set {}", mask.paths.join(", ")),
            _ => "set the whole definition".to_owned(),
        },
        None => "-".to_owned(),
    }
}

fn describe(page: &mut Page, schedule: &v1::Schedule) {
    page.line(
        Tone::Strong,
        format!("{} is {}", key_of(&schedule.name), state(schedule)),
    );

    page.facts([
        ("name", schedule.name.clone()),
        ("flag", schedule.flag.clone()),
        ("time", moment_text(schedule.time.as_ref())),
        ("what", what(schedule)),
        ("reason", stored::detail(&schedule.reason)),
        (
            "flag version",
            if schedule.flag_version > 0 {
                schedule.flag_version.to_string()
            } else {
                String::new()
            },
        ),
        ("author", principal_text(schedule.author.as_ref())),
        ("note", schedule.description.clone()),
        ("created", moment_text(schedule.create_time.as_ref())),
        (
            "finished",
            schedule
                .finish_time
                .as_ref()
                .map(|time| moment_text(Some(time)))
                .unwrap_or_default(),
        ),
        ("etag", schedule.etag.clone()),
    ]);

    page.line(Tone::Plain, "use -o yaml to see the full change");
}
