//! Undoing a switch, a share or a rollout gives the same users the same variants as before.

use featureops_proto::v1;
use featureops_simulation::story::{HOUR, Person, Story};
use prost_types::Struct;

use super::assert_says;

mod draws;
mod off_variant;
mod returning;
mod shares;

const SPAIN: &str = r#"'country = "ES"'"#;
const TEAM: &str = r#"'plan = "team"'"#;

#[derive(PartialEq)]
struct Served {
    country: &'static str,
    plan: &'static str,
    variant: String,
}

impl std::fmt::Debug for Served {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(&self.variant)
    }
}

/// What 120 users get. Every evaluation must succeed.
fn crowd(caller: &Person<'_>) -> Vec<Served> {
    let served = |user: usize| {
        let country = ["ES", "IT"][user % 2];
        let plan = ["team", "free", "free"][user % 3];
        let fields = [
            ("targetingKey".into(), format!("user-{user}").into()),
            ("account".into(), format!("account-{}", user / 2).into()),
            ("country".into(), country.into()),
            ("plan".into(), plan.into()),
        ];
        let request = v1::EvaluateRequest {
            environment: "production".into(),
            flag: "f".into(),
            context: Some(Struct {
                fields: fields.into(),
            }),
            ..Default::default()
        };
        let variant = caller.call(request).unwrap().variant().to_owned();
        assert_ne!(variant, "", "user-{user} got no variant");
        Served {
            country,
            plan,
            variant,
        }
    };
    (0..120).map(served).collect()
}

fn count_on(crowd: &[Served], is_counted: impl Fn(&Served) -> bool) -> usize {
    let has_flag = |served: &&Served| served.variant == "on" && is_counted(served);
    crowd.iter().filter(has_flag).count()
}

