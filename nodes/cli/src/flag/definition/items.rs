//! The options that change one item of a flag's lists, and the note that names what another option replaces.

use clap::{Args, ValueEnum as _};
use featureops_core::plan::unsaid::audience_rules;
use featureops_proto::internal::flag::{FIELDS, differing};
use featureops_proto::v1::{Flag, Rule};
use featureops_terminal::failure::Failure;
use featureops_terminal::render;
use featureops_terminal::session::progress;
use featureops_text::conflict::{self, Item, is_same_audience};
use featureops_text::words;

use super::{Type, metadata, prerequisite, variant};

#[derive(Debug, Args)]
pub struct ItemArgs {
    /// Add this variant or replace its value, and keep the others. @FILE reads the value. Repeatable.
    #[arg(long, value_name = "NAME=VALUE", conflicts_with = "variant")]
    put_variant: Vec<String>,
    /// Add this prerequisite or replace its variants, and keep the others. Repeatable.
    #[arg(long, value_name = "FLAG=VARIANT,...", conflicts_with_all = ["prerequisite", "no_prerequisites"])]
    put_prerequisite: Vec<String>,
    /// Add this metadata or replace its value, and keep the rest. Repeatable.
    #[arg(long, value_name = "NAME=VALUE", conflicts_with = "metadata")]
    put_metadata: Vec<String>,
    #[command(flatten)]
    tags: TagArgs,
}

#[derive(Debug, Default, Args)]
pub struct TagArgs {
    /// Add this tag, and keep the others. Repeatable.
    #[arg(long, value_name = "TAG", conflicts_with = "tag")]
    pub(super) add_tag: Vec<String>,
    /// Remove this tag, and keep the others. Repeatable.
    #[arg(long, value_name = "TAG", conflicts_with = "tag")]
    pub(super) remove_tag: Vec<String>,
}

impl TagArgs {
    fn is_empty(&self) -> bool {
        self.add_tag.is_empty() && self.remove_tag.is_empty()
    }

    pub fn apply(&self, tags: &mut Vec<String>) -> Result<(), Failure> {
        if let Some(unknown) = self.remove_tag.iter().find(|tag| !tags.contains(tag)) {
            let message = format!("--remove-tag {unknown}: there is no such tag");
            return Err(Failure::usage(message).note(format!("the tags are: {}", tags.join(", "))));
        }
        tags.retain(|tag| !self.remove_tag.contains(tag));
        for tag in &self.add_tag {
            if !tags.contains(tag) {
                tags.push(tag.clone());
            }
        }
        Ok(())
    }
}

impl ItemArgs {
    pub fn is_empty(&self) -> bool {
        self.only_tags().is_some_and(TagArgs::is_empty)
    }

    /// `None` if another list is edited.
    pub(super) fn only_tags(&self) -> Option<&TagArgs> {
        let has_only_tags = self.put_variant.is_empty()
            && self.put_prerequisite.is_empty()
            && self.put_metadata.is_empty();
        has_only_tags.then_some(&self.tags)
    }

    /// Gives `flag` the lists of `before` with these edits, and adds their paths to `mask`.
    pub fn apply(
        &self,
        before: &Flag,
        flag: &mut Flag,
        mask: &mut Vec<String>,
    ) -> Result<(), Failure> {
        if !self.put_variant.is_empty() {
            let names_type = mask.iter().any(|path| path == "type");
            let value_type = if names_type {
                flag.r#type()
            } else {
                before.r#type()
            };
            let mut kinds = Type::value_variants().iter().copied();
            let kind = kinds.find(|kind| kind.message() == value_type);
            flag.variants.clone_from(&before.variants);
            flag.float_variants = before.float_variants;
            for text in &self.put_variant {
                let (name, value) = variant(&with_file_read(text)?, kind)?;
                flag.variants.insert(name, value);
            }
            mask.push("variants".to_owned());
        }

        if !self.put_prerequisite.is_empty() {
            flag.prerequisites.clone_from(&before.prerequisites);
            for text in &self.put_prerequisite {
                let needed = prerequisite(text)?;
                let all = &mut flag.prerequisites;
                match all.iter_mut().find(|known| known.flag == needed.flag) {
                    Some(known) => *known = needed,
                    None => all.push(needed),
                }
            }
            mask.push("prerequisites".to_owned());
        }

        if !self.put_metadata.is_empty() {
            let mut all = before.metadata.clone().unwrap_or_default();
            all.fields.extend(metadata(&self.put_metadata)?.fields);
            flag.metadata = Some(all);
            mask.push("metadata".to_owned());
        }

        if !self.tags.is_empty() {
            flag.tags.clone_from(&before.tags);
            self.tags.apply(&mut flag.tags)?;
            mask.push("tags".to_owned());
        }
        Ok(())
    }
}

