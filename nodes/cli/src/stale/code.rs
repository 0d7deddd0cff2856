//! `stale scan` and `stale remove`: flags in source code.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use featureops_coderefs::{Kind, Note, Progress, Removal, Repository, Scan, Wrapper};
use indicatif::ProgressBar;
use serde_json::{Value, json};

use super::pull_request::{PullRequestArgs, Target};
use crate::failure::{Exit, Failure};
use crate::page::{Cell, Page, Tone};
use crate::render::{parse_object, read_text};
use crate::session::{Session, print, progress};
use crate::settings::Output;

/// Warnings of one kind that are printed; JSON output has all of them.
const MAX_LISTED: usize = 30;

#[derive(Debug, Subcommand)]
pub enum CodeCommand {
    /// List the flags that source code evaluates. Needs no server.
    Scan(ScanArgs),
    /// Print a patch, or open a pull request, that removes a flag from source code. Needs no server.
    Remove(RemoveArgs),
}

#[derive(Debug, Args)]
struct SourceArgs {
    /// A function of yours that returns a flag's value, with the key's position from 0: isOn, flags.Enabled:1.
    #[arg(long, value_name = "NAME[:POSITION]", value_delimiter = ',')]
    wrapper: Vec<Wrapper>,
    /// Skip files that match this .gitignore-style pattern. Repeatable.
    #[arg(long, value_name = "GLOB")]
    exclude: Vec<String>,
}

#[derive(Debug, Args)]
pub struct ScanArgs {
    /// A folder of TypeScript, JavaScript, Python, Go, Java or Rust code.
    pub path: PathBuf,
    /// The known flags: one key per line, or a JSON or YAML list or flag export.
    #[arg(long, value_name = "FILE")]
    flags: Option<PathBuf>,
    /// Send keys and locations, but no code, to the server for `stale report`.
    #[arg(long)]
    pub upload: bool,
    /// The name to upload under, which replaces its previous scan [default: the folder's name].
    #[arg(long, value_name = "NAME", requires = "upload")]
    pub repository: Option<String>,
    #[command(flatten)]
    source: SourceArgs,
}

#[derive(Debug, Args)]
pub struct RemoveArgs {
    /// A folder of source code. Its files are not changed.
    pub path: PathBuf,
    /// The flag to remove.
    #[arg(long, value_name = "KEY", value_parser = NonEmptyStringValueParser::new())]
    pub flag: String,
    /// The value to keep: true, false, a number or a string.
    #[arg(long, allow_negative_numbers = true)]
    pub value: String,
    /// Print a patch for `git apply` in PATH (the default without --pr).
    #[arg(long)]
    diff: bool,
    /// Push a branch and open a pull request, with the token in GITHUB_TOKEN.
    #[arg(long)]
    pub pr: bool,
    #[command(flatten)]
    source: SourceArgs,
    #[command(flatten)]
    pull_request: PullRequestArgs,
}

