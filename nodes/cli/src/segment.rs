//! `segment set|get|list|delete|add|remove|test`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use featureops_proto::Collection::Segments;
use featureops_proto::v1;
use featureops_terminal::failure::{Failure, present};
use featureops_terminal::page::{Cell, Page, Tone};
use featureops_terminal::render;
use featureops_terminal::session::{Session, WriteArgs, verb};
use featureops_text::conflict::Item;
use featureops_text::format::{count_text, key_of};
use featureops_text::rule::{describe_clause, parse_clause};
use featureops_text::span::moment_text;
use featureops_tools::segment_units as units;

use super::flag::definition::items::{TagArgs, note_replaced};
use super::flag::{ContextArgs, show_steps};
use super::listing::{MAX_LISTED, read_pages};

#[derive(Debug, Subcommand)]
pub enum SegmentCommand {
    /// Show a segment and where it is used.
    Get { key: String },
    /// List the environment's segments.
    List,
    /// Create or update a segment. Its list of users is kept.
    Set(Box<SetArgs>),
    /// Delete a segment and its list. Fails if a flag or another segment uses it.
    Delete {
        key: String,
        /// Fail if the segment changed since this etag was read.
        #[arg(long)]
        etag: Option<String>,
        #[command(flatten)]
        write: WriteArgs,
    },
    /// Add users to a segment's list.
    Add(units::UnitsArgs),
    /// Remove users from a segment's list.
    Remove(units::UnitsArgs),
    /// Check whether a user is in a segment, and show every step.
    Test {
        key: String,
        #[command(flatten)]
        context: ContextArgs,
    },
}

#[derive(Debug, Args)]
#[command(
    after_help = "A user is in a segment when one of its clauses matches, or when it is on its list (segment add).

Examples:
  featureops segment set staff --clause 'email ends_with \"@example.com\"'
  featureops segment set beta --clause 'in-segment(staff)' --clause 'country = \"DE\" and plan = \"pro\"'
  featureops segment add beta --file units.txt
  featureops flag set checkout --update --rule 'in-segment(beta) and not in-segment(blocked) -> on'

Clauses: conditions joined by 'and', as in flag rules; an alternative is another --clause."
)]
pub struct SetArgs {
    key: String,
    /// The whole segment as JSON or YAML, as `segment get -o yaml` prints it; `-` reads standard input.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["clause", "no_clauses", "add_clause", "remove_clause", "description", "owner", "tag", "add_tag", "remove_tag"])]
    file: Option<PathBuf>,
    /// Conditions that must all match. Replaces the existing clauses. Repeatable.
    #[arg(long, value_name = "CONDITIONS")]
    clause: Vec<String>,
    /// Add this clause, and keep the others. Repeatable.
    #[arg(long, value_name = "CONDITIONS", conflicts_with_all = ["clause", "no_clauses"])]
    add_clause: Vec<String>,
    /// Remove this clause, and keep the others. Repeatable.
    #[arg(long, value_name = "CONDITIONS", conflicts_with_all = ["clause", "no_clauses"])]
    remove_clause: Vec<String>,
    /// Remove all clauses and keep only the list.
    #[arg(long, conflicts_with = "clause")]
    no_clauses: bool,
    #[arg(long)]
    description: Option<String>,
    #[arg(long)]
    owner: Option<String>,
    /// A tag. Replaces the existing tags. Repeatable.
    #[arg(long)]
    tag: Vec<String>,
    #[command(flatten)]
    tags: TagArgs,
    /// Fail if the segment changed since this etag was read.
    #[arg(long)]
    etag: Option<String>,
    #[command(flatten)]
    write: WriteArgs,
}

pub async fn run(session: &Session, command: SegmentCommand) -> Result<(), Failure> {
    match command {
        SegmentCommand::Get { key } => {
            let segment = fetch(session, &key).await?;
            session.show(&segment, |page| describe(page, &segment))
        }
        SegmentCommand::List => list(session).await,
        SegmentCommand::Set(args) => set(session, *args).await,
        SegmentCommand::Delete { key, etag, write } => delete(session, &key, etag, &write).await,
        SegmentCommand::Add(args) => units::change(session, args, units::Change::Add).await,
        SegmentCommand::Remove(args) => units::change(session, args, units::Change::Remove).await,
        SegmentCommand::Test { key, context } => test(session, &key, &context).await,
    }
}

async fn fetch(session: &Session, key: &str) -> Result<v1::Segment, Failure> {
    let request = v1::GetSegmentRequest {
        name: session.name(Segments, key)?,
    };
    session.read(request).await
}

