//! `design`: how many units an experiment takes, how much power it has, how long it runs. Only `goal` and `sample-size --metric` ask a server.

mod daily;
mod duration;
mod source;

use std::time::Duration;

use clap::{Args, Subcommand};
use featureops_decision::analysis::distribution::normal_quantile;
use featureops_decision::analysis::power::{
    Formula, Goal, assurance, power_at, power_for_means, units_for_means, units_for_proportions,
};
use featureops_decision::confidence::{ratio, two_sided_radius};
use featureops_decision::draft::{Draft, hypothesis, lacks, units_to_plan_for_power};
use featureops_terminal::failure::Failure;
use featureops_terminal::page::{Cell, Page, Tone};
use featureops_terminal::session::{Session, progress};
use featureops_terminal::settings::Output;
use featureops_text::format::{count_text, parse_fraction, parse_lift, part_text};
use featureops_text::span::parse_span;
use featureops_tools::analyze::print_value;
use serde_json::json;

use self::daily::Day;
use self::duration::Forecast;
use self::source::{Source, SourceArgs};
use super::memory;

#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:
  featureops design goal 'improve checkout conversion'
  featureops design sample-size --baseline .05 --lift .1 --daily 4000
  featureops design sample-size --metric purchase --lift 10% --for 'country = \"DE\"' --share 20%
  featureops design sample-size --file orders.csv --value total --visitors 250000 --lift 5%
  featureops design sample-size --mean 20 --sd 45 --lift .03 --covariate-correlation .6
  featureops design power --baseline .05 --lift .1 --units 40000
  featureops design duration --units 62000 --daily 4100,3900,4400,4000
  featureops design hypothesis 'a shorter form raises signups by 3%' --metric signups")]
pub enum DesignCommand {
    /// Propose experiments for a goal, from the server's segments, funnels and past results.
    Goal(Box<memory::design::GoalArgs>),
    /// Calculate the users and the days needed to detect an effect, from given figures, live traffic or a file.
    SampleSize(Box<SizeArgs>),
    /// Calculate the power of a given sample size.
    Power(PowerArgs),
    /// Estimate the days needed to reach a sample size, and to get a result from it.
    Duration(DurationArgs),
    /// Check that a hypothesis names a metric, a direction and an effect size. `experiment check` reviews a whole draft.
    Hypothesis {
        /// The hypothesis, in English.
        text: String,
        /// The primary metric.
        #[arg(long, value_name = "METRIC")]
        metric: String,
    },
}

#[derive(Debug, Args)]
pub struct EffectArgs {
    /// Baseline conversion rate, such as 0.05 or 5%.
    #[arg(long, value_name = "SHARE", conflicts_with_all = ["mean", "sd"])]
    #[arg(value_parser = parse_fraction)]
    baseline: Option<f64>,
    /// Baseline mean.
    #[arg(long, value_name = "MEAN", requires = "sd", allow_hyphen_values = true)]
    mean: Option<f64>,
    /// Standard deviation per user.
    #[arg(long, value_name = "SD", requires = "mean")]
    sd: Option<f64>,
    /// Minimum detectable effect, as a relative lift: 0.05 or 5%.
    #[arg(long, value_name = "LIFT", allow_hyphen_values = true, value_parser = parse_lift)]
    lift: f64,
    /// Two-sided significance level.
    #[arg(long, default_value_t = 0.05)]
    alpha: f64,
    /// Users in the new variant for each user in control.
    #[arg(long, default_value_t = 1.0)]
    ratio: f64,
    /// Number of comparisons for the Bonferroni correction: (variants - 1) x metrics.
    #[arg(long, default_value_t = 1)]
    comparisons: u32,
    /// Correlation between the metric and a pre-experiment covariate (CUPED).
    #[arg(long, value_name = "R", default_value_t = 0.0)]
    covariate_correlation: f64,
}

#[derive(Debug, Args)]
pub struct SizeArgs {
    #[command(flatten)]
    effect: EffectArgs,
    /// Probability of detecting the effect.
    #[arg(long, default_value_t = 0.8, value_parser = parse_fraction)]
    power: f64,
    #[command(flatten)]
    source: SourceArgs,
}

#[derive(Debug, Args)]
pub struct PowerArgs {
    #[command(flatten)]
    effect: EffectArgs,
    /// Sample size of the control variant.
    #[arg(long, value_name = "USERS")]
    units: u64,
    /// Normal prior on the relative lift; assurance is the power averaged over it.
    #[arg(long, value_name = "MEAN,SD", allow_hyphen_values = true)]
    prior: Option<String>,
}

