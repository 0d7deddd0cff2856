//! A query's request, resolved against one copy of the state, and its answer.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use featureops_core::ingest::fixed_point::scaled;
use featureops_core::ingest::properties::account_property;
use featureops_core::refusal;
use featureops_core::refusal::Hinted as _;
use featureops_decision::confidence::planned_for_pair;
use featureops_decision::result::users::tuned_users;
use featureops_evaluation::events::Filter;
use featureops_evaluation::{ANONYMOUS_ID_ATTRIBUTE, UnitKey};
use featureops_history::dates::Dates;
use featureops_history::entries::encode_own;
use featureops_history::format::Table;
use featureops_history::plan::{MetricPlan, Plan, Subject};
use featureops_history::query::{self, Answer, note};
use featureops_history::source::{Progress, Source};
use featureops_history::sql::{self, Dialect, Location};
use featureops_history::tables::coverage::in_query;
use featureops_proto::internal::TRAITS_EVENT;
use featureops_proto::internal::cut::Cut;
use featureops_proto::v1::metric::{Direction, Kind};
use featureops_proto::v1::{
    DecisionInputs, Experiment, HistoryGap, Metric, Outcome, QueryExperimentRequest, QueryResult,
    QueryRow,
};
use featureops_proto::{Collection, Name, timestamp, unix_ms};
use featureops_state::State;
use featureops_state::history::HISTORY;
use featureops_state::loads::complete_ms;
use featureops_values::zone::Calendar;
use featureops_values::{ID_BYTES_MAX, UnitId};
use tonic::Status;

use super::other_experiment::OtherExperiment;
use super::{
    History, audience, coverage, gaps_of_plan, holdout, ledger, loads, parts, unavailable,
};

const MAX_METRICS: usize = 16;
/// Gaps that a refusal names.
const MAX_CAUSES: usize = 4;
const MAX_OWN_EVENTS: usize = 5_000_000;
const MAX_OWN_BYTES: usize = 256 << 20;
const MAX_OWN_NAMES: usize = 1_000;
/// Events and exposures may arrive this much later than they happened.
const LATE_MS: i64 = 72 * 3_600_000;

/// Events that a caller brings, as files in memory.
#[derive(Default)]
pub struct OwnEvents {
    files: Vec<Bytes>,
    names: BTreeSet<String>,
    /// The names of those whose rows may link a visitor to a user.
    linking_names: BTreeSet<String>,
    /// By name.
    rows: BTreeMap<String, u64>,
    events: usize,
    /// Some are the rows of a table of users.
    has_users: bool,
}

impl OwnEvents {
    /// Gives events the hashes of their accounts, under the names that stored events have them. Call it before [`Self::add`].
    pub fn name_accounts(state: &State, environment: &str, key: &UnitKey, events: &mut [Outcome]) {
        let experiments = state.experiments(environment, "", usize::MAX).into_iter();
        let attributes =
            BTreeSet::from_iter(experiments.map(|experiment| experiment.unit_attribute));
        for attribute in attributes.iter().filter(|attribute| !attribute.is_empty()) {
            for event in events.iter_mut() {
                let account = key.hash_account(attribute, event.attributes.get(attribute));
                let property = account.map(|hash| account_property(attribute, hash));
                event.attributes.extend(property);
            }
        }
    }

    /// # Errors
    /// There are too many, or one has no user or no finite value.
    pub fn add(
        &mut self,
        environment: &str,
        key: &UnitKey,
        events: &[Outcome],
    ) -> Result<(), Status> {
        if events.is_empty() {
            return Ok(());
        }
        if events.iter().any(|event| {
            UnitId::of_text(&event.unit).is_err()
                || event.value.is_some_and(|value| !value.is_finite())
        }) {
            return Err(refusal::invalid(
                "events",
                "",
                format!(
                    "each needs a user of at most {ID_BYTES_MAX} bytes, and a value that is finite or absent"
                ),
            ));
        }

        let hash = |event: &Outcome| {
            let user = UnitId::of_text(&event.unit);
            let anonymous = UnitId::of(event.attributes.get(ANONYMOUS_ID_ATTRIBUTE));
            (
                user.map_or(0, |id| key.hash(id)),
                anonymous.map_or(0, |id| key.hash(id)),
            )
        };

        self.files
            .push(encode_own(environment, events, &hash).map_err(Status::internal)?);
        let is_user = |event: &&Outcome| event.metric == TRAITS_EVENT && event.event_time.is_none();
        self.has_users |= events.iter().any(|event| is_user(&event));
        self.names.extend(
            events
                .iter()
                .filter(|event| !is_user(event))
                .map(|event| event.metric.clone()),
        );

        let linking = events
            .iter()
            .filter(|event| event.attributes.contains_key(ANONYMOUS_ID_ATTRIBUTE));
        self.linking_names
            .extend(linking.map(|event| event.metric.clone()));

        events
            .iter()
            .for_each(|event| *self.rows.entry(event.metric.clone()).or_default() += 1);
        self.events += events.len();
        let bytes: usize = self.files.iter().map(Bytes::len).sum();
        if self.events > MAX_OWN_EVENTS || bytes > MAX_OWN_BYTES || self.names.len() > MAX_OWN_NAMES
        {
            let fix = "are too many: at most 5,000,000 with 1,000 names, in 256 MiB; add them up by user first";
            return Err(refusal::invalid("events", self.events, fix));
        }

        Ok(())
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.events == 0
    }
}

