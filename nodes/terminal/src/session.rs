//! What a command works with: the settings, the client, and where results go.

use std::io::Write as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use clap::Args;
use featureops_api::unary;
use featureops_proto::internal::names;
use featureops_proto::internal::{Rpc, WriteRpc};
use featureops_proto::{Collection, Name, v1};
use featureops_text::format;
use tonic::Streaming;

use super::client::{Client, new_request_id};
use super::failure::Failure;
use super::page::{Page, Tone};
use super::render::{self, Named};
use super::settings::{Output, Settings};
use super::surroundings::{is_terminal, stderr, stdout};

/// Ends the output of every dry run.
pub const DRY_RUN: &str = "dry run: nothing was written";

/// One run of the program.
#[derive(Debug, Clone)]
pub struct Session {
    pub settings: Settings,
    pub client: Client,
    colour: bool,
    has_shown_dry_run: Arc<AtomicBool>,
}

/// Options of a write whose request has no dry run.
#[derive(Debug, Clone, Default, Args)]
pub struct RequestArgs {
    /// Idempotency key: retries with the same ID take effect once [default: random].
    #[arg(long, value_name = "ID")]
    pub request_id: Option<String>,
}

/// Options of a write that the server can also only check.
#[derive(Debug, Clone, Default, Args)]
pub struct WriteArgs {
    #[command(flatten)]
    pub request: RequestArgs,
    /// Validate the request on the server without changing anything.
    #[arg(long)]
    pub dry_run: bool,
}

impl WriteArgs {
    /// The id given, or a new one.
    pub fn id(&self) -> Result<String, Failure> {
        self.request.id()
    }
}

impl RequestArgs {
    /// The id given, or a new one.
    pub fn id(&self) -> Result<String, Failure> {
        match &self.request_id {
            Some(id) if id.is_empty() || id.len() > 128 => {
                Err(Failure::usage("--request-id must have 1 to 128 bytes"))
            }
            Some(id) => Ok(id.clone()),
            None => new_request_id(),
        }
    }
}

/// Sends a write with the request id and the dry run of a command's options.
pub struct Writer<'a> {
    client: &'a Client,
    id: String,
    dry_run: bool,
}

impl Writer<'_> {
    /// As [`Client::write`].
    pub async fn write<R: WriteRpc + Default>(self, request: R) -> Result<R::Response, Failure> {
        self.client
            .write(&self.id, self.completed(request), unary)
            .await
    }

    /// As [`Client::change`].
    pub async fn change<R: WriteRpc + Default>(self, request: R) -> Result<R::Response, Failure> {
        self.client
            .change(&self.id, self.completed(request), unary)
            .await
    }

    fn completed<R: WriteRpc>(&self, mut request: R) -> R {
        request.set_request_id(self.id.clone());
        request.set_validate_only(self.dry_run);
        request
    }
}

impl Session {
    pub fn new(settings: Settings) -> Result<Self, Failure> {
        let client = Client::new(&settings)?;
        let no_color = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        let colour = is_terminal(&std::io::stdout()) && !no_color;
        Ok(Self {
            settings,
            client,
            colour,
            has_shown_dry_run: Arc::default(),
        })
    }

    /// Whether a page has said that the command is a dry run.
    #[must_use]
    pub fn has_shown_dry_run(&self) -> bool {
        self.has_shown_dry_run.load(Ordering::Relaxed)
    }

    /// A copy of this session that records writes and prints no results.
    #[must_use]
    pub fn recording_into(&self, recording: &crate::recording::Recording) -> Self {
        let mut session = self.clone();
        session.client.recording = Some(recording.clone());
        session
    }

    /// Whether the command may be destructive without a question, as with `--yes`.
    #[must_use]
    pub const fn is_confirmed(&self) -> bool {
        self.client.is_confirmed
    }

    /// A copy of this session for writes whose consequences a person has accepted.
    #[must_use]
    pub fn confirmed(&self) -> Self {
        let mut session = self.clone();
        session.client.is_confirmed = true;
        session
    }

    /// Asks about something that no node can know. Fails unless `--yes` was given or a person at a terminal agrees.
    pub fn confirm(&self, question: &str) -> Result<(), Failure> {
        if self.is_confirmed() {
            return Ok(());
        }
        crate::consequences::ask(question)
    }

    /// A copy of this session whose requests get past a node that hangs, because they also go to other nodes.
    #[must_use]
    pub fn urgent(&self) -> Self {
        Self {
            client: self.client.urgent(),
            ..self.clone()
        }
    }

    /// `environments/{environment}`.
    #[must_use]
    pub fn parent(&self) -> String {
        names::environment(&self.settings.environment)
    }

    /// The full name of a key in the environment; a full name stands for itself.
    pub fn name(&self, collection: Collection, key: &str) -> Result<String, Failure> {
        let name = if key.contains('/') {
            key.to_owned()
        } else {
            Name::format(&self.settings.environment, collection, key)
        };
        Name::parse(&name, collection).map_err(|error| Failure::usage(error.to_string()))?;
        Ok(name)
    }

    /// Reads by the method that takes this request.
    pub async fn read<R: Rpc + Default>(&self, request: R) -> Result<R::Response, Failure> {
        self.client.read(request, unary).await
    }