/// All of the environment.
pub async fn fetch_all(session: &Session) -> Result<v1::ListSegmentsResponse, Failure> {
    read_pages(session, MAX_LISTED, 100, v1::ListSegmentsRequest::default()).await
}

async fn list(session: &Session) -> Result<(), Failure> {
    let all = fetch_all(session).await?;
    session.show(&all, |page| {
        let none = "no segments in this environment; create one with: featureops segment set";
        page.list(&all.segments, none, |segment| {
            [
                ("SEGMENT", Cell::new(key_of(&segment.name))),
                ("CLAUSES", Cell::number(segment.clauses.len().to_string())),
                ("USERS", Cell::number(count_text(segment.unit_count))),
                (
                    "FLAGS",
                    Cell::number(segment.used_by_flags.len().to_string()),
                ),
                (
                    "SEGMENTS",
                    Cell::number(segment.used_by_segments.len().to_string()),
                ),
                ("VERSION", Cell::number(segment.segment_version.to_string())),
                (
                    "CHANGED",
                    Cell::new(moment_text(segment.update_time.as_ref())),
                ),
                ("OWNER", Cell::new(&segment.owner)),
            ]
        });
    })
}

fn describe(page: &mut Page, segment: &v1::Segment) {
    page.line(Tone::Strong, key_of(&segment.name));
    page.facts([
        ("name", segment.name.clone()),
        ("description", segment.description.clone()),
        ("owner", segment.owner.clone()),
        ("tags", segment.tags.join(", ")),
        ("listed users", count_text(segment.unit_count)),
        ("used by flags", segment.used_by_flags.join(", ")),
        ("used by segments", segment.used_by_segments.join(", ")),
        (
            "version",
            format!(
                "{}, {}",
                segment.segment_version,
                moment_text(segment.update_time.as_ref())
            ),
        ),
        ("etag", segment.etag.clone()),
    ]);

    page.heading("Clauses (any may match)");
    page.list(
        segment.clauses.iter().enumerate(),
        "no clauses: only the list counts",
        |(at, clause)| {
            [
                ("CLAUSE", Cell::number(at.to_string())),
                ("CONDITIONS", describe_clause(&clause.conditions).into()),
            ]
        },
    );
}

async fn set(session: &Session, args: SetArgs) -> Result<(), Failure> {
    let name = session.name(Segments, &args.key)?;
    let segment = match &args.file {
        Some(path) => {
            let segment: v1::Segment = render::read_message(path)?;
            crate::check_defines(&segment.name, &name)?;
            v1::Segment { name, ..segment }
        }
        None => {
            let held = present(fetch(session, &args.key).await)?;
            let held = held.unwrap_or(v1::Segment {
                name,
                ..v1::Segment::default()
            });
            let segment = changed(held.clone(), &args)?;
            note_replaced_lists(&held, &segment, &args);
            segment
        }
    };

    // What was read, from the node or from the file, is what is changed: nobody else's change is lost in between.
    let etag = args.etag.unwrap_or_else(|| segment.etag.clone());
    let request = v1::SetSegmentRequest {
        segment: Some(segment),
        etag,
        ..Default::default()
    };

    let segment = session.writer(&args.write)?.change(request).await?;
    let verb = verb(args.write.dry_run, "set", "would set");
    let version = segment.segment_version;
    let etag = &segment.etag;
    session.show_done(
        &segment,
        format!(
            "{verb} segment {}, version {version}, etag {etag}",
            key_of(&segment.name)
        ),
    )
}

/// Names what `--clause` and `--tag` remove, which replace a whole list.
fn note_replaced_lists(before: &v1::Segment, after: &v1::Segment, args: &SetArgs) {
    if !args.clause.is_empty() {
        let removed = before
            .clauses
            .iter()
            .filter(|clause| !after.clauses.contains(clause));
        let item = |clause: &v1::SegmentClause| Item::Clause(describe_clause(&clause.conditions));
        note_replaced(
            "clauses",
            &Vec::from_iter(removed.map(item)),
            "--add-clause",
        );
    }
    if !args.tag.is_empty() {
        let removed = before.tags.iter().filter(|tag| !after.tags.contains(tag));
        note_replaced(
            "tags",
            &Vec::from_iter(removed.cloned().map(Item::Tag)),
            "--add-tag",
        );
    }
}

