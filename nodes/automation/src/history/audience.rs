//! Chooses the users of a result and of every question about it: those who enrolled, less the segments that the experiment
//! excludes.

use featureops_core::ingest::properties::{DEFAULT_KEEP, MAX_SEGMENTS};
use featureops_core::refusal;
use featureops_core::refusal::Hinted as _;
use featureops_evaluation::UnitKey;
use featureops_history::audience::{Audience, Segments};
use featureops_history::plan::Subject;
use featureops_history::query::note;
use featureops_proto::v1::{
    ExcludedSegment, Experiment, HistorySettings, QueryExperimentRequest, QueryNote, Segment,
};
use featureops_proto::{Collection, Name, unix_ms};
use featureops_state::State;
use featureops_state::history::HISTORY;
use featureops_state::store::CLUSTER;
use featureops_values::UnitId;
use tonic::Status;

use super::question::of_experiment;
use super::{Question, refused, unavailable};

struct KnownSegments<'a> {
    state: &'a State,
    key: &'a UnitKey,
    subject: &'a Subject,
    /// The attributes that are kept now, besides the default ones.
    kept: Vec<String>,
    /// Those of them that were certainly kept at the start.
    always_kept: Vec<String>,
    /// A user's membership at their exposure counts even if the segment has been edited since. The result names the edit.
    allows_edits: bool,
}

impl<'a> KnownSegments<'a> {
    fn new(state: &'a State, key: &'a UnitKey, subject: &'a Subject) -> Self {
        let experiment = state
            .experiment_by_number(subject.number)
            .filter(|_| subject.holdout.is_empty());
        let mut kept = experiment.unwrap_or_default().dimensions;
        let mut always_kept = kept.clone();

        if let Some(settings) = state.stored::<HistorySettings>(CLUSTER, HISTORY) {
            // Loaded exposures arrive long after their start.
            if subject.is_external || settings.update_ms <= subject.span.opened_ms {
                always_kept.extend_from_slice(&settings.value.keep);
            }
            kept.extend(settings.value.keep);
        }

        Self {
            state,
            key,
            subject,
            kept,
            always_kept,
            allows_edits: false,
        }
    }

    fn for_exclusions(self) -> Self {
        Self {
            allows_edits: true,
            ..self
        }
    }
}

impl Segments for KnownSegments<'_> {
    fn find(&self, key: &str) -> Option<(Segment, Vec<u64>)> {
        let environment = &self.subject.environment;
        let listed = self
            .state
            .segment_units(environment, key)
            .map(|(shards, _)| shards.concat());
        Some((
            self.state.segment(environment, key)?,
            listed.unwrap_or_default(),
        ))
    }

    fn hash(&self, user: UnitId<'_>) -> u64 {
        self.key.hash(user)
    }

    fn keeps(&self, attribute: &str) -> bool {
        DEFAULT_KEEP.contains(&attribute) || self.kept.iter().any(|kept| kept == attribute)
    }

    fn always_kept(&self, attribute: &str) -> bool {
        DEFAULT_KEEP.contains(&attribute) || self.always_kept.iter().any(|kept| kept == attribute)
    }

    fn was_recorded(&self, segment: &Segment) -> bool {
        let opened_ms = self.subject.span.opened_ms;
        // A node of an earlier release may have recorded some of the exposures.
        let is_among_first = || {
            let all = self
                .state
                .segments(&self.subject.environment, "", usize::MAX);
            all.iter()
                .filter(|stored_segment| !stored_segment.clauses.is_empty())
                .take(MAX_SEGMENTS)
                .any(|recorded_segment| recorded_segment.name == segment.name)
        };
        let defined_ms = if self.allows_edits {
            segment.create_time.as_ref().map(unix_ms)
        } else {
            Name::parse(&segment.name, Collection::Segments)
                .ok()
                .and_then(|name| self.state.segment_defined_ms(name.environment, name.id))
        };

        !segment.clauses.is_empty()
            && defined_ms.is_some_and(|ms| ms <= opened_ms)
            && (is_among_first() || self.state.records_all_segments_since(opened_ms))
    }

    fn was_edited(&self, segment: &Segment) -> bool {
        let edited = segment.update_time.as_ref().map(unix_ms);
        edited.is_none_or(|ms| ms > self.subject.span.opened_ms)
    }
}

