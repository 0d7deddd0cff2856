//! The way to a node: one channel, the caller's name on every request, retries where repeating cannot count twice.
//!
//! Reads may always be repeated. Writes carry a request id, so the server answers a repetition with the first reply.
//! What remains is honesty at the end: nothing was ever sent (unavailable), or something was and no answer came back
//! (unknown). The two have different exit codes because only the second one needs a second look.

use std::any::Any;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use featureops_proto::STALE_HEADER;
use featureops_proto::internal::backoff::{Backoff, jittered};
use featureops_text::internal::consequences::{CONFIRM, CONFIRM_YES, UNCONFIRMED};
use tonic::metadata::{Ascii, MetadataMap, MetadataValue};
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};

use super::consequences::{self, Warnings};
use super::failure::{Exit, Failure};
use super::overlap;
use super::secrets::Token;
use super::servers::Servers;
use super::session::progress;
use super::settings::Settings;
use super::surroundings;

/// Attempts of one request, the first included.
const MAX_ATTEMPTS: u32 = 5;
const RETRY: Backoff = Backoff::new(Duration::from_millis(100), Duration::MAX);
/// A refusal that took so long is not asked for again.
const WAITED: Duration = Duration::from_secs(2);
/// How long to wait beyond the deadline the server was given: its answer at the last moment still arrives.
const GRACE: Duration = Duration::from_millis(500);

/// Our nginx configuration sets this header if it gave up on a node before another one answered.
const UNANSWERED: &str = "featureops-unanswered";

type Answer = Box<dyn Any + Send>;
pub(crate) type Pending<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;
type Attempt<'a> = Box<
    dyn FnMut(Channel, Request<()>) -> Pending<'a, Result<Response<Answer>, Status>> + Send + 'a,
>;

/// Whether a request changes anything.
#[derive(Debug, Clone, Copy)]
pub enum Intent<'a> {
    Read,
    /// Repeated under the same name, which the failure tells: a request id, or a producer's sequence.
    Write {
        repeat_with: &'a str,
    },
}

/// A connection to a node, made when first used.
#[derive(Debug, Clone)]
pub struct Client {
    servers: Arc<Servers>,
    principal: MetadataValue<Ascii>,
    token: Option<MetadataValue<Ascii>>,
    timeout: Duration,
    /// Whether a request is sent again while it has no answer.
    is_urgent: bool,
    server: String,
    /// Whether it was said that the node may lack what is acknowledged.
    has_warned: Arc<AtomicBool>,
    /// Whether a node has answered any request.
    has_answered: Arc<AtomicBool>,
    warnings: Warnings,
    /// Whether writes confirm their consequences in advance.
    pub(crate) is_confirmed: bool,
    pub(crate) recording: Option<crate::recording::Recording>,
}

impl Client {
    /// Prepares the channel. Nothing is sent before the first request.
    ///
    /// # Errors
    /// When the server's address is not a URL.
    pub fn new(settings: &Settings) -> Result<Self, Failure> {
        let principal = settings.principal.parse().map_err(|_| {
            Failure::usage(format!("principal '{}' cannot be sent", settings.principal))
        })?;
        Ok(Self {
            recording: None,
            servers: Arc::new(Servers::new(settings)?),
            principal,
            token: settings.token.as_ref().map(Token::bearer).transpose()?,
            timeout: settings.request_timeout,
            is_urgent: false,
            server: settings.server.clone(),
            has_warned: Arc::default(),
            has_answered: Arc::default(),
            warnings: Warnings::default(),
            is_confirmed: settings.is_confirmed,
        })
    }

    /// The warnings that this command has printed about its writes.
    #[must_use]
    pub const fn warnings(&self) -> &Warnings {
        &self.warnings
    }

    /// Whether the command has reached a node.
    #[must_use]
    pub fn has_answered(&self) -> bool {
        self.has_answered.load(Ordering::Relaxed)
    }

