//! A node's heap over 120 days of steady use, on the controlled clock.
//!
//! Each day brings 1,000 new users, their orders and some edits. Each week, an experiment ends and another starts.
#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "a benchmark")]

#[path = "../../nodes/history/tests/counting/mod.rs"]
mod counting;

use featureops_proto::v1::{EvaluateRequest, Outcome, ReportActivityRequest};
use featureops_simulation::story::{DAY, MINUTE, Story};
use prost_types::Struct;

const FLAGS: usize = 20;
const DAILY_USERS: usize = 1_000;

fn serve(story: &Story, day: usize) {
    let shop = story.operator();
    let mut outcomes = Vec::new();
    for number in 0..DAILY_USERS {
        let user = format!("user-{day}-{number}");
        for flag in [format!("trial-{}", day / 7), format!("flag-{}", number % FLAGS)] {
            let context = Some(Struct { fields: [("targetingKey".to_owned(), user.as_str().into())].into() });
            shop.call(EvaluateRequest {
                environment: "production".into(),
                flag,
                context,
                ..Default::default()
            })
            .unwrap();
        }
        outcomes.extend((number % 5 == 0).then(|| Outcome {
            metric: "order".into(),
            id: user.clone(),
            unit: user,
            ..Default::default()
        }));
    }
    story.wait(MINUTE);
    shop.call(ReportActivityRequest { batch_id: format!("{day:016}"), outcomes, ..Default::default() })
        .unwrap();
}

fn main() {
    Story::play(1, |story| {
        let team = story.operator();
        for flag in 0..FLAGS {
            team.run(&format!("flag create flag-{flag}"));
        }
        for day in 0..120_usize {
            if day % 7 == 0 {
                if let Some(week) = (day / 7).checked_sub(1) {
                    team.run(&format!("experiment stop trial-{week}-test"));
                }
                team.run(&format!("flag create trial-{}", day / 7));
                team.run(&format!("experiment run trial-{} --metric order", day / 7));
            }
            team.run(&format!("flag on flag-{} --share {}%", day % FLAGS, 1 + day % 99));
            serve(story, day);
            story.skip(DAY - MINUTE);
            if day % 10 == 9 {
                // The story keeps the node's disk in memory, and a copy shows how much that takes.
                let total = counting::held();
                let (_, disk) = counting::peak(|| story.disk().copy());
                let [heap, disk] = [total - disk, disk].map(|bytes| bytes as f64 / f64::from(1 << 20));
                println!("day {}: {heap:.1} MiB, beside {disk:.1} MiB for the disk", day + 1);
            }
        }
    });
}
