//! The policy options of `experiment create|edit`, and the policy's part of `experiment status`.

use clap::{Args, ValueEnum};
use featureops_decision::policies::search;
use featureops_proto::v1::bandit_settings::Algorithm;
use featureops_proto::v1::{self};
use featureops_terminal::failure::Failure;
use featureops_terminal::page::{Cell, Page, Tone};
use featureops_terminal::render::parse_share;
use featureops_text::format::{count_text, number_text, word_of};
use featureops_tools::bandit;
use featureops_tools::bandit::policy::Policy;

use super::definition::{given, set};

#[derive(Debug, Args)]
#[group(multiple = true, conflicts_with = "file")]
pub struct BanditArgs {
    /// New users who are assigned at random, such as 10%: epsilon, or the holdback of linucb and tree [default: 10%
    /// for those].
    #[arg(long, value_name = "SHARE", value_parser = parse_share)]
    exploration: Option<u32>,
    /// Start from the lifts of similar past experiments.
    #[arg(long)]
    warm_start: bool,
    /// A new variant's expected relative improvement and its standard deviation, as new=0.05:0.1. Repeatable.
    #[arg(long, value_name = "VARIANT=LIFT:SD", value_parser = parse_prior)]
    prior: Vec<v1::BanditPrior>,
    /// For linucb and tree: a context attribute to learn from. Repeatable, at most 64.
    #[arg(long, value_name = "ATTRIBUTE", value_delimiter = ',')]
    attribute: Vec<String>,
    /// For gp: a field of an object flag, or any label for a number flag, with its bounds. Repeatable, at most 6.
    #[arg(long, value_name = "NAME=MIN..MAX[:int]", value_parser = parse_parameter)]
    parameter: Vec<v1::BanditParameter>,
    /// For gp: how many values to try [default: 12 per parameter, at most 31].
    #[arg(long, value_name = "N")]
    trials: Option<u32>,
    /// For gp: users per value [default: 1000].
    #[arg(long, value_name = "N")]
    users_per_trial: Option<u32>,
}

fn parse_prior(text: &str) -> Result<v1::BanditPrior, &'static str> {
    let parsed = text.rsplit_once('=').and_then(|(variant, numbers)| {
        let (lift, sd) = numbers.split_once(':')?;
        Some(v1::BanditPrior {
            variant: variant.to_owned(),
            lift: lift.parse().ok()?,
            standard_deviation: sd.parse().ok()?,
        })
    });
    parsed.ok_or("expected VARIANT=LIFT:SD, such as new=0.05:0.1")
}

fn parse_parameter(text: &str) -> Result<v1::BanditParameter, &'static str> {
    let (text, integer) = text
        .strip_suffix(":int")
        .map_or((text, false), |rest| (rest, true));
    let parsed = text.rsplit_once('=').and_then(|(name, bounds)| {
        let (min, max) = bounds.split_once("..")?;
        Some(v1::BanditParameter {
            name: name.to_owned(),
            min: min.parse().ok()?,
            max: max.parse().ok()?,
            integer,
            initial: 0.0,
        })
    });
    parsed.ok_or("expected NAME=MIN..MAX, such as discount=0..0.3 or retries=0..8:int")
}

impl BanditArgs {
    /// `settings` with the given options. `None` if everything is at its default.
    pub fn applied_to(
        &self,
        mut settings: v1::BanditSettings,
    ) -> Result<Option<v1::BanditSettings>, Failure> {
        if self.exploration == Some(0) {
            return Err(Failure::usage(
                "--exploration must be at least 1%: comparisons need some users assigned at random",
            ));
        }
        set(&mut settings.exploration_basis_points, self.exploration);
        set(&mut settings.priors, given(&self.prior));
        set(&mut settings.attributes, given(&self.attribute));
        set(&mut settings.parameters, given(&self.parameter));
        set(&mut settings.trials, self.trials);
        set(&mut settings.users_per_trial, self.users_per_trial);
        settings.warm_start |= self.warm_start;
        Ok((settings != v1::BanditSettings::default()).then_some(settings))
    }
}

pub fn is_search(experiment: &v1::Experiment) -> bool {
    experiment
        .bandit
        .as_ref()
        .is_some_and(v1::BanditSettings::is_search)
}

