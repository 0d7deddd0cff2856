//! `token create|invite|update|rotate|list|get|apps|revoke`: who may do what.

mod apps;
mod invite;
mod last_use;
mod rotate;

use std::ffi::OsStr;

use clap::builder::{EnumValueParser, PossibleValue, TypedValueParser};
use clap::{Args, Subcommand, ValueEnum};
use featureops_proto::internal::roles::{self, ScopedRole};
use featureops_proto::v1;
use featureops_proto::v1::token::Role;
use featureops_terminal::failure::{Exit, Failure};
use featureops_terminal::page::{Cell, Page, Tone};
use featureops_terminal::session::{Session, WriteArgs, principal_text, verb};
use featureops_terminal::surroundings;
use featureops_text::internal::dependents;
use featureops_text::span::{moment_text, parse_moment_from, parse_span};
use prost_types::Timestamp;

use super::listing::{MAX_LISTED, read_pages};

/// As a value of `--in`.
pub const ALL_ENVIRONMENTS: &str = "*";

#[derive(Debug, Subcommand)]
pub enum TokenCommand {
    /// Create a token. Its secret is shown once.
    Create(CreateArgs),
    /// Invite a person to the console with a link that sets their password, or reset that password.
    Invite(invite::InviteArgs),
    /// Change a token's roles. Its secret and a person's session stay valid.
    Update(UpdateArgs),
    /// Give a token a new secret. The old one keeps working for an overlap.
    Rotate(rotate::RotateArgs),
    /// List tokens with their roles, scopes, expiry, and last use on any node or relay.
    List,
    /// Show a token, and the schedules, change requests and relays that depend on it.
    Get { name_or_secret: String },
    /// List connected applications, with their SDK, environment and token, and when each was last seen.
    Apps(apps::AppsArgs),
    /// Revoke a token and close its open streams. With --dry-run, only show what would fail without it.
    Revoke {
        name_or_secret: String,
        /// Revoke the last token and turn authentication off: anyone on a node's machine can then do everything.
        #[arg(long)]
        disable_auth: bool,
        #[command(flatten)]
        write: WriteArgs,
    },
}

/// A role, as people write it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum RoleName {
    /// Evaluate flags over gRPC, the flagd protocols and OFREP
    Evaluate,
    /// Send exposures and metric events
    Track,
    /// Read everything except tokens
    View,
    /// View, and change flags, segments, metrics, layers, schedules and experiments
    Edit,
    /// View, and approve, reject or revert decisions, except its own
    Approve,
    /// View, trip and resume flags, raise alarms, set autonomy and freezes, and erase units
    Operate,
    /// All of the above, and manage tokens and budgets
    Admin,
    /// Only join a node to the cluster (serve --join-token); requires --expires
    Join,
    /// View and edit, except actions reserved for humans; cannot be combined with approve or admin
    Agent,
    /// Evaluate and track from a web page or app, without access to flag rules
    Browser,
    /// Only run `featureops relay` for one environment, which --in names
    Relay,
    /// Track, and replace loaded rows with --replace, which can remove them
    Load,
    /// Only make backups, which hold all of the cluster's data
    Backup,
    /// View, and trip its teams' flags; limits edit, approve and operate to what those teams own
    Member,
    /// Only upload code references with `stale scan --upload`
    Scan,
}

impl RoleName {
    const fn role(self) -> Role {
        match self {
            Self::Evaluate => Role::Evaluate,
            Self::Track => Role::Track,
            Self::View => Role::View,
            Self::Edit => Role::Edit,
            Self::Approve => Role::Approve,
            Self::Operate => Role::Operate,
            Self::Admin => Role::Admin,
            Self::Join => Role::Join,
            Self::Agent => Role::Agent,
            Self::Browser => Role::Browser,
            Self::Relay => Role::Relay,
            Self::Load => Role::Load,
            Self::Backup => Role::Backup,
            Self::Member => Role::Member,
            Self::Scan => Role::Scan,
        }
    }
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  featureops token create root --role admin                          # the first token turns authentication on
  featureops token create anna --role edit --role approve
  featureops token create ben --role view --role edit@staging         # edits staging, and views the rest
  featureops token create shop --role evaluate --role track --in production --expires +90d
  featureops token create site --role browser --in production           # sees only the flags marked with --client
  featureops token create tuner --role agent --in staging --flags checkout-
  featureops token create node-4 --role join --expires +1h -o json | jq -r .secret > join.token
  featureops token create ci --role edit --in staging -o json | jq -r .secret > ci.token

The name appears in the audit log, so give each person and service its own token. -o json has the secret in `secret`.")]
pub struct CreateArgs {
    /// Token name, shown in the audit log.
    id: String,
    #[command(flatten)]
    rights: RightsArgs,
    /// Restrict to flags with this key prefix [default: all].
    #[arg(
        long = "flags",
        value_name = "PREFIX",
        default_value = "",
        hide_default_value = true
    )]
    flag_prefix: String,
    /// A browser token sees only the flags that are marked with --client. With false, every visitor can read all flags' values [default: true].
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    client_flags: Option<bool>,
    /// Expiry: RFC 3339, Unix seconds or milliseconds, a duration such as 90d, or a time with a zone, as '2027-03-01 09:00 Berlin' [default: never].
    #[arg(long, value_name = "TIME", value_parser = moment)]
    expires: Option<Timestamp>,
    /// What the token is for.
    #[arg(
        long,
        value_name = "TEXT",
        default_value = "",
        hide_default_value = true
    )]
    note: String,
    #[command(flatten)]
    write: WriteArgs,
}