/// `NAME=@FILE` as `NAME=` and the file's text.
fn with_file_read(text: &str) -> Result<String, Failure> {
    let in_file = text
        .split_once('=')
        .and_then(|(name, value)| Some((name, value.strip_prefix('@')?)));
    match in_file {
        Some((name, path)) => Ok(format!("{name}={}", render::read_text(path.as_ref())?)),
        None => Ok(text.to_owned()),
    }
}

/// What the options that describe `written` replace of a flag. The node keeps a running experiment's audience.
pub fn replaceable(before: &Flag, written: &Flag) -> Flag {
    let kept = audience_rules(written, before);
    let mut replaced = before.clone();
    replaced.rules.retain(|rule| !kept.contains(rule));
    replaced
}

/// The items of a list that `after` no longer has, and what changes only one item of that list.
fn removed_items(before: &Flag, after: &Flag, path: &str) -> (Vec<Item>, &'static str) {
    let missing = |names: fn(&Flag) -> Vec<String>, item: fn(String) -> Item| -> Vec<Item> {
        let kept = std::collections::BTreeSet::from_iter(names(after));
        let gone = names(before)
            .into_iter()
            .filter(|name| !kept.contains(name));
        gone.map(item).collect()
    };

    match path {
        "variants" => (
            missing(
                |flag| flag.variants.keys().cloned().collect(),
                Item::Variant,
            ),
            "--put-variant",
        ),
        "forced" => (
            missing(|flag| flag.forced.keys().cloned().collect(), Item::Override),
            "'flag force'",
        ),
        "tags" => (missing(|flag| flag.tags.clone(), Item::Tag), "--add-tag"),
        "metadata" => {
            let names = |flag: &Flag| -> Vec<String> {
                let entries = flag.metadata.iter().flat_map(|all| all.fields.keys());
                entries.cloned().collect()
            };
            (missing(names, Item::Metadata), "--put-metadata")
        }
        "prerequisites" => {
            let names = |flag: &Flag| -> Vec<String> {
                let required = flag.prerequisites.iter().map(|needed| &needed.flag);
                required.cloned().collect()
            };
            (missing(names, Item::Prerequisite), "--put-prerequisite")
        }
        "rules" => {
            let is_gone = |rule: &&Rule| !after.rules.iter().any(|new| is_same_audience(new, rule));
            let item = |rule: &Rule| match rule.conditions.as_slice() {
                [] => Item::Rule(String::new()),
                conditions => Item::Rule(words::conditions(conditions)),
            };
            let gone = before.rules.iter().filter(is_gone).map(item);
            (gone.collect(), "'flag on --for'")
        }
        _ => (Vec::new(), ""),
    }
}

/// Names what the options remove from the lists at `paths`, which they replace as a whole.
pub fn note_replaced_lists(before: &Flag, after: &Flag, paths: &[String]) {
    for path in paths {
        let (removed, remedy) = removed_items(before, after, path);
        // --no-prerequisites says so itself.
        let is_asked_for = path == "prerequisites" && after.prerequisites.is_empty();
        if !is_asked_for {
            note_replaced(path, &removed, remedy);
        }
    }
}

/// Names the items that an option removes by replacing their list, and the `remedy` that changes only one.
pub fn note_replaced(list: &str, removed: &[impl std::fmt::Display], remedy: &str) {
    if !removed.is_empty() {
        progress(&format!(
            "note: this replaces the {list}, and so removes {}; {remedy} keeps the others",
            conflict::listed(removed, ", ")
        ));
    }
}

/// The fields that a whole definition resets without naming them, in words.
pub fn reset_fields(before: &Flag, after: &Flag, named: &[String]) -> Vec<String> {
    let changed = differing(before, after);
    let is_reset = |path: &&str| {
        changed.iter().any(|changed_path| changed_path == path)
            && named.iter().all(|named_path| named_path != path)
            && !matches!(
                *path,
                "float_variants" | "disabled_serves_safe" | "disabled_serves_off" | "off_variant"
            )
    };
    let in_words = |path: &str| match path {
        "forced" => "overrides".to_owned(),
        "disabled" => "state, which turns it on".to_owned(),
        "for_clients" => "visibility to browsers".to_owned(),
        _ => path.replace('_', " "),
    };

    let paths = FIELDS.iter().map(|(path, _)| *path);
    paths.filter(is_reset).map(in_words).collect()
}
