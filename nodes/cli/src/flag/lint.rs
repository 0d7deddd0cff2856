//! `flag lint`: what a definition says and can never happen. It finds and tells; what to do is a person's to say.

use clap::Args;
use featureops_core::names::is_sent;
use featureops_evaluation::lint::{Finding, findings};
use featureops_proto::v1;
use featureops_terminal::failure::{Exit, Failure};
use featureops_terminal::page::{Cell, Tone};
use featureops_terminal::session::{Session, progress};
use featureops_terminal::surroundings;
use featureops_text::format::{key_of, plural};
use featureops_text::internal::consequences::with_nearest;
use featureops_text::nearest::misspelt;
use serde_json::json;

use super::definitions::{self, DefinitionsArgs, WITH_SEGMENTS};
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
  clause-never-holds    a segment's clause whose conditions contradict each other, or that requires an empty segment
  segment-empty         a segment with no clause that can match, and an empty list
  segment-everybody     a segment that matches all users
  segment-unused        a segment that no flag or other segment uses
  segment-list          a flag uses a segment list, which third-party in-process providers do not receive
  prerequisite-lost     a prerequisite that a flagd document cannot express; third-party in-process providers treat it as not met
  targeting             targeting that is not JSON, names an unknown variant, or contains an invalid expression")]
pub struct LintArgs {
    /// Only these flags [default: all].
    keys: Vec<String>,
    #[command(flatten)]
    definitions: DefinitionsArgs,
    /// Exit with code 1 if there are findings.
    #[arg(long)]
    strict: bool,
}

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

pub async fn run(session: &Session, args: LintArgs) -> Result<(), Failure> {
    let in_files = args.definitions.read(&session.settings.environment)?;
    let is_live = in_files.is_none();
    let found = match in_files {
        Some(found) => found,
        None => definitions::fetch(session).await?,
    };

    let mut all = findings(&found.flags, &found.environment, &found.segments);
    all.extend(segments::findings(
        &found.flags,
        &found.environment,
        &found.segments,
    ));

    all.extend(
        found
            .unknown_segments()
            .into_iter()
            .map(|(flag, path, segment)| {
                let message = format!(
                    "uses segment {segment}, which is not among the definitions; {WITH_SEGMENTS}"
                );
                Finding {
                    flag,
                    code: "reference",
                    path,
                    message,
                }
            }),
    );

    if is_live {
        all.extend(misspelt_attributes(session, &found.flags, &found.segments).await?);
    }
    all.extend(ramps::over(&found.flags, surroundings::now_ms()));
    if let Some(unknown) = args
        .keys
        .iter()
        .find(|key| !found.flags.iter().any(|flag| key_of(&flag.name) == *key))
    {
        return Err(Failure::new(
            Exit::NotFound,
            format!(
                "there is no flag {unknown} among the {} checked",
                found.flags.len()
            ),
        ));
    }

    if !args.keys.is_empty() {
        all.retain(|finding| args.keys.contains(&finding.flag));
    }
    let flags = found.flags.len();
    let checked = plural(flags as u64, "flag");
    let listed: Vec<_> = all.iter().map(Finding::json).collect();
    session.show_value(&json!({ "flags": flags, "findings": listed }), |page| {
        page.list(
            all.iter(),
            &format!("nothing found in {checked}"),
            |finding| {
                [
                    ("FLAG", Cell::new(&finding.flag)),
                    ("CODE", Cell::new(finding.code).tone(Tone::Warn)),
                    ("WHERE", Cell::new(&finding.path)),
                    ("FINDING", Cell::new(&finding.message)),
                ]
            },
        );
    })?;

    match all.len() {
        0 => Ok(()),
        count if args.strict => Err(Failure::found(format!(
            "{} in {checked}",
            plural(count as u64, "finding")
        ))),
        _ => Ok(()),
    }
}
