//! `flag lint`: what a definition says and can never happen. It finds and tells; what to do is a person's to say.

use clap::Args;
use featureops_evaluation::lint::{Finding, findings};
use featureops_terminal::failure::{Exit, Failure};
use featureops_terminal::page::{Cell, Tone};
use featureops_terminal::session::Session;
use featureops_terminal::surroundings;
use featureops_text::format::{key_of, plural};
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

pub async fn run(session: &Session, args: LintArgs) -> Result<(), Failure> {
    let found = match args.definitions.read(&session.settings.environment)? {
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
