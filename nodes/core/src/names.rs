//! Finds the names in a write that nothing answers to, such as a misspelt attribute in a rule.
//!
//! The state machine refuses an unknown segment, variant or team. It must accept the names that are checked here, because
//! what they name may come later. So they are findings, and a name that is merely new gives none before there is traffic.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use featureops_cluster::environment::BoxFuture;
use featureops_evaluation::{Bound, TARGETING_KEY_ATTRIBUTE};
use featureops_proto::internal::PRODUCTION;
use featureops_proto::internal::flag::split_attributes;
use featureops_proto::internal::names::EVERY_ENVIRONMENT;
use featureops_proto::log::entry::Command;
use featureops_proto::log::{Entry, PutRecord};
use featureops_proto::v1::{self, Condition, GuardRule, SeenAttribute, metric, schedule};
use featureops_state::State;
use featureops_state::consequences::{Finding, Findings, Kind, NameKind};
use featureops_state::guards::rules::{matches, parse_filter};
use featureops_state::store::{CLUSTER, Resource};
use featureops_state::telemetry::TOTALS;
use featureops_text::format::key_of;
use featureops_text::nearest::{misspelt, nearest};
use futures_util::future::join_all;
use prost::Message as _;
use prost_types::value::Kind as Value;

use crate::Core;
use crate::access::grant::Grant;
use crate::consequences;
use crate::gather::messages::USERS_FOR_NAMES;
use crate::gather::{Gathered, Question, SentAttributes, Wait, gather, has_peers};

/// Bounds the questions that are under way for one write.
const MAX_QUESTIONS: usize = 16;
/// How far back a series of telemetry counts as known.
const TELEMETRY_MS: i64 = 3_600_000;
/// The series that a node derives from spans.
const SPAN_SERIES: [&str; 2] = ["server_spans.error", "server_spans.duration"];
/// Bounds the comparisons of one write, which can import thousands of flags.
const MAX_FINDINGS: usize = 50;
/// Bounds the calls of [`check_slip`] for one list in a request.
pub const MAX_CHECKED_NAMES: usize = 50;

/// What the commands newly name and no node knows. Call it before they apply.
///
/// It waits for other nodes only if a command adds an attribute, so a kill switch never does.
#[inline(never)]
pub fn unknown_in<'a>(
    core: &'a Core,
    commands: &'a [Command],
    grant: Option<&'a Arc<Grant>>,
) -> BoxFuture<'a, Findings> {
    Box::pin(async move {
        let steps: Vec<Command> = commands.iter().flat_map(steps_of).collect();
        let commands: Vec<&Command> = commands.iter().chain(&steps).collect();
        let mut check = Check::new(core, grant);
        check.commands = &commands;
        check.all_commands();
        if check.gather_wanted().await {
            check.all_commands();
        }
        check.findings
    })
}

/// Warns the caller of a list that is filtered by an environment that does not exist.
pub fn check_environment_filter(core: &Core, grant: Option<&Arc<Grant>>, id: &str) {
    let mut check = Check::new(core, grant);
    let known = BTreeSet::from_iter(check.environments());
    let subject = featureops_proto::internal::names::environment(id);
    check.compare(&subject, NameKind::Environment, id, &known, true);
    consequences::report(check.findings, None);
}

/// Warns the caller of a list that is filtered by a flag that does not exist. The cluster's own lists have no environment.
pub fn check_flag_filter(core: &Core, grant: Option<&Arc<Grant>>, environment: &str, flag: &str) {
    if flag.is_empty() || grant.is_some_and(|grant| !grant.covers_flag(flag)) {
        return;
    }

    let mut check = Check::new(core, grant);
    let environments = match environment {
        CLUSTER => check.environments(),
        named => vec![named.to_owned()],
    };
    if let Some(known) = check.flags_unless_known(&environments, flag) {
        let near = nearest(flag, known.iter().map(String::as_str));
        let parent = environments.first().map_or(PRODUCTION, String::as_str);
        let subject = featureops_proto::internal::names::environment(parent);
        check.add_unknown(&subject, NameKind::Flag, flag, near);
    }
    consequences::report(check.findings, None);
}

