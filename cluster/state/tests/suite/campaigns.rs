//! What the state machine enforces on campaigns, whatever their actor proposes.

mod traffic;

use featureops_proto::log::change_campaign::{Change, Empty, Review};
use featureops_proto::log::entry::Command;
use featureops_proto::log::resolve_decision::Resolution;
use featureops_proto::log::{self, Reply};
use featureops_proto::v1::campaign::State as Status;
use featureops_proto::v1::campaign_round::Outcome;
use featureops_proto::v1::decision::Action;
use featureops_proto::v1::{self, AutonomyLevel, Campaign};
use featureops_state::State;
use featureops_state::store::put_record;

use crate::driver::{Driver, agent, boolean_flag, done, refusal, system};

const FLAG: &str = "environments/production/flags/cta";
const START: Change = Change::StartRound(Empty {});
const RESUME: Change = Change::Resume(Empty {});

fn change(change: Change, etag: &str) -> Command {
    let name = "environments/production/campaigns/c".to_owned();
    Command::ChangeCampaign(log::ChangeCampaign {
        name,
        etag: etag.to_owned(),
        change: Some(change),
        ideas: Vec::new(),
    })
}

fn definition() -> Campaign {
    Campaign {
        flag: "cta".to_owned(),
        primary_metric: "conversion".to_owned(),
        no_approval: true,
        min_duration_seconds: 1,
        ..Default::default()
    }
}

fn proposal(texts: &[&str]) -> Change {
    let variants = texts.iter().map(|&text| v1::CampaignVariant {
        variant: text.to_owned(),
        value: Some(text.into()),
        ..Default::default()
    });
    Change::Propose(v1::CampaignRound {
        variants: variants.collect(),
        ..Default::default()
    })
}

struct Site(Driver);

impl Site {
    fn new(campaign: Campaign) -> Self {
        let mut driver = Driver::new();
        driver.furnish();
        let variants = [("off".to_owned(), "Buy".into())].into();
        let flag = v1::Flag {
            r#type: v1::ValueType::String.into(),
            variants,
            ..boolean_flag("cta")
        };

        driver.done(Command::SetFlag(log::SetFlag {
            flag: Some(flag),
            ..Default::default()
        }));

        let create = change(Change::Create(campaign), "");
        assert_eq!(driver.refused(create.clone()), "FEATURE_LEVEL_TOO_LOW");
        driver.raise(4);
        assert_eq!(
            refusal(driver.command_as(agent(), create.clone())).code,
            "NOT_PERMITTED"
        );

        driver.done(create);
        Self(driver)
    }

    fn campaign(&self) -> Campaign {
        let stored = self.0.state.stored::<Campaign>("production", "c").unwrap();
        Campaign {
            etag: stored.etag,
            ..stored.value
        }
    }

    fn flag(&self) -> v1::Flag {
        self.0.state.flag("production", "cta").unwrap()
    }

    /// Takes a step as the actor, on a node that was just restored from a snapshot.
    fn step(&mut self, step: Change) -> Reply {
        let restored = State::from_sections(&self.0.state.sections()).unwrap();
        assert_eq!(restored.digest(), self.0.state.digest());
        restored.check().unwrap();
        self.0.state = restored;
        let command = change(step, &self.campaign().etag);
        self.0.command_as(system(), command)
    }

    fn start(&mut self, texts: &[&str]) {
        done(self.step(proposal(texts)));
        done(self.step(START));
        self.assign_owner();
    }

    fn assign_owner(&mut self) {
        let experiment = self.flag().allocation.unwrap().experiment_number;
        let assignments = vec![log::assign_owners::Assignment {
            experiment,
            node: 1,
            from_epoch: None,
        }];
        self.0
            .done(Command::AssignOwners(log::AssignOwners { assignments }));
    }

    fn end(&mut self) {
        done(self.step(Change::EndRound(Default::default())));
    }

    fn decide(&mut self, action: Action, variant: &str, weights: &[u32]) -> Reply {
        self.0.tick(6_000);
        let (stamp, decision) = self
            .0
            .reallocation(self.flag().allocation.unwrap().experiment_number, weights);
        self.0.submit(
            stamp,
            v1::Decision {
                action: action.into(),
                variant: variant.to_owned(),
                ..decision
            },
        )
    }

    /// Returns the promotion's name.
    fn ship(&mut self, variant: &str) -> String {
        self.start(&[variant]);
        done(self.decide(
            Action::Reallocate,
            variant,
            &self.flag().allocation.unwrap().weights_basis_points,
        ));
        let promotion = done(self.decide(Action::Promote, variant, &[]));
        self.end();
        promotion.decision
    }
}

