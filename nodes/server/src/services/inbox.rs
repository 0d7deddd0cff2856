//! What is under way, what waits for a person, and each flag's status, over all environments that the caller may see.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use featureops_automation::guard::names::Names;
use featureops_automation::insights::under_way::{self, Entry};
use featureops_automation::insights::{attention, standing_text};
use featureops_core::access::grant::Grant;
use featureops_evaluation::lint;
use featureops_proto::internal::PRODUCTION;
use featureops_proto::internal::names;
use featureops_proto::log::ChangeRecord;
use featureops_proto::v1::change_request::State as Phase;
use featureops_proto::v1::inbox::Item;
use featureops_proto::v1::inbox::item::Kind;
use featureops_proto::v1::list_flag_statuses_response::Row;
use featureops_proto::v1::{self, Principal, UnderWay, decision, incident};
use featureops_proto::{Collection, Name, timestamp_if_set, unix_ms};
use featureops_serving::history;
use featureops_serving::host::Host;
use featureops_state::State;
use featureops_state::changes::{missed_users, shortfall};
use featureops_state::standing::{Progress, Reason, Standing, Subject};
use featureops_state::store::parse_record_name;
use featureops_text::format::key_of;
use prost_types::Timestamp;

const MAX_ITEMS: usize = 200;
const MAX_UNDER_WAY: usize = 5_000;
const MAX_NAMED_FLAGS: usize = 20;
/// How long a change that was not applied stays.
const OUTCOME_MS: i64 = 3 * 86_400_000;

/// The ids above `after`, in order. Production exists even while it is empty.
pub fn environments(state: &State, after: &str, limit: usize) -> Vec<String> {
    let production = (PRODUCTION > after).then(|| PRODUCTION.to_owned());
    let next = |last: &String| state.environments_after(last, 1).pop();
    let listed =
        std::iter::successors(next(&after.to_owned()), next).filter(|id| !state.is_deleted(id));
    let all: BTreeSet<String> = listed.take(limit).chain(production).collect();
    all.into_iter().take(limit).collect()
}

pub fn visible(state: &State, grant: Option<&Grant>) -> Vec<String> {
    grant
        .and_then(Grant::environments)
        .map_or_else(|| environments(state, "", usize::MAX), <[_]>::to_vec)
}

/// How long a removal is offered. The stale-flag report takes over after that.
const REMOVAL_MS: i64 = 30 * 86_400_000;

/// When the rollout ended that has left a temporary flag on for everyone, if that was recently.
fn finished(
    state: &State,
    record: &featureops_proto::log::FlagRecord,
) -> Option<prost_types::Timestamp> {
    let rollout = record.rollout.as_ref().filter(|rollout| {
        rollout.state() == v1::rollout::State::Completed && rollout.conditions.is_empty()
    })?;
    let end_time = rollout
        .end_time
        .filter(|time| state.log_time_ms() - featureops_proto::unix_ms(time) < REMOVAL_MS)?;
    let flag = state.flag(&record.environment, &record.flag)?;
    let stays = matches!(
        flag.purpose(),
        v1::Purpose::Operational | v1::Purpose::Permanent
    );
    (!stays && lint::status(&flag, state.log_time_ms()).kind() == v1::flag_status::Kind::On)
        .then_some(end_time)
}

/// The flags whose key is above `after`, by key.
pub fn statuses(state: &State, grant: Option<&Grant>, after: &str) -> impl Iterator<Item = Row> {
    let environments = visible(state, grant);
    let prefix = grant.map_or("", Grant::flag_prefix);
    let live = environments
        .iter()
        .flat_map(|id| state.environment_flags(id))
        .filter(|record| !record.archived);
    let keys: BTreeSet<String> = live
        .filter(|record| record.flag.starts_with(prefix) && *record.flag > *after)
        .map(|record| record.flag.clone())
        .collect();
    keys.into_iter()
        .map(move |flag| row(state, &environments, flag))
}

/// A flag's status in those of some environments that have it.
pub fn row(state: &State, environments: &[String], flag: String) -> Row {
    let mut row = Row {
        flag,
        ..Row::default()
    };

    for id in environments {
        let Some(found) = state
            .flag(id, &row.flag)
            .filter(|stored_flag| !stored_flag.archived)
        else {
            continue;
        };

        row.statuses
            .insert(id.clone(), lint::status(&found, state.log_time_ms()));
        row.served.extend(
            featureops_text::title::served(&found, state.log_time_ms())
                .map(|served_text| (id.clone(), served_text)),
        );
    }

    row
}

