//! Generated updates of a token. The reference is what its holder can do before and after each.

use std::collections::BTreeSet;

use featureops_simulation::story::{Person, SECOND, Story};
use featureops_testkit::count;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

const ROLES: [&str; 13] = [
    "view",
    "evaluate",
    "member",
    "edit",
    "operate",
    "edit@staging",
    "operate@production",
    "edit/teams",
    "operate/teams",
    "operate/all",
    "edit@staging/all",
    "edit@staging/teams",
    "admin",
];
const ACTIONS: [(&str, &str); 4] = [
    ("trip", "trip FLAG --reason Errors --dry-run"),
    ("read", "flag explain FLAG --unit u"),
    ("edit", "flag archive FLAG --dry-run"),
    ("operate", "resume FLAG-tripped --reason Repaired --dry-run"),
];

/// An action, an environment and a team.
type Right = (&'static str, &'static str, &'static str);

fn two_teams(story: &Story) -> Person<'_> {
    let admin = story.operator().invite("admin", "--role admin");
    admin.run("environment set staging");
    admin.run("team set ours --member holder");
    admin.run("team set theirs");
    for team in ["ours", "theirs"] {
        admin.run(&format!("flag create {team} --team {team}"));
        admin.run(&format!("flag create {team}-tripped --team {team}"));
        for environment in ["staging", "production"] {
            admin
                .working_in(environment)
                .run(&format!("trip {team}-tripped --reason Errors"));
        }
    }
    admin
}

fn rights(story: &Story, holder: &Person<'_>) -> BTreeSet<Right> {
    story.wait(SECOND);
    let mut found = BTreeSet::new();
    for (action, line) in ACTIONS {
        for environment in ["staging", "production"] {
            for team in ["ours", "theirs"] {
                if holder
                    .working_in(environment)
                    .attempt(&line.replace("FLAG", team))
                    .exit_code
                    == 0
                {
                    found.insert((action, environment, team));
                }
            }
        }
    }
    found
}

fn draw_update(rng: &mut StdRng) -> String {
    let kind = rng.random_range(0..3);
    let amount = if kind == 0 { rng.random_range(1..4) } else { 1 };
    let option = ["--role", "--add-role", "--remove-role"][kind];
    let roles: String = ROLES
        .sample(rng, amount)
        .map(|role| format!("{option} {role} "))
        .collect();
    roles
        + if kind == 0 && rng.random_bool(0.4) {
            "--in staging"
        } else if kind == 0 {
            "--in '*'"
        } else {
            ""
        }
}

#[test]
fn no_update_widens_a_scope_unannounced() {
    let mut widenings = 0;
    for seed in super::generated::seeds(count(3, 60)) {
        Story::play(seed, |story| {
            let mut rng = StdRng::seed_from_u64(seed);
            let admin = two_teams(story);
            let holder = admin.invite("holder", "--role evaluate --in staging");
            let mut before = rights(story, &holder);
            for _ in 0..40 {
                let update = draw_update(&mut rng);
                let output = admin.attempt(&format!("token update holder {update} --yes"));
                let after = rights(story, &holder);
                let context = format!("seed {seed}, {update}: {before:?} -> {after:?} {output:?}");

                // Tripping one's own flags is what the role `member` asks for by name, also beside a narrower `operate`.
                let is_wider = after.difference(&before).any(|(action, _, team)| {
                    before.iter().any(|(held, ..)| held == action)
                        && (*action, *team) != ("trip", "ours")
                });

                widenings += usize::from(is_wider);
                assert!(!is_wider || output.stderr.contains("widens"), "{context}");
                if update.starts_with("--remove-role") || output.exit_code != 0 {
                    assert!(after.is_subset(&before), "{context}");
                }
                if update.starts_with("--add-role") && update.contains("@staging") {
                    assert!(
                        after
                            .difference(&before)
                            .all(|(_, environment, _)| *environment == "staging"),
                        "{context}"
                    );
                }

                before = after;
            }
        });
    }

    assert!(widenings > 10, "{widenings}");
}

#[test]
fn someone_on_call_operates_every_teams_flags_and_edits_only_their_own() {
    Story::play(1, |story| {
        let admin = two_teams(story);
        let holder = admin.invite("holder", "--role member --role edit --in production");
        let usual = rights(story, &holder);
        assert!(
            usual.contains(&("edit", "production", "ours")) && usual.len() == 4,
            "{usual:?}"
        );

        admin.run("token update holder --add-role operate/all");
        let on_call = rights(story, &holder);
        let gained = [
            ("operate", "ours"),
            ("operate", "theirs"),
            ("trip", "theirs"),
        ];

        assert_eq!(
            &on_call - &usual,
            gained
                .map(|(action, team)| (action, "production", team))
                .into()
        );

        holder.run("trip theirs --reason Errors");
        assert!(
            admin
                .attempt("token update holder --remove-role operate")
                .stderr
                .is_empty()
        );

        assert_eq!(rights(story, &holder), usual);

        admin.run("token update holder --role view --role operate@staging/teams --in '*' --yes");
        let mut changes = rights(story, &holder);
        changes.retain(|(action, ..)| *action != "read");
        assert_eq!(
            changes,
            [("operate", "staging", "ours"), ("trip", "staging", "ours")].into()
        );
    });
}
