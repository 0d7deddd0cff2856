//! A team brings its past results in a sheet, and every answer then knows them.

use featureops_simulation::story::{Person, Story};

use super::sentences::assert_says;

/// A sheet whose metric and lesson have these headings. Pausing raised churn by 30%, and the pop-up cost 12% of orders.
fn import(story: &Story, metric_heading: &str, lesson_heading: &str) -> String {
    let operator = story.operator();
    operator.run("metric set order --kind proportion");
    operator.run("metric set churn --kind proportion --direction lower");

    let sheet = format!(
        "Test,Hypothesis,{metric_heading},Squad,Control users,Control conversions,Variant users,Variant conversions,{lesson_heading}\n\
         Size guide,Explain sizes on the product page,order,Web,50000,2500,50000,2900,Matters most for shoes\n\
         Saved address,Prefill the address,order,Pay,50000,2500,50000,2800,\n\
         Stock level,Show how many are left,order,Web,50000,2500,50000,2750,\n\
         Exit popup,Ask leaving visitors to stay,order,Web,50000,2500,50000,2200,\n\
         Pause plan,Offer to pause the subscription,Churn,Pay,30000,1500,30000,1950,People never came back\n"
    );
    let output = operator.attempt(&format!("memory import {}", story.file("past.csv", sheet)));
    assert!(output.stdout.contains("Imported 5"), "{}", output.stderr);

    output.stderr
}

fn answer(person: &Person<'_>, question: &str) -> String {
    person.run(&format!("ask '{question}' --plan-only"))
}

#[test]
fn usual_headings_are_read_and_every_other_column_is_named() {
    for (metric, lesson) in [
        ("Primary Metric", "Learnings"),
        ("KPI", "Lessons learned"),
        ("Goal", "Takeaways"),
    ] {
        Story::play(1, |story| {
            let operator = story.operator();
            let notes = import(story, metric, lesson);
            assert!(
                notes.contains("were not used: Squad;") && !notes.contains("warning"),
                "{notes}"
            );

            let repeat = operator.json("memory similar 'Offer to pause the subscription'");
            assert!(
                repeat["forecast"]["probabilityBetter"].as_f64().unwrap() < 0.1,
                "{repeat}"
            );
            assert!(
                !operator
                    .run("design goal 'reduce churn'")
                    .contains("Pause plan")
            );
            assert_says(
                &operator,
                "memory search shoes",
                "Learned: Matters most for shoes",
            );
        });
    }

    Story::play(1, |story| {
        let notes = import(story, "Measured", "Remarks");
        assert!(
            notes.contains("no metric is named for 5 results"),
            "{notes}"
        );
        assert!(notes.contains("Measured, Squad, Remarks"), "{notes}");
    });
}

#[test]
fn percentages_bounds_and_confidences_are_read_as_a_person_means_them() {
    Story::play(1, |story| {
        let operator = story.operator();
        let import = |sheet: &str| {
            let file = story.file("old.csv", sheet);
            let notes = operator
                .attempt(&format!("memory import {file} --yes"))
                .stderr;
            let found = operator.json("memory search badges");
            (found["matches"][0]["entry"]["effects"][0].clone(), notes)
        };

        // A two-sided p-value of 0.01 lies 2.576 standard errors from zero.
        for sheet in [
            "Test,Uplift (%),p-value\nBadges,4.5,<0.01\n",
            "Test,Lift %,Confidence\nBadges,4.5%,99%\n",
            "Test,Lift,Confidence\nBadges,0.045,>99%\n",
            "Test,Lift (%),SE\nBadges,4.5,1.747\n",
            "Test,Lift (%),SE\nBadges,4.5,0.01747\n",
            "Test,Lift (%),CI lower,CI upper\nBadges,4.5,1.076,7.924\n",
        ] {
            let (effect, notes) = import(sheet);
            let figure = |name: &str| effect[name].as_f64().expect(&notes);
            assert!((figure("lift") - 0.045).abs() < 1e-9, "{sheet}");
            assert!(
                (figure("standardError") - 0.045 / 2.576).abs() < 1e-5,
                "{sheet}"
            );
        }

        let (_, notes) = import("Test,Lift,p\nBadges,4.5,0.01\nFont,0.2,0.8\nLogo,0.3,0.7\n");
        assert!(notes.contains("up to +450%"), "{notes}");
    });
}

#[test]
fn a_question_selects_tests_by_outcome_and_month_under_metrics_defined_later() {
    Story::play(1, |story| {
        let operator = story.operator();
        let sheet = "Test,Metric,Lift,SE,Date\n\
                     Short form,Signup,9%,2%,2021-05-20\n\
                     Video,Signup,-9%,2%,2021-06-01\n\
                     Green,Signup,1%,2%,2021-07-09\n\
                     Big hero,Exit rate,9%,2%,2021-08-09\n\
                     Fast page,Exit rate,-9%,2%,2021-09-09\n";
        operator.run(&format!("memory import {}", story.file("old.csv", sheet)));
        operator.run("metric set signup --kind proportion");
        operator.run("metric set exit-rate --kind proportion --direction lower");

        let design = operator.run("design goal 'more signup on tablets' --baseline 10% --create 1");
        assert!(
            crate::stories::unwrapped(&design).contains("All users take part"),
            "{design}"
        );

        for (question, expected) in [
            ("Which tests won?", &["Short form", "Fast page"][..]),
            ("Which signup tests lost?", &["Video"]),
            ("Which tests had no effect?", &["Green"]),
            ("Which tests were inconclusive?", &["Green"]),
            (
                "Which experiments did not win?",
                &["Video", "Green", "Big hero"],
            ),
            ("Which tests increased exit-rate?", &["Big hero"]),
            ("Which tests reduced exit-rate?", &["Fast page"]),
            ("Which tests ran in May 2021?", &["Short form"]),
        ] {
            let text = answer(&operator, question);
            let mut listed = vec!["Short form", "Video", "Green", "Big hero", "Fast page"];
            listed.retain(|name| text.contains(name));
            assert_eq!(listed, expected, "{question}: {text}");
        }
    });
}

