//! The sums that judge experiments.

pub mod export;

use featureops_decision::result::coverage::gap_text;
use featureops_proto::AGE_BIN_MINUTES;
use featureops_proto::v1::{HistoryGap, MetricSums};
use featureops_text::format::plural;

use crate::figures::Figures;
use crate::grouping::Grouping;
use crate::job::{Job, Purpose};
use crate::plan::{MetricPlan, Plan};
use crate::source::Source;
use crate::{Result, passes};

/// For the encoded sums of one experiment, roughly.
const MAX_BYTES: usize = 300_000;
/// A metric is computed if at most one of this many events lacks a property that it reads, as oversized events do.
const EVENTS_PER_LOSS: u64 = 1_000;

/// An experiment's phase with the metrics of its result.
pub struct Scorecard {
    pub plan: Plan,
    /// The first metric is the primary one.
    pub has_primary: bool,
    /// Lengths of follow-up that the groups must tell apart.
    pub followed_minutes: Vec<u32>,
    /// The explicit minimum duration.
    pub limit_minutes: Option<u32>,
    /// When the confirmation phase began.
    pub confirmation_ms: Option<i64>,
}

#[derive(Debug, PartialEq)]
pub struct Summed {
    /// In the order of the plan's metrics.
    pub metrics: Vec<MetricSums>,
    pub enrolled: u64,
    /// For each segment that the plan's audience excludes, its users by variant.
    pub excluded: Vec<Vec<u64>>,
    /// Files that it needs and that cannot be read.
    pub unreadable: Vec<HistoryGap>,
}

/// Checks a file's checksum.
///
/// # Errors
/// It is damaged.
pub fn verify(file: bytes::Bytes) -> Result<()> {
    crate::format::File::open(file).map(drop)
}

/// Replaces the memory that a pass may hold about users.
pub fn set_budget(source: &mut Source, bytes: usize) {
    source.budget = bytes;
}

impl Scorecard {
    fn job(&self) -> Job<'_> {
        let plan = &self.plan;
        let limit_minutes = self.limit_minutes.map_or(i64::MAX, i64::from);
        let cell_bytes = |metric: &MetricPlan| {
            let columns = metric.outcomes() * (1 + usize::from(plan.uses_past(metric)))
                + plan.covariates(metric).len();
            24 + 4 * columns * (columns + 3)
        };

        let variant_bytes =
            plan.metrics.iter().map(cell_bytes).sum::<usize>() + 8 * AGE_BIN_MINUTES.len();
        let most = MAX_BYTES
            / (variant_bytes * plan.subject.variants.len().max(1) + 16 * plan.metrics.len());
        let mut needed: Vec<u32> = self
            .followed_minutes
            .iter()
            .copied()
            .chain(self.limit_minutes)
            .collect();

        // Sets apart the users who have no settled rows yet.
        needed.extend(
            plan.metrics
                .iter()
                .flat_map(|metric| &metric.coverage)
                .any(|coverage| coverage.settling_ms > 0)
                .then_some(1),
        );

        // A loaded metric reaches each length later.
        let lags = plan
            .metrics
            .iter()
            .map(|metric| metric.lag_minutes(&plan.subject));

        let later: Vec<u32> = lags
            .flat_map(|lag| {
                needed
                    .iter()
                    .map(move |minutes| minutes.saturating_add(lag))
            })
            .collect();

        needed.extend(later);
        needed.sort_unstable();
        needed.dedup();
        let mut job = Job::new(
            plan,
            Purpose::Result {
                has_primary: self.has_primary,
                limit_minutes,
            },
        );

        job.grouping = Grouping::of_result(plan, &needed, self.confirmation_ms, most);
        job
    }
}

fn of_metric(job: &Job<'_>, metric: &MetricPlan, figures: &Figures) -> MetricSums {
    let lost = figures.tallies.iter().find_map(|tally| {
        let mut not_kept = tally
            .types
            .iter()
            .map(|(name, [not_kept, ..])| (name, *not_kept));

        not_kept.find(|(_, events)| events * EVENTS_PER_LOSS > tally.joined)
    });

    let Some((name, events)) = lost else {
        let mut sums = figures.sums(job, metric, 0);
        let lag = metric.lag_minutes(&job.plan.subject);
        sums.groups
            .iter_mut()
            .for_each(|group| group.followed_minutes = group.followed_minutes.saturating_sub(lag));
        let mut coverage = metric.coverage.clone();
        if let Some(coverage) = &mut coverage {
            coverage.gaps.extend(job.link_gaps(metric));
        }
        return MetricSums {
            loaded_ms: metric.loaded_ms.unwrap_or(0),
            piled_events: figures
                .tallies
                .iter()
                .filter_map(crate::scan::Tally::piled)
                .sum(),
            crossed_users: job.selection.crossed,
            unavailable: coverage
                .iter()
                .flat_map(|coverage| &coverage.gaps)
                .next()
                .map_or(sums.unavailable, gap_text),
            coverage,
            ..sums
        };
    };

    let start = crate::date(job.plan.subject.span.opened_ms);
    let fix = metric
        .coverage
        .as_ref()
        .map(|_| format!(", which no metric read when the rows since {start} were loaded"))
        .unwrap_or_default();

    MetricSums {
        metric: Some(metric.describe(false)),
        coverage: metric.coverage.clone(),
        unavailable: format!(
            "the history did not keep the property '{name}' of {}{fix}",
            plural(events, "event")
        ),
        ..MetricSums::default()
    }
}

/// The sums of all scorecards, which share their passes over the files. One that does not fit in memory gets an error.
///
/// # Errors
/// The work was cancelled.
pub fn sums(source: &Source, scorecards: &[Scorecard]) -> Result<Vec<Result<Summed>>> {
    let mut jobs: Vec<Job<'_>> = scorecards.iter().map(Scorecard::job).collect();
    passes::run(source, &mut jobs)?;
    let finish = |job: Job<'_>| {
        if job.is_too_large {
            return Err(
                "the experiment has too many users for the memory budget of the history's queries"
                    .to_owned(),
            );
        }

        let (from_ms, until_ms) = job.plan.subject.period();
        let metrics = job
            .plan
            .metrics
            .iter()
            .zip(&job.figures)
            .map(|(metric, figures)| of_metric(&job, metric, figures));

        let enrolled = job.selection.enrolled();
        let unreadable = source.gaps_between(from_ms, until_ms);
        Ok(Summed {
            metrics: metrics.collect(),
            enrolled,
            excluded: job.selection.excluded.clone(),
            unreadable,
        })
    };

    Ok(jobs.into_iter().map(finish).collect())
}
