//! Stale-flag accuracy on simulated histories, and the safety rules.

use std::collections::BTreeMap;

use featureops_learning::stale::{
    self, Action, Category, CodeReferences, DailyUsage, Decision, FlagFacts, FlagHistory, FlagType,
    Import, Report, Scan,
};
use featureops_learning::{Kind, Model, Scores, generate};
use featureops_testkit::count;

use crate::{NEVER, TODAY};

fn precision_and_recall(
    flags: &[generate::SimulatedFlag],
    pick: impl Fn(usize) -> bool,
) -> (f64, f64) {
    let count =
        |test: &dyn Fn(usize) -> bool| (0..flags.len()).filter(|at| test(*at)).count() as f64;
    let right = count(&|at| pick(at) && flags[at].safe_to_remove);
    (
        right / count(&pick),
        right / count(&|at| flags[at].safe_to_remove),
    )
}

#[test]
fn safe_to_remove_is_precise_and_finds_more_than_a_30_day_rule() {
    let mut results: BTreeMap<&str, Vec<[f64; 3]>> = BTreeMap::new();
    for seed in 0..count(1, 20) {
        let flags = generate::flags(seed, 500, TODAY);
        let last_use = |flag: &FlagHistory| {
            flag.usage
                .last()
                .map_or(flag.created_day, |usage| usage.day)
        };

        let rule = precision_and_recall(&flags, |at| TODAY - last_use(&flags[at].history) >= 30);
        results
            .entry("30 days unused")
            .or_default()
            .push([rule.0, rule.1, f64::NAN]);

        let prior = Model::prior(Kind::Stale);
        let trained = |decisions| {
            let report = stale::train(
                &prior,
                &generate::decisions(seed, decisions, TODAY),
                &[],
                TODAY,
                NEVER,
            );

            report.unwrap().promoted.unwrap_or_else(|| prior.clone())
        };

        for (name, model) in [
            ("prior", prior.clone()),
            ("100 decisions", trained(100)),
            ("1000 decisions", trained(1000)),
        ] {
            let found: Vec<_> = flags
                .iter()
                .map(|flag| stale::assess(&model, &flag.history, TODAY).unwrap())
                .collect();

            let (precision, recall) =
                precision_and_recall(&flags, |at| found[at].category == Category::SafeToRemove);
            let pairs: Vec<_> = found
                .iter()
                .zip(&flags)
                .map(|(a, flag)| (a.probability, flag.safe_to_remove))
                .collect();

            results.entry(name).or_default().push([
                precision,
                recall,
                Scores::new(&pairs, 0.5).calibration_error,
            ]);

            println!(
                "seed {seed}, {name} ({}): precision {precision:.3}, recall {recall:.3}",
                model.algorithm().as_str()
            );
        }
    }

    let mean = |name: &str, at: usize| {
        results[name].iter().map(|run| run[at]).sum::<f64>() / results[name].len() as f64
    };
    for (name, runs) in &results {
        let lowest = runs.iter().map(|run| run[0]).fold(1.0, f64::min);
        let [precision, recall, error] = [0, 1, 2].map(|at| mean(name, at));
        println!(
            "{name}: precision {precision:.3} (lowest {lowest:.3}), recall {recall:.3}, calibration error {error:.3}"
        );
    }

    for name in ["prior", "100 decisions", "1000 decisions"] {
        assert!(results[name].iter().all(|run| run[0] >= 0.95), "{name}");
        assert!(
            mean(name, 1) > mean("30 days unused", 1) && mean(name, 2) < 0.1,
            "{name}"
        );
    }
}

fn launched() -> FlagHistory {
    FlagHistory {
        key: "skills-page".into(),
        created_day: TODAY - 300,
        changed_day: TODAY - 250,
        changes: 4,
        fixed_variant: Some("on".into()),
        usage: (0..100)
            .map(|ago| DailyUsage {
                day: TODAY - ago,
                variants: [("on".into(), 50)].into(),
            })
            .collect(),
        ..FlagHistory::default()
    }
}

fn scan(age: i64, references: u32, dynamic_keys: u32) -> Option<CodeReferences> {
    Some(CodeReferences {
        scan_day: TODAY - age,
        references,
        dynamic_keys,
    })
}