    /// The channel for any request. It is withheld while a change is recorded, so that no write can be sent.
    pub fn channel(&self) -> Result<Channel, Failure> {
        if self.recording.is_some() {
            Err(crate::recording::unsupported())
        } else {
            Ok(self.servers.current().1.clone())
        }
    }

    /// This client, for a request that may take longer.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self {
            timeout,
            ..self.clone()
        }
    }

    /// This client, for requests that must get past a node that hangs.
    /// Several nodes may work on such a request at once, so it must be cheap, and a write needs a request id.
    pub(crate) fn urgent(&self) -> Self {
        Self {
            is_urgent: true,
            ..self.clone()
        }
    }

    /// Each server's URL and channel.
    pub fn channels(&self) -> Result<Vec<(String, Channel)>, Failure> {
        self.channel()
            .map(|_| self.servers.all().cloned().collect())
    }

    /// Chooses among several servers, unless that has been done, and returns the URL in use.
    pub async fn server(&self) -> &str {
        Box::pin(self.servers.choose(|| self.request(Default::default()))).await;
        &self.servers.current().0
    }

    /// Where writes go instead of to the node, if a change is being recorded.
    #[must_use]
    pub fn recording(&self) -> Option<&crate::recording::Recording> {
        self.recording.as_ref()
    }

    /// A read: repeated while the server is unavailable.
    pub async fn read<M, R, F, Fut>(&self, message: M, call: F) -> Result<R, Failure>
    where
        M: Clone + Send,
        R: Send + 'static,
        F: Fn(Channel, Request<M>) -> Fut + Send,
        Fut: Future<Output = Result<Response<R>, Status>> + Send,
    {
        self.call(Intent::Read, message, call).await
    }

    /// A write under a request id.
    pub async fn write<M, R, F, Fut>(
        &self,
        request_id: &str,
        message: M,
        call: F,
    ) -> Result<R, Failure>
    where
        M: Clone + Send,
        R: Send + 'static,
        F: Fn(Channel, Request<M>) -> Fut + Send,
        Fut: Future<Output = Result<Response<R>, Status>> + Send,
    {
        self.call(
            Intent::Write {
                repeat_with: &retry_hint(request_id),
            },
            message,
            call,
        )
        .await
    }

    /// A write that can be an operation of a change request. While one is recorded, nothing is sent and the answer is empty.
    ///
    /// # Errors
    /// As [`Client::write`].
    pub async fn change<M, R, F, Fut>(
        &self,
        request_id: &str,
        message: M,
        call: F,
    ) -> Result<R, Failure>
    where
        M: Clone + Send + 'static,
        R: Default + Send + 'static,
        F: Fn(Channel, Request<M>) -> Fut + Send,
        Fut: Future<Output = Result<Response<R>, Status>> + Send,
    {
        self.change_with_hint(&retry_hint(request_id), message, call)
            .await
    }

    /// As [`Client::change`], with the caller's own advice on how to repeat it.
    pub async fn change_with_hint<M, R, F, Fut>(
        &self,
        repeat_with: &str,
        message: M,
        call: F,
    ) -> Result<R, Failure>
    where
        M: Clone + Send + 'static,
        R: Default + Send + 'static,
        F: Fn(Channel, Request<M>) -> Fut + Send,
        Fut: Future<Output = Result<Response<R>, Status>> + Send,
    {
        match &self.recording {
            Some(recording) => recording.add(&message).map(|()| R::default()),
            None => {
                self.call(Intent::Write { repeat_with }, message, call)
                    .await
            }
        }
    }

    /// Calls with retries, all within the request timeout.
    pub async fn call<M, R, F, Fut>(
        &self,
        intent: Intent<'_>,
        message: M,
        call: F,
    ) -> Result<R, Failure>
    where
        M: Clone + Send,
        R: Send + 'static,
        F: Fn(Channel, Request<M>) -> Fut + Send,
        Fut: Future<Output = Result<Response<R>, Status>> + Send,
    {
        let attempt = move |channel,
                            request: Request<()>|
              -> Pending<'_, Result<Response<Answer>, Status>> {
            let response = call(channel, request.map(|()| message.clone()));
            Box::pin(async move { Ok(response.await?.map(|answer| Box::new(answer) as Answer)) })
        };

        let answer = self.retry(intent, Box::new(attempt)).await?;
        answer
            .downcast()
            .map(|answer| *answer)
            .map_err(|_| Failure::internal("the response has another type"))
    }

    /// Not generic, so that it is compiled once instead of for each of some 200 calls.
    #[inline(never)]
    fn retry<'a>(
        &'a self,
        intent: Intent<'a>,
        call: Attempt<'a>,
    ) -> Pending<'a, Result<Answer, Failure>> {
        Box::pin(self.attempts(intent, call))
    }

    async fn attempts(&self, intent: Intent<'_>, mut call: Attempt<'_>) -> Result<Answer, Failure> {
        if matches!(intent, Intent::Write { .. }) {
            self.channel()?;
        }
        let mut is_confirmed = self.is_confirmed;
        let mut deadline = tokio::time::Instant::now() + self.timeout;
        let mut may_have_arrived = false;
        let mut backoff = RETRY;
        let mut attempt = 1;
        loop {
            self.server().await;
            let began = tokio::time::Instant::now();
            let left = deadline.saturating_duration_since(began);
            let mut send =
                |channel: Channel| call(channel, self.request_until(deadline, is_confirmed));
            let is_final = |status: &Status| {
                may_have_arrived |= is_in_doubt(status);
                !can_repeat(status)
            };
            let answered = async {
                if self.is_urgent {
                    overlap::first_answer(&self.servers, send, is_final).await
                } else {
                    send(self.servers.current().1.clone()).await
                }
            };

            let answer = tokio::time::timeout(left + GRACE, answered).await;
            let status = match answer {
                Ok(Ok(response)) => {
                    self.has_answered.store(true, Ordering::Relaxed);
                    // What was written is answered by the log itself.
                    if matches!(intent, Intent::Read) {
                        self.warn_if_stale(response.metadata());
                    }
                    if let Some(found) = consequences::of(response.metadata()) {
                        self.warnings.print_all(&found);
                    }
                    return Ok(response.into_inner());
                }
                Ok(Err(status)) => status,
                Err(_) => Status::deadline_exceeded(""),
            };

            if !is_confirmed && reason(&status) == UNCONFIRMED {
                let found = consequences::of(status.metadata()).unwrap_or_default();
                self.warnings.confirm(&found)?;

                is_confirmed = true;
                deadline = tokio::time::Instant::now() + self.timeout;
                continue;
            }

            self.warn_if_stale(status.metadata());
            self.has_answered
                .fetch_or(status.code() == Code::NotFound, Ordering::Relaxed);
            may_have_arrived |= is_in_doubt(&status);

            // A node that refuses after so long has waited for a leader on our behalf: what it says is worth more than another wait.
            let has_waited = nothing_written(&status)
                && began.elapsed() >= WAITED
                && self.servers.all().count() == 1;
            let wait = backoff.next_wait();
            let more = attempt < MAX_ATTEMPTS
                && !has_waited
                && can_repeat(&status)
                && tokio::time::Instant::now() + wait < deadline;

            if !more {
                return Err(self.failure(intent, &status, may_have_arrived));
            }
            self.servers.leave();
            // Without randomness, use three quarters of the wait.
            let random = entropy().map_or(512, |bytes| u128::from_le_bytes(bytes) as u64);
            tokio::time::sleep(jittered(wait, random)).await;
            attempt += 1;
        }
    }

    /// Opens a stream of answers. It may stay open for hours, so no timeout is set.
    pub async fn stream<M, R, F, Fut>(&self, message: M, call: F) -> Result<R, Failure>
    where
        F: FnOnce(Channel, Request<M>) -> Fut,
        Fut: Future<Output = Result<Response<R>, Status>>,
    {
        self.server().await;
        let answer = call(self.channel()?, self.request(message)).await;
        let response = answer.map_err(|status| self.failure(Intent::Read, &status, false))?;
        self.has_answered.store(true, Ordering::Relaxed);
        self.warn_if_stale(response.metadata());
        if let Some(found) = consequences::of(response.metadata()) {
            self.warnings.print_all(&found);
        }
        Ok(response.into_inner())
    }

    /// Says once, beside the result, that the node which gave it does not know what is current.
    fn warn_if_stale(&self, metadata: &MetadataMap) {
        if metadata.contains_key(STALE_HEADER) && !self.has_warned.swap(true, Ordering::Relaxed) {
            progress(
                "warning: this node may be missing recent changes; try another node, or run featureops \
                 doctor",
            );
        }
    }

    /// The failure of a stream that had begun.
    #[must_use]
    pub fn stream_failure(&self, status: &Status) -> Failure {
        self.failure(Intent::Read, status, false)
    }

    /// An attempt's request. The node refuses a destructive write unless it `is_confirmed`.
    fn request_until(&self, deadline: tokio::time::Instant, is_confirmed: bool) -> Request<()> {
        let left = deadline.saturating_duration_since(tokio::time::Instant::now());
        let mut request = self.request(());
        request.set_timeout(left.max(Duration::from_millis(1)));
        if is_confirmed {
            let yes = MetadataValue::from_static(CONFIRM_YES);
            request.metadata_mut().insert(CONFIRM, yes);
        }
        request
    }

    fn request<M>(&self, message: M) -> Request<M> {
        let mut request = Request::new(message);
        request
            .metadata_mut()
            .insert("featureops-principal", self.principal.clone());
        if let Some(token) = &self.token {
            request
                .metadata_mut()
                .insert("authorization", token.clone());
        }
        request
    }

    fn failure(&self, intent: Intent<'_>, status: &Status, may_have_arrived: bool) -> Failure {
        if never_connected(status) && !(matches!(intent, Intent::Write { .. }) && may_have_arrived)
        {
            return Failure::new(
                Exit::Unavailable,
                format!("cannot reach a server at {}{}", self.server, cause(status)),
            )
            .note("start a node with: featureops serve")
            .note(
                "or use another server: --server URL, FEATUREOPS_SERVER, or `server` in the configuration \
                 file",
            );
        }

        let unanswered = matches!(
            status.code(),
            Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled | Code::Unknown
        );

        match intent {
            // Said by the server itself, and no earlier attempt is in doubt.
            Intent::Write { .. } if nothing_written(status) && !may_have_arrived => {
                let mut failure = Failure::from_status(status);
                failure.exit = Exit::Unavailable;
                failure
            }
            Intent::Write { repeat_with }
                if unanswered || may_have_arrived && nothing_written(status) =>
            {
                let mut failure = Failure::from_status(status);
                failure.exit = Exit::Unknown;
                if nothing_written(status) {
                    // Of two attempts: the server speaks of the last one.
                    failure.message = format!(
                        "the change may have taken effect: one attempt got no response and the retry was \
                         rejected: {}",
                        failure.message
                    );

                    return if repeat_with.is_empty() {
                        failure
                    } else {
                        failure.note(repeat_with)
                    };
                }

                let what = if no_words(status) {
                    format!("no response from {} within {:?}", self.server, self.timeout)
                } else if std::error::Error::source(status).is_some() {
                    // The transport's words; the server said nothing.
                    format!(
                        "the connection to {} was lost{}",
                        self.server,
                        cause(status)
                    )
                } else {
                    failure.message
                };

                failure.message = format!("{what}: the change may have taken effect");
                if repeat_with.is_empty() {
                    failure
                } else {
                    failure.note(repeat_with)
                }
            }
            Intent::Read if unanswered || broke(status) => {
                let mut failure = Failure::from_status(status);
                failure.exit = Exit::Unavailable;
                if broke(status) {
                    // The transport's words; the server said nothing.
                    failure.message = format!(
                        "the connection to {} was lost{}",
                        self.server,
                        cause(status)
                    );

                    failure = failure
                        .note("the node is down or unresponsive; if it uses TLS, pass --server https://...");
                } else if no_words(status) {
                    failure.message =
                        format!("no response from {} within {:?}", self.server, self.timeout);
                }

                failure
            }
            _ => Failure::from_status(status),
        }
    }
}

