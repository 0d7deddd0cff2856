//! `experiment run`: defines the metrics, creates an experiment and starts it.
//!
//! All writes go in one change request, so they apply together or not at all, and wait for approval where that is required.

mod audience;
mod flag;
mod metrics;
pub(super) mod share;
mod telemetry;

use std::time::Duration;

use clap::Args;
use featureops_analysis::run;
use featureops_proto::Collection::Experiments;
use featureops_proto::v1::ask_step::Request as Operation;
use featureops_proto::v1::experiment::State;
use featureops_proto::v1::{self, AutonomyLevel, ChangeRequest, Experiment};
use featureops_terminal::calls;
use featureops_terminal::failure::{Exit, Failure};
use featureops_terminal::page::{Cell, Page, Tone};
use featureops_terminal::recording::Recording;
use featureops_terminal::session::{Session, WriteArgs, progress, rehearsed, verb};
use featureops_text::format::{key_of, plural, share_text};
use featureops_text::internal::result::goal;
use featureops_text::internal::{automation, ratio};
use featureops_text::span::{parse_span, span_text};
use featureops_text::window::days_to_verdict;
use featureops_text::words;

use self::metrics::{Catalog, Role};
use super::{allocation_text, check, state};
use crate::{change, event, metric};

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  featureops experiment run checkout --metric purchase
  featureops experiment run checkout --metric purchase --secondary purchase:revenue --guardrail refund:lower
  featureops experiment run checkout --metric purchase --for 'country = \"DE\"' --share 20%
  featureops experiment run banner --metric 'Order Completed:revenue=total' --window 3d --autopilot

EVENT is a metric's key, or the name of an event. For an event, a metric is defined: a conversion rate, unless options
follow a colon, separated by commas:
  revenue, sum   the total of the events' values per user; revenue=PROPERTY reads a property instead
  count          events per user
  lower, higher  which way is better. A guardrail needs one, unless it is revenue [default: higher]
  limit=2%       for a guardrail, the regression that it tolerates [default: 5%]

The flag's default variant is control. Repeating the command while the experiment runs changes nothing. With -o json it
prints the experiment, or the change request for a dry run and while approval is pending.")]
pub struct RunArgs {
    /// The flag's key.
    flag: String,
    /// The event that decides the winner. If you give several, the others are secondary metrics.
    #[arg(
        long,
        required_unless_present = "confirm",
        value_name = "EVENT[:OPTIONS]"
    )]
    metric: Vec<String>,
    /// A further metric. If it gets worse, the result is mixed. Repeatable.
    #[arg(long, value_name = "EVENT[:OPTIONS]")]
    secondary: Vec<String>,
    /// A metric that stops a variant when it regresses, or telemetry as for 'guardrail set --metric'. Repeatable.
    #[arg(long, value_name = "EVENT[:OPTIONS]")]
    guardrail: Vec<String>,
    /// Leave out the environment's default guardrails.
    #[arg(long)]
    no_default_guardrails: bool,
    /// Move traffic to the leaders, drop hopeless variants, and ship the winner or end without one.
    #[arg(long)]
    autopilot: bool,
    /// Stop enrolling users after this time, and make the final analysis once all of them have had time to convert. It cannot be changed later.
    #[arg(long, value_name = "SPAN", value_parser = parse_duration)]
    duration: Option<Duration>,
    /// Only for users who meet these conditions, as 'country = "DE"'. Others keep the default, also after a ship.
    #[arg(long = "for", value_name = "CONDITIONS")]
    audience: Option<String>,
    /// Enroll only this share of those users, such as 20%, and split it evenly. Raise it later with 'experiment layer-share' [default: all, or the share of --confirm].
    #[arg(long, value_parser = share::parse)]
    share: Option<u32>,
    /// Compare only this variant with control. Repeatable [default: all variants].
    #[arg(long)]
    variant: Vec<String>,
    /// Repeat this experiment's design on new data, and stop it first if it still runs.
    #[arg(long, value_name = "EXPERIMENT", conflicts_with_all = ["metric", "secondary", "window"])]
    confirm: Option<String>,
    /// For new metrics: how long after a user's first exposure their events count. A recommendation waits for it [default: 7d].
    #[arg(long, value_name = "SPAN", value_parser = parse_window)]
    window: Option<Duration>,
    /// The earliest time at which the autopilot ships a winner. Under 7d, it also shortens the wait for a longer window [default: 7d].
    #[arg(long, value_name = "SPAN", value_parser = parse_span)]
    min_duration: Option<Duration>,
    /// Exclude this holdout's users, in addition to global holdouts. Repeatable.
    #[arg(long)]
    holdout: Vec<String>,
    /// Leave a segment's users, such as staff, out of the result. They still get the variants. Repeatable.
    #[arg(long, value_name = "SEGMENT")]
    exclude_segment: Vec<String>,
    /// A context attribute to randomize by, such as accountId [default: the targeting key].
    #[arg(long, value_name = "ATTRIBUTE")]
    randomize_by: Option<String>,
    /// The experiment's key [default: FLAG-test, numbered if that is taken].
    #[arg(long, value_name = "KEY")]
    name: Option<String>,
    /// What you expect, and why. An approver sees it as the reason.
    #[arg(long)]
    hypothesis: Option<String>,
    #[command(flatten)]
    write: WriteArgs,
}