/// The segments that a phase's result leaves out. A holdout has none.
fn excluded(state: &State, subject: &Subject) -> Vec<String> {
    let inputs = state
        .result_inputs(subject.number, subject.phase)
        .filter(|_| subject.holdout.is_empty());
    inputs.unwrap_or_default().excluded_segments
}

/// When a segment, or one that it names, was last edited.
pub(crate) fn edit_ms(state: &State, environment: &str, segment: &str) -> i64 {
    let parts = state.segment_with_parts(environment, segment);
    let times = parts
        .iter()
        .filter_map(|part| state.segment(environment, part)?.update_time);
    times.map(|time| unix_ms(&time)).max().unwrap_or(0)
}

/// The users of a result, and its excluded segments without their counts. The audience keeps the users of one that is unavailable.
pub(super) fn of_result(
    state: &State,
    key: &UnitKey,
    subject: &Subject,
) -> (Audience, Vec<ExcludedSegment>) {
    let known = KnownSegments::new(state, key, subject).for_exclusions();
    let mut audience = Audience::default();
    let mut segments = Vec::new();
    for segment in excluded(state, subject) {
        let edit_ms = edit_ms(state, &subject.environment, &segment);
        let is_edited = edit_ms > subject.span.opened_ms;
        segments.push(ExcludedSegment {
            unavailable: audience
                .exclude(&segment, &known)
                .err()
                .map(String::from)
                .unwrap_or_default(),
            edit_ms: if is_edited { edit_ms } else { 0 },
            users: Vec::new(),
            segment,
        });
    }
    (audience, segments)
}

/// The result's users, less those whom the request filters out.
pub(super) fn of_query(
    state: &State,
    key: &UnitKey,
    subject: &Subject,
    request: &QueryExperimentRequest,
) -> Result<Audience, Status> {
    let known = KnownSegments::new(state, key, subject);
    let mut audience = Audience::or_refusal(&request.filter, &request.exclude_segments, &known)
        .map_err(refused)?;

    let segments = excluded(state, subject);
    if request.with_excluded {
        if segments.is_empty() {
            let message = "applies only to an experiment that excludes a segment; leave it out";
            return Err(refusal::invalid("with_excluded", true, message));
        }
        return Ok(audience);
    }

    let known = known.for_exclusions();
    for segment in segments {
        audience.exclude(&segment, &known).map_err(|cause| {
            unavailable(format!(
                "the result leaves out the segment '{segment}', but {}",
                cause.message
            ))
            .hint(featureops_text::internal::hints::join(
                "a query with --with-excluded counts everyone",
                cause.hint,
            ))
        })?;
    }
    Ok(audience)
}

/// Says what a query does with the users whom the result leaves out.
pub(super) fn note_of(question: &Question) -> Option<QueryNote> {
    let segments = excluded(&question.state, &question.plan.subject).join(", ");
    let text = if question.request.with_excluded {
        format!("unlike the result, these figures count the users of {segments}")
    } else {
        format!("like the result, these figures leave out the users of {segments}")
    };
    (!segments.is_empty()).then(|| note("excluded", text))
}

/// Checks that the history can tell the members of each segment that `given` newly excludes, back to the start of the phase.
///
/// # Errors
/// A segment reads an attribute that was not recorded.
pub fn check_can_exclude(state: &State, key: &UnitKey, given: &Experiment) -> Result<(), Status> {
    let name = Name::parse(&given.name, Collection::Experiments)
        .map_err(refusal::bad_name("experiment.name"))?;

    // The write itself refuses an experiment that has not started, and a segment that does not exist.
    let Ok((subject, phase)) = of_experiment(state, name, 0) else {
        return Ok(());
    };
    let is_new = |segment: &&String| {
        !phase.experiment.excluded_segments.contains(segment)
            && state.segment(name.environment, segment).is_some()
    };

    let mut known = KnownSegments::new(state, key, &subject);
    known.kept.clone_from(&known.always_kept);
    let mut added = given.excluded_segments.iter().filter(is_new);
    added
        .try_for_each(|segment| Audience::default().exclude(segment, &known))
        .map_err(refused)
}