/// Whether an item is about other teams' flags only, and not someone's own or theirs to review.
fn is_of_others(state: &State, me: &Principal, teams: &[String], item: &Item) -> bool {
    let change = parse_record_name::<ChangeRecord>(&item.name)
        .ok()
        .and_then(|(environment, id)| state.stored::<ChangeRecord>(environment, id)?.value.request);
    let is_for_me = change.is_some_and(|change| {
        state.is_named(me, &change.requested_reviewer)
            || change.author.iter().any(|author| author.id == me.id)
    });
    let flags = match item.kind() {
        Kind::Schedule => item.flags.clone(),
        _ => Vec::from_iter(state.flags_of_resource(&item.name).unwrap_or_default()),
    };
    let is_theirs = |flag: &String| {
        state
            .team_of(flag)
            .is_some_and(|team| !team.is_empty() && teams.iter().all(|own_team| own_team != team))
    };
    !is_for_me && !flags.is_empty() && flags.iter().all(is_theirs)
}

/// The kill switch or the undone rollout that an incident's own decision has caused, if that still stands.
fn rolled_back_by(state: &State, environment: &str, incident: &v1::Incident) -> Option<Subject> {
    let is_of_incident = |trip: v1::Trip| {
        incident
            .actions
            .iter()
            .any(|action| key_of(&action.decision) == key_of(&trip.decision))
    };

    let flag = state.flag(environment, &incident.flag)?;
    if let Some(trip) = flag.trip {
        return is_of_incident(trip).then_some(Subject::KillSwitch);
    }

    let undone = state.rollout(environment, &incident.flag)?.undone?;
    (flag.rollout_undone && is_of_incident(undone)).then_some(Subject::Rollout)
}

const fn progress_of(progress: Progress) -> v1::under_way::Progress {
    match progress {
        Progress::Progresses => v1::under_way::Progress::Progresses,
        Progress::Delayed => v1::under_way::Progress::Delayed,
        Progress::Waits => v1::under_way::Progress::Waits,
        Progress::CannotFinish => v1::under_way::Progress::CannotFinish,
    }
}

/// A subject's kind in the list of what is under way, and in the inbox.
const fn kinds_of(subject: Subject) -> (v1::under_way::Kind, Kind) {
    use v1::under_way::Kind as Listed;
    match subject {
        Subject::KillSwitch => (Listed::KillSwitch, Kind::RolledBack),
        Subject::Rollout => (Listed::Rollout, Kind::Rollout),
        Subject::Experiment => (Listed::Experiment, Kind::Experiment),
        Subject::Ramp => (Listed::Ramp, Kind::Release),
        Subject::Reduction => (Listed::Reduction, Kind::Release),
        Subject::Campaign => (Listed::Campaign, Kind::Campaign),
        Subject::Schedule => (Listed::Schedule, Kind::Schedule),
        Subject::Request => (Listed::Request, Kind::Change),
        Subject::Freeze => (Listed::Freeze, Kind::Freeze),
    }
}

fn named_flags(standing: &Standing) -> Vec<String> {
    let flags = standing.flags.iter().take(MAX_NAMED_FLAGS);
    flags.cloned().collect()
}

fn under_way_message(entry: Entry) -> UnderWay {
    let progress = progress_of(entry.progress()).into();
    let left_out = entry.standing.flags.len().saturating_sub(MAX_NAMED_FLAGS);
    let (reason, cause) = entry
        .concern
        .map(|concern| (concern.code.to_owned(), concern.cause))
        .unwrap_or_default();

    UnderWay {
        kind: kinds_of(entry.standing.subject).0.into(),
        flags: named_flags(&entry.standing),
        flags_left_out: u32::try_from(left_out).unwrap_or(u32::MAX),
        name: entry.standing.name,
        progress,
        reason,
        cause,
        time: timestamp_if_set(entry.standing.time_ms),
    }
}

