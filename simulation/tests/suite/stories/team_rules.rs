//! Approval, teams and freezes also bind a write's later effects.

use featureops_simulation::story::{HOUR, MINUTE, Person, SECOND, Story};
use serde_json::json;

use super::assert_says;
use super::matrix::doors::mcp;

#[test]
fn one_person_cannot_keep_an_experiments_autopilot() {
    Story::play(1, |story| {
        let admin = story.operator().invite("admin", "--role admin");
        let author = admin.invite("author", "--role edit --role operate");
        author.run("flag create cart");
        author.run("experiment run cart --metric purchase --autopilot");
        admin.run("change policy --require-approval");

        for level in ["autopilot", "bounded"] {
            let kept = author.attempt(&format!("autonomy set cart --growth {level}"));
            assert_says(&kept.stderr, "requires approval");
        }
        author.run("autonomy set cart --protection recommend --yes");
        assert_says(&author.run("autonomy get cart"), "growth A5");

        author.run("experiment stop cart-test");
        assert_says(&author.run("autonomy get cart"), "growth A2");
    });
}

#[test]
fn only_a_teams_reviewer_approves_its_new_flag() {
    Story::play(1, |story| {
        let admin = story.operator().invite("admin", "--role admin");
        let author = admin.invite("author", "--role member --role edit");
        let reviewer = admin.invite("reviewer", "--role member --role approve");
        let outsider = admin.invite("outsider", "--role member --role approve");
        let lead = admin.invite("lead", "--role approve");
        admin.run("team set pay --member author --reviewer reviewer --require-reviewer");
        admin.run("team set search --member outsider");
        admin.run("change policy --require-approval");
        author.run("change submit --id new --reason test -- flag create wallet + flag on wallet");

        let refusal = outsider.attempt("change approve new").stderr;
        assert_says(&refusal, "for the team pay");
        let refusal = lead.attempt("change approve new").stderr;
        assert_says(&refusal, "only a reviewer of the team pay");

        reviewer.run("change approve new");
        assert_eq!(admin.json("flag get wallet")["team"], "pay");
    });
}

#[test]
fn a_creator_cannot_take_a_flag_from_its_team_later() {
    Story::play(1, |story| {
        let admin = story.operator().invite("admin", "--role admin");
        let stayer = admin.invite("stayer", "--role member --role edit");
        let leaver = admin.invite("leaver", "--role member --role edit");
        admin.run("team set pay --member stayer --member leaver");
        stayer.run("flag create wallet");
        leaver.run("flag create refunds");
        admin.run("team set search --member stayer --member leaver");
        admin.run("team set pay --remove leaver");

        let refusal = leaver.attempt("team assign search --flag refunds").stderr;
        assert_says(&refusal, "only an admin or a reviewer");
        stayer.run("flag create ranking --team search");

        story.skip(2 * HOUR);
        let refusal = stayer.attempt("team assign search --flag wallet").stderr;
        assert_says(&refusal, "only an admin or a reviewer");
    });
}

#[test]
fn a_duration_that_ends_in_a_freeze_turns_on_no_flag() {
    Story::play(1, |story| {
        let operator = story.operator();
        operator.run("flag create launched");
        operator.run("flag on launched");
        operator.run("flag create planned");
        for flag in ["launched", "planned"] {
            operator.run(&format!(
                "experiment run {flag} --metric purchase --duration 1h"
            ));
        }
        operator.run("freeze add --for 3h --reason Holidays");
        let is_closed = |flag: &str| {
            let experiment = operator.json(&format!("experiment get {flag}-test"));
            experiment["enrollmentCloseTime"].is_string()
        };

        story.skip(2 * HOUR);
        story.wait(MINUTE);
        assert!(!is_closed("launched"));
        assert!(is_closed("planned"));

        story.skip(HOUR);
        story.wait(MINUTE);
        assert!(is_closed("launched"));
    });
}

#[test]
fn an_agent_applies_nothing_with_a_persons_token_and_raises_nothing_that_is_held() {
    Story::play(1, |story| {
        let admin = story.operator().invite("admin", "--role admin");
        let developer = admin.invite("developer", "--role edit");
        let agent = admin.invite("coder", "--role agent");
        for flag in ["wallet", "banner", "search"] {
            admin.run(&format!("flag create {flag}"));
        }
        admin.run("rollout start search --by-time --stages 30:1h,100");
        admin.run("alarm search --source pager --reason errors");

        let address = mcp::start_server(story, &agent);
        let call = |holder: &Person<'_>, tool: &str, text: &str| {
            let arguments = json!({"text": text, "reason": "Test"});
            mcp::call_tool(story, holder, &address, tool, &arguments)
        };
        let refused = call(&developer, "apply_change", "turn on banner");
        assert_says(&refused.to_string(), "a token with the role agent");
        assert_says(&admin.run("flag get banner"), "100% off");

        let apply = |text: &str| call(&agent, "apply_change", text).to_string();
        assert_eq!(
            call(&agent, "apply_change", "turn on search")["isError"],
            true
        );
        apply("turn on banner");
        assert_says(&admin.run("flag get banner"), "100% on");

        admin.run("freeze add --for 3h --reason Holidays");
        assert_says(
            &apply("turn on wallet"),
            "an agent needs a person's approval",
        );
        assert_says(&admin.run("flag get wallet"), "100% off");
        apply("turn off banner");
        assert_says(&admin.run("flag get banner"), "100% off");

        let queued = call(&developer, "queue_change", "turn on wallet");
        assert_says(&queued.to_string(), "/changes/");
    });
}

#[test]
fn members_of_two_teams_apply_one_folder() {
    Story::play(1, |story| {
        let admin = story.operator().invite("admin", "--role admin");
        let [anna, carl] = [("anna", "pay"), ("carl", "find")].map(|(name, team)| {
            let member = admin.invite(name, "--role member --role edit/teams");
            admin.run(&format!("team set {team} --member {name}"));
            member.run(&format!("flag create {team}-bar --description {team}-one"));
            member
        });
        let folder = story.file("README.md", "").replace("README.md", "flags");
        let path = format!("{folder}/flags.yaml");
        let export = format!("export --into {folder}");
        let apply = format!("apply {folder}");
        let rewrite = |old: &str, new: &str| {
            let text = std::fs::read_to_string(&path).unwrap();
            std::fs::write(&path, text.replace(old, new)).unwrap();
        };
        let description =
            |flag: &str| admin.json(&format!("flag get {flag}"))["description"].clone();

        anna.run(&export);
        rewrite("pay-one", "pay-two");
        anna.run(&apply);
        assert_eq!(description("pay-bar"), "pay-two");

        // The other team's drift is copied back, and stays.
        story.wait(2 * SECOND);
        carl.run("flag on find-bar");
        story.wait(2 * SECOND);
        anna.run(&export);
        rewrite("pay-two", "pay-three");
        anna.run(&apply);
        assert_eq!(description("pay-bar"), "pay-three");
        assert_says(&admin.run("flag get find-bar"), "100% on");

        rewrite("find-one", "find-two");
        assert_says(&anna.attempt(&apply).stderr, "belongs to the team find");
        carl.run(&apply);
        assert_eq!(description("find-bar"), "find-two");
    });
}
