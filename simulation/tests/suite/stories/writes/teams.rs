//! Several teams on one cluster: what a member can change, who approves, and what each is told.

use featureops_simulation::story::MINUTE;
use serde_json::json;

use super::{Caller, column, id_of, items, play, text};
use crate::stories::assert_says;
use crate::stories::rollouts::endpoints::Receiver;

/// The team `pay` owns the flag `checkout` and requires its reviewer. The team `search` owns `ranking`.
struct Company<'a> {
    admin: Caller<'a>,
    /// A member of `pay`.
    anna: Caller<'a>,
    /// The reviewer of `pay`.
    ben: Caller<'a>,
    /// The reviewer of `search`.
    cleo: Caller<'a>,
    /// Edits and approves, and is in no team.
    lead: Caller<'a>,
}

impl<'a> Company<'a> {
    fn found(operator: &Caller<'a>) -> Self {
        let admin = operator.add("admin", "admin");
        let company = Self {
            anna: admin.add("anna", "member edit"),
            ben: admin.add("ben", "member edit approve"),
            cleo: admin.add("cleo", "member edit approve"),
            lead: admin.add("lead", "edit approve"),
            admin,
        };
        company.admin.run_all(&[
            "team set pay --member anna --reviewer ben --require-reviewer",
            "team set search --reviewer cleo",
            "environment set staging",
        ]);
        company.anna.run("flag create checkout");
        company.cleo.run("flag create ranking");
        company
    }
}

fn listed_flags(reader: &Caller<'_>, options: &str) -> Vec<String> {
    let listed = reader.json(&format!("flag list {options}"));
    let flags = items(&listed["flags"]).iter();
    flags.map(|flag| id_of(flag).to_owned()).collect()
}

#[test]
fn a_member_works_alone_on_what_the_team_owns() {
    play(|operator| {
        let Company {
            admin, anna, cleo, ..
        } = Company::found(operator);
        for environment in ["production", "staging"] {
            assert_eq!(admin.flag_in(environment, "checkout")["team"], "pay");
        }
        anna.run_all(&[
            r#"segment set buyers --clause 'plan = "pro"'"#,
            "flag on checkout --for 'in-segment(buyers)' --share 50%",
            "segment add buyers --unit ann",
            "flag create banner",
            "experiment run banner --metric purchase",
            "trip checkout --reason errors",
            "audit list",
            "flag get ranking",
        ]);
        anna.assert_refused("flag on ranking", "belongs to the team search");
        anna.refusal("trip ranking --reason errors");

        cleo.run("flag on ranking --for 'in-segment(buyers)'");
        anna.assert_refused("segment add buyers --unit bob", "ranking");
        cleo.assert_refused("metric set purchase --update --kind count", "banner");
        assert_eq!(listed_flags(&admin, "--team pay"), ["banner", "checkout"]);
        assert_eq!(
            listed_flags(&admin, "--team pay --status rolled-back"),
            ["checkout"]
        );
    });
}

#[test]
fn a_team_is_chosen_once_by_the_creator_and_then_by_its_reviewers() {
    play(|operator| {
        let Company {
            admin,
            anna,
            ben,
            cleo,
            ..
        } = Company::found(operator);
        admin.run("team set growth --member anna");
        anna.run("flag create upsell --team pay");
        anna.refusal("team assign growth --flag upsell");
        cleo.refusal("team assign search --flag upsell");
        ben.run("team assign search --flag upsell");

        admin.run("flag create legacy --owner 'Project X'");
        admin.run("flag set ranking --update --owner 'Project X'");
        assert_eq!(
            admin.json("team assign pay --owner 'Project X'")["changed"],
            1
        );
        assert_eq!(listed_flags(&admin, "--team pay"), ["checkout", "legacy"]);
        assert_eq!(listed_flags(&admin, "--team search"), ["ranking", "upsell"]);
        admin.assert_refused("team delete pay", "owns flags");
    });
}

