//! Combines when tokens were last used. Each node knows only its own callers, since it started.

use featureops_proto::{unix_ms, v1};
use featureops_terminal::session::{Session, progress};
use featureops_text::span::moment_text;
use prost_types::Timestamp;

use super::all_tokens;

pub fn text(time: Option<Timestamp>) -> String {
    time.map_or("-".to_owned(), |time| moment_text(Some(&time)))
}

fn keep_later(known: &mut Option<Timestamp>, other: Option<Timestamp>) {
    *known = [*known, other].into_iter().flatten().max_by_key(unix_ms);
}

fn merge(token: &mut v1::Token, other: &v1::Token) {
    keep_later(&mut token.last_use_time, other.last_use_time);
    for secret in &mut token.earlier_secrets {
        let same = other
            .earlier_secrets
            .iter()
            .find(|theirs| theirs.key_id == secret.key_id);
        keep_later(
            &mut secret.last_use_time,
            same.and_then(|theirs| theirs.last_use_time),
        );
    }
}

/// Asks the other nodes that `--server` names, and warns of those that do not answer.
pub async fn add_other_nodes(session: &Session, tokens: &mut [v1::Token]) {
    let asked = session.client.server().await;
    for server in session
        .settings
        .server
        .split(',')
        .filter(|server| *server != asked)
    {
        let mut settings = session.settings.clone();
        server.clone_into(&mut settings.server);
        let answer = async { all_tokens(&Session::new(settings)?).await }.await;
        let Ok(listed) = answer else {
            progress(&format!(
                "warning: {server} did not answer, so uses of tokens on that node are missing"
            ));
            continue;
        };

        for token in tokens.iter_mut() {
            if let Some(other) = listed.tokens.iter().find(|other| other.name == token.name) {
                merge(token, other);
            }
        }
    }
}