pub struct Question {
    pub(super) state: State,
    pub(super) request: QueryExperimentRequest,
    pub(super) plan: Plan,
    /// Absent for a holdout.
    pub(super) phase: Option<Phase>,
    /// The experiment by whose variants it is broken down.
    other: Option<OtherExperiment>,
    own_events: OwnEvents,
    /// Names among `own` that no metric reads.
    unread_events: Vec<String>,
}

/// One phase of an experiment.
pub(super) struct Phase {
    pub experiment: Experiment,
    /// From 1.
    pub number: u32,
    pub is_last: bool,
    /// As of its end, or of now.
    pub inputs: DecisionInputs,
}

/// `phase` counts from 1, and 0 is the last one.
pub(super) fn of_experiment(
    state: &State,
    name: Name<'_>,
    phase: u32,
) -> Result<(Subject, Phase), Status> {
    let view = state.experiment_view(name.environment, name.id);
    let view = view.ok_or_else(|| {
        refusal::not_found(
            "name",
            &Name::format(name.environment, Collection::Experiments, name.id),
        )
    })?;

    let experiment = view.experiment;
    let mut subject = Subject::default();
    let spans = state.phase_spans(experiment.number);
    let number = if phase == 0 {
        spans.len()
    } else {
        phase as usize
    };

    let Some(span) = number.checked_sub(1).and_then(|at| spans.get(at)) else {
        return Err(match spans.len() {
            0 => unavailable(format!("'{}' has not started, so it has no users", name.id)),
            last => refusal::invalid(
                "phase",
                phase,
                format!("does not exist; the last one is {last}"),
            ),
        });
    };

    let earlier = state.earlier_phases(experiment.number);
    let is_last = number == spans.len();
    let inputs = earlier
        .get(number - 1)
        .filter(|_| !is_last)
        .and_then(|earlier_phase| earlier_phase.inputs.clone());

    let inputs = inputs.unwrap_or(view.inputs);
    subject.environment = name.environment.to_owned();
    subject.now_ms = state.log_time_ms();
    subject.halvings = ledger::halvings(&inputs);
    subject.allocation_versions = inputs.allocation_version;
    subject.runs = state
        .result_inputs(experiment.number, span.id)
        .map(|result_inputs| result_inputs.runs)
        .unwrap_or_default();

    subject.phase = span.id;
    subject.span = span.generation;
    subject.number = experiment.number;
    subject.has_earlier_phase = number > 1;
    subject.learns = experiment.policy() != featureops_proto::v1::experiment::Policy::Fixed;
    subject.experiments = vec![name.id.to_owned()];
    subject.variants = experiment
        .arms
        .iter()
        .map(|arm| arm.variant.clone())
        .collect();

    subject.covariates = experiment
        .covariates
        .iter()
        .map(|covariate| covariate.attribute.clone())
        .collect();

    subject.is_external = experiment.external.is_some();
    subject
        .unit_attribute
        .clone_from(&experiment.unit_attribute);
    subject.last_enrollment_ms = experiment.enrollment_close_time.as_ref().map(unix_ms);
    subject.linking_events = coverage::linking_events(state, name.environment);
    subject.planned_users = planned_for_pair(tuned_users(&inputs), experiment.arms.len());
    Ok((
        subject,
        Phase {
            experiment,
            number: number as u32,
            is_last,
            inputs,
        },
    ))
}