fn parse_window(text: &str) -> Result<Duration, String> {
    parse_days_at_most(text, 30)
}

fn parse_duration(text: &str) -> Result<Duration, String> {
    parse_days_at_most(text, 366)
}

fn parse_days_at_most(text: &str, days: u64) -> Result<Duration, String> {
    let span = parse_span(text)?;
    let is_allowed = (60..=days * 86_400).contains(&span.as_secs());
    is_allowed
        .then_some(span)
        .ok_or_else(|| format!("must be 60s to {days}d"))
}

pub async fn run(session: &Session, args: &RunArgs) -> Result<(), Failure> {
    let flag = calls::flag(session, &args.flag).await?;
    flag::check(&flag)?;
    let all = super::all(session).await?.experiments;
    let earlier = args
        .confirm
        .as_deref()
        .map(|key| audience::earlier(&all, key, key_of(&flag.name)))
        .transpose()?;

    let mut catalog = choose_metrics(session, args, earlier).await?;
    let telemetry = Box::pin(telemetry::choose(session, args, earlier, &mut catalog)).await?;
    let segment = match &args.audience {
        Some(conditions) => Some(Box::pin(audience::segment(session, conditions)).await?),
        None => None,
    };

    let is_taken = |key: &str| all.iter().any(|experiment| key_of(&experiment.name) == key);
    let key = args
        .name
        .clone()
        .unwrap_or_else(|| run::free_key(&run::experiment_stem(&flag), is_taken));

    let mut experiment = definition(
        args,
        session.name(Experiments, &key)?,
        &flag,
        &catalog,
        earlier,
    );

    audience::keep_variants(&mut experiment, &args.variant, earlier)?;
    if let Some((segment, _)) = &segment {
        audience::choose(&mut experiment, segment);
    }
    let new_layer = Box::pin(share::place(session, &mut experiment, args.share, earlier)).await?;
    let new_segment = segment.and_then(|(segment, is_new)| is_new.then_some(segment));
    let replaced = earlier
        .filter(|experiment| experiment.state() != State::Stopped)
        .map(|experiment| experiment.name.clone());
    let oversight = if args.autopilot {
        crate::autonomy::oversight(session).await?
    } else {
        v1::Oversight::default()
    };
    let plan = Plan {
        args,
        flag: &flag,
        catalog,
        experiment,
        telemetry,
        new_segment,
        new_layer,
        replaced,
        oversight,
    };

    let holds_flag = |experiment: &&Experiment| {
        experiment.flag == plan.experiment.flag
            && plan.replaced.as_ref() != Some(&experiment.name)
            && matches!(
                experiment.state(),
                State::Running | State::Paused | State::Tripped
            )
    };

    if let Some(holder) = all.iter().find(holds_flag) {
        return plan.already_running(session, holder).await;
    }
    if is_taken(&key) {
        return Err(
            Failure::new(Exit::Conflict, format!("experiment {key} already exists"))
                .note("choose another --name, or leave it out"),
        );
    }

    match session.client.recording() {
        Some(recording) => plan.record(recording, args.write.dry_run)?,
        None => plan.submit(session).await?,
    }

    plan.catalog
        .warnings()
        .iter()
        .for_each(|warning| progress(&format!("warning: {warning}")));

    Ok(())
}

