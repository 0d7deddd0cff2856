//! Breaks a query down by the variant that each user has in another experiment, and tests whether the effect differs.

use featureops_decision::result::interaction::test as test_interaction;
use featureops_decision::sample_ratio::{ALPHA, same_shares};
use featureops_proto::internal::words::FindingId;
use featureops_proto::v1::{Interaction, InteractionTest, QueryNote, QueryRow};
use featureops_text::format::{count_text, number_text, part_text, plural};
use featureops_text::internal::result::{lift_text, p_text};

use crate::job::{Job, Purpose};
use crate::plan::Plan;
use crate::population::{self, Directory};
use crate::query::{Answer, answer_of, note};
use crate::refusal::Refusal;
use crate::sorted::Part;
use crate::source::Source;
use crate::{Result, passes};

/// Stands for the other experiment in [`Plan::by`].
pub const BY_EXPERIMENT: &str = "#experiment";
/// Interactions that get a sentence each.
const MAX_TOLD: usize = 5;

/// An id that counts for a user of the other experiment.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Member {
    id: i64,
    exposure_ms: i64,
    arm: u8,
}

/// Who has which variant in another experiment.
pub struct OtherVariants {
    experiment: String,
    pub(crate) variants: Vec<String>,
    /// Sorted.
    members: Vec<Member>,
    pub users: u64,
}

impl OtherVariants {
    /// Reads the users of a plan's experiment. Those who enrolled after `until_ms` have no variant.
    ///
    /// # Errors
    /// They do not fit in memory, or the query was cancelled.
    pub fn read(source: &Source, plan: &Plan, until_ms: i64) -> Result<Self> {
        let subject = &plan.subject;
        let experiment = subject.experiments.concat();
        let mut job = Job::new(plan, Purpose::Query);
        job.expect(
            population::count(source, &[subject])?
                .pop()
                .unwrap_or_default(),
        );

        let directory = Directory::default();
        let order = job.order(Part::WHOLE, &directory, source.budget / 2);
        let loaded = population::load(source, vec![order])?;
        let population = loaded.and_then(|mut all| all.pop()).ok_or_else(|| {
            format!("'{experiment}' has too many users for a node's memory budget for queries; join the two experiments' exposures with SQL")
        })?;

        let units = &population.units;
        let linked = population
            .links
            .iter()
            .filter_map(|link| Some((link.id, units.get(link.unit? as usize)?)));
        let mut members: Vec<Member> = units
            .iter()
            .map(|unit| (unit.key, unit))
            .chain(linked)
            .filter(|(_, unit)| unit.time_ms <= until_ms)
            .map(|(id, unit)| Member {
                id,
                exposure_ms: unit.time_ms,
                arm: unit.arm,
            })
            .collect();
        members.sort_unstable();

        Ok(Self {
            experiment,
            variants: subject.variants.clone(),
            members,
            users: units.len() as u64,
        })
    }

    /// The variant that a user met first under any of their ids. One more than the last if they met none.
    pub(crate) fn group_of(&self, ids: &[i64]) -> u8 {
        let find = |id: &i64| {
            let at = self.members.partition_point(|member| member.id < *id);
            self.members.get(at).filter(|member| member.id == *id)
        };
        let first = ids
            .iter()
            .filter_map(find)
            .min_by_key(|member| (member.exposure_ms, member.arm));
        first.map_or(self.variants.len() as u8, |member| member.arm)
    }
}

/// Runs a plan whose `by` is [`BY_EXPERIMENT`].
///
/// # Errors
/// As for [`crate::query::run`].
pub fn run(
    source: &Source,
    plan: &Plan,
    other: OtherVariants,
) -> std::result::Result<Answer, Refusal> {
    let other_variants = other.variants.clone();
    let mut interaction = Interaction {
        experiment: other.experiment.clone(),
        other_users: other.users,
        ..Interaction::default()
    };

    let mut job = Job::new(plan, Purpose::Query);
    job.selection.segments.clone_from(&other_variants);
    let outside = format!("(not in {})", other.experiment);
    job.selection.segments.push(outside);
    job.selection.other = Some(other);
    let job = passes::run_one(source, job)?;

    interaction.users = job.selection.kept.iter().sum();
    interaction.shared_users = job.selection.shared.iter().sum();
    interaction.tests = tests(&job, &other_variants);

    let mut answer = answer_of(&job);
    let control = other_variants.first().map_or("", String::as_str);
    let sentences = sentences(&interaction, control, &answer.result.rows);
    let notes = sentences
        .into_iter()
        .map(|text| note(FindingId::Interaction.as_str(), text))
        .chain(unequal_entry(&job, &interaction.experiment));

    answer.result.notes.splice(..0, notes);
    answer.result.interaction = Some(interaction);
    Ok(answer)
}

