//! `flag import|export`: sets of flags as a flagd document.

use std::path::PathBuf;

use clap::{ArgAction, Args};
use featureops_api::flagd::sync::v1::FetchAllFlagsRequest;
use featureops_api::flagd::sync::v1::flag_sync_service_client::FlagSyncServiceClient;
use featureops_api::rpc::environment_service_client::EnvironmentServiceClient;
use featureops_flagfile::{Import, StoredSegments, Target, prepare};
use featureops_proto::internal::cut::Cut;
use featureops_proto::internal::names;
use featureops_proto::v1;
use featureops_proto::v1::import_flags_request::Conflicts;
use featureops_terminal::failure::{Exit, Failure};
use featureops_terminal::page::Page;
use featureops_terminal::page::Tone;
use featureops_terminal::render;
use featureops_terminal::session::{Session, WriteArgs, print, progress, verb};
use featureops_terminal::settings::Output;
use featureops_text::format::{key_of, plural, shell_word};
use featureops_text::internal::splits::splitting_flags_text;
use prost::Message as _;
use tonic::metadata::MetadataValue;

/// An export is one message, and larger than most.
const EXPORT_BYTES_MAX: usize = 256 << 20;
/// A vendor's export is much larger than the flags in it.
const VENDOR_BYTES_MAX: u64 = 32 << 20;
/// Names on a line of the table; `-o json` has all.
const NAMES_SHOWN: usize = 20;

#[derive(Debug, Args)]
#[command(
    after_help = "Another vendor's export becomes rules and segments with that vendor's buckets. A flag that cannot be converted stops
the import. So does a flag that was made here and serves something else. A repeated import keeps what was changed here, and
stops if the file changed the same targeting.
The import is atomic. Anything flagd would load is accepted: a flag that does not compile gets a warning
and evaluates to PARSE_ERROR. After `flag set`, an imported flag is validated strictly.
The size limit is 4 MiB; import a larger set in parts, without --prune."
)]
pub struct ImportArgs {
    /// A flagd document, FeatureFlag manifests, or a LaunchDarkly, Unleash, GrowthBook, Flipt or Flagsmith export; `-` reads standard input.
    file: PathBuf,
    /// The environment, namespace, flag set or Kubernetes resource to take, if the file has several.
    #[arg(long, value_name = "NAME")]
    select: Option<String>,
    /// The project that the file is from, for a vendor's export that does not name it.
    #[arg(long, value_name = "NAME")]
    project: Option<String>,
    /// Put this before the names of a vendor's segments, so that two projects can each have their own.
    #[arg(long, value_name = "TEXT")]
    segment_prefix: Option<String>,
    /// Give flags without a safe variant the first of these that they have; `default` also means their default variant [default: the variant that means off].
    #[arg(long, value_name = "VARIANT,...", value_delimiter = ',')]
    safe: Vec<String>,
    /// Import nothing if any flag cannot be converted, or would lose the vendor's buckets. --strict=false skips the former, and imports the rest.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", default_value_t = true, action = ArgAction::Set, value_name = "BOOL")]
    strict: bool,
    /// Archive flags that are not in the file, unless they are tripped or used by an experiment. A named project prunes only its own.
    #[arg(long)]
    prune: bool,
    /// Convert JsonLogic targeting to native rules wherever they behave the same. A vendor's flag that was imported as JsonLogic gets the vendor's buckets, and users whom an earlier import wrote into conditions go on their segments' lists.
    #[arg(long)]
    convert: bool,
    /// Keep the flags and segments that were made here, or that the file and this environment both changed.
    #[arg(long, conflicts_with = "overwrite")]
    keep: bool,
    /// Take the file's flags and segments, whatever was changed here.
    #[arg(long)]
    overwrite: bool,
    #[command(flatten)]
    write: WriteArgs,
}

const CONVERT_HINT: &str = "--convert gives the flags of an earlier import the vendor's buckets, and segments in place of copied groups";

/// The options that help with a file that cannot be imported as it is.
const READ_HINT: &str = "hint: --select NAME chooses one of the file's environments or flag sets, and --environment where it goes. \
                         For a flags file, use 'featureops apply'";

