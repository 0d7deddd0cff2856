//! `experiment create|edit|discard`: an experiment before its start.

use clap::{Args, ValueEnum};
use featureops_proto::Collection::Experiments;
use featureops_proto::v1;
use featureops_terminal::calls;
use featureops_terminal::calls::experiment as fetch;
use featureops_terminal::failure::Failure;
use featureops_terminal::page::Tone;
use featureops_terminal::session::{Session, WriteArgs, verb};
use featureops_text::draft::remove_generated_arms;

use super::definition::DefinitionArgs;
use super::{ChangeArgs, show_written, state};
use crate::flag::definition::items::note_replaced;
use crate::layer;

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  featureops experiment create checkout-test --flag checkout --arm off --arm on \\
    --primary-metric conversion --guardrail latency:limit=5%,minimum=2000 --control-floor 10%
  featureops experiment create new-cart-ramp --flag checkout --arm off --arm on --primary-metric conversion \\
    --guardrail errors --policy ramp --step 1%:1h:1000 --step 5%:1h --step 50%:24h:approve --step 100%:24h")]
pub struct CreateArgs {
    key: String,
    #[command(flatten)]
    definition: DefinitionArgs,
    #[command(flatten)]
    write: WriteArgs,
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  featureops experiment edit checkout-test --guardrail errors --planned-units 50000
  featureops experiment edit checkout-test --clear guardrail
  featureops experiment edit checkout-test --exclude-segment bots --add

Without --add, a repeatable option replaces its whole list. --file replaces the whole definition. The defaults shown are
those of `experiment create`. The flag cannot change. After the start only the excluded segments can change, and the
result then says so.")]
pub struct EditArgs {
    key: String,
    #[command(flatten)]
    definition: DefinitionArgs,
    /// Return an option to its default. Repeatable.
    #[arg(
        long,
        value_enum,
        value_name = "OPTION",
        value_delimiter = ',',
        conflicts_with = "file"
    )]
    clear: Vec<Setting>,
    /// Add the given guardrails, secondary metrics, holdouts, dimensions, covariates and excluded segments to the draft's, instead of replacing those.
    #[arg(long, conflicts_with = "file")]
    add: bool,
    #[command(flatten)]
    change: ChangeArgs,
}

/// The options that a draft can do without.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Setting {
    Established,
    Guardrail,
    SecondaryMetric,
    ControlFloor,
    MinDuration,
    NoSticky,
    NewArmCap,
    Hypothesis,
    PlannedUnits,
    CoolDown,
    BulkExposes,
    Dimension,
    Covariate,
    Layer,
    Holdout,
    Exploration,
    WarmStart,
    Prior,
    ExcludeSegment,
}

impl Setting {
    fn clear(self, draft: &mut v1::Experiment) {
        match (self, &mut draft.bandit) {
            (Self::Established, _) => draft
                .arms
                .iter_mut()
                .for_each(|arm| arm.established = false),
            (Self::Guardrail, _) => draft.guardrails.clear(),
            (Self::SecondaryMetric, _) => draft.secondary_metrics.clear(),
            (Self::ControlFloor, _) => {
                draft.control_floor_basis_points = 0;
                draft.no_control_floor = false;
            }
            (Self::MinDuration, _) => draft.min_duration_seconds = None,
            (Self::NoSticky, _) => draft.no_sticky = false,
            (Self::NewArmCap, _) => draft.new_arm_cap_basis_points = None,
            (Self::Hypothesis, _) => draft.hypothesis.clear(),
            (Self::PlannedUnits, _) => draft.planned_units = 0,
            (Self::CoolDown, _) => draft.cool_down_seconds = None,
            (Self::BulkExposes, _) => draft.bulk_exposes = false,
            (Self::Dimension, _) => draft.dimensions.clear(),
            (Self::Covariate, _) => draft.covariates.clear(),
            (Self::Layer, _) => {
                draft.layer = String::new();
                draft.layer_share_basis_points = 0;
            }
            (Self::ExcludeSegment, _) => draft.excluded_segments.clear(),
            (Self::Holdout, _) => draft.holdouts.clear(),
            (Self::Exploration, Some(bandit)) => bandit.exploration_basis_points = 0,
            // The server stores a warm start as priors.
            (Self::WarmStart, Some(bandit)) if bandit.warm_start => {
                bandit.warm_start = false;
                bandit.priors = Vec::new();
            }
            (Self::Prior, Some(bandit)) => bandit.priors.clear(),
            (Self::Exploration | Self::WarmStart | Self::Prior, _) => {}
        }
    }
}

