//! `flag set`: a definition from a file, or from options.

pub mod items;

use std::path::PathBuf;

use clap::{Args, ValueEnum};
use featureops_proto::Collection::Flags;
use featureops_proto::internal::flag::{FIELDS, has_whole_floats, variant_meaning_off};
use featureops_proto::v1;
use featureops_terminal::failure::{Exit, Failure, present};
use featureops_terminal::render::split_pair;
use featureops_terminal::session::{Session, WriteArgs, progress, verb};
use featureops_terminal::{calls, render};
use featureops_text::format::value_of_json;
use featureops_text::internal::everywhere::{Edit, Labels};
use featureops_text::rule::parse_named_rule;
use featureops_text::span::parse_span;

use self::items::ItemArgs;
use super::everywhere::{EverywhereArgs, Run};
use super::show_written;

#[derive(Debug, Clone, Copy, ValueEnum)]
pub enum Type {
    Boolean,
    String,
    Number,
    Object,
}

impl Type {
    pub const fn message(self) -> v1::ValueType {
        match self {
            Self::Boolean => v1::ValueType::Boolean,
            Self::String => v1::ValueType::String,
            Self::Number => v1::ValueType::Number,
            Self::Object => v1::ValueType::Object,
        }
    }
}

#[derive(Debug, Clone, Copy, ValueEnum)]
pub enum Purpose {
    Release,
    Experiment,
    Operational,
    Permanent,
}

impl Purpose {
    const fn message(self) -> v1::Purpose {
        match self {
            Self::Release => v1::Purpose::Release,
            Self::Experiment => v1::Purpose::Experiment,
            Self::Operational => v1::Purpose::Operational,
            Self::Permanent => v1::Purpose::Permanent,
        }
    }
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  featureops flag set checkout --type boolean --variant on=true --variant off=false \\
    --default off --safe off --rule 'country = \"DE\" -> on' \\
    --rule 'plan in [\"pro\",\"team\"] and age >= 18 -> split on=25%,off=75%'
  featureops flag set checkout --update --disabled
  featureops flag set checkout --update --all-environments --owner payments --add-tag web
  featureops flag get checkout -o yaml > flag.yaml && featureops flag set checkout --file flag.yaml

Rules: conditions joined by 'and', an arrow, and a variant, a split in percent, or a ramp:
  --rule 'country = \"DE\" -> ramp on from 1% at \"2026-12-01T08:00:00Z\" to 100% at \"2026-12-08T08:00:00Z\" else off'
A ramp increases continuously, and a user keeps the variant once it has it.
Use 'sticky' instead of 'split' to preserve assignments: 'beta: always -> sticky new=10%,old=90%'. Changing the weights
under the same rule id then moves as few users as possible, and a variant that grows loses none.
Operators: = != < <= > >= in, not in, starts_with, ends_with, contains, exists, not exists, matches, in-network;
and in-segment(NAME,...), not in-segment(NAME,...).
'not' also negates an order, a text operator or a network, and ignore-case may follow the value.
'id: ...' names a rule. Strings must be quoted. For 'or', add another --rule.")]
pub struct SetArgs {
    key: String,
    /// The whole definition as JSON or YAML, as `flag get -o yaml` prints it; `-` reads standard input.
    /// Targeting can be inline JSON or a JSON string. Without an etag, a file that would reset fields which it lacks needs --yes.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["type", "variant", "default", "safe", "off_variant", "rule", "owner", "tag", "display_name", "description", "disabled", "off", "stale_after", "targeting", "metadata", "purpose", "prerequisite", "no_prerequisites", "client", "update"])]
    file: Option<PathBuf>,
    #[command(flatten)]
    fields: Fields,
    /// Change only the given fields. Without it, a definition that would reset other fields needs --yes. The --put-*, --add-tag and --remove-tag options need it.
    #[arg(long)]
    update: bool,
    #[command(flatten)]
    items: ItemArgs,
    #[command(flatten)]
    scope: EverywhereArgs,
    /// Fail if the flag changed since this etag was read.
    #[arg(long)]
    etag: Option<String>,
    #[command(flatten)]
    write: WriteArgs,
}

/// What a command names of a flag's definition.
#[derive(Debug, Args)]
pub struct Fields {
    /// The type of every variant's value.
    #[arg(long = "type", id = "type", value_enum)]
    kind: Option<Type>,
    /// A variant and its value, e.g. on=true; objects as JSON. Replaces the existing variants. Repeatable.
    #[arg(long, value_name = "NAME=VALUE")]
    variant: Vec<String>,
    /// Served when no rule matches; without one the caller's fallback value is used.
    #[arg(long, value_name = "VARIANT")]
    default: Option<String>,
    /// The safe variant, which all users get while the kill switch is on. A whole definition without it gets the variant that means off.
    #[arg(long, value_name = "VARIANT")]
    safe: Option<String>,
    /// The variant that `flag off` and exclusions serve. An empty name restores the default: the value false, the variant named off, or the safe variant.
    #[arg(long, value_name = "VARIANT")]
    off_variant: Option<String>,
    /// A targeting rule. Replaces the existing rules, except a running experiment's audience. Repeatable; the first match wins.
    #[arg(long, value_name = "RULE")]
    rule: Vec<String>,
    #[arg(long)]
    owner: Option<String>,
    /// A tag. Replaces the existing tags. Repeatable.
    #[arg(long)]
    tag: Vec<String>,
    /// What the console calls it, such as 'Wallet payments'. An empty one shows the key.
    #[arg(long, value_name = "NAME")]
    display_name: Option<String>,
    #[arg(long)]
    description: Option<String>,
    /// JsonLogic targeting in flagd's format, instead of rules; @FILE reads a file.
    #[arg(long, value_name = "JSON", conflicts_with = "rule")]
    targeting: Option<String>,
    /// Another flag that must serve one of these variants, e.g. new-cart=on,beta; otherwise the default is
    /// served. Repeatable.
    #[arg(
        long,
        value_name = "FLAG=VARIANT,...",
        conflicts_with = "no_prerequisites"
    )]
    prerequisite: Vec<String>,
    /// Remove all prerequisites.
    #[arg(long)]
    no_prerequisites: bool,
    /// Metadata returned with every evaluation, e.g. team=payments. Repeatable.
    #[arg(long, value_name = "NAME=VALUE")]
    metadata: Vec<String>,
    /// What the flag is for.
    #[arg(long, value_enum)]
    purpose: Option<Purpose>,
    /// Let browsers and apps see it with a token for client flags. Undo it with --update --client=false.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    client: Option<bool>,
    /// Disable the flag. Enable it again with --update --disabled=false.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    disabled: Option<bool>,
    /// Disable the flag, keep its rules, and serve everyone the safe variant. Undo it with --update --off=false.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL", conflicts_with = "disabled")]
    off: Option<bool>,
    /// Serve the safe variant once a node's state is older than this; 0s means no limit.
    #[arg(long, value_name = "SPAN", value_parser = parse_span)]
    stale_after: Option<std::time::Duration>,
}

