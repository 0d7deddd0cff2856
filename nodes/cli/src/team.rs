//! `team list|set|assign|delete`.

use clap::{Args, Subcommand};
use featureops_proto::internal::person::{is_same, stored_id};
use featureops_proto::v1;
use featureops_terminal::failure::{Failure, present};
use featureops_terminal::page::{Cell, Page};
use featureops_terminal::session::{Session, WriteArgs, verb};
use featureops_text::format::{count_text, key_of, plural};

#[derive(Debug, Subcommand)]
pub enum TeamCommand {
    /// List teams with their members, reviewers and number of flags.
    List,
    /// Create a team, or change it. Members and settings that you do not name stay.
    Set(SetArgs),
    /// Give flags to a team, in all environments.
    Assign {
        /// The team, or '' for none.
        team: String,
        /// A flag. Repeatable.
        #[arg(
            long,
            value_name = "KEY",
            value_delimiter = ',',
            required_unless_present = "owner"
        )]
        flag: Vec<String>,
        /// Every flag that has no team and this text as its owner.
        #[arg(long, value_name = "TEXT")]
        owner: Option<String>,
        #[command(flatten)]
        write: WriteArgs,
    },
    /// Delete a team that owns no flags.
    Delete {
        team: String,
        #[command(flatten)]
        write: WriteArgs,
    },
}

#[derive(Debug, Args)]
#[command(
    after_help = "A person is a token's name, an email address, or group:NAME for a group of the single sign-on.

Example:
  featureops team set payments --member anna --member group:payments --reviewer ben@example.com --require-reviewer"
)]
pub struct SetArgs {
    team: String,
    /// Add a member. Repeatable.
    #[arg(long, value_name = "PERSON")]
    member: Vec<String>,
    /// Add a reviewer, who is a member too. Repeatable.
    #[arg(long, value_name = "PERSON")]
    reviewer: Vec<String>,
    /// Remove a member or a reviewer. Repeatable.
    #[arg(long, value_name = "PERSON")]
    remove: Vec<String>,
    /// Whether only its reviewers can approve changes to its flags.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    require_reviewer: Option<bool>,
    /// What the team looks after.
    #[arg(long)]
    description: Option<String>,
    #[command(flatten)]
    write: WriteArgs,
}

pub async fn run(session: &Session, command: TeamCommand) -> Result<(), Failure> {
    match command {
        TeamCommand::List => {
            let all = session.read(v1::ListTeamsRequest {}).await?;
            session.show(&all, |page| table(page, &all.teams))
        }
        TeamCommand::Set(args) => set(session, args).await,
        TeamCommand::Assign {
            team,
            flag,
            owner,
            write,
        } => {
            let answer = assign(session, &team, flag, owner.unwrap_or_default(), &write).await?;
            let verb = verb(write.dry_run, "gave", "would give");
            let flags = plural(answer.changed.into(), "flag");
            let to = if team.is_empty() { "no team" } else { &team };
            session.show_done(&answer, format!("{verb} {flags} to {to}"))
        }
        TeamCommand::Delete { team, write } => {
            let request = v1::DeleteTeamRequest {
                name: format!("teams/{team}"),
                ..Default::default()
            };

            let answer = session.writer(&write)?.write(request).await?;
            let verb = verb(write.dry_run, "deleted", "would delete");
            session.show_done(&answer, format!("{verb} the team {team}"))
        }
    }
}

pub async fn assign(
    session: &Session,
    team: &str,
    flags: Vec<String>,
    owner: String,
    write: &WriteArgs,
) -> Result<v1::AssignTeamResponse, Failure> {
    let request = v1::AssignTeamRequest {
        team: team.to_owned(),
        flags,
        owner,
        ..Default::default()
    };
    session.writer(write)?.write(request).await
}

/// Refuses a team that the caller could not give to the flag `key` after creating it.
pub async fn check_choice(
    session: &Session,
    team: &str,
    key: &str,
    write: &WriteArgs,
) -> Result<(), Failure> {
    check_exists(session, team).await?;
    let mut rehearsal = write.clone();
    rehearsal.dry_run = true;

    // The node looks for the flag only after it has allowed the choice.
    let flags = vec![key.to_owned()];
    present(assign(session, team, flags, String::new(), &rehearsal).await).map(drop)
}

/// An empty name is no team.
async fn check_exists(session: &Session, team: &str) -> Result<(), Failure> {
    let all = session.read(v1::ListTeamsRequest {}).await?.teams;
    let known: Vec<&str> = all
        .iter()
        .filter_map(|held| held.name.strip_prefix("teams/"))
        .collect();
    if team.is_empty() || known.contains(&team) {
        return Ok(());
    }
    let near = featureops_text::nearest::nearest(team, known);
    let statement = format!("there is no team '{team}'");
    let message = featureops_text::internal::consequences::with_nearest(&statement, near);
    Err(Failure::new(
        featureops_terminal::failure::Exit::NotFound,
        message,
    ))
}

/// Whether removing one name takes another off a team. An address also takes the names of all of its person's tokens.
fn takes_off(removed: &str, listed: &str) -> bool {
    let removed_id = stored_id(removed);
    let listed_id = stored_id(listed);
    removed_id == listed_id || (removed.contains('@') && is_same(&removed_id, &listed_id))
}

async fn set(session: &Session, args: SetArgs) -> Result<(), Failure> {
    let name = format!("teams/{}", args.team);
    let writer = session.writer(&args.write)?;
    let held = session
        .read(v1::ListTeamsRequest {})
        .await?
        .teams
        .into_iter()
        .find(|team| team.name == name);

    let mut team = v1::Team {
        name,
        ..held.unwrap_or_default()
    };

    let is_listed = |removed: &str| {
        let mut people = team.members.iter().chain(&team.reviewers);
        people.any(|listed| takes_off(removed, listed))
    };
    if let Some(unknown) = args.remove.iter().find(|removed| !is_listed(removed)) {
        return Err(Failure::usage(format!(
            "{unknown} is not in the team {}; see 'featureops team list'",
            args.team
        )));
    }

    for (all, added) in [
        (&mut team.members, args.member),
        (&mut team.reviewers, args.reviewer),
    ] {
        all.retain(|listed| !args.remove.iter().any(|removed| takes_off(removed, listed)));
        all.extend(added);
        all.sort();
    }

    team.require_reviewer = args.require_reviewer.unwrap_or(team.require_reviewer);
    team.description = args.description.unwrap_or(team.description);
    let etag = std::mem::take(&mut team.etag);
    let request = v1::SetTeamRequest {
        team: Some(team),
        etag,
        ..Default::default()
    };

    let team = writer.write(request).await?;
    session.show_write(&team, &args.write, |page, team| {
        table(page, std::slice::from_ref(team))
    })
}

fn table(page: &mut Page, teams: &[v1::Team]) {
    let none = "no teams; create one with: featureops team set NAME --member PERSON";
    page.list(teams.iter(), none, |team| {
        [
            ("TEAM", Cell::new(key_of(&team.name))),
            ("FLAGS", Cell::number(count_text(team.flags))),
            ("MEMBERS", Cell::new(team.members.join(", "))),
            ("REVIEWERS", Cell::new(team.reviewers.join(", "))),
            (
                "APPROVED BY",
                Cell::new(if team.require_reviewer {
                    "its reviewers"
                } else {
                    "any approver"
                }),
            ),
            ("DESCRIPTION", Cell::new(&team.description)),
        ]
    });
}