/// Warns the caller who assesses a draft, as its write would.
pub async fn check_draft(core: &Core, grant: Option<&Arc<Grant>>, name: &str, draft: &v1::Flag) {
    let mut check = Check::new(core, grant);
    check.flag(name, draft);
    if check.gather_wanted().await {
        check.flag(name, draft);
    }

    // A draft with variants may be of a new flag.
    if draft.variants.is_empty() {
        check.flag_key(name, key_of(name));
    }
    consequences::report(check.findings, None);
}

/// Warns of a slip in an attribute that a request only reads by. An empty name is none.
pub async fn check_attribute(core: &Core, parent: &str, name: &str) {
    if name.is_empty() {
        return;
    }

    let environments = if parent == EVERY_ENVIRONMENT {
        core.replica
            .read(|state| state.environments_after("", usize::MAX))
    } else {
        vec![environment_of(parent).to_owned()]
    };

    let mut known = BTreeSet::new();
    for environment in &environments {
        let gathered = gather(core, Question::names(environment), Wait::Brief).await;
        known.extend(gathered.attributes().sent.into_iter().map(|seen| seen.name));
    }

    let mut check = Check::new(core, None);
    check.compare(parent, NameKind::Attribute, name, &known, false);
    consequences::report(check.findings, None);
}

/// Warns of a slip in a name that a request only reads by, such as the metric of a search. An empty name is none.
pub fn check_slip(core: &Core, parent: &str, kind: NameKind, name: &str) {
    if name.is_empty() {
        return;
    }

    let mut check = Check::new(core, None);
    let environment = environment_of(parent);
    let known = match kind {
        NameKind::Metric => check.metric_keys(environment).into_iter().collect(),
        NameKind::Property => {
            let read = |state: &State| state.received_events(environment);
            let received = core.replica.read(read).events;
            received.iter().flat_map(properties_of).cloned().collect()
        }
        NameKind::Team => core.replica.read(|state| {
            let teams = state.stored_in::<v1::Team>(CLUSTER, "");
            teams.map(|team| team.id).collect()
        }),
        _ => BTreeSet::new(),
    };

    // The other names may be of something that is yet to arrive.
    check.compare(parent, kind, name, &known, kind == NameKind::Team);
    consequences::report(check.findings, None);
}

fn steps_of(command: &Command) -> Vec<Command> {
    let Command::SubmitChange(submit) = command else {
        return Vec::new();
    };
    let steps = submit.record.iter().flat_map(|record| &record.steps);
    steps
        .filter_map(|step| Entry::decode(step.entry.as_slice()).ok()?.command)
        .collect()
}

/// Empty for a resource of the whole cluster.
pub(crate) fn environment_of(resource: &str) -> &str {
    let rest = resource.strip_prefix("environments/").unwrap_or_default();
    rest.split('/').next().unwrap_or_default()
}

pub(crate) fn record_of<R: Resource>(put: &PutRecord) -> Option<R> {
    let collection = put.name.rsplit('/').nth(1)?;
    (collection == R::COLLECTION).then(|| R::decode(put.value.as_slice()).ok())?
}

/// What a definition reads from a user's context.
#[derive(Default)]
struct Reads<'a> {
    conditions: Vec<&'a Condition>,
    /// Those that users are split or grouped by.
    attributes: Vec<&'a str>,
}

impl<'a> Reads<'a> {
    fn of_flag(flag: &'a v1::Flag) -> Self {
        let rules = flag.rules.iter();
        Self {
            conditions: rules.flat_map(|rule| &rule.conditions).collect(),
            attributes: split_attributes(flag).map(String::as_str).collect(),
        }
    }

