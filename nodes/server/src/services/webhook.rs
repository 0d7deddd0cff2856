//! Creates, lists, pings and deletes outgoing webhooks.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use featureops_api::rpc::webhook_service_server::WebhookService;
use featureops_automation::webhooks::template::{check_headers, check_template};
use featureops_automation::webhooks::{
    CHANGE_FLAG, CHANGE_TYPES, DECISION_STOP, EXPERIMENT_STOP, GUARDRAIL_TYPES, ROLLOUT_TYPES,
    SECRET_PREFIX, STALE_WEEKLY, TYPES, selects,
};
use featureops_core::refusal::Hinted as _;
use featureops_core::request::Reply;
use featureops_core::sent::sent;
use featureops_core::{Write, refusal, request, store};
use featureops_proto::log::entry;
use featureops_proto::v1::webhook::Format;
use featureops_proto::v1::{
    CreateWebhookRequest, DeleteWebhookRequest, ListWebhooksRequest, ListWebhooksResponse,
    PingWebhookRequest, Webhook, WebhookDelivery, WebhookEvent,
};
use featureops_proto::{ErrorCode, check_id};
use featureops_serving::host::Host;
use featureops_state::State;
use featureops_state::store::{ABSENT, delete_record, put_record};
use prost::Message as _;
use tonic::{Code, Request, Response, Status};
use url::Url;

use crate::services::scoped;

/// Leaves room in the record for the delivery status.
const MAX_DEFINITION_BYTES: usize = 12 << 10;
pub(super) const HIDDEN: &str = "(hidden)";

pub struct Webhooks(pub Arc<Host>);

fn parse(name: &str) -> Result<(&str, &str), Status> {
    scoped::<Webhook>(name, "must be environments/{environment}/webhooks/{id}")
}

/// Errors do not repeat the URL, because its path can be a credential.
pub(super) fn check_url(text: &str) -> Result<(), Status> {
    let url = Url::parse(text).map_err(|error| {
        refusal::invalid("url", "", format!("{error}; write https://HOST/PATH"))
    })?;
    let is_link_local = match url.host() {
        Some(url::Host::Ipv4(address)) => address.is_link_local(),
        Some(url::Host::Ipv6(address)) => {
            address.is_unicast_link_local()
                || address
                    .to_ipv4_mapped()
                    .is_some_and(|mapped| mapped.is_link_local())
        }
        _ => false,
    };

    if is_link_local || !matches!(url.scheme(), "http" | "https") {
        return Err(refusal::invalid(
            "url",
            "",
            "must use http or https, and no link-local address",
        ));
    }

    Ok(())
}

fn check_request(given: &Webhook) -> Result<(), Status> {
    if !given.console_url.is_empty() {
        let is_plain = |url: Url| {
            matches!(url.scheme(), "http" | "https")
                && url.query().or(url.fragment()).or(url.password()).is_none()
        };

        if !Url::parse(&given.console_url).is_ok_and(is_plain)
            || given.console_url.contains([' ', '<', '>', '|'])
        {
            return Err(refusal::invalid(
                "console_url",
                "",
                "must be an address such as https://flags.example.com",
            ));
        }
    }

    let has_template = !given.body_template.is_empty();
    if has_template && given.format() == Format::Slack {
        return Err(refusal::invalid(
            "body_template",
            "",
            "replaces the Slack message; choose one of the two",
        ));
    }

    if has_template {
        check_template(&given.body_template)
            .map_err(|error| refusal::invalid("body_template", "", error))?;
    }

    check_headers(&given.headers).map_err(|error| refusal::invalid("headers", "", error))
}

/// The command that creates a webhook with a new secret.
///
/// # Errors
/// The definition is invalid.
pub fn create_command(host: &Host, given: &Webhook) -> Result<entry::Command, Status> {
    let (environment, id) = parse(&given.name)?;
    if given.encoded_len() > MAX_DEFINITION_BYTES {
        return Err(refusal::invalid(
            "webhook",
            "",
            "exceeds 12 KiB; shorten the URL or template, or name fewer flags",
        ));
    }

    check_url(&given.url)?;
    check_request(given)?;
    Format::try_from(given.format)
        .map_err(|_| refusal::invalid("format", given.format, "must be GENERIC or SLACK"))?;
    given
        .flags
        .iter()
        .try_for_each(|flag| check_id(flag))
        .map_err(refusal::bad_name("flags"))?;

    let lacks_team = |state: &State| {
        state
            .stored::<featureops_proto::v1::Team>("", &given.team)
            .is_none()
    };

    if !given.team.is_empty() && host.replica.read(lacks_team) {
        return Err(
            refusal::invalid("team", &given.team, "is no team").hint("see 'featureops team list'")
        );
    }

    let types = [
        &TYPES[..],
        GUARDRAIL_TYPES,
        CHANGE_TYPES,
        ROLLOUT_TYPES,
        &[STALE_WEEKLY, EXPERIMENT_STOP, DECISION_STOP, CHANGE_FLAG],
    ]
    .concat();

    if let Some(unknown) = given
        .events
        .iter()
        .find(|filter| !types.iter().any(|known| selects(filter, known)))
    {
        return Err(refusal::invalid(
            "events",
            unknown,
            format!("must be a group or one of {}", types.join(", ")),
        ));
    }

    let mut key = [0_u8; 32];
    host.entropy
        .fill_secret(&mut key)
        .map_err(|error| Status::unavailable(format!("no random bytes: {error}")))?;
    let webhook = Webhook {
        secret: format!("{SECRET_PREFIX}{}", STANDARD.encode(key)),
        delivery: Some(WebhookDelivery {
            position: host.replica.read(State::position),
            ..WebhookDelivery::default()
        }),
        ..given.clone()
    };

    Ok(put_record(environment, id, &webhook, ABSENT))
}