/// The labels that the options name. What a flag serves belongs to one environment.
fn labels(args: &SetArgs) -> Result<Labels, Failure> {
    let allowed = "--all-environments changes only labels: --display-name, --description, --owner, --purpose, --tag, --add-tag and --remove-tag";
    if !args.update {
        return Err(Failure::usage("--all-environments needs --update").note(allowed));
    }
    let (values, paths) = definition(args, String::new())?;
    let tags = args.items.only_tags();
    let Some(tags) = tags.filter(|_| paths.iter().all(|path| Labels::is_label(path))) else {
        return Err(Failure::usage(allowed)
            .note("to copy what a flag serves, use 'featureops environment promote'"));
    };
    Ok(Labels {
        values,
        paths,
        added_tags: tags.add_tag.clone(),
        removed_tags: tags.remove_tag.clone(),
    })
}

pub async fn set(session: &Session, args: SetArgs) -> Result<(), Failure> {
    if args.scope.all_environments {
        let run = Run {
            key: &args.key,
            edit: Edit::Labels(Box::new(labels(&args)?)),
            args: &args.scope,
            write: &args.write,
        };
        return Box::pin(run.run(session)).await;
    }
    if !(args.update || args.items.is_empty()) {
        return Err(Failure::usage(
            "the --put-*, --add-tag and --remove-tag options need --update",
        ));
    }
    let name = session.name(Flags, &args.key)?;
    let mut read_etag = String::new();
    let (mut flag, mut mask) = match &args.file {
        Some(path) => {
            let (mut flag, named_fields) = read_named(path)?;
            crate::check_defines(&flag.name, &name)?;
            flag.name = name;

            // What `flag get` printed carries the etag of what was read: between reading and writing nobody else's
            // change is lost. A file kept as the truth has none.
            read_etag = std::mem::take(&mut flag.etag);
            (flag, named_fields)
        }
        None => definition(&args, name)?,
    };

    let guarded = args.file.is_some() && args.etag.is_none() && !read_etag.is_empty();
    let mut etag = args.etag.clone().unwrap_or(read_etag);
    let writer = session.writer(&args.write)?;
    let before = read_before(session, &args).await?;

    let replaced_lists = mask.clone();
    if let Some(before) = &before
        && !args.items.is_empty()
    {
        args.items.apply(before, &mut flag, &mut mask)?;

        // The other items are written as they were read, unless the node merges them.
        if etag.is_empty() {
            etag.clone_from(&before.etag);
        }
    }

    let live = before.as_ref().filter(|before| !before.archived);
    let replaced = match args.file {
        Some(_) => live.cloned(),
        None => live.map(|live| items::replaceable(live, &flag)),
    };
    let named_flag = flag.clone();

    // Whoever edits a copy of the flag has seen every field that it lacks.
    let is_edited_copy = args.file.is_some() && !etag.is_empty();
    if !args.update && !is_edited_copy {
        add_safe_variant(&mut flag, live, &mask);
        if let Some(replaced) = &replaced {
            let reset = items::reset_fields(replaced, &flag, &mask);
            confirm_resets(session, &args.write, &reset)?;

            // A person who was asked has agreed to lose only what the flag had then.
            if etag.is_empty() && !reset.is_empty() && !session.is_confirmed() {
                etag.clone_from(&replaced.etag);
            }
        }
    }

    let may_gate = args.update && mask.iter().all(|path| path != "default_variant");
    let replaces_variants = args.update && !args.fields.variant.is_empty();
    let is_dropped = |name: &String| !flag.variants.contains_key(name);
    let drops_variant = replaces_variants
        && before
            .as_ref()
            .is_some_and(|stored| stored.variants.keys().any(is_dropped));

    // The node can then tell an attribute that was removed from the copy from one that was never named.
    let copied = live.filter(|live| guarded && live.etag == etag);
    let base = if merges_items(session, &args, &replaced_lists) {
        live
    } else {
        copied
    };
    let request = v1::SetFlagRequest {
        flag: Some(flag),
        base: base.map(featureops_proto::internal::flag::definition),
        update_mask: args
            .update
            .then_some(prost_types::FieldMask { paths: mask }),
        etag,
        keep_experiment_audience: args.file.is_none(),
        gate_by_prerequisites: may_gate,
        ..Default::default()
    };

    let flag = writer.change(request).await.map_err(|failure| match failure.exit {
        Exit::Conflict if guarded => failure
            .note("the file has an outdated etag: fetch the flag again, or remove the etag to overwrite"),
        Exit::Invalid if drops_variant => failure
            .note("--variant replaces all variants; repeat it for each one that stays, or use --put-variant"),
        _ => failure,
    })?;

    if let Some(replaced) = &replaced
        && args.file.is_none()
    {
        items::note_replaced_lists(replaced, &named_flag, &replaced_lists);
    }
    if may_gate && live.is_some_and(|live| is_gated(live, &flag)) {
        progress(
            "note: users who fail a prerequisite get the default, so that is off now, and a last rule serves the others",
        );
    }

    show_written(session, &flag, verb(args.write.dry_run, "set", "would set"))
}

