//! Collects the writes of commands as operations of a change request, instead of sending them.

use std::any::Any;
use std::sync::{Arc, Mutex, PoisonError};

use featureops_proto::internal::operation::of_request;
use featureops_proto::v1::ask_step::Request as Operation;
use featureops_proto::v1::{AskStep, Metric};
use featureops_text::format::key_of;

use crate::client::Client;
use crate::failure::Failure;

/// As many as a change request takes.
const MAX_OPERATIONS: usize = 64;

#[derive(Debug, Clone, Default)]
pub struct Recording {
    steps: Arc<Mutex<Vec<AskStep>>>,
    warnings: Arc<Mutex<Vec<String>>>,
}

impl Recording {
    pub(crate) fn add(&self, request: &dyn Any) -> Result<(), Failure> {
        let operation = of_request(request)
            .filter(|(operation, _)| !matches!(operation, Operation::TripFlag(_)));
        let (operation, dry_run) = operation.ok_or_else(unsupported)?;
        self.push(operation, dry_run)
    }

    /// Adds an operation. A dry run is refused, because the change would apply it for real.
    pub fn push(&self, operation: Operation, dry_run: bool) -> Result<(), Failure> {
        if dry_run {
            return Err(Failure::usage(
                "put --dry-run before the --; it applies to the whole change",
            ));
        }
        let mut steps = self.steps.lock().unwrap_or_else(PoisonError::into_inner);
        if steps.len() == MAX_OPERATIONS {
            let message = format!(
                "a change holds at most {MAX_OPERATIONS} writes; submit it in several parts"
            );
            return Err(Failure::usage(message));
        }
        steps.push(AskStep {
            description: String::new(),
            request: Some(operation),
        });
        Ok(())
    }

    /// The metric with this key, if an operation writes it.
    #[must_use]
    pub fn metric(&self, key: &str) -> Option<Metric> {
        let steps = self.steps.lock().unwrap_or_else(PoisonError::into_inner);
        let mut written = steps.iter().filter_map(|step| match &step.request {
            Some(Operation::SetMetric(set)) => set.metric.as_ref(),
            _ => None,
        });
        written.rfind(|metric| key_of(&metric.name) == key).cloned()
    }

    /// Keeps a command's warnings for the request's author and its reviewer.
    pub fn warn(&self, warnings: impl IntoIterator<Item = String>) {
        self.warnings
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .extend(warnings);
    }

    #[must_use]
    pub fn take_warnings(&self) -> Vec<String> {
        std::mem::take(&mut self.warnings.lock().unwrap_or_else(PoisonError::into_inner))
    }

    #[must_use]
    pub fn take(&self) -> Vec<AskStep> {
        std::mem::take(&mut self.steps.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl Client {
    /// This client for a read that needs the channel, which is withheld while a change is recorded.
    #[must_use]
    pub fn for_reading(mut self) -> Self {
        self.recording = None;
        self
    }
}

#[must_use]
pub fn unsupported() -> Failure {
    Failure::usage(
        "this command cannot be part of a change request; run it by itself, which requests approval if it needs any",
    )
}
