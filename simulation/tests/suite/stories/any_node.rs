//! Any node gives the answer that a single node would, or says whose traffic it lacks.

use std::ops::Range;

use featureops_proto::v1;
use featureops_simulation::story::{DAY, HOUR, MINUTE, Peer, Person, SECOND, Story};
use prost_types::Struct;

use super::assert_says;

const ASSESS: &str = "impact assess pay --rule 'country = \"DE\" -> off'";
const WRONG_TYPE: &str = "flag on pay --for 'plan = 3' --dry-run";
const MISSING: &str = "Some traffic was not checked";

/// Each question, and what its answer must say although no single node has seen all traffic.
const QUESTIONS: [(&str, &str); 11] = [
    (ASSESS, "Replayed 400 of"),
    (
        "impact assess pay --rule 'seats > 5 -> off'",
        "None of 400 replayed users",
    ),
    ("impact sample", "sampled users 400"),
    (WRONG_TYPE, "Put the values in quotes"),
    (
        "flag on pay --for 'plann = \"pro\"' --dry-run",
        "did you mean 'plan'?",
    ),
    (
        "change submit --id probe --reason why --dry-run -- flag on pay --for 'plan = 3'",
        "Put the values in quotes",
    ),
    ("flag lint typo", "'region'"),
    (
        "unit erase --key ada --attribute regoin --dry-run",
        "did you mean 'region'?",
    ),
    (
        "ask 'turn on quiet for enterprise users' --plan-only",
        "by 400 sampled users",
    ),
    ("experiment status cart-test", "served another variant"),
    ("experiment check cart-test", "75%"),
];

fn context(user: usize) -> Struct {
    let mut fields = vec![("targetingKey", format!("user-{user}").into())];
    match user {
        0..100 => fields.extend([("country", "US".into()), ("seats", 1.into())]),
        100..380 => fields.extend([("country", "DE".into()), ("plan", "enterprise".into())]),
        _ => fields.extend([("country", "DE".into()), ("region", "north".into())]),
    }
    let fields = fields
        .into_iter()
        .map(|(name, value)| (name.to_owned(), value));
    Struct {
        fields: fields.collect(),
    }
}

fn visit(node: &Person<'_>, users: Range<usize>) {
    for user in users {
        for flag in ["pay", "cart"] {
            let request = v1::EvaluateRequest {
                environment: "production".into(),
                flag: flag.into(),
                context: Some(context(user)),
                ..Default::default()
            };
            node.call(request).unwrap();
        }
    }
}

/// Reports a variant that the flag's rule does not serve to these users.
fn report_wrong_variant(node: &Person<'_>, users: Range<usize>) {
    let evaluation = |user| v1::LocalEvaluation {
        flag: "cart".into(),
        variant: "on".into(),
        context: Some(context(user)),
        ..Default::default()
    };
    let request = v1::ReportActivityRequest {
        environment: "production".into(),
        batch_id: format!("reports-at-{}-of-{users:?}", node.connection().now_ms()),
        evaluations: users.map(evaluation).collect(),
        ..Default::default()
    };
    node.call(request).unwrap();
}

fn define(story: &Story) {
    for command in [
        "flag create pay",
        "flag on pay",
        "flag create quiet",
        "flag create typo",
        "flag set typo --update --rule 'regoin = \"north\" -> on'",
        "flag create teams",
        "flag set teams --update --rule 'seats > 100 -> on'",
        "flag create cart",
        "flag set cart --update --rule 'country = \"DE\" -> off'",
        "metric set buy --kind proportion",
        "experiment run cart --metric buy",
    ] {
        story.operator().run(command);
    }
    story.wait(10 * SECOND);
}