    fn of_segment(segment: &'a v1::Segment) -> Self {
        let clauses = segment.clauses.iter();
        Self {
            conditions: clauses.flat_map(|clause| &clause.conditions).collect(),
            attributes: Vec::new(),
        }
    }

    fn of_experiment(experiment: &'a v1::Experiment) -> Self {
        // A table brings its own columns.
        if experiment.external.is_some() {
            return Self::default();
        }

        let covariates = experiment.covariates.iter();
        let bandit = experiment.bandit.iter();
        let attributes = covariates
            .map(|covariate| &covariate.attribute)
            .chain(&experiment.dimensions)
            .chain(bandit.flat_map(|settings| &settings.attributes))
            .chain([&experiment.unit_attribute]);
        Self {
            conditions: Vec::new(),
            attributes: attributes.map(String::as_str).collect(),
        }
    }

    fn names(&self) -> BTreeSet<&'a str> {
        let compared = self.conditions.iter();
        compared
            .map(|condition| condition.attribute.as_str())
            .chain(self.attributes.iter().copied())
            .filter(|name| {
                !(name.is_empty() || name.starts_with('$') || *name == TARGETING_KEY_ATTRIBUTE)
            })
            .collect()
    }
}

/// Whether clients send this attribute, an object that holds it, or something inside it.
#[must_use]
pub fn is_sent(name: &str, sent: &[SeenAttribute]) -> bool {
    let holds = |outer: &str, inner: &str| {
        let rest = inner.strip_prefix(outer);
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
    };
    sent.iter()
        .any(|seen| holds(&seen.name, name) || holds(name, &seen.name))
}

/// A condition whose values have a type that clients do not send.
fn wrong_type(condition: &Condition, sent: &[SeenAttribute]) -> Option<Kind> {
    let seen = sent.iter().find(|seen| seen.name == condition.attribute)?;
    let type_of = |value: &prost_types::Value| match value.kind.as_ref()? {
        Value::NumberValue(_) => Some("number"),
        Value::BoolValue(_) => Some("boolean"),
        // A date may be sent as a number too.
        Value::StringValue(text) => {
            (!matches!(Bound::parse(text), Some(Bound::Date(..)))).then_some("text")
        }
        _ => None,
    };

    let written: Vec<&'static str> = condition.values.iter().filter_map(type_of).collect();
    let fits = |sent_type: &String| sent_type == "list" || written.contains(&sent_type.as_str());
    if seen.types.is_empty() || seen.types.iter().any(fits) || condition.options.is_some() {
        return None;
    }
    Some(Kind::WrongType {
        attribute: condition.attribute.clone(),
        sent: seen.types.clone(),
        written: written.first().copied()?,
    })
}

struct Check<'a> {
    core: &'a Core,
    grant: Option<&'a Arc<Grant>>,
    /// All commands of the write, because one may define what another names.
    commands: &'a [&'a Command],
    findings: Findings,
    /// What the nodes have said of their clients' attributes, by environment.
    gathered: BTreeMap<String, Gathered>,
    /// The environments about which the other nodes have yet to be asked.
    wanted: BTreeSet<String>,
}

impl<'a> Check<'a> {
    fn new(core: &'a Core, grant: Option<&'a Arc<Grant>>) -> Self {
        Self {
            core,
            grant,
            commands: &[],
            findings: Findings::default(),
            gathered: BTreeMap::new(),
            wanted: BTreeSet::new(),
        }
    }

    /// In a cluster this is empty at first, and notes the environment for [`Self::gather_wanted`].
    fn sent_in(&mut self, environment: &str) -> SentAttributes {
        if !self.gathered.contains_key(environment) && !self.wanted.contains(environment) {
            if has_peers(self.core) {
                self.wanted.insert(environment.to_owned());
            } else {
                let local = Gathered::local(self.core, &Question::names(environment));
                self.gathered.insert(environment.to_owned(), local);
            }
        }
        let gathered = self.gathered.get(environment);
        gathered.map(Gathered::attributes).unwrap_or_default()
    }

