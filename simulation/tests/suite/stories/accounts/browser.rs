//! A visitor, and the calls that the console makes for them.
//!
//! The real console keeps a session's secret in an encrypted cookie. These stories need to see it, so their nodes mount
//! a stand-in that hands over its way into the API. `tests/console` has the real pages.

use std::cell::RefCell;

use axum::http::{Request, Response, Version};
use featureops_proto::internal::Rpc;
use featureops_proto::v1;
use featureops_serving::host::Host;
use featureops_serving::transport::console::Handler;
use featureops_serving::transport::middleware::Front;
use featureops_simulation::story::{Connection, Peer, Story};
use prost::Message as _;
use tonic::body::Body;
use tonic::{Code, Status};

/// The bytes before a gRPC message.
const FRAME_HEAD: usize = 5;

thread_local! {
    /// A story and its nodes run on one thread.
    static LAST_VISIT: RefCell<Option<Front>> = const { RefCell::new(None) };
}

pub struct Browser<'a> {
    story: &'a Story,
    front: Front,
}

impl<'a> Browser<'a> {
    /// On the machine of a node whose own console is disabled.
    pub fn local(story: &'a Story) -> Self {
        Self::open(story, &story.host(), &story.operator().connection(), None)
    }

    /// Behind a proxy on that machine.
    pub fn remote(story: &'a Story, address: &str) -> Self {
        let connection = story.operator().connection();
        Self::open(story, &story.host(), &connection, Some(address))
    }

    pub fn at(story: &'a Story, peer: &Peer<'_>) -> Self {
        Self::open(story, &peer.host(), &peer.connection(), None)
    }

    fn open(story: &'a Story, host: &Host, connection: &Connection, address: Option<&str>) -> Self {
        let stand_in: Handler = Box::new(|_, front| {
            LAST_VISIT.set(Some(front));
            Box::pin(async { Response::new(Body::empty()) })
        });
        host.console.get_or_init(|| stand_in);

        let mut request = Request::get("/console/");
        if let Some(address) = address {
            request = request.header("x-forwarded-for", address);
        }
        story.block_on(connection.http(request.body(Vec::new()).unwrap()));
        let front = LAST_VISIT.take().expect("the stand-in should be reached");
        Self { story, front }
    }

    /// A call with a session's secret, or with none.
    pub async fn send<R: Rpc>(&self, session: &str, message: R) -> Result<R::Response, Status> {
        let mut request = Request::post(format!("/featureops.v1.{}", R::METHOD))
            .version(Version::HTTP_2)
            .header("content-type", "application/grpc");
        if !session.is_empty() {
            request = request.header("authorization", format!("Bearer {session}"));
        }
        let mut frame = vec![0];
        frame.extend((message.encoded_len() as u32).to_be_bytes());
        frame.extend(message.encode_to_vec());

        let body = Body::new(axum::body::Body::from(frame));
        let response = self.front.call_api(request.body(body).unwrap()).await;
        let status = Status::from_header_map(response.headers());
        if let Some(status) = status.filter(|status| status.code() != Code::Ok) {
            return Err(status);
        }

        let body = axum::body::Body::new(response.into_body());
        let bytes = axum::body::to_bytes(body, usize::MAX).await.unwrap();
        Ok(R::Response::decode(&bytes[FRAME_HEAD..]).unwrap())
    }

    pub fn call<R: Rpc>(&self, session: &str, message: R) -> Result<R::Response, Status> {
        self.story.block_on(self.send(session, message))
    }

    pub fn options(&self, link: &str) -> Result<v1::SignInOptions, Status> {
        let invitation = secret_of(link);
        self.call("", v1::GetSignInOptionsRequest { invitation })
    }

    /// These three return the session's secret.
    pub fn sign_in(&self, person: &str, password: &str) -> Result<String, Status> {
        let answer = self.call("", sign_in_request(person, password));
        answer.map(|answer| answer.session)
    }

    pub fn join(&self, link: &str, password: &str) -> Result<String, Status> {
        let answer = self.call("", join_request(link, password));
        answer.map(|answer| answer.session)
    }

    pub fn create_first(&self, person: &str, password: &str) -> Result<String, Status> {
        let answer = self.call("", first_request(person, password));
        answer.map(|answer| answer.session)
    }

    pub fn sign_out(&self, session: &str) {
        let session = session.to_owned();
        self.call("", v1::SignOutRequest { session }).unwrap();
    }

    /// Whose session it is; `None` if it has ended.
    pub fn person(&self, session: &str) -> Option<String> {
        match self.call(session, v1::GetCallerRequest::default()) {
            Ok(caller) => Some(caller.id),
            Err(status) => {
                assert_eq!(status.code(), Code::Unauthenticated, "{status:?}");
                None
            }
        }
    }
}

pub fn secret_of(link: &str) -> String {
    let secret = link.split_once("/console/join?invitation=");
    secret.map_or(link, |(_, secret)| secret).to_owned()
}

pub fn sign_in_request(person: &str, password: &str) -> v1::SignInRequest {
    v1::SignInRequest {
        person: person.into(),
        password: password.into(),
        ..Default::default()
    }
}

pub fn join_request(link: &str, password: &str) -> v1::SignInRequest {
    v1::SignInRequest {
        invitation: secret_of(link),
        ..sign_in_request("", password)
    }
}

pub fn first_request(person: &str, password: &str) -> v1::SignInRequest {
    v1::SignInRequest {
        first_account: true,
        ..sign_in_request(person, password)
    }
}