    /// Prepares the write that these options are for. Fails if their request id is not valid.
    pub fn writer(&self, args: &WriteArgs) -> Result<Writer<'_>, Failure> {
        Ok(Writer {
            client: &self.client,
            id: args.id()?,
            dry_run: args.dry_run,
        })
    }

    /// Writes under a new request id, for a command that has no options for it.
    pub async fn write<R: WriteRpc + Default>(&self, request: R) -> Result<R::Response, Failure> {
        Writer {
            client: &self.client,
            id: new_request_id()?,
            dry_run: false,
        }
        .write(request)
        .await
    }

    /// Prints a message in the form asked for; `table` writes the one for people.
    pub fn show<M: Named>(
        &self,
        message: &M,
        table: impl FnOnce(&mut Page),
    ) -> Result<(), Failure> {
        if self.client.recording.is_some() {
            return Ok(());
        }
        let text = match self.settings.output {
            Output::Json | Output::Sarif => format!("{}\n", render::json(message)?),
            Output::Yaml => render::yaml(message)?,
            Output::Table => self.page(table),
        };
        print(&text)
    }

    /// Prints the answer to a write, whose table form is one line that says what was done.
    pub fn show_done<M: Named>(&self, message: &M, done: impl AsRef<str>) -> Result<(), Failure> {
        self.show(message, |page| page.line(Tone::Good, done))
    }

    /// Prints the answer to a write. `table` describes it, and a dry run says that nothing was written.
    pub fn show_write<M: Named>(
        &self,
        message: &M,
        write: &WriteArgs,
        table: impl FnOnce(&mut Page, &M),
    ) -> Result<(), Failure> {
        self.show(message, |page| {
            table(page, message);
            rehearsed(page, write);
        })
    }

    /// Prints what is no message of the API in the form asked for.
    pub fn show_value(
        &self,
        value: &serde_json::Value,
        table: impl FnOnce(&mut Page),
    ) -> Result<(), Failure> {
        if self.client.recording.is_some() {
            return Ok(());
        }
        let text = match self.settings.output {
            Output::Json | Output::Sarif => format!("{value:#}\n"),
            Output::Yaml => render::yaml_text(value)?,
            Output::Table => self.page(table),
        };
        print(&text)
    }

    /// Prints one message of a stream: a line of JSON, a YAML document, or what `table` writes.
    pub fn show_next<M: Named>(
        &self,
        message: &M,
        table: impl FnOnce(&mut Page),
    ) -> Result<(), Failure> {
        let text = match self.settings.output {
            Output::Json | Output::Sarif => format!("{}\n", render::json_line(message)?),
            Output::Yaml => format!("---\n{}", render::yaml(message)?),
            Output::Table => self.page(table),
        };
        print(&text)
    }

    /// Prints each message of a watch, in place where the screen can be redrawn, until it ends or is interrupted.
    pub async fn follow<M: Named>(
        &self,
        mut stream: Streaming<M>,
        table: impl Fn(&mut Page, &M),
    ) -> Result<(), Failure> {
        loop {
            tokio::select! {
                // An interrupted watch has done what it was asked to do.
                _ = tokio::signal::ctrl_c() => return Ok(()),
                message = stream.message() => match message {
                    Ok(Some(message)) => {
                        if self.is_live() {
                            // Home and clear below: redrawn in place, without the flicker of a cleared screen.
                            print("\x1b[H\x1b[2J")?;
                        }
                        self.show_next(&message, |page| table(page, &message))?;
                    }
                    Ok(None) => return Ok(()),
                    Err(status) => return Err(self.client.stream_failure(&status)),
                },
            }
        }
    }

    fn page(&self, table: impl FnOnce(&mut Page)) -> String {
        let mut page = Page::new(self.colour).cutting(is_terminal(&std::io::stdout()));
        table(&mut page);
        self.has_shown_dry_run
            .fetch_or(page.is_dry_run, Ordering::Relaxed);
        page.into_text()
    }

    /// A word for people about what was done; machines asked for the message itself.
    pub fn say(&self, write: impl FnOnce(&mut Page)) -> Result<(), Failure> {
        match self.settings.output {
            Output::Table => print(&self.page(write)),
            Output::Json | Output::Yaml | Output::Sarif => Ok(()),
        }
    }

    /// Whether the screen can be redrawn.
    fn is_live(&self) -> bool {
        self.settings.output == Output::Table && is_terminal(&std::io::stdout())
    }
}

/// Writes to standard output, whole.
pub fn print(text: &str) -> Result<(), Failure> {
    let mut out = stdout();
    out.write_all(text.as_bytes())
        .and_then(|()| out.flush())
        .map_err(|error| Failure::output(&error))
}

/// Progress, and what is not the result.
pub fn progress(text: &str) {
    // Nobody reading standard error is no reason to stop.
    let _ = stderr().write_all(format!("{text}\n").as_bytes());
}

/// What stands above is what would be.
pub fn rehearsed(page: &mut Page, request: &WriteArgs) {
    if request.dry_run {
        page.line(Tone::Warn, DRY_RUN);
        page.is_dry_run = true;
    }
}

/// The words before a dry run's result.
#[must_use]
pub const fn verb(dry_run: bool, done: &'static str, would: &'static str) -> &'static str {
    if dry_run { would } else { done }
}

/// `human:anna`, or `-`; the audit and JSON say whether a token proved it.
#[must_use]
pub fn principal_text(principal: Option<&v1::Principal>) -> String {
    let Some(principal) = principal else {
        return "-".to_owned();
    };
    format!(
        "{}:{}",
        format::word_of(principal.kind().as_str_name(), "KIND_"),
        principal.id
    )
}