fn redacted(mut webhook: Webhook) -> Webhook {
    let template = Some(&mut webhook.body_template).filter(|template| !template.is_empty());
    webhook
        .headers
        .values_mut()
        .chain(template)
        .for_each(|secret| HIDDEN.clone_into(secret));
    Webhook {
        url: origin(&webhook.url),
        secret: String::new(),
        ..webhook
    }
}

/// The part of a URL that is no secret.
pub(super) fn origin(url: &str) -> String {
    Url::parse(url)
        .map(|url| url.origin().ascii_serialization())
        .unwrap_or_default()
}

#[tonic::async_trait]
impl WebhookService for Webhooks {
    async fn create_webhook(&self, request: Request<CreateWebhookRequest>) -> Reply<Webhook> {
        let (from, request) = sent(request);
        let given = request::required(request.webhook, "webhook")?;
        let (environment, id) = parse(&given.name)?;
        let command = create_command(&self.0, &given)?;
        let write = Write::new(&from, &request.request_id, request.validate_only, command);
        let created = match self
            .0
            .write(write, |state, _| state.stored::<Webhook>(environment, id))
            .await
        {
            Err(status) if status.code() == Code::Aborted => {
                return Err(refusal::coded(
                    ErrorCode::AlreadyExists,
                    format!("webhook {id} exists; delete it first"),
                ));
            }
            result => result?.value,
        };

        let secret = if request.validate_only {
            String::new()
        } else {
            created.secret.clone()
        };

        Ok(Response::new(Webhook {
            secret,
            ..redacted(created)
        }))
    }

    async fn list_webhooks(
        &self,
        request: Request<ListWebhooksRequest>,
    ) -> Reply<ListWebhooksResponse> {
        let request = request.into_inner();
        let environment = super::parent(&request.parent)?;
        let (webhooks, next_page_token) = store::list::<Webhook>(
            &self.0.replica,
            environment,
            request.page_size,
            &request.page_token,
            |_| true,
        )?;
        Ok(Response::new(ListWebhooksResponse {
            webhooks: webhooks.into_iter().map(redacted).collect(),
            next_page_token,
        }))
    }

    async fn delete_webhook(&self, request: Request<DeleteWebhookRequest>) -> Reply<Webhook> {
        let (from, request) = sent(request);
        let (environment, id) = parse(&request.name)?;
        let command = delete_record::<Webhook>(environment, id, "");
        let write = Write::new(&from, &request.request_id, request.validate_only, command);
        let name = self
            .0
            .write(write, |_, done| Some(done.name.clone()))
            .await?;
        Ok(Response::new(Webhook {
            name,
            ..Webhook::default()
        }))
    }

    async fn ping_webhook(&self, request: Request<PingWebhookRequest>) -> Reply<Webhook> {
        let (from, request) = sent(request);
        let webhook = store::get::<Webhook>(&self.0.replica, &request.name)?;
        let nonce = match request.request_id.as_str() {
            "" => self.0.entropy.next_u64(),
            id => xxhash_rust::xxh3::xxh3_64(id.as_bytes()),
        };
        let event = WebhookEvent {
            id: format!("ping-{nonce:016x}"),
            r#type: "ping".to_owned(),
            resource: request.name,
            summary: format!("This is a test of webhook {}.", webhook.id),
            webhooks: vec![webhook.id],
            ..Default::default()
        };
        let command = put_record(&webhook.environment, &event.id, &event, "");
        let write = Write::new(&from, &request.request_id, request.validate_only, command);
        self.0.write(write, |_, _| Some(())).await?;
        Ok(Response::new(redacted(webhook.value)))
    }
}
