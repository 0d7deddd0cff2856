//! `design goal`: experiments for a goal, optionally started at once.

use clap::Args;
use featureops_automation::memory::text;
use featureops_proto::v1;
use featureops_proto::v1::ask_step::Request as Operation;
use featureops_terminal::failure::Failure;
use featureops_terminal::page::Tone;
use featureops_terminal::session::{Session, WriteArgs};
use featureops_text::format;
use featureops_text::format::key_of;
use featureops_text::internal::proposal;

#[derive(Debug, Args)]
pub struct GoalArgs {
    /// What to achieve, such as "improve checkout conversion".
    #[arg(required = true)]
    goal: Vec<String>,
    /// The primary metric [default: the best match for the goal].
    #[arg(long)]
    metric: Option<String>,
    /// Minimum detectable relative improvement [default: the median past win, or 0.05].
    #[arg(long, value_parser = format::parse_lift)]
    lift: Option<f64>,
    /// The metric's current rate or mean [default: from the event history, or else the latest experiment].
    #[arg(long, value_parser = format::parse_fraction)]
    baseline: Option<f64>,
    /// Standard deviation per user, for a metric that is not a proportion.
    #[arg(long, requires = "baseline")]
    sd: Option<f64>,
    /// New users per day [default: from the event history, or else the latest experiment].
    #[arg(long, value_name = "N")]
    daily_users: Option<f64>,
    /// Proportion metrics in funnel order [default: inferred from their rates].
    #[arg(long, value_name = "METRICS", value_delimiter = ',')]
    funnel: Vec<String>,
    /// Hypotheses to propose.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=10))]
    limit: u32,
    /// Create the flag and a draft experiment for this hypothesis.
    #[arg(long, value_name = "NUMBER")]
    create: Option<usize>,
    /// Like --create, and start the experiment.
    #[arg(long, value_name = "NUMBER", conflicts_with = "create")]
    start: Option<usize>,
    /// The list that NUMBER refers to, as its last line names it [default: your latest for this goal].
    #[arg(long, value_name = "ID")]
    proposal: Option<String>,
}

pub async fn run(session: &Session, args: GoalArgs) -> Result<(), Failure> {
    let request = v1::DesignExperimentRequest {
        no_model: false,
        measure_only: false,
        parent: session.parent(),
        goal: args.goal.join(" "),
        metric: args.metric.unwrap_or_default(),
        minimum_effect: args.lift.unwrap_or_default(),
        baseline: args.baseline.unwrap_or_default(),
        daily_users: args.daily_users.unwrap_or_default(),
        standard_deviation: args.sd.unwrap_or_default(),
        funnel: args.funnel,
        limit: args.limit,
        reuse: args.start.or(args.create).is_some(),
        proposal: args.proposal.clone().unwrap_or_default(),
    };

    let design = session.read(request).await?;
    let Some(number) = args.start.or(args.create) else {
        return session.show(&design, |page| {
            page.lines(Tone::Plain, text::design(&design).lines());
            let option = text::design_option(&design);
            page.line(
                Tone::Faint,
                format!(
                    "Add --create NUMBER{option} for a draft, or --start NUMBER{option} to run one."
                ),
            );
        });
    };

    let chosen = number
        .checked_sub(1)
        .and_then(|at| design.hypotheses.get(at))
        .cloned();

    let chosen = chosen.ok_or_else(|| {
        Failure::usage(format!(
            "there is no hypothesis {number}; choose 1 to {}",
            design.hypotheses.len()
        ))
    })?;

    if chosen.source == "model" && !design.reused {
        super::confirm_unread(session, &format!("the idea \"{}\"", chosen.hypothesis))?;
    }

    let name = chosen
        .experiment
        .as_ref()
        .map(|draft| draft.name.clone())
        .unwrap_or_default();
    let reason = chosen.hypothesis.clone();
    let audience = match chosen.flag.as_ref().and_then(|flag| flag.rules.first()) {
        Some(_) => {
            "The flag's rule keeps all users outside the proposal's segment out of the test."
        }
        None => {
            "All users take part. To limit the test, give the flag a rule that serves off to everyone else."
        }
    };

    let described = proposal::operations(design.new_metric, chosen);
    let start = args.start.map(|_| {
        Operation::StartExperiment(v1::StartExperimentRequest {
            name: name.clone(),
            ..Default::default()
        })
    });

    // One change request holds all writes, so they apply together or not at all.
    let recording = session.client.recording().cloned().unwrap_or_default();
    for operation in described
        .into_iter()
        .map(|(_, operation)| operation)
        .chain(start)
    {
        recording.push(operation, false)?;
    }
    if session.client.recording().is_some() {
        return Ok(());
    }

    let change = v1::ChangeRequest {
        reason,
        operations: recording.take(),
        ..Default::default()
    };
    let change = crate::change::send(session, change, &WriteArgs::default()).await?;
    if change.state() == v1::change_request::State::Pending {
        return session.show(&change, |page| crate::change::describe(page, &change));
    }

    let experiment = session.read(v1::GetExperimentRequest { name }).await?;
    session.show(&experiment, |page| {
        let done = if args.start.is_some() {
            "Started"
        } else {
            "Created draft"
        };

        page.line(
            Tone::Good,
            format!(
                "{done} experiment {}: {}",
                key_of(&experiment.name),
                experiment.hypothesis
            ),
        );

        page.line(
            Tone::Plain,
            format!("Show the change where flag {} is true.", experiment.flag),
        );
        page.line(Tone::Plain, audience);
    })
}