    /// Asks the nodes for the attributes that the check lacked. If there were any, it must be made again.
    async fn gather_wanted(&mut self) -> bool {
        let wanted = Vec::from_iter(std::mem::take(&mut self.wanted));
        if wanted.is_empty() {
            return false;
        }

        for environments in wanted.chunks(MAX_QUESTIONS) {
            let mut questions = Vec::new();
            for environment in environments {
                questions.push(gather(self.core, Question::names(environment), Wait::Brief));
            }
            let answers = join_all(questions).await;
            self.gathered
                .extend(environments.iter().cloned().zip(answers));
        }
        self.findings = Findings::default();
        true
    }

    fn all_commands(&mut self) {
        for command in self.commands {
            self.command(command);
        }
    }

    fn add(&mut self, subject: &str, kind: Kind) {
        let items = &mut self.findings.items;
        if items.iter().any(|finding| finding.kind == kind) {
            return;
        }
        if items.len() == MAX_FINDINGS {
            self.findings.left_out += 1;
            return;
        }

        let is_of_flag = matches!(
            subject.rsplit('/').nth(1),
            Some("flags" | "guards" | "rollouts")
        );
        items.push(Finding {
            subject: subject.to_owned(),
            flag: if is_of_flag { key_of(subject) } else { "" }.to_owned(),
            kind,
        });
    }

    fn add_unknown(&mut self, subject: &str, kind: NameKind, name: &str, nearest: Option<&str>) {
        let unknown = Kind::UnknownName {
            kind,
            name: name.to_owned(),
            nearest: nearest.map(str::to_owned),
        };
        self.add(subject, unknown);
    }

    /// Adds a name that is a slip away from a known one. In use, any unknown name is added.
    fn compare(
        &mut self,
        subject: &str,
        kind: NameKind,
        name: &str,
        known: &BTreeSet<String>,
        is_in_use: bool,
    ) {
        if known.contains(name) {
            return;
        }
        let known = || known.iter().map(String::as_str);
        match misspelt(name, known()) {
            Some(meant) => self.add_unknown(subject, kind, name, Some(meant)),
            None if is_in_use => self.add_unknown(subject, kind, name, nearest(name, known())),
            None => {}
        }
    }

    fn command(&mut self, command: &Command) {
        match command {
            Command::SetFlag(set) => set.flag.iter().for_each(|flag| self.flag(&flag.name, flag)),
            Command::SetSegment(set) => set.segment.iter().for_each(|new| self.segment(new)),
            Command::SetMetric(set) => set.metric.iter().for_each(|new| self.metric(new)),
            Command::ImportFlags(import) => {
                let segments = import.imported_segments.iter();
                segments
                    .filter_map(|imported| imported.set.as_ref()?.segment.as_ref())
                    .for_each(|segment| self.segment(segment));
                for flag in &import.flags {
                    self.flag(&flag.name, flag);
                }
            }
            Command::StartRollout(start) => {
                if let Some(rollout) = &start.rollout {
                    self.guardrails(&rollout.name, &rollout.guardrails, &[]);
                }
                start.flag.iter().for_each(|new| self.flag(&new.name, new));
            }
            Command::CreateSchedule(create) => {
                create.schedule.iter().for_each(|new| self.schedule(new));
            }
            Command::CreateExperiment(create) => {
                let created = create.experiment.iter();
                created.for_each(|new| self.experiment(new));
            }
            Command::UpdateExperiment(update) => {
                let updated = update.experiment.iter();
                updated.for_each(|new| self.experiment(new));
            }
            Command::CreateToken(create) => create.token.iter().for_each(|new| self.token(new)),
            Command::ChangeAccount(account) => {
                if let Some(featureops_proto::log::change_account::Change::Invite(invite)) =
                    &account.change
                {
                    invite.token.iter().for_each(|new| self.token(new));
                }
            }
            Command::PutRecord(put) => self.record(put),
            Command::SubmitChange(submit) => {
                let records = submit.record.iter();
                for request in records.filter_map(|record| record.request.as_ref()) {
                    let reviewer = std::slice::from_ref(&request.requested_reviewer);
                    self.people(&request.name, reviewer, &[String::new()]);
                }
                return;
            }
            Command::SetEnvironment(_)
            | Command::SetLayer(_)
            | Command::SetHoldout(_)
            | Command::SetOversight(_) => {}
            _ => return,
        }

        let resource = featureops_state::consequences::resource_of(command);
        self.environment(&resource, environment_of(&resource));
    }