#[test]
fn a_request_reaches_its_team_and_needs_its_reviewer() {
    play(|operator| {
        let Company {
            admin,
            anna,
            ben,
            cleo,
            lead,
        } = Company::found(operator);
        let receiver = Receiver::start(operator.story);
        let url = &receiver.url;
        admin.run(&format!(
            "webhook create pay --team pay --event change --url {url}/"
        ));
        assert_says(&admin.run("webhook list"), "those of team pay");
        admin.assert_refused("team delete pay", "webhook pay");

        admin.run("change policy --require-approval");
        cleo.run("change submit --id theirs --reason x -- flag on ranking");
        anna.run("change submit --id ours --reason x -- flag on checkout");
        cleo.run(
            "change submit --id asked --reason x --reviewer ben -- flag on ranking --share 5%",
        );
        let status = ben.json("status");
        let inbox = items(&status["inbox"]["items"]).iter();
        let mut for_ben: Vec<_> = inbox
            .filter(|item| item["ofOthers"] != true)
            .map(id_of)
            .collect();
        for_ben.sort_unstable();
        assert_eq!(for_ben, ["asked", "ours"]);

        let before = admin.json("change show ours");
        cleo.run("change comment ours '<b>approve</b> =1+1'");
        let commented = admin.json("change show ours");
        assert_eq!(commented["etag"], before["etag"]);
        assert_eq!(commented["state"], "PENDING");
        assert_eq!(commented["comments"][0]["text"], "<b>approve</b> =1+1");
        lead.assert_refused("change approve ours", "reviewer of the team pay");
        cleo.refusal("change cancel ours");
        ben.run("change approve ours");

        // The flag's creation is announced too, if it has the same log time as the webhook's.
        let about_request = || {
            let mut events = receiver.events();
            events.retain(|event| text(&event["data"]["resource"]).ends_with("/ours"));
            events
        };
        let is_applied = || column(&about_request(), "type").contains(&"change.applied");
        operator.story.wait_until(MINUTE, is_applied);
        let course = ["change.requested", "change.commented", "change.applied"];
        assert_eq!(column(&about_request(), "type"), course);
        for event in receiver.events() {
            assert_eq!(event["data"]["flag"], "checkout");
        }
    });
}

#[test]
fn a_segment_belongs_to_the_flags_that_will_use_it() {
    play(|operator| {
        let Company { anna, cleo, .. } = Company::found(operator);
        anna.run_all(&[
            r#"segment set inner --clause 'plan = "gold"'"#,
            "segment set gold --clause 'in-segment(inner)'",
            "flag on checkout --for 'in-segment(gold)' --at +1h",
        ]);
        cleo.assert_refused("segment add gold --unit kim", "team pay");
        cleo.assert_refused("segment add inner --unit kim", "team pay");

        let request = anna
            .json("change submit --request-approval --reason x -- segment add inner --unit kim");
        assert_eq!(request["flags"], json!(["checkout"]));
        let warnings = request["review"]["warnings"].to_string();
        assert_says(&warnings, "a scheduled change of checkout");
    });
}

#[test]
fn a_request_that_nobody_can_approve_says_so() {
    play(|operator| {
        let Company { ben, lead, .. } = Company::found(operator);
        let request = "change submit --request-approval --reason x -- flag on checkout";
        assert!(!lead.run(request).contains("Nobody else"));
        let for_both = lead.run(&format!("{request} + flag on ranking"));
        assert_says(&for_both, "approve this for pay and search");
        assert_says(&ben.run(request), "approve this for pay.");
    });
}

#[test]
fn an_editor_of_staging_requests_a_change_of_production() {
    play(|operator| {
        let Company { admin, cleo, .. } = Company::found(operator);
        let developer = admin.add("dev", "view edit@staging");
        admin.run("flag set ranking --update --owner search --tag web --client");
        developer.run("--environment staging flag on ranking");
        let promote = "environment promote --from staging --to production --flag ranking";
        developer.refusal(promote);
        let request = format!("change submit --id copy --reason Tested -- {promote}");
        assert_eq!(developer.json(&request)["state"], "PENDING");

        cleo.run("change approve copy");
        let flag = admin.flag("ranking");
        assert_eq!(flag["defaultVariant"], "on");
        assert_eq!(flag["owner"], "search");
        assert_eq!(flag["tags"], json!(["web"]));
        assert_eq!(flag["forClients"], true);

        let audit = admin.json("audit list --flag ranking --by dev");
        let actions = column(items(&audit["records"]), "action");
        assert!(
            actions.contains(&"flag.promote") && actions.contains(&"flag.set"),
            "{audit}"
        );
        let has_refusal = || admin.run("audit list --by dev").contains("PromoteFlags");
        operator.story.wait_until(MINUTE, has_refusal);
    });
}