fn read(args: &ImportArgs, text: &str, target: &Target<'_>) -> Result<Import, Failure> {
    let fault =
        |exit, message: &str| Failure::new(exit, format!("{}: {message}", args.file.display()));
    let file = prepare(text, args.select.as_deref(), target);
    let bytes = match &file {
        Ok(file) if !file.source.is_empty() => file.request.encoded_len(),
        Err(_) if !text.trim().is_empty() => 0,
        _ => text.len(),
    };

    if bytes as u64 > render::MAX_FILE_BYTES {
        let message = format!("is larger than {} bytes; split it", render::MAX_FILE_BYTES);
        return Err(
            fault(Exit::Usage, &message).note("import a larger set part by part, without --prune")
        );
    }

    // Scripts see the same exit code for bad JSON whether it is rejected here or by the server.
    let exit = if text.trim_start().starts_with('{') {
        Exit::Invalid
    } else {
        Exit::Usage
    };

    let file = file.map_err(|error| fault(exit, &error).note(READ_HINT))?;
    let vendor = file.source;
    let problem = if vendor.is_empty() {
        return Ok(file);
    } else if file.flag_count == 0 && file.request.archived.is_empty() {
        "has no flag that can be converted"
    } else if !file.skipped.is_empty() && args.prune {
        "cannot be converted in full, which --prune requires"
    } else if !file.skipped.is_empty() && args.strict {
        "cannot be converted in full (--strict=false imports the other flags)"
    } else {
        return Ok(file);
    };

    let failure = fault(
        Exit::Invalid,
        &format!("this {vendor} export {problem}; nothing was changed"),
    );

    Err(file.skipped.iter().fold(failure, |failure, note| {
        failure.note(format!("{}: {}", note.path, note.message))
    }))
}

/// Stops an export of another environment, such as `development`, whose flags may be on only for tests.
fn check_environment(session: &Session, file: &Import) -> Result<(), Failure> {
    let Some(exported) = &file.other_environment else {
        return Ok(());
    };
    if session.is_confirmed() {
        return Ok(());
    }

    let target = &session.settings.environment;
    let message =
        format!("the file is from '{exported}', but would go into {target}; nothing was changed");
    Err(Failure::refused(message).note(format!(
        "choose another environment with --environment, or confirm this one with --select {}",
        shell_word(exported)
    )))
}

/// Stops an import that would give a vendor's percentages to other users.
fn check_buckets(args: &ImportArgs, file: &Import) -> Result<(), Failure> {
    if file.redrawn.is_empty() || !args.strict {
        return Ok(());
    }

    let message = format!(
        "rules cannot express {}, and in JsonLogic the percentages would select other users; nothing was changed",
        shortened(&file.redrawn)
    );
    Err(Failure::new(Exit::Invalid, message).note("to accept that, add --strict=false"))
}

fn warn_of_vendor_options(args: &ImportArgs, file: &Import) {
    let for_vendors = [
        ("--project", &args.project),
        ("--segment-prefix", &args.segment_prefix),
    ];
    for (option, value) in for_vendors {
        if value.is_some() && file.source.is_empty() {
            progress(&format!(
                "warning: {option} has no effect, because the file is no vendor's export"
            ));
        }
    }
}

pub async fn import(session: &Session, args: ImportArgs) -> Result<(), Failure> {
    let text = render::read_text_within(&args.file, VENDOR_BYTES_MAX)?;
    let target = Target {
        environment: &session.settings.environment,
        convert: args.convert,
        safe: &args.safe,
        live: &[],
        project: args.project.as_deref(),
        segments: StoredSegments::Unknown,
    };

    // A fault in the file shows without a server.
    check_environment(session, &read(&args, &text, &target)?)?;
    let live = super::fetch_all(session, false).await?.flags;
    let file = read(
        &args,
        &text,
        &Target {
            live: &live,
            segments: StoredSegments::used_by(
                &live,
                args.segment_prefix.as_deref().unwrap_or_default(),
            ),
            ..target
        },
    )?;

    check_buckets(&args, &file)?;
    warn_of_vendor_options(&args, &file);
    let cannot_trip = file.without_safe;
    let id = args.write.request.id()?;
    let conflicts = if args.overwrite {
        Conflicts::Overwrite
    } else if args.keep {
        Conflicts::Keep
    } else {
        Conflicts::Unspecified
    };

    let mut request = v1::ImportFlagsRequest {
        prune: args.prune,
        conflicts: conflicts.into(),
        request_id: id.clone(),
        validate_only: args.write.dry_run,
        ..file.request
    };

    if let Some(prefix) = &args.segment_prefix {
        rename_segments(&mut request, prefix);
    }

    let mut done = session
        .client
        .change(&id, request, |channel, request| async move {
            EnvironmentServiceClient::new(channel)
                .max_decoding_message_size(EXPORT_BYTES_MAX)
                .import_flags(request)
                .await
        })
        .await?;

    let skipped = file.skipped.len() + file.skipped_segment_count;
    let notes = file.skipped.into_iter().chain(file.notes);
    done.warnings.splice(
        ..0,
        notes.map(|note| v1::ImportWarning {
            path: note.path,
            message: note.message,
            hint: String::new(),
        }),
    );

    let safe_hint = (!cannot_trip.is_empty()).then(|| {
        let count = cannot_trip.len();
        let names = shortened(&cannot_trip);
        let flags = if count == 1 { "flag" } else { "flags" };
        format!(
            "{count} {flags} cannot trip without a safe variant ({names}); name one with --safe, as in --safe default"
        )
    });

    let convert_hint = file.keeps_earlier_form.then(|| CONVERT_HINT.to_owned());
    let hints = Vec::from_iter(convert_hint.into_iter().chain(safe_hint));

    let recording = session.client.recording();
    if recording.is_some() || !matches!(session.settings.output, Output::Table) {
        hints.iter().for_each(|hint| progress(hint));
    }
    if let Some(recording) = recording {
        // The console shows a change request's warnings too, so their hints are only printed.
        recording.warn(recorded_warnings(&done.warnings, skipped, &cannot_trip));
        let mut with_hints = done.warnings.clone();
        with_hints.retain(|warning| !warning.hint.is_empty());
        grouped(&with_hints, 0, hinted)
            .iter()
            .for_each(|line| progress(line));
    }

    let is_version_2 = done
        .environment
        .iter()
        .all(|environment| environment.fractional() != v1::FractionalVersion::FractionalVersion3);

    if file.source.is_empty() && is_version_2 && text.contains("fractional") {
        progress(
            "note: this environment hashes `fractional` with version 2. flagd uses version 3 from 0.18 on, and so do its providers for \
             Node.js from 0.17, Java from 0.15, Go from 0.8 and Python from 0.6. If your services use one of those, their users move \
             unless you run 'featureops environment set --fractional 3'",
        );
    }

    session.show(&done, |page| {
        if !file.source.is_empty() {
            page.line(
                if skipped == 0 {
                    Tone::Plain
                } else {
                    Tone::Warn
                },
                format!("converted from {}: {skipped} skipped", file.source),
            );
        }

        describe_import(page, &done, skipped, args.write.dry_run);
        page.lines(Tone::Warn, &hints);
    })
}

