//! Someone in a story, who runs commands and calls the API with their own rights.

use featureops_cli::CommandLine;
use featureops_proto::internal::Rpc;
use featureops_terminal::surroundings::{Captured, Surroundings};
use serde_json::Value;
use tonic::Status;
use tonic::transport::Channel;

use super::{Connection, Story};

/// How a command ended.
#[derive(Debug)]
#[non_exhaustive]
pub struct Output {
    pub exit_code: u8,
    pub stdout: String,
    pub stderr: String,
}

impl From<std::process::Output> for Output {
    fn from(ended: std::process::Output) -> Self {
        Self {
            exit_code: ended.status.code().map_or(u8::MAX, |code| code as u8),
            stdout: String::from_utf8_lossy(&ended.stdout).into_owned(),
            stderr: String::from_utf8_lossy(&ended.stderr).into_owned(),
        }
    }
}

#[derive(Clone)]
pub struct Person<'a> {
    story: &'a Story,
    token: Option<String>,
    environment: Option<String>,
    is_confirming: bool,
    /// To another node than the first.
    channel: Option<Channel>,
}

impl<'a> Person<'a> {
    pub(super) const fn without_token(story: &'a Story) -> Self {
        Self {
            story,
            token: None,
            environment: None,
            is_confirming: false,
            channel: None,
        }
    }

    /// This person, whose commands and calls go to another node.
    pub fn at(&self, peer: &super::Peer<'_>) -> Self {
        Self {
            channel: Some(peer.connection().channel),
            ..self.clone()
        }
    }

    fn channel(&self) -> Channel {
        self.channel.as_ref().unwrap_or(&self.story.channel).clone()
    }

    /// Creates a token, with options such as `--role edit`, and returns its holder. The first one turns access control on.
    #[track_caller]
    pub fn invite(&self, name: &str, options: &str) -> Self {
        let created = self.json(&format!("token create {name} {options}"));
        let secret = created
            .get("secret")
            .and_then(Value::as_str)
            .expect("a new token has a secret");
        Self {
            token: Some(secret.to_owned()),
            ..self.clone()
        }
    }

    /// This person, whose commands go to another environment.
    pub fn working_in(&self, environment: &str) -> Self {
        Self {
            environment: Some(environment.to_owned()),
            ..self.clone()
        }
    }

    /// This person, who confirms every destructive write in advance. It suits a story that takes random steps.
    pub fn confirming(&self) -> Self {
        Self {
            is_confirming: true,
            ..self.clone()
        }
    }

    /// The secret with which this person signs in to the console.
    pub fn secret(&self) -> Option<&str> {
        self.token.as_deref()
    }

    #[track_caller]
    fn arguments(&self, line: &str) -> Vec<String> {
        let mut arguments = Vec::new();
        arguments.extend(self.token.iter().map(|token| format!("--token={token}")));
        arguments.extend(
            self.environment
                .iter()
                .map(|name| format!("--environment={name}")),
        );
        arguments.extend(self.is_confirming.then(|| "--yes".to_owned()));

        arguments.extend(shlex::split(line).expect("the command's quotes should match"));
        arguments
    }

    fn surroundings(&self) -> Surroundings {
        Surroundings::new(
            self.channel(),
            self.story.environment.clock.clone(),
            self.story.environment.entropy.clone(),
        )
    }

    /// Starts a command that runs until the story ends, such as `mcp`. Returns its standard error, which grows as time passes.
    #[track_caller]
    pub fn start(&self, line: &str) -> Captured {
        let arguments = self.arguments(line);
        let surroundings = self.surroundings();
        let stderr = surroundings.stderr.clone();
        self.story.spawn(async move {
            CommandLine::default().run(arguments, &surroundings).await;
        });
        stderr
    }

    /// Runs `featureops LINE`, with a shell's rules for quotes.
    #[track_caller]
    pub fn attempt(&self, line: &str) -> Output {
        let arguments = self.arguments(line);
        let surroundings = self.surroundings();
        let story = self.story;
        let exit = story.block_on(
            story
                .command_line
                .borrow_mut()
                .run(arguments, &surroundings),
        );

        let output = Output {
            exit_code: exit as u8,
            stdout: surroundings.stdout.text(),
            stderr: surroundings.stderr.text(),
        };

        featureops_testkit::suggestions::keep(line, &output.stdout);
        featureops_testkit::suggestions::keep(line, &output.stderr);
        output
    }

    /// As [`Self::attempt`], for a command that may run until it is interrupted. After `span`, it is ended with exit code 0, and says so.
    #[track_caller]
    pub fn attempt_for(&self, line: &str, span: std::time::Duration) -> Output {
        let arguments = self.arguments(line);
        let surroundings = self.surroundings();
        let mut command_line = self.story.command_line.borrow_mut();
        let running = command_line.run(arguments, &surroundings);
        let ended = self
            .story
            .block_on(async { tokio::time::timeout(span, running).await });

        let note = if ended.is_ok() { "" } else { "interrupted\n" };
        Output {
            exit_code: ended.map_or(0, |exit| exit as u8),
            stdout: surroundings.stdout.text(),
            stderr: surroundings.stderr.text() + note,
        }
    }

    /// Runs a command that must succeed, and returns its standard output.
    #[track_caller]
    pub fn run(&self, line: &str) -> String {
        let output = self.attempt(line);
        assert_eq!(
            output.exit_code, 0,
            "featureops {line}\n{}{}",
            output.stdout, output.stderr
        );
        output.stdout
    }

    /// As [`Self::run`], with `-o json`.
    #[track_caller]
    pub fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.run(&format!("-o json {line}")))
            .expect("the command should print JSON")
    }

    /// Calls the gRPC method that takes this message.
    pub fn call<R: Rpc + Default>(&self, message: R) -> Result<R::Response, Status> {
        self.story.block_on(self.connection().call(message))
    }

    pub fn connection(&self) -> Connection {
        let bearer = |token| format!("Bearer {token}").parse().expect("a token is ASCII");
        Connection {
            channel: self.channel(),
            clock: self.story.environment.clock.clone(),
            authorization: self.token.as_ref().map(bearer),
            is_confirming: self.is_confirming,
        }
    }
}