    fn record(&mut self, put: &PutRecord) {
        let name = put.name.as_str();
        if let Some(guard) = record_of::<v1::Guard>(put) {
            let old: v1::Guard = self.stored(name);
            self.guardrails(name, &guard.rules, &old.rules);
        } else if let Some(guard) = record_of::<v1::ExperimentGuard>(put) {
            self.guardrails(name, &guard.rules, &[]);
        } else if let Some(settings) = record_of::<v1::GuardSettings>(put) {
            let old: v1::GuardSettings = self.stored(name);
            let rules = |settings: v1::GuardSettings| settings.defaults.unwrap_or_default().rules;
            self.guardrails(name, &rules(settings), &rules(old));
        } else if let Some(webhook) = record_of::<v1::Webhook>(put) {
            let old: v1::Webhook = self.stored(name);
            for flag in webhook.flags.iter().filter(|key| !old.flags.contains(key)) {
                self.flag_key(name, flag);
            }
        } else if let Some(sample) = record_of::<v1::ContextSample>(put) {
            let old: v1::ContextSample = self.stored(name);
            let listed =
                |sample: v1::ContextSample| [sample.attributes, sample.excluded_attributes];
            let added = listed(sample).concat();
            let known = self.sent_in(environment_of(name));
            let sent = known.sent.into_iter().map(|seen| seen.name).collect();
            self.additions(
                name,
                NameKind::Attribute,
                &added,
                &listed(old).concat(),
                &sent,
            );
        } else if let Some(history) = record_of::<v1::HistorySettings>(put) {
            let old: v1::HistorySettings = self.stored(name);
            let listed = |history: v1::HistorySettings| [history.keep, history.no_keep].concat();
            let known = self.kept_names();
            self.additions(
                name,
                NameKind::Property,
                &listed(history),
                &listed(old),
                &known,
            );
        } else if let Some(telemetry) = record_of::<v1::TelemetrySettings>(put) {
            let old = self.core.replica.read(State::telemetry_settings);
            let old = old.segment_attributes;
            let known = old.iter().cloned().collect();
            let new = &telemetry.segment_attributes;
            self.additions(name, NameKind::Property, new, &old, &known);
        } else if let Some(team) = record_of::<v1::Team>(put) {
            let old: v1::Team = self.stored(name);
            let people = |team: v1::Team| [team.members, team.reviewers].concat();
            self.people(name, &people(team), &people(old));
        }
    }

    /// Someone who signs in through single sign-on has no token before their first visit.
    fn people(&mut self, subject: &str, new: &[String], old: &[String]) {
        if new.iter().all(|name| old.contains(name)) {
            return;
        }
        let tokens = self.core.replica.read(|state| state.tokens("", usize::MAX));
        let known = tokens.iter().map(|token| key_of(&token.name).to_owned());
        let mut known: BTreeSet<String> = known.collect();

        // An invited person's token has a colon in place of the address's @.
        for address in new.iter().filter(|name| name.contains('@')) {
            let id = featureops_proto::internal::person::stored_id(address);
            if known.iter().any(|held| held.eq_ignore_ascii_case(&id)) {
                known.insert(address.clone());
            }
        }
        self.additions(subject, NameKind::Person, new, old, &known);
    }