fn with_flag(steps: impl FnOnce(&Story, &Person<'_>) + Send) {
    Story::play(1, |story| {
        let operator = story.operator();
        operator.run("flag create f");
        steps(story, &operator);
    });
}

#[test]
fn a_share_serves_the_same_users_after_any_detour() {
    for audience in [String::new(), format!("--for {SPAIN}")] {
        with_flag(|_, operator| {
            operator.run(&format!("flag on f {audience} --share 8% --by account"));
            let share = |percent: u32| {
                operator.run(&format!("flag on f {audience} --share {percent}%"));
                crowd(operator)
            };
            let at_30 = share(30);
            for detour in [60, 2, 0, 100] {
                share(detour);
                assert_eq!(share(30), at_30, "{audience} after {detour}%");
            }

            operator.run(&format!("flag off f {audience}"));
            operator.run(&format!("flag on f {audience} --restore"));
            assert_eq!(crowd(operator), at_30);
            operator.run(&format!("flag off f {audience}"));
            assert_eq!(share(30), at_30);
        });
    }
}

#[test]
fn another_products_buckets_outlast_a_full_release() {
    with_flag(|_, operator| {
        operator.run(
            r#"flag set f --update --rule 'always -> split off=70%,on=30% hashed unleash "f"'"#,
        );
        let imported = crowd(operator);
        for detour in [55, 0, 100] {
            operator.run(&format!("flag on f --share {detour}%"));
            operator.run("flag on f --share 30%");
            assert_eq!(crowd(operator), imported, "after {detour}%");
        }
    });
}

#[test]
fn a_rollout_takes_an_exclusions_place_and_gives_it_back() {
    with_flag(|_, operator| {
        operator.run(&format!("flag on f --for {TEAM}"));
        operator.run(&format!("flag off f --for {SPAIN}"));
        let excluded = crowd(operator);
        let rules = operator.json("flag get f")["rules"].clone();

        operator.run(&format!("rollout start f --for {SPAIN} --by-time"));
        let during = crowd(operator);
        assert!(count_on(&during, |user| user.country == "ES") <= 3);
        assert_eq!(count_on(&during, |user| user.country == "IT"), 20);

        operator.run("rollout advance f");
        operator.run("rollout cancel f");
        assert_eq!(crowd(operator), excluded);
        assert_eq!(operator.json("flag get f")["rules"], rules);

        operator.run(&format!("flag on f --for {SPAIN} --share 1%"));
        assert!(count_on(&crowd(operator), |user| user.country == "ES") <= 3);
    });
}

#[test]
fn a_share_that_cannot_take_an_exclusions_place_is_refused() {
    with_flag(|_, operator| {
        operator.run(
            r#"flag set f --update --rule 'country = "ES" -> off' --rule 'plan = "team" -> on' --rule 'age < 18 -> off'"#,
        );
        let refused = operator.attempt(&format!("flag on f --for {SPAIN} --share 1%"));
        assert_says(
            &refused.stderr,
            "cannot give exactly these users that share",
        );
    });
}

#[test]
fn a_flag_whose_safe_variant_is_on_keeps_its_rules_while_it_is_off() {
    with_flag(|story, operator| {
        operator.run("flag set f --update --default on --safe on");
        operator.run(&format!("flag off f --for {SPAIN}"));
        operator.run("flag force f --unit user-0 --variant on");
        let before = crowd(operator);
        let definition = operator.json("flag get f");

        operator.run("flag off f");
        assert_eq!(count_on(&crowd(operator), |_| true), 0);
        for field in ["rules", "forced", "safeVariant", "defaultVariant"] {
            assert_eq!(operator.json("flag get f")[field], definition[field]);
        }

        operator.run("trip f --reason test");
        assert_eq!(count_on(&crowd(operator), |_| true), 120);
        operator.run("resume f --reason test");
        operator.run("flag on f --restore");
        assert_eq!(crowd(operator), before);

        operator.run("flag off f --until +1h");
        assert_eq!(count_on(&crowd(operator), |_| true), 0);
        story.skip(2 * HOUR);
        assert_eq!(crowd(operator), before);
    });
}

#[test]
fn cancelling_turns_the_flag_off_again_and_keeps_a_colleagues_exclusion() {
    with_flag(|_, operator| {
        operator.run(&format!("flag on f --for {TEAM}"));
        operator.run("flag force f --unit user-1 --variant on");
        operator.run("flag off f");
        operator.run("rollout start f --by-time --yes");
        operator.run(&format!("flag off f --for {SPAIN}"));
        operator.run("rollout cancel f");
        assert_eq!(count_on(&crowd(operator), |_| true), 0);

        operator.run("flag on f --restore");
        let restored = crowd(operator);
        assert_eq!(count_on(&restored, |user| user.country == "ES"), 0);
        assert_eq!(count_on(&restored, |user| user.plan == "team"), 20);
    });
}

#[test]
fn cancelling_leaves_out_a_rule_whose_segment_is_gone() {
    with_flag(|_, operator| {
        operator.run(&format!("segment set teams --clause {TEAM}"));
        operator.run("flag on f --for 'in-segment(teams)'");
        operator.run(&format!("flag on f --for {SPAIN}"));
        operator.run("flag off f");
        operator.run("rollout start f --by-time --yes");
        operator.run("segment delete teams");
        operator.run("rollout cancel f");
        operator.run("flag on f --restore");
        assert_eq!(count_on(&crowd(operator), |_| true), 60);
    });
}

#[test]
fn a_ship_leaves_a_ramp_its_other_variant() {
    with_flag(|_, operator| {
        operator.run(
            r#"flag set f --update --rule 'country = "ES" -> ramp on from 0% at "2090-03-01T08:00:00Z" to 100% at "2090-03-08T08:00:00Z"'"#,
        );
        operator.run("experiment run f --metric order");
        operator.run("experiment stop f-test --ship on");
        let shipped = crowd(operator);
        assert_eq!(count_on(&shipped, |user| user.country == "ES"), 0);
        assert_eq!(count_on(&shipped, |user| user.country == "IT"), 60);
    });
}

#[test]
fn an_experiment_that_ships_nothing_takes_its_audience_along() {
    for stop in ["", "--ship off"] {
        with_flag(|_, operator| {
            operator.run(&format!("experiment run f --metric order --for {SPAIN}"));
            operator.run(&format!("experiment stop f-test {stop}"));
            assert_eq!(count_on(&crowd(operator), |_| true), 0);
            operator.run("flag on f");
            assert_eq!(count_on(&crowd(operator), |_| true), 120);
        });
    }
}

#[test]
fn a_flag_with_json_logic_gets_no_audience_rule() {
    with_flag(|_, operator| {
        operator.run(
            r#"flag set f --update --targeting '{"if":[{"==":[{"var":"plan"},"team"]},"on"]}'"#,
        );
        let before = crowd(operator);
        let refused = operator.attempt(&format!("experiment run f --metric order --for {SPAIN}"));
        assert_says(&refused.stderr, "JsonLogic");
        assert_eq!(crowd(operator), before);
    });
}

#[test]
fn a_label_or_an_override_does_not_bring_an_archived_flag_back() {
    with_flag(|_, operator| {
        operator.run(&format!("flag on f --for {TEAM}"));
        let before = crowd(operator);
        operator.run("flag archive f --yes");
        for line in [
            "flag set f --update --description Old",
            "flag force f --unit qa --variant on",
        ] {
            assert_says(&operator.attempt(line).stderr, "is archived");
        }
        assert_eq!(operator.json("flag get f")["archived"], true);

        operator.run("flag revert f --to 3");
        assert_eq!(crowd(operator), before);
    });
}

#[test]
fn overlapping_shares_keep_their_order_through_a_detour() {
    for (of_team, of_spain) in [(10, 70), (70, 10)] {
        with_flag(|_, operator| {
            operator.run(&format!("flag on f --for {TEAM} --share {of_team}%"));
            let share = format!("flag on f --for {SPAIN} --share {of_spain}%");
            operator.run(&share);
            let before = crowd(operator);
            for detour in ["on", "off"] {
                operator.run(&format!("flag {detour} f --for {SPAIN}"));
                operator.run(&share);
                assert_eq!(crowd(operator), before, "after {detour}");
            }
        });
    }
}

#[test]
fn a_share_of_accounts_stays_one_for_an_audience_and_a_rollout() {
    with_flag(|_, operator| {
        operator.run("flag on f --share 40% --by account");
        let before = crowd(operator);
        operator.run(&format!("flag on f --for {SPAIN}"));
        operator.run(&format!("flag on f --for {SPAIN} --share 40%"));
        assert_eq!(crowd(operator), before);

        operator.run("flag on f");
        operator.run("flag off f");
        operator.run("rollout start f --by-time --stages 40,100");
        assert_eq!(crowd(operator), before);
    });
}

#[test]
fn a_share_that_is_asked_for_in_words_stays_one_of_accounts() {
    with_flag(|_, operator| {
        operator.run(&format!("flag on f --for {SPAIN} --share 30% --by account"));
        let before = crowd(operator);
        operator.run(&format!("flag on f --for {SPAIN}"));
        operator.run("ask --yes 'turn on f for 30% of users in Spain'");
        assert_eq!(crowd(operator), before);
    });
}

#[test]
fn a_file_keeps_an_exclusion_that_makes_no_difference_yet() {
    with_flag(|story, operator| {
        operator.run(&format!("flag on f --for {TEAM}"));
        let mut file = operator.json("export --drift keep");
        story.wait(std::time::Duration::from_secs(2));
        operator.run(&format!(
            "apply {}",
            story.file("flags.json", file.to_string())
        ));

        operator.run(r#"flag off f --for 'country = "FR"'"#);
        let rules = file["flags"]["f"]["rules"].as_array_mut().unwrap();
        rules.push(r#"large: plan = "team" and seats > 9 -> on"#.into());
        operator.run(&format!(
            "apply {}",
            story.file("flags.json", file.to_string())
        ));

        let flag = operator.run("flag get f");
        assert_says(&flag, "seats > 9");
        assert_says(&flag, r#"country = "FR" -> off"#);
    });
}

#[test]
fn a_scheduled_override_that_is_set_already_leaves_later_ones() {
    with_flag(|story, operator| {
        operator.run("flag force f --unit user-7 --variant on");
        operator.run(
            "change submit --reason Again --at +1h -- flag force f --unit user-7 --variant on",
        );
        operator.run("flag force f --unit user-8 --variant on");
        let before = crowd(operator);
        story.skip(2 * HOUR);
        assert_eq!(crowd(operator), before);
    });
}

#[test]
fn turning_off_a_flag_that_a_file_has_disabled_takes_its_safe_variant_away() {
    with_flag(|story, operator| {
        operator.run("flag set f --update --default on --safe on");
        let mut file = operator.json("export");
        file["flags"]["f"]["disabled"] = true.into();
        file["flags"]["f"]["disabledServesSafe"] = true.into();
        operator.run(&format!(
            "apply {}",
            story.file("flags.json", file.to_string())
        ));
        assert!(crowd(operator).iter().all(|served| served.variant == "on"));

        operator.run("flag off f");
        assert!(crowd(operator).iter().all(|served| served.variant == "off"));
    });
}

#[test]
fn an_audience_keeps_its_rule_through_a_share_of_everyone() {
    with_flag(|_, operator| {
        operator.run(&format!("flag on f --for {TEAM}"));
        operator.run("flag on f --share 20%");
        let before = crowd(operator);
        operator.run("flag on f");
        assert_eq!(operator.attempt("flag on f --share 20%").stderr, "");
        assert_eq!(crowd(operator), before);
    });
}

#[test]
fn lowering_a_full_release_names_the_shares_that_it_replaced() {
    with_flag(|_, operator| {
        operator.run(&format!("flag on f --for {TEAM} --share 60%"));
        operator.run("flag on f --share 20%");
        let before = crowd(operator);
        operator.run("flag on f");
        let lowered = operator.attempt("flag on f --share 20%");
        assert_says(&(lowered.stdout + &lowered.stderr), "flag revert f --to 3");
        operator.run("flag revert f --to 3");
        assert_eq!(crowd(operator), before);
    });
}

#[test]
fn with_three_variants_the_rest_keep_theirs_and_an_exclusion_holds() {
    Story::play(1, |story| {
        let operator = story.operator();
        operator.run("flag create f --variant old --variant newer --variant on");
        operator.run("flag on f --variant newer");
        operator.run("flag on f --variant on --share 30%");
        let before = crowd(&operator);
        operator.run("flag on f --variant on");
        operator.run("flag on f --variant on --share 30%");
        assert_eq!(crowd(&operator), before);

        operator.run(&format!("flag off f --for {SPAIN}"));
        operator.run(&format!("flag on f --variant on --for {TEAM}"));
        assert_eq!(count_on(&crowd(&operator), |user| user.country == "ES"), 0);
    });
}

#[test]
fn an_experiments_audience_releases_no_holdout() {
    with_flag(|_, operator| {
        operator.run("holdout set year --share 20% --everywhere true");
        operator.run("experiment run f --metric order");
        operator.run("experiment stop f-test --ship on");
        let in_italy = || count_on(&crowd(operator), |user| user.country == "IT");
        let before = in_italy();
        assert!(before < 60);
        operator.run(&format!("experiment run f --metric order --for {SPAIN}"));
        assert_eq!(in_italy(), before);
    });
}

#[test]
fn a_revert_keeps_the_audience_of_a_running_experiment() {
    with_flag(|_, operator| {
        operator.run("flag on f");
        operator.run(&format!("experiment run f --metric order --for {SPAIN}"));
        operator.run("flag revert f --to 1");
        assert_eq!(count_on(&crowd(operator), |user| user.country == "IT"), 0);
    });
}

#[test]
fn another_safe_variant_leaves_a_flag_off() {
    with_flag(|story, operator| {
        operator.run("flag on f --share 30%");
        let before = crowd(operator);
        operator.run("flag off f");
        let served = || count_on(&crowd(operator), |_| true);

        operator.run("flag set f --update --safe on");
        assert_eq!(served(), 0);
        operator.run("flag set f --update --safe off");
        assert_eq!(served(), 0);

        operator.run("schedule create f --at +5s --safe on");
        story.wait_until(HOUR, || operator.json("flag get f")["safeVariant"] == "on");
        assert_eq!(served(), 0);

        operator.run("flag on f --restore");
        assert_eq!(crowd(operator), before);
    });
}

#[test]
fn a_new_default_reaches_the_users_outside_an_experiments_audience() {
    with_flag(|_, operator| {
        operator.run(&format!("experiment run f --metric order --for {SPAIN}"));
        let in_spain = || count_on(&crowd(operator), |user| user.country == "ES");
        let enrolled = in_spain();

        operator.run("flag set f --update --default on");
        assert_eq!(count_on(&crowd(operator), |user| user.country == "IT"), 60);
        assert_eq!(in_spain(), enrolled);

        operator.run(
            "flag set f --type boolean --variant on=true --variant off=false --default off --safe off",
        );
        assert_eq!(count_on(&crowd(operator), |user| user.country == "IT"), 0);

        operator.run("experiment stop f-test");
        assert!(operator.json("flag get f")["rules"].is_null());
    });
}

#[test]
fn a_revert_brings_back_no_audience_of_an_ended_experiment() {
    with_flag(|_, operator| {
        operator.run(&format!("experiment run f --metric order --for {SPAIN}"));
        operator.run("flag set f --update --owner web");
        let during = operator.json("flag get f")["flagVersion"].clone();
        operator.run("experiment stop f-test");
        operator.run("flag set f --update --owner mobile");

        operator.run(&format!("flag revert f --to {}", during.as_str().unwrap()));
        assert_eq!(operator.json("flag get f")["owner"], "web");
        operator.run("flag set f --update --default on");
        assert_eq!(count_on(&crowd(operator), |_| true), 120);
    });
}

fn with_ship_to_spain(steps: impl FnOnce(&Story, &Person<'_>) + Send) {
    with_flag(|story, operator| {
        operator.run(&format!("experiment run f --metric order --for {SPAIN}"));
        operator.run("experiment stop f-test --ship on");
        steps(story, operator);
    });
}

/// How many of the 60 users each in Spain and Italy have the flag.
fn by_country(operator: &Person<'_>) -> [usize; 2] {
    let served = crowd(operator);
    ["ES", "IT"].map(|country| count_on(&served, |user| user.country == country))
}

#[test]
fn a_release_after_a_ship_to_an_audience_reaches_the_others() {
    for (release, in_italy) in [
        (r#"flag on f --for 'country = "IT"' --share 30%"#, 5..=31),
        (r#"flag on f --for 'country = "IT"'"#, 60..=60),
        ("flag on f --share 30%", 5..=31),
        ("flag on f", 60..=60),
        (
            r#"rollout start f --for 'country = "IT"' --by-time --stages 30,100"#,
            5..=31,
        ),
        ("rollout start f --by-time --stages 30,100", 5..=31),
    ] {
        with_ship_to_spain(|_, operator| {
            operator.run(release);
            let [spain, italy] = by_country(operator);
            assert_eq!(spain, 60, "{release}");
            assert!(in_italy.contains(&italy), "{release}: {italy}");
        });
    }
}

#[test]
fn a_cancelled_rollout_after_a_ship_to_an_audience_returns_to_that_audience() {
    const ITALY: &str = r#"--for 'country = "IT"'"#;
    for (preparation, audience) in [
        ("flag get f", ""),
        ("flag get f", ITALY),
        ("flag set f --update --prerequisite gate=on", ""),
        ("flag off f", ""),
    ] {
        with_ship_to_spain(|_, operator| {
            operator.run("flag create gate");
            operator.run("flag on gate");
            operator.run(preparation);
            let targeting = || {
                let flag = operator.json("flag get f");
                ["rules", "defaultVariant", "disabled"].map(|field| flag[field].clone())
            };
            let shipped = targeting();

            operator.run(&format!(
                "--yes rollout start f {audience} --by-time --stages 30,100"
            ));
            operator.run("rollout cancel f");
            assert_eq!(targeting(), shipped, "{preparation} {audience}");
        });
    }
}

#[test]
fn a_cancelled_rollout_after_a_ship_to_an_audience_keeps_an_edit_and_reaches_no_others() {
    with_ship_to_spain(|_, operator| {
        operator.run("flag create gate");
        operator.run("flag on gate");
        operator.run("flag set f --update --prerequisite gate=on");
        operator.run("rollout start f --by-time --stages 30,100");
        operator.run(&format!("flag off f --for {TEAM}"));

        operator.run("rollout cancel f");
        assert_eq!(by_country(operator), [40, 0]);
    });
}

#[test]
fn a_release_does_not_exclude_an_audience_whose_winner_was_taken_back() {
    with_ship_to_spain(|_, operator| {
        operator.run("flag set f --update --default off");
        operator.run("flag on f");
        assert_eq!(by_country(operator), [60, 60]);
    });
}

#[test]
fn a_timed_release_after_a_ship_to_an_audience_returns_to_that_audience() {
    with_ship_to_spain(|story, operator| {
        for release in [r#"--for 'country = "IT"'"#, "--share 100%"] {
            operator.run(&format!("flag on f {release} --until +1h"));
            assert_eq!(by_country(operator), [60, 60], "{release}");
            story.skip(2 * HOUR);
            assert_eq!(by_country(operator), [60, 0], "{release}");
        }
    });
}

#[test]
fn a_release_after_a_ship_to_an_audience_keeps_a_persons_exclusion() {
    with_ship_to_spain(|_, operator| {
        operator.run(&format!("flag off f --for {TEAM}"));
        for release in [r#"flag on f --for 'country = "IT"'"#, "flag on f"] {
            operator.run(release);
            assert_eq!(by_country(operator), [40, 40], "{release}");
        }
    });
}

#[test]
fn a_file_with_another_safe_variant_leaves_a_flag_off() {
    with_flag(|story, operator| {
        operator.run("flag on f --share 30%");
        operator.run("flag off f");
        let exported = operator.run("export");
        let edited = exported.replace(r#"safeVariant: "off""#, r#"safeVariant: "on""#);
        let apply = format!("apply {}", story.file("flags.yaml", edited));

        operator.run(&apply);
        assert_eq!(operator.json("flag get f")["safeVariant"], "on");
        assert_eq!(count_on(&crowd(operator), |_| true), 0);

        assert_says(&operator.run(&apply), "nothing to apply");
        assert_eq!(count_on(&crowd(operator), |_| true), 0);
    });
}

#[test]
fn a_whole_definition_gives_its_default_to_the_users_outside_an_audience() {
    with_flag(|story, operator| {
        operator.run(&format!("experiment run f --metric order --for {SPAIN}"));
        let mut flag = operator.json("flag get f");
        flag["defaultVariant"] = "on".into();
        let file = story.file("f.json", flag.to_string());

        operator.run(&format!("flag set f --file {file}"));
        assert_eq!(count_on(&crowd(operator), |user| user.country == "IT"), 60);
        operator.run("experiment stop f-test");
        assert!(operator.json("flag get f")["rules"].is_null());
    });
}

#[test]
fn a_repeated_import_warns_of_no_loss_of_the_overrides_that_it_keeps() {
    with_flag(|story, operator| {
        let import = |default: &str| {
            let flag = format!(
                r#"{{"state":"ENABLED","variants":{{"on":true,"off":false}},"defaultVariant":"{default}"}}"#
            );
            let file = story.file("flags.json", format!(r#"{{"flags":{{"tips":{flag}}}}}"#));
            let output = operator.attempt(&format!("flag import {file}"));
            assert_eq!(output.exit_code, 0, "{}", output.stderr);
            format!("{}{}", output.stdout, output.stderr)
        };
        import("off");
        operator.run("flag force tips --unit anna --variant off");

        let said = import("on");
        assert!(!said.contains("replaced"), "{said}");
        assert_eq!(operator.json("flag get tips")["forced"]["anna"], "off");
    });
}

#[test]
fn an_export_during_an_experiment_brings_back_no_audience() {
    with_flag(|story, operator| {
        operator.run(&format!("experiment run f --metric order --for {SPAIN}"));
        let file = story.file("flags.yaml", operator.run("export"));
        let plan = operator.attempt(&format!("plan {file}"));
        let said = format!("{}{}", plan.stdout, plan.stderr);
        assert!(!said.contains("cannot change"), "{said}");

        operator.run("experiment stop f-test");
        operator.run(&format!("apply {file}"));
        assert!(operator.json("flag get f")["rules"].is_null());
    });
}
