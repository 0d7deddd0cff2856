//! Finds the keys of erased users in definitions, and makes copies without them.
//!
//! Unlike a segment's list, an override and a condition on `targetingKey` hold their user's key in plain text. An override is
//! removed. In a condition, a stand-in takes the key's place. Rollouts, schedules and draws recognize an audience
//! by its conditions, so a key gets the same stand-in in all of them, and no two keys get the same one.

use std::collections::BTreeSet;

use featureops_proto::internal::value::{number_of, string_of};
use featureops_proto::log::entry::Command as C;
use featureops_proto::log::{ChangeRecord, Entry, FlagRecord, ScheduleRecord, SegmentRecord};
use featureops_proto::v1::ask_step::Request as Operation;
use featureops_proto::v1::change_request::State as Phase;
use featureops_proto::v1::condition::Operator;
use featureops_proto::v1::edit_flag_request::Edit;
use featureops_proto::v1::schedule::Action;
use featureops_proto::v1::{
    ChangeReview, Condition, EditFlagRequest, Flag, FlagVersionRecord, Rollout, Rule, Schedule,
    Segment,
};
use prost::Message;
use xxhash_rust::xxh3::xxh3_64;

use super::schedules::flag_of;
use crate::State;
use crate::state::{Key, key};

const TARGETING_KEY: &str = "targetingKey";
/// In the line of a review, users' keys follow one of these.
const KEY_MARKERS: [&str; 2] = ["Override for ", TARGETING_KEY];
const ERASED_WARNING: &str =
    "A user whom this change named has been erased, and is left out of it.";

/// The part of a [`FlagVersionRecord`] that can name users. Every erasure reads all kept versions, so it skips the rest.
#[derive(Clone, PartialEq, Message)]
struct VersionOutline {
    #[prost(message, optional, tag = "5")]
    definition: Option<FlagOutline>,
}

#[derive(Clone, PartialEq, Message)]
struct FlagOutline {
    #[prost(message, repeated, tag = "6")]
    rules: Vec<RuleOutline>,
    #[prost(message, repeated, tag = "17")]
    forced: Vec<OverrideOutline>,
}

#[derive(Clone, PartialEq, Message)]
struct RuleOutline {
    #[prost(message, repeated, tag = "2")]
    conditions: Vec<ConditionOutline>,
}

#[derive(Clone, PartialEq, Message)]
struct ConditionOutline {
    #[prost(string, tag = "1")]
    attribute: String,
}

#[derive(Clone, PartialEq, Message)]
struct OverrideOutline {
    #[prost(string, tag = "1")]
    user: String,
}

/// What names some users, as copies without their keys.
#[derive(Debug, Default)]
pub struct NamedUsers {
    /// Of the keys that were found, for `EraseUnit::key_digests`.
    pub digests: Vec<u64>,
    pub(crate) flags: Vec<FlagRecord>,
    pub(crate) versions: Vec<KeptVersion>,
    pub(crate) decisions: Vec<RulesBefore>,
    pub(crate) schedules: Vec<ScheduleRecord>,
    pub(crate) segments: Vec<SegmentRecord>,
    pub(crate) requests: Vec<(Key, ChangeRecord)>,
}

#[derive(Debug)]
pub(crate) struct KeptVersion {
    pub(crate) flag: Key,
    /// In the flag's history.
    pub(crate) index: usize,
    pub(crate) record: FlagVersionRecord,
}

/// The rules that a revert of a guardrail's decision brings back.
#[derive(Debug)]
pub(crate) struct RulesBefore {
    pub(crate) decision: u64,
    pub(crate) rules: Vec<Rule>,
}

impl NamedUsers {
    /// How many flags and segments name the users, or did in a kept version, or will by a schedule.
    #[must_use]
    pub fn definition_count(&self) -> usize {
        let mut flags: BTreeSet<Key> = self.schedules.iter().map(flag_of).collect();
        flags.extend(self.versions.iter().map(|version| version.flag.clone()));
        for record in &self.flags {
            flags.insert(key(&record.environment, &record.flag));
        }
        flags.len() + self.segments.len()
    }

    /// How many change requests name the users.
    #[must_use]
    pub fn request_count(&self) -> usize {
        self.requests.len()
    }
}

