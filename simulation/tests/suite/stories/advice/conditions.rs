//! Every condition of a question narrows the answer, or is reported as unused.

use featureops_simulation::story::{DAY, HOUR, Person, Story};

const QUESTIONS: [&str; 20] = [
    "what changed",
    "show the history of wallet",
    "what is scheduled",
    "what is scheduled for wallet",
    "list flags",
    "which flags are on",
    "were there any incidents",
    "what did the system decide",
    "what is waiting for approval",
    "which change requests were rejected",
    "catch me up",
    "what is the status of wallet",
    "is anyone still using wallet",
    "can we remove wallet",
    "who owns what",
    "list segments",
    "list metrics",
    "which rollouts are stuck",
    "what do German users get",
    "compare staging and production",
];

/// A period in each tense, an author, a team as author, an owner, a team, a tag, an audience, an environment, a flag, a state and a count.
const CONDITIONS: [&str; 13] = [
    "last month",
    "in Q3",
    "next week",
    "by priya",
    "by the billing team",
    "for flags owned by sam",
    "for the billing team",
    "for flags tagged mobile",
    "for French users",
    "in development",
    "for coupons",
    "for flags that are archived",
    ", just the last 2",
];

fn ask(person: &Person<'_>, sentence: &str) -> String {
    let output = person.attempt(&format!("ask '{sentence}' --plan-only"));
    format!("{}{}", output.stdout, output.stderr)
}

fn company(story: &Story) -> Person<'_> {
    let admin = story.operator().invite("admin", "--role admin");
    let priya = admin.invite("priya", "--role edit");
    for line in [
        "environment set staging",
        "team set billing --member priya",
        "flag create invoices --team billing",
        "flag create wallet",
        "flag create coupons --owner sam",
        "flag set wallet --update --tag mobile",
        "flag on wallet",
        "segment set locals --clause 'country = \"FR\"'",
        "flag on coupons --environment staging",
        "ask 'turn off wallet in 20 days' --yes",
    ] {
        admin.run(line);
    }

    priya.run("flag on invoices --for 'country = \"DE\"'");
    priya.run("flag off invoices");
    priya.run("ask 'turn on coupons tomorrow at 23:00' --yes");
    admin
}

#[test]
fn a_condition_changes_the_answer_or_is_named() {
    Story::play(1, |story| {
        let admin = company(story);
        let mut ignored = Vec::new();
        for question in QUESTIONS {
            let plain = ask(&admin, question);
            let is_doubted = plain.contains("not used") || plain.contains("needs clarification");
            assert!(!is_doubted, "{question}: {plain}");

            // The first line of a digest has the time, which differs by itself.
            let body = |answer: &str| {
                Vec::from_iter(
                    answer
                        .lines()
                        .filter(|line| !line.starts_with("production at")),
                )
                .join("\n")
            };
            for condition in CONDITIONS {
                let sentence = format!("{question} {condition}");
                let is_same = body(&ask(&admin, &sentence)) == body(&plain);
                ignored.extend(is_same.then_some(sentence));
            }
        }
        assert!(ignored.is_empty(), "{ignored:#?}");
    });
}

#[test]
fn ordinary_conditions_select_the_right_items() {
    Story::play(1, |story| {
        let admin = company(story);
        let check = |sentence: &str, expected: &str| {
            let answer = ask(&admin, sentence);
            let keys = ["coupons", "invoices", "wallet"].into_iter();
            let named = Vec::from_iter(keys.filter(|key| answer.contains(key))).join(" ");
            assert_eq!(named, expected, "{sentence}: {answer}");
            assert!(
                !answer.contains("not used") && !answer.contains("clarification"),
                "{sentence}: {answer}"
            );
        };

        for (sentence, expected) in [
            ("What is scheduled for tomorrow?", "coupons"),
            ("What changes tomorrow?", "coupons"),
            ("What is scheduled for today?", ""),
            ("What is the next scheduled change?", "coupons"),
            ("What did priya schedule?", "coupons"),
            ("What is scheduled for flags tagged mobile?", "wallet"),
            ("When does wallet turn off?", "wallet"),
            ("What did the billing team change?", "invoices"),
            ("Show changes to flags owned by sam", "coupons"),
            ("Which flags were turned off today?", "invoices"),
            ("Which flags were turned on today?", "invoices wallet"),
            ("Which flags did priya create?", ""),
            ("Which segments changed today?", ""),
            (
                "Compare staging and production for flags tagged mobile",
                "wallet",
            ),
            (
                "Which flags are on in staging but off in production?",
                "coupons",
            ),
            ("Which staging flags are on?", "coupons"),
            ("Which flags are only in staging?", ""),
        ] {
            check(sentence, expected);
        }

        story.skip(DAY + 12 * HOUR);
        check("What changed yesterday by priya?", "invoices");
        check("What changed last year?", "");
    });
}

#[test]
fn a_noun_after_user_is_no_id_and_an_answer_names_its_user() {
    Story::play(1, |story| {
        let admin = company(story);
        for noun in ["overrides", "exclusions", "lists", "targeting"] {
            let said = ask(&admin, &format!("Which flags have user {noun}?"));
            let is_named = said.contains("I cannot") || said.contains("Words not used");
            assert!(is_named, "{noun}: {said}");
        }

        let said = ask(&admin, "Which flags does user james get?");
        assert!(said.contains("For the user \"james\""), "{said}");
    });
}
