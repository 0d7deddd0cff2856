//! Moving the end of a timed edit, and ends that meet a colleague's change.

use featureops_proto::v1;
use featureops_proto::v1::ask_step::Request;
use featureops_simulation::story::{DAY, HOUR, MINUTE, Person, Story};

use super::{assert_says, users_in_country_with, users_with};

const USERS: usize = 20;
const CREATE_MENU: &str = "flag create menu --variant soup=Leek --variant main=Pie";
const FEAST: [&str; 2] = ["Bisque", "Goose"];

fn flag(reader: &Person<'_>, key: &str) -> v1::Flag {
    let name = format!("environments/production/flags/{key}");
    reader.call(v1::GetFlagRequest { name }).unwrap()
}

fn dishes(reader: &Person<'_>) -> [String; 2] {
    let variants = &reader.json("flag get menu")["variants"];
    ["soup", "main"].map(|name| variants[name].as_str().unwrap().to_owned())
}

fn serve(menu: &mut v1::Flag, [soup, main]: [&str; 2]) {
    menu.variants.insert("soup".to_owned(), soup.into());
    menu.variants.insert("main".to_owned(), main.into());
}

fn rules(texts: &[&str]) -> Vec<v1::Rule> {
    let parse = |text: &&str| featureops_text::rule::parse_rule(text, "r").unwrap();
    texts.iter().map(parse).collect()
}

/// The names of a flag's pending schedules.
fn pending(reader: &Person<'_>, key: &str) -> Vec<String> {
    let listed = reader.json(&format!("schedule list --flag {key}"));
    let all = listed["schedules"].as_array().into_iter().flatten();
    all.map(|one| one["name"].as_str().unwrap().to_owned())
        .collect()
}

/// A request that writes a flag, and takes that back after some hours.
struct Timed(v1::ChangeRequest);

impl Timed {
    fn new(story: &Story, id: &str, flag: v1::Flag, paths: &[&str], hours: i64) -> Self {
        let end = v1::EditFlagRequest {
            name: flag.name.clone(),
            edit: None,
            end_time: Some(featureops_proto::timestamp(
                story.now_ms() + hours * 3_600_000,
            )),
        };
        let paths = paths.iter().map(|path| (*path).to_owned()).collect();
        let write = featureops_proto::internal::flag::set_fields(flag, paths, String::new());
        let change = v1::ChangeRequest {
            name: format!("environments/production/changes/{id}"),
            reason: "test".to_owned(),
            ..Default::default()
        };
        Self(change)
            .with(Request::SetFlag(write))
            .with(Request::EditFlag(end))
    }

    fn of_dishes(story: &Story, who: &Person<'_>, id: &str, new: [&str; 2], hours: i64) -> Self {
        let mut menu = flag(who, "menu");
        serve(&mut menu, new);
        Self::new(story, id, menu, &["variants"], hours)
    }

    fn with(mut self, request: Request) -> Self {
        self.0.operations.push(v1::AskStep {
            description: String::new(),
            request: Some(request),
        });
        self
    }

    /// Returns the review's summary, or the refusal.
    fn submit(self, author: &Person<'_>) -> Result<String, String> {
        let request = v1::SubmitChangeRequest {
            change: Some(self.0),
            ..Default::default()
        };
        match author.call(request) {
            Ok(change) => Ok(change.review.unwrap().summary),
            Err(status) => Err(status.message().to_owned()),
        }
    }
}

#[test]
fn repeating_an_edit_moves_its_end_to_a_later_or_an_earlier_time() {
    for hours in [9, 2] {
        Story::play(1, |story| {
            let cook = story.operator();
            let feast = |id, hours| Timed::of_dishes(story, &cook, id, FEAST, hours).submit(&cook);
            cook.run(CREATE_MENU);
            feast("first", 5).unwrap();
            feast("second", 7).unwrap();
            assert_says(&feast("past", -1).unwrap_err(), "must be after");
            assert_says(
                &feast("third", hours).unwrap(),
                "Move the end of the timed change of menu",
            );
            assert_eq!(pending(&cook, "menu").len(), 1);

            story.skip(HOUR * u32::try_from(hours).unwrap() - 5 * MINUTE);
            assert_eq!(dishes(&cook), FEAST);
            story.skip(10 * MINUTE);
            assert_eq!(dishes(&cook), ["Leek", "Pie"]);
            assert_eq!(cook.json("status")["inbox"].get("items"), None);
        });
    }
}