#[derive(Debug, Args)]
pub struct RightsArgs {
    /// Role to grant, or ROLE@ENVIRONMENT for view, edit, approve or operate in one environment. The ending /teams
    /// limits edit, approve or operate to the holder's teams, and /all lifts a member's limit. Repeatable.
    #[arg(long = "role", value_name = "ROLE", required = true, value_parser = RoleParser)]
    roles: Vec<ScopedRole>,
    /// Restrict to this environment, or '*' for all. Repeatable [default: the one that --environment names, or else all].
    #[arg(long = "in", value_name = "ENVIRONMENT")]
    environments: Vec<String>,
}

/// A token with these roles. Those without an environment apply in the `named` ones, or in `implied` if none is named.
fn token_with(
    given: &[ScopedRole],
    named: &[String],
    implied: &[String],
) -> Result<v1::Token, Failure> {
    let environments: &[String] = if named.iter().any(|id| id == ALL_ENVIRONMENTS) {
        &[]
    } else if named.is_empty() && given.iter().any(|held| held.environment.is_none()) {
        implied
    } else {
        named
    };
    roles::token_with(given, environments).map_err(Failure::usage)
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  featureops token update shop --add-role track
  featureops token update on-call --add-role operate/all   # a team's member may then trip every team's flags

A change that drops a limit to environments or teams asks first at a terminal, and needs --yes in a script.")]
pub struct UpdateArgs {
    name_or_secret: String,
    /// Add a role, within the token's environments and teams. Repeatable.
    #[arg(long, value_name = "ROLE", value_parser = RoleParser, hide_possible_values = true, conflicts_with_all = ["roles", "environments"])]
    add_role: Vec<ScopedRole>,
    /// Remove a role, and keep the others' scopes. Repeatable.
    #[arg(long, value_name = "ROLE", value_parser = RoleParser, hide_possible_values = true, conflicts_with_all = ["roles", "environments"])]
    remove_role: Vec<ScopedRole>,
    /// Replace all roles; see `token create`. Repeatable.
    #[arg(long = "role", value_name = "ROLE", value_parser = RoleParser, required_unless_present_any = ["add_role", "remove_role"])]
    roles: Vec<ScopedRole>,
    /// With --role, restrict to this environment, or '*' for all. Repeatable [default: the token's environments].
    #[arg(long = "in", value_name = "ENVIRONMENT")]
    environments: Vec<String>,
    #[command(flatten)]
    write: WriteArgs,
}

/// Reads a [`RoleName`], or a role with its scope.
#[derive(Clone)]
struct RoleParser;

impl TypedValueParser for RoleParser {
    type Value = ScopedRole;

    fn parse_ref(
        &self,
        command: &clap::Command,
        arg: Option<&clap::Arg>,
        value: &OsStr,
    ) -> Result<Self::Value, clap::Error> {
        if value.to_string_lossy().contains(['@', '/']) {
            return str::parse::<ScopedRole>.parse_ref(command, arg, value);
        }
        EnumValueParser::<RoleName>::new()
            .parse_ref(command, arg, value)
            .map(|name| name.role().into())
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        Some(Box::new(
            RoleName::value_variants()
                .iter()
                .filter_map(RoleName::to_possible_value),
        ))
    }
}

/// A span counts from this machine's clock; the cluster's log time decides when it is over.
fn moment(text: &str) -> Result<Timestamp, String> {
    // `1h` is meant as `+1h`; a bare number is a moment.
    let is_span = text
        .trim()
        .ends_with(|unit: char| unit.is_ascii_lowercase())
        && parse_span(text).is_ok();
    let text = if is_span {
        format!("+{}", text.trim())
    } else {
        text.to_owned()
    };
    parse_moment_from(&text, surroundings::now_ms())
}

fn name_of(id: &str) -> String {
    if id.starts_with("tokens/") {
        id.to_owned()
    } else {
        format!("tokens/{id}")
    }
}

fn id_of(token: &v1::Token) -> &str {
    token.name.strip_prefix("tokens/").unwrap_or(&token.name)
}

pub async fn run(session: &Session, command: TokenCommand) -> Result<(), Failure> {
    // A new token is limited to the environment that an option, a variable or the configuration file names.
    let settings = &session.settings;
    let chosen = settings
        .is_environment_named
        .then(|| settings.environment.clone());

    match command {
        TokenCommand::Create(args) => create(session, args, chosen.as_slice()).await,
        TokenCommand::Invite(args) => invite::run(session, args, chosen.as_slice()).await,
        TokenCommand::Update(args) => update(session, args).await,
        TokenCommand::Rotate(args) => rotate::run(session, args).await,
        TokenCommand::List => list(session).await,
        TokenCommand::Apps(args) => apps::run(session, args).await,
        TokenCommand::Get { name_or_secret } => {
            let id = resolve(session, name_or_secret).await?;
            let request = v1::GetTokenRequest { name: name_of(&id) };
            let token = session.read(request).await?;
            session.show(&token, |page| {
                describe(page, &token, true);
                last_use::describe(page, &token);
            })
        }
        TokenCommand::Revoke {
            name_or_secret,
            disable_auth,
            write,
        } => {
            let id = resolve(session, name_or_secret).await?;
            let request = v1::RevokeTokenRequest {
                name: name_of(&id),
                disable_authentication: disable_auth,
                ..Default::default()
            };

            let answer = session.writer(&write)?.write(request).await?;
            warn_of_failures(session, &answer.dependents);
            let verb = verb(write.dry_run, "revoked", "would revoke");
            let effect = if disable_auth {
                ", turning authentication off"
            } else {
                ""
            };

            session.show_done(&answer, format!("{verb} {id}{effect}"))
        }
    }
}

fn warn_of_failures(session: &Session, all: &[v1::TokenDependent]) {
    for warning in dependents::warnings(all) {
        session.client.warnings().print(&warning);
    }
}

async fn update(session: &Session, args: UpdateArgs) -> Result<(), Failure> {
    let writer = session.writer(&args.write)?;
    let name = name_of(&resolve(session, args.name_or_secret).await?);
    let before = session
        .read(v1::GetTokenRequest { name: name.clone() })
        .await?;
    let after = if args.roles.is_empty() {
        roles::changed(&before, &args.add_role, &args.remove_role).map_err(Failure::usage)?
    } else {
        let given = roles::replacing(&before, &args.roles);
        token_with(&given, &args.environments, &before.environments)?
    };

    let token = writer
        .write(v1::UpdateTokenRequest {
            token: Some(v1::Token { name, ..after }),
            ..Default::default()
        })
        .await?;

    warn_of_failures(session, &token.dependents);
    session.show_write(&token, &args.write, |page, token| {
        page.line(Tone::Plain, format!("before: {}", what(&before)));
        page.line(Tone::Good, format!("after:  {}", what(token)));
        page.blank();
        describe(page, token, false);
    })
}

async fn create(session: &Session, args: CreateArgs, chosen: &[String]) -> Result<(), Failure> {
    let writer = session.writer(&args.write)?;
    let rights = token_with(&args.rights.roles, &args.rights.environments, chosen)?;

    // A node may refuse these roles only because of a limit that nobody typed.
    let is_limit_implied = args.rights.environments.is_empty() && !chosen.is_empty();
    let may_need_all = rights
        .roles()
        .any(|role| matches!(role, Role::Admin | Role::Backup | Role::Join));
    let explained = |failure: Failure| {
        if !(is_limit_implied && may_need_all) {
            return failure;
        }
        failure.note(format!(
            "the token was to be limited to {}, where you work; for all environments, add --in '*'",
            chosen.join(", ")
        ))
    };

    let request = v1::CreateTokenRequest {
        token: Some(v1::Token {
            name: name_of(&args.id),
            flag_prefix: args.flag_prefix,
            client_flags_only: args.client_flags == Some(true),
            expire_time: args.expires,
            description: args.note,
            ..rights
        }),
        sees_all_flags: args.client_flags == Some(false),
        ..Default::default()
    };

    let answer = writer.write(request).await.map_err(explained)?;
    let token = answer.token.clone().unwrap_or_default();
    session.show(&answer, |page| {
        let verb = verb(args.write.dry_run, "created", "would create");
        page.line(Tone::Good, format!("{verb} {}: {}", id_of(&token), what(&token)));
        if !answer.secret.is_empty() {
            page.line(Tone::Plain, answer.secret.clone());
            page.line(
                Tone::Warn,
                "the secret is shown only once; pass it in FEATUREOPS_TOKEN or --token-file",
            );
        } else if !args.write.dry_run {
            page.line(
                Tone::Warn,
                format!(
                    "an earlier attempt created this token and returned its secret; if you lost it, run \
                     featureops token revoke {} and create it again",
                    id_of(&token)
                ),
            );
        }
    })
}

/// The token's name. A secret is looked up by its public key id and is not sent.
async fn resolve(session: &Session, name_or_secret: String) -> Result<String, Failure> {
    let Some(key_id) = featureops_text::secret::key_id(&name_or_secret) else {
        return Ok(name_or_secret);
    };
    let token = all_tokens(session).await?.tokens.into_iter().find(|token| {
        token.key_id == key_id
            || token
                .earlier_secrets
                .iter()
                .any(|secret| secret.key_id == key_id)
    });
    let unknown = || {
        Failure::new(
            Exit::NotFound,
            format!("no token has the key {key_id}; it may be revoked already"),
        )
    };
    token
        .map(|token| id_of(&token).to_owned())
        .ok_or_else(unknown)
}

async fn all_tokens(session: &Session) -> Result<v1::ListTokensResponse, Failure> {
    read_pages(session, MAX_LISTED, 500, v1::ListTokensRequest::default()).await
}

async fn list(session: &Session) -> Result<(), Failure> {
    let all = all_tokens(session).await?;
    session.show(&all, |page| {
        let none = "no tokens; create the first with: featureops token create NAME --role admin";
        page.list(&all.tokens, none, |token| {
            let tone = if token.expired {
                Tone::Warn
            } else {
                Tone::Plain
            };

            [
                ("TOKEN", Cell::new(id_of(token))),
                ("ACCESS", Cell::new(what(token))),
                ("EXPIRES", Cell::new(ends(token)).tone(tone)),
                (
                    "LAST USED",
                    Cell::new(last_use::text(token, token.last_use_time)),
                ),
                ("KEY", Cell::new(&token.key_id)),
                (
                    "CREATED BY",
                    Cell::new(principal_text(token.author.as_ref())),
                ),
                ("NOTE", Cell::new(&token.description)),
            ]
        });
        last_use::describe_gaps(page, &all.tokens);
    })
}

/// `edit, approve in production of checkout-*`.
fn what(token: &v1::Token) -> String {
    let (plain, local): (Vec<_>, Vec<_>) = roles::roles_of(token)
        .into_iter()
        .partition(|held| held.environment.is_none());
    let mut text = roles::listed(&plain);
    if !token.environments.is_empty() {
        text.push_str(&format!(" in {}", token.environments.join(", ")));
    }
    for held in local {
        text.push_str(&format!(", {held}"));
    }
    if !token.flag_prefix.is_empty() {
        text.push_str(&format!(" of {}*", token.flag_prefix));
    }
    if token.client_flags_only {
        text.push_str(", client flags only");
    }
    text
}

fn ends(token: &v1::Token) -> String {
    match &token.expire_time {
        None => "never".to_owned(),
        Some(time) if token.expired => format!("ended {}", moment_text(Some(time))),
        Some(time) => moment_text(Some(time)),
    }
}

/// The answer to a write has no uses, so `has_uses` says whether to show them.
fn describe(page: &mut Page, token: &v1::Token, has_uses: bool) {
    let last_use = |time| has_uses.then(|| last_use::text(token, time));
    let key = match last_use(token.current_secret_use_time) {
        Some(time) if token.uses_known_time.is_some() && !token.earlier_secrets.is_empty() => {
            format!("{}; last used: {time}", token.key_id)
        }
        _ => token.key_id.clone(),
    };

    page.facts([
        ("token", id_of(token).to_owned()),
        ("may", what(token)),
        ("ends", ends(token)),
        (
            "last used",
            last_use(token.last_use_time).unwrap_or_default(),
        ),
        ("key", key),
        (
            "password",
            token
                .account
                .as_ref()
                .map(invite::account_text)
                .unwrap_or_default(),
        ),
        ("made", moment_text(token.create_time.as_ref())),
        ("created by", principal_text(token.author.as_ref())),
        ("note", token.description.clone()),
    ]);

    let earlier = token.earlier_secrets.iter().map(|secret| {
        let end = moment_text(secret.expire_time.as_ref());
        let line = format!("key {} works until {end}", secret.key_id);
        match last_use(secret.last_use_time) {
            Some(time) => format!("{line}; last used: {time}"),
            None => line,
        }
    });

    page.section("Earlier secrets", Tone::Plain, earlier);
    page.section(
        "Depends on this token",
        Tone::Plain,
        token.dependents.iter().map(dependents::name),
    );
}
