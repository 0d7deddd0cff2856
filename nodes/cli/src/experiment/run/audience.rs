//! The part of `experiment run` that narrows a test: to some users, to some variants, or to confirm an earlier finding.

use featureops_analysis::confirm;
use featureops_proto::Collection::Segments;
use featureops_proto::v1::{Experiment, Segment};
use featureops_terminal::failure::Failure;
use featureops_terminal::session::{Session, progress};
use featureops_text::format::key_of;

/// The segment of the users who meet these conditions, and whether it must be created.
pub async fn segment(session: &Session, conditions: &str) -> Result<(Segment, bool), Failure> {
    let conditions = crate::flag::everyday::conditions(Some(conditions))?;
    if conditions.is_empty() {
        return Err(Failure::usage(
            "--for names no condition; leave it out to test all users",
        ));
    }

    let known = crate::segment::fetch_all(session).await?.segments;
    let (mut segment, is_new) = confirm::audience(conditions, &known);
    if is_new {
        segment.name = session.name(Segments, &segment.name)?;
    }
    Ok((segment, is_new))
}

/// Makes the segment the audience. It takes the place of a repeated test's audience, and may reach users outside that.
pub fn choose(experiment: &mut Experiment, segment: &Segment) {
    let chosen = key_of(&segment.name);
    let earlier = std::mem::replace(&mut experiment.audience, chosen.to_owned());
    if !earlier.is_empty() && earlier != chosen {
        progress(&format!(
            "warning: the earlier test took only users of the segment {earlier}, but --for replaces that limit; to keep it, add its conditions to --for"
        ));
    }
}

/// Keeps control and the named variants. A confirming test also keeps the earlier control, which a ship may have replaced.
/// It leaves out the variants that the earlier test had excluded, unless they are named.
pub fn keep_variants(
    experiment: &mut Experiment,
    named: &[String],
    earlier: Option<&Experiment>,
) -> Result<(), Failure> {
    let all: Vec<String> = experiment
        .arms
        .iter()
        .map(|arm| arm.variant.clone())
        .collect();

    if let Some(unknown) = named.iter().find(|name| !all.contains(name)) {
        let message = format!("flag {} has no variant {unknown}", experiment.flag);
        return Err(Failure::usage(message).note(format!("its variants are {}", all.join(", "))));
    }

    let controls = [
        all.first(),
        earlier
            .and_then(|experiment| experiment.arms.first())
            .map(|arm| &arm.variant),
    ];

    let was_excluded = |variant: &String| {
        let mut exclusions = earlier.iter().flat_map(|earlier| &earlier.exclusions);
        exclusions.any(|exclusion| exclusion.variant == *variant)
    };
    let is_kept = |variant: &String| {
        (named.is_empty() && !was_excluded(variant))
            || named.contains(variant)
            || controls.contains(&Some(variant))
    };
    experiment.arms.retain(|arm| is_kept(&arm.variant));
    if experiment.arms.len() < 2 {
        return Err(Failure::usage(if named.is_empty() {
            "all variants but control were excluded from that experiment; name one with --variant"
        } else {
            "--variant names only control; name a variant to compare with it"
        }));
    }

    for variant in all.iter().filter(|name| named.is_empty() && !is_kept(name)) {
        progress(&format!(
            "'{variant}' stays out, because it was excluded. To test it again, name it with --variant."
        ));
    }

    Ok(())
}

/// The experiment that `--confirm` names.
pub fn earlier<'a>(
    all: &'a [Experiment],
    key: &str,
    flag: &str,
) -> Result<&'a Experiment, Failure> {
    let found = all
        .iter()
        .find(|experiment| key_of(&experiment.name) == key && experiment.flag == flag);
    found
        .filter(|experiment| experiment.start_time.is_some())
        .ok_or_else(|| {
            Failure::usage(format!(
                "--confirm: no experiment {key} has run on flag {flag}"
            ))
            .note("see the experiments with: featureops experiment list")
        })
}