#[derive(Debug, Args)]
pub struct DurationArgs {
    /// Total sample size needed.
    #[arg(long, value_name = "USERS")]
    units: u64,
    /// New users on each recent day, oldest first.
    #[arg(long, value_name = "N,N…", value_delimiter = ',', required = true, value_parser = Day::parse)]
    daily: Vec<Day>,
    /// Significance level; 0.1 gives a 90% confidence interval.
    #[arg(long, default_value_t = 0.1)]
    alpha: f64,
    /// The primary metric's attribution window, which the last users need before they count for a recommendation.
    #[arg(long, value_name = "SPAN", default_value = "7d", value_parser = parse_span)]
    window: Duration,
}

impl EffectArgs {
    fn goal(&self, power: f64) -> Result<Goal, Failure> {
        if self.comparisons == 0 {
            return Err(Failure::usage("--comparisons is 0; it must be at least 1"));
        }
        if !(-0.999_999..=0.999_999).contains(&self.covariate_correlation) {
            return Err(Failure::usage(
                "--covariate-correlation must be above -1 and below 1",
            ));
        }
        if !(self.lift.is_finite() && self.lift != 0.0) {
            return Err(Failure::usage(
                "--lift must not be 0; give the smallest effect worth detecting",
            ));
        }
        Ok(Goal {
            alpha: self.alpha / f64::from(self.comparisons),
            power,
            ratio: self.ratio,
        })
    }

    /// What a covariate leaves of the variance.
    fn left(&self) -> f64 {
        1.0 - self.covariate_correlation * self.covariate_correlation
    }

    /// Lift in standard deviations.
    fn standardised(&self, mean: f64, sd: f64) -> Result<f64, Failure> {
        if !(sd > 0.0 && sd.is_finite() && mean.is_finite() && mean != 0.0) {
            return Err(Failure::usage("--sd must be positive and --mean not 0"));
        }
        Ok(mean * self.lift / (sd * self.left().sqrt()))
    }

    /// Standard error of the absolute difference with `units` of control, and the difference.
    fn error(&self, units: f64) -> (f64, f64) {
        let (spread, size) = match (self.baseline, self.mean, self.sd) {
            (Some(p), ..) => {
                let q = p * (1.0 + self.lift);
                (p * (1.0 - p) + q * (1.0 - q) / self.ratio, p * self.lift)
            }
            (_, Some(mean), Some(sd)) => (sd * sd * (1.0 + 1.0 / self.ratio), mean * self.lift),
            _ => (0.0, 0.0),
        };
        ((spread * self.left() / units).sqrt(), size)
    }

    /// The users in both variants that an experiment on a node plans for. `ask` and the console give the same number.
    fn users_to_plan(&self, goal: Goal) -> Option<u64> {
        let (mean, variance) = match self.baseline {
            Some(rate) => (rate, rate * (1.0 - rate)),
            None => (self.mean?, self.sd?.powi(2)),
        };
        let control_share = 1.0 / (1.0 + goal.ratio);
        let draft = Draft {
            shares: &[control_share, 1.0 - control_share],
            lift: self.lift,
            alpha: goal.alpha,
            history: Some((mean, variance * self.left())),
            ..Draft::default()
        };

        units_to_plan_for_power(draft, goal.power)
    }

    /// Power of a confidence sequence at its tightest: at the last look.
    fn sequential_power(&self, goal: Goal, units: f64) -> f64 {
        let (error, size) = self.error(units);
        let both = units * (1.0 + self.ratio);
        power_at(
            size,
            error,
            error * two_sided_radius(ratio(both, both, goal.alpha), goal.alpha),
        )
    }
}