fn tests(job: &Job<'_>, other_variants: &[String]) -> Vec<InteractionTest> {
    let plan = job.plan;
    let variants = &plan.subject.variants;
    let count = plan.metrics.len()
        * variants.len().saturating_sub(1)
        * other_variants.len().saturating_sub(1);

    let mut tests = Vec::new();
    for (metric, figures) in plan.metrics.iter().zip(&job.figures) {
        let base = figures.sums(job, metric, 0);
        for (group, other_variant) in (0..).zip(other_variants).skip(1) {
            let other = figures.sums(job, metric, group);
            for (arm, variant) in variants.iter().enumerate().skip(1) {
                tests.push(InteractionTest {
                    metric: metric.key.clone(),
                    variant: variant.clone(),
                    other_variant: other_variant.clone(),
                    ..test_interaction(&base, &other, arm, count).unwrap_or_default()
                });
            }
        }
    }
    tests
}

/// Warns if a variant changes who reaches the other experiment.
fn unequal_entry(job: &Job<'_>, experiment: &str) -> Option<QueryNote> {
    let shared = &job.selection.shared;
    let kept = job.selection.kept.iter();
    let outside = Vec::from_iter(kept.zip(shared).map(|(all, shared)| all - shared));
    let is_unequal = job.plan.subject.runs.len() <= 1 && same_shares(shared, &outside)? < ALPHA;

    let text = format!(
        "the variants differ in how many of their users reach {experiment}, so each group's lift is biased. Read only the \
         difference between its variants"
    );
    is_unequal.then(|| note(FindingId::SampleRatio.as_str(), text))
}

/// The answer, and then the overlap.
fn sentences(interaction: &Interaction, control: &str, rows: &[QueryRow]) -> Vec<String> {
    let other = &interaction.experiment;
    if interaction.shared_users == 0 {
        return vec![format!(
            "None of these {} is in {other}, so there is no interaction to test.",
            plural(interaction.users, "user")
        )];
    }

    let mut tested = Vec::from_iter(
        interaction
            .tests
            .iter()
            .filter(|test| test.p_value.is_some()),
    );
    tested.sort_by(|a, b| a.p_value().total_cmp(&b.p_value()));
    let found = tested.iter().filter(|test| test.interacts).count();

    let mut sentences = Vec::new();
    for test in tested.iter().take(found.clamp(1, MAX_TOLD)) {
        let answer = match (test.interacts, tested.len()) {
            (true, _) => format!("The effect depends on the variant of {other}."),
            (false, 1) => format!("No interaction with {other} was found."),
            (false, all) => {
                format!("No interaction with {other} was found in {all} comparisons. The closest:")
            }
        };
        sentences.push(format!("{answer} {}", test_text(test, control, rows)));
    }
    if found > MAX_TOLD {
        sentences.push(format!("{found} comparisons in all show an interaction."));
    }

    let untested = interaction.tests.len() - tested.len();
    if untested > 0 {
        sentences.push(format!(
            "Too few users with a complete window, or too few events, to test {} with {other}.",
            plural(untested as u64, "comparison")
        ));
    }

    sentences.push(format!(
        "{} of {} ({}) are also in {other}, which has {}.",
        count_text(interaction.shared_users),
        plural(interaction.users, "user"),
        part_text(interaction.shared_users as f64 / interaction.users as f64),
        plural(interaction.other_users, "user")
    ));
    sentences
}

fn test_text(test: &InteractionTest, control: &str, rows: &[QueryRow]) -> String {
    let InteractionTest {
        metric,
        variant,
        other_variant,
        ..
    } = test;
    let effect = |group: &str| {
        let row = rows
            .iter()
            .find(|row| row.metric == *metric && row.variant == *variant && row.segment == group);
        let effect = row.map(|row| match test.lift_difference {
            Some(_) => lift_text(row.lift()),
            None => number_text(row.difference()),
        });
        format!("{} under '{group}'", effect.unwrap_or_default())
    };

    let gap = match test.lift_difference {
        Some(gap) => format!(
            "{:+.1} points (95% interval {:+.1} to {:+.1}",
            100.0 * gap,
            100.0 * test.lift_difference_lower(),
            100.0 * test.lift_difference_upper()
        ),
        None => format!(
            "{} (95% interval {} to {}",
            number_text(test.difference()),
            number_text(test.difference_lower()),
            number_text(test.difference_upper())
        ),
    };

    let p_value = match p_text(test.p_value()) {
        text if text.starts_with('<') => text.replace('<', "< "),
        text => format!("= {text}"),
    };
    let lifts_differ = test.lift_difference_lower() * test.lift_difference_upper() > 0.0;
    let caveat = if lifts_differ && !test.interacts {
        " The lifts differ, but the changes in the metric's own unit do not, as when two effects add up."
    } else {
        ""
    };

    format!(
        "'{variant}' changes {metric} by {} and by {}, a difference of {gap}, p {p_value}).{caveat}",
        effect(control),
        effect(other_variant)
    )
}
