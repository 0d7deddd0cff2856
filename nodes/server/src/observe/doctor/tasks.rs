//! One check per kind of background task.

use std::collections::BTreeMap;

use featureops_actors::directory::Standing;
use featureops_actors::supervisor::{SUSPENSION, TaskHealth};
use featureops_core::ESSENTIAL_TASKS;
use featureops_proto::internal::cut::Cut;
use featureops_proto::v1::node_health::Check;
use featureops_text::format::plural;

/// Failing tasks that one check names.
const MAX_NAMED: usize = 5;

/// The suspended tasks without which the node must not get traffic.
pub(super) fn essential_failures(tasks: &[TaskHealth]) -> impl Iterator<Item = &'static str> {
    let suspended = tasks
        .iter()
        .filter(|task| matches!(task.standing, Standing::Held { .. }));
    suspended
        .map(|task| task.kind)
        .filter(|kind| ESSENTIAL_TASKS.contains(kind))
}

pub(super) fn checks(tasks: &[TaskHealth]) -> Vec<Check> {
    let mut kinds = BTreeMap::<&str, Vec<&TaskHealth>>::new();
    for task in tasks {
        kinds.entry(task.kind).or_default().push(task);
    }
    kinds
        .into_iter()
        .map(|(kind, tasks)| check(kind, &tasks))
        .collect()
}

fn subject(task: &TaskHealth) -> String {
    task.flag
        .as_ref()
        .map(|(environment, flag)| format!("{environment}/{flag}: "))
        .unwrap_or_default()
}

fn failure(task: &TaskHealth) -> Option<String> {
    match &task.standing {
        Standing::Waiting | Standing::Running => None,
        Standing::Restarting { reason } => Some(format!("{}restarting ({reason})", subject(task))),
        Standing::Held { reason } => Some(format!(
            "{}suspended after {} failures ({reason})",
            subject(task),
            task.crashes
        )),
    }
}

fn check(kind: &str, tasks: &[&TaskHealth]) -> Check {
    let name = format!("task: {kind}");
    let failures: Vec<String> = tasks.iter().filter_map(|task| failure(task)).collect();
    if failures.is_empty() {
        let mut detail = format!("{} running", tasks.len());
        if let Some(worst) = tasks
            .iter()
            .filter(|task| task.crashes > 0)
            .max_by_key(|task| task.crashes)
        {
            let restarts = plural(tasks.iter().map(|task| task.crashes).sum(), "restart");
            detail = format!(
                "{detail}; {restarts} ({}{})",
                subject(worst),
                worst.last_crash
            );
        }

        return Check {
            name,
            ok: true,
            notice: tasks.iter().any(|task| task.crashes > 0),
            detail,
            remedy: String::new(),
        };
    }

    let remedy = format!(
        "this work is not being done; a suspended task is tried again every {} minutes. Report the failure from the \
         process log; if it lasts, restart the node or drain it so that its flags move to another",
        SUSPENSION.as_secs() / 60
    );

    Check {
        name,
        ok: false,
        notice: false,
        detail: Cut::new(failures, MAX_NAMED).joined("; "),
        remedy,
    }
}