impl EditArgs {
    fn applied_to(&self, mut draft: v1::Experiment) -> Result<v1::Experiment, Failure> {
        if let Some(experiment) = self.definition.read_file(&draft.name)? {
            return Ok(experiment);
        }
        remove_generated_arms(&mut draft);
        self.clear
            .iter()
            .for_each(|setting| setting.clear(&mut draft));
        let before = draft.clone();
        self.definition.apply(&mut draft)?;

        let metric = |guardrail: &v1::Guardrail| guardrail.metric.clone();
        self.keep_or_name(
            "guardrails",
            before.guardrails,
            &mut draft.guardrails,
            metric,
        );
        let attribute = |covariate: &v1::Covariate| covariate.attribute.clone();
        self.keep_or_name(
            "covariates",
            before.covariates,
            &mut draft.covariates,
            attribute,
        );
        for (list, old, new) in [
            (
                "secondary metrics",
                before.secondary_metrics,
                &mut draft.secondary_metrics,
            ),
            (
                "excluded segments",
                before.excluded_segments,
                &mut draft.excluded_segments,
            ),
            ("holdouts", before.holdouts, &mut draft.holdouts),
            ("dimensions", before.dimensions, &mut draft.dimensions),
        ] {
            self.keep_or_name(list, old, new, String::clone);
        }
        Ok(draft)
    }

    /// A started experiment with its new excluded segments. `None` if the options change anything else, or name no exclusion.
    fn with_exclusions(&self, stored: &v1::Experiment) -> Result<Option<v1::Experiment>, Failure> {
        if self.definition.exclude_segment.is_empty()
            && !self.clear.contains(&Setting::ExcludeSegment)
        {
            return Ok(None);
        }
        let edited = self.applied_to(stored.clone())?;
        let mut expected = stored.clone();
        remove_generated_arms(&mut expected);
        expected
            .excluded_segments
            .clone_from(&edited.excluded_segments);
        expected
            .bandit
            .take_if(|bandit| *bandit == v1::BanditSettings::default());

        Ok((edited == expected).then_some(edited))
    }

    /// With `--add`, keeps the items that an option has replaced. Otherwise it names them.
    fn keep_or_name<T>(
        &self,
        list: &str,
        mut old: Vec<T>,
        new: &mut Vec<T>,
        name: impl Fn(&T) -> String,
    ) {
        old.retain(|item| new.iter().all(|given| name(given) != name(item)));
        if self.add {
            new.splice(..0, old);
        } else {
            note_replaced(list, &Vec::from_iter(old.iter().map(name)), "--add");
        }
    }
}

pub async fn create(session: &Session, args: &CreateArgs) -> Result<(), Failure> {
    let dry_run = args.write.dry_run;
    let experiment = args
        .definition
        .experiment(session.name(Experiments, &args.key)?)?;
    let created =
        calls::create_experiment(session, args.write.request.id()?, experiment, dry_run).await?;
    show_written(session, &created, verb(dry_run, "created", "would create"))?;
    layer::warn_of_place(session, &created).await
}

pub async fn edit(session: &Session, args: EditArgs) -> Result<(), Failure> {
    let stored = fetch(session, &args.key).await?;
    let has_started = stored.state() != v1::experiment::State::Draft;
    let experiment = if has_started {
        args.with_exclusions(&stored)?.ok_or_else(|| {
            let message = format!(
                "experiment {} is {}; only a draft can be edited",
                args.key,
                state(&stored).0
            );

            Failure::refused(message)
                .note("its results rest on its definition; to test another design, create a new experiment")
                .note("while it runs, only --exclude-segment can change")
        })?
    } else {
        args.applied_to(stored.clone())?
    };

    let writer = session.writer(&args.change.write)?;
    let dry_run = args.change.write.dry_run;
    let request = v1::UpdateExperimentRequest {
        // Without an etag, a concurrent edit would be lost.
        etag: args.change.etag.clone().unwrap_or(stored.etag),
        experiment: Some(experiment),
        only_excluded_segments: has_started,
        ..Default::default()
    };

    let edited = writer.change(request).await?;
    if has_started {
        return show_exclusions(session, &args.key, &edited, dry_run);
    }
    show_written(session, &edited, verb(dry_run, "edited", "would edit"))?;
    layer::warn_of_place(session, &edited).await
}

fn show_exclusions(
    session: &Session,
    key: &str,
    edited: &v1::Experiment,
    dry_run: bool,
) -> Result<(), Failure> {
    let segments = match edited.excluded_segments.as_slice() {
        [] => "no segment".to_owned(),
        segments => segments.join(", "),
    };

    session.show(edited, |page| {
        let verb = verb(dry_run, "now leaves", "would leave");
        page.line(
            Tone::Good,
            format!("the result of {key} {verb} out {segments}"),
        );
        page.line(
            Tone::Plain,
            "that applies to earlier users too, and the result says what changed after the start; harm to anyone still trips a guardrail",
        );
        page.line(
            Tone::Plain,
            format!("see it with: featureops experiment analyze {key}"),
        );
    })
}

pub async fn discard(session: &Session, key: &str, change: ChangeArgs) -> Result<(), Failure> {
    let writer = session.writer(&change.write)?;
    let dry_run = change.write.dry_run;
    let request = v1::DiscardExperimentRequest {
        name: session.name(Experiments, key)?,
        etag: change.etag.unwrap_or_default(),
        ..Default::default()
    };
    let discarded = writer.change(request).await?;
    session.show_done(
        &discarded,
        format!(
            "{} draft {key}",
            verb(dry_run, "discarded", "would discard")
        ),
    )
}