/// Whether the node is to merge the command's items with what others have written since the command read the flag.
///
/// A write with a base is merged in all of its fields, and then names only those that it changes. That would change the meaning
/// of `other_fields`, and of a write in a change request. Those are refused by their etag instead.
fn merges_items(session: &Session, args: &SetArgs, other_fields: &[String]) -> bool {
    !args.items.is_empty()
        && other_fields.is_empty()
        && args.etag.is_none()
        && session.client.recording().is_none()
}

/// The flag that a command replaces or edits. Only an edit of one of its items cannot do without it.
async fn read_before(session: &Session, args: &SetArgs) -> Result<Option<v1::Flag>, Failure> {
    let fetched = calls::flag(session, &args.key).await;
    if !args.items.is_empty() {
        return fetched.map(Some);
    }
    match present(fetched) {
        // The write then gets the same refusal, which the audit log records.
        Err(failure) if failure.exit == Exit::NotPermitted => Ok(None),
        found => found,
    }
}

/// Gives a whole definition that names no safe variant the one that means off. A live flag without one stays so.
fn add_safe_variant(flag: &mut v1::Flag, live: Option<&v1::Flag>, named: &[String]) {
    let is_named = named.iter().any(|path| path == "safe_variant");
    if !is_named && live.is_none_or(|live| live.safe_variant.is_some()) {
        flag.safe_variant = variant_meaning_off(flag).cloned();
    }
}