/// The failure for a rule or a clause that cannot be parsed.
pub(crate) fn unreadable(
    option: &str,
    text: &str,
    error: &featureops_text::rule::RuleError,
) -> Failure {
    let failure = Failure::usage(format!("{option}: {error}"));
    if text.len() > featureops_text::rule::MAX_RULE_BYTES {
        failure.note("use --file for longer ones")
    } else {
        failure
    }
}

fn parse_clauses(option: &str, texts: &[String]) -> Result<Vec<v1::SegmentClause>, Failure> {
    let clause = |(at, text): (usize, &String)| {
        parse_clause(text)
            .map(|conditions| v1::SegmentClause { conditions })
            .map_err(|error| unreadable(&format!("{option} {}", at + 1), text, &error))
    };
    texts.iter().enumerate().map(clause).collect()
}

/// The segment with what the options name.
fn changed(mut segment: v1::Segment, args: &SetArgs) -> Result<v1::Segment, Failure> {
    if !args.clause.is_empty() || args.no_clauses {
        segment.clauses = parse_clauses("--clause", &args.clause)?;
    }
    for removed in parse_clauses("--remove-clause", &args.remove_clause)? {
        if !segment.clauses.contains(&removed) {
            return Err(Failure::usage(format!(
                "--remove-clause: the segment has no clause {}; see 'featureops segment get {}'",
                describe_clause(&removed.conditions),
                args.key
            )));
        }
        segment.clauses.retain(|clause| *clause != removed);
    }
    for added in parse_clauses("--add-clause", &args.add_clause)? {
        if !segment.clauses.contains(&added) {
            segment.clauses.push(added);
        }
    }

    args.tags.apply(&mut segment.tags)?;
    if let Some(description) = &args.description {
        segment.description.clone_from(description);
    }
    if let Some(owner) = &args.owner {
        segment.owner.clone_from(owner);
    }
    if !args.tag.is_empty() {
        segment.tags.clone_from(&args.tag);
    }
    Ok(segment)
}

async fn delete(
    session: &Session,
    key: &str,
    etag: Option<String>,
    write: &WriteArgs,
) -> Result<(), Failure> {
    let name = session.name(Segments, key)?;
    let writer = session.writer(write)?;
    let request = v1::DeleteSegmentRequest {
        name,
        etag: etag.unwrap_or_default(),
        ..Default::default()
    };
    let deleted = writer.change(request).await?;
    let verb = verb(write.dry_run, "deleted", "would delete");
    session.show_done(
        &deleted,
        format!("{verb} segment {} and its list", key_of(key)),
    )
}

async fn test(session: &Session, key: &str, context: &ContextArgs) -> Result<(), Failure> {
    let request = v1::TestSegmentRequest {
        name: session.name(Segments, key)?,
        context: Some(context.context()?),
    };
    let tested = session.read(request).await?;
    session.show(&tested, |page| {
        let (word, tone) = if tested.contained {
            ("is in", Tone::Good)
        } else {
            ("is not in", Tone::Plain)
        };
        page.line(tone, format!("the user {word} {}", key_of(key)));
        show_steps(page, &tested.steps);
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_not_named_stays() {
        let args = |clause: &[&str], no_clauses| SetArgs {
            key: "beta".to_owned(),
            file: None,
            clause: clause.iter().map(|text| (*text).to_owned()).collect(),
            add_clause: Vec::new(),
            remove_clause: Vec::new(),
            no_clauses,
            description: None,
            owner: Some("people".to_owned()),
            tag: Vec::new(),
            tags: TagArgs::default(),
            etag: None,
            write: WriteArgs {
                request: featureops_terminal::session::RequestArgs { request_id: None },
                dry_run: false,
            },
        };

        let held = v1::Segment {
            description: "d".to_owned(),
            ..v1::Segment::default()
        };

        let two = changed(
            held,
            &args(&["in-segment(staff)", "a = 1 and b = 2"], false),
        )
        .unwrap();

        assert_eq!(
            (
                two.description.as_str(),
                two.owner.as_str(),
                two.clauses.len()
            ),
            ("d", "people", 2)
        );

        assert_eq!(
            describe_clause(&two.clauses[1].conditions),
            "a = 1 and b = 2"
        );

        assert_eq!(
            changed(two.clone(), &args(&[], false)).unwrap().clauses,
            two.clauses
        );

        assert!(
            changed(two.clone(), &args(&[], true))
                .unwrap()
                .clauses
                .is_empty()
        );

        let error = changed(two, &args(&["a = 1", "a = 1 -> on"], false)).unwrap_err();
        assert!(
            error
                .message
                .starts_with("--clause 2: conditions are joined by 'and'"),
            "{}",
            error.message
        );
    }
}