/// Lists what is under way, with equal room for each kind in each environment, and counts the rest.
fn list_under_way(entries: Vec<Entry>) -> (Vec<UnderWay>, BTreeMap<String, u64>) {
    let mut groups = BTreeMap::<(String, Subject), Vec<Entry>>::new();
    for entry in entries {
        let environment = standing_text::environment(&entry.standing).to_owned();
        let group = groups.entry((environment, entry.standing.subject));
        group.or_default().push(entry);
    }

    let room = MAX_UNDER_WAY.div_ceil(groups.len().max(1));
    let mut listed = Vec::new();
    let mut left_out = BTreeMap::new();
    for ((environment, _), mut group) in groups {
        if group.len() > room {
            *left_out.entry(environment).or_default() += (group.len() - room) as u64;
        }
        group.sort_by_key(|entry| (Reverse(entry.progress()), entry.standing.time_ms));
        listed.extend(group.into_iter().take(room).map(under_way_message));
    }
    (listed, left_out)
}

/// The item for a history that loses events, or will. It links to the history's settings in one of the caller's environments.
fn history_item(host: &Host, state: &State, environments: &[String]) -> Option<Item> {
    let awaits_place = history::awaits_place(host, state);
    let is_full = state.records_history() && state.history_open_gap().is_some();
    let (summary, detail) = match (awaits_place, is_full) {
        (_, true) => (
            "The event history is losing events",
            "Its files are not being written, and its buffer is full.",
        ),
        (true, false) if state.records_history() => (
            "The event history needs a shared folder or S3",
            "Events wait in a buffer, and are lost once that is full.",
        ),
        (true, false) => (
            "The event history needs a shared folder or S3",
            "Until then, no events are kept.",
        ),
        (false, false) => return None,
    };
    let next_step = if awaits_place {
        "Run `featureops history set --on --url FOLDER`, or do without it: `featureops history set --off`."
    } else {
        "`featureops doctor` names the cause."
    };

    let production = environments.iter().find(|id| *id == PRODUCTION);
    let environment = production.or(environments.first())?;
    Some(Item {
        kind: Kind::History.into(),
        name: names::resource(environment, "settings", "history"),
        summary: summary.to_owned(),
        detail: detail.to_owned(),
        next_step: next_step.to_owned(),
        ..Item::default()
    })
}

pub fn inbox(host: &Host, state: &State, grant: Option<&Grant>, me: &Principal) -> v1::Inbox {
    let prefix = grant.map_or("", Grant::flag_prefix);
    let environments = visible(state, grant);
    let mut items = Vec::from_iter(history_item(host, state, &environments));
    let mut all_entries = Vec::new();
    for environment in &environments {
        let entries = under_way::entries(state, environment, prefix);
        let mut collector = Collector {
            state,
            environment,
            prefix,
            items: &mut items,
        };

        let in_incidents = collector.add_incidents();
        collector.add_under_way(&entries, &in_incidents, me);
        collector.add_flags();
        collector.add_lost_guardrails();
        collector.add_failed_schedules();
        collector.add_ended_changes(me);
        collector.add_proposals();
        all_entries.extend(entries);
    }

    let teams = state.teams_of(me);
    for item in items.iter_mut().filter(|_| !teams.is_empty()) {
        item.of_others = is_of_others(state, me, &teams, item);
    }
    items.sort_by_key(|item| {
        (
            item.of_others,
            item.kind,
            Reverse(item.time.as_ref().map(unix_ms)),
        )
    });

    let total = items.len() as u64;
    let of_others = items.iter().filter(|item| item.of_others).count() as u64;
    items.truncate(MAX_ITEMS);
    let (under_way, left_out) = list_under_way(all_entries);
    v1::Inbox {
        items,
        total,
        of_others,
        under_way,
        under_way_left_out: left_out.into_iter().collect(),
    }
}

/// Collects what waits for a person in one environment.
struct Collector<'a> {
    state: &'a State,
    environment: &'a str,
    /// The caller sees only flags whose keys start with this.
    prefix: &'a str,
    items: &'a mut Vec<Item>,
}

/// Whether an outcome is recent enough to be listed.
fn is_recent(state: &State, time: Option<Timestamp>) -> bool {
    time.is_some_and(|time| state.log_time_ms() - unix_ms(&time) < OUTCOME_MS)
}

