//! Gets an urgent request past a node that hangs, by sending it again while the first attempt still waits.
//!
//! A hung node accepts connections, so it looks like a slow one. The first attempt is therefore never given up:
//! on a cluster that is only slow, it still answers first.

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};
use tonic::Status;
use tonic::transport::Channel;

use crate::client::Pending;
use crate::servers::Servers;

/// The time between two attempts. It outlasts a node's own wait for a silent member.
const INTERVAL: Duration = Duration::from_millis(2_500);
/// Attempts of one request, the first included.
const MAX_ATTEMPTS: usize = 8;

struct Attempt<'a, T> {
    /// 0 for the first.
    number: usize,
    answer: Pending<'a, Result<T, Status>>,
}

/// Removes the next attempt that ends, and returns its number and its result.
async fn next_ended<T>(waiting: &mut Vec<Attempt<'_, T>>) -> (usize, Result<T, Status>) {
    poll_fn(|context| {
        let ended =
            waiting
                .iter_mut()
                .find_map(|attempt| match attempt.answer.as_mut().poll(context) {
                    Poll::Ready(result) => Some((attempt.number, result)),
                    Poll::Pending => None,
                });
        let Some((number, result)) = ended else {
            return Poll::Pending;
        };

        waiting.retain(|attempt| attempt.number != number);
        Poll::Ready((number, result))
    })
    .await
}

/// Sends to the current server, and to the following ones for as long as that attempt has no answer.
///
/// `is_final` sees every failure, and says whether another node would give the same one. After any other failure,
/// the remaining attempts are awaited, so that the caller knows what became of each.
pub(crate) async fn first_answer<'a, T>(
    servers: &Servers,
    mut send: impl FnMut(Channel) -> Pending<'a, Result<T, Status>>,
    mut is_final: impl FnMut(&Status) -> bool,
) -> Result<T, Status> {
    let mut waiting = vec![Attempt {
        number: 0,
        answer: send(servers.current().1.clone()),
    }];
    let mut sent = 1;
    let mut due = Instant::now() + INTERVAL;
    let mut first_failure: Option<Status> = None;

    loop {
        let may_send = first_failure.is_none() && sent < MAX_ATTEMPTS;
        let ended = tokio::select! {
            biased;
            ended = next_ended(&mut waiting) => Some(ended),
            () = sleep_until(due), if may_send => None,
        };

        match ended {
            None => {
                waiting.extend(servers.connect_ahead(sent).map(|channel| Attempt {
                    number: sent,
                    answer: send(channel),
                }));
                sent += 1;
                due = Instant::now() + INTERVAL;
            }
            Some((number, Ok(answer))) => {
                servers.advance(number);
                return Ok(answer);
            }
            Some((_, Err(status))) if is_final(&status) => return Err(status),
            Some((0, Err(status))) => first_failure = Some(status),
            Some((_, Err(_))) => {}
        }

        if let Some(status) = first_failure.take_if(|_| waiting.is_empty()) {
            return Err(status);
        }
    }
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::*;
    use crate::settings::{Output, Settings};

    const NEVER: u64 = 1_000_000;

    /// Plays attempts that each end after some seconds. Returns the result, the attempts sent, and the server in use.
    async fn play(script: &[(u64, Result<u8, Code>)]) -> (Result<u8, Code>, usize, String) {
        let settings = Settings {
            server: "http://a,http://b,http://c".to_owned(),
            environment: "production".to_owned(),
            is_environment_named: false,
            principal: "human:test".to_owned(),
            token: None,
            tls: None,
            output: Output::Table,
            request_timeout: Duration::from_secs(10),
            is_confirmed: false,
        };
        let servers = Servers::new(&settings).unwrap();

        let mut sent = 0;
        let send = |_| -> Pending<'static, Result<u8, Status>> {
            let (seconds, result) = script[sent];
            sent += 1;
            Box::pin(async move {
                tokio::time::sleep(Duration::from_secs(seconds)).await;
                result.map_err(|code| Status::new(code, ""))
            })
        };

        let result = first_answer(&servers, send, |status| status.code() == Code::NotFound).await;
        let result = result.map_err(|status| status.code());
        (result, sent, servers.current().0.clone())
    }

    #[tokio::test(start_paused = true)]
    async fn a_hung_server_is_passed_and_a_slow_one_is_not_given_up() {
        let prompt = play(&[(1, Ok(1))]).await;
        assert_eq!(prompt, (Ok(1), 1, "http://a".to_owned()));

        let slow = play(&[(4, Ok(1)), (4, Ok(2))]).await;
        assert_eq!(slow, (Ok(1), 2, "http://a".to_owned()));

        let hung = play(&[(NEVER, Ok(1)), (0, Err(Code::Unavailable)), (0, Ok(3))]).await;
        assert_eq!(hung, (Ok(3), 3, "http://c".to_owned()));
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_final_failure_cuts_other_attempts_short() {
        let missing = play(&[(NEVER, Ok(1)), (0, Err(Code::NotFound))]).await;
        assert_eq!(missing.0, Err(Code::NotFound));

        let late = play(&[(3, Err(Code::Unavailable)), (6, Ok(2))]).await;
        assert_eq!((late.0, late.1), (Ok(2), 2));

        let refused = play(&[(3, Err(Code::Unavailable)), (6, Err(Code::Unknown))]).await;
        assert_eq!((refused.0, refused.1), (Err(Code::Unavailable), 2));
    }
}
