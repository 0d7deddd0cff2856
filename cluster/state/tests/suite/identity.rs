//! Links, message ids and the history's buffer under random traffic.

use featureops_proto::log::entry::Command;
use featureops_proto::log::{self, ExposureFact, LinkFact, OutcomeFact};
use featureops_proto::v1::{HistorySettings, Verdict};
use featureops_state::State;
use featureops_state::history::HISTORY;
use featureops_state::replay::levels;
use featureops_state::store::{CLUSTER, put_record};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::driver::{Driver, batch, exposure, outcome};

const IDS: u64 = 24;

/// Even seeds play the first rules for links, and odd ones the current rules.
fn running(seed: u64) -> (Driver, u32) {
    let mut driver = Driver::new();
    driver.raise([levels::HISTORY, levels::UNIFIED_IDS][seed as usize % 2]);
    driver.done(put_record(
        CLUSTER,
        HISTORY,
        &HistorySettings {
            enabled: true,
            ..Default::default()
        },
        "",
    ));
    let experiment = driver.running();
    (driver, experiment)
}

fn hash(id: u64) -> u64 {
    (id + 1).wrapping_mul(0x9E37_79B9_7F4A_7C15)
}

/// Any id may be a device or a user, so chains, cycles and shared devices all occur.
fn command(driver: &Driver, experiment: u32, seed: u64, step: u64) -> Command {
    let draw = |purpose: u8, below: u64| xxh3_64_with_seed(&[purpose], seed << 32 | step) % below;
    let unit_hash = hash(draw(0, IDS));
    let other = hash(draw(1, IDS));
    let anonymous_hash = if draw(2, 3) == 0 && other != unit_hash {
        other
    } else {
        0
    };

    let mut events = log::Batch {
        from_browser: draw(3, 2) == 0,
        message_ids: vec![draw(4, 200)],
        ..batch("shop", step + 1)
    };

    events
        .links
        .extend((anonymous_hash != 0).then_some(LinkFact {
            anonymous_hash,
            user_hash: unit_hash,
            ..Default::default()
        }));

    match draw(5, 20) {
        0 => {
            let parent = "environments/production".to_owned();
            return Command::EraseUnit(log::EraseUnit {
                parent,
                unit_key_id: 7,
                unit_hash,
                ..Default::default()
            });
        }
        1..8 => {
            let arm = draw(6, 2) as u32;
            let second = draw(7, 60) as u32 + 1;
            events.exposures.push(ExposureFact {
                experiment,
                arm,
                unit_hash,
                anonymous_hash,
                second,
                ..Default::default()
            });
        }
        _ => {
            let metric = driver.metric("revenue");
            events.outcomes.push(OutcomeFact {
                metric,
                unit_hash,
                anonymous_hash,
                value: 1,
                ..Default::default()
            });
        }
    }

    Command::Ingest(log::Ingest {
        batches: vec![events],
    })
}

#[test]
fn a_node_that_restarts_from_snapshots_agrees_with_one_that_does_not() {
    for seed in 0..20 {
        let (mut steady, experiment) = running(seed);
        let (mut restarted, _) = running(seed);
        for step in 0..150 {
            let command = command(&steady, experiment, seed, step);
            assert_eq!(
                steady.command(command.clone()),
                restarted.command(command),
                "seed {seed}, step {step}"
            );

            steady.tick(2_000);
            restarted.tick(2_000);
            steady.state.check().unwrap();
            restarted.state = State::from_sections(&restarted.state.sections()).unwrap();
            assert_eq!(
                steady.state.digest(),
                restarted.state.digest(),
                "seed {seed}, step {step}"
            );
        }

        assert!(steady.state.outbox(HISTORY).unwrap().entries().count() > 10);
    }
}

#[test]
fn no_event_counts_twice_however_ids_are_linked() {
    for seed in 0..100 {
        let (mut driver, experiment) = running(seed);
        let mut sent = std::collections::BTreeSet::new();
        for step in 0..150 {
            let Command::Ingest(ingest) = command(&driver, experiment, seed, step) else {
                continue;
            };
            let events = &ingest.batches[0];
            sent.extend(
                events
                    .outcomes
                    .first()
                    .map(|_| match events.message_ids[0] {
                        0 => (0, step),
                        id => (id, 0),
                    }),
            );

            driver.ingest(ingest.batches);
        }

        let view = driver.state.experiment_view("production", "e").unwrap();
        let slot = view
            .inputs
            .metrics
            .iter()
            .find(|input| input.metric == "revenue")
            .unwrap()
            .slot as usize;

        let counted: i128 = view.arms.iter().map(|arm| arm.sums[slot]).sum();
        assert!(
            (1..=sent.len() as i128).contains(&counted),
            "seed {seed}: {counted} of {}",
            sent.len()
        );
    }
}