/// The warnings that a change request keeps. They name no option.
fn recorded_warnings(
    warnings: &[v1::ImportWarning],
    skipped: usize,
    without_safe: &[String],
) -> Vec<String> {
    let mut lines = grouped(warnings, skipped, |warning| warning.message.clone());
    if !without_safe.is_empty() {
        lines.push(format!(
            "The kill switch will not work on {} without a safe variant: {}",
            plural(without_safe.len() as u64, "flag"),
            shortened(without_safe)
        ));
    }
    lines
}

/// A warning's message with its hint.
fn hinted(warning: &v1::ImportWarning) -> String {
    match warning.hint.as_str() {
        "" => warning.message.clone(),
        hint => format!("{}; {hint}", warning.message),
    }
}

/// The counts of an import, the flags that it changed, and its warnings.
fn describe_import(page: &mut Page, done: &v1::ImportFlagsResponse, skipped: usize, dry_run: bool) {
    let verb = verb(dry_run, "imported", "would import");
    let into = done
        .environment
        .as_ref()
        .map_or_else(String::new, |environment| {
            key_of(&environment.name).to_owned()
        });

    let changed = done.changed_count;
    let archived = done.archived_count;
    let summary = format!(
        "{verb} into {into}: {changed} changed, {archived} archived, {} unchanged, {} warnings",
        done.unchanged,
        done.warnings.len()
    );

    page.line(
        if done.warnings.is_empty() {
            Tone::Good
        } else {
            Tone::Warn
        },
        summary,
    );

    page.facts([
        ("changed", shortened(&done.changed)),
        ("archived", shortened(&done.archived)),
    ]);

    grouped(&done.warnings, skipped, hinted)
        .into_iter()
        .for_each(|line| page.line(Tone::Warn, line));
}

fn rename_segments(request: &mut v1::ImportFlagsRequest, prefix: &str) {
    let mut conditions: Vec<_> = request
        .flags
        .iter_mut()
        .flat_map(|flag| &mut flag.rules)
        .flat_map(|rule| &mut rule.conditions)
        .collect();

    for imported in &mut request.segments {
        let Some(segment) = &mut imported.segment else {
            continue;
        };
        segment.name = names::child(
            &request.parent,
            "segments",
            format!("{prefix}{}", key_of(&segment.name)),
        );

        conditions.extend(
            segment
                .clauses
                .iter_mut()
                .chain(&mut imported.inline_clauses)
                .flat_map(|clause| &mut clause.conditions),
        );
    }

    for condition in conditions {
        let renamed: Vec<_> = featureops_evaluation::flagd::asked(condition)
            .map(|id| format!("{prefix}{id}").into())
            .collect();
        if !renamed.is_empty() {
            condition.values = renamed;
        }
    }
}