#[test]
fn safety_rules_hold_against_a_model_that_approves_everything() {
    use Category::{Exempt, Healthy, Review, SafeToRemove};
    let mut json = serde_json::to_value(Model::prior(Kind::Stale)).unwrap();
    json["stale"]["safety"]["offset"] = 100.into();
    let reckless: Model = serde_json::from_value(json).unwrap();
    let silent = || FlagHistory {
        usage: vec![],
        ..launched()
    };

    for (flag, category, reason) in [
        (launched(), SafeToRemove, "Serves `on`"),
        (
            FlagHistory {
                code: scan(1, 0, 0),
                ..silent()
            },
            SafeToRemove,
            "No code references",
        ),
        (
            FlagHistory {
                code: scan(1, 0, 0),
                created_day: TODAY - 60,
                ..silent()
            },
            Review,
            "not be merged",
        ),
        (silent(), Review, "Zero evaluations"),
        (
            FlagHistory {
                hidden_clients: true,
                ..silent()
            },
            Review,
            "Zero evaluations",
        ),
        (
            FlagHistory {
                code: scan(31, 0, 0),
                ..silent()
            },
            Review,
            "Zero evaluations",
        ),
        (
            FlagHistory {
                code: scan(1, 2, 0),
                ..silent()
            },
            Review,
            "Zero evaluations",
        ),
        (
            FlagHistory {
                code: scan(1, 0, 1),
                hidden_clients: true,
                ..silent()
            },
            Review,
            "at run time",
        ),
        (
            FlagHistory {
                code: scan(1, 0, 0),
                ..launched()
            },
            Review,
            "other repositories",
        ),
        (
            FlagHistory {
                usage: launched().usage.into_iter().step_by(30).collect(),
                ..launched()
            },
            Review,
            "seasonal",
        ),
        (
            FlagHistory {
                fixed_variant: Some("off".into()),
                ..launched()
            },
            Review,
            "outdated clients",
        ),
        (
            FlagHistory {
                fixed_variant: None,
                ..launched()
            },
            Review,
            "several variants",
        ),
        (
            FlagHistory {
                dependents: 1,
                ..launched()
            },
            Review,
            "prerequisite",
        ),
        (
            FlagHistory {
                flag_type: FlagType::Operational,
                ..launched()
            },
            Review,
            "Operational",
        ),
        (
            FlagHistory {
                flag_type: FlagType::Permanent,
                ..launched()
            },
            Exempt,
            "Permanent",
        ),
        (
            FlagHistory {
                running_experiment: true,
                ..launched()
            },
            Healthy,
            "experiment",
        ),
        (
            FlagHistory {
                kept_day: Some(TODAY - 89),
                ..launched()
            },
            Healthy,
            "Kept",
        ),
        (
            FlagHistory {
                kept_day: Some(TODAY - 200),
                ..launched()
            },
            Review,
            "still needed",
        ),
        (
            FlagHistory {
                created_day: i64::MIN,
                changed_day: i64::MAX,
                ..launched()
            },
            Healthy,
            "changed",
        ),
    ] {
        let found = stale::assess(&reckless, &flag, TODAY).unwrap();
        assert!(
            found.category == category && found.reasons.concat().contains(reason),
            "{reason}: {found:?}"
        );
    }
}

#[test]
fn a_flag_that_has_long_been_off_and_unused_is_up_for_review() {
    let off_for = |days: i64, edit: fn(&mut FlagHistory)| {
        let mut flag = FlagHistory {
            created_day: TODAY - days,
            changed_day: TODAY - days,
            disabled: true,
            usage: Vec::new(),
            ..launched()
        };
        edit(&mut flag);
        assess_with_priors(&FlagFacts::new(flag, None))
    };
    let may_be_waiting: [fn(&mut FlagHistory); 2] = [
        |flag| flag.hidden_clients = true,
        |flag| flag.flag_type = FlagType::Operational,
    ];

    let (category, reasons) = off_for(398, |_| {});
    assert_eq!(category, Category::Review);
    assert!(
        reasons.starts_with("Off for everyone for 398 days"),
        "{reasons}"
    );
    assert_eq!(off_for(90, |_| {}).0, Category::Review);
    assert_eq!(off_for(89, |_| {}).0, Category::Healthy);
    for edit in may_be_waiting {
        assert_eq!(off_for(398, edit).0, Category::Review);
        assert_eq!(off_for(200, edit).0, Category::Healthy);
    }

    let in_use = off_for(100, |flag| flag.usage = launched().usage);
    assert_eq!(in_use.0, Category::Healthy);
    let kept = off_for(398, |flag| flag.kept_day = Some(TODAY - 10));
    assert_eq!(kept.0, Category::Healthy);
}