#[test]
fn a_title_finds_its_own_test_first() {
    Story::play(1, |story| {
        import(story, "Metric", "Learned");

        for title in ["Exit popup", "exit popup"] {
            let found = story.operator().json(&format!("memory similar '{title}'"));
            assert_eq!(found["matches"][0]["entry"]["id"], "Exit popup");
            assert_eq!(found["forecast"]["evidence"][0], "Exit popup");
            assert!(
                found["forecast"]["probabilityBetter"].as_f64().unwrap() < 0.2,
                "{found}"
            );
        }
    });
}

#[test]
fn ask_and_designs_know_imported_results() {
    Story::play(1, |story| {
        let operator = story.operator();
        import(story, "Metric", "Learned");

        let lost = answer(&operator, "Which tests lost?");
        for part in [
            "2 experiments",
            "Pause plan: churn +30",
            "People never came back",
            "Exit popup: order -12",
        ] {
            assert!(lost.contains(part), "{lost}");
        }

        let won = answer(&operator, "List our winning tests");
        assert!(
            won.contains("3 experiments") && !won.contains("Exit popup"),
            "{won}"
        );
        assert!(answer(&operator, "What was our best test?").contains("Size guide"));

        let next = answer(&operator, "What should we test next?");
        assert!(
            next.contains("Primary metric: order") && !next.contains("Create the metric"),
            "{next}"
        );
        assert_says(
            &operator,
            "design goal 'more orders'",
            "the team learned: Matters most for shoes",
        );
    });
}

#[test]
fn the_review_of_a_price_campaign_shows_its_bounds_and_first_prices() {
    Story::play(1, |story| {
        let author = story.operator().invite("author", "--role admin");
        let reviewer = author.invite("reviewer", "--role admin");
        author.run("metric set order --kind proportion");
        author.run("flag create seat-price --variant current=48");
        author.run("change policy --require-approval");

        let create = "campaign create seat-price --primary-metric order --min-price 12";
        let waiting = author.json(&format!(
            "change submit --reason Pricing --dry-run -- {create}"
        ));
        let waiting = waiting.to_string();
        assert!(
            waiting.contains("generated prices from 12 to 57.6 after approval"),
            "{waiting}"
        );
        assert!(!waiting.contains("As soon as this applies"), "{waiting}");

        let change = author.json(&format!(
            "change submit --reason Pricing -- {create} --no-approval"
        ));
        let id = change["name"].as_str().unwrap().rsplit('/').next().unwrap();
        let show = format!("change show {id}");
        assert_says(
            &reviewer,
            &show,
            "generated prices from 12 to 57.6 without further approval",
        );

        reviewer.run(&format!("change approve {id}"));
        let first_round =
            || author.json("campaign status seat-price")["rounds"][0]["variants"].clone();
        story.wait_until(featureops_simulation::story::MINUTE, || {
            first_round().is_array()
        });

        let variants = first_round();
        let prices = variants
            .as_array()
            .unwrap()
            .iter()
            .map(|variant| variant["value"].as_f64().unwrap().to_string());
        assert_says(
            &reviewer,
            &show,
            &format!("get the prices {}.", Vec::from_iter(prices).join(", ")),
        );
    });
}

#[test]
fn ask_and_design_give_one_sample_size() {
    Story::play(1, |story| {
        let operator = story.operator();
        for (baseline, lift) in [(4, 7), (22, 3)] {
            let size = operator.json(&format!(
                "design sample-size --baseline {baseline}% --lift {lift}%"
            ));
            let users = featureops_text::format::count_text(size["users"].as_u64().unwrap());

            let question =
                format!("ask 'sample size for a {lift}% lift on a {baseline}% baseline?'");
            assert_says(&operator, &question, &format!("{users} users"));
        }

        let shrinking = "--daily 900,810,730,655,590,530,480,430";
        assert_says(
            &operator,
            &format!("design duration --units 9000 {shrinking}"),
            "never reached",
        );
    });
}

#[test]
fn a_repeat_moves_only_the_forecast_of_the_metric_that_it_measured() {
    Story::play(1, |story| {
        import(story, "Primary Metric", "Learnings");
        let similar = |metric: &str| {
            story.operator().json(&format!(
                "memory similar 'Offer to pause the subscription' --metric {metric}"
            ))
        };

        assert_eq!(similar("churn")["forecast"]["basis"], "similar");
        let other = similar("order");
        assert_eq!(other["forecast"]["basis"], "base_rate", "{other}");
        assert!(other["notes"].to_string().contains("no result for order"));
    });
}