fn retry_hint(request_id: &str) -> String {
    format!("retry with --request-id {request_id}; it takes effect only once")
}

/// The connection broke under the request; an answer of the server has no source.
fn broke(status: &Status) -> bool {
    matches!(
        status.code(),
        Code::Unknown | Code::Internal | Code::Unavailable
    ) && std::error::Error::source(status).is_some()
}

/// The transport's own words about a timeout say less than ours.
fn no_words(status: &Status) -> bool {
    status.message().is_empty() || matches!(status.code(), Code::DeadlineExceeded | Code::Cancelled)
}

/// Codes of an answer that did not come, or of a server that could not take the request.
fn can_repeat(status: &Status) -> bool {
    match status.code() {
        Code::Unavailable => true,
        _ if matches!(
            reason(status).as_str(),
            "OVERLOADED" | "TOO_MANY_REQUESTS" | "UNKNOWN_OUTCOME"
        ) =>
        {
            true
        }
        // A connection broken under the request; an answer of the server has no source.
        Code::Unknown | Code::Cancelled | Code::Internal => {
            std::error::Error::source(status).is_some()
        }
        _ => false,
    }
}

/// The server's own word for what happened, if it gave one.
fn reason(status: &Status) -> String {
    use tonic_types::StatusExt as _;
    status
        .get_details_error_info()
        .map(|info| info.reason)
        .unwrap_or_default()
}

