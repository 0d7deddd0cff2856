//! Checks a request against its token's scope. The names are read from the message by the fields in the
//! access table, in one place for all single-message methods, so no handler can forget the check.
//!
//! Only scoped tokens pay for this: their message is decoded twice.

use std::sync::{Arc, LazyLock};

use axum::body::Body;
use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::Response;
use featureops_core::access::grant::{Grant, granted};
use featureops_core::access::rules::{self, At, Flags, Rule};
use featureops_core::paths::PLAN_FILE;
use featureops_core::refusal;
use featureops_proto::internal::names;
use prost_reflect::{DescriptorPool, DynamicMessage, MessageDescriptor, Value};
use tonic::Status;

use crate::host::Host;

/// Bytes before a message: whether it is compressed, and its length.
pub(super) const HEAD_BYTES: usize = 5;

/// Checks a gRPC request against the caller's scope, and passes it on.
pub async fn check(State(host): State<Arc<Host>>, request: Request, next: Next) -> Response {
    let is_limited =
        |grant: &&Arc<Grant>| grant.is_scoped() || !grant.environment_roles().is_empty();
    let Some(grant) = granted(request.extensions()).filter(is_limited).cloned() else {
        return next.run(request).await;
    };
    let Some(rule) = rules::of(request.uri().path()) else {
        return next.run(request).await;
    };
    let fields = match rule.at {
        At::Nothing | At::Anywhere | At::Listed | At::Handler => return next.run(request).await,
        At::Whole if grant.is_scoped() => {
            host.note_refusal(&grant, request.uri().path(), &[], &whole(&grant));
            return refused(whole(&grant));
        }
        At::Whole => return next.run(request).await,
        At::Names(fields) => fields,
    };

    let (parts, body) = request.into_parts();
    let max_bytes = if parts.uri.path() == PLAN_FILE {
        host.limits.plan_bytes()
    } else {
        host.limits.request_bytes
    };
    let Ok(bytes) = axum::body::to_bytes(body, max_bytes + HEAD_BYTES).await else {
        let message = format!("the request has more than {max_bytes} bytes, or is incomplete");
        return refused(Status::out_of_range(message));
    };

    let path = parts.uri.path();
    let checked = decoded(path, &bytes).and_then(|message| {
        let resource = || {
            fields
                .last()
                .map(|field| text(&message, field))
                .unwrap_or_default()
        };

        let is_request = rules::is_request(path) && grant.has_somewhere(rule.roles);
        fits(&host, &grant, rule, is_request, fields, &message)
            .inspect_err(|status| host.note_refusal(&grant, path, &[resource()], status))
    });

    match checked {
        Ok(()) => {
            next.run(Request::from_parts(parts, Body::from(bytes)))
                .await
        }
        Err(status) => refused(status),
    }
}

fn refused(status: Status) -> Response {
    status.into_http()
}

/// Refuses a token with a scope a request that is about all environments.
#[must_use]
pub fn whole(grant: &Grant) -> Status {
    refusal::permission_denied(
        "OUT_OF_SCOPE",
        format!(
            "token '{}' is scoped, but this request affects all environments",
            grant.id()
        ),
    )
}

/// The messages of the API.
static MESSAGES: LazyLock<Option<DescriptorPool>> =
    LazyLock::new(|| DescriptorPool::decode(featureops_proto::COMPACT_DESCRIPTORS).ok());

/// The type of a method's request.
pub(super) fn input_of(path: &str) -> Option<MessageDescriptor> {
    let (service, method) = path.trim_start_matches('/').split_once('/')?;
    let service = MESSAGES.as_ref()?.get_service_by_name(service)?;
    service
        .methods()
        .find(|known| known.name() == method)
        .map(|method| method.input())
}

/// Decodes a request's single message using the API's descriptors.
fn decoded(path: &str, bytes: &[u8]) -> Result<DynamicMessage, Status> {
    let unreadable = || {
        refusal::invalid(
            "request",
            "",
            "cannot be read: send one uncompressed message",
        )
    };

    let input = input_of(path).ok_or_else(unreadable)?;
    let (head, message) = bytes.split_at_checked(HEAD_BYTES).ok_or_else(unreadable)?;
    let length = head
        .get(1..)
        .and_then(|length| <[u8; 4]>::try_from(length).ok())
        .map(u32::from_be_bytes);

    // Require exactly one message, so that the handler reads what was checked.
    if head.first() != Some(&0)
        || length.and_then(|length| usize::try_from(length).ok()) != Some(message.len())
    {
        return Err(unreadable());
    }

    let names =
        featureops_api::wire::singular_fields(input.full_name(), message).ok_or_else(unreadable)?;
    DynamicMessage::decode(input, names.as_slice()).map_err(|_| unreadable())
}

fn fits(
    host: &Host,
    grant: &Grant,
    rule: &Rule,
    is_request: bool,
    fields: &[&str],
    message: &DynamicMessage,
) -> Result<(), Status> {
    for field in fields {
        let name = text(message, field);
        let environment = name
            .strip_prefix(names::ENVIRONMENTS)
            .unwrap_or(&name)
            .split('/')
            .next()
            .unwrap_or("");

        grant.check_environment(environment)?;

        // The last one is written. Any other is only read.
        if fields.last() == Some(field) && !is_request {
            featureops_core::access::check_roles_in(rule, grant, environment)?;
        }
        match rule.flags {
            Flags::Any | Flags::Left => {}
            Flags::All => grant.check_all_flags()?,
            Flags::ByName => check_flags_of(host, grant, &name)?,
            Flags::In(field) => {
                grant.check_flag(&text(message, field))?;

                // The resource may exist already, with another flag than the request gives it.
                check_flags_of(host, grant, &name)?;
            }
        }
    }

    Ok(())
}

fn text(message: &DynamicMessage, field: &str) -> String {
    let (first, rest) = field.split_once('.').unwrap_or((field, ""));
    match message.get_field_by_name(first).as_deref() {
        Some(Value::String(text)) if rest.is_empty() => text.clone(),
        Some(Value::Message(inner)) if !rest.is_empty() => text(inner, rest),
        _ => String::new(),
    }
}

/// Checks the flags that a resource is, or is about. A missing resource has none, and its handler reports that.
fn check_flags_of(host: &Host, grant: &Grant, name: &str) -> Result<(), Status> {
    if grant.flag_prefix().is_empty() {
        return Ok(());
    }
    let flags = host.replica.read(|state| state.flags_of_resource(name));
    flags
        .iter()
        .flatten()
        .try_for_each(|flag| grant.check_flag(flag))
}
