//! What a node's automation keeps beside its [`Core`], and its background tasks.

use std::ops::Deref;
use std::sync::Arc;

use featureops_actors::supervisor::Task;
use featureops_core::Core;
use featureops_llm::Llm;

use crate::guard::outcomes::{Enricher, GuardQueue};
use crate::tasks::owners::Owners;
use crate::tasks::{placement, schedules, summaries};
use crate::{campaigns, guard, learning, memory, webhooks};

/// A node's automation. It dereferences to the node's [`Core`].
#[non_exhaustive]
pub struct Automation {
    pub core: Arc<Core>,
    /// Outcomes on their way to the guardrails.
    pub guards: GuardQueue,
    /// The owners that run here.
    pub owners: Owners,
    /// The configured language, embedding and image models.
    pub llm: Llm,
    /// Search indexes and priors over past experiments.
    pub memory: memory::Cache,
    /// The event history.
    pub history: Arc<crate::history::History>,
}

featureops_core::thread_safe! { Automation { core, guards, owners, llm, memory, history } }

// The target is the `Arc`, so that `&Arc<Automation>` coerces to both `&Arc<Core>` and `&Core`.
impl Deref for Automation {
    type Target = Arc<Core>;

    #[inline]
    fn deref(&self) -> &Arc<Core> {
        &self.core
    }
}

impl AsRef<Core> for Automation {
    fn as_ref(&self) -> &Core {
        &self.core
    }
}

impl Automation {
    #[must_use]
    pub fn new(core: Arc<Core>, owners: Owners, llm: Llm) -> Arc<Self> {
        Arc::new(Self {
            core,
            guards: GuardQueue::default(),
            owners,
            llm,
            memory: memory::Cache::default(),
            history: Arc::default(),
        })
    }

    /// The time for a request that calls a model: one call, and the usual time for the rest.
    #[must_use]
    pub fn model_deadline(&self) -> std::time::Duration {
        self.limits.request_timeout + self.llm.longest_call()
    }

    /// The tasks to run under [`Owners::supervisor`].
    #[must_use]
    pub fn tasks(
        self: &Arc<Self>,
        due: Arc<schedules::Bell>,
        enricher: Arc<dyn Enricher>,
        has_peers: bool,
    ) -> Vec<Task> {
        let mut tasks = vec![
            Task::with("optimizer placement", self, |this| {
                this.owners.clone().run(this.replica.clone())
            }),
            Task::with("schedules", &self.replica, move |replica| {
                schedules::run(replica, Arc::clone(&due))
            }),
            Task::with("summaries", &self.core, summaries::run).deadline(summaries::DEADLINE),
            crate::results::task(self),
            campaigns::actor::task(self),
            memory::search_model::task(self),
            webhooks::task(&self.core, self.owners.supervisor()),
        ];

        tasks.extend(has_peers.then(|| {
            Task::with("placement", self, |this| {
                placement::run(
                    this.replica.clone(),
                    Arc::clone(&this.clock),
                    this.owners.bell(),
                )
            })
        }));

        tasks.extend(guard::tasks(self, enricher));
        tasks.extend(learning::training::tasks(&self.core, &self.history));
        tasks
    }
}
