//! `campaign create`.

use clap::Args;
use featureops_proto::v1;
use featureops_terminal::failure::Failure;
use featureops_terminal::render::parse_share;
use featureops_terminal::session::Session;

use super::{Target, name};
use crate::autonomy::Level;
use crate::constraints::{Constraints, parse_value};
use crate::telemetry::parse_seconds;

#[derive(Debug, Args)]
pub struct CreateArgs {
    #[command(flatten)]
    pub target: Target,
    /// The flag to optimize [default: the campaign's key].
    #[arg(long, value_name = "KEY")]
    flag: Option<String>,
    /// The metric to improve.
    #[arg(long, value_name = "METRIC")]
    primary_metric: String,
    /// A metric that must not get worse, as in `experiment create`. Repeatable.
    #[arg(long, value_name = "METRIC")]
    guardrail: Vec<String>,
    /// A variant to test before generated ones: an existing one, or a new one with a JSON or text value. Repeatable.
    #[arg(long, value_name = "NAME[=VALUE]")]
    idea: Vec<String>,
    /// Test only the ideas.
    #[arg(long, requires = "idea")]
    no_generation: bool,
    /// Refuse a campaign that has nothing to test. Otherwise it starts with a warning, and pauses.
    #[arg(long)]
    require_variants: bool,
    /// Give users generated texts, prices and other values without approval.
    #[arg(long)]
    no_approval: bool,
    /// With autopilot, it runs by itself. With bounded, a person approves every round and every winner.
    #[arg(
        long,
        value_enum,
        ignore_case = true,
        default_value = "autopilot",
        hide_possible_values = true
    )]
    autonomy: Level,
    /// New variants per round.
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u32).range(3..=5))]
    variants: u32,
    /// Traffic on new variants, from 1% to 20%.
    #[arg(long, value_name = "SHARE", default_value = "20%", value_parser = parse_share)]
    new_arm_cap: u32,
    /// Users who keep the original variant, up to 20%.
    #[arg(long, value_name = "SHARE", default_value = "5%", value_parser = parse_share)]
    holdout: u32,
    /// The earliest time at which a round ships its winner. Under 7d, users also count for the result after this time instead of the
    /// metric's window.
    #[arg(long, value_name = "DURATION", default_value = "7d", value_parser = parse_seconds)]
    min_duration: u32,
    /// Stop after this many rounds [default: never].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    max_rounds: Option<u32>,
    /// What the flag's value is, such as "checkout button" [default: from the flag's key].
    #[arg(long, value_name = "TEXT")]
    element: Option<String>,
    #[command(flatten)]
    constraints: Constraints,
}

pub fn idea(text: &str) -> v1::CampaignVariant {
    let (variant, value) = text
        .split_once('=')
        .map_or((text, None), |(name, value)| (name, Some(value)));
    v1::CampaignVariant {
        variant: variant.to_owned(),
        value: value.map(parse_value),
        ..Default::default()
    }
}

pub async fn run(session: &Session, args: &CreateArgs) -> Result<v1::Campaign, Failure> {
    let Target { key, write } = &args.target;
    if args.new_arm_cap == 0 {
        return Err(Failure::usage("--new-arm-cap must be from 1% to 20%"));
    }
    let campaign = v1::Campaign {
        name: name(session, key),
        flag: args.flag.as_ref().unwrap_or(key).clone(),
        primary_metric: args.primary_metric.clone(),
        guardrails: args
            .guardrail
            .iter()
            .map(|text| crate::experiment::guardrail(text))
            .collect::<Result<_, _>>()?,
        brief: Some(v1::VariationBrief {
            element: args.element.clone().unwrap_or_default(),
            ..args.constraints.brief()
        }),
        ideas: args.idea.iter().map(|text| idea(text)).collect(),
        no_generation: args.no_generation,
        no_approval: args.no_approval,
        autonomy: args.autonomy.message().into(),
        variants_per_round: args.variants,
        new_arm_cap_basis_points: args.new_arm_cap,
        holdout_basis_points: Some(args.holdout),
        min_duration_seconds: args.min_duration.into(),
        max_rounds: args.max_rounds.unwrap_or(0),
        ..Default::default()
    };

    let request = v1::CreateCampaignRequest {
        campaign: Some(campaign),
        require_variants: args.require_variants,
        ..Default::default()
    };

    let created = session.writer(write)?.change(request).await?;
    crate::metric::state_goal(session, &args.primary_metric).await;
    Ok(created)
}
