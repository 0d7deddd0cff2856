//! People join by a link, and sign in to the console with a password. Their teams and their token's scope decide what they reach.

mod browser;
mod flag_scope;
mod guessing;
mod invitations;
mod members;
mod one_person;
mod own_password;
mod rights;
mod sessions;
mod verdicts;

use featureops_proto::v1;
use featureops_server::config::NodeConfig;
use featureops_simulation::story::{Person, Story};
use tonic::Status;
use tonic_types::StatusExt as _;

use self::browser::Browser;

const ADA: &str = "ada@example.com";
const ADAS_ID: &str = "ada:example.com";
const PASSWORD: &str = "correct horse battery";
const NEW_PASSWORD: &str = "another long sentence";

/// The settings of a node that leaves the console's place to the stand-in.
fn config() -> NodeConfig {
    let mut config = NodeConfig::default();
    config.console.disabled = true;
    config
}

/// Plays a story with the admin `root`, who has a token.
fn play(steps: impl FnOnce(&Story, &Person<'_>, &Browser<'_>) + Send) {
    Story::play_on(config(), 1, |story| {
        let root = story.operator().invite("root", "--role admin");
        steps(story, &root, &Browser::local(story));
    });
}

/// Runs `token invite`, and returns the link.
#[track_caller]
fn invite(admin: &Person<'_>, arguments: &str) -> String {
    let answer = admin.json(&format!("token invite {arguments}"));
    answer["link"].as_str().unwrap().to_owned()
}

/// Ada joins as an editor. Returns her session.
#[track_caller]
fn add_ada(admin: &Person<'_>, browser: &Browser<'_>) -> String {
    let link = invite(admin, &format!("{ADA} --role edit"));
    browser.join(&link, PASSWORD).unwrap()
}

fn invitation_for(id: &str) -> v1::InvitePersonRequest {
    v1::InvitePersonRequest {
        token: Some(v1::Token {
            name: format!("tokens/{id}"),
            ..Default::default()
        }),
        ..Default::default()
    }
}

/// The reason for which a call was refused.
#[track_caller]
fn reason<T: std::fmt::Debug>(result: Result<T, Status>) -> String {
    result.unwrap_err().get_details_error_info().unwrap().reason
}