#[test]
fn kill_switch_names_match_whole_words() {
    for (key, safe) in [
        ("skills-page", true),
        ("paymentsKillSwitch", false),
        ("DISABLE_SEARCH", false),
    ] {
        let found = stale::assess(
            &Model::prior(Kind::Stale),
            &FlagHistory {
                key: key.into(),
                ..launched()
            },
            TODAY,
        );

        assert_eq!(
            found.unwrap().category == Category::SafeToRemove,
            safe,
            "{key}"
        );
    }
}

#[test]
fn restores_teach_the_model_what_a_team_keeps() {
    let experiment = || FlagHistory {
        flag_type: FlagType::Experiment,
        ..launched()
    };

    let mut decisions = Vec::new();
    for index in 0..40 {
        let release = FlagHistory {
            key: format!("a{index}"),
            ..launched()
        };

        let needed = FlagHistory {
            key: format!("b{index}"),
            ..experiment()
        };

        decisions.push(Decision::new(&release, Action::Archive, TODAY));
        decisions.extend(
            [Action::Archive, Action::Restore].map(|action| Decision::new(&needed, action, TODAY)),
        );
    }

    let prior = Model::prior(Kind::Stale);
    let model = stale::train(&prior, &decisions, &[], TODAY, NEVER)
        .unwrap()
        .promoted
        .unwrap();

    let category = |model, flag| stale::assess(model, &flag, TODAY).unwrap().category;
    assert_eq!(category(&prior, experiment()), Category::SafeToRemove);
    assert_eq!(category(&model, experiment()), Category::Review);
    assert!(
        stale::assess(&model, &experiment(), TODAY)
            .unwrap()
            .probability
            < 0.5
    );

    assert_eq!(category(&model, launched()), Category::SafeToRemove);
    assert_eq!(stale::without_hindsight(&model), None);
}

fn assess_with_priors(facts: &FlagFacts) -> (Category, String) {
    let found = stale::assess_facts(&Model::prior(Kind::Stale), facts, TODAY).unwrap();
    (found.category, found.reasons.concat())
}

#[test]
fn a_scan_casts_doubt_only_on_keys_that_it_cannot_rule_out() {
    let unseen = FlagHistory {
        usage: vec![],
        hidden_clients: true,
        code: scan(1, 0, 0),
        ..launched()
    };

    let texts = |texts: &[&str]| {
        texts
            .iter()
            .map(|text| (*text).to_owned())
            .collect::<Vec<_>>()
    };

    let cases: [([&[&str]; 3], &str); 5] = [
        ([&["skills-page"], &["*", "exp-*", "*-banner"], &[]], ""),
        (
            [&["skills-page"], &["*", "skills-*"], &[]],
            "builds keys like `skills-*`",
        ),
        (
            [&["skills-page"], &[], &["dump.sql"]],
            "could not read dump.sql",
        ),
        ([&["other"], &[], &[]], "did not search for it"),
        ([&[], &["*"], &[]], "did not search for it"),
    ];

    for ([searched, patterns, unread], doubt) in cases {
        let mut limits = Scan::default();
        limits.dynamic_keys = 3;
        limits.searched_keys = texts(searched).into_iter().collect();
        limits.dynamic_patterns = texts(patterns);
        limits.unread_files = texts(unread);
        let facts =
            |history: &FlagHistory| FlagFacts::new(history.clone(), limits.doubt(&history.key, 0));
        let (category, reasons) = assess_with_priors(&facts(&unseen));
        assert_eq!(
            category,
            if doubt.is_empty() {
                Category::SafeToRemove
            } else {
                Category::Review
            },
            "{doubt}"
        );

        assert!(
            reasons.contains(doubt) && limits.unexplained_calls() == 0,
            "{reasons}"
        );

        // A launched flag that is known to be in the code does not depend on the rest of it.
        let referenced = FlagHistory {
            code: scan(1, 2, 0),
            ..launched()
        };

        assert_eq!(
            assess_with_priors(&facts(&referenced)).0,
            Category::SafeToRemove
        );
    }
}