pub(crate) fn digest(user: &str) -> u64 {
    xxh3_64(user.as_bytes())
}

/// Whether a condition's values are the keys of users.
pub(crate) fn lists_users(condition: &Condition) -> bool {
    use Operator::{Equals, In, NotEquals, NotIn};
    condition.attribute == TARGETING_KEY
        && matches!(condition.operator(), Equals | NotEquals | In | NotIn)
}

fn separates_words(character: char) -> bool {
    character.is_whitespace() || "\"',;()[]".contains(character)
}

/// Takes users' keys out of messages. Each method that is named for a message edits one in place.
struct Eraser<'a> {
    /// Takes an environment and a key.
    is_meant: &'a dyn Fn(&str, &str) -> bool,
    /// The log position, which sets these stand-ins apart from those of other erasures.
    position: u64,
    /// Of the message in hand.
    environment: String,
    has_erased: bool,
    /// In the order in which the keys were met.
    digests: Vec<u64>,
}

impl Eraser<'_> {
    /// The message as `erase` leaves it. `None` if it names none of the users.
    fn rewritten<M>(
        &mut self,
        environment: &str,
        mut message: M,
        erase: impl FnOnce(&mut Self, &mut M),
    ) -> Option<M> {
        environment.clone_into(&mut self.environment);
        self.has_erased = false;
        erase(self, &mut message);
        self.has_erased.then_some(message)
    }

    /// `None` if the user stays.
    fn stand_in(&mut self, user: &str) -> Option<String> {
        if !(self.is_meant)(&self.environment, user) {
            return None;
        }

        self.has_erased = true;
        let met = digest(user);
        if !self.digests.contains(&met) {
            self.digests.push(met);
        }
        let number = self.digests.iter().position(|known| *known == met)?;
        Some(format!("(erased-{}-{number})", self.position))
    }

    fn conditions(&mut self, conditions: &mut [Condition]) {
        let listing = conditions
            .iter_mut()
            .filter(|condition| lists_users(condition));
        for value in listing.flat_map(|condition| &mut condition.values) {
            let digits = number_of(value).map(|number| number.to_string());
            let user = string_of(value).or(digits.as_deref());
            if let Some(stand_in) = user.and_then(|user| self.stand_in(user)) {
                *value = stand_in.into();
            }
        }
    }

    fn rules(&mut self, rules: &mut [Rule]) {
        for rule in rules {
            self.conditions(&mut rule.conditions);
        }
    }

    fn flags<'m>(&mut self, flags: impl IntoIterator<Item = &'m mut Flag>) {
        for flag in flags {
            flag.forced.retain(|user, _| self.stand_in(user).is_none());
            self.rules(&mut flag.rules);
        }
    }

    fn segments<'m>(&mut self, segments: impl IntoIterator<Item = &'m mut Segment>) {
        for segment in segments {
            for clause in &mut segment.clauses {
                self.conditions(&mut clause.conditions);
            }
        }
    }

    fn rollouts<'m>(&mut self, rollouts: impl IntoIterator<Item = &'m mut Rollout>) {
        for rollout in rollouts {
            self.conditions(&mut rollout.conditions);
            self.flags(&mut rollout.before);
        }
    }

    fn edit(&mut self, request: &mut EditFlagRequest) {
        match &mut request.edit {
            Some(Edit::Create(flag)) => self.flags([flag]),
            Some(Edit::TurnOn(share)) => self.conditions(&mut share.conditions),
            Some(Edit::TurnOff(audience) | Edit::LiftExclusion(audience)) => {
                self.conditions(&mut audience.conditions);
            }
            // The edit stays and does nothing, so that the rest of its change still applies.
            Some(Edit::Exception(exception)) => {
                if let Some(stand_in) = self.stand_in(&exception.unit) {
                    exception.unit = stand_in;
                    exception.variant.clear();
                }
            }
            Some(Edit::Restore(_) | Edit::PutVariant(_)) | None => {}
        }
    }

    fn schedules<'m>(&mut self, schedules: impl IntoIterator<Item = &'m mut Schedule>) {
        for schedule in schedules {
            self.texts([&mut schedule.description, &mut schedule.reason]);
            if let Some(Action::Change(change)) = &mut schedule.action {
                self.flags(&mut change.flag);
                self.flags(&mut change.base);
            }
            if let Some(intent) = &mut schedule.intent {
                self.flags(&mut intent.before);
                self.rules(&mut intent.absorbed_rules);
                for edit in &mut intent.edits {
                    self.edit(edit);
                }
            }
        }
    }

    fn flag_record(&mut self, record: &mut FlagRecord) {
        self.flags(&mut record.definition);
        self.rules(&mut record.earlier_splits);
        for draw in record.draws.iter_mut().flat_map(|stored| &mut stored.draws) {
            self.rules(draw.last.as_mut_slice());
        }
        self.rollouts(&mut record.rollout);
        self.rollouts(&mut record.past_rollouts);
        if let Some(progress) = &mut record.guard {
            self.rules(&mut progress.paused_ramps);
        }
    }

    /// A flag's kept version without the users. `None` if it names none of them.
    fn version(&mut self, environment: &str, bytes: &[u8]) -> Option<FlagVersionRecord> {
        let outline = VersionOutline::decode(bytes).ok()?.definition?;
        let mut overrides = outline.forced.iter();
        let mut conditions = outline.rules.iter().flat_map(|rule| &rule.conditions);
        if !overrides.any(|entry| (self.is_meant)(environment, &entry.user))
            && !conditions.any(|condition| condition.attribute == TARGETING_KEY)
        {
            return None;
        }

        let version = FlagVersionRecord::decode(bytes).ok()?;
        self.rewritten(environment, version, |eraser, version| {
            eraser.flags(&mut version.definition);
            eraser.texts([&mut version.description]);
        })
    }

    /// Only words behind a marker count, because a key such as `10` can also be any other number.
    fn line(&mut self, line: &str) -> String {
        let starts = KEY_MARKERS.iter().filter_map(|marker| line.find(marker));
        let (before, named) = line.split_at(starts.min().unwrap_or(line.len()));

        let mut erased = before.to_owned();
        for piece in named.split_inclusive(separates_words) {
            let word = piece
                .trim_end_matches(separates_words)
                .trim_end_matches(['.', ':']);
            match self.stand_in(word) {
                Some(stand_in) => erased.push_str(&piece.replacen(word, &stand_in, 1)),
                None => erased.push_str(piece),
            }
        }
        erased
    }

    fn texts<'m>(&mut self, texts: impl IntoIterator<Item = &'m mut String>) {
        for text in texts {
            if KEY_MARKERS.iter().any(|marker| text.contains(marker)) {
                let lines = text.split_inclusive('\n');
                let erased: String = lines.map(|line| self.line(line)).collect();
                *text = erased;
            }
        }
    }

    fn review(&mut self, review: &mut ChangeReview) {
        self.texts([&mut review.summary, &mut review.diff]);
        self.texts(&mut review.warnings);
        self.texts(&mut review.notes);
        self.texts(&mut review.hints);
        self.texts(review.audiences.iter_mut().map(|share| &mut share.audience));

        for impact in review.impacts.values_mut() {
            self.texts([&mut impact.named_users_note, &mut impact.unknown_reason]);
            self.texts(impact.notes.iter_mut().chain(&mut impact.hints));
            self.texts(
                impact
                    .rollout
                    .iter_mut()
                    .map(|outlook| &mut outlook.command),
            );
        }
        for step in &mut review.timeline {
            self.texts([&mut step.title, &mut step.failure]);
            self.texts(step.audiences.iter_mut().map(|served| &mut served.audience));
        }
        if let Some(consequences) = &mut review.consequences {
            for finding in &mut consequences.findings {
                self.texts([&mut finding.text, &mut finding.hint]);
            }
        }
    }

    /// What a refresh of the request starts from.
    fn operation(&mut self, operation: &mut Operation) {
        match operation {
            Operation::SetFlag(set) => self.flags(set.flag.iter_mut().chain(&mut set.base)),
            Operation::EditFlag(request) => self.edit(request),
            Operation::CreateSchedule(create) => self.schedules(&mut create.schedule),
            Operation::StartRollout(start) => self.rollouts(&mut start.rollout),
            Operation::SetSegment(set) => {
                self.segments(&mut set.segment);
                self.segments(&mut set.base);
            }
            _ => {}
        }
    }

    /// What an approval of the request applies.
    fn command(&mut self, command: &mut C) {
        match command {
            C::SetFlag(set) => self.flags(&mut set.flag),
            C::SetSegment(set) => self.segments(&mut set.segment),
            C::CreateSchedule(create) => self.schedules(&mut create.schedule),
            C::StartRollout(start) => {
                self.rollouts(&mut start.rollout);
                self.flags(&mut start.flag);
            }
            C::ImportFlags(import) => {
                self.flags(&mut import.flags);
                let imported = import.imported_segments.iter_mut();
                for set in imported.filter_map(|segment| segment.set.as_mut()) {
                    self.segments(&mut set.segment);
                }
            }
            _ => {}
        }
    }

    fn request(&mut self, record: &mut ChangeRecord) {
        for step in &mut record.steps {
            self.flags(&mut step.base);
            self.schedules(&mut step.schedule);
            if let Ok(mut entry) = Entry::decode(step.entry.as_slice()) {
                self.texts([&mut entry.title]);
                if let Some(command) = &mut entry.command {
                    self.command(command);
                }
                step.entry = entry.encode_to_vec();
            }
        }

        let Some(request) = &mut record.request else {
            return;
        };
        for step in &mut request.operations {
            self.texts([&mut step.description]);
            if let Some(operation) = &mut step.request {
                self.operation(operation);
            }
        }
        self.texts(&mut request.warnings);

        let is_pending = request.state() == Phase::Pending;
        if let Some(review) = &mut request.review {
            self.review(review);
            let is_warned = review.warnings.iter().any(|text| text == ERASED_WARNING);
            if is_pending && self.has_erased && !is_warned {
                review.warnings.push(ERASED_WARNING.to_owned());
            }
        }
    }
}