/// One line for each message. The first warnings are of `skipped` flags; the rarest of the others come next.
fn grouped(
    warnings: &[v1::ImportWarning],
    skipped: usize,
    text_of: fn(&v1::ImportWarning) -> String,
) -> Vec<String> {
    let mut groups = std::collections::BTreeMap::<String, (usize, Vec<String>)>::new();
    for (at, warning) in warnings.iter().enumerate() {
        groups
            .entry(text_of(warning))
            .or_insert((at, Vec::new()))
            .1
            .push(warning.path.clone());
    }
    let mut groups: Vec<_> = groups.into_iter().collect();
    groups.sort_by_key(|(_, (first, paths))| (*first >= skipped, paths.len(), *first));
    groups
        .into_iter()
        .map(|(message, (_, paths))| format!("{}: {message}", shortened(&paths)))
        .collect()
}

fn shortened(names: &[String]) -> String {
    Cut::new(names, NAMES_SHOWN).joined(", ")
}

#[derive(Debug, Args)]
#[command(
    after_help = "The export needs --yes while a flag is tripped, or keeps users out by something that flagd's format cannot say, such as a block list.

Examples:
  featureops flag export > flags.json
  featureops flag export --for-tests > tests/flags.json"
)]
pub struct ExportArgs {
    /// Write the file from which the featureops providers serve an application's tests. It has every rule and list, as nodes serve them now.
    #[arg(long)]
    for_tests: bool,
}

/// The file that the providers read in tests, which is the document that they get from a node.
async fn export_for_tests(session: &Session) -> Result<(), Failure> {
    let request = FetchAllFlagsRequest {
        selector: format!("source={}", key_of(&session.parent())),
        ..FetchAllFlagsRequest::default()
    };
    let fetch = |channel, mut request: tonic::Request<_>| async move {
        let headers = request.metadata_mut();
        headers.insert("featureops-operators", MetadataValue::from_static("1"));
        headers.insert("featureops-sets", MetadataValue::from_static("0"));
        FlagSyncServiceClient::new(channel)
            .max_decoding_message_size(EXPORT_BYTES_MAX)
            .fetch_all_flags(request)
            .await
    };

    let fetched = session.client.read(request, fetch).await?;
    let file: serde_json::Value = serde_json::from_str(&fetched.flag_configuration)
        .map_err(|error| Failure::internal(format!("the export is not JSON: {error}")))?;
    let flags = file
        .pointer("/rules/flags")
        .and_then(|flags| flags.as_object());
    if flags.is_none_or(serde_json::Map::is_empty) {
        progress("warning: the file has no flags; check the environment and your token's scope");
    }

    let missing_lists = file.get("missingLists").and_then(|lists| lists.as_array());
    let missing_lists = missing_lists.into_iter().flatten();
    for name in missing_lists.filter_map(|name| name.as_str()) {
        progress(&format!(
            "warning: the file lacks the list of segment {}, so tests get an error where that list decides. \
             Lists need a token with the role evaluate; if you have one, `featureops doctor` names the cause",
            key_of(name)
        ));
    }
    print(&format!("{file:#}\n"))
}

pub async fn export(session: &Session, args: &ExportArgs) -> Result<(), Failure> {
    if args.for_tests {
        return export_for_tests(session).await;
    }
    let request = v1::ExportFlagsRequest {
        parent: session.parent(),
    };
    let written = session
        .client
        .read(request, |channel, request| async move {
            EnvironmentServiceClient::new(channel)
                .max_decoding_message_size(EXPORT_BYTES_MAX)
                .export_flags(request)
                .await
        })
        .await?;

    for warning in &written.warnings {
        progress(&format!("warning: {}: {}", warning.path, warning.message));
    }
    if !written.altered_flags.is_empty() {
        let flags = shortened(&written.altered_flags);
        let refusal = Failure::refused(format!(
            "nothing was exported, because the file would serve {flags} otherwise than the nodes do"
        ))
        .note("'featureops export' loses nothing, and a relay serves every flag exactly; if you want this file, add --yes");
        session.confirm("Export it anyway?").map_err(|_| refusal)?;
    }
    if let Some(flags) = splitting_flags_text(&written.document) {
        progress(&format!(
            "note: a flagd client may give the percentages of {flags} to other users than the nodes do. \
             It does so if it uses another version of `fractional` than this environment, and in Node.js before provider 0.17 for \
             keys with characters beyond ASCII. \
             To test your code, use `featureops flag export --for-tests`"
        ));
    }

    match session.settings.output {
        // A table of a document is the document.
        Output::Table | Output::Json | Output::Sarif => print(&written.document),
        Output::Yaml => {
            let parsed: serde_json::Value = serde_json::from_str(&written.document)
                .map_err(|error| Failure::internal(format!("the export is not JSON: {error}")))?;
            session.show_value(&parsed, |_| {})
        }
    }
}