    /// Compares the names that a list has gained.
    fn additions(
        &mut self,
        subject: &str,
        kind: NameKind,
        new: &[String],
        old: &[String],
        known: &BTreeSet<String>,
    ) {
        for name in new.iter().filter(|name| !old.contains(name)) {
            self.compare(subject, kind, name, known, false);
        }
    }

    /// An empty record if there is none yet.
    fn stored<R: Resource>(&self, name: &str) -> R {
        let read = |state: &State| state.stored::<R>(environment_of(name), key_of(name));
        let stored = self.core.replica.read(read);
        stored.map(|stored| stored.value).unwrap_or_default()
    }

    /// Those in the caller's scope.
    fn environments(&self) -> Vec<String> {
        let mut all = self.core.replica.read(|state| {
            let mut all = state.environments();
            all.retain(|id| id != PRODUCTION && !state.is_deleted(id));
            all
        });
        all.insert(0, PRODUCTION.to_owned());
        all.retain(|id| self.grant.is_none_or(|grant| grant.covers(id)));
        all
    }

    fn environment(&mut self, subject: &str, id: &str) {
        if id != CLUSTER && id != PRODUCTION {
            let known = BTreeSet::from_iter(self.environments());
            self.compare(subject, NameKind::Environment, id, &known, false);
        }
    }

    fn token(&mut self, token: &v1::Token) {
        let scoped = token.environment_roles.iter().chain(&token.all_teams_roles);
        for id in scoped
            .map(|role| &role.environment)
            .chain(&token.environments)
        {
            self.environment(&token.name, id);
        }
    }

    /// The keys of the flags in the caller's scope, or `None` if one of the environments has this flag.
    fn flags_unless_known(&self, environments: &[String], flag: &str) -> Option<BTreeSet<String>> {
        self.core.replica.read(|state| {
            if environments.iter().any(|id| state.flag(id, flag).is_some()) {
                return None;
            }
            let records = environments
                .iter()
                .flat_map(|id| state.environment_flags(id));
            let keys = records
                .filter(|record| !record.archived)
                .filter_map(|record| Some(key_of(&record.definition.as_ref()?.name)))
                .filter(|key| self.grant.is_none_or(|grant| grant.covers_flag(key)));
            Some(keys.map(str::to_owned).collect())
        })
    }

    fn flag_key(&mut self, subject: &str, flag: &str) {
        let environments = [environment_of(subject).to_owned()];
        let known = self.flags_unless_known(&environments, flag);
        let known = known.iter().flatten().map(String::as_str);
        if let Some(meant) = nearest(flag, known) {
            self.add_unknown(subject, NameKind::Flag, flag, Some(meant));
        }
    }

    fn flag(&mut self, name: &str, flag: &v1::Flag) {
        let new = Reads::of_flag(flag);
        if !new.names().is_empty() {
            let read = |state: &State| state.flag(environment_of(name), key_of(name));
            let old = self.core.replica.read(read).unwrap_or_default();
            self.attributes(name, &new, &Reads::of_flag(&old));
        }
    }

    fn schedule(&mut self, schedule: &v1::Schedule) {
        if let Some(schedule::Action::Change(change)) = &schedule.action
            && let Some(flag) = &change.flag
        {
            let environment = environment_of(&schedule.name);
            let collection = featureops_proto::Collection::Flags;
            let name = featureops_proto::Name::format(environment, collection, &schedule.flag);
            self.flag(&name, flag);
        }
    }

    fn segment(&mut self, segment: &v1::Segment) {
        let name = segment.name.as_str();
        let read = |state: &State| state.segment(environment_of(name), key_of(name));
        let old = self.core.replica.read(read).unwrap_or_default();
        self.attributes(name, &Reads::of_segment(segment), &Reads::of_segment(&old));
    }