/// Fails if a whole definition would reset fields that it does not name, unless that is confirmed.
fn confirm_resets(session: &Session, write: &WriteArgs, reset: &[String]) -> Result<(), Failure> {
    if reset.is_empty() {
        return Ok(());
    }

    progress(&format!(
        "warning: this replaces the whole flag, and so resets its {}",
        reset.join("; its ")
    ));
    if write.dry_run {
        return Ok(());
    }
    let confirmed = session.confirm("Replace the whole flag?");
    confirmed.map_err(|failure| {
        failure.note("to keep those fields, name them too, or give options with --update")
    })
}

/// Whether the node has changed the default for a write that does not name it, so that the prerequisites take effect.
fn is_gated(before: &v1::Flag, written: &v1::Flag) -> bool {
    !written.prerequisites.is_empty() && written.default_variant != before.default_variant
}

/// The flag the options describe, and the fields they name.
fn definition(args: &SetArgs, name: String) -> Result<(v1::Flag, Vec<String>), Failure> {
    let (flag, mask) = named(&args.fields, name)?;
    if !args.update && (args.fields.kind.is_none() || args.fields.variant.is_empty()) {
        return Err(
            Failure::usage("a definition needs --type and --variant, or --file")
                .note("to change only what is given, add --update"),
        );
    }
    if args.update && mask.is_empty() && args.items.is_empty() {
        return Err(Failure::usage("--update needs something to change"));
    }
    Ok((flag, mask))
}

/// The fields that options name, in an otherwise empty flag.
pub fn named(args: &Fields, name: String) -> Result<(v1::Flag, Vec<String>), Failure> {
    let mut flag = v1::Flag {
        name,
        ..v1::Flag::default()
    };

    let mut mask = Vec::new();
    let mut named = |field: &str| mask.push(field.to_owned());
    if let Some(kind) = args.kind {
        flag.r#type = kind.message().into();
        named("type");
    }

    if !args.variant.is_empty() {
        named("variants");
    }
    for text in &args.variant {
        let (variant, value) = variant(text, args.kind)?;
        if flag.variants.insert(variant.clone(), value).is_some() {
            return Err(Failure::usage(format!(
                "--variant {variant} is given twice"
            )));
        }
    }

    flag.float_variants = has_whole_floats(
        args.variant
            .iter()
            .filter_map(|text| Some(text.split_once('=')?.1)),
        &flag,
    );

    if let Some(client) = args.client {
        flag.for_clients = client;
        named("for_clients");
    }

    if let Some(default) = &args.default {
        flag.default_variant = Some(default.clone());
        named("default_variant");
    }

    if let Some(safe) = &args.safe {
        flag.safe_variant = Some(safe.clone());
        named("safe_variant");
    }

    if let Some(off) = &args.off_variant {
        flag.off_variant = (!off.is_empty()).then(|| off.clone());
        named("off_variant");
    }

    for (place, text) in args.rule.iter().enumerate() {
        let (id, mut rule) = parse_named_rule(text).map_err(|error| {
            crate::segment::unreadable(&format!("--rule {}", place + 1), text, &error)
        })?;
        let sticky = matches!(&rule.serve, Some(v1::rule::Serve::Split(split)) if split.sticky);
        if sticky && id.is_none() {
            return Err(Failure::usage(format!(
                "--rule {}: a sticky split needs a rule id, e.g. 'beta: always -> sticky …'",
                place + 1
            )));
        }

        rule.id = id.unwrap_or_else(|| featureops_text::internal::rule_text::default_id(place));
        flag.rules.push(rule);
    }

    if !args.rule.is_empty() {
        named("rules");

        // One or the other: what is given takes the other's place.
        named("targeting");
    }

    if let Some(owner) = &args.owner {
        flag.owner.clone_from(owner);
        named("owner");
    }

    if !args.tag.is_empty() {
        flag.tags.clone_from(&args.tag);
        named("tags");
    }

    if let Some(display_name) = &args.display_name {
        flag.display_name.clone_from(display_name);
        named("display_name");
    }

    if let Some(description) = &args.description {
        flag.description.clone_from(description);
        named("description");
    }

    if let Some(disabled) = args.disabled {
        flag.disabled = disabled;
        named("disabled");
    }

    if let Some(off) = args.off {
        flag.disabled = off;
        flag.disabled_serves_safe = off;
        named("disabled");
        named("disabled_serves_safe");
    }

    if let Some(span) = args.stale_after {
        flag.stale_after_seconds = i64::try_from(span.as_secs()).unwrap_or(i64::MAX);
        named("stale_after_seconds");
    }

    if let Some(targeting) = &args.targeting {
        flag.targeting = match targeting.strip_prefix('@') {
            Some(path) => render::read_text(std::path::Path::new(path))?,
            None => targeting.clone(),
        };

        named("targeting");
        if args.rule.is_empty() {
            named("rules");
        }
    }

    if !args.prerequisite.is_empty() || args.no_prerequisites {
        flag.prerequisites = args
            .prerequisite
            .iter()
            .map(|text| prerequisite(text))
            .collect::<Result<_, _>>()?;

        named("prerequisites");
    }

    if !args.metadata.is_empty() {
        flag.metadata = Some(metadata(&args.metadata)?);
        named("metadata");
    }

    if let Some(purpose) = args.purpose {
        flag.purpose = purpose.message().into();
        named("purpose");
    }

    Ok((flag, mask))
}

