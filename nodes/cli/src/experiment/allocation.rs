//! `experiment set-allocation`: weights set by hand.

use featureops_proto::v1;
use featureops_terminal::calls::experiment as fetch;
use featureops_terminal::failure::Failure;
use featureops_terminal::page::{Page, Tone};
use featureops_terminal::session::{Session, verb};
use featureops_text::format::basis_points_of_percent;
use featureops_text::internal::automation;

use super::{ChangeArgs, phases, show_written};

pub async fn run(
    session: &Session,
    key: &str,
    shares: &[String],
    new_users_only: bool,
    change: ChangeArgs,
) -> Result<(), Failure> {
    // The request wants weights in the order of the arms; people name the arms.
    let experiment = fetch(session, key).await?;
    let arms: Vec<&str> = experiment
        .arms
        .iter()
        .map(|arm| arm.variant.as_str())
        .collect();

    let weights = weights(&arms, shares)?;
    let request = v1::SetAllocationRequest {
        name: experiment.name.clone(),
        weights_basis_points: weights,
        new_users_only,
        etag: change.etag.unwrap_or_default(),
        ..Default::default()
    };

    let set = session.writer(&change.write)?.change(request).await?;
    show_written(
        session,
        &set,
        verb(change.write.dry_run, "allocated", "would allocate"),
    )?;

    session.say(|page| {
        exclusions(page, &set);
        warn_of_returns(page, &set);
        if phases::has_begun(&experiment, &set) {
            let starts = verb(change.write.dry_run, "starts", "would start");
            page.line(Tone::Plain, format!("The new split {starts} a new phase."));
            if !set.no_sticky && set.policy() != v1::experiment::Policy::Ramp {
                let hint =
                    "With --new-users-only, enrolled users keep their variant and the phase continues.";
                page.line(Tone::Faint, hint);
            }
        } else if new_users_only {
            page.line(
                Tone::Plain,
                "Enrolled users keep their variant, except in in-process clients. The phase continues.",
            );
        } else if phases::has_phases(&set) {
            page.line(
                Tone::Plain,
                "The phase and its results continue. To start over, use a new experiment.",
            );
        }
    })
}

/// Lists the excluded variants, and how to bring one back.
pub fn exclusions(page: &mut Page, experiment: &v1::Experiment) {
    for exclusion in &experiment.exclusions {
        page.line(Tone::Plain, automation::exclusion(exclusion));
    }
    if !experiment.exclusions.is_empty() && experiment.state() != v1::experiment::State::Stopped {
        let hint = "An excluded variant returns only if you give it a share with 'experiment set-allocation'.";
        page.line(Tone::Faint, hint);
    }
}

/// Names the variants that have 0% now, but to which the policy may give traffic again.
fn warn_of_returns(page: &mut Page, experiment: &v1::Experiment) {
    let Some(allocation) = &experiment.allocation else {
        return;
    };
    if experiment.policy() == v1::experiment::Policy::Fixed {
        return;
    }

    let may_return: Vec<String> = allocation
        .variants
        .iter()
        .zip(&allocation.weights_basis_points)
        .filter(|(variant, weight)| {
            **weight == 0
                && experiment
                    .exclusions
                    .iter()
                    .all(|exclusion| exclusion.variant != **variant)
        })
        .map(|(variant, _)| format!("'{variant}'"))
        .collect();
    if !may_return.is_empty() {
        let text = format!(
            "The policy may still give traffic to {}. A share of 0% cannot exclude control, or a search's untried values.",
            may_return.join(", ")
        );
        page.line(Tone::Warn, text);
    }
}

/// `off=7500 on=25%` in the order of the arms.
fn weights(arms: &[&str], shares: &[String]) -> Result<Vec<u32>, Failure> {
    let mut given = std::collections::BTreeMap::new();
    for text in shares {
        let wrong = || {
            Failure::usage(format!("'{text}' is not ARM=SHARE, e.g. on=2500 or on=25%"))
                .note(format!("variants: {}", arms.join(", ")))
        };

        let (arm, share) = text.rsplit_once('=').ok_or_else(wrong)?;
        let weight = match share.strip_suffix('%') {
            Some(percent) => percent
                .trim()
                .parse::<f64>()
                .ok()
                .map(basis_points_of_percent),
            None => share.parse::<u32>().ok().map(f64::from),
        };

        let weight = weight
            .filter(|weight| (0.0..=10_000.0).contains(weight))
            .ok_or_else(wrong)?;
        if weight.fract() != 0.0 {
            let message = format!(
                "'{text}': a share must be a whole number of basis points, e.g. 3333 or 33.33%"
            );
            return Err(Failure::usage(message));
        }

        if !arms.contains(&arm) {
            return Err(Failure::usage(format!(
                "'{arm}' is not in the experiment; {}",
                featureops_text::nearest::suggestion(arm, arms)
            )));
        }

        // In range and whole: checked just above.
        if given.insert(arm, weight as u32).is_some() {
            return Err(Failure::usage(format!("{arm} is given twice")));
        }
    }

    if let Some(missing) = arms.iter().find(|arm| !given.contains_key(**arm)) {
        return Err(Failure::usage(format!(
            "{missing} is missing: name every variant, with 0 for none"
        )));
    }

    let sum: u32 = given.values().sum();
    if sum == 100 {
        return Err(Failure::usage(
            "shares must sum to 100%; add % to each, because plain numbers are basis points",
        ));
    }

    if sum != 10_000 {
        return Err(Failure::usage(format!(
            "shares must sum to 100%; these sum to {}%",
            f64::from(sum) / 100.0
        )));
    }

    Ok(arms
        .iter()
        .filter_map(|arm| given.get(*arm).copied())
        .collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shares(texts: &[&str]) -> Result<Vec<u32>, Failure> {
        weights(
            &["off", "on"],
            &texts
                .iter()
                .map(|text| (*text).to_owned())
                .collect::<Vec<_>>(),
        )
    }

    #[test]
    fn shares_are_put_in_the_order_of_the_arms() {
        assert_eq!(shares(&["on=25%", "off=7500"]).unwrap(), [7_500, 2_500]);
        assert_eq!(
            shares(&["on=12.34%", "off=87.66%"]).unwrap(),
            [8_766, 1_234]
        );

        for (texts, part) in [
            (vec!["on=25%"], "off is missing"),
            (vec!["on=1", "off=2"], "sum to 0.03%"),
            (vec!["on=40", "off=60"], "add %"),
            (vec!["no=1", "off=2"], "did you mean 'on'?"),
            (vec!["on=x", "off=2"], "ARM=SHARE"),
            (vec!["on=1", "on=2"], "twice"),
            (vec!["on=-1%", "off=2"], "ARM=SHARE"),
            (vec!["on=33.333%", "off=66.667%"], "33.33%"),
        ] {
            let failure = shares(&texts).unwrap_err();
            assert!(
                failure.render().contains(part),
                "{texts:?}: {}",
                failure.render()
            );
        }
    }
}
