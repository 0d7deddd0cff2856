//! `stale scan` and `stale remove`: flags in source code.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use featureops_coderefs::{
    Keys, Kind, Note, Progress, Reference, Removal, Repository, Survey, Wrapper,
};
use featureops_proto::internal::cut::{Cut, more_text};
use featureops_terminal::failure::{Exit, Failure};
use featureops_terminal::page::{Cell, Page, Tone};
use featureops_terminal::render::{parse_object, read_text};
use featureops_terminal::session::{Session, print, progress};
use featureops_terminal::settings::Output;
use featureops_text::format::plural;
use indicatif::ProgressBar;
use serde_json::{Value, json};

use super::project::Project;
use super::pull_request::{PullRequestArgs, Target};

/// Warnings of one kind that are printed; JSON output has all of them.
const MAX_LISTED: usize = 30;
/// Files that are named in one warning.
const MAX_NAMED: usize = 5;

#[derive(Debug, Subcommand)]
pub enum CodeCommand {
    /// List the flags that source code evaluates. Needs no server.
    Scan(ScanArgs),
    /// Print a patch, or open a pull request, that removes a flag from source code. Needs no server.
    Remove(RemoveArgs),
}

#[derive(Debug, Default, Args)]
pub struct SourceArgs {
    /// A function of yours that returns a flag's value, with the key's position from 0: isOn, flags.Enabled:1.
    #[arg(long, value_name = "NAME[:POSITION]", value_delimiter = ',')]
    wrapper: Vec<Wrapper>,
    /// Skip files that match this .gitignore-style pattern. Repeatable.
    #[arg(long, value_name = "GLOB")]
    exclude: Vec<String>,
}

#[derive(Debug, Args)]
pub struct ScanArgs {
    /// A folder of source code. Every text file is searched for the known flags.
    pub path: PathBuf,
    /// The known flags: one key per line, or a JSON or YAML list or flag export.
    #[arg(long, value_name = "FILE")]
    flags: Option<PathBuf>,
    /// Send keys and locations, but no code, to the server for `stale report`.
    #[arg(long)]
    pub upload: bool,
    /// The name to upload under, which replaces its previous scan [default: the Git repository's name and the path in it].
    #[arg(long, value_name = "NAME", requires = "upload")]
    pub repository: Option<String>,
    /// Exit with 4 if code outside tests reads an archived or unknown flag. Without --flags, the server gives the keys.
    #[arg(long)]
    pub strict: bool,
    #[command(flatten)]
    source: SourceArgs,
}

impl ScanArgs {
    pub fn needs_server(&self) -> bool {
        self.upload || self.strict && self.flags.is_none()
    }
}

#[derive(Debug, Args)]
pub struct RemoveArgs {
    /// A folder of source code. Its files are not changed.
    pub path: PathBuf,
    /// The flag to remove.
    #[arg(long, value_name = "KEY", value_parser = NonEmptyStringValueParser::new())]
    pub flag: String,
    /// The value to keep: true, false, a number or a string [default: what the server always serves].
    #[arg(long, allow_negative_numbers = true)]
    pub value: Option<String>,
    /// Keep --value even if the server serves something else.
    #[arg(long, requires = "value")]
    pub force: bool,
    /// Run this shell command in a patched copy of the project, and stop if it fails.
    #[arg(long, value_name = "COMMAND")]
    verify: Option<String>,
    /// Print a patch for `git apply` in PATH (the default without --pr).
    #[arg(long)]
    diff: bool,
    /// Push a branch and open a pull request, with the token in GITHUB_TOKEN.
    #[arg(long)]
    pub pr: bool,
    /// Print the removal as a task for a coding agent: the value to keep, objections, every reference and the patch so far.
    #[arg(long, conflicts_with_all = ["diff", "pr", "verify"])]
    pub task: bool,
    /// Only check whether the flag is gone from the code. The exit code is 4 unless it is.
    #[arg(long, conflicts_with_all = ["diff", "pr", "verify", "task", "value"])]
    pub check: bool,
    #[command(flatten)]
    pub source: SourceArgs,
    #[command(flatten)]
    pull_request: PullRequestArgs,
}