/// Pins each group of users to a node. Some users reach two, and no node alone gets enough wrong reports to warn.
fn send_traffic(story: &Story, [first, second, third]: &[Person<'_>; 3]) {
    visit(first, 0..100);
    visit(second, 100..380);
    visit(third, 380..400);
    visit(third, 0..30);
    report_wrong_variant(second, 100..106);
    report_wrong_variant(third, 380..386);
    story.wait(MINUTE);
}

/// Without the lines that have the time or the log's position, which move between two questions.
fn answer(node: &Person<'_>, question: &str) -> String {
    let output = node.attempt(question);
    let text = output.stdout + &output.stderr;
    let is_stable = |line: &&str| !line.starts_with("etag") && !line.contains(" as of ");
    Vec::from_iter(text.lines().filter(is_stable)).join("\n")
}

fn on_three(steps: impl FnOnce(&Story, &[Peer<'_>; 2], &[Person<'_>; 3]) + Send) {
    Story::play_on_three(1, |story, peers| {
        let first = story.operator();
        let nodes = [first.clone(), first.at(&peers[0]), first.at(&peers[1])];
        define(story);
        send_traffic(story, &nodes);
        steps(story, peers, &nodes);
    });
}

/// The users that a draft replays, and the share of them that it affects.
fn estimate(node: &Person<'_>) -> (u64, f64) {
    let found = node.json(ASSESS);
    let users = found["sampledUsers"]
        .as_str()
        .unwrap_or("0")
        .parse()
        .unwrap();
    let share = found["stages"][0]["affectedShare"]["estimate"].as_f64();
    (users, share.unwrap_or_default())
}

#[test]
fn three_nodes_with_pinned_traffic_answer_as_one_node_does() {
    let alone = Story::play(1, |story| {
        define(story);
        send_traffic(story, &[(); 3].map(|()| story.operator()));
        for (question, expected) in QUESTIONS {
            assert_says(&answer(&story.operator(), question), expected);
        }
        estimate(&story.operator())
    });
    assert_eq!(alone, (400, 0.75));

    on_three(|_, _, nodes| {
        for (question, expected) in QUESTIONS {
            let answers = nodes.each_ref().map(|node| answer(node, question));
            assert_says(&answers[0], expected);
            assert!(!answers[0].contains(MISSING), "{}", answers[0]);
            assert_eq!(answers[0], answers[1], "{question}");
            assert_eq!(answers[0], answers[2], "{question}");
        }
        assert_eq!(nodes.each_ref().map(estimate), [alone; 3]);

        nodes[0].run("unit erase --key user-200");
        assert_eq!(estimate(&nodes[2]).0, 399);
        nodes[0].run("impact sample --disable");
        assert_eq!(estimate(&nodes[0]).0, 0);
    });
}

#[test]
fn a_rolling_restart_is_named_until_the_sample_is_whole_again() {
    on_three(|story, peers, nodes| {
        for (number, peer) in [2, 3].into_iter().zip(peers) {
            peer.restart();
            story.wait(10 * SECOND);
            let named = format!("node {number} has sampled only since");
            for node in nodes {
                for question in [
                    ASSESS,
                    WRONG_TYPE,
                    "experiment status cart-test",
                    "impact sample",
                ] {
                    assert_says(&answer(node, question), &named);
                }
            }
        }

        // Only the Americans are left, who do not show that the draft is harmless.
        assert_eq!(nodes[1].json(ASSESS)["riskLevel"], "unknown");

        story.restart_after(SECOND);
        story.wait(10 * SECOND);
        send_traffic(story, nodes);
        assert_eq!(nodes.each_ref().map(estimate), [(400, 0.75); 3]);

        // Warnings need only the present traffic, and an estimate that of the whole day.
        story.jump(HOUR);
        story.wait(10 * SECOND);
        assert!(!answer(&nodes[2], WRONG_TYPE).contains(MISSING));
        assert_says(&answer(&nodes[2], ASSESS), "node 1 has sampled only since");

        story.jump(DAY);
        story.wait(10 * SECOND);
        send_traffic(story, nodes);
        assert!(!answer(&nodes[2], ASSESS).contains(MISSING));
    });
}

#[test]
fn a_node_that_hangs_is_named_and_delays_no_kill_switch() {
    on_three(|story, peers, nodes| {
        let waited_ms = |command: &str| {
            let start_ms = story.now_ms();
            nodes[0].run(command);
            story.now_ms() - start_ms
        };

        peers[0].slow_down(MINUTE);
        for command in ["trip teams --reason errors", "ask 'kill quiet' --yes"] {
            assert!(waited_ms(command) < 100, "{command}");
        }
        let first_wait_ms = waited_ms("flag off typo");
        assert!((400..1_000).contains(&first_wait_ms), "{first_wait_ms}");
        assert!(waited_ms(WRONG_TYPE) < 100, "only the first write waits");

        for question in [
            ASSESS,
            WRONG_TYPE,
            "experiment status cart-test",
            "experiment check cart-test",
            "flag off pay --dry-run",
        ] {
            assert_says(&answer(&nodes[2], question), "node 2 did not answer");
        }

        // No further traffic could make a name unknown that the other nodes have seen.
        let known = "flag on pay --for 'country = \"US\"' --dry-run";
        assert!(!answer(&nodes[0], known).contains(MISSING));

        peers[0].slow_down(std::time::Duration::ZERO);
        story.wait(2 * MINUTE);
        assert_eq!(estimate(&nodes[0]), (400, 0.75));

        peers[1].stop();
        assert_says(&answer(&nodes[0], ASSESS), "node 3 did not answer");
    });
}

#[test]
fn a_list_that_one_node_showed_is_saved_by_any_node() {
    const GOAL: &str = "design goal 'more signups'";

    Story::play_on_three(1, |story, peers| {
        let first = story.operator();
        let second = first.at(&peers[0]);
        let third = first.at(&peers[1]);
        first.run("metric set signup --kind proportion");

        let listed = second.json(GOAL);
        let id = listed["proposal"].as_str().unwrap();
        for node in [&first, &third] {
            let created = node.run(&format!("{GOAL} --create 1 --proposal {id}"));
            assert_says(&created, "Created draft experiment");
        }

        // Without an id, the latest list counts, although another node has an earlier one.
        story.wait(MINUTE);
        let request = |reuse| v1::DesignExperimentRequest {
            parent: "environments/production".into(),
            goal: "more signups".into(),
            baseline: 0.05,
            daily_users: 5_000.0,
            reuse,
            ..Default::default()
        };
        let latest = third.call(request(false)).unwrap();
        assert_ne!(latest.proposal, id);
        for node in [&first, &second] {
            let found = node.call(request(true)).unwrap();
            assert!(found.reused);
            assert_eq!(found.proposal, latest.proposal);
        }

        peers[0].restart();
        story.wait(10 * SECOND);
        let gone = format!("{GOAL} --create 1 --proposal {id}");
        assert_says(&answer(&first, &gone), "list the proposals again");
    });
}
