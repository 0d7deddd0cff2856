//! `flag create|on|off`: small edits, which the server works out and reviews as a change request.

use clap::Args;
use featureops_proto::Collection::Flags;
use featureops_proto::internal::flag::{has_whole_floats, start_off};
use featureops_proto::internal::token::adds;
use featureops_proto::v1::ask_step::Request as Operation;
use featureops_proto::v1::change_request::State;
use featureops_proto::v1::edit_flag_request::{Audience, Edit, Share};
use featureops_proto::v1::token::Role;
use featureops_proto::v1::{self, ChangeRequest, Condition, ValueType};
use featureops_terminal::calls;
use featureops_terminal::failure::Failure;
use featureops_terminal::page::{Page, Tone};
use featureops_terminal::render::parse_share;
use featureops_terminal::session::{Session, WriteArgs, verb};
use featureops_text::format::key_of;
use featureops_text::internal::review::status;
use featureops_text::{format, words};
use prost_types::Timestamp;

use crate::change;

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  featureops flag create checkout
  featureops flag create button-color --variant blue --variant green
  featureops flag create page-size --variant small=20 --variant large=100")]
pub struct CreateArgs {
    /// The key that your code asks for.
    key: String,
    /// A variant, as NAME or NAME=JSON. Repeatable. The one that means off, or else the first, is served and is the safe one [default: off and on].
    #[arg(long = "variant", value_name = "VARIANT")]
    variants: Vec<String>,
    /// What the console calls it, such as 'Wallet payments' [default: its key].
    #[arg(long, value_name = "NAME")]
    display_name: Option<String>,
    /// What the flag is for.
    #[arg(long, default_value = "", hide_default_value = true)]
    description: String,
    /// The person or team to ask about it.
    #[arg(long, default_value = "", hide_default_value = true)]
    owner: String,
    /// The team that owns it [default: yours, if you are in one].
    #[arg(long)]
    team: Option<String>,
    /// Let browsers and apps see it with a token for client flags.
    #[arg(long)]
    client: bool,
    /// Create it only in the current environment [default: in all that you may edit].
    #[arg(long)]
    here: bool,
    #[command(flatten)]
    write: WriteArgs,
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  featureops flag on checkout --for 'country = \"DE\"'
  featureops flag on checkout --share 10% --by accountId
  featureops flag on sale --at 2030-12-24T08:00:00Z --until 2030-12-27T08:00:00Z")]
pub struct OnArgs {
    key: String,
    /// Only for users who meet these conditions, as 'country = "DE" and plan = "pro"' [default: everyone].
    #[arg(long = "for", value_name = "CONDITIONS")]
    audience: Option<String>,
    /// Only for this share of those users, such as 10%. Raising the share keeps the users who have the variant [default: 100%].
    #[arg(long, value_parser = parse_share)]
    share: Option<u32>,
    /// Choose the share by this attribute, so that all users of an account get the same variant [default: the targeting key].
    #[arg(long, value_name = "ATTRIBUTE", requires = "share")]
    by: Option<String>,
    /// The variant to serve [default: the one that means on].
    #[arg(long)]
    variant: Option<String>,
    /// Serve the users who had the flag before it was turned off. With --for, take back only their exclusion.
    #[arg(long, conflicts_with_all = ["share", "variant"])]
    restore: bool,
    #[command(flatten)]
    when: WhenArgs,
}

#[derive(Debug, Args)]
pub struct OffArgs {
    key: String,
    /// Only for users who meet these conditions [default: everyone; the flag keeps its rules].
    #[arg(long = "for", value_name = "CONDITIONS")]
    audience: Option<String>,
    #[command(flatten)]
    when: WhenArgs,
}

#[derive(Debug, Args)]
struct WhenArgs {
    /// Why, for the history. Required where the change needs approval.
    #[arg(long)]
    reason: Option<String>,
    /// When to apply it: RFC 3339, Unix seconds, an offset such as +2h, or a time with a zone, as '2027-03-01 09:00 Berlin' [default: at once].
    #[arg(long, value_name = "TIME", value_parser = crate::schedule::moment)]
    at: Option<Timestamp>,
    /// When to undo the change, as for --at.
    #[arg(long, value_name = "TIME", value_parser = crate::schedule::moment)]
    until: Option<Timestamp>,
    #[command(flatten)]
    write: WriteArgs,
}

pub fn conditions(audience: Option<&str>) -> Result<Vec<Condition>, Failure> {
    let parse = |text| {
        featureops_text::rule::parse_clause(text)
            .map_err(|error| Failure::usage(format!("--for: {error}")))
    };
    audience.map_or(Ok(Vec::new()), parse)
}

pub async fn on(session: &Session, args: OnArgs) -> Result<(), Failure> {
    let share = Share {
        conditions: conditions(args.audience.as_deref())?,
        variant: args.variant.unwrap_or_default(),
        basis_points: args.share,
        attribute: args.by.unwrap_or_default(),
        ..Share::default()
    };
    let wanted = match args.restore {
        false => Edit::TurnOn(share),
        true if share.conditions.is_empty() => Edit::Restore(true),
        true => Edit::LiftExclusion(Audience {
            conditions: share.conditions,
        }),
    };
    edit(session, &args.key, wanted, &args.when).await
}

pub async fn off(session: &Session, args: OffArgs) -> Result<(), Failure> {
    let audience = Audience {
        conditions: conditions(args.audience.as_deref())?,
    };

    edit(session, &args.key, Edit::TurnOff(audience), &args.when).await
}

async fn edit(session: &Session, key: &str, edit: Edit, when: &WhenArgs) -> Result<(), Failure> {
    let request = v1::EditFlagRequest {
        name: session.name(Flags, key)?,
        edit: Some(edit),
        end_time: when.until,
    };
    let change = ChangeRequest {
        reason: when.reason.clone().unwrap_or_default(),
        apply_time: when.at,
        ..Default::default()
    };
    let Some(change) = submit(session, request, change, &when.write).await? else {
        return Ok(());
    };
    session.show_write(&change, &when.write, |page, change| {
        describe(page, change, &session.settings.environment, when)
    })
}

/// `None` if the edit was recorded as a part of another change.
async fn submit(
    session: &Session,
    request: v1::EditFlagRequest,
    mut change: ChangeRequest,
    write: &WriteArgs,
) -> Result<Option<ChangeRequest>, Failure> {
    let operation = Operation::EditFlag(request);
    if let Some(recording) = session.client.recording() {
        if change.apply_time.is_some() || !change.reason.is_empty() {
            return Err(Failure::usage(
                "put --at and --reason before the --; they apply to the whole change",
            ));
        }

        return recording.push(operation, write.dry_run).map(|()| None);
    }

    change.operations = vec![v1::AskStep {
        description: String::new(),
        request: Some(operation),
    }];

    change::send(session, change, write).await.map(Some)
}

fn describe(page: &mut Page, change: &ChangeRequest, environment: &str, when: &WhenArgs) {
    let Some(review) = change
        .review
        .as_ref()
        .filter(|_| change.state() == State::Applied)
    else {
        return change::describe(page, change);
    };

    for (flag, flag_status) in &review.statuses {
        let until = when
            .until
            .map(|time| format!(", until {}", words::time(Some(&time))))
            .unwrap_or_default();

        let verb = verb(when.write.dry_run, "is", "would be");
        page.line(
            Tone::Good,
            format!(
                "{flag} in {environment} {verb}: {}{until}",
                status(flag_status)
            ),
        );
    }

    change::describe_effect(page, review);
}

fn new_flag(args: &CreateArgs) -> Result<v1::Flag, Failure> {
    let boolean = ["off=false", "on=true"].map(str::to_owned);
    let mut flag = v1::Flag {
        display_name: args.display_name.clone().unwrap_or_default(),
        description: args.description.clone(),
        owner: args.owner.clone(),
        for_clients: args.client,
        ..Default::default()
    };

    let given = if args.variants.is_empty() {
        boolean.as_slice()
    } else {
        &args.variants
    };
    let mut first = None;
    for text in given {
        let (name, value) = match text.split_once('=') {
            Some((name, value)) => (
                name,
                serde_json::from_str(value).unwrap_or_else(|_| serde_json::Value::from(value)),
            ),
            None => (text.as_str(), text.as_str().into()),
        };

        if flag
            .variants
            .insert(name.to_owned(), format::value_of_json(&value))
            .is_some()
        {
            return Err(Failure::usage(format!("two variants are named {name}")));
        }

        if first.is_none() {
            first = Some(name);
            flag.set_type(match value {
                serde_json::Value::Bool(_) => ValueType::Boolean,
                serde_json::Value::Number(_) => ValueType::Number,
                serde_json::Value::String(_) => ValueType::String,
                _ => ValueType::Object,
            });
        }
    }

    start_off(&mut flag, first.unwrap_or_default());

    let typed = args
        .variants
        .iter()
        .filter_map(|text| Some(text.split_once('=')?.1));

    flag.float_variants = has_whole_floats(typed, &flag);
    Ok(flag)
}

/// The current environment first, if the caller may edit it or no other.
async fn editable(session: &Session, is_local: bool) -> Result<Vec<String>, Failure> {
    let current = session.settings.environment.clone();
    if is_local {
        return Ok(vec![current]);
    }
    let caller = session.read(v1::GetCallerRequest {}).await?;
    let may_edit = |id: &String| {
        caller.roles().any(|role| role == Role::Edit)
            || adds(&caller.environment_roles, Role::Edit, id)
    };

    let others: Vec<String> = caller
        .environments
        .iter()
        .filter(|id| **id != current && may_edit(id))
        .cloned()
        .collect();

    let is_named = current != featureops_proto::internal::PRODUCTION;
    let has_current = others.is_empty()
        || is_named
        || caller.environments.contains(&current) && may_edit(&current);
    Ok(has_current
        .then_some(current)
        .into_iter()
        .chain(others)
        .collect())
}

pub async fn create(session: &Session, args: CreateArgs) -> Result<(), Failure> {
    if args.team.is_some() && session.client.recording().is_some() {
        return Err(
            Failure::usage("a change request cannot give a flag its team")
                .note("leave out --team, and run 'featureops team assign' once the flag exists"),
        );
    }

    let flag = new_flag(&args)?;
    let key = key_of(&args.key);
    let id = args.write.id()?;
    let mut team_write = args.write.clone();
    team_write.request.request_id = Some(format!("{id:.120}.team"));
    if let Some(team) = &args.team {
        crate::team::check_choice(session, team, key, &team_write).await?;
    }

    let mut created = Vec::new();
    let mut pending = Vec::new();
    let mut present = Vec::new();
    for (at, environment) in editable(session, args.here || session.client.recording().is_some())
        .await?
        .into_iter()
        .enumerate()
    {
        let mut there = session.clone();
        there.settings.environment.clone_from(&environment);
        let mut write = args.write.clone();
        write.request.request_id = Some(format!("{id:.120}.{at}"));
        let request = v1::EditFlagRequest {
            name: there.name(Flags, key)?,
            edit: Some(Edit::Create(flag.clone())),
            end_time: None,
        };

        let reason = if session.client.recording().is_some() {
            ""
        } else {
            "New flag"
        }
        .to_owned();

        match submit(
            &there,
            request,
            ChangeRequest {
                reason,
                ..Default::default()
            },
            &write,
        )
        .await
        {
            Ok(Some(change)) if change.state() == State::Pending => pending.push(environment),
            Ok(_) => created.push(environment),
            Err(_)
                if calls::flag(&there, key).await.is_ok()
                    && session.client.recording().is_none() =>
            {
                present.push(environment)
            }
            Err(failure) if created.is_empty() => return Err(failure),
            Err(failure) => {
                return Err(failure.note(format!(
                    "it was created in {}; repeat the command for the rest",
                    created.join(", ")
                )));
            }
        }
    }

    if created.is_empty() && pending.is_empty() {
        return Err(Failure::refused(format!(
            "the flag {key} exists already in {}",
            present.join(", ")
        )));
    }

    let is_only_requested = created.is_empty() && present.is_empty();
    if let Some(team) = &args.team
        && !args.write.dry_run
        && !is_only_requested
    {
        let flags = vec![key.to_owned()];
        let assigned = crate::team::assign(session, team, flags, String::new(), &team_write).await;
        assigned.map_err(|failure| {
            failure.note("the flag was created; give it a team with 'featureops team assign'")
        })?;
    }

    let json = serde_json::json!({ "flag": key, "created": created, "pending": pending, "existing": present, "dryRun": args.write.dry_run });
    session.show_value(&json, |page| {
        let verb = verb(args.write.dry_run, "created", "would create");
        let lines = [
            (
                Tone::Good,
                format!(
                    "{verb} {key}, serving {} to everyone, in",
                    flag.default_variant()
                ),
                &created,
            ),
            (Tone::Warn, "it waits for approval in".to_owned(), &pending),
            (Tone::Plain, "it exists already in".to_owned(), &present),
        ];

        for (tone, text, places) in lines.into_iter().filter(|(.., places)| !places.is_empty()) {
            page.line(tone, format!("{text} {}", places.join(", ")));
        }
        if args.team.is_some() && is_only_requested {
            let advice = "--team has no effect on a request; run 'featureops team assign' once the flag exists";
            page.line(Tone::Warn, advice);
        }
    })
}
