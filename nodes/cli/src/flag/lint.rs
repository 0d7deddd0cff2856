//! `flag lint`: what a definition says and can never happen. It finds and tells; what to do is a person's to say.

use std::collections::{BTreeMap, BTreeSet};

use clap::Args;
use featureops_core::names::is_sent;
use featureops_evaluation::lint::{Finding, findings};
use featureops_proto::internal::PRODUCTION;
use featureops_proto::v1;
use featureops_terminal::failure::{Exit, Failure};
use featureops_terminal::page::{Cell, Tone};
use featureops_terminal::session::{Session, progress};
use featureops_terminal::surroundings;
use featureops_text::format::{key_of, plural};
use featureops_text::internal::consequences::with_nearest;
use featureops_text::nearest::misspelt;
use serde_json::{Value, json};

use super::definitions::{self, Definitions, DefinitionsArgs, WITH_SEGMENTS};
use super::{ramps, segments};

#[derive(Debug, Args)]
#[command(after_help = "Looks for:
  rule-never-matches    an earlier rule always wins, conditions contradict each other, or the segment is empty
  allocation-never-reached  a rule or targeting matches all users before the running experiment
  weight                entries of a split or fractional that get no traffic
  never-buckets         a fractional whose key is not text, or is the same for all users
  variant-never-served  no rule, split, experiment, default or safe variant serves it
  variants-unused       a static flag with two or more unused variants
  no-default, no-safe   the fallback value is used; the flag cannot be tripped or used in an experiment
  unknown-attribute     a condition on an attribute that no sampled user has, and that looks misspelt
  ramp-over             a ramp that has reached its end
  reference             an unused shared rule, or a reference to a missing shared rule or segment
  exclusion-lost        a flags file's shared rule excludes users, and an environment's own rules leave it out
  clause-never-holds    a segment's clause whose conditions contradict each other, or that requires an empty segment
  segment-empty         a segment with no clause that can match, and an empty list
  segment-everybody     a segment that matches all users
  segment-unused        a segment that no flag or other segment uses
  segment-list          a flag uses a segment list, which third-party in-process providers do not receive
  prerequisite-lost     a prerequisite that a flagd document cannot express; third-party in-process providers treat it as not met
  targeting             targeting that is not JSON, names an unknown variant, or contains an invalid expression

Flags files are checked for every environment that they list, unless you choose one with --environment.

Example:
  featureops flag lint --definitions flags --strict --allow segment-list")]
pub struct LintArgs {
    /// Only these flags [default: all].
    keys: Vec<String>,
    #[command(flatten)]
    definitions: DefinitionsArgs,
    /// Exit with code 1 if there are findings.
    #[arg(long)]
    strict: bool,
    /// Leave out the findings with these codes.
    #[arg(long, value_name = "CODE,...", value_delimiter = ',', value_parser = CODES, hide_possible_values = true)]
    allow: Vec<String>,
    #[arg(from_global)]
    environment: Option<String>,
}

const CODES: [&str; 19] = [
    "rule-never-matches",
    "allocation-never-reached",
    "weight",
    "never-buckets",
    "variant-never-served",
    "variants-unused",
    "no-default",
    "no-safe",
    "unknown-attribute",
    "ramp-over",
    "reference",
    "exclusion-lost",
    "clause-never-holds",
    "segment-empty",
    "segment-everybody",
    "segment-unused",
    "segment-list",
    "prerequisite-lost",
    "targeting",
];

/// A write gets this warning from the node, but only if the attribute that was meant had been seen by then.
async fn misspelt_attributes(
    session: &Session,
    flags: &[v1::Flag],
    segments: &[v1::Segment],
) -> Result<Vec<Finding>, Failure> {
    let parent = session.parent();
    let sent = match session.read(v1::GetContextSampleRequest { parent }).await {
        Ok(sample) => sample.seen,
        Err(failure) if failure.exit == Exit::Unavailable => return Err(failure),
        Err(failure) => {
            progress(&format!(
                "note: attributes are not checked: {}",
                failure.message
            ));
            return Ok(Vec::new());
        }
    };

    let mut all = Vec::new();
    let mut check = |flag: &str, path: String, conditions: &[v1::Condition]| {
        let names = conditions.iter().map(|condition| &condition.attribute);
        for name in names.filter(|name| !is_sent(name, &sent)) {
            if let Some(meant) = misspelt(name, sent.iter().map(|seen| seen.name.as_str())) {
                let statement = format!("no sampled user has the attribute '{name}'");
                all.push(Finding {
                    flag: flag.to_owned(),
                    code: "unknown-attribute",
                    path: path.clone(),
                    message: with_nearest(&statement, Some(meant)),
                });
            }
        }
    };

    for flag in flags {
        for (at, rule) in flag.rules.iter().enumerate() {
            check(key_of(&flag.name), format!("rules[{at}]"), &rule.conditions);
        }
    }
    for segment in segments {
        for (at, clause) in segment.clauses.iter().enumerate() {
            let path = format!("segments.{}.clauses[{at}]", key_of(&segment.name));
            check("", path, &clause.conditions);
        }
    }
    Ok(all)
}