/// Whether a write that failed in this way may still take effect.
fn is_in_doubt(status: &Status) -> bool {
    status.metadata().contains_key(UNANSWERED)
        || (!never_connected(status) && !nothing_written(status))
}

/// Whether the server says that it proposed nothing.
fn nothing_written(status: &Status) -> bool {
    matches!(
        reason(status).as_str(),
        "NOT_LEADER"
            | "NOT_READY"
            | "HALTED"
            | "OVERLOADED"
            | "TOO_MANY_REQUESTS"
            | "NOT_INITIALIZED"
            | "NO_STATE"
            | "WRONG_UNIT_KEY"
    )
}

/// Whether the connection itself failed, so that nothing can have arrived.
fn never_connected(status: &Status) -> bool {
    causes(status).any(|error| error.is::<tonic::ConnectError>())
}

/// The innermost reason, as ` (Connection refused)`.
fn cause(status: &Status) -> String {
    let innermost = causes(status)
        .filter(|error| error.is::<std::io::Error>())
        .last();
    innermost
        .map(|error| format!(" ({error})"))
        .unwrap_or_default()
}

fn causes(status: &Status) -> impl Iterator<Item = &(dyn std::error::Error + 'static)> {
    std::iter::successors(std::error::Error::source(status), |&error| error.source())
}

