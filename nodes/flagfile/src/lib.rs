//! Reads JSON and YAML definition files, and converts other vendors' flag exports to native rules or to flagd documents.

mod builder;
mod clauses;
mod emit;
mod fields;
mod flagd;
mod flagsmith;
mod flipt;
mod forms;
mod growthbook;
mod import;
mod launchdarkly;
mod lifecycle;
mod logic;
mod outline;
mod rewrite;
mod rules;
mod safe;
mod segments;
mod syntax;
mod unleash;
mod yaml;

use std::fmt;

pub use emit::yaml_of_json;
pub use import::{Import, StoredSegments, Target, prepare};
pub use rewrite::rewrite;
use serde_json::Value;
pub use syntax::parse;
pub use yaml::line_of;

/// Whether a document has what only `featureops export` writes, which reading it as flagd would drop.
#[must_use]
pub fn is_flags_file(document: &serde_json::Value) -> bool {
    const SECTIONS: &str = "drift environment environments segments metrics guardrails";
    const FIELDS: &str = "rules disabled prerequisites forced offVariant forClients staleAfterSeconds imported environments";
    let has = |value: &serde_json::Value, names: &str| {
        names.split(' ').any(|name| value.get(name).is_some())
    };
    let Some(flags) = document.get("flags").and_then(|flags| flags.as_object()) else {
        return false;
    };
    !flags
        .values()
        .any(|flag| has(flag, "state variations fallthrough"))
        && (document.get("drift").is_some()
            || !flags.is_empty() && has(document, SECTIONS)
            || flags.values().any(|flag| has(flag, FIELDS)))
}

type Result<T> = std::result::Result<T, String>;

/// A product whose exports can be converted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Vendor {
    LaunchDarkly,
    Unleash,
    GrowthBook,
    Flipt,
}

impl Vendor {
    /// Recognizes an export by its structure. A flagd document has no vendor.
    #[must_use]
    pub fn of(document: &Value) -> Option<Self> {
        if flagd::has_flagd_flags(document) {
            None
        } else if launchdarkly::detect(document) {
            Some(Self::LaunchDarkly)
        } else if flipt::detect(document) {
            Some(Self::Flipt)
        } else if growthbook::detect(document) {
            Some(Self::GrowthBook)
        } else {
            unleash::detect(document).then_some(Self::Unleash)
        }
    }
}

impl fmt::Display for Vendor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// Something the user should know about one place in a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Note {
    pub path: String,
    pub message: String,
}

/// A flag file, ready to import.
#[derive(Debug, Default)]
pub struct FlagFile {
    /// Set if the file was converted.
    pub vendor: Option<Vendor>,
    /// The flagd document. An unrecognized file is passed through for the importer to judge.
    pub document: Value,
    /// What behaves differently than the author may expect.
    pub notes: Vec<Note>,
    /// Flags that cannot be converted and are not in the document.
    pub skipped: Vec<Note>,
}

/// Reads a flag file. `select` picks one of its environments, namespaces, flag sets or Kubernetes resources.
///
/// # Errors
/// The text cannot be parsed, or it needs a selection that was not given.
pub fn read(text: &str, select: Option<&str>) -> Result<FlagFile> {
    let (mut file, converted) = parsed(text, select, import::StoredSegments::default())?;
    if let Some((_, out)) = converted {
        out.finish(&mut file);
    }
    Ok(file)
}

/// A flagd file, or else a vendor's name and its converted flags.
fn parsed(
    text: &str,
    select: Option<&str>,
    segments: import::StoredSegments,
) -> Result<(FlagFile, Option<(&'static str, builder::Builder)>)> {
    let (documents, notes) = syntax::documents(text, yaml::LeadingZeros::Number)?;
    if documents.iter().any(is_flags_file) {
        return Err(
            "is a flags file, whose rules an import would drop; apply it instead".to_owned(),
        );
    }

    let vendor = documents.iter().find_map(Vendor::of);
    let mut out = builder::Builder::for_file(text.len(), segments);
    let (source, converted) = match (vendor, documents.as_slice()) {
        (Some(Vendor::Flipt), _) => ("Flipt", flipt::convert(&documents, select, &mut out)),
        (Some(Vendor::LaunchDarkly), [root]) => (
            "LaunchDarkly",
            launchdarkly::convert(root, select, &mut out),
        ),
        (Some(Vendor::Unleash), [root]) => ("Unleash", unleash::convert(root, select, &mut out)),
        (Some(Vendor::GrowthBook), [root]) => {
            ("GrowthBook", growthbook::convert(root, select, &mut out))
        }
        (Some(vendor), _) => {
            return Err(format!(
                "{vendor} export: has {} documents; import them one at a time",
                documents.len()
            ));
        }
        (None, [root]) if flagsmith::detect(root) => {
            ("Flagsmith", flagsmith::convert(root, select, &mut out))
        }
        (None, _) => {
            return Ok((
                FlagFile {
                    document: flagd::combine(documents, select)?,
                    notes,
                    ..FlagFile::default()
                },
                None,
            ));
        }
    };

    converted
        .and_then(|()| out.check_size())
        .map_err(|error| format!("{source} export: {error}"))?;
    Ok((
        FlagFile {
            vendor,
            notes,
            ..FlagFile::default()
        },
        Some((source, out)),
    ))
}

/// The selected name, or the only one. Empty if the file names none.
fn choose<'a>(
    what: &str,
    names: impl IntoIterator<Item = &'a str>,
    select: Option<&str>,
) -> Result<&'a str> {
    let mut names: Vec<&str> = names.into_iter().filter(|name| !name.is_empty()).collect();
    names.sort_unstable();
    names.dedup();
    let listed = names.join(", ");
    match (select, names.as_slice()) {
        (None, []) => Ok(""),
        (None, [only]) => Ok(only),
        (None, _) => Err(format!("has several {what}s ({listed}); choose one")),
        (Some(_), []) => Err(format!("names no {what}; choose none")),
        (Some(wanted), _) => {
            let found = names.iter().copied().find(|name| *name == wanted);
            found.ok_or_else(|| format!("has no {what} '{wanted}'; choose one of {listed}"))
        }
    }
}