#[test]
fn a_new_import_is_listed_at_once_and_safe_only_on_evidence() {
    use Category::{Review, SafeToRemove};
    let silent = FlagHistory {
        usage: vec![],
        code: scan(0, 0, 0),
        ..launched()
    };

    let targeted = FlagHistory {
        fixed_variant: None,
        changed_day: TODAY - 20,
        ..launched()
    };

    for (history, days_ago, is_undated, is_stale, expected, reason) in [
        (launched(), 0, false, false, SafeToRemove, "Serves `on`"),
        (
            launched(),
            0,
            true,
            true,
            SafeToRemove,
            "Marked stale in Unleash",
        ),
        (launched(), 13, true, false, Review, "does not say when"),
        (launched(), 14, true, false, SafeToRemove, "Serves `on`"),
        (silent.clone(), 0, false, true, Review, "clients have moved"),
        (silent, 14, false, true, SafeToRemove, "No code references"),
        (targeted, 0, false, true, Review, "Marked stale"),
    ] {
        let mut facts = FlagFacts::new(history, None);
        let import = facts.import.insert(Import::default());
        import.day = TODAY - days_ago;
        import.source = "Unleash".into();
        import.is_undated = is_undated;
        import.is_stale = is_stale;
        let (category, reasons) = assess_with_priors(&facts);
        assert!(
            category == expected && reasons.contains(reason),
            "{reason}: {category:?} {reasons}"
        );
    }
}

#[test]
fn an_archive_is_learned_from_the_evidence_before_the_code_was_removed() {
    let then = FlagHistory {
        usage: launched().usage.split_off(30),
        code: scan(30, 1, 0),
        ..launched()
    };

    let now = FlagHistory {
        code: scan(0, 0, 0),
        ..then.clone()
    };

    assert_eq!(
        [None, Some(TODAY - 40)].map(|day| now.last_day_in_code(day)),
        [Some(TODAY - 30), Some(TODAY - 40)]
    );

    let archive = Decision::archive(now, TODAY - 30, TODAY);
    assert_eq!(
        archive,
        Decision {
            day: TODAY,
            ..Decision::new(&then, Action::Archive, TODAY - 30)
        }
    );
}

#[test]
fn a_challenger_that_would_empty_or_flood_the_report_is_not_promoted() {
    let young = || FlagHistory {
        changed_day: TODAY - 15,
        ..launched()
    };

    let prior = Model::prior(Kind::Stale);

    // The first team keeps every other flag. The second has archived nothing but young flags.
    for (flag, kept_every, harm) in [
        (launched(), 2, "would empty"),
        (young(), 100, "would flood"),
    ] {
        let decide = |index: usize| {
            let history = FlagHistory {
                key: format!("f{index}"),
                ..flag.clone()
            };

            let is_kept = index.is_multiple_of(kept_every);
            let history = FlagHistory {
                fixed_variant: (!index.is_multiple_of(10)).then_some("on".into()),
                ..history
            };

            let action = if is_kept || history.fixed_variant.is_none() {
                Action::Keep
            } else {
                Action::Archive
            };

            Decision::new(&history, action, TODAY)
        };

        let decisions = (0..80).map(decide).collect::<Vec<_>>();
        let mut report = Report::default();
        (0..40).for_each(|_| report.add(&FlagFacts::new(flag.clone(), None), TODAY));
        assert!(
            stale::train(&prior, &decisions, &[], TODAY, NEVER)
                .unwrap()
                .promoted
                .is_some()
        );

        let training = stale::train_for(&report, &prior, &decisions, &[], TODAY, NEVER).unwrap();
        assert!(
            training.promoted.is_none() && training.reason.contains(harm),
            "{}",
            training.reason
        );
    }
}

#[test]
fn a_released_model_that_learned_from_hindsight_gives_way_to_the_priors() {
    let mut json = serde_json::to_value(Model::prior(Kind::Stale)).unwrap();
    let safety = &mut json["stale"]["safety"];
    safety["scorer"] = serde_json::json!({"logistic": safety["scorer"]["prior"]});
    let released: Model = serde_json::from_value(json).unwrap();
    assert_eq!(
        stale::without_hindsight(&released),
        Some(Model::prior(Kind::Stale))
    );
    assert_eq!(stale::without_hindsight(&Model::prior(Kind::Stale)), None);
}