#[test]
fn repeating_a_launch_or_a_pause_moves_its_end() {
    Story::play(1, |story| {
        let operator = story.operator();
        let served =
            || ["longer", "shorter", "paused"].map(|key| users_with(&operator, key, USERS));
        for key in ["longer", "shorter", "paused"] {
            operator.run(&format!("flag create {key}"));
        }
        operator.run("flag on paused");
        for (edit, hours) in [("on longer", 8), ("on shorter", 2), ("off paused", 2)] {
            operator.run(&format!("flag {edit} --until +5h"));
            let answer = operator.run(&format!("flag {edit} --until +{hours}h"));
            assert_says(&answer, "Move the end of the timed change");
        }
        assert_eq!(pending(&operator, "longer").len(), 1);

        story.skip(3 * HOUR);
        assert_eq!(served(), [USERS, 0, USERS]);
        story.skip(3 * HOUR);
        assert_eq!(served(), [USERS, 0, USERS]);
        story.skip(3 * HOUR);
        assert_eq!(served(), [0, 0, USERS]);
    });
}

#[test]
fn a_request_chooses_among_several_ends_and_never_moves_an_unrelated_one() {
    Story::play(1, |story| {
        let cook = story.operator();
        let edit = |id, new, hours| Timed::of_dishes(story, &cook, id, new, hours);
        cook.run(CREATE_MENU);
        edit("soup", ["Bisque", "Pie"], 3).submit(&cook).unwrap();
        let name = pending(&cook, "menu").remove(0);
        edit("main", FEAST, 5).submit(&cook).unwrap();

        let refusal = edit("which", FEAST, 9).submit(&cook).unwrap_err();
        assert_says(&refusal, "fits several running edits");
        let unrelated = Timed::new(story, "owner", flag(&cook, "menu"), &["owner"], 9);
        assert_says(
            &unrelated.submit(&cook).unwrap_err(),
            "nothing to take back",
        );

        let choice = Request::CancelSchedule(v1::CancelScheduleRequest {
            name,
            ..Default::default()
        });
        edit("chosen", FEAST, 9).with(choice).submit(&cook).unwrap();
        story.skip(6 * HOUR);
        assert_eq!(dishes(&cook), ["Bisque", "Pie"]);
        story.skip(4 * HOUR);
        assert_eq!(dishes(&cook), ["Leek", "Pie"]);
    });
}

#[test]
fn moving_an_end_needs_approval_and_the_teams_rights() {
    Story::play(1, |story| {
        let admin = story.operator().invite("admin", "--role admin");
        let cook = admin.invite("cook", "--role member --role edit");
        let guest = admin.invite("guest", "--role member --role edit");
        let chef = admin.invite("chef", "--role approve");
        admin.run("team set kitchen --member cook");
        admin.run("team set hall --member guest");
        cook.run(CREATE_MENU);
        let feast = |who: &Person<'_>, id, hours| {
            Timed::of_dishes(story, who, id, FEAST, hours).submit(who)
        };
        feast(&cook, "first", 3).unwrap();
        let end = pending(&admin, "menu");

        let refusal = feast(&guest, "outside", 20).unwrap_err();
        assert_says(&refusal, "belongs to the team kitchen");
        admin.run("change policy --require-approval");
        feast(&cook, "longer", 8).unwrap();
        assert_eq!(pending(&admin, "menu"), end);

        chef.run("change approve longer");
        story.skip(5 * HOUR);
        assert_eq!(dishes(&admin), FEAST);
        story.skip(4 * HOUR);
        assert_eq!(dishes(&admin), ["Leek", "Pie"]);
    });
}

#[test]
fn a_freeze_holds_a_moved_end_that_gives_users_the_flag() {
    Story::play(1, |story| {
        let operator = story.operator();
        operator.run("flag create till");
        operator.run("flag on till");
        operator.run("flag off till --until +3d");
        operator.run("freeze add --for 1d --reason stocktaking");
        operator.run("flag off till --until +2h");

        story.skip(5 * HOUR);
        assert_eq!(users_with(&operator, "till", USERS), 0);
        story.skip(DAY);
        assert_eq!(users_with(&operator, "till", USERS), USERS);
    });
}

#[test]
fn an_end_that_is_moved_after_approval_forgets_a_launch_that_has_ended_meanwhile() {
    Story::play(1, |story| {
        let admin = story.operator().invite("admin", "--role admin");
        let author = admin.invite("author", "--role edit");
        author.run("flag create sale");
        author.run("flag on sale --share 50% --until +2h");
        author.run("flag on sale --until +6h");
        author.run("change submit --id longer --request-approval --reason test -- flag on sale --until +9h");

        story.skip(3 * HOUR);
        admin.run("change approve longer");
        story.skip(4 * HOUR);
        assert_eq!(users_with(&admin, "sale", USERS), USERS);
        story.skip(3 * HOUR);
        assert_eq!(users_with(&admin, "sale", USERS), 0);
    });
}