/// Events of the names in `replaced` come from the caller, so their loads do not matter.
pub(super) fn new_plan(
    state: &State,
    subject: Subject,
    mut metrics: Vec<MetricPlan>,
    replaced: &BTreeSet<String>,
) -> Plan {
    for metric in &mut metrics {
        let events = metric
            .measures
            .iter()
            .filter(|measure| !replaced.contains(&measure.event));
        metric.loaded_ms = events
            .filter_map(|measure| complete_ms(state, &subject.environment, &measure.event))
            .min();
        coverage::add(state, &subject, metric, replaced);
    }
    Plan::new(subject, metrics, |value, scale| scaled(value, scale).ok())
}

fn check_caps(request: &QueryExperimentRequest) -> Result<(), Status> {
    match (request.cap, request.cap_quantile) {
        (Some(cap), Some(_)) => Err(refusal::invalid(
            "cap",
            cap,
            "cannot be combined with cap_quantile; choose one",
        )),
        (Some(cap), _) if !(cap.is_finite() && cap > 0.0) => {
            Err(refusal::invalid("cap", cap, "must be a number above 0"))
        }
        (_, Some(level)) if !(0.5..1.0).contains(&level) => Err(refusal::invalid(
            "cap_quantile",
            level,
            "must be at least 0.5 and below 1, such as 0.99",
        )),
        _ => Ok(()),
    }
}

impl Question {
    /// The environment that a request is about.
    ///
    /// # Errors
    /// Its name is neither an experiment's nor a holdout's.
    pub fn environment(request: &QueryExperimentRequest) -> Result<&str, Status> {
        let name = Name::parse(&request.name, Collection::Holdouts)
            .or_else(|_| Name::parse(&request.name, Collection::Experiments));
        name.map(|name| name.environment)
            .map_err(refusal::bad_name("name"))
    }

    /// # Errors
    /// The request names something that does not exist or does not fit together.
    pub fn new(
        state: State,
        key: &UnitKey,
        request: QueryExperimentRequest,
        own_events: OwnEvents,
    ) -> Result<Self, Status> {
        let environment = Self::environment(&request)?;
        let (mut subject, phase) = match Name::parse(&request.name, Collection::Experiments) {
            Ok(name) => of_experiment(&state, name, request.phase)
                .map(|(subject, phase)| (subject, Some(phase)))?,
            Err(_) => {
                let name = Name::parse(&request.name, Collection::Holdouts)
                    .map_err(refusal::bad_name("name"))?;
                (holdout::subject(&state, name, &request)?, None)
            }
        };

        if phase.is_some() && request.since.is_some() {
            return Err(refusal::invalid("since", "", "applies only to a holdout")
                .hint("limit an experiment with --from and --until"));
        }

        subject.after_stop = request.after_stop;
        let mut linking = BTreeSet::from_iter(subject.linking_events.drain(..));
        linking.extend(own_events.linking_names.iter().cloned());
        subject.linking_events.extend(linking);
        let experiment = phase.as_ref().map(|phase| &phase.experiment);
        let mut keys = request.metrics.clone();
        keys.extend(
            experiment
                .iter()
                .filter(|_| request.metrics.is_empty())
                .map(|experiment| experiment.primary_metric.clone()),
        );

        let mut seen = BTreeSet::new();
        keys.retain(|key| seen.insert(key.clone()));
        if !(1..=MAX_METRICS).contains(&keys.len()) {
            return Err(
                refusal::invalid("metrics", keys.len(), "name 1 to 16 metrics")
                    .hint("name them with --metric"),
            );
        }

        check_caps(&request)?;
        if request.per_user && subject.unit_attribute.is_empty() {
            return Err(refusal::invalid(
                "per_user",
                true,
                "applies only to an experiment that is randomized by an attribute",
            ));
        }

        let find = |key: &str| state.metric(environment, key);
        let of_file = |key: &String| Metric {
            name: Name::format(environment, Collection::Metrics, key),
            event: key.clone(),
            kind: Kind::Mean.into(),
            direction: Direction::HigherIsBetter.into(),
            ..Metric::default()
        };

        let plan_of = |key: &String| {
            let metric = find(key).or_else(|| own_events.names.contains(key).then(|| of_file(key)));
            let metric = metric.ok_or_else(|| {
                refusal::invalid("metrics", key, "is no metric; create it first")
                    .hint("define it with 'featureops metric set'")
            })?;

            let mut plan = MetricPlan::new(&metric, (&request.event_filter, request.cap), &find)
                .map_err(|error| refusal::invalid("metrics", key, error))
                .hint(Filter::hint(&request.event_filter))?;
            plan.key.clone_from(key);
            if phase.is_none() && !request.complete_windows {
                plan.follow_to_the_end();
            }
            if let Some(level) = request.cap_quantile {
                plan.cap_at_quantile(level)
                    .map_err(|error| refusal::invalid("metrics", key, error))?;
            }

            Ok(plan)
        };

        let metrics = keys
            .iter()
            .map(plan_of)
            .collect::<Result<Vec<_>, Status>>()?;

        let unread_events = unread_events(&request, &metrics, &own_events)?;

        let audience = audience::of_query(&state, key, &subject, &request)?;
        let other = OtherExperiment::of(&state, &subject, &request)?;
        let mut plan = new_plan(&state, subject, metrics, &own_events.names);
        let dates = Dates::of(&request).map_err(|message| {
            refusal::coded(featureops_proto::ErrorCode::InvalidArgument, message)
        })?;
        plan.audience = audience
            .activated_by(&request.activation_event)
            .within(dates);
        plan.by = request.by.clone();
        plan.per_user = request.per_user;
        plan.complete_windows = request.complete_windows;
        if other.is_some() {
            OtherExperiment::break_down(&mut plan);
        }
        Ok(Self {
            other,
            state,
            request,
            plan,
            phase,
            own_events,
            unread_events,
        })
    }

