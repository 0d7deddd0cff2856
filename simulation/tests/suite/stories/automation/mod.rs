//! Automation stays within its limits, and can be undone.
//!
//! Generated stories run every policy and a campaign, and compare what users get with what people and guardrails decided.

mod checks;
mod crowd;
mod examples;
mod limits;
mod shop;
mod steps;

use featureops_server::config::NodeConfig;
use featureops_simulation::story::Story;

use self::shop::Shop;
use self::steps::{Design, Step};
use super::generated::{self, Failure};

fn play_in(story: &Story, design: Design, steps: &[Step]) -> Result<(), Failure> {
    let mut shop = Shop::open(story, design);
    let failure = |shop: &Shop<'_>, steps_played, problem: String| Failure {
        steps_played,
        transcript: format!("{}FAILED: {problem}", shop.transcript),
    };

    for (index, step) in steps.iter().enumerate() {
        shop.take(*step)
            .map_err(|problem| failure(&shop, index + 1, problem))?;
    }
    shop.check_replays()
        .map_err(|problem| failure(&shop, steps.len(), problem))?;

    if std::env::var_os("FEATUREOPS_TRANSCRIPTS").is_some() {
        println!("{}", shop.transcript);
    }
    Ok(())
}

fn play(seed: u64, steps: &[Step]) -> Result<(), Failure> {
    let design = Design::of(seed);
    if design.keeps_history {
        Story::play(seed, |story| play_in(story, design, steps))
    } else {
        Story::play_on(NodeConfig::default(), seed, |story| {
            play_in(story, design, steps)
        })
    }
}

#[test]
fn exclusions_hold_and_reverts_undo_their_own_decision() {
    generated::check(featureops_testkit::count(16, 500), steps::draw, play);
}