    fn attributes(&mut self, subject: &str, new: &Reads<'_>, old: &Reads<'_>) {
        let mut added = new.conditions.clone();
        added.retain(|condition| !old.conditions.contains(condition));
        let mut attributes = new.attributes.clone();
        attributes.retain(|name| !old.attributes.contains(name));
        let added = Reads {
            conditions: added,
            attributes,
        };
        let names = added.names();
        if names.is_empty() {
            return;
        }

        let environment = environment_of(subject);
        let known = self.sent_in(environment);
        let in_rules = self.core.usage.samples.read_by_rules(environment);
        let mut is_in_doubt = false;
        for name in names.into_iter().filter(|name| !is_sent(name, &known.sent)) {
            is_in_doubt = true;

            // A name that a saved rule reads is doubted only for what clients send.
            let is_new = !in_rules.contains(name);
            let saved = in_rules.iter().filter(|_| is_new);
            let candidates = known.sent.iter().map(|seen| &seen.name).chain(saved);
            let candidates = candidates.cloned().collect();
            // With fewer sampled users, an attribute that none of them has may well be sent by others.
            let is_in_use = is_new && known.is_complete && known.users >= USERS_FOR_NAMES;
            self.compare(subject, NameKind::Attribute, name, &candidates, is_in_use);
        }

        for condition in added.conditions {
            if let Some(kind) = wrong_type(condition, &known.sent) {
                is_in_doubt = true;
                self.add(subject, kind);
            }
        }

        // More traffic can only add names and types, so a missing node does not matter for those that were found.
        let gathered = self.gathered.get(environment).filter(|_| is_in_doubt);
        if let Some(missing) = gathered.and_then(Gathered::finding) {
            self.add(&missing.subject, missing.kind);
        }
    }

    fn experiment(&mut self, experiment: &v1::Experiment) {
        let name = experiment.name.as_str();
        let environment = environment_of(name);
        let read = |state: &State| state.experiment(environment, key_of(name));
        let old = self.core.replica.read(read).unwrap_or_default();
        let new = Reads::of_experiment(experiment);
        self.attributes(name, &new, &Reads::of_experiment(&old));

        let guarded = experiment.guardrails.iter();
        let keys = guarded
            .map(|guardrail| &guardrail.metric)
            .chain(&experiment.secondary_metrics)
            .chain([&experiment.primary_metric]);
        let metrics: Vec<v1::Metric> = self.core.replica.read(|state| {
            keys.filter_map(|key| state.metric(environment, key))
                .collect()
        });
        for metric in &metrics {
            self.events(name, metric, None);
        }
    }

    fn metric(&mut self, metric: &v1::Metric) {
        let name = metric.name.as_str();
        let read = |state: &State| state.metric(environment_of(name), key_of(name));
        let old = self.core.replica.read(read);
        self.events(name, metric, old.as_ref());
    }

    /// A metric is often defined before its event is sent, so only a slip is a finding.
    fn events(&mut self, subject: &str, metric: &v1::Metric, old: Option<&v1::Metric>) {
        let events = |metric: &v1::Metric| match (metric.kind(), metric.steps.as_slice()) {
            (metric::Kind::Ratio, _) => Vec::new(),
            (_, []) => vec![metric.event_name().to_owned()],
            (_, steps) => steps.to_vec(),
        };
        let properties = |metric: &v1::Metric| {
            let compared = metric.filter.iter().map(|test| test.attribute.clone());
            Vec::from_iter(compared.chain([metric.value_property.clone()]))
        };

        let read = |state: &State| state.received_events(environment_of(subject));
        let received = self.core.replica.read(read).events;
        let names = received.iter().map(|event| event.name.clone()).collect();
        let old_events = old.map(events).unwrap_or_default();
        self.additions(
            subject,
            NameKind::Event,
            &events(metric),
            &old_events,
            &names,
        );

        let known = received.iter().flat_map(properties_of).cloned().collect();
        let old_properties = old.map(properties).unwrap_or_default();
        let kind = NameKind::Property;
        self.additions(subject, kind, &properties(metric), &old_properties, &known);
    }

