//! Finds the flags that a command carries, for the fields and values that the previous release does not know.

use featureops_proto::internal::value::string_of;
use featureops_proto::log::entry::Command;
use featureops_proto::log::{ChangeRecord, ExecuteSchedule, SetSegment};
use featureops_proto::v1::applied_file::entry::Said;
use featureops_proto::v1::ask_step::Request as Operation;
use featureops_proto::v1::condition::Operator;
use featureops_proto::v1::edit_flag_request::Edit;
use featureops_proto::v1::schedule::Action;
use featureops_proto::v1::{Condition, EditFlagRequest, Flag, Schedule, ScheduleIntent};

/// Each method that is named for a message adds the flags in one.
#[derive(Default)]
struct Found<'a>(Vec<&'a mut Flag>);

impl<'a> Found<'a> {
    fn edit(&mut self, request: &'a mut EditFlagRequest) {
        if let Some(Edit::Create(flag)) = &mut request.edit {
            self.0.push(flag);
        }
    }

    fn intent(&mut self, intent: &'a mut ScheduleIntent) {
        self.0.extend(&mut intent.before);
        for edit in &mut intent.edits {
            self.edit(edit);
        }
    }

    fn schedule(&mut self, schedule: Option<&'a mut Schedule>) {
        let Some(schedule) = schedule else {
            return;
        };
        if let Some(Action::Change(change)) = &mut schedule.action {
            self.0.extend(&mut change.flag);
            self.0.extend(&mut change.base);
        }
        if let Some(intent) = &mut schedule.intent {
            self.intent(intent);
        }
    }

    fn execution(&mut self, execute: &'a mut ExecuteSchedule) {
        self.0.extend(&mut execute.flag);
        for intent in execute.revised.values_mut() {
            self.intent(intent);
        }
        for other in &mut execute.together {
            self.execution(other);
        }
    }

    fn operation(&mut self, operation: &'a mut Operation) {
        match operation {
            Operation::SetFlag(set) => {
                self.0.extend(&mut set.flag);
                self.0.extend(&mut set.base);
            }
            Operation::EditFlag(request) => self.edit(request),
            Operation::CreateSchedule(create) => self.schedule(create.schedule.as_mut()),
            Operation::ImportFlags(import) => self.0.extend(&mut import.flags),
            _ => {}
        }
    }

    /// The steps' entries are bytes, which every release stores alike.
    fn request(&mut self, record: &'a mut ChangeRecord) {
        for step in &mut record.steps {
            self.0.extend(&mut step.base);
            self.schedule(step.schedule.as_mut());
        }

        let Some(request) = &mut record.request else {
            return;
        };
        for step in &mut request.operations {
            if let Some(operation) = &mut step.request {
                self.operation(operation);
            }
        }
        let files = request.file.iter_mut();
        for entry in files.flat_map(|file| file.entries.values_mut()) {
            if let Some(Said::Flag(flag)) = &mut entry.said {
                self.0.push(flag);
            }
        }
    }
}

fn flags_in(command: &mut Command) -> Vec<&mut Flag> {
    let mut found = Found::default();
    match command {
        Command::SetFlag(set) => found.0.extend(&mut set.flag),
        Command::ImportFlags(import) => found.0.extend(&mut import.flags),
        Command::StartRollout(start) => found.0.extend(&mut start.flag),
        Command::CreateSchedule(create) => found.schedule(create.schedule.as_mut()),
        Command::ExecuteSchedule(execute) => found.execution(execute),
        Command::SubmitChange(submit) => {
            if let Some(record) = &mut submit.record {
                found.request(record);
            }
        }
        _ => {}
    }
    found.0
}

/// Whether a condition orders by a version with a leading zero in its first three numbers, such as `2026.03.0`.
fn has_padded_version(condition: &Condition) -> bool {
    use Operator::{Greater, GreaterOrEqual, Less, LessOrEqual};

    let is_padded = |text: &str| {
        let text = text.strip_prefix(['v', 'V']).unwrap_or(text);
        let core = text.split_once(['-', '+']).map_or(text, |(core, _)| core);
        let mut numbers = core.split('.').take(3);
        core.matches('.').count() >= 2
            && numbers.any(|number| number.len() > 1 && number.starts_with('0'))
    };
    let is_order = matches!(
        condition.operator(),
        Less | LessOrEqual | Greater | GreaterOrEqual
    );
    is_order && condition.values.iter().filter_map(string_of).any(is_padded)
}

/// The conditions of the segments, the metric or the rollout's audience that a command stores.
fn conditions_beside_flags(command: &Command) -> Vec<&Condition> {
    match command {
        Command::SetSegment(set) => conditions_of_segment(set).collect(),
        Command::ImportFlags(import) => import
            .imported_segments
            .iter()
            .flat_map(|imported| &imported.set)
            .flat_map(conditions_of_segment)
            .collect(),
        Command::SetMetric(set) => set
            .metric
            .iter()
            .flat_map(|metric| &metric.filter)
            .collect(),
        Command::StartRollout(start) => start
            .rollout
            .iter()
            .flat_map(|rollout| &rollout.conditions)
            .collect(),
        _ => Vec::new(),
    }
}

fn conditions_of_segment(set: &SetSegment) -> impl Iterator<Item = &Condition> {
    let clauses = set.segment.iter().flat_map(|segment| &segment.clauses);
    clauses.flat_map(|clause| &clause.conditions)
}

/// Whether the command has an off variant, which the previous release drops, or a version bound that it cannot compile.
pub(crate) fn has_new_definition(command: &Command) -> bool {
    // Events are too large to copy.
    if matches!(command, Command::Ingest(_) | Command::IngestStream(_)) {
        return false;
    }
    let mut copy = command.clone();
    let flags = flags_in(&mut copy);
    if flags.iter().any(|flag| flag.off_variant.is_some()) {
        return true;
    }

    let rules = flags.iter().flat_map(|flag| &flag.rules);
    rules
        .flat_map(|rule| &rule.conditions)
        .chain(conditions_beside_flags(command))
        .any(has_padded_version)
}

/// Removes the output field `audience_rules`, which an author sends back with the flag that they have read.
///
/// Schedules and change requests store flags as they come. A node of the previous release would store them without that field.
/// No earlier release has written the field, so old entries stay as they are. A command without flags costs one `match`.
pub(crate) fn clear_audience_rules(command: &mut Command) {
    for flag in flags_in(command) {
        flag.audience_rules.clear();
    }
}
