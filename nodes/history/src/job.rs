//! One plan's way through the stages of a query, and the memory that it needs.

use std::collections::BTreeSet;

use featureops_decision::analysis::sketch::Sketch;
use featureops_proto::internal::units::MINUTE_MS;
use featureops_proto::v1::LoadGap;
use parking_lot::Mutex;

use crate::figures::Figures;
use crate::grouping::Grouping;
use crate::measure::{Meter, user_bytes};
use crate::plan::{MetricPlan, Plan, Shape};
use crate::population::{Directory, Link, Order, Population, Size, Unit};
use crate::scan::{Listener, Scan};
use crate::selection::{LEFT_OUT, MAX_SEGMENTS, Selection};
use crate::sorted::{INDEX_BYTES, Part};

/// A quantile is exact up to this many distinct values, and then within about 0.02%.
const SKETCH_BUCKETS: usize = 1 << 17;
/// While a sketch is sorted or ranked.
const BUCKET_BYTES: usize = 64;
/// For all sketches of a job.
const MAX_BUCKETS: usize = 1 << 19;
/// A result's quantile counts only users with a complete window once two variants have this many of them.
const COMPLETE_USERS: u64 = 100;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// Rows by segment, step and day.
    Query,
    /// The sums that judge an experiment. No user needs to be followed for longer than `limit_minutes`.
    Result {
        has_primary: bool,
        limit_minutes: i64,
    },
    Sample,
}

/// Each stage sees all parts before the next begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// Counts users, and reads no events.
    Survey,
    /// Finds quantiles.
    Sketch,
    Sum,
}

pub struct Job<'a> {
    pub plan: &'a Plan,
    purpose: Purpose,
    pub grouping: Grouping,
    pub selection: Selection,
    /// By metric.
    pub figures: Vec<Figures>,
    /// By metric and variant: the users with a complete window.
    complete: Vec<Vec<u64>>,
    rows: Size,
    /// It does not fit in the budget.
    pub is_too_large: bool,
    /// As in its population.
    linking_events: BTreeSet<String>,
}

fn is_quantile(metric: &MetricPlan) -> bool {
    matches!(metric.shape, Shape::Quantile(_))
}

fn needs_sketch(metric: &MetricPlan) -> bool {
    is_quantile(metric) || metric.cap_quantiles() != [None; 2]
}

impl<'a> Job<'a> {
    pub fn new(plan: &'a Plan, purpose: Purpose) -> Self {
        let figures = plan
            .metrics
            .iter()
            .enumerate()
            .map(|(at, metric)| Figures::new(plan, metric, purpose, at == 0));
        Self {
            plan,
            purpose,
            grouping: Grouping::of_query(plan),
            selection: Selection::new(plan),
            figures: figures.collect(),
            complete: vec![vec![0; plan.subject.variants.len()]; plan.metrics.len()],
            rows: Size::default(),
            is_too_large: false,
            linking_events: BTreeSet::new(),
        }
    }

    pub fn expect(&mut self, rows: Size) {
        self.rows = rows;
        for (figures, metric) in self.figures.iter_mut().zip(&self.plan.metrics) {
            figures.expect_users(self.plan, metric, rows.units);
        }
    }

    pub fn rows(&self) -> Size {
        self.rows
    }

    /// What is missing from the tables through which a metric's events find their users.
    pub fn link_gaps(&self, metric: &MetricPlan) -> impl Iterator<Item = LoadGap> {
        metric
            .link_gaps
            .iter()
            .filter(|gap| self.linking_events.contains(&gap.event))
            .cloned()
    }

    fn is_selective(&self) -> bool {
        !self.plan.by.is_empty() || !self.plan.audience.is_everyone()
    }

    fn row_bytes(&self) -> Size {
        let metrics = self
            .plan
            .metrics
            .iter()
            .zip(&self.figures)
            .map(|(metric, figures)| user_bytes(metric, figures))
            .sum();
        let (units, links) = if self.plan.per_user {
            (16, metrics)
        } else {
            (metrics, 0)
        };
        let selecting = usize::from(self.is_selective());
        Size {
            units: units + size_of::<Unit>() + INDEX_BYTES + 8 * selecting,
            links: links + size_of::<Link>() + INDEX_BYTES + 16 * selecting,
        }
    }

    /// For the whole population, without its attributes.
    pub fn user_bytes(&self) -> usize {
        let Size { units, links } = self.row_bytes();
        let subject = &self.plan.subject;
        // A covariate makes each user's attributes distinct.
        let objects = if subject.covariates.is_empty() {
            0
        } else {
            2 * crate::population::OBJECT_BYTES
        };
        self.rows.units * (units + objects) + self.rows.links * links
    }

    fn sketches(&self, metric: &MetricPlan, segments: usize) -> usize {
        match metric.shape {
            Shape::Quantile(_) => segments * self.plan.subject.variants.len(),
            _ if needs_sketch(metric) => metric.outcomes(),
            _ => 0,
        }
    }

    /// At most.
    pub fn sketch_bytes(&self) -> usize {
        let segments = if self.plan.by.is_empty() {
            1
        } else {
            MAX_SEGMENTS + 1
        };
        let sketches: usize = self
            .plan
            .metrics
            .iter()
            .map(|metric| self.sketches(metric, segments))
            .sum();
        (sketches * SKETCH_BUCKETS).min(MAX_BUCKETS) * BUCKET_BYTES
    }

