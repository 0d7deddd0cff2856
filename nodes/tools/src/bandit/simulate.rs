//! `bandit simulate`.

use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum as _, value_parser};
use featureops_bandits::Summary;
use featureops_bandits::simulate::{Drift, Run, Scenario};
use featureops_plot::charts::{self, Panel};
use featureops_proto::v1;
use featureops_terminal::failure::Failure;
use featureops_terminal::page::{Cell, Tone};
use featureops_terminal::render;
use featureops_terminal::session::progress;
use featureops_terminal::settings::Output;
use featureops_text::format::{count_text, share_text};
use serde_json::json;

use super::policy::Policy;
use super::{for_seeds, progress_bar, write_plot};
use crate::analyze::print_value;

#[derive(Debug, Args)]
#[command(after_help = "Example:
  featureops bandit simulate --arms .04,.05,.06 --horizon 20000 --seeds 100 --control-floor 5%")]
pub struct SimulateArgs {
    /// Each variant's conversion rate; the first is control.
    #[arg(
        long,
        value_name = "RATE,RATE…",
        value_delimiter = ',',
        required = true
    )]
    arms: Vec<f64>,
    /// Users per run.
    #[arg(long, value_name = "N", default_value_t = 20_000, value_parser = value_parser!(u64).range(1..=100_000_000))]
    horizon: u64,
    /// Number of runs.
    #[arg(long, value_name = "S", default_value_t = 100, value_parser = value_parser!(u64).range(1..=100_000))]
    seeds: u64,
    /// Seed of the first run.
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// thompson, top-two, ucb1, kl-ucb, epsilon-greedy or fixed.
    #[arg(
        long,
        value_enum,
        default_value = "thompson",
        hide_possible_values = true
    )]
    policy: Policy,
    /// Minimum traffic to control, such as 5%. A live experiment keeps 5% by default.
    #[arg(long, value_name = "SHARE", default_value = "0%", value_parser = render::parse_share)]
    control_floor: u32,
    /// The most traffic for all other variants together.
    #[arg(long, value_name = "SHARE", default_value = "100%", value_parser = render::parse_share)]
    new_arm_cap: u32,
    /// Share of users who are assigned at random [default: 10% for epsilon-greedy, otherwise 1%].
    #[arg(long, value_name = "SHARE", value_parser = parse_exploration)]
    exploration: Option<u32>,
    /// Users between two decisions [default: 100, or 1% of a horizon below 10,000].
    #[arg(long, value_name = "B", value_parser = value_parser!(u64).range(1..))]
    batch: Option<u64>,
    /// swap@N: the best and worst variant trade rates after N users. sine: each variant's distance from the mean follows one
    /// period of a sine; of equal variants, the first and last swing by 30%.
    #[arg(long, value_name = "swap@N|sine", value_parser = parse_drift)]
    drift: Option<Drift>,
    /// End a run when a variant has this probability of being best, such as 0.99.
    #[arg(long, value_name = "P")]
    stop_at: Option<f64>,
    /// Write regret.svg to this folder.
    #[arg(long, value_name = "DIR")]
    plot: Option<PathBuf>,
}

fn parse_drift(text: &str) -> Result<Drift, &'static str> {
    let swap = || text.strip_prefix("swap@")?.parse().ok().map(Drift::Swap);
    (text == "sine")
        .then_some(Drift::Sine)
        .or_else(swap)
        .ok_or("expected sine, or swap@N such as swap@20000")
}

fn scenario(args: &SimulateArgs) -> Result<Scenario, Failure> {
    if !(2..=32).contains(&args.arms.len())
        || args.arms.iter().any(|rate| !(0.0..=1.0).contains(rate))
    {
        return Err(Failure::usage(
            "--arms needs 2 to 32 rates between 0 and 1, such as .04,.05",
        ));
    }

    if matches!(
        args.policy,
        Policy::Ramp | Policy::Linucb | Policy::Tree | Policy::Gp
    ) {
        return Err(Failure::usage(
            "--policy must be thompson, top-two, ucb1, kl-ucb, epsilon-greedy or fixed",
        )
        .note("for linucb and tree, use: featureops bandit contextual"));
    }

    if matches!(args.drift, Some(Drift::Swap(after)) if after >= args.horizon) {
        return Err(Failure::usage(format!(
            "--drift swap@N needs N below the horizon of {}",
            args.horizon
        )));
    }

    if args
        .stop_at
        .is_some_and(|probability| !(0.5..1.0).contains(&probability))
    {
        return Err(Failure::usage("--stop-at must be at least 0.5 and below 1"));
    }

    Ok(Scenario {
        rates: args.arms.clone(),
        horizon: args.horizon,
        batch: args.batch.unwrap_or((args.horizon / 100).clamp(1, 100)),
        drift: args.drift.unwrap_or_default(),
        settings: args.policy.algorithm().map(|algorithm| v1::BanditSettings {
            algorithm: algorithm.into(),
            exploration_basis_points: args.exploration.unwrap_or(0),
            ..Default::default()
        }),
        control_floor: args.control_floor,
        new_arm_cap: args.new_arm_cap,
        stop_at: args.stop_at,
    })
}