/// The formula of a size, and the size.
type Sizes = Vec<(&'static str, f64)>;

fn sizes(effect: &EffectArgs, goal: Goal) -> Result<Sizes, Failure> {
    let fault =
        |error: featureops_decision::analysis::power::GoalError| Failure::usage(error.to_string());
    match (effect.baseline, effect.mean, effect.sd) {
        (Some(baseline), ..) => [
            ("n1_pooled", Formula::Pooled),
            ("n1_unpooled", Formula::Unpooled),
            ("n1_cohen_h", Formula::CohenH),
        ]
        .into_iter()
        .map(|(name, formula)| {
            let units =
                units_for_proportions(baseline, baseline * (1.0 + effect.lift), goal, formula);
            units
                .map(|units| (name, units * effect.left()))
                .map_err(fault)
        })
        .collect(),
        (_, Some(mean), Some(sd)) => Ok(vec![(
            "n1",
            units_for_means(effect.standardised(mean, sd)?, goal).map_err(fault)?,
        )]),
        _ => Err(Failure::usage(
            "give --baseline for a proportion, or --mean and --sd; 'design sample-size' can also measure them, with --metric or --file",
        )),
    }
}

async fn plan(
    output: Option<Output>,
    session: &dyn Fn() -> Result<Session, Failure>,
    mut args: SizeArgs,
) -> Result<(), Failure> {
    let goal = args.effect.goal(args.power)?;
    let source = args.source.read(session).await?;
    match &source.baseline {
        Some(measured) if measured.is_rate => args.effect.baseline = Some(measured.mean),
        Some(measured) => {
            args.effect.mean = Some(measured.mean);
            args.effect.sd = Some(measured.variance.sqrt());
        }
        None => {}
    }
    sample_size(output, &args, goal, &source)
}

/// The days that the users take, and what the plan rests on.
fn describe_plan(page: &mut Page, args: &SizeArgs, source: &Source, forecast: Option<&Forecast>) {
    match forecast {
        Some(forecast) => forecast.describe(page),
        None if source.daily.iter().all(|users| *users == 0.0) => page.line(
            Tone::Plain,
            "For its duration, add the new users of a day with --daily.",
        ),
        None => {}
    }
    if forecast.is_some() && args.effect.comparisons > 1 {
        page.line(
            Tone::Plain,
            "These are the users and days of control and one variant. Each further variant adds its users.",
        );
    }
    if let Some(baseline) = &source.baseline {
        page.line(Tone::Plain, baseline.sentence());
    }
    page.lines(Tone::Plain, &source.notes);
    page.blank();
}

fn sample_size(
    output: Option<Output>,
    args: &SizeArgs,
    goal: Goal,
    source: &Source,
) -> Result<(), Failure> {
    let sizes = sizes(&args.effect, goal)?;
    let first = sizes.first().map_or(0.0, |(_, units)| *units);

    // The sequence's own size: the smallest whose last look has the power.
    let mut low = 0.0;
    let mut high = first.max(2.0);
    while args.effect.sequential_power(goal, high) < args.power && high < 1e15 {
        low = high;
        high *= 2.0;
    }

    for _ in 0..100 {
        let middle = f64::midpoint(low, high);
        if args.effect.sequential_power(goal, middle) < args.power {
            low = middle;
        } else {
            high = middle;
        }
    }

    let users = args.effect.users_to_plan(goal);
    let forecast = match users {
        Some(users) => Forecast::of_new_test(source, users)?,
        None => None,
    };

    let mut value = json!({ "alpha": goal.alpha, "power": args.power, "ratio": goal.ratio, "n1_sequential": high, "users": users });
    if let Some(object) = value.as_object_mut() {
        if let Some(forecast) = &forecast {
            object.insert("duration".to_owned(), forecast.json());
        }
        if let Some(baseline) = &source.baseline {
            let measured = json!({ "mean": baseline.mean, "sd": baseline.variance.sqrt(), "notes": source.notes });
            object.insert("measured".to_owned(), measured);
        }
        object.extend(
            sizes
                .iter()
                .map(|(name, units)| ((*name).to_owned(), json!(units))),
        );
    }

    let row = |name: &str, what: &str, units: f64| {
        let all = units.ceil() + (units * goal.ratio).ceil();
        vec![
            Cell::new(what),
            Cell::new(name),
            Cell::number(count_text(units.ceil() as u64)),
            Cell::number(count_text(all as u64)),
        ]
    };

    print_value(output, &value, |page| {
        let what = |name: &str| match name {
            "n1_pooled" => "fixed horizon, pooled variance",
            "n1_unpooled" => "fixed horizon, unpooled variance",
            "n1_cohen_h" => "fixed horizon, arcsine",
            _ => "fixed horizon, t-test",
        };

        let rows: Vec<_> = sizes
            .iter()
            .map(|(name, units)| row(name, what(name), *units))
            .collect();

        let answer = match users {
            Some(users) => format!(
                "An experiment in featureops needs {} users in all.",
                count_text(users)
            ),
            None => "No experiment of a realistic size detects this lift.".to_owned(),
        };
        page.line(Tone::Strong, answer);
        describe_plan(page, args, source, forecast.as_ref());
        page.line(Tone::Plain, "You may read its sequential test at any time. A test that is read only once, at its end, needs fewer:");
        page.blank();
        page.table(
            &["TEST", "NAME", "CONTROL UNITS", "TOTAL UNITS"],
            rows,
            "none",
        );
    })
}

fn power(output: Option<Output>, args: &PowerArgs) -> Result<(), Failure> {
    let goal = args.effect.goal(0.8)?;
    let inside = goal.alpha > 0.0 && goal.alpha < 1.0 && goal.ratio > 0.0;
    if !inside || args.units < 2 {
        return Err(Failure::usage(
            "--alpha must be between 0 and 1, --ratio be positive, --units at least 2",
        ));
    }

    // Also checks the proportions.
    sizes(&args.effect, goal)?;
    let units = args.units as f64;
    let (error, size) = args.effect.error(units);
    let fixed = match (args.effect.mean, args.effect.sd) {
        (Some(mean), Some(sd)) => power_for_means(args.effect.standardised(mean, sd)?, units, goal),
        _ => power_at(size, error, normal_quantile(1.0 - goal.alpha / 2.0) * error),
    };

    let sequential = args.effect.sequential_power(goal, units);
    let base = args.effect.baseline.or(args.effect.mean).unwrap_or(1.0);
    let assured = match &args.prior {
        None => None,
        Some(text) => {
            let wrong =
                || Failure::usage(format!("--prior '{text}' must be MEAN,SD, e.g. 0.02,0.05"));
            let (mean, sd) = text.split_once(',').ok_or_else(wrong)?;
            let mean: f64 = mean.trim().parse().map_err(|_| wrong())?;
            let sd: f64 = sd
                .trim()
                .parse()
                .ok()
                .filter(|sd| *sd >= 0.0)
                .ok_or_else(wrong)?;

            // Success is a significant result in the direction of --lift.
            Some(assurance(
                mean * args.effect.lift.signum(),
                sd,
                error / base.abs(),
                goal.alpha,
            ))
        }
    };

    let value = json!({ "alpha": goal.alpha, "units": args.units, "power": fixed, "power_sequential": sequential, "assurance": assured });
    print_value(output, &value, |page| {
        let mut rows = vec![
            vec![Cell::new("fixed horizon"), Cell::number(part_text(fixed))],
            vec![
                Cell::new("sequential, at the final look"),
                Cell::number(part_text(sequential)),
            ],
        ];

        if let Some(assured) = assured {
            rows.push(vec![
                Cell::new("assurance (power averaged over the prior)"),
                Cell::number(part_text(assured)),
            ]);
        }

        page.table(&["TEST", "POWER"], rows, "none");
    })
}

fn days(output: Option<Output>, args: &DurationArgs) -> Result<(), Failure> {
    let users = daily::users(&args.daily)?;
    if daily::has_thousands_separator(&args.daily) {
        progress(&format!("warning: {}", daily::SEPARATOR_ADVICE));
    }
    if !(args.alpha > 0.0 && args.alpha < 1.0) {
        return Err(Failure::usage(format!(
            "--alpha is {}; it must be between 0 and 1",
            args.alpha
        )));
    }

    let forecast = Forecast::after(&users, args.units, args.alpha, Some(args.window))?;
    print_value(output, &forecast.json(), |page| forecast.describe(page))
}

pub async fn run(
    output: Option<Output>,
    session: &dyn Fn() -> Result<Session, Failure>,
    command: DesignCommand,
) -> Result<(), Failure> {
    match command {
        DesignCommand::Goal(args) => memory::design::run(&session()?, *args).await,
        DesignCommand::SampleSize(args) => Box::pin(plan(output, session, *args)).await,
        DesignCommand::Power(args) => power(output, &args),
        DesignCommand::Duration(args) => days(output, &args),
        DesignCommand::Hypothesis { text, metric } => {
            let point = hypothesis(&text, &metric);
            let value = json!({ "falsifiable": !point.open, "lacks": lacks(&text, &metric), "text": point.text });
            print_value(output, &value, |page| {
                page.line(
                    if point.open { Tone::Warn } else { Tone::Good },
                    &point.text,
                );
            })
        }
    }
}