/// Sixteen bytes from the operating system.
fn entropy() -> Result<[u8; 16], Failure> {
    let mut bytes = [0_u8; 16];
    surroundings::fill_random(&mut bytes).map_err(|error| {
        Failure::internal(format!("the operating system gave no entropy: {error}"))
    })?;
    Ok(bytes)
}

/// A request id nobody else has: 128 random bits.
pub fn new_request_id() -> Result<String, Failure> {
    entropy().map(hex::encode)
}

#[cfg(test)]
mod tests {
    use featureops_api::unary;
    use featureops_proto::v1;

    use super::*;
    use crate::settings::Output;

    fn settings(server: &str) -> Settings {
        Settings {
            server: server.to_owned(),
            environment: "production".to_owned(),
            is_environment_named: false,
            principal: "human:test".to_owned(),
            token: None,
            tls: None,
            output: Output::Table,
            request_timeout: Duration::from_secs(2),
            is_confirmed: false,
        }
    }

    #[tokio::test]
    async fn a_server_that_is_not_there_is_unavailable_and_says_how_to_start_one() {
        // Port 1 is privileged and closed everywhere this runs.
        let client = Client::new(&settings("http://127.0.0.1:1")).unwrap();
        let failure = client
            .write("id-1", v1::SetFlagRequest::default(), unary)
            .await
            .unwrap_err();
        assert_eq!(failure.exit, Exit::Unavailable, "{failure:?}");
        assert!(
            failure.render().contains("featureops serve"),
            "{}",
            failure.render()
        );
        assert!(failure.render().contains("refused"), "{}", failure.render());
    }