fn parse_exploration(text: &str) -> Result<u32, String> {
    match render::parse_share(text)? {
        share @ 100..10_000 => Ok(share),
        _ => Err("must be at least 1% and below 100%".to_owned()),
    }
}

pub fn run(output: Option<Output>, args: &SimulateArgs) -> Result<(), Failure> {
    let scenario = scenario(args)?;
    if args.exploration.is_some() && scenario.settings.is_none() {
        progress(
            "warning: --exploration has no effect, because --policy fixed assigns every user at random",
        );
    }

    let bar = progress_bar(args.seeds);
    let runs = for_seeds(args.seed, args.seeds, &|seed| {
        scenario.run(seed).inspect(|_| bar.inc(1))
    })?;
    drop(bar);
    let policy = args
        .policy
        .to_possible_value()
        .map(|value| value.get_name().to_owned())
        .unwrap_or_default();

    if let Some(folder) = &args.plot {
        plot(folder, &policy, &runs)?;
    }
    let over = |of: &dyn Fn(&Run) -> f64| runs.iter().map(of).collect::<Summary>();
    let regret = over(&|run| run.regret);
    let correct = over(&|run| f64::from(run.correct)).mean;
    let users: Vec<f64> = (0..args.arms.len())
        .map(|arm| over(&|run| run.users.get(arm).map_or(0.0, |users| *users as f64)).mean)
        .collect();
    let value = json!({
        "policy": policy, "arms": args.arms, "horizon": args.horizon, "seeds": args.seeds, "batch": scenario.batch,
        "control_floor": args.control_floor, "new_arm_cap": args.new_arm_cap,
        "regret": { "mean": regret.mean, "sem": regret.sem, "p95": regret.p95 },
        "mean_users": users, "best_arm_found": correct,
    });

    print_value(output, &value, |page| {
        page.line(
            Tone::Good,
            format!(
                "{policy} loses {:.1} conversions against always serving the best variant",
                regret.mean
            ),
        );

        page.facts([
            ("standard error", format!("{:.1}", regret.sem)),
            ("95th percentile", format!("{:.1}", regret.p95)),
            (
                "best variant found",
                format!("in {:.0}% of {} runs", 100.0 * correct, args.seeds),
            ),
            ("control floor", share_text(args.control_floor)),
        ]);

        let row = |(rate, users): (&f64, &f64)| {
            vec![
                Cell::number(rate.to_string()),
                Cell::number(count_text(users.round() as u64)),
            ]
        };

        page.blank();
        page.table(
            &["RATE", "MEAN USERS"],
            args.arms.iter().zip(&users).map(row).collect(),
            "",
        );
    })
}

fn plot(folder: &Path, policy: &str, runs: &[Run]) -> Result<(), Failure> {
    let longest = runs
        .iter()
        .map(|run| run.curve.as_slice())
        .max_by_key(|curve| curve.len())
        .unwrap_or_default();

    let labels: Vec<String> = longest
        .iter()
        .map(|(users, _)| format!("{} users", count_text(*users)))
        .collect();

    let at = |point: usize| {
        runs.iter()
            .map(|run| {
                run.curve
                    .get(point)
                    .map_or(run.regret, |curve_point| curve_point.1)
            })
            .collect::<Summary>()
    };

    let (means, tails): (Vec<f64>, Vec<f64>) = (0..labels.len())
        .map(at)
        .map(|summary| (summary.mean, summary.p95))
        .unzip();

    let panel = Panel {
        name: "mean",
        values: &means,
        reference: Some(("95th percentile", &tails)),
    };

    let labels: Vec<&str> = labels.iter().map(String::as_str).collect();
    write_plot(
        folder,
        "regret.svg",
        &charts::lines(
            &format!("Cumulative regret of {policy}"),
            &labels,
            &[panel],
            &[],
        ),
    )
}