async fn choose_metrics(
    session: &Session,
    args: &RunArgs,
    earlier: Option<&Experiment>,
) -> Result<Catalog, Failure> {
    let mut catalog = Catalog {
        parent: session.parent(),
        metrics: metric::all(session).await?.metrics,
        events: event::received(session)
            .await
            .ok()
            .map(|listed| listed.events),
        window: args.window,
        chosen: Vec::new(),
    };

    let repeated = earlier.into_iter().flat_map(|experiment| {
        std::iter::once(&experiment.primary_metric).chain(&experiment.secondary_metrics)
    });
    for (index, text) in repeated
        .chain(&args.metric)
        .chain(&args.secondary)
        .enumerate()
    {
        catalog.choose(
            text,
            if index == 0 {
                Role::Primary
            } else {
                Role::Secondary
            },
        )?;
    }

    for guardrail in earlier.iter().flat_map(|experiment| &experiment.guardrails) {
        catalog.choose(&guardrail.metric, Role::Guardrail)?;
        catalog
            .chosen
            .last_mut()
            .into_iter()
            .for_each(|chosen_metric| {
                chosen_metric.limit_basis_points = guardrail.limit_basis_points
            });
    }

    Ok(catalog)
}

fn definition(
    args: &RunArgs,
    name: String,
    flag: &v1::Flag,
    catalog: &Catalog,
    earlier: Option<&Experiment>,
) -> Experiment {
    let earlier = earlier.cloned().unwrap_or_default();
    let seconds = |span: Duration| i64::try_from(span.as_secs()).unwrap_or(i64::MAX);
    let with = |role| {
        catalog
            .chosen
            .iter()
            .filter(move |chosen_metric| chosen_metric.role == role)
    };

    let guardrail = |chosen_metric: &metrics::Chosen| v1::Guardrail {
        metric: chosen_metric.key().to_owned(),
        limit_basis_points: chosen_metric.limit_basis_points,
        ..earlier
            .guardrails
            .iter()
            .find(|other| other.metric == chosen_metric.key())
            .cloned()
            .unwrap_or_default()
    };

    Experiment {
        primary_metric: with(Role::Primary).map(metrics::Chosen::key).collect(),
        secondary_metrics: with(Role::Secondary)
            .map(|chosen_metric| chosen_metric.key().to_owned())
            .collect(),
        guardrails: with(Role::Guardrail).map(guardrail).collect(),
        min_duration_seconds: args
            .min_duration
            .map(seconds)
            .or(earlier.min_duration_seconds),
        duration_seconds: args.duration.map_or(earlier.duration_seconds, seconds),
        holdouts: if args.holdout.is_empty() {
            &earlier.holdouts
        } else {
            &args.holdout
        }
        .clone(),
        unit_attribute: args
            .randomize_by
            .as_ref()
            .unwrap_or(&earlier.unit_attribute)
            .clone(),
        excluded_segments: super::definition::given(&args.exclude_segment)
            .unwrap_or_else(|| earlier.excluded_segments.clone()),
        hypothesis: args.hypothesis.clone().unwrap_or_default(),
        ..featureops_analysis::confirm::repeated(
            &earlier,
            run::definition(name, flag, args.autopilot),
        )
    }
}

struct Plan<'a> {
    args: &'a RunArgs,
    flag: &'a v1::Flag,
    catalog: Catalog,
    experiment: Experiment,
    /// The guardrails that read no metric.
    telemetry: Vec<v1::GuardRule>,
    /// The audience, if it must be created.
    new_segment: Option<v1::Segment>,
    /// Creates the layer, for a test on a share.
    new_layer: Option<Operation>,
    /// The name of the experiment that must be stopped first.
    replaced: Option<String>,
    /// The environment's limits. They are read only for the autopilot.
    oversight: v1::Oversight,
}