#[test]
fn a_step_takes_effect_once_and_not_after_a_persons_command() {
    let mut site = Site::new(definition());
    let propose = change(proposal(&["a", "b", "c"]), &site.campaign().etag);
    assert_eq!(site.0.refused(propose.clone()), "NOT_PERMITTED");
    done(site.0.command_as(system(), propose.clone()));
    assert_eq!(refusal(site.0.command_as(system(), propose)).code, "FENCED");

    assert_eq!(
        refusal(site.0.command_as(system(), change(START, ""))).code,
        "FENCED"
    );

    assert_eq!(
        site.0.refused(change(Change::Pause(String::new()), "r1")),
        "ETAG_MISMATCH"
    );

    let start = change(START, &site.campaign().etag);
    site.0.done(change(Change::Pause(String::new()), ""));
    assert_eq!(refusal(site.0.command_as(system(), start)).code, "FENCED");
    assert_eq!(refusal(site.step(START)).code, "WRONG_STATE");
    assert_eq!(refusal(site.step(RESUME)).code, "NOT_PERMITTED");
    assert_eq!(
        site.0
            .refused(put_record("production", "c", &definition(), "")),
        "NOT_PERMITTED"
    );

    site.0.done(change(RESUME, ""));
    done(site.step(START));
    assert_eq!(
        site.flag().allocation.unwrap().weights_basis_points,
        [8_002, 666, 666, 666]
    );

    site.0.done(change(Change::Stop(Empty {}), ""));
    assert_eq!(
        (
            site.flag().allocation,
            site.flag().autonomy.unwrap().growth()
        ),
        (None, AutonomyLevel::A2Recommend)
    );
}

#[test]
fn generated_text_needs_a_persons_approval() {
    let mut site = Site::new(Campaign {
        no_approval: false,
        ..definition()
    });

    done(site.step(proposal(&["a", "b", "c"])));
    assert_eq!(refusal(site.step(START)).code, "NOT_PERMITTED");
    let review = change(
        Change::Review(Review {
            rejected_variants: vec!["b".to_owned()],
        }),
        "",
    );

    assert_eq!(
        refusal(site.0.command_as(agent(), review.clone())).code,
        "NOT_PERMITTED"
    );

    site.0.done(review);
    done(site.step(START));
    assert_eq!(site.flag().allocation.unwrap().variants, ["off", "a", "c"]);
    site.end();
    assert_eq!(
        refusal(site.step(proposal(&["b"]))).code,
        "INVALID_ARGUMENT"
    );

    site.start(&["a"]);
}

#[test]
fn the_holdout_and_the_cap_bind_the_bandit() {
    let mut site = Site::new(definition());
    site.ship("a");
    site.start(&["b"]);
    assert_eq!(
        refusal(site.decide(Action::Reallocate, "", &[8_000, 2_000, 0])).code,
        "NOT_PERMITTED"
    );

    assert_eq!(
        refusal(site.decide(Action::Reallocate, "", &[7_000, 2_500, 500])).code,
        "OVER_CAP"
    );

    done(site.decide(Action::Reallocate, "", &[8_500, 1_000, 500]));
    let allocation = site.flag().allocation.unwrap();
    assert_eq!(allocation.variants, ["a", "b", "off"]);
    assert_eq!(
        allocation.runs[0],
        v1::Run {
            arm: 2,
            length: 500
        }
    );
}

#[test]
fn a_promotion_that_is_reverted_during_the_next_round_is_not_redone() {
    let mut site = Site::new(definition());
    site.ship("a");
    let name = site.ship("b");
    site.start(&["c"]);
    site.0.done(Command::ResolveDecision(log::ResolveDecision {
        name,
        resolution: Resolution::Revert.into(),
        ..Default::default()
    }));

    assert_eq!(
        (site.flag().default_variant(), site.flag().allocation),
        ("a", None)
    );

    let outcomes: Vec<_> = site
        .campaign()
        .rounds
        .iter()
        .map(v1::CampaignRound::outcome)
        .collect();

    assert_eq!(
        outcomes,
        [Outcome::Shipped, Outcome::Reverted, Outcome::Canceled]
    );

    assert_eq!(site.campaign().state(), Status::Paused);
    site.0.done(change(RESUME, ""));
    assert_eq!(
        refusal(site.step(proposal(&["b"]))).code,
        "INVALID_ARGUMENT"
    );

    site.start(&["d"]);
}

#[test]
fn harm_pauses_the_campaign_and_blocks_the_variant() {
    let mut site = Site::new(definition());
    site.start(&["a", "b"]);
    done(site.decide(Action::Trip, "b", &[]));
    site.end();
    assert_eq!(
        (site.campaign().state(), site.campaign().rounds[0].outcome()),
        (Status::Paused, Outcome::Harm)
    );

    assert_eq!(site.0.refused(change(RESUME, "")), "TRIPPED");
    site.0.done(Command::ResumeFlag(log::ResumeFlag {
        name: FLAG.to_owned(),
        ..Default::default()
    }));

    site.0.done(change(RESUME, ""));
    assert_eq!(
        refusal(site.step(proposal(&["b"]))).code,
        "INVALID_ARGUMENT"
    );

    site.start(&["a"]);
}