/// `on=true` by the flag's type. Without a type (an update) a value that reads as JSON is one.
fn variant(text: &str, kind: Option<Type>) -> Result<(String, prost_types::Value), Failure> {
    let (name, value) = split_pair("--variant", text, "NAME=VALUE, e.g. on=true")?;
    let wrong =
        |wanted: &str| Failure::usage(format!("--variant {name}: '{value}' is not {wanted}"));
    let json: Option<serde_json::Value> = serde_json::from_str(value).ok();
    let json = match (kind, json) {
        (Some(Type::String), _) => serde_json::Value::String(value.to_owned()),
        (Some(Type::Boolean), Some(json)) if json.is_boolean() => json,
        (Some(Type::Boolean), _) => return Err(wrong("true or false")),
        (Some(Type::Number), Some(json)) if json.is_number() => json,
        (Some(Type::Number), _) => return Err(wrong("a number")),
        (Some(Type::Object), Some(json)) if json.is_object() || json.is_array() => json,
        (Some(Type::Object), _) => return Err(wrong("a JSON object or list")),
        (None, Some(json)) => json,
        (None, None) => serde_json::Value::String(value.to_owned()),
    };
    Ok((name.to_owned(), value_of_json(&json)))
}

/// `new-cart=on,beta`.
fn prerequisite(text: &str) -> Result<v1::Prerequisite, Failure> {
    let (flag, variants) = text.split_once('=').unwrap_or_default();
    let variants: Vec<String> = variants
        .split(',')
        .map(|variant| variant.trim().to_owned())
        .collect();
    if flag.is_empty() || variants.iter().any(String::is_empty) {
        let message =
            format!("--prerequisite '{text}' must be FLAG=VARIANT,..., e.g. new-cart=on,beta");
        return Err(Failure::usage(message));
    }
    Ok(v1::Prerequisite {
        flag: flag.trim().to_owned(),
        variants,
    })
}

/// Names and values as clients get them; a value that reads as JSON is one (18, true, "18"), else it is text.
pub fn metadata(given: &[String]) -> Result<prost_types::Struct, Failure> {
    let mut fields = std::collections::BTreeMap::new();
    for text in given {
        let (name, value) = split_pair("--metadata", text, "NAME=VALUE, e.g. team=payments")?;
        let value = serde_json::from_str(value)
            .unwrap_or_else(|_| serde_json::Value::String(value.to_owned()));
        fields.insert(name.to_owned(), value_of_json(&value));
    }
    Ok(prost_types::Struct { fields })
}

pub fn read_flag(path: &std::path::Path) -> Result<v1::Flag, Failure> {
    read_named(path).map(|(flag, _)| flag)
}