    /// The properties and attributes that the event history could keep.
    fn kept_names(&mut self) -> BTreeSet<String> {
        let mut names = BTreeSet::new();
        for id in self.environments() {
            let received = self.core.replica.read(|state| state.received_events(&id));
            names.extend(received.events.iter().flat_map(properties_of).cloned());
            let sent = self.sent_in(&id).sent;
            names.extend(sent.into_iter().map(|seen| seen.name));
        }
        names
    }

    /// A guardrail whose metric is not defined reads telemetry of that name.
    fn guardrails(&mut self, subject: &str, rules: &[GuardRule], old: &[GuardRule]) {
        let environment = environment_of(subject);
        let added = rules.iter().filter(|rule| !old.contains(rule));
        for rule in added.filter(|rule| rule.query.is_empty()) {
            self.filters(subject, rule);
            for name in [&rule.metric, &rule.per] {
                if name.is_empty() || SPAN_SERIES.contains(&name.as_str()) {
                    continue;
                }
                // A handler has set the source by now, so it does not tell what was meant.
                let mut known = BTreeSet::from(SPAN_SERIES.map(str::to_owned));
                known.extend(self.metric_keys(environment));
                if known.contains(name) {
                    continue;
                }

                let series = self.series(environment);
                let read = |state: &State| state.received_events(environment).events;
                let received = self.core.replica.read(read);
                let is_event = received.iter().any(|event| event.name == *name);
                let is_in_use = is_event || !series.is_empty();
                known.extend(series);
                if !known.iter().any(|series| matches(name, series)) {
                    self.compare(subject, NameKind::Metric, name, &known, is_in_use);
                }
            }
        }
    }

    /// The attributes of telemetry are not known, so only those of a defined metric's events can be slips.
    fn filters(&mut self, subject: &str, rule: &GuardRule) {
        if rule.filters.is_empty() {
            return;
        }

        let environment = environment_of(subject);
        let mut known = BTreeSet::new();
        if rule.source() != v1::guard_rule::Source::Telemetry
            && self.metric_keys(environment).contains(&rule.metric)
        {
            let read = |state: &State| state.received_events(environment);
            let received = self.core.replica.read(read).events;
            known.extend(received.iter().flat_map(properties_of).cloned());
        }

        for (name, ..) in rule.filters.iter().filter_map(|text| parse_filter(text)) {
            // A filter has no `>=`, so `amount>=5` asks for the property `amount>`.
            let is_comparison = name.ends_with(['<', '>']);
            self.compare(subject, NameKind::Property, name, &known, is_comparison);
        }
    }

    /// Those that are defined, or that this write defines.
    fn metric_keys(&self, environment: &str) -> Vec<String> {
        let read = |state: &State| state.metrics(environment, "", usize::MAX);
        let defined = self.core.replica.read(read);
        let written = self.commands.iter().filter_map(|command| match command {
            Command::SetMetric(set) => set.metric.as_ref(),
            _ => None,
        });
        let metrics = defined.iter().chain(written);
        metrics
            .map(|metric| key_of(&metric.name).to_owned())
            .collect()
    }

    fn series(&self, environment: &str) -> Vec<String> {
        self.core.replica.read(|state| {
            let since_ms = state.log_time_ms() - TELEMETRY_MS;
            let points = state.metric_points(&TOTALS, &[environment], since_ms);
            let names: BTreeSet<&str> = points.iter().map(|point| point.metric).collect();
            names.into_iter().map(str::to_owned).collect()
        })
    }
}

fn properties_of(event: &v1::EventSummary) -> impl Iterator<Item = &String> {
    event
        .properties_kept
        .iter()
        .chain(&event.properties_not_kept)
}