#[test]
fn a_round_that_cannot_start_changes_nothing() {
    let mut site = Site::new(definition());
    let before = site.flag();
    done(site.step(proposal(&["a", "a"])));
    assert_eq!(refusal(site.step(START)).code, "INVALID_ARGUMENT");
    assert_eq!(
        (site.flag(), site.0.state.experiment_by_number(1)),
        (before, None)
    );
}

#[test]
fn a_long_campaign_keeps_its_flag_small_and_stops_at_its_last_round() {
    let mut site = Site::new(Campaign {
        max_rounds: 15,
        ..definition()
    });
    for round in 0..15 {
        let texts = [0, 1, 2, 3, 4].map(|variant| format!("v{round}-{variant}"));
        site.start(&texts.each_ref().map(String::as_str));
        site.end();
    }
    assert_eq!(
        (site.flag().variants.len(), site.campaign().state()),
        (32, Status::Stopped)
    );
}

#[test]
fn a_persons_texts_leave_the_flag_only_when_it_is_full() {
    let mut site = Site::new(definition());
    let add = |texts: &[String]| {
        let idea = |text: &String| v1::CampaignVariant {
            variant: text.clone(),
            value: Some(text.as_str().into()),
            ..Default::default()
        };
        Command::ChangeCampaign(log::ChangeCampaign {
            name: "environments/production/campaigns/c".to_owned(),
            change: Some(RESUME),
            ideas: texts.iter().map(idea).collect(),
            ..Default::default()
        })
    };
    let texts_of =
        |kind: &str, round: usize| [0, 1, 2, 3, 4].map(|at| format!("{kind}{round}-{at}"));
    let play = |site: &mut Site, texts: [String; 5]| {
        site.start(&texts.each_ref().map(String::as_str));
        site.end();
    };

    let first = texts_of("typed", 0);
    assert_eq!(site.0.refused(add(&first)), "FEATURE_LEVEL_TOO_LOW");
    site.0.raise(10);
    assert_eq!(
        refusal(site.0.command_as(agent(), add(&first))).code,
        "NOT_PERMITTED"
    );
    site.0.done(add(&first));
    play(&mut site, first);

    for round in 0..8 {
        play(&mut site, texts_of("generated", round));
    }
    let variants = site.flag().variants;
    assert!(variants.contains_key("typed0-0") && !variants.contains_key("generated0-0"));
    assert_eq!(variants.len(), 32);

    for round in 1..13 {
        site.0.done(add(&texts_of("typed", round)));
        play(&mut site, texts_of("typed", round));
    }
    let variants = site.flag().variants;
    assert!(variants.contains_key("off") && !variants.contains_key("typed0-0"));
    assert_eq!(variants.len(), 64);
}

#[test]
fn below_level_five_rounds_rotate_their_buckets_and_store_no_new_fields() {
    let results = v1::CampaignResults {
        early: true,
        undecided: vec!["a".to_owned()],
        ..Default::default()
    };

    let mut site = Site::new(definition());
    let mut round = |level: Option<u32>| {
        level.into_iter().for_each(|level| site.0.raise(level));
        site.start(&["a"]);
        let allocation = site.flag().allocation.unwrap();
        done(site.step(Change::EndRound(results.clone())));
        (
            allocation.salt,
            allocation.runs[0].length,
            site.campaign().rounds.pop().unwrap().results.unwrap(),
        )
    };

    assert_eq!(
        round(None),
        (String::new(), 500 + 2_503, Default::default())
    );

    // The holdout would lose its users to a salt.
    assert_eq!(
        round(Some(5)),
        (String::new(), 500 + 2 * 2_503, results.clone())
    );
}

#[test]
fn before_the_raise_the_barrier_holds_a_generated_price() {
    let mut site = Site(Driver::at_level(10));
    let price = v1::Flag {
        r#type: v1::ValueType::Number.into(),
        variants: [("off".to_owned(), 50.0_f64.into())].into(),
        ..boolean_flag("price")
    };
    site.0.done(Command::SetFlag(log::SetFlag {
        flag: Some(price),
        ..Default::default()
    }));

    let campaign = Campaign {
        flag: "price".to_owned(),
        no_approval: false,
        ..definition()
    };
    site.0.done(change(Change::Create(campaign), ""));
    let variant = v1::CampaignVariant {
        variant: "cheaper".to_owned(),
        value: Some(45.0_f64.into()),
        ..Default::default()
    };
    done(site.step(Change::Propose(v1::CampaignRound {
        variants: vec![variant],
        ..Default::default()
    })));

    let start = log::Entry {
        command: Some(change(START, "")),
        ..Default::default()
    };
    assert!(!site.0.state.can_store(&start));
    site.0.done(change(Change::Review(Review::default()), ""));
    assert!(site.0.state.can_store(&start));
}