impl SourceArgs {
    /// Reads the code and runs `work` with a progress bar, which only a terminal shows.
    fn analyze<T>(
        &self,
        path: &Path,
        work: impl FnOnce(&Repository, Progress<'_>) -> T,
    ) -> Result<T, Failure> {
        let repository = Repository::read(path, &self.exclude).map_err(Failure::usage)?;
        let bar = ProgressBar::new(100);
        let result = work(&repository, &|done, total| bar.set_position((100 * done / total.max(1)) as u64));
        bar.finish_and_clear();
        Ok(result)
    }
}

fn parse_keys(text: &str) -> Result<Vec<String>, String> {
    let text = text.trim_start_matches('\u{feff}');
    let lines: Vec<_> = text
        .split(['\n', '\r'])
        .map(str::trim)
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
        .collect();
    let key = |item: &Value| {
        let name = || item.get("name")?.as_str()?.rsplit("/flags/").next();
        item.get("key").unwrap_or(item).as_str().or_else(name).map(str::to_owned)
    };
    let keys: Option<Vec<String>> = if lines
        .iter()
        .all(|line| !line.contains([' ', '\t', '\0', ',', '{', '[', '"']) && !line.ends_with(':'))
    {
        Some(lines.into_iter().map(str::to_owned).collect())
    } else {
        let document = parse_object(text)?;
        match ["flags", "features", "items"]
            .into_iter()
            .find_map(|field| document.get(field))
            .unwrap_or(&document)
        {
            Value::Object(flags) => Some(flags.keys().cloned().collect()),
            Value::Array(flags) => flags.iter().map(key).collect(),
            _ => None,
        }
    };
    keys.filter(|keys| !keys.is_empty()).ok_or_else(|| {
        "no flag keys found; give one key per line, or a JSON or YAML list or flag export".to_owned()
    })
}

fn warn(notes: &[Note]) {
    for note in notes.iter().take(MAX_LISTED) {
        progress(&format!("warning: {note}").replace(char::is_control, " "));
    }
    if notes.len() > MAX_LISTED {
        progress(&format!("warning: {} more; -o json lists all", notes.len() - MAX_LISTED));
    }
}

/// Scans and prints the report. `known_keys` adds to those of `--flags`.
pub fn scan(session: &Session, args: &ScanArgs, known_keys: &[String]) -> Result<Scan, Failure> {
    let mut keys = known_keys.to_vec();
    if let Some(file) = &args.flags {
        keys.extend(
            parse_keys(&read_text(file)?)
                .map_err(|message| Failure::usage(format!("{}: {message}", file.display())))?,
        );
    }
    let scan = args.source.analyze(&args.path, |code, progress| {
        featureops_coderefs::scan(code, &args.source.wrapper, &keys, progress)
    })?;
    warn(&scan.skipped);
    let report = if session.settings.output == Output::Sarif {
        featureops_coderefs::sarif(&scan)
    } else {
        json!(scan)
    };
    session.show_value(&report, |page| table(page, &scan))?;
    Ok(scan)
}

fn table(page: &mut Page, scan: &Scan) {
    let rows = scan.references.iter().map(|found| {
        let kind = match found.kind {
            Kind::Call if found.test => "test",
            Kind::Call => "call",
            Kind::Mention => "mention",
        };
        vec![Cell::new(&found.key), Cell::new(kind), Cell::new(format!("{}:{}", found.path, found.line))]
    });
    page.table(
        &["FLAG", "KIND", "LOCATION"],
        rows.collect(),
        "No flag references found. Name your own flag functions with --wrapper.",
    );
    let dynamic: Vec<_> = scan.dynamic.iter().map(Note::to_string).collect();
    for (heading, lines) in [
        ("Dynamic keys", &dynamic),
        ("Flags without references", &scan.unreferenced),
        ("Referenced but not defined", &scan.undefined),
    ] {
        if !lines.is_empty() {
            page.heading(heading);
            lines.iter().for_each(|line| page.line(Tone::Plain, line));
        }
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
pub fn remove(session: &Session, args: &RemoveArgs, evidence: &[String]) -> Result<(), Failure> {
    let target = args.pr.then(|| Target::check(&args.path, &args.pull_request)).transpose()?;
    let removal = args.source.analyze(&args.path, |code, progress| {
        featureops_coderefs::remove(code, &args.source.wrapper, &args.flag, &args.value, progress)
    })?;
    for notes in [&removal.skipped, &removal.dynamic, &removal.remaining] {
        warn(notes);
    }
    let diff = removal.diff();
    let url = target
        .filter(|_| !diff.is_empty())
        .map(|target| target.open(&args.flag, &diff, &description(args, &removal, evidence)))
        .transpose()?;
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
        (0, _) => Err(Failure::new(
            Exit::Refused,
            format!("no reference to '{}' can be removed safely; the warnings say why", args.flag),
        )),
        (files, remaining) => {
            progress(&format!("Files in the patch: {files}, places to review by hand: {remaining}"));
            Ok(())
        }
    }
}

fn description(args: &RemoveArgs, removal: &Removal, evidence: &[String]) -> String {
    let mut text = format!(
        "Removes the flag `{}` and keeps the behavior for `{}`.\n\nGenerated by `featureops stale remove`. The changed files parse; they have not been compiled or tested.\n",
        args.flag, args.value
    );
    let lines = |notes: &[Note]| notes.iter().map(Note::to_string).collect::<Vec<_>>();
    let sections = [
        ("Evidence", evidence.to_vec()),
        ("Changed files", removal.changes.iter().map(|change| change.path.clone()).collect()),
        ("To review by hand", lines(&removal.remaining)),
        ("Dynamic keys that may still ask for this flag", lines(&removal.dynamic)),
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
            "\u{feff}# known keys\r\na\r\n\r\nb",
            "a\rb",
            "- a\n- b\n",
            r#"{"flags": {"a": {}, "b": {}}}"#,
            r#"{"items": [{"key": "a", "name": "First"}, {"name": "environments/production/flags/b"}]}"#,
        ] {
            assert_eq!(parse_keys(text).unwrap(), ["a", "b"], "{text}");
        }
        for text in ["", "[1]", "{", "some prose"] {
            assert!(parse_keys(text).is_err(), "{text}");
        }
    }
}