impl Collector<'_> {
    fn add(
        &mut self,
        kind: Kind,
        name: String,
        summary: String,
        detail: String,
        time: Option<Timestamp>,
    ) {
        let detail = if kind == Kind::FailedChange {
            self.state.failure_for(self.prefix, &name, &detail)
        } else {
            detail
        };
        self.items.push(Item {
            kind: kind.into(),
            name,
            summary,
            detail,
            time,
            ..Item::default()
        });
    }

    /// Adds the open incidents, and returns what they rolled back, with its flag. That is not listed a second time.
    fn add_incidents(&mut self) -> BTreeSet<(Subject, String)> {
        let Self {
            state,
            environment,
            prefix,
            ..
        } = *self;
        let incidents = state
            .stored_in::<v1::Incident>(environment, "")
            .filter(|_| prefix.is_empty());

        let mut in_incidents = BTreeSet::new();
        for stored in incidents
            .filter(|stored_incident| stored_incident.value.state() == incident::State::Open)
        {
            let name = names::resource(environment, "incidents", &stored.id);
            let incident = stored.value;
            let mut summary = format!("Incident {}", stored.id);
            if let Some(subject) = rolled_back_by(state, environment, &incident) {
                let flag = &incident.flag;
                summary += &match subject {
                    Subject::Rollout => format!(": the rollout of {flag} was undone"),
                    _ => format!(": {flag} serves its safe variant"),
                };
                in_incidents.insert((subject, flag.clone()));
            }

            self.add(
                Kind::Incident,
                name,
                summary,
                Names::new(state, environment).headline(&incident),
                incident.create_time,
            );
        }

        in_incidents
    }

    /// Adds what waits for a person or cannot finish.
    fn add_under_way(
        &mut self,
        entries: &[Entry],
        in_incidents: &BTreeSet<(Subject, String)>,
        me: &Principal,
    ) {
        for Entry { standing, concern } in entries {
            let Some(concern) = concern.as_ref().filter(|concern| concern.is_for_inbox) else {
                continue;
            };
            if in_incidents.contains(&(standing.subject, standing.flag().to_owned())) {
                continue;
            }

            let next_step = match standing.reasons.first() {
                Some(Reason::Outdated { .. }) if self.is_author(standing, me) => {
                    let refresh = format!("change refresh {}", key_of(&standing.name));
                    format!("Run {}.", standing_text::command(standing, &refresh))
                }
                _ => concern.next_step.clone(),
            };

            let name = match standing.subject {
                Subject::Ramp => Name::format(self.environment, Collection::Flags, standing.flag()),
                _ => standing.name.clone(),
            };

            self.items.push(Item {
                kind: kinds_of(standing.subject).1.into(),
                name,
                summary: concern.summary.clone(),
                detail: concern.detail.clone(),
                time: timestamp_if_set(concern.time_ms),
                of_others: false,
                flags: named_flags(standing),
                progress: progress_of(concern.progress).into(),
                reason: concern.code.to_owned(),
                next_step,
            });
        }
    }

    fn is_author(&self, request: &Standing, me: &Principal) -> bool {
        self.state
            .stored::<ChangeRecord>(self.environment, key_of(&request.name))
            .and_then(|stored| stored.value.request?.author)
            .is_some_and(|author| (author.kind, &author.id) == (me.kind, &me.id))
    }

    fn add_lost_guardrails(&mut self) {
        let Some(upgrade) = self.state.recent_upgrade() else {
            return;
        };
        let visible = Name::format(self.environment, Collection::Flags, self.prefix);
        for name in self.state.lost_guardrails() {
            if name.starts_with(&visible) {
                let flag = key_of(&name);
                self.items.push(Item {
                    kind: Kind::LostGuardrails.into(),
                    summary: format!("{flag} has lost its guardrails"),
                    detail: "Set them again. An earlier version stored them incompletely, and never watched them.".to_owned(),
                    time: timestamp_if_set(upgrade.time_ms),
                    name,
                    ..Item::default()
                });
            }
        }
    }

    /// Adds each flag's waiting edit and removal.
    fn add_flags(&mut self) {
        let Self {
            state,
            environment,
            prefix,
            ..
        } = *self;
        let mut waiting_edits = crate::changes::file::waiting_edits(state, environment);
        for record in state
            .environment_flags(environment)
            .filter(|record| record.flag.starts_with(prefix))
        {
            if let Some(edits) = waiting_edits
                .remove(&record.flag)
                .filter(|_| !record.archived)
            {
                let name = Name::format(environment, Collection::Flags, &record.flag);
                self.add(
                    Kind::WaitingEdit,
                    name,
                    format!("An edit of {} is not applied", record.flag),
                    edits.join(" "),
                    None,
                );
            }

            if let Some(end_time) = finished(state, record) {
                let name = names::resource(environment, "stale", &record.flag);
                let flag = &record.flag;
                self.items.push(Item {
                    kind: Kind::Removal.into(),
                    name,
                    summary: format!("{flag} can be removed from the code"),
                    detail: "Its rollout is complete.".to_owned(),
                    next_step: format!("In your repository, `featureops stale remove . --flag {flag}` writes the patch."),
                    time: Some(end_time),
                    ..Item::default()
                });
            }
        }
    }

    /// Adds the scheduled changes that failed recently. Those of a change request are listed with the request.
    fn add_failed_schedules(&mut self) {
        let Self {
            state,
            environment,
            prefix,
            ..
        } = *self;
        for schedule in state
            .schedules(environment, "", usize::MAX, "", true)
            .into_iter()
            .filter(|schedule| {
                let has_failed = schedule.state() == v1::schedule::State::Failed
                    && !key_of(&schedule.name).starts_with("change-");
                (has_failed || missed_users(schedule))
                    && is_recent(state, schedule.finish_time)
                    && schedule.flag.starts_with(prefix)
            })
        {
            let name = Name::format(environment, Collection::Flags, &schedule.flag);
            let ending = if missed_users(&schedule) {
                shortfall(&schedule)
            } else {
                "failed"
            };

            let summary = format!("A scheduled change of {} {ending}", schedule.flag);
            self.add(
                Kind::FailedChange,
                name,
                summary,
                featureops_text::stored::detail(&schedule.reason),
                schedule.finish_time,
            );
        }
    }

    /// Adds the requests that failed recently, and the caller's own that were rejected recently.
    fn add_ended_changes(&mut self, me: &Principal) {
        let Self {
            state,
            environment,
            prefix,
            ..
        } = *self;
        for stored in state.stored_in::<ChangeRecord>(environment, "") {
            let mut failed_ends = state.failed_ends(&stored.value.schedules);
            failed_ends.retain(|end| is_recent(state, end.finish_time));
            let change = state.change_view(stored);
            let ended = if change.state() == Phase::Failed {
                change.apply_time
            } else {
                change.review_time
            };

            let is_news = change
                .author
                .as_ref()
                .is_some_and(|author| (author.kind, &author.id) == (me.kind, &me.id))
                && is_recent(state, ended);

            let (kind, detail, time) = match change.state() {
                _ if !prefix.is_empty()
                    && (change.flags.is_empty()
                        || change.flags.iter().any(|flag| !flag.starts_with(prefix))) =>
                {
                    continue;
                }
                Phase::Rejected if is_news => (Kind::RejectedChange, change.comment, ended),
                Phase::Failed if is_recent(state, ended) => {
                    (Kind::FailedChange, change.comment, ended)
                }
                _ => {
                    for end in failed_ends {
                        self.add(
                            Kind::FailedChange,
                            change.name.clone(),
                            format!("{} was not taken back", end.flag),
                            featureops_text::stored::detail(&end.reason),
                            end.finish_time,
                        );
                    }

                    continue;
                }
            };

            let summary = change
                .review
                .as_ref()
                .map_or("", |review| review.summary.trim_end_matches('.'));

            self.add(kind, change.name, summary.to_owned(), detail, time);
        }
    }

    /// Adds the automatic decisions that wait for approval.
    fn add_proposals(&mut self) {
        let Self {
            state,
            environment,
            prefix,
            ..
        } = *self;
        let decisions = state
            .environment_decisions(environment)
            .filter(|decision| attention::awaits_approval(state, decision));
        for decision in decisions.filter(|decision| key_of(&decision.flag).starts_with(prefix)) {
            let verb = match decision.action() {
                decision::Action::Trip => "roll back",
                decision::Action::Promote => "ship a variant of",
                decision::Action::Stop => "end the experiment on",
                _ => "move traffic on",
            };

            let summary = format!("Proposal to {verb} {}", key_of(&decision.flag));
            self.add(
                Kind::Proposal,
                decision.name.clone(),
                summary,
                Names::new(state, environment).decision_reason(decision),
                decision.time,
            );
        }
    }
}
