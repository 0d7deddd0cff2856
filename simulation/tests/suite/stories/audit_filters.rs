//! The audit log's filters, which apply before its limit.

use featureops_simulation::story::{DAY, Person, Story};

use super::assert_says;

/// Each listed record's action and resource.
fn listed(person: &Person<'_>, options: &str) -> Vec<String> {
    let answer = person.json(&format!("audit list {options}"));
    let records = answer["records"].as_array().into_iter().flatten();
    let line = |record: &serde_json::Value| {
        let [action, resource] =
            ["action", "resource"].map(|field| record[field].as_str().unwrap_or_default());
        format!("{action} {resource}")
    };
    records.map(line).collect()
}

#[test]
fn old_records_are_found_by_action_environment_and_age() {
    Story::play(1, |story| {
        let operator = story.operator();
        let staging = operator.working_in("staging");
        operator.run("flag create pay --here");
        staging.run("flag create pay --here");
        operator.run("trip pay --reason errors");
        story.jump(10 * DAY);
        story.wait(featureops_simulation::story::MINUTE);
        staging.run("trip pay --reason errors");
        operator
            .working_in("staging-2")
            .run("flag create pay --here");
        operator.run("impact sample --add seats");
        for number in 0..10 {
            operator.run(&format!("flag create later-{number} --here"));
        }

        let in_production = "flag.trip environments/production/flags/pay";
        let in_staging = "flag.trip environments/staging/flags/pay";
        assert_eq!(
            listed(&operator, "--action flag.trip --limit 2"),
            [in_staging, in_production]
        );
        assert_eq!(
            listed(&operator, "--action flag.trip --since 7d"),
            [in_staging]
        );
        assert_eq!(
            listed(&operator, "--action flag.trip --until 7d"),
            [in_production]
        );
        assert_eq!(listed(&operator, "--in staging --limit 1"), [in_staging]);
        assert_eq!(listed(&operator, "--action flag --in staging").len(), 2);
        assert_eq!(listed(&operator, "--action flag.trip,impact").len(), 3);

        // Scripts set the environment for every command, so it does not limit the list.
        assert_eq!(listed(&staging, "--action flag.trip").len(), 2);
        assert_says(
            &staging.attempt("audit list").stderr,
            "to limit it, add --in staging",
        );
        assert_eq!(staging.attempt("audit list --in staging").stderr, "");

        for (options, is_refused, named) in [
            ("--action flag.trpi", true, "did you mean 'flag.trip'?"),
            ("--action clutser", true, "did you mean 'cluster'?"),
            ("--action trip", true, "did you mean 'flag.trip'?"),
            ("--action token.obliterate", true, "token.revoke"),
            ("--since 1w", true, "a span before now"),
            ("--in stagign", false, "did you mean 'staging'?"),
        ] {
            let output = operator.attempt(&format!("audit list {options}"));
            assert_eq!(output.exit_code != 0, is_refused, "{options}");
            assert_says(&output.stderr, named);
        }

        assert_says(
            &operator.run("unit erase --key ada"),
            "the audit log cannot be edited",
        );
    });
}
