//! The same by flagd's protocol, as its clients ask: `ResolveString` of version 2, beside a bare echo of its messages.
//!
//! ```text
//!   4 connections, 64 in flight:   node (a rule decides) | echo | node | … rounds
//! ```

use std::sync::Arc;
use std::time::Duration;

use featureops_api::flagd::evaluation::v2::service_client::ServiceClient;
use featureops_api::flagd::evaluation::v2::service_server::{Service, ServiceServer};
use featureops_api::flagd::evaluation::v2::{
    EventStreamRequest, EventStreamResponse, ResolveBooleanRequest, ResolveBooleanResponse,
    ResolveFloatRequest, ResolveFloatResponse, ResolveIntRequest, ResolveIntResponse,
    ResolveObjectRequest, ResolveObjectResponse, ResolveStringRequest, ResolveStringResponse,
};
use featureops_core::streaming::Streamed;
use featureops_proto::internal::flag::plain_condition;
use featureops_proto::internal::names;
use featureops_proto::v1;
use featureops_proto::v1::condition::Operator;
use featureops_terminal::failure::Failure;
use tonic::service::Routes;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use super::Plan;
use super::echo::Echo;
use super::fixture::{ENVIRONMENT, Fixture, call, connect, context_of, failed, one_of, setting};
use super::flight::{self, Caller, IN_FLIGHT, Run, Slices};
use super::report::{Figure, Target};

const FLAG: &str = "resolved";
const CONNECTIONS: usize = 4;
const ROUNDS: usize = 9;
/// Units that come back.
const UNITS: u64 = 4_096;

pub async fn measure(plan: &Plan) -> Result<Vec<Figure>, Failure> {
    let fixture = Fixture::start(&plan.data).await?;
    let node = fixture.connect(CONNECTIONS).await?;
    let control = one_of(&node, 0)?;
    call(&control, setting(flag())).await?;

    let answer = ServiceClient::new(control)
        .resolve_string(asked(0)?)
        .await
        .map_err(failed)?
        .into_inner();

    if answer.reason != "TARGETING_MATCH" {
        return Err(Failure::internal(format!(
            "the rule did not decide: {}",
            answer.reason
        )));
    }

    let bytes = prost::Message::encoded_len(&answer);
    let echo = Echo::start(Routes::new(ServiceServer::new(Constant(Arc::new(answer))))).await?;
    let bare = connect(echo.address, CONNECTIONS).await?;

    let warm = Duration::from_millis(300);
    unary(&node, warm).await?;
    unary(&bare, warm).await?;
    let slice = plan.slice(2 * ROUNDS as u32);
    let mut ours = Slices::default();
    let mut echoes = Slices::default();
    for _ in 0..ROUNDS {
        ours.add(unary(&node, slice).await?);
        echoes.add(unary(&bare, slice).await?);
    }

    drop(echo);
    fixture.stop().await;

    Ok(vec![
        Figure::beside("flagd ResolveString", "/s", &ours.rates, "bare gRPC echo", &echoes.rates)
            .target(Target::Share(0.90))
            .note(format!(
                "{CONNECTIONS} connections, {IN_FLIGHT} in flight, answers of {bytes} bytes; {}; echo {}; processor time \
                 of a call, client included: {:.1} us, echo {:.1} us",
                ours.latency(),
                echoes.latency(),
                ours.processor_us(),
                echoes.processor_us()
            )),
    ])
}

/// Everybody is in one country.
fn flag() -> v1::Flag {
    let condition = plain_condition("country", Operator::Equals, vec!["DE".into()]);
    let rule = v1::Rule {
        id: "at-home".to_owned(),
        conditions: vec![condition],
        serve: Some(v1::rule::Serve::Variant("on".to_owned())),
        name: String::new(),
    };
    v1::Flag {
        name: names::child(ENVIRONMENT, "flags", FLAG),
        r#type: v1::ValueType::String.into(),
        variants: ["off", "on"]
            .map(|name| (name.to_owned(), name.into()))
            .into(),
        default_variant: Some("off".to_owned()),
        rules: vec![rule],
        ..v1::Flag::default()
    }
}

fn asked(turn: u64) -> Result<Request<ResolveStringRequest>, Failure> {
    let mut context = context_of(&format!("unit-{:010}", turn % UNITS));
    context.fields.insert("country".to_owned(), "DE".into());
    let mut request = Request::new(ResolveStringRequest {
        flag_key: FLAG.to_owned(),
        context: Some(context),
    });
    let source = ENVIRONMENT.trim_start_matches(names::ENVIRONMENTS);
    let selector = format!("source={source}")
        .parse()
        .map_err(|_| Failure::internal("no selector"))?;
    request.metadata_mut().insert("flagd-selector", selector);
    Ok(request)
}

/// Asks for the flag.
struct Asking(ServiceClient<Channel>);

impl Caller for Asking {
    async fn call(&mut self, turn: u64) -> Result<(), Status> {
        let request = asked(turn).map_err(|_| Status::internal("no request"))?;
        self.0.resolve_string(request).await.map(drop)
    }
}

async fn unary(channels: &[Channel], slice: Duration) -> Result<Run, Failure> {
    flight::unary(channels, slice, |channel| {
        Asking(ServiceClient::new(channel))
    })
    .await
}

/// Answers a constant.
struct Constant(Arc<ResolveStringResponse>);

type Reply<T> = Result<Response<T>, Status>;

fn only_texts() -> Status {
    Status::unimplemented("the echo resolves texts")
}

#[tonic::async_trait]
impl Service for Constant {
    async fn resolve_string(
        &self,
        _request: Request<ResolveStringRequest>,
    ) -> Reply<ResolveStringResponse> {
        Ok(Response::new(ResolveStringResponse::clone(&self.0)))
    }

    async fn resolve_boolean(
        &self,
        _request: Request<ResolveBooleanRequest>,
    ) -> Reply<ResolveBooleanResponse> {
        Err(only_texts())
    }

    async fn resolve_float(
        &self,
        _request: Request<ResolveFloatRequest>,
    ) -> Reply<ResolveFloatResponse> {
        Err(only_texts())
    }

    async fn resolve_int(&self, _request: Request<ResolveIntRequest>) -> Reply<ResolveIntResponse> {
        Err(only_texts())
    }

    async fn resolve_object(
        &self,
        _request: Request<ResolveObjectRequest>,
    ) -> Reply<ResolveObjectResponse> {
        Err(only_texts())
    }

    type EventStreamStream = Streamed<EventStreamResponse>;

    async fn event_stream(
        &self,
        _request: Request<EventStreamRequest>,
    ) -> Reply<Self::EventStreamStream> {
        Err(only_texts())
    }
}