/// Links a device to its user, and then enrolls the user. Returns the verdict on an event of the device.
fn verdict_after_early_link(level: u32, between: impl FnOnce(&mut Driver)) -> Vec<Verdict> {
    let mut driver = Driver::at_level(level);
    let experiment = driver.running();
    driver.send(|batch| {
        batch.links.push(LinkFact {
            anonymous_hash: hash(0),
            user_hash: hash(1),
            ..Default::default()
        })
    });
    between(&mut driver);

    let now_ms = driver.state.log_time_ms();
    let metric = driver.metric("revenue");
    driver.send(|batch| {
        batch
            .exposures
            .push(exposure(experiment, 0, hash(1), now_ms))
    });
    driver.send(|batch| batch.outcomes.push(outcome(metric, hash(0), 1, now_ms)))
}

#[test]
fn an_early_link_survives_a_snapshot_and_older_logs_replay_without_it() {
    let verdicts = |level| verdict_after_early_link(level, Driver::restart);
    assert!(!verdicts(levels::UNIFIED_IDS).contains(&Verdict::Waiting));
    assert_eq!(verdicts(levels::UNIFIED_IDS - 1), [Verdict::Waiting]);
}

#[test]
fn an_erasure_forgets_the_early_links_of_its_own_environment_only() {
    let verdicts = |environment: &str| {
        verdict_after_early_link(levels::UNIFIED_IDS, |driver| {
            let mut flag = crate::driver::boolean_flag("other");
            flag.name = "environments/staging/flags/other".to_owned();
            driver.done(Command::SetFlag(log::SetFlag {
                flag: Some(flag),
                etag: String::new(),
            }));
            driver.done(Command::EraseUnit(log::EraseUnit {
                parent: format!("environments/{environment}"),
                unit_key_id: 7,
                unit_hash: hash(1),
                ..Default::default()
            }));
        })
    };
    assert!(!verdicts("staging").contains(&Verdict::Waiting));
    assert_eq!(verdicts("production"), [Verdict::Waiting]);
}

#[test]
fn a_snapshot_remembers_every_id_of_an_erasure() {
    let mut driver = Driver::at_level(levels::SHARED_POSITIONS);
    let link = |device| LinkFact {
        anonymous_hash: hash(device),
        user_hash: hash(0),
        ..Default::default()
    };
    driver.send(|batch| batch.links = vec![link(1), link(2)]);
    driver.done(crate::driver::erase(hash(0)));
    driver.restart();

    let is_remembered = |id| driver.state.erased_ms("production", hash(id)).is_some();
    assert_eq!([0, 1, 2, 3].map(is_remembered), [true, true, true, false]);
}

#[test]
fn nodes_agree_on_earlier_erasures_once_the_level_is_raised() {
    let after_raise = |has_restarted: bool| {
        let mut driver = Driver::at_level(levels::SHARED_POSITIONS - 1);
        let link = |device| LinkFact {
            anonymous_hash: hash(device),
            user_hash: hash(0),
            ..Default::default()
        };
        driver.send(|batch| batch.links = vec![link(1), link(2)]);
        driver.done(crate::driver::erase(hash(0)));
        if has_restarted {
            driver.restart();
        }

        driver.raise(levels::SHARED_POSITIONS);
        let remembered = [0, 1, 2].map(|id| driver.state.erased_ms("production", hash(id)));
        for id in 0..3 {
            driver.done(crate::driver::erase(hash(id)));
        }
        (remembered, driver.state.digest())
    };
    assert_eq!(after_raise(false), after_raise(true));
}

#[test]
fn an_experiment_on_accounts_keeps_the_holdout_rule_that_it_started_with() {
    for (level, attribute) in [(levels::UNIFIED_IDS - 1, ""), (levels::UNIFIED_IDS, "team")] {
        let mut driver = Driver::at_level(level);
        let number = driver.run("teams", |experiment| {
            experiment.unit_attribute = "team".into()
        });
        if level < levels::UNIFIED_IDS {
            driver.raise(levels::UNIFIED_IDS);
        }

        let flag = driver.state.flag("production", "checkout").unwrap();
        assert_eq!(
            flag.allocation.unwrap().follows_sign_in,
            attribute.is_empty()
        );
        assert_eq!(driver.state.holdout_attribute(number), attribute);
    }
}