impl Plan<'_> {
    fn key(&self) -> &str {
        key_of(&self.experiment.name)
    }

    /// Whether an earlier run of the same command could have made the experiment.
    fn made(&self, other: &Experiment) -> bool {
        let design = |experiment: &Experiment| {
            let mut holdouts = experiment.holdouts.clone();
            holdouts.sort();
            let variants: Vec<_> = experiment
                .arms
                .iter()
                .map(|arm| arm.variant.clone())
                .collect();

            let metrics = (
                experiment.primary_metric.clone(),
                experiment.secondary_metrics.clone(),
                experiment.guardrails.clone(),
            );

            let times = (experiment.min_duration_seconds, experiment.duration_seconds);
            (
                variants,
                metrics,
                experiment.policy,
                times,
                holdouts,
                experiment.unit_attribute.clone(),
                experiment.audience.clone(),
            )
        };

        let mut excluded = self.experiment.excluded_segments.iter();
        design(other) == design(&self.experiment)
            && other.layer_share_basis_points == self.experiment.layer_share_basis_points
            && excluded.all(|segment| other.excluded_segments.contains(segment))
            && (self.args.name.is_none() || other.name == self.experiment.name)
    }

    /// Whether these rules hold every guardrail on telemetry that the command names.
    fn is_guarded_by(&self, rules: &[v1::GuardRule]) -> bool {
        let is_named = |rule: &&v1::GuardRule| {
            let mut texts = self.args.guardrail.iter();
            texts.any(|text| text.starts_with(&rule.metric))
        };

        // The node fills in the source, the direction, the statistic and the limit.
        let is_same = |wanted: &v1::GuardRule, held: &v1::GuardRule| {
            let mut filled = wanted.clone();
            filled.source = held.source;
            filled.higher_is_better = wanted.higher_is_better.or(held.higher_is_better);
            if wanted.statistic.is_empty() {
                filled.statistic.clone_from(&held.statistic);
            }
            if wanted.limit_basis_points == 0 && wanted.bound.is_none() {
                filled.limit_basis_points = held.limit_basis_points;
            }
            filled == *held
        };

        let mut named = self.telemetry.iter().filter(is_named);
        named.all(|wanted| rules.iter().any(|held| is_same(wanted, held)))
    }

    fn record(&self, recording: &Recording, dry_run: bool) -> Result<(), Failure> {
        let metrics = self
            .catalog
            .chosen
            .iter()
            .filter(|chosen_metric| chosen_metric.is_new)
            .map(|chosen_metric| chosen_metric.metric.clone());

        let operations = run::operations(
            self.flag,
            metrics,
            &self.experiment,
            self.telemetry.clone(),
            self.args.autopilot,
        );

        let stop = self.replaced.clone().map(|name| v1::StopExperimentRequest {
            name,
            ..Default::default()
        });

        let segment = self
            .new_segment
            .clone()
            .map(|segment| v1::SetSegmentRequest {
                segment: Some(segment),
                ..Default::default()
            });

        let before = stop
            .map(Operation::StopExperiment)
            .into_iter()
            .chain(segment.map(Operation::SetSegment))
            .chain(self.new_layer.clone());

        recording.warn(self.catalog.warnings());
        before
            .chain(operations)
            .try_for_each(|operation| recording.push(operation, dry_run))
    }

    async fn already_running(&self, session: &Session, holder: &Experiment) -> Result<(), Failure> {
        let key = key_of(&holder.name);
        let is_repeated = holder.state() == State::Running
            && self.made(holder)
            && (self.is_guarded_by(&[])
                || self.is_guarded_by(&crate::guardrail::in_force(session, &holder.flag).await?));
        if !is_repeated {
            let message = format!(
                "flag {} already has the experiment {key}, which is {}",
                holder.flag,
                state(holder).0
            );

            return Err(
                share::with_hint(Failure::refused(message), &self.experiment, holder)
                    .note(format!("see it with: featureops experiment status {key}"))
                    .note(format!(
                        "to run another, end it with: featureops experiment stop {key}"
                    )),
            );
        }

        let hypothesis = self.args.hypothesis.as_ref();
        if hypothesis.is_some_and(|given| *given != holder.hypothesis) {
            progress("warning: --hypothesis has no effect, because the experiment has started");
        }

        let status = calls::experiment_status(session, key).await?;
        session.show(holder, |page| {
            page.line(
                Tone::Good,
                format!(
                    "experiment {key} is already running: {}",
                    allocation_text(holder)
                ),
            );

            page.line(
                Tone::Plain,
                format!("Read the result with: featureops experiment status {key}"),
            );
        })?;

        self.warn_of_autonomy(&status);
        Ok(())
    }

    /// The pending change that asks for this experiment. One that asks for another on the flag is an error.
    async fn already_requested(&self, session: &Session) -> Result<Option<ChangeRequest>, Failure> {
        for change in change::pending(session, &self.experiment.flag).await? {
            let requested = change
                .operations
                .iter()
                .find_map(|step| match &step.request {
                    Some(Operation::CreateExperiment(create)) => create.experiment.as_ref(),
                    _ => None,
                });

            let guard = change
                .operations
                .iter()
                .find_map(|step| match &step.request {
                    Some(Operation::SetExperimentGuard(set)) => set.guard.as_ref(),
                    _ => None,
                });
            let is_guarded = self.is_guarded_by(guard.map_or(&[], |guard| &guard.rules));

            match requested.filter(|experiment| experiment.flag == self.experiment.flag) {
                Some(experiment) if is_guarded && self.made(experiment) => return Ok(Some(change)),
                Some(experiment) => {
                    let id = key_of(&change.name);
                    let message = format!(
                        "change {id} already requests another experiment on flag {}",
                        experiment.flag
                    );

                    return Err(Failure::new(Exit::Conflict, message)
                        .note(format!("withdraw it with: featureops change cancel {id}")));
                }
                None => {}
            }
        }

        Ok(None)
    }

    async fn submit(&self, session: &Session) -> Result<(), Failure> {
        if let Some(change) = self.already_requested(session).await? {
            return session.show(&change, |page| {
                page.line(Tone::Plain, "This experiment is already requested.");
                change::describe(page, &change);
            });
        }

        let recording = Recording::default();
        self.record(&recording, false)?;
        let flag = &self.experiment.flag;

        let reason = self
            .args
            .hypothesis
            .clone()
            .unwrap_or_else(|| format!("Test {flag}"));

        let change = ChangeRequest {
            reason,
            operations: recording.take(),
            ..ChangeRequest::default()
        };

        let change = change::send(session, change, &self.args.write).await?;
        if self.args.write.dry_run || change.state() == v1::change_request::State::Pending {
            return session.show(&change, |page| self.describe_request(page, &change));
        }
        let status = calls::experiment_status(session, self.key())
            .await
            .map_err(|failure| {
                failure.note(format!(
                    "experiment {} has started; only reading its status failed",
                    self.key()
                ))
            })?;

        let started = status.experiment.clone().unwrap_or_default();
        session.show(&started, |page| {
            page.line(
                Tone::Good,
                format!(
                    "started experiment {} on flag {flag}: {}",
                    self.key(),
                    allocation_text(&started)
                ),
            );

            self.describe(
                page,
                status
                    .result
                    .as_ref()
                    .and_then(|result| result.verdict_time),
            );
        })?;

        check::warn_of_obstacles(session, self.key()).await;
        self.warn_of_autonomy(&status);
        if let Some(primary) = self.catalog.chosen.first().filter(|_| self.args.autopilot) {
            progress(&format!("goal: {}", goal(&primary.metric)));
        }
        Ok(())
    }

    fn warn_of_autonomy(&self, status: &v1::ExperimentStatus) {
        if let Some(levels) = status
            .autonomy
            .filter(|levels| self.args.autopilot && levels.growth() < AutonomyLevel::A5Autopilot)
        {
            let level = crate::autonomy::level_text(levels.growth());
            progress(&format!(
                "warning: growth autonomy is {level}, so a winner will not ship by itself; see: featureops autonomy --help"
            ));
        }
    }

    /// For a dry run, or a change that waits for approval.
    fn describe_request(&self, page: &mut Page, change: &ChangeRequest) {
        let id = key_of(&change.name);
        let dry_run = self.args.write.dry_run;
        let act = if change.needs_approval {
            verb(dry_run, "requested", "would request")
        } else {
            "would start"
        };

        let variants: Vec<&str> = self
            .experiment
            .arms
            .iter()
            .map(|arm| arm.variant.as_str())
            .collect();

        let split = variants.join(", ");
        page.line(
            Tone::Good,
            format!(
                "{act} experiment {} on flag {}: an even split of {split}",
                self.key(),
                self.experiment.flag
            ),
        );

        self.describe(page, None);
        if !dry_run {
            page.line(
                Tone::Warn,
                format!("Nothing has changed yet. Another person must run 'featureops change approve {id}'."),
            );
        }

        rehearsed(page, &self.args.write);
    }

    fn describe(&self, page: &mut Page, verdict_time: Option<prost_types::Timestamp>) {
        let key = self.key();
        let control = self.flag.default_variant();
        let safe = if self.flag.safe_variant.is_none() {
            ", and becomes the flag's safe variant"
        } else {
            ""
        };

        page.line(Tone::Plain, format!("{control} is control{safe}."));
        if let Some(replaced) = &self.replaced {
            page.line(
                Tone::Plain,
                format!(
                    "It replaces the experiment {}, which stops.",
                    key_of(replaced)
                ),
            );
        }

        let segment = &self.experiment.audience;
        if !segment.is_empty() {
            let who = match &self.args.audience {
                Some(conditions) => format!("with {conditions} take part (the segment {segment})"),
                None => format!("of the segment {segment} take part, as in the earlier test"),
            };
            let kept = if self.flag.rules.is_empty() {
                control
            } else {
                "their variant"
            };
            page.line(
                Tone::Plain,
                format!("Only users {who}. Others keep {kept}, also after a ship."),
            );
        }

        if !self.experiment.excluded_segments.is_empty() {
            let segments = self.experiment.excluded_segments.join(", ");
            page.line(
                Tone::Plain,
                format!("The result leaves out the users of {segments}."),
            );
        }

        share::describe(page, &self.experiment, control);
        if !self.flag.rules.is_empty() {
            let rules = plural(self.flag.rules.len() as u64, "rule");
            page.line(
                Tone::Plain,
                format!("The flag has {rules}. Only users who match none take part."),
            );
        }

        page.blank();
        let rows = self.catalog.chosen.iter().map(|chosen_metric| {
            let role = match (chosen_metric.role, chosen_metric.limit_basis_points) {
                (Role::Primary, _) => "primary".to_owned(),
                (Role::Secondary, _) => "secondary".to_owned(),
                (Role::Guardrail, 0) => "guardrail".to_owned(),
                (Role::Guardrail, limit) => format!("guardrail, {} limit", share_text(limit)),
            };

            let origin = if chosen_metric.is_new {
                "new"
            } else {
                "existing"
            };

            [
                chosen_metric.key(),
                origin,
                &role,
                &ratio::window_text(&chosen_metric.metric, &self.catalog.metrics),
                &chosen_metric.meaning(),
            ]
            .map(Cell::new)
            .into()
        });

        page.table(
            &["METRIC", "", "ROLE", "WINDOW", "MEASURES"],
            rows.collect(),
            "",
        );

        if !self.telemetry.is_empty() {
            let names: Vec<String> = self
                .telemetry
                .iter()
                .map(featureops_guard::report::plain_readings::name)
                .collect();

            page.line(
                Tone::Plain,
                format!("Also guarded, until it ends: {}.", names.join(", ")),
            );
        }

        page.blank();
        let days = self.catalog.chosen.first().map(|chosen_metric| {
            days_to_verdict(
                0.0,
                ratio::window_owner(&chosen_metric.metric, &self.catalog.metrics),
                self.experiment.min_duration_seconds,
            )
        });

        let when = match (
            verdict_time,
            (days.unwrap_or_default() * 86_400.0).round() as i64,
        ) {
            (Some(time), _) => format!("on {}", words::time(Some(&time))),
            (None, 0) => "at once".to_owned(),
            (None, seconds) => format!("{} after the start", span_text(seconds)),
        };

        page.line(
            Tone::Plain,
            format!("A recommendation is first possible {when}, if enough users have enrolled."),
        );

        if self.experiment.duration_seconds > 0 {
            let duration = span_text(self.experiment.duration_seconds);
            page.line(Tone::Plain, format!("Enrollment closes after {duration}, and a last look follows when all windows are complete. Before that, only a large effect gets a recommendation."));
        }

        if self.args.autopilot {
            let wait = span_text(self.experiment.min_duration_seconds.unwrap_or(7 * 86_400));
            page.line(Tone::Plain, automation::autopilot(&self.oversight, &wait));
        }

        page.line(Tone::Plain, "Breakdowns can use common attributes such as country and plan. Others are not kept, unless you run: featureops history set --keep NAME");
        page.line(
            Tone::Plain,
            format!("Read the result at any time with: featureops experiment status {key}"),
        );
    }
}