#[test]
fn an_end_keeps_a_colleagues_item_takes_back_the_others_and_says_so() {
    Story::play(1, |story| {
        let admin = story.operator().invite("admin", "--role admin");
        let cook = admin.invite("cook", "--role edit");
        let viewer = admin.invite("viewer", "--role view");
        cook.run(CREATE_MENU);
        let mut menu = flag(&cook, "menu");
        serve(&mut menu, FEAST);
        menu.description = "Holidays".to_owned();
        menu.forced.insert("critic".to_owned(), "main".to_owned());
        let paths = ["variants", "description", "forced"];
        Timed::new(story, "feast", menu, &paths, 4)
            .submit(&cook)
            .unwrap();
        let end = pending(&cook, "menu").remove(0);

        let remark = "the end kept a later change of the variant main";
        let edit = "flag set menu --update --variant soup=Bisque --variant main=Duck";
        assert_says(
            &admin.run(&format!("change submit --reason test -- {edit}")),
            remark,
        );
        story.skip(5 * HOUR);
        story.restart_after(MINUTE);

        assert_eq!(dishes(&viewer), ["Leek", "Duck"]);
        let menu = flag(&viewer, "menu");
        assert!(menu.description.is_empty() && menu.forced.is_empty());
        let schedule = viewer.call(v1::GetScheduleRequest { name: end }).unwrap();
        assert_eq!(schedule.state(), v1::schedule::State::Done);
        assert_eq!(schedule.reason, remark);
        assert_says(&viewer.json("flag history menu").to_string(), remark);
        assert_says(&viewer.json("status")["inbox"].to_string(), remark);
        assert_says(&viewer.run("change show feast"), remark);
    });
}

#[test]
fn an_end_leaves_a_rule_that_a_colleague_gave_to_other_users_and_removes_its_other_rules() {
    Story::play(1, |story| {
        let operator = story.operator();
        operator.run("flag create fair");
        let fair = v1::Flag {
            rules: rules(&[
                r#"north: country = "NO" -> on"#,
                r#"south: country = "PT" -> on"#,
            ]),
            ..flag(&operator, "fair")
        };
        Timed::new(story, "fair", fair, &["rules"], 4)
            .submit(&operator)
            .unwrap();
        operator.run(
            r#"flag set fair --update --rule 'north: country = "SE" -> on' --rule 'south: country = "PT" -> on'"#,
        );

        story.skip(5 * HOUR);
        let served = ["NO", "SE", "PT"]
            .map(|country| users_in_country_with(&operator, country, "fair", USERS));
        assert_eq!(served, [0, USERS, 0]);
        let inbox = operator.json("status")["inbox"].to_string();
        assert_says(
            &inbox,
            "kept a later change of the rule for users where country is",
        );
    });
}

#[test]
fn an_end_fails_whole_if_a_part_of_it_is_invalid_or_raises_exposure() {
    Story::play(1, |story| {
        let operator = story.operator();

        // The end would remove the variant that the colleague's override serves.
        operator.run(CREATE_MENU);
        let mut menu = flag(&operator, "menu");
        menu.variants.insert("cake".to_owned(), "Stollen".into());
        menu.forced.insert("critic".to_owned(), "main".to_owned());
        Timed::new(story, "cake", menu, &["variants", "forced"], 4)
            .submit(&operator)
            .unwrap();
        operator.run("flag force menu --unit critic --variant cake --yes");

        // The end would bring back a rule.
        operator.run("flag create lane");
        operator.run(r#"flag on lane --for 'country = "FR"'"#);
        let lane = v1::Flag {
            rules: Vec::new(),
            description: "Closed".to_owned(),
            ..flag(&operator, "lane")
        };
        Timed::new(story, "closed", lane, &["rules", "description"], 4)
            .submit(&operator)
            .unwrap();
        operator.run("flag set lane --update --description Broken --yes");

        let versions = || ["menu", "lane"].map(|key| flag(&operator, key).flag_version);
        let before = versions();
        story.skip(5 * HOUR);
        assert_eq!(versions(), before);
        let inbox = operator.json("status")["inbox"].to_string();
        for told in [
            "menu was not taken back",
            "the override of critic",
            "lane was not taken back",
            "the description",
        ] {
            assert_says(&inbox, told);
        }
    });
}

#[test]
fn an_end_reaches_the_users_outside_an_experiments_audience() {
    Story::play(1, |story| {
        let cook = story.operator();
        let start_test = |key: &str| {
            cook.run(&format!(
                r#"experiment run {key} --metric order --for 'country = "DE"' --variant stew"#
            ));
        };
        for key in ["lunch", "dinner"] {
            cook.run(&format!(
                "flag create {key} --variant pie --variant stew --variant goose"
            ));
        }

        cook.run("flag on lunch --variant goose --until +1h");
        start_test("lunch");
        start_test("dinner");
        let mut dinner = flag(&cook, "dinner");
        dinner.default_variant = Some("goose".to_owned());
        Timed::new(story, "feast", dinner, &["default_variant"], 1)
            .submit(&cook)
            .unwrap();

        let outside = || {
            ["lunch", "dinner"]
                .map(|key| cook.json(&format!("flag get {key}"))["rules"][0]["variant"].clone())
        };
        assert_eq!(outside(), ["goose", "goose"]);
        story.skip(HOUR + 5 * MINUTE);
        assert_eq!(outside(), ["pie", "pie"]);
    });
}
