//! A campaign tests a flag's own variants and a person's texts, and takes more of them later.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use featureops_proto::v1;
use featureops_simulation::story::{Person, Story};
use prost_types::Struct;

use super::assert_says;

const GIFT: &str = "A gift in your parcel";
const CREATE: &str = "campaign create offer --primary-metric buy";
/// Longer than the cool-down after a person's change.
const PAUSE: Duration = Duration::from_secs(330);

fn open_shop(person: &Person<'_>) {
    person.run("metric set buy --kind proportion");
    person.run(&format!(
        "flag create offer --variant coupon='5 EUR for new members' --variant gift='{GIFT}'"
    ));
}

fn campaign(person: &Person<'_>) -> v1::Campaign {
    let name = "environments/production/campaigns/offer".to_owned();
    person.call(v1::GetCampaignRequest { name }).unwrap()
}

fn variant_of(person: &Person<'_>, user: usize) -> String {
    let fields = [("targetingKey".into(), format!("user-{user}").into())];
    let request = v1::EvaluateRequest {
        environment: "production".into(),
        flag: "offer".into(),
        context: Some(Struct {
            fields: fields.into(),
        }),
        ..Default::default()
    };
    person.call(request).unwrap().variant().to_owned()
}

fn served(person: &Person<'_>, users: Range<usize>) -> Vec<String> {
    let variants: BTreeSet<String> = users.map(|user| variant_of(person, user)).collect();
    variants.into_iter().collect()
}

#[test]
fn the_flags_variant_ships_under_its_name_and_the_campaign_takes_another_text() {
    Story::play(1, |story| {
        let person = story.operator();
        open_shop(&person);
        person.run(&format!("{CREATE} --no-generation --idea gift"));
        story.wait(PAUSE);
        assert_eq!(served(&person, 0..200), ["coupon", "gift"]);
        assert!(!campaign(&person).needs_variants);

        person.run("experiment stop offer-round-1 --ship gift");
        story.wait(PAUSE);
        let status = person.run("campaign status offer");
        assert_eq!(campaign(&person).champion, "gift", "{status}");
        assert_says(&status, &format!("gift \"{GIFT}\""));

        // Between rounds there is no holdout, and the status says so.
        assert_says(&status, "it has no variant left to test");
        assert_says(&status, "on coupon only while a round runs");
        assert_eq!(served(&person, 100_000..100_300), ["gift"]);

        let waiting = || {
            let items = person.call(v1::GetInboxRequest {}).unwrap().items;
            items
                .into_iter()
                .find(|item| item.reason == "out_of_variants")
        };
        story.wait(PAUSE);
        assert_eq!(
            waiting().unwrap().summary,
            "The campaign on offer has run out of variants"
        );

        assert_says(&status, "campaign resume offer --idea");
        person.run("campaign resume offer --idea 'wrap=Free gift wrap'");
        assert_eq!(waiting(), None);
        story.wait(PAUSE);
        assert_eq!(
            served(&person, 200_000..200_300),
            ["coupon", "gift", "wrap"]
        );

        let expected = serde_json::json!({
            "coupon": "5 EUR for new members",
            "gift": GIFT,
            "wrap": "Free gift wrap",
        });
        assert_eq!(person.json("flag get offer")["variants"], expected);
    });
}

#[test]
fn a_campaign_with_nothing_to_test_is_refused_or_waits_for_variants() {
    Story::play(1, |story| {
        let admin = story.operator().invite("admin", "--role admin");
        open_shop(&admin);

        let refused = admin.attempt(&format!("{CREATE} --require-variants"));
        assert_ne!(refused.exit_code, 0);
        assert_says(&refused.stderr, "Choose some of the flag's own variants");
        assert_says(&admin.run("campaign list"), "no campaigns");

        let created = admin.attempt(CREATE);
        assert_eq!(created.exit_code, 0);
        assert_says(&created.stdout, "The campaign has nothing to test");
        story.wait(PAUSE);
        let paused = campaign(&admin);
        assert!(paused.paused_itself && paused.needs_variants);

        // Whoever may only resume a campaign cannot put a text before users.
        let on_call = admin.invite("on-call", "--role operate");
        let denied = on_call.attempt("campaign resume offer --idea 'cheap=All free'");
        assert_says(&denied.stderr, "needs the role edit");
        let same = admin.attempt("campaign resume offer --idea coupon");
        assert_says(&same.stderr, "has the value of the current");
        assert_eq!(campaign(&admin).etag, paused.etag);

        admin.run("campaign resume offer --idea gift");
        story.wait(PAUSE);
        assert_eq!(served(&admin, 0..200), ["coupon", "gift"]);
    });
}

#[test]
fn added_texts_wait_for_a_required_approval() {
    Story::play(1, |story| {
        let admin = story.operator().invite("admin", "--role admin");
        let editor = admin.invite("editor", "--role edit");
        open_shop(&admin);
        admin.run(&format!("{CREATE} --no-generation --idea gift"));
        admin.run("change policy --require-approval");

        let add = "campaign resume offer --idea 'ship=Free shipping'";
        assert_says(&editor.attempt(add).stderr, "approval");
        editor.run(&format!("change submit --id more --reason Idea -- {add}"));
        assert_says(&admin.run("change show more"), "ship \"Free shipping\"");

        let has_text = || admin.run("campaign status offer").contains("ship");
        assert!(!has_text());
        admin.run("change approve more");
        assert!(has_text());
    });
}