/// What the definitions of one environment show by themselves.
fn findings_of(found: &Definitions) -> Vec<Finding> {
    let mut all = findings(&found.flags, &found.environment, &found.segments);
    all.extend(segments::findings(
        &found.flags,
        &found.environment,
        &found.segments,
    ));

    for (flag, path, segment) in found.unknown_segments() {
        all.push(Finding {
            flag,
            code: "reference",
            path,
            message: format!(
                "uses segment {segment}, which is not among the definitions; {WITH_SEGMENTS}"
            ),
        });
    }

    all.extend(found.lost_exclusions.iter().map(|lost| Finding {
        flag: lost.flag.clone(),
        code: "exclusion-lost",
        path: "rules".to_owned(),
        message: lost.message(),
    }));
    all
}

/// A finding, and the environments that have it.
struct Found<'a> {
    finding: Finding,
    environments: Vec<&'a str>,
}

impl Found<'_> {
    fn json(&self) -> Value {
        let mut json = self.finding.json();
        if let Some(fields) = json.as_object_mut() {
            fields.insert("environments".to_owned(), json!(self.environments));
        }
        json
    }

    fn cells(&self) -> [(&'static str, Cell); 4] {
        let finding = &self.finding;
        [
            ("FLAG", Cell::new(&finding.flag)),
            ("CODE", Cell::new(finding.code).tone(Tone::Warn)),
            ("WHERE", Cell::new(&finding.path)),
            ("FINDING", Cell::new(&finding.message)),
        ]
    }
}

/// Each finding once. A segment that one environment uses is needed in the files.
fn merged<'a>(
    by_environment: Vec<(&'a str, Vec<Finding>)>,
    checked: &[Definitions],
) -> Vec<Found<'a>> {
    let mut all: Vec<Found<'a>> = Vec::new();
    let mut positions = BTreeMap::new();
    for (environment, listed) in by_environment {
        for finding in listed {
            let position = *positions
                .entry(finding.json().to_string())
                .or_insert(all.len());
            match all.get_mut(position) {
                Some(known) if known.environments.contains(&environment) => {}
                Some(known) => known.environments.push(environment),
                None => all.push(Found {
                    finding,
                    environments: vec![environment],
                }),
            }
        }
    }

    let having = |path: &str| {
        let id = path.strip_prefix("segments.");
        let segments = checked.iter().flat_map(|found| &found.segments);
        segments
            .filter(|segment| Some(key_of(&segment.name)) == id)
            .count()
    };
    all.retain(|found| {
        found.finding.code != "segment-unused"
            || found.environments.len() >= having(&found.finding.path)
    });
    all
}

pub async fn run(session: &Session, args: LintArgs) -> Result<(), Failure> {
    let environment = &session.settings.environment;
    let is_chosen = args.environment.is_some() || environment != PRODUCTION;
    let mut checked = args.definitions.read_all(environment, is_chosen)?;
    let is_live = checked.is_empty();
    if is_live {
        checked.push(definitions::fetch(session).await?);
    }

    let mut by_environment = Vec::new();
    for found in &checked {
        let mut all = findings_of(found);
        if is_live {
            all.extend(misspelt_attributes(session, &found.flags, &found.segments).await?);
        }
        all.extend(ramps::over(&found.flags, surroundings::now_ms()));
        all.retain(|finding| args.keys.is_empty() || args.keys.contains(&finding.flag));
        all.retain(|finding| args.allow.iter().all(|code| code != finding.code));
        by_environment.push((key_of(&found.environment.name), all));
    }

    let flags = checked.iter().flat_map(|found| &found.flags);
    let keys: BTreeSet<&str> = flags.map(|flag| key_of(&flag.name)).collect();
    if let Some(unknown) = args.keys.iter().find(|key| !keys.contains(key.as_str())) {
        return Err(Failure::new(
            Exit::NotFound,
            format!(
                "there is no flag {unknown} among the {} checked",
                keys.len()
            ),
        ));
    }

    let all = merged(by_environment, &checked);
    let counted = plural(keys.len() as u64, "flag");
    let listed: Vec<_> = all.iter().map(Found::json).collect();
    session.show_value(
        &json!({ "flags": keys.len(), "findings": listed }),
        |page| {
            let nothing = format!("nothing found in {counted}");
            if checked.len() == 1 {
                page.list(all.iter(), &nothing, |found| found.cells());
            } else {
                page.list(all.iter(), &nothing, |found| {
                    let [flag, code, path, message] = found.cells();
                    let environments = Cell::new(found.environments.join(", "));
                    [flag, ("ENVIRONMENTS", environments), code, path, message]
                });
            }
        },
    )?;

    let has = |code: &str| all.iter().any(|found| found.finding.code == code);
    if !args.strict || all.is_empty() {
        if has("reference") && !is_live {
            progress("note: findings change the exit code only with --strict");
        }
        return Ok(());
    }

    let failure = Failure::found(format!(
        "{} in {counted}",
        plural(all.len() as u64, "finding")
    ));
    Err(if has("segment-list") {
        failure.note(
            "unless a service uses a third-party in-process provider, add --allow segment-list",
        )
    } else {
        failure
    })
}