impl State {
    /// Whatever has the key of a user whom `is_meant` accepts, or could bring it back. It takes an environment and a key.
    pub fn named_users(&self, is_meant: &dyn Fn(&str, &str) -> bool) -> NamedUsers {
        let mut eraser = Eraser {
            is_meant,
            position: self.position(),
            environment: String::new(),
            has_erased: false,
            digests: Vec::new(),
        };
        let mut named = NamedUsers::default();

        for (flag, record) in &self.flags {
            let copy = FlagRecord::clone(record);
            let erased = eraser.rewritten(&flag.0, copy, Eraser::flag_record);
            named.flags.extend(erased);
            self.find_in_past(flag, &mut eraser, &mut named);
        }

        for record in self.schedules.all() {
            let copy = ScheduleRecord::clone(record);
            let erased = eraser.rewritten(&record.environment, copy, |eraser, copy| {
                eraser.schedules(&mut copy.definition);
            });
            named.schedules.extend(erased);
        }

        for record in self.segments.values() {
            let copy = SegmentRecord::clone(record);
            let erased = eraser.rewritten(&record.environment, copy, |eraser, copy| {
                eraser.segments(&mut copy.definition);
            });
            named.segments.extend(erased);
        }

        for stored in self.all_stored::<ChangeRecord>() {
            let id = key(&stored.environment, &stored.id);
            if let Some(record) = eraser.rewritten(&id.0, stored.value, Eraser::request) {
                named.requests.push((id, record));
            }
        }

        named.digests = eraser.digests;
        named
    }

    /// Adds a flag's kept versions and decisions, from which a revert could bring a key back.
    fn find_in_past(&self, flag: &Key, eraser: &mut Eraser<'_>, named: &mut NamedUsers) {
        let history = self.histories.get(flag).into_iter();
        for (index, bytes) in history.flat_map(|history| &history.versions).enumerate() {
            if let Some(record) = eraser.version(&flag.0, bytes) {
                named.versions.push(KeptVersion {
                    flag: flag.clone(),
                    index,
                    record,
                });
            }
        }

        for (number, decision) in self.decisions.of_flag(flag) {
            let Some(guard) = &decision.guard else {
                continue;
            };
            let copy = guard.rules_before.clone();
            if let Some(rules) = eraser.rewritten(&flag.0, copy, |eraser, copy| eraser.rules(copy))
            {
                named.decisions.push(RulesBefore {
                    decision: number,
                    rules,
                });
            }
        }
    }
}
