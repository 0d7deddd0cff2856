//! A team's member is whoever the team lists, whatever their roles and however their name is spelled.

use featureops_proto::log::Entry;
use featureops_proto::v1;
use featureops_simulation::story::{Person, Story};
use featureops_state::store::{CLUSTER, put_record};

use super::{ADA, ADAS_ID, play};
use crate::stories::{assert_says, users_with};

#[test]
fn a_member_who_edits_requests_a_resume_without_the_role_member() {
    for role in ["edit/teams", "edit"] {
        Story::play(1, |story| {
            let admin = story.operator().invite("admin", "--role admin");
            let insider = admin.invite("insider", &format!("--role {role}"));
            let outsider = admin.invite("outsider", &format!("--role {role}"));
            for line in [
                "flag create tiles",
                "flag on tiles",
                "team set maps --member insider",
                "team set chat --member outsider",
                "team assign maps --flag tiles",
                "trip tiles --reason errors",
            ] {
                admin.run(line);
            }

            let request = "change submit --id back --reason fixed -- resume tiles --reason fixed";
            assert_ne!(outsider.attempt(request).exit_code, 0, "{role}");
            insider.run(request);
            assert_eq!(users_with(&admin, "tiles", 10), 0, "{role}");

            // The request rests on the membership.
            admin.confirming().run("team set maps --remove insider");
            assert_says(
                &admin.attempt("change approve back").stderr,
                "no longer has the right",
            );
            admin.run("team set maps --member insider");
            admin.run("change approve back");
            assert_eq!(users_with(&admin, "tiles", 10), 10, "{role}");
        });
    }
}

fn teams_of(person: &Person<'_>) -> Vec<String> {
    person.call(v1::GetCallerRequest::default()).unwrap().teams
}

/// Stores a team as an earlier release could.
fn store_with_both_spellings(story: &Story) {
    let team = v1::Team {
        name: "teams/maps".to_owned(),
        members: vec![ADAS_ID.to_owned(), ADA.to_owned()],
        ..Default::default()
    };
    let entry = Entry {
        principal: Some(v1::Principal {
            kind: v1::principal::Kind::Human.into(),
            id: "root".to_owned(),
            verified: true,
        }),
        command: Some(put_record(CLUSTER, "maps", &team, "")),
        ..Default::default()
    };
    story.block_on(story.host().propose(&entry)).unwrap();
}

#[test]
fn either_spelling_of_an_address_adds_and_removes_the_person() {
    play(|story, root, _| {
        let ada = root.invite("Ada@Example.com", "--role edit/teams");
        let request = v1::GetTokenRequest {
            name: format!("tokens/{ADA}"),
        };
        assert_eq!(
            root.call(request).unwrap().name,
            format!("tokens/{ADAS_ID}")
        );

        let remove = |spelling: &str| {
            assert_eq!(teams_of(&ada), ["maps"]);
            let teams = root.call(v1::ListTeamsRequest {}).unwrap().teams;
            assert_eq!(teams[0].members.len(), 1);

            root.run(&format!("team set maps --remove {spelling}"));
            assert!(teams_of(&ada).is_empty(), "{spelling}");
        };
        for removed in [ADA, ADAS_ID] {
            for added in [ADA, ADAS_ID] {
                root.run(&format!("team set maps --member {added}"));
                remove(removed);
            }
            store_with_both_spellings(story);
            remove(removed);
        }
    });
}

#[test]
fn a_tokens_name_admits_only_that_token_and_an_address_all_of_its_person() {
    play(|_, root, _| {
        let names = [ADAS_ID, "sso:ada:example.com", "Ada:Example.com"];
        let people = names.map(|name| root.invite(name, "--role edit/teams"));
        let members = || {
            let all = names.into_iter().zip(&people);
            let in_team = all.filter(|(_, person)| !teams_of(person).is_empty());
            Vec::from_iter(in_team.map(|(name, _)| name))
        };

        for name in names {
            root.run(&format!("team set maps --member {name}"));
            assert_eq!(members(), [name]);

            root.run(&format!("team set maps --member {ADA}"));
            assert_eq!(members(), names);

            root.run(&format!("team set maps --remove {ADA}"));
            assert!(members().is_empty(), "{name}");
        }
    });
}

#[test]
fn groups_that_look_like_one_address_stay_apart() {
    play(|_, root, _| {
        root.run("team set maps --member group:Eng@example.com --member group:eng@example.com");
        let teams = root.call(v1::ListTeamsRequest {}).unwrap().teams;
        assert_eq!(teams[0].members.len(), 2);
    });
}
