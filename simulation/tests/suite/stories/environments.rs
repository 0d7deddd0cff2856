//! A flag is one thing across environments, and each environment's rules still apply.

use featureops_proto::v1;
use featureops_simulation::story::{MINUTE, Person, Story};
use serde_json::Value;

use super::assert_says;

const REFUSED: u8 = 4;

fn flag(reader: &Person<'_>, environment: &str, key: &str) -> v1::Flag {
    let name = format!("environments/{environment}/flags/{key}");
    reader.call(v1::GetFlagRequest { name }).unwrap()
}

fn variant(reader: &Person<'_>, environment: &str, key: &str, user: &str) -> String {
    let request = v1::EvaluateRequest {
        environment: environment.into(),
        flag: key.into(),
        context: Some(prost_types::Struct {
            fields: [("targetingKey".into(), user.into())].into(),
        }),
        ..Default::default()
    };
    reader.call(request).unwrap().variant().to_owned()
}

/// Where `cart` is archived.
fn archived(reader: &Person<'_>) -> Vec<&'static str> {
    let mut places = vec!["dev", "production", "staging"];
    places.retain(|environment| flag(reader, environment, "cart").archived);
    places
}

/// The exit code, and each environment's result as "dev done, staging refused".
fn results(person: &Person<'_>, line: &str) -> (u8, String, Value) {
    let output = person.attempt(&format!("-o json {line} --all-environments"));
    let json: Value = serde_json::from_str(&output.stdout).expect(&output.stderr);
    let word = |entry: &Value, field: &str| entry[field].as_str().unwrap().to_owned();
    let entries = json["environments"].as_array().unwrap().iter();
    let mut words: Vec<String> = entries
        .map(|entry| format!("{} {}", word(entry, "environment"), word(entry, "result")))
        .collect();
    words.sort();
    (output.exit_code, words.join(", "), json)
}

/// The flag `cart`, which is on in production and off in dev and staging.
fn with_cart(steps: impl FnOnce(&Story, &Person<'_>) + Send) {
    Story::play(1, |story| {
        let admin = story.operator().invite("admin", "--role admin");
        admin.run("flag create cart --owner shop");
        admin.run("flag on cart");
        for environment in ["dev", "staging"] {
            admin.run(&format!(
                "environment set {environment} --copy-flags-from production"
            ));
        }
        steps(story, &admin);
    });
}

#[test]
fn an_environment_starts_with_every_flag_off_and_nothing_under_way() {
    Story::play(1, |story| {
        let admin = story.operator();
        let rule = story.file("adult.json", r#"{">=": [{"var": "age"}, 18]}"#);
        admin.run(&format!("environment set --evaluator adult={rule}"));
        for line in [
            "segment set beta",
            "segment add beta --unit ada",
            "flag create wallet",
            "flag on wallet --for 'in-segment(beta)'",
            "flag force wallet --unit bob --variant on",
            "flag create express",
            "flag set express --update --prerequisite wallet=on",
            "flag create wine",
            r#"flag set wine --update --targeting '{"if": [{"$ref": "adult"}, "on", "off"]}'"#,
            "flag create search",
            "rollout start search --by-time --stages 50:1d,100",
            "flag create banner",
            r#"experiment run banner --metric purchase --for 'country = "DE"'"#,
            "flag create old",
            "flag archive old",
        ] {
            admin.run(line);
        }
        assert!(!flag(&admin, "production", "banner").rules.is_empty());

        let line = "environment set staging --copy-flags-from production";
        assert_says(
            &admin.run(&format!("{line} --dry-run")),
            "would copy 5 flags",
        );
        assert!(!admin.run("environment list").contains("staging"));
        let text = admin.run(line);
        assert_says(
            &text,
            "copied 5 flags from production, turned off, and 1 segment",
        );
        assert_says(&text, "The running experiment of 1 flag: banner");
        assert_says(&text, "The rollout of 1 flag: search");
        assert_says(&text, "The named users of 1 flag: wallet");

        for key in ["wallet", "express", "wine", "search", "banner"] {
            assert_eq!(variant(&admin, "staging", key, "ada"), "off", "{key}");
        }
        for key in ["search", "banner"] {
            let copy = flag(&admin, "staging", key);
            assert!(
                copy.rules.is_empty() && copy.allocation.is_none(),
                "{copy:?}"
            );
        }

        // The rules wait, with their segment. Repeating the command leaves flags that are there as they are.
        admin.working_in("staging").run("flag on wallet --restore");
        assert_says(&admin.run(line), "copied 0 flags");
        assert_eq!(variant(&admin, "staging", "wallet", "ada"), "on");
        assert_eq!(variant(&admin, "staging", "wallet", "bob"), "off");

        let misspelt = admin.attempt("environment set dev --copy-flags-from prodution");
        assert_says(&misspelt.stderr, "there is no environment prodution");
        assert!(!admin.run("environment list").contains("dev"));
    });
}

#[test]
fn flags_that_exceed_one_write_arrive_after_their_prerequisites() {
    Story::play(1, |story| {
        let admin = story.operator();
        admin.run("flag create z-gate");
        let text = "x".repeat(30_000);
        for number in 0..150 {
            let flag = v1::Flag {
                name: format!("environments/production/flags/large-{number}"),
                r#type: v1::ValueType::String.into(),
                variants: [("text".to_owned(), text.as_str().into())].into(),
                default_variant: Some("text".into()),
                prerequisites: vec![v1::Prerequisite {
                    flag: "z-gate".into(),
                    variants: vec!["on".into()],
                }],
                ..Default::default()
            };
            let request = v1::SetFlagRequest {
                flag: Some(flag),
                ..Default::default()
            };
            admin.call(request).unwrap();
        }

        let text = admin.run("environment set staging --copy-flags-from production");
        assert_says(&text, "copied 151 flags");
        for number in 0..150 {
            assert!(flag(&admin, "staging", &format!("large-{number}")).disabled);
        }
    });
}

#[test]
fn only_the_named_labels_change_everywhere() {
    with_cart(|_, admin| {
        let staging = admin.working_in("staging");
        staging.run("flag set cart --update --description Trial --tag qa --tag old");
        admin.run("change policy --require-approval");

        let line = "flag set cart --update --owner web --add-tag shop --remove-tag old";
        let (code, said, _) = results(admin, line);
        assert_eq!(
            (code, &*said),
            (0, "dev done, production done, staging done")
        );
        let there = flag(admin, "staging", "cart");
        assert_eq!((&*there.owner, &*there.description), ("web", "Trial"));
        assert_eq!(there.tags, ["qa", "shop"]);
        assert_eq!(flag(admin, "production", "cart").tags, ["shop"]);
        assert_eq!(variant(admin, "production", "cart", "ada"), "on");
        assert_eq!(variant(admin, "staging", "cart", "ada"), "off");

        let (_, said, _) = results(admin, line);
        assert_eq!(
            said,
            "dev unchanged, production unchanged, staging unchanged"
        );
        let serving = admin.attempt("flag set cart --update --all-environments --default on");
        assert_says(&serving.stderr, "changes only labels");
        let misspelt = admin.attempt("flag archive crat --all-environments");
        assert_says(&misspelt.stderr, "has the flag crat");
    });
}

#[test]
fn an_archive_waits_for_approval_only_where_that_is_required_and_is_undone() {
    with_cart(|_, admin| {
        let lead = admin.invite("lead", "--role approve");
        admin.run("change policy --require-approval");
        let expected = "dev done, production requested, staging done";
        assert_eq!(results(admin, "flag archive cart --dry-run").1, expected);
        assert!(archived(admin).is_empty());

        let approve = |json: &Value| {
            let entries = json["environments"].as_array().unwrap().iter();
            let mut ids = entries.map(|entry| entry["change"].as_str().unwrap());
            let id = ids.find(|id| !id.is_empty()).unwrap();
            let name = format!("environments/production/changes/{id}");
            let change = lead.call(v1::GetChangeRequest { name }).unwrap();
            lead.run(&format!("change approve {id} --etag {}", change.etag));
            change.reason
        };

        let line = "flag archive cart --reason 'Left the code' --request-id once";
        let (code, said, json) = results(admin, line);
        assert_eq!((code, &*said), (0, expected));
        assert_eq!(archived(admin), ["dev", "staging"]);
        assert_eq!(
            results(admin, line).2["environments"][0],
            json["environments"][0]
        );
        assert_eq!(approve(&json), "Left the code");
        assert_eq!(archived(admin), ["dev", "production", "staging"]);

        let (_, said, json) = results(admin, "flag revert cart");
        assert_eq!(said, expected);
        approve(&json);
        assert_eq!(variant(admin, "production", "cart", "ada"), "on");
        assert_eq!(variant(admin, "staging", "cart", "ada"), "off");
    });
}

#[test]
fn one_environment_refuses_and_the_others_change() {
    with_cart(|story, admin| {
        admin.working_in("dev").run("trip cart --reason Errors");
        story.wait(MINUTE);
        variant(admin, "staging", "cart", "ada");
        story.wait(MINUTE);

        let output = admin.attempt("flag archive cart --all-environments");
        assert_eq!(output.exit_code, REFUSED);
        assert_says(&output.stdout, "production: archived");
        assert_says(&output.stdout, "dev: refused");
        assert_says(
            &output.stdout,
            "staging: refused. It is in use there. Add --yes",
        );
        assert_says(&output.stderr, "in staging: cart was evaluated 1 time");
        assert_eq!(archived(admin), ["production"]);

        let (code, said, _) = results(admin, "flag archive cart --yes");
        assert_eq!(code, REFUSED);
        assert_eq!(said, "dev refused, production unchanged, staging done");
        let (code, said, _) = results(admin, "flag revert cart");
        assert_eq!(
            (code, &*said),
            (0, "dev unchanged, production done, staging done")
        );
        assert!(archived(admin).is_empty());
    });
}

#[test]
fn rights_and_teams_apply_in_each_environment() {
    with_cart(|_, admin| {
        let viewer = admin.invite("viewer", "--role view");
        let (code, said, _) = results(&viewer, "flag archive cart");
        assert_eq!(code, REFUSED);
        assert_eq!(said, "dev refused, production refused, staging refused");

        let outsider = admin.invite("outsider", "--role edit/teams");
        admin.run("team set shop --member admin");
        admin.run("team set maps --member outsider");
        admin.run("team assign shop --flag cart");
        assert_eq!(results(&outsider, "flag archive cart").0, REFUSED);
        assert!(archived(admin).is_empty());

        let tester = admin.invite("tester", "--role edit --in staging");
        let (code, said, json) = results(&tester, "flag archive cart");
        assert_eq!((code, &*said), (0, "staging done"));
        assert_eq!(json["limitedToEnvironments"], true);
        assert_eq!(archived(admin), ["staging"]);
        let text = tester.run("flag revert cart --all-environments");
        assert_says(&text, "Environments outside your access were not checked");

        let developer = admin.invite("developer", "--role view --role edit@dev");
        let (_, said, _) = results(&developer, "flag archive cart");
        assert_eq!(said, "dev done, production requested, staging requested");
        assert_eq!(archived(admin), ["dev"]);
    });
}

#[test]
fn a_copy_brings_named_users_only_on_request() {
    with_cart(|_, admin| {
        let staging = admin.working_in("staging");
        staging.run("flag on cart");
        staging.run("flag force cart --unit ada --variant off");
        admin.run("flag force cart --unit bob --variant off");

        let line = "environment promote --from staging --to production --flag cart";
        admin.run(line);
        assert_eq!(variant(admin, "production", "cart", "ada"), "on");
        admin.run(&format!("{line} --with-overrides"));
        for (user, served) in [("ada", "off"), ("bob", "off"), ("eve", "on")] {
            assert_eq!(variant(admin, "production", "cart", user), served);
        }
    });
}

const PROMOTE: &str = "environment promote --from staging --to production --flag cart";

#[test]
fn a_copy_of_a_stopped_flag_is_refused() {
    with_cart(|_, admin| {
        let staging = admin.working_in("staging");
        admin.run("flag off cart");
        staging.run("flag on cart");
        staging.run("trip cart --reason broken");

        let warning = "The kill switch of cart is on in staging";
        let request = format!("change submit --reason test --dry-run -- {PROMOTE}");
        assert_says(&admin.run(&request), warning);
        assert_says(&admin.attempt(PROMOTE).stderr, warning);
        assert_eq!(variant(admin, "production", "cart", "ada"), "off");
    });
}

#[test]
fn a_copy_leaves_an_experiments_audience_behind() {
    with_cart(|_, admin| {
        let staging = admin.working_in("staging");
        staging.run("flag on cart");
        staging.run("metric set buy --kind proportion --direction higher");
        staging.run(r#"experiment run cart --metric buy --for 'country = "DE"'"#);
        assert_eq!(flag(admin, "staging", "cart").rules.len(), 1);

        admin.run(PROMOTE);
        assert_eq!(flag(admin, "production", "cart").rules, []);
    });
}

#[test]
fn a_copied_share_keeps_the_targets_users_under_another_rule_id() {
    with_cart(|_, admin| {
        let split = r#"always -> split on=25%,off=75% hashed unleash "cart""#;
        admin.run(&format!("flag set cart --update --rule '{split}'"));
        let has_flag = |user: &String| variant(admin, "production", "cart", user) == "on";
        let users = (0..60).map(|number| format!("user-{number}"));
        let first: Vec<String> = users.filter(has_flag).collect();
        assert!(first.len() > 5);

        let staging = admin.working_in("staging");
        staging.run(r#"flag on cart --for 'plan = "pro"'"#);
        staging.run("flag on cart --share 30%");
        admin.run(PROMOTE);
        assert!(first.iter().all(has_flag));
        assert_says(&admin.run(PROMOTE), "no differences");
    });
}

const FLAGD: &str = r#"{"flags": {"banner": {
    "state": "ENABLED", "variants": {"on": true, "off": false}, "defaultVariant": "off",
    "targeting": {"if": [{"in": [{"var": "country"}, ["DE"]]}, "on", null]}
}}}"#;

#[test]
fn a_copy_of_an_imported_flag_replaces_what_it_says() {
    with_cart(|story, admin| {
        let import = format!("flag import {}", story.file("flagd.json", FLAGD));
        admin.run(&import);
        admin.working_in("staging").run(&import);
        admin.run("flag set banner --update --client --owner shop");

        admin.run(
            "environment promote --from staging --to production --flag banner --keep-labels=false",
        );
        let copy = flag(admin, "production", "banner");
        assert_eq!((copy.for_clients, copy.owner.as_str()), (false, ""));
    });
}

#[test]
fn a_file_edits_an_imported_flag_as_it_does_any_other() {
    Story::play(1, |story| {
        let operator = story.operator();
        operator.run(&format!("flag import {}", story.file("flagd.json", FLAGD)));
        let exported = operator.run("export");
        let apply = |text: &str| format!("apply {}", story.file("flags.yaml", text));

        let typo = operator.attempt(&apply(&exported.replace("- in:", "- inn:")));
        assert_ne!(typo.exit_code, 0, "{}", typo.stdout);
        assert_eq!(variant(&operator, "production", "banner", "ada"), "off");

        let public = exported.replace("imported: true", "imported: true\n    forClients: true");
        for (text, for_clients) in [(&public, true), (&exported, false)] {
            operator.run(&apply(text));
            assert_eq!(
                flag(&operator, "production", "banner").for_clients,
                for_clients
            );
            assert_says(&operator.run(&apply(text)), "nothing to apply");
        }
    });
}

#[test]
fn a_guardrail_follows_the_direction_of_its_metric() {
    Story::play(1, |story| {
        let operator = story.operator();
        operator.run("flag create cart");
        operator.run("metric set refund --kind proportion --direction higher");
        operator.run("guardrail set cart --metric refund");
        let is_higher_better =
            || operator.json("guardrail get cart")["rules"][0]["higherIsBetter"].as_bool();

        let corrected = operator
            .run("export")
            .replace("HIGHER_IS_BETTER", "LOWER_IS_BETTER");
        let apply = format!("apply {}", story.file("flags.yaml", corrected));
        operator.run(&apply);
        assert_eq!(is_higher_better(), Some(false));
        assert_says(&operator.run(&apply), "nothing to apply");

        operator.run("metric set refund --update --direction higher");
        assert_eq!(is_higher_better(), Some(true));
    });
}

#[test]
fn a_copy_names_the_shared_rule_that_differs() {
    with_cart(|story, admin| {
        let set_age = |environment: &str, age: u32| {
            let logic = format!(r#"{{">=": [{{"var": "age"}}, {age}]}}"#);
            let rule = story.file("adult.json", logic);
            admin.run(&format!(
                "environment set {environment} --evaluator adult={rule}"
            ));
        };
        set_age("production", 21);
        set_age("staging", 18);
        admin.working_in("staging").run(
            r#"flag set cart --yes --type boolean --variant on=true --variant off=false --default off --targeting '{"if": [{"$ref": "adult"}, "on", "off"]}'"#,
        );

        let warning = "The shared rule adult is different in production";
        assert_says(&admin.attempt(PROMOTE).stderr, warning);
        set_age("production", 18);
        assert!(!admin.attempt(PROMOTE).stderr.contains(warning));
    });
}

#[test]
fn a_copy_that_would_leave_its_rollout_behind_is_refused() {
    with_cart(|_, admin| {
        let staging = admin.working_in("staging");
        // A copy that only lowers the share needs no confirmation.
        admin.run("flag set cart --update --default off");
        staging.run("rollout start cart --stages 25,100 --by-time");

        let warning = "The rollout of cart is under way in staging";
        let request = format!("change submit --reason test --dry-run -- {PROMOTE}");
        assert_says(&admin.run(&request), warning);
        assert_says(&admin.attempt(PROMOTE).stderr, warning);
        assert_eq!(flag(admin, "production", "cart").rules, []);
    });
}

#[test]
fn a_copy_names_the_prerequisite_that_differs() {
    with_cart(|_, admin| {
        let staging = admin.working_in("staging");
        admin.run("flag create wallet");
        staging.run("flag on wallet");
        staging.run("flag set cart --update --prerequisite wallet=on");

        let warning = "The prerequisite wallet is different in production";
        let request = format!("change submit --reason test --dry-run -- {PROMOTE}");
        assert_says(&admin.run(&request), warning);
        assert_says(&admin.attempt(PROMOTE).stderr, warning);

        let together = admin.attempt(&format!("{PROMOTE} --flag wallet"));
        assert_eq!(together.exit_code, 0, "{}", together.stderr);
        assert!(!together.stderr.contains(warning));
        assert!(!admin.attempt(PROMOTE).stderr.contains(warning));
    });
}
