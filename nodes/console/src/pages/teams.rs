//! Teams, and the team of a flag.

use crate::pages::prelude::*;

const PEOPLE_HINT: &str = "Email addresses, names of tokens, or group:NAME for a group of the single sign-on. Separate them by commas.";

pub async fn all(cx: &Context) -> Result<Vec<v1::Team>> {
    Ok(cx.read(v1::ListTeamsRequest {}).await?.teams)
}

/// Chooses one of these teams, or none. Nothing if there are no teams.
pub fn field(cx: &Context, teams: &[v1::Team], label: &str, none: &str, initial: &str) -> Html {
    let ids = teams
        .iter()
        .map(|team| (key_of(&team.name), key_of(&team.name)));
    html! {
        @if !teams.is_empty() {
            (cx.field("team", label).initial(initial).select([("", none)].into_iter().chain(ids)))
        }
    }
}

pub async fn assign(cx: &Context, flags: Vec<String>, owner: String) -> Result<u32> {
    Ok(cx
        .write(v1::AssignTeamRequest {
            team: cx.form.text("team"),
            flags,
            owner,
            ..Default::default()
        })
        .await?
        .changed)
}

/// Saves the form of [`card_of`].
pub async fn save_of_flag(cx: &Context) -> Result<Outcome> {
    let name = cx.resource();
    let flag = cx.read(v1::GetFlagRequest { name }).await?;
    if flag.team != cx.form.text("team") {
        cx.check_read(&flag.team, "The team of this flag has changed")?;
    }

    assign(cx, vec![cx.key().to_owned()], String::new()).await?;
    cx.done("Team saved")
}

/// For a flag's settings.
pub async fn card_of(cx: &Context, flag: &v1::Flag) -> Result<Html> {
    let teams = all(cx).await?;
    Ok(html! {
        @if !teams.is_empty() {
            (card("Team", cx.post(html! {
                (cx.read_field("team", &flag.team))
                fieldset.stack disabled[!cx.may_change(&flag.team)] {
                    (field(cx, &teams, "Owned by", "No team", &flag.team))
                    small {
                        "In all environments. An admin or a reviewer of the present team can change it."
                    }
                    (submit("team", "Save team", ""))
                }
            })))
        }
    })
}

fn editor(cx: &Context, team: &v1::Team) -> Html {
    // The page has one such form for each team, and only the one that was sent keeps its input.
    let subject = format!("editor of {}", team.name);
    let is_resent = cx.is_resent(&subject);
    let require_reviewer = if is_resent {
        cx.form.get("require_reviewer").is_some()
    } else {
        team.require_reviewer
    };
    let text_field = |name: &str, label: &str, stored: &str, hint: &str| {
        let value = if is_resent { cx.form.raw(name) } else { stored };
        html! { label.field { span { (label) } input name=(name) value=(value); small { (hint) } } }
    };
    let is_new = team.name.is_empty();
    cx.confirm("save", if is_new { "Create team" } else { "Edit" }, if is_new { "primary" } else { "" }, html! {
        @if is_new {
            (cx.field("key", "Name").example("payments").required())
        } @else {
            p { strong { (key_of(&team.name)) } }
            (hidden("key", key_of(&team.name)))
        }
        (cx.read_field(&subject, &team.etag))
        (text_field("description", "Description", &team.description, ""))
        (text_field("members", "Members", &team.members.join(", "), PEOPLE_HINT))
        (text_field("reviewers", "Reviewers", &team.reviewers.join(", "), "They are members too, and need the role Approve."))
        label.check {
            input type="checkbox" name="require_reviewer" checked[require_reviewer];
            " Only its reviewers can approve changes to its flags"
        }
    })
}

pub async fn show(cx: &Context) -> Result<Page> {
    let teams = all(cx).await?;
    let is_admin = cx.may(Role::Admin);
    let rows = teams.iter().map(|team| {
        let id = key_of(&team.name);
        let delete = html! {
            (hidden("key", id))
            (hidden("etag", &team.etag))
            p { "The members of " strong { (id) } " keep their access." }
        };
        row![
            ui::titled(html! { strong { (id) } }, &team.description),
            team.members.join(", "),
            ui::titled(team.reviewers.join(", "), if team.require_reviewer { "One of them must approve" } else { "" }),
            html! { a href=(cx.url_with("flags", &[("team", id)])) { (text::plural(team.flags, "flag")) } },
            html! {
                @if is_admin {
                    div.actions.end { (editor(cx, team)) (cx.confirm("delete", "Delete", "quiet", delete)) }
                }
            },
        ]
    });

    let empty = ui::empty(
        "No teams yet",
        "A team owns flags. Its members see those first, and can be limited to them with the role Member.",
    );

    let content = html! {
        @if is_admin {
            div.actions {
                (editor(cx, &v1::Team::default()))
                @if !teams.is_empty() {
                    (cx.confirm("assign", "Assign flags by owner", "", html! {
                        (cx.field("owner", "Flags without a team whose owner is").required())
                        (field(cx, &teams, "Go to", "Choose…", ""))
                    }))
                }
            }
        }
        (card("", table(&["Team", "Members", "Reviewers", "Owns", "#Actions"], rows, empty)))
    };

    Ok(Page::new("Teams", content).summary("Who owns which flags, in all environments."))
}

pub async fn act(cx: &Context) -> Result<Outcome> {
    let name = || Ok::<_, Status>(format!("teams/{}", cx.form.key("key")?));
    match cx.action() {
        "save" => {
            let team = v1::Team {
                name: name()?,
                description: cx.form.text("description"),
                members: cx.form.list("members"),
                reviewers: cx.form.list("reviewers"),
                require_reviewer: cx.form.get("require_reviewer").is_some(),
                ..Default::default()
            };

            let etag = cx.form.text("etag");
            if etag.is_empty()
                && all(cx)
                    .await?
                    .iter()
                    .any(|existing_team| existing_team.name == team.name)
            {
                return Err(invalid("key", "A team has this name already."));
            }

            cx.save(
                v1::SetTeamRequest {
                    team: Some(team),
                    etag,
                    ..Default::default()
                },
                "Team saved",
            )
            .await
        }
        "delete" => {
            let name = name()?;
            let teams = all(cx).await?;
            if let Some(team) = teams.iter().find(|team| team.name == name) {
                cx.check_read(&team.etag, "This team has changed")?;
            }

            cx.save(
                v1::DeleteTeamRequest {
                    name,
                    ..Default::default()
                },
                "Team deleted",
            )
            .await
        }
        "assign" if cx.form.raw("team").is_empty() => Err(invalid("team", "Choose a team.")),
        "assign" => {
            let changed = assign(cx, Vec::new(), cx.form.text("owner")).await?;
            cx.done(&format!(
                "{} assigned",
                text::plural(changed.into(), "flag")
            ))
        }
        _ => unknown_action(),
    }
}