/// The flag in a file, and the fields that the file names.
fn read_named(path: &std::path::Path) -> Result<(v1::Flag, Vec<String>), Failure> {
    let fault = |message: String| Failure::usage(format!("{}: {message}", path.display()));
    let mut given = render::parse_object(&render::read_text(path)?).map_err(fault)?;
    easier(&mut given);

    // A file may spell a field as `safe_variant` or as `safeVariant`.
    let letters = |name: &str| name.replace('_', "").to_ascii_lowercase();
    let keys = given
        .as_object()
        .into_iter()
        .flat_map(serde_json::Map::keys);
    let keys: Vec<String> = keys.map(|key| letters(key)).collect();
    let fields = FIELDS.iter().map(|(field, _)| (*field).to_owned());
    let named_fields = fields
        .filter(|field| keys.contains(&letters(field)))
        .collect();

    Ok((render::message_of(given).map_err(fault)?, named_fields))
}

/// What a person writes by hand and the message's own form knows otherwise: targeting as the JSON it is, and a purpose in
/// small letters.
pub fn easier(flag: &mut serde_json::Value) {
    let Some(fields) = flag.as_object_mut() else {
        return;
    };
    if let Some(targeting) = fields
        .get_mut("targeting")
        .filter(|targeting| targeting.is_object())
    {
        *targeting = serde_json::Value::String(targeting.to_string());
    }
    if let Some(serde_json::Value::String(purpose)) = fields.get_mut("purpose") {
        *purpose = purpose.to_ascii_uppercase();
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use featureops_terminal::page::Page;
    use featureops_text::format::value_text;

    use super::*;
    use crate::flag::describe;

    #[derive(Parser)]
    struct Harness {
        #[command(flatten)]
        set: SetArgs,
    }

    fn parsed(args: &[&str]) -> Result<(v1::Flag, Vec<String>), Failure> {
        let harness = Harness::try_parse_from(["set"].iter().chain(args))
            .unwrap_or_else(|error| panic!("{error}"));
        definition(
            &harness.set,
            "environments/production/flags/checkout".to_owned(),
        )
    }

    #[test]
    fn quick_options_make_a_definition() {
        let (flag, _) = parsed(&[
            "checkout",
            "--type",
            "boolean",
            "--variant",
            "on=true",
            "--variant",
            "off=false",
            "--default",
            "off",
            "--safe",
            "off",
            "--rule",
            "country = \"DE\" -> on",
            "--rule",
            "beta: vip exists -> split on=25%,off=75%",
            "--owner",
            "payments",
            "--tag",
            "a",
            "--tag",
            "b",
            "--stale-after",
            "5m",
        ])
        .unwrap();

        assert_eq!(flag.r#type(), v1::ValueType::Boolean);
        assert_eq!(flag.variants.len(), 2);
        assert_eq!(
            flag.rules
                .iter()
                .map(|rule| rule.id.as_str())
                .collect::<Vec<_>>(),
            ["rule-1", "beta"]
        );

        assert_eq!((flag.tags.len(), flag.stale_after_seconds), (2, 300));
        let mut page = Page::new(false);
        describe(&mut page, &flag);
        let text = page.into_text();
        assert!(text.starts_with("checkout is active\n"), "{text}");
        assert!(text.contains("rule-1  country = \"DE\" -> on\n"), "{text}");
        assert!(
            text.contains("beta    vip exists -> split on=25%,off=75%\n"),
            "{text}"
        );
    }

    #[test]
    fn a_sticky_split_asks_for_an_id_that_is_written() {
        let variants = ["--variant", "on=true", "--variant", "off=false"];
        let words = ["checkout", "--type", "boolean"]
            .into_iter()
            .chain(variants);
        let rule = |text: &str| {
            let words: Vec<&str> = words.clone().chain(["--rule", text]).collect();
            parsed(&words)
        };

        let (flag, _) = rule("beta: always -> sticky on=25%,off=75%").unwrap();
        assert_eq!(flag.rules[0].id, "beta");

        // The name that it would get by itself, written, is one.
        assert_eq!(
            rule("rule-1: always -> sticky on=25%,off=75%")
                .unwrap()
                .0
                .rules[0]
                .id,
            "rule-1"
        );

        // And an attribute of that name is none.
        for text in [
            "always -> sticky on=25%,off=75%",
            "rule-1 exists -> sticky on=25%,off=75%",
        ] {
            let refused = rule(text).unwrap_err().render();
            assert!(refused.contains("needs a rule id"), "{text}: {refused}");
        }
    }

    #[test]
    fn an_update_names_only_what_is_given() {
        let (flag, mask) = parsed(&["checkout", "--update", "--disabled=false"]).unwrap();
        assert_eq!((flag.disabled, mask), (false, vec!["disabled".to_owned()]));
        assert!(
            parsed(&["checkout", "--disabled"])
                .unwrap_err()
                .render()
                .contains("--update")
        );
        assert!(parsed(&["checkout", "--update"]).is_err());
    }

    #[test]
    fn variants_have_the_flags_type() {
        for (text, kind, part) in [
            ("on", Some(Type::Boolean), "NAME=VALUE"),
            ("on=yes", Some(Type::Boolean), "true or false"),
            ("n=x", Some(Type::Number), "a number"),
            ("o=1", Some(Type::Object), "a JSON object or list"),
        ] {
            assert!(
                variant(text, kind).unwrap_err().message.contains(part),
                "{text}"
            );
        }

        assert_eq!(
            value_text(&variant("s=true", Some(Type::String)).unwrap().1),
            "\"true\""
        );

        assert_eq!(
            value_text(&variant("o={\"a\":1}", Some(Type::Object)).unwrap().1),
            "{\"a\":1}"
        );

        let error = parsed(&[
            "c",
            "--type",
            "boolean",
            "--variant",
            "on=true",
            "--rule",
            "x = y -> on",
        ])
        .unwrap_err();

        assert!(
            error.render().contains("--rule 1: strings must be quoted"),
            "{}",
            error.render()
        );
    }

    #[test]
    fn targeting_metadata_and_purpose_come_by_file_and_by_option() {
        let options = [
            "checkout",
            "--update",
            "--purpose",
            "release",
            "--metadata",
            "team=payments",
        ];

        let targeting = [
            "--metadata",
            "level=3",
            "--targeting",
            r#"{"if":[true,"on"]}"#,
        ];

        let (flag, mask) = parsed(&[options.as_slice(), &targeting].concat()).unwrap();
        assert_eq!(mask, ["targeting", "rules", "metadata", "purpose"]);
        assert_eq!(flag.targeting, r#"{"if":[true,"on"]}"#);
        assert_eq!(flag.metadata.as_ref().unwrap().fields["level"], 3.0.into());
        let mut folder = tempfile::NamedTempFile::new().unwrap();
        let text = "purpose: release\nmetadata: {team: payments, level: 3}\ntargeting: {if: [true, 'on']}\n";
        std::io::Write::write_all(&mut folder, text.as_bytes()).unwrap();
        let read = read_flag(folder.path()).unwrap();
        assert_eq!(
            (read.targeting, read.purpose, read.metadata),
            (flag.targeting, flag.purpose, flag.metadata)
        );

        assert!(metadata(&["team".to_owned()]).is_err());
    }

    #[test]
    fn prerequisites_and_forced_units_are_given_and_shown() {
        let (mut flag, mask) = parsed(&[
            "checkout",
            "--update",
            "--prerequisite",
            "new-cart=on, beta",
            "--prerequisite",
            "b=x",
        ])
        .unwrap();

        assert_eq!(mask, ["prerequisites"]);
        assert_eq!(flag.prerequisites[0].variants, ["on", "beta"]);
        flag.forced.insert("ada".to_owned(), "on".to_owned());
        let mut page = Page::new(false);
        describe(&mut page, &flag);
        let text = page.into_text();
        for line in ["new-cart  on, beta\n", "b         x\n", "ada   on\n"] {
            assert!(text.contains(line), "{line}{text}");
        }
        let (flag, mask) = parsed(&["checkout", "--update", "--no-prerequisites"]).unwrap();
        assert_eq!(
            (flag.prerequisites, mask),
            (vec![], vec!["prerequisites".to_owned()])
        );

        for wrong in ["new-cart", "=on", "new-cart=", "new-cart=on,,beta"] {
            assert!(
                prerequisite(wrong)
                    .unwrap_err()
                    .message
                    .contains("FLAG=VARIANT"),
                "{wrong}"
            );
        }
    }
}