    #[must_use]
    pub fn plan(&self) -> &Plan {
        &self.plan
    }

    /// Why the query has no SQL, if it has none.
    #[must_use]
    pub fn sql_obstacle(&self) -> Option<&'static str> {
        sql::obstacle(&self.plan).or((!self.own_events.is_empty())
            .then_some("a query with events of your own runs only on the node"))
    }

    fn phase_number(&self) -> u32 {
        self.phase.as_ref().map_or(0, |phase| phase.number)
    }

    pub(super) fn open(
        &self,
        history: &History,
        progress: Arc<Progress>,
    ) -> Result<Source, Status> {
        let subject = &self.plan.subject;
        let mut source = history.open(
            &self.state,
            subject.span.opened_ms,
            subject.period(),
            progress,
        )?;

        if subject.lacks_ledger() {
            super::add_older_sign_ins(&mut source, &self.state, subject.period().0);
        }
        for file in &self.own_events.files {
            source.add_own(file.clone(), self.own_events.names.iter().cloned());
        }
        Ok(source)
    }

    pub(super) fn gaps(&self) -> Vec<HistoryGap> {
        let subject = &self.plan.subject;
        gaps_of_plan(
            &self.state,
            &self.plan,
            subject.end_ms() + LATE_MS,
            &self.own_events.names,
        )
    }

    /// The periods that have to be loaded again.
    pub(super) fn load_gaps(&self) -> Vec<HistoryGap> {
        let mut gaps = Vec::new();
        for metric in &self.plan.metrics {
            gaps.extend(
                metric
                    .coverage
                    .iter()
                    .flat_map(|coverage| &coverage.gaps)
                    .map(|gap| in_query(metric, gap)),
            );
        }
        gaps
    }

    /// Runs the query on this node. It blocks.
    ///
    /// # Errors
    /// The history has nothing about it, or it names an attribute that no user has.
    pub fn run(&self, history: &History, progress: Arc<Progress>) -> Result<QueryResult, Status> {
        let source = self.open(history, Arc::clone(&progress))?;
        let mut answer = match &self.other {
            Some(other) => other.run(self, history, &source, progress)?,
            None => query::run_or_refusal(&source, &self.plan).map_err(super::refused)?,
        };
        answer.result.gaps.splice(..0, source.gaps());
        self.finish(answer, "local")
    }

    /// One statement for each metric, and the files that they cannot see. `root` is where the engine finds the current files.
    ///
    /// # Errors
    /// There are no files to run them on.
    pub fn statements(
        &self,
        dialect: Dialect,
        (stored_root, root): (&str, &str),
    ) -> Result<(Vec<String>, Vec<HistoryGap>), Status> {
        let (here, elsewhere): (Vec<_>, Vec<_>) =
            parts(&self.state).partition(|part| part.root == stored_root);
        let has = |table: Table| {
            here.iter()
                .any(|part| part.files.contains_key(table.name()))
        };

        if let Some(table) = [Table::Exposures, Table::Events]
            .into_iter()
            .find(|table| !has(*table))
        {
            return Err(unavailable(format!(
                "the history has no {} in {root} yet",
                table.name()
            )));
        }

        let mut location = Location::default();
        location.root = root.to_owned();
        location.has_links = has(Table::Links);
        location.loads = loads::replaced(&self.state);
        let moved = elsewhere.iter().filter(|part| {
            part.last_ms >= self.plan.subject.span.opened_ms && !part.files.is_empty()
        });
        let gap = moved.map(|part| part.last_ms).max().map(|end_ms| HistoryGap {
            start_time: None,
            end_time: Some(timestamp(end_ms)),
            text: "earlier files are under the history's previous url, which SQL does not read; use --local"
                .to_owned(),
        });

        let statements = self
            .plan
            .metrics
            .iter()
            .map(|metric| sql::statement(dialect, &location, &self.plan, metric));

        Ok((statements.collect(), Vec::from_iter(gap)))
    }

    /// The users in an engine's rows and those who may be in no file yet, if the rows are about everyone.
    #[must_use]
    pub fn enrolled_at_most(&self, rows: &[QueryRow]) -> Option<u64> {
        let is_everyone = self.plan.audience.is_everyone() && !self.plan.complete_windows;
        let metric = self
            .plan
            .metrics
            .iter()
            .find(|metric| is_everyone && metric.has_plain_totals())?;
        let users: u64 = rows
            .iter()
            .filter(|row| row.metric == metric.key)
            .map(|row| u64::from(row.users))
            .sum();
        Some(
            users
                + self
                    .state
                    .outbox(HISTORY)
                    .map_or(0, |outbox| outbox.records()),
        )
    }

    /// A result that holds only SQL.
    #[must_use]
    pub fn printed(&self, sql: String, more: Vec<HistoryGap>) -> QueryResult {
        let gaps = [self.gaps(), self.load_gaps(), more].concat();
        QueryResult {
            name: self.request.name.clone(),
            sql,
            complete: gaps.is_empty(),
            gaps,
            phase: self.phase_number(),
            exploratory: self.is_exploratory(),
            ..QueryResult::default()
        }
    }

    fn is_exploratory(&self) -> bool {
        let request = &self.request;
        let is_declared = |key: &String| {
            self.phase
                .as_ref()
                .map(|phase| &phase.experiment)
                .is_some_and(|experiment| {
                    experiment.primary_metric == *key
                        || experiment.secondary_metrics.contains(key)
                        || experiment
                            .guardrails
                            .iter()
                            .any(|guardrail| guardrail.metric == *key)
                })
        };

        !(self.is_unfiltered()
            && self.plan.by.is_empty()
            && !request.with_excluded
            && self
                .plan
                .metrics
                .iter()
                .all(|metric| is_declared(&metric.key)))
    }

    /// Whether it is about all of the result's users and all of their events.
    pub(super) fn is_unfiltered(&self) -> bool {
        let request = &self.request;
        self.plan.audience.is_unfiltered()
            && request.event_filter.is_empty()
            && request.cap.or(request.cap_quantile).is_none()
            && !(request.after_stop && self.plan.subject.span.closed_ms != 0)
            && self.own_events.is_empty()
    }

    fn mark_rates(&self, result: &mut QueryResult) {
        let tables = [
            &mut result.rows,
            &mut result.steps,
            &mut result.by_day,
            &mut result.by_days_since_exposure,
        ];
        for row in tables.into_iter().flatten() {
            row.is_rate = self
                .plan
                .metrics
                .iter()
                .any(|metric| metric.key == row.metric && metric.is_rate());
        }
    }

    /// A node may lack the database of zones that its caller has, which must not fail the whole query.
    fn name_time_zone(&self, result: &mut QueryResult) {
        let zone = &self.request.time_zone;
        if Calendar::named(zone).is_some() {
            result.time_zone.clone_from(zone);
        } else if !zone.is_empty() {
            let text = format!("the node knows no time zone '{zone:.64}', so days are in UTC");
            result.notes.push(note("time_zone", text));
        }
    }

    /// Completes an engine's answer.
    ///
    /// # Errors
    /// It has no users, and a gap may be the reason.
    pub fn finish(&self, mut answer: Answer, engine: &str) -> Result<QueryResult, Status> {
        let mut result = std::mem::take(&mut answer.result);
        result.gaps.splice(..0, self.gaps());
        if let Some((phase, enrolled)) = self
            .phase
            .as_ref()
            .zip(answer.enrolled)
            .filter(|_| result.gaps.is_empty())
        {
            let text = ledger::missing_users(&self.state, &self.plan.subject, phase, enrolled);
            result.gaps.extend(text.map(|text| HistoryGap {
                text,
                ..HistoryGap::default()
            }));
        }

        if !result.gaps.is_empty() && result.rows.is_empty() && self.plan.audience.is_unfiltered() {
            let causes = Cut::new(&result.gaps, MAX_CAUSES).map(|gap| &gap.text);
            return Err(unavailable(format!(
                "the history has no user of this experiment; {}",
                causes.joined("; ")
            )));
        }

        result.name = self.request.name.clone();
        result.engine = engine.to_owned();
        result.phase = self.phase_number();
        result.gaps.extend(self.load_gaps());
        result.complete = result.gaps.is_empty();
        result.exploratory = self.is_exploratory();
        self.name_time_zone(&mut result);
        if result.rows.is_empty() {
            result.notes.push(note(
                "no_users",
                "no user has enrolled, or none is left after the filters",
            ));
        }

        let Subject {
            runs,
            allocation_versions,
            ..
        } = &self.plan.subject;

        if runs.len() > 1 || runs.is_empty() && *allocation_versions > 1 {
            let text = "the weights changed, so lifts compare users who enrolled under the same weights, and may differ from the ratio of the means; \
                        a quantile's lift is not adjusted in this way";
            result.notes.push(note("reallocated", text));
        }

        result.notes.extend(ledger::sample_note(&self.plan.subject));
        result.notes.extend(audience::note_of(self));
        if !self.unread_events.is_empty() {
            let rows = self
                .unread_events
                .iter()
                .filter_map(|name| self.own_events.rows.get(name))
                .sum();

            let read = self
                .plan
                .metrics
                .iter()
                .flat_map(|metric| &metric.measures)
                .map(|measure| measure.event.as_str());

            let text = format!(
                "no metric of this query reads these events of your table: {:.500}. That leaves out {}; the metrics read '{}'",
                self.unread_events.join(", "),
                featureops_text::format::plural(rows, "row"),
                Vec::from_iter(BTreeSet::from_iter(read)).join("', '")
            );

            result.notes.push(note("unread_events", text));
        }

        let attribute = &self.plan.subject.unit_attribute;
        let is_whole = self.plan.by.is_empty() && self.plan.audience.is_everyone();
        if !(attribute.is_empty() || is_whole) {
            let text = format!(
                "breakdowns, filters and exclusions apply to a whole {attribute}: all of its users have the attributes of its first \
                 exposure, and one excluded user removes them all"
            );

            result.notes.push(note("whole_units", text));
        }

        if self.own_events.has_users {
            let text = "your table has no times, so use only attributes that were fixed before the exposure; one that the variant \
                        can change biases the comparison";
            result.notes.push(note("user_table", text));
        }

        self.mark_rates(&mut result);
        self.note_holdout_period(&mut result);
        self.note_holdout_unit(&mut result);
        self.check_holdout_share(&mut result);
        ledger::compare(self, &answer, &mut result);
        Ok(result)
    }
}

/// The names of the query's own events that no metric reads. It is an error if that is all of them.
fn unread_events(
    request: &QueryExperimentRequest,
    metrics: &[MetricPlan],
    own_events: &OwnEvents,
) -> Result<Vec<String>, Status> {
    let is_read = |name: &&String| {
        **name == request.activation_event
            || metrics
                .iter()
                .flat_map(|metric| &metric.measures)
                .any(|measure| measure.event == **name)
    };

    let unread_events: Vec<String> = own_events
        .names
        .iter()
        .filter(|name| !is_read(name))
        .cloned()
        .collect();

    if !unread_events.is_empty() && unread_events.len() == own_events.names.len() {
        let read: Vec<&str> = metrics
            .iter()
            .flat_map(|metric| &metric.measures)
            .map(|measure| measure.event.as_str())
            .collect();

        let fix = format!(
            "no row would be used, because the metrics read '{}'; correct the column event, or --metric",
            read.join("', '")
        );

        return Err(refusal::invalid("events", unread_events.join(", "), fix));
    }

    Ok(unread_events)
}