/// How many of the leading arms have a value. A search's later trials have none yet.
pub fn arms_in_use(status: &v1::ExperimentStatus) -> usize {
    let search = status
        .bandit
        .as_ref()
        .filter(|_| status.experiment.as_ref().is_some_and(is_search));
    search.map_or(usize::MAX, |policy| 1 + policy.trials.len())
}

/// The policy as `--policy` names it, with its attributes, parameters or priors.
pub fn text(experiment: &v1::Experiment) -> String {
    let Some(settings) = &experiment.bandit else {
        return word_of(experiment.policy().as_str_name(), "POLICY_");
    };
    let policy = Policy::value_variants()
        .iter()
        .find(|policy| policy.algorithm() == Some(settings.algorithm()));
    let name = policy
        .and_then(Policy::to_possible_value)
        .map(|value| value.get_name().to_owned())
        .unwrap_or_else(|| word_of(settings.algorithm().as_str_name(), ""));

    let mut details = settings.attributes.clone();
    details.extend(
        settings
            .parameters
            .iter()
            .map(|parameter| format!("{}={}..{}", parameter.name, parameter.min, parameter.max)),
    );

    details.extend(settings.priors.iter().map(|prior| {
        format!(
            "prior {}={:.3}:{:.3}",
            prior.variant, prior.lift, prior.standard_deviation
        )
    }));

    if details.is_empty() {
        name
    } else {
        format!("{name} ({})", details.join(", "))
    }
}

pub fn status(page: &mut Page, status: &v1::ExperimentStatus) {
    let settings = status
        .experiment
        .as_ref()
        .and_then(|experiment| experiment.bandit.as_ref());

    let (Some(settings), Some(policy)) = (settings, &status.bandit) else {
        return;
    };
    page.section(
        &format!("Policy {}", policy.policy),
        Tone::Plain,
        &policy.notes,
    );

    if !policy.rules.is_empty() {
        let audience = if settings.algorithm() == Algorithm::Linucb {
            "in-process clients"
        } else {
            "personalized users"
        };

        page.heading(&format!(
            "Rules for {audience} (version {}; the first match wins)",
            policy.state_version
        ));

        page.lines(Tone::Plain, &policy.rules);
    }

    if !policy.lifts.is_empty() {
        page.heading("Lift of personalization");
        let metric = status
            .experiment
            .as_ref()
            .map_or("", |experiment| &experiment.primary_metric);
        page.lines(
            Tone::Strong,
            featureops_text::internal::effects::personalization_texts(policy, metric),
        );

        let rows = policy.lifts.iter().map(|lift| {
            let difference = lift.difference.unwrap_or_default();
            vec![
                Cell::new(&lift.baseline),
                Cell::number(number_text(lift.baseline_mean)),
                Cell::number(number_text(difference.value)),
                Cell::new(format!(
                    "{} to {}",
                    number_text(difference.lower),
                    number_text(difference.upper)
                )),
                match lift.proven {
                    _ if status
                        .follow_up
                        .as_ref()
                        .is_some_and(|follow_up| follow_up.early) =>
                    {
                        Cell::new("early result")
                    }
                    true => Cell::new("yes").tone(Tone::Good),
                    false => Cell::new("no"),
                },
            ]
        });

        page.table(
            &[
                "AGAINST",
                "ITS MEAN",
                "DIFFERENCE",
                "95% INTERVAL",
                "PROVEN",
            ],
            rows.collect(),
            "",
        );
    }

    if !policy.estimates.is_empty() {
        page.heading("Off-policy estimates at the last fit (95% intervals)");
        bandit::estimates_table(page, &policy.estimates);
    }

    if !policy.trials.is_empty() {
        page.heading(&format!(
            "Trials ({} of {})",
            policy.trials.len(),
            settings.trials
        ));

        page.list(&policy.trials, "", |trial| {
            [
                ("VARIANT", Cell::new(&trial.variant)),
                (
                    "VALUE",
                    Cell::new(search::describe(settings, &trial.values)),
                ),
                ("USERS", Cell::number(count_text(trial.users))),
                ("ADJUSTED MEAN", Cell::number(number_text(trial.mean))),
                ("STATE", Cell::new(&trial.state)),
            ]
        });
    }
}