    #[tokio::test]
    async fn an_unanswered_write_is_unknown_and_an_unanswered_read_is_not() {
        // Accepts connections and never says a word.
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(async move {
            let mut kept = Vec::new();
            while let Ok((socket, _)) = listener.accept().await {
                kept.push(socket);
            }
        });

        let mut settings = settings(&format!("http://{address}"));
        settings.request_timeout = Duration::from_millis(300);
        let client = Client::new(&settings).unwrap();
        let write = client
            .write("id-7", v1::SetFlagRequest::default(), unary)
            .await
            .unwrap_err();

        assert_eq!(write.exit, Exit::Unknown, "{write:?}");
        assert!(
            write.render().contains("--request-id id-7"),
            "{}",
            write.render()
        );

        let read = client
            .read(v1::GetFlagRequest::default(), unary)
            .await
            .unwrap_err();

        assert_eq!(read.exit, Exit::Unavailable, "{read:?}");
    }

    #[tokio::test]
    async fn a_recording_client_sends_no_write() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = Client::new(&settings(&format!(
            "http://{}",
            listener.local_addr().unwrap()
        )))
        .unwrap();

        let recording = crate::recording::Recording::default();
        client.recording = Some(recording.clone());
        let sent = AtomicBool::new(false);
        let call = |_, _: Request<v1::SetFlagRequest>| {
            sent.store(true, Ordering::Relaxed);
            async { Ok(Response::new(())) }
        };

        let request = v1::SetFlagRequest::default;
        assert!(client.write("id", request(), call).await.is_err());
        assert!(
            client
                .call(Intent::Write { repeat_with: "" }, request(), call)
                .await
                .is_err()
        );

        assert!(client.stream(request(), call).await.is_err());
        assert!(client.channel().is_err());
        let dry_run = v1::SetFlagRequest {
            validate_only: true,
            ..request()
        };

        assert!(
            client
                .change("id", dry_run, call)
                .await
                .unwrap_err()
                .message
                .contains("before the --")
        );

        client.change("id", request(), call).await.unwrap();
        assert_eq!(
            (sent.load(Ordering::Relaxed), recording.take().len()),
            (false, 1)
        );
    }

    #[test]
    fn the_servers_own_refusals_are_not_repeated() {
        assert!(!can_repeat(&Status::failed_precondition("x")));
        assert!(!can_repeat(&Status::internal("x")));
        assert!(can_repeat(&Status::unavailable("no leader")));
        let details = tonic_types::ErrorDetails::with_error_info("NOT_LEADER", "featureops", []);
        let status =
            <Status as tonic_types::StatusExt>::with_error_details(Code::Unavailable, "x", details);
        assert!(can_repeat(&status) && nothing_written(&status));
        assert_ne!(new_request_id().unwrap(), new_request_id().unwrap());
    }
}