impl SourceArgs {
    /// Reads the code and runs `work` with a progress bar, which only a terminal shows.
    pub fn analyze<T>(
        &self,
        path: &Path,
        flag_list: Option<&Path>,
        work: impl FnOnce(&Repository, &[Wrapper], Progress<'_>) -> T,
    ) -> Result<T, Failure> {
        let project = Project::open(path)?;
        let wrappers = [self.wrapper.clone(), project.wrappers()?].concat();
        let repository = project.read(path, &self.exclude, flag_list)?;
        let bar = ProgressBar::new(100);
        let result = work(&repository, &wrappers, &|done, total| {
            bar.set_position((100 * done / total.max(1)) as u64)
        });
        bar.finish_and_clear();
        Ok(result)
    }
}

fn parse_keys(text: &str) -> Result<Keys, String> {
    let lines: Vec<_> = text
        .split(['\n', '\r'])
        .map(str::trim)
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
        .collect();

    let key = |item: &Value| {
        let name = || item.get("name")?.as_str()?.rsplit("/flags/").next();
        item.get("key")
            .unwrap_or(item)
            .as_str()
            .or_else(name)
            .map(str::to_owned)
    };

    let is_archived = |item: &Value| item.get("archived") == Some(&Value::Bool(true));
    let listed: Option<Vec<(String, bool)>> = if lines
        .iter()
        .all(|line| !line.contains([' ', '\t', '\0', ',', '{', '[', '"']) && !line.ends_with(':'))
    {
        Some(
            lines
                .into_iter()
                .map(|line| (line.to_owned(), false))
                .collect(),
        )
    } else {
        let document = parse_object(text)?;
        match ["flags", "features", "items"]
            .into_iter()
            .find_map(|field| document.get(field))
            .unwrap_or(&document)
        {
            Value::Object(flags) => Some(
                flags
                    .iter()
                    .map(|(name, item)| (name.clone(), is_archived(item)))
                    .collect(),
            ),
            Value::Array(flags) => flags
                .iter()
                .map(|item| Some((key(item)?, is_archived(item))))
                .collect(),
            _ => None,
        }
    };

    let listed = listed.filter(|listed| !listed.is_empty()).ok_or(
        "no flag keys found; give one key per line, or a JSON or YAML list or flag export",
    )?;
    Ok(keys_of(listed))
}

/// Each key comes with whether its flag is archived.
pub fn keys_of(listed: impl IntoIterator<Item = (String, bool)>) -> Keys {
    let mut keys = Keys::default();
    for (key, is_archived) in listed {
        if is_archived {
            keys.archived.push(key);
        } else {
            keys.live.push(key);
        }
    }
    keys
}

fn warn(notes: &[Note]) {
    let (shown, left_out) = Cut::new(notes, MAX_LISTED).into_parts();
    for note in shown {
        progress(&format!("warning: {note}").replace(char::is_control, " "));
    }
    if let Some(more) = more_text(left_out) {
        progress(&format!("warning: {more}; -o json lists all"));
    }
}

/// Warns once about all files that share a reason.
fn warn_about_files(notes: &[Note]) {
    let mut by_reason = BTreeMap::<&str, Vec<&Note>>::new();
    notes
        .iter()
        .for_each(|note| by_reason.entry(&note.message).or_default().push(note));
    let merged = by_reason.into_iter().flat_map(|(reason, notes)| {
        if notes.len() <= MAX_NAMED {
            return notes.into_iter().cloned().collect();
        }
        let paths = Cut::new(notes, MAX_NAMED).map(|note| &note.path);
        vec![Note {
            path: format!("{} (-o json lists all)", paths.joined(", ")),
            line: 0,
            message: reason.to_owned(),
        }]
    });

    warn(&merged.collect::<Vec<_>>());
}

/// What a scan found.
pub struct Report {
    pub survey: Survey,
    /// The keys of the archived flags that the code refers to.
    archived: Vec<String>,
    /// With `--strict`: where the code reads a flag that is archived or unknown.
    broken_reads: Option<Vec<Reference>>,
}

impl Report {
    /// Fails for what `--strict` forbids.
    pub fn outcome(&self) -> Result<(), Failure> {
        let Some(reads) = &self.broken_reads else {
            return Ok(());
        };
        if self.survey.scan.files == 0 {
            return Err(Failure::usage("no source files were found; check the path"));
        }
        if reads.is_empty() {
            return Ok(());
        }

        let mut failure = Failure::refused(format!(
            "the code reads an archived or unknown flag in {}, and gets its fallback value",
            plural(reads.len() as u64, "place")
        ));
        for read in reads.iter().take(MAX_LISTED) {
            let fault = if self.archived.contains(&read.key) {
                "is archived; remove it with 'stale remove', or restore it with 'flag revert'"
            } else {
                "is not defined; correct the key, or create the flag"
            };
            let line = format!("{}:{}: {} {fault}", read.path, read.line, read.key);
            failure = failure.note(line.replace(char::is_control, " "));
        }
        if reads.len() > MAX_LISTED {
            failure = failure.note("-o json lists all");
        }
        Err(failure)
    }
}

/// Adds the keys of `--flags`.
fn add_listed_keys(session: &Session, args: &ScanArgs, keys: &mut Keys) -> Result<(), Failure> {
    let archived_on_server = keys.archived.clone();
    if let Some(folder) = args.flags.as_ref().filter(|path| path.is_dir()) {
        let file =
            crate::as_code::source::Source::open(folder)?.read(&session.settings.environment)?;
        keys.live.extend(file.flags.into_keys());
    } else if let Some(file) = &args.flags {
        let listed = parse_keys(&read_text(file)?)
            .map_err(|message| Failure::usage(format!("{}: {message}", file.display())))?;
        keys.live.extend(listed.live);
        keys.archived.extend(listed.archived);
    }

    let live: BTreeSet<&String> = keys.live.iter().collect();
    keys.archived.retain(|key| !live.contains(key));

    let disputed = archived_on_server.iter().filter(|key| live.contains(key));
    let (disputed, left_out) = Cut::new(disputed.filter(|_| args.strict), MAX_LISTED).into_parts();
    for key in disputed {
        progress(&format!(
            "warning: {key} is archived on the server, but --flags defines it, so its reads pass; \
             remove it from the file, or restore it with 'flag revert'"
        ));
    }
    if let Some(more) = more_text(left_out) {
        progress(&format!(
            "warning: {more} that are archived on the server, but that --flags defines"
        ));
    }
    Ok(())
}

/// Scans and prints the report. `keys` adds to those of `--flags`.
pub fn scan(session: &Session, args: &ScanArgs, mut keys: Keys) -> Result<Report, Failure> {
    add_listed_keys(session, args, &mut keys)?;
    let (mut survey, broken_reads) = args.source.analyze(
        &args.path,
        args.flags.as_deref(),
        |code, wrappers, progress| {
            let survey = featureops_coderefs::survey(code, wrappers, &keys.live, progress);
            let reads = args.strict.then(|| {
                featureops_coderefs::broken_reads(code, wrappers, &keys, &survey, progress)
            });
            (survey, reads)
        },
    )?;

    let scan = &mut survey.scan;
    for read in broken_reads.iter().flatten() {
        scan.references.push(read.clone());
        scan.undefined.push(read.key.clone());
    }
    scan.references.sort();
    scan.references.dedup();
    scan.undefined.sort();
    scan.undefined.dedup();

    let referenced: BTreeSet<&String> = scan.references.iter().map(|found| &found.key).collect();
    let mut archived = keys.archived;
    archived.retain(|key| referenced.contains(key));
    warn_about_files(&scan.skipped);
    if args.flags.is_none() && !args.needs_server() {
        progress(
            "Only recognized calls are listed. With --flags FILE or --upload, every text file is searched for the keys.",
        );
    }

    let mut shown = json!(survey);
    if session.settings.output == Output::Sarif {
        shown = featureops_coderefs::sarif(&survey.scan, &archived);
    } else if let Some(fields) = shown.as_object_mut() {
        fields.insert("archived".to_owned(), json!(archived));
        if let Some(reads) = &broken_reads {
            fields.insert("brokenReads".to_owned(), json!(reads));
        }
    }

    session.show_value(&shown, |page| table(page, &survey, &archived))?;
    Ok(Report {
        survey,
        archived,
        broken_reads,
    })
}

fn table(page: &mut Page, survey: &Survey, archived: &[String]) {
    let scan = &survey.scan;
    let rows = scan.references.iter().map(|found| {
        let kind = match found.kind {
            _ if found.test => "test",
            Kind::Call => "call",
            Kind::Mention => "mention",
        };

        vec![
            Cell::new(&found.key),
            Cell::new(kind),
            Cell::new(format!("{}:{}", found.path, found.line)),
        ]
    });

    page.table(
        &["FLAG", "KIND", "LOCATION"],
        rows.collect(),
        "No flag references found. Name your own flag functions with --wrapper.",
    );

    let dynamic: Vec<_> = scan.dynamic.iter().map(Note::to_string).collect();
    let place = |found: &Reference| format!("{}:{}: {}", found.path, found.line, found.key);
    let uncounted: Vec<_> = survey.uncounted.iter().map(place).collect();
    let mut undefined = scan.undefined.clone();
    undefined.retain(|key| !archived.contains(key));
    for (heading, lines) in [
        (
            "Not counted: changelogs, flag exports and ordinary names",
            &uncounted,
        ),
        ("Dynamic keys", &dynamic),
        ("Flags without references", &scan.unreferenced),
        (
            "Not found, but a dynamic key, a part of a key or an unread file may use them",
            &survey.uncertain,
        ),
        ("Referenced but archived", &archived.to_vec()),
        ("Referenced but not defined", &undefined),
    ] {
        page.section(heading, Tone::Plain, lines.iter());
    }

    let flags: BTreeSet<_> = scan.references.iter().map(|found| &found.key).collect();
    page.blank();
    page.line(
        Tone::Faint,
        format!(
            "Flags: {}, references: {}, files: {}, lines: {}",
            flags.len(),
            scan.references.len(),
            scan.files,
            scan.lines
        ),
    );
}

/// Prints the patch or opens the pull request, whose description lists `evidence`.
pub async fn remove(
    session: &Session,
    args: &RemoveArgs,
    value: &str,
    evidence: &[String],
) -> Result<(), Failure> {
    let target = args
        .pr
        .then(|| Target::check(&args.path, &args.pull_request))
        .transpose()?;

    let removal = args
        .source
        .analyze(&args.path, None, |code, wrappers, progress| {
            featureops_coderefs::remove(code, wrappers, &args.flag, value, progress)
        })?;

    warn_about_files(&removal.skipped);
    warn(&removal.dynamic);
    warn(&removal.remaining);
    let diff = removal.diff();
    if let Some(command) = args.verify.as_ref().filter(|_| !diff.is_empty()) {
        Project::open(&args.path)?.verify(command, &removal)?;
    }
    let url = match target.filter(|_| !diff.is_empty()) {
        Some(target) => Some(
            target
                .open(
                    &args.flag,
                    &diff,
                    &description(args, value, &removal, evidence),
                )
                .await?,
        ),
        None => None,
    };

    if session.settings.output != Output::Table {
        let files: Vec<_> = removal.changes.iter().map(|change| &change.path).collect();
        let report = json!({
            "diff": diff, "files": files, "pullRequest": url,
            "remaining": removal.remaining, "dynamic": removal.dynamic, "skipped": removal.skipped,
        });

        session.show_value(&report, |_| {})?;
    } else if let Some(url) = url.as_ref().filter(|_| !args.diff) {
        print(&format!("{url}\n"))?;
    } else {
        print(&diff)?;
        url.iter().for_each(|url| progress(url));
    }

    match (removal.changes.len(), removal.remaining.len()) {
        (0, 0) => Err(Failure::new(
            Exit::NotFound,
            format!("no reference to '{}' in {}", args.flag, args.path.display()),
        )
        .note("`featureops stale scan` lists the flags in the code")),
        (0, _) => Err(Failure::refused(format!(
            "no reference to '{}' can be removed safely; the warnings say why",
            args.flag
        ))),
        (files, remaining) => {
            progress(&format!(
                "Files in the patch: {files}, places to review by hand: {remaining}"
            ));
            Ok(())
        }
    }
}

fn description(args: &RemoveArgs, value: &str, removal: &Removal, evidence: &[String]) -> String {
    let checked = match args.verify {
        Some(_) => "The project's check passed on a patched copy.",
        None => "The changed files parse; they have not been compiled or tested.",
    };

    let mut text = format!(
        "Removes the flag `{}` and keeps the behavior for `{value}`.\n\nGenerated by `featureops stale remove`. {checked}\n",
        args.flag
    );

    let lines = |notes: &[Note]| notes.iter().map(Note::to_string).collect::<Vec<_>>();
    let sections = [
        ("Evidence", evidence.to_vec()),
        (
            "Changed files",
            removal
                .changes
                .iter()
                .map(|change| change.path.clone())
                .collect(),
        ),
        ("To review by hand", lines(&removal.remaining)),
        (
            "Dynamic keys that may still ask for this flag",
            lines(&removal.dynamic),
        ),
        ("Files not fully scanned", lines(&removal.skipped)),
    ];

    for (heading, lines) in sections.iter().filter(|(_, lines)| !lines.is_empty()) {
        text += &format!("\n## {heading} ({})\n\n", lines.len());

        // An indented block keeps paths and code from being read as Markdown.
        text.extend(
            lines
                .iter()
                .take(MAX_LISTED)
                .map(|line| format!("    {}\n", line.replace(char::is_control, " "))),
        );
    }

    text
}

#[cfg(test)]
mod tests {
    use super::parse_keys;

    #[test]
    fn reads_key_lists_and_flag_exports() {
        for text in [
            "# known keys\r\na\r\n\r\nb",
            "a\rb",
            "- a\n- b\n",
            r#"{"flags": {"a": {}, "b": {}}}"#,
            r#"{"items": [{"key": "a", "name": "First"}, {"name": "environments/production/flags/b"}]}"#,
        ] {
            assert_eq!(parse_keys(text).unwrap().live, ["a", "b"], "{text}");
        }
        for text in ["", "[1]", "{", "some prose"] {
            assert!(parse_keys(text).is_err(), "{text}");
        }
    }
}