    pub fn order(&mut self, part: Part, directory: &Directory, room: usize) -> Order<'_> {
        let subject = &self.plan.subject;
        let with_traits = self.is_selective();
        let with_attributes =
            with_traits || self.purpose == Purpose::Sample || !subject.covariates.is_empty();
        let rows = self.rows;
        let row_bytes = self.row_bytes();
        let directory = Directory::clone(directory);
        Order {
            subject,
            grouping: &mut self.grouping,
            part,
            directory,
            with_attributes,
            with_traits,
            activation_event: &self.plan.audience.activation_event,
            rows,
            row_bytes,
            room,
        }
    }

    pub fn needs(&self, stage: Stage) -> bool {
        let is_result = matches!(self.purpose, Purpose::Result { .. });
        match stage {
            Stage::Survey => {
                !self.plan.by.is_empty() || is_result && self.plan.metrics.iter().any(is_quantile)
            }
            Stage::Sketch => self.plan.metrics.iter().any(needs_sketch),
            Stage::Sum => true,
        }
    }

    /// How often it reads the events of each part.
    pub fn event_passes(&self) -> u64 {
        let steps = self
            .plan
            .metrics
            .iter()
            .filter(|metric| metric.shape == Shape::Funnel)
            .map(|metric| metric.measures.len());
        steps.max().unwrap_or(1) as u64 + u64::from(self.needs(Stage::Sketch))
    }

    /// A quantile has no groups that its result could choose from, so its users are chosen here.
    fn complete_ms(&self, metric: &MetricPlan) -> Option<i64> {
        let Purpose::Result { limit_minutes, .. } = self.purpose else {
            return None;
        };
        let minutes = i64::from(metric.describe(false).window_minutes).min(limit_minutes);
        (is_quantile(metric) && minutes > 0)
            .then(|| metric.end_ms(&self.plan.subject) - minutes * MINUTE_MS)
    }

    pub fn begin(&mut self, stage: Stage) {
        if stage != Stage::Sketch {
            return;
        }
        let segments = self.selection.segments.len();
        let counts: Vec<usize> = self
            .plan
            .metrics
            .iter()
            .map(|metric| self.sketches(metric, segments))
            .collect();
        let buckets = (MAX_BUCKETS / counts.iter().sum::<usize>().max(1)).min(SKETCH_BUCKETS);
        for (figures, count) in self.figures.iter_mut().zip(counts) {
            figures.sketches = vec![Sketch::new(buckets); count];
        }
    }

    /// Starts a stage on one part. The scan has no listeners if the stage reads no events.
    pub fn scan<'s>(&'s mut self, stage: Stage, population: &'s mut Population) -> Scan<'s> {
        let plan = self.plan;
        if stage == Stage::Survey {
            self.survey(population);
            return Scan {
                plan,
                population,
                listeners: Vec::new(),
            };
        }

        self.selection.assign(plan, population);
        if stage == Stage::Sum {
            self.selection.count(population);
            self.linking_events
                .extend(population.linking_events.iter().cloned());
        }

        let population = &*population;
        let listener = |(metric, figures): (&'s MetricPlan, &'s mut Figures)| Listener {
            metric,
            last_ms: figures.last_ms,
            meter: Mutex::new(Meter::new(plan, metric, population, figures, stage)),
        };

        let metrics = plan.metrics.iter().zip(&mut self.figures);
        let metrics = metrics.filter(|(metric, _)| stage == Stage::Sum || needs_sketch(metric));
        Scan {
            plan,
            population,
            listeners: metrics.map(listener).collect(),
        }
    }

    fn survey(&mut self, population: &mut Population) {
        self.selection.survey(self.plan, population);
        let times: Vec<_> = self
            .plan
            .metrics
            .iter()
            .map(|metric| self.complete_ms(metric))
            .collect();

        for (users, last_ms) in self
            .complete
            .iter_mut()
            .zip(times)
            .filter_map(|(users, ms)| Some((users, ms?)))
        {
            for unit in population
                .units
                .iter()
                .filter(|unit| unit.segment != LEFT_OUT && unit.time_ms <= last_ms)
            {
                users
                    .get_mut(usize::from(unit.arm))
                    .into_iter()
                    .for_each(|users| *users += 1);
            }
        }
    }

    pub fn end(&mut self, stage: Stage) {
        let times: Vec<_> = self
            .plan
            .metrics
            .iter()
            .map(|metric| self.complete_ms(metric))
            .collect();

        let metrics = self.plan.metrics.iter().zip(&mut self.figures);
        match stage {
            Stage::Survey => {
                self.selection.choose_segments();
                for ((_, figures), (users, last_ms)) in metrics.zip(self.complete.iter().zip(times))
                {
                    let mut enough = users.iter().map(|users| *users >= COMPLETE_USERS);
                    let is_enough =
                        enough.next() == Some(true) && enough.any(|is_enough| is_enough);
                    figures.last_ms = last_ms.filter(|_| is_enough).unwrap_or(figures.last_ms);
                }
            }
            Stage::Sketch => metrics.for_each(|(metric, figures)| figures.settle_sketches(metric)),
            Stage::Sum => {
                metrics.for_each(|(metric, figures)| {
                    figures.settle_quantiles(self.plan, metric, self.grouping.groups())
                });
            }
        }
    }
}
