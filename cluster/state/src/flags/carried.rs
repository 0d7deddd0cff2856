//! Finds the flags that a command carries, for the fields that the previous release does not know.

use featureops_proto::log::entry::Command;
use featureops_proto::log::{ChangeRecord, ExecuteSchedule};
use featureops_proto::v1::applied_file::entry::Said;
use featureops_proto::v1::ask_step::Request as Operation;
use featureops_proto::v1::edit_flag_request::Edit;
use featureops_proto::v1::schedule::Action;
use featureops_proto::v1::{EditFlagRequest, Flag, Schedule, ScheduleIntent};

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

/// Whether any flag in the command names its off variant.
pub(crate) fn names_off_variant(command: &Command) -> bool {
    // Events are too large to copy.
    if matches!(command, Command::Ingest(_) | Command::IngestStream(_)) {
        return false;
    }
    let mut copy = command.clone();
    let flags = flags_in(&mut copy);
    flags.iter().any(|flag| flag.off_variant.is_some())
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
