//! The caller of a request that calls other methods' handlers in their name.

use std::sync::Arc;

use featureops_automation::learning;
use featureops_core::access::grant::{Grant, granted};
use featureops_core::access::{grant, rules};
use featureops_core::{access, refusal};
use featureops_proto::internal::names;
use featureops_proto::v1::principal::Kind;
use featureops_proto::v1::{Flag, Principal, Schedule};
use featureops_proto::{environment_of, unix_ms};
use featureops_serving::host::Host;
use featureops_serving::transport::middleware;
use tonic::metadata::MetadataMap;
use tonic::{Extensions, Request, Status};

use crate::services::sight::Sight;

/// Who calls, and in which environment.
#[derive(Clone)]
pub struct Caller {
    pub(crate) host: Arc<Host>,
    pub(crate) environment: String,
    pub(crate) principal: Principal,
    /// The request only previews definitions, so it needs no role to write them.
    pub(crate) is_viewer: bool,
    metadata: MetadataMap,
    extensions: Extensions,
}

impl Caller {
    pub fn new(
        host: &Arc<Host>,
        parent: &str,
        metadata: MetadataMap,
        extensions: Extensions,
    ) -> Result<Self, Status> {
        let environment = environment_of(parent)
            .map_err(refusal::bad_name("parent"))?
            .to_owned();
        let principal = host.principal_of(granted(&extensions), &metadata)?;
        Ok(Self {
            host: Arc::clone(host),
            environment,
            principal,
            is_viewer: false,
            metadata,
            extensions,
        })
    }

    pub(crate) fn grant(&self) -> Option<&Arc<Grant>> {
        granted(&self.extensions)
    }

    pub(crate) fn sight(&self) -> Sight<'_> {
        Sight::of(&self.extensions)
    }

    /// Whether the request says that it comes from an agent, as those of the MCP server do, but has a person's token.
    pub(crate) fn is_agent_with_persons_token(&self) -> bool {
        self.principal.kind() == Kind::Human
            && access::caller::principal(&self.metadata)
                .is_ok_and(|named| named.kind() == Kind::Agent)
    }

    /// Applies the access rule of a method that is about to be called without the middleware.
    pub(crate) fn may_call(&self, method: &str) -> Result<(), Status> {
        let rule = rules::of(&format!("/featureops.v1.{method}"))
            .ok_or_else(|| Status::internal(format!("{method} has no access rule")))?;
        let Some(grant) = self.grant() else {
            return Ok(());
        };
        access::check_roles_in(rule, grant, &self.environment)?;
        if rule.flags == rules::Flags::All {
            grant.check_all_flags()
        } else {
            Ok(())
        }
    }

    /// This caller in another environment, if they may call the method there.
    pub(crate) fn moved_to(&self, environment: &str, method: &str) -> Result<Self, Status> {
        featureops_proto::check_id(environment).map_err(refusal::bad_name("environment"))?;
        grant::check(self.grant(), environment, "")?;
        let moved = Self {
            environment: environment.to_owned(),
            ..self.clone()
        };
        moved.may_call(method).map(|()| moved)
    }

    /// The environments in which the caller may call a method.
    pub(crate) fn environments(&self, method: &str) -> Vec<String> {
        let mut all = self
            .host
            .replica
            .read(|state| crate::services::inbox::environments(state, "", usize::MAX));
        all.retain(|environment| self.moved_to(environment, method).is_ok());
        all
    }

    /// The whole API with this caller's rights. Only `Ask` has it.
    pub(crate) fn api(&self) -> Option<featureops_mcp::rpc::Transport> {
        let front = self.extensions.get::<middleware::Front>()?.clone();
        let caller = self.clone();
        Some(featureops_mcp::rpc::Transport(Arc::new(
            move |mut request| {
                const PRINCIPAL: &str = "featureops-principal";
                request.headers_mut().remove(PRINCIPAL);
                if let Some(name) = caller.metadata.as_ref().get(PRINCIPAL) {
                    request.headers_mut().insert(PRINCIPAL, name.clone());
                }
                let allowed =
                    caller.may_call(request.uri().path().trim_start_matches("/featureops.v1."));
                let reply = allowed.map(|()| front.call_for(caller.grant().cloned(), request));
                Box::pin(async move { Ok(reply?.await) })
            },
        )))
    }

    pub(crate) fn request<T>(&self, message: T) -> Request<T> {
        Request::from_parts(self.metadata.clone(), self.extensions.clone(), message)
    }

    pub(crate) fn parent(&self) -> String {
        names::environment(&self.environment)
    }

    pub(crate) fn name(&self, collection: &str, id: &str) -> String {
        names::child(&self.parent(), collection, id)
    }

    pub(crate) fn now(&self) -> i64 {
        self.host.log_time_ms() / 1_000
    }

    /// `None` also for a flag outside the caller's scope.
    pub fn flag(&self, key: &str) -> Option<Flag> {
        if !self.sight().sees(key) {
            return None;
        }
        self.host
            .replica
            .read(|state| state.flag(&self.environment, key))
    }

    /// The flags in the caller's scope, read in pages so that writes are not held up.
    pub(crate) fn flags(&self, with_archived: bool) -> Vec<Flag> {
        let mut flags: Vec<Flag> = Vec::new();
        loop {
            let after = flags.last().map_or("", learning::key_of);
            let page = self
                .host
                .replica
                .read(|state| state.flags(&self.environment, after, 500, with_archived));
            if page.is_empty() {
                flags.retain(|flag| self.sight().sees(&flag.name));
                return flags;
            }
            flags.extend(page);
        }
    }

    /// Pending schedules of one flag, or of all in the caller's scope if the key is empty, earliest first.
    pub(crate) fn schedules(&self, key: &str) -> Vec<Schedule> {
        let mut schedules = self
            .host
            .replica
            .read(|state| state.schedules(&self.environment, "", usize::MAX, key, false));
        schedules.retain(|schedule| self.sight().sees(&schedule.flag));
        schedules.sort_by_key(|schedule| schedule.time.as_ref().map(unix_ms));
        schedules
    }
}
