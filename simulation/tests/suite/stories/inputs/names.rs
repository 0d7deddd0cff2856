//! A misspelt name is refused or warned of, wherever a call or one of its options has a name.

use std::collections::BTreeSet;

use super::options::{HOME, pair, rehearsed};
use super::script::SCRIPT;
use super::world::World;
use super::{Tally, chosen};

/// Swaps two different letters in the middle, or doubles the last one of a short name.
fn slip(name: &str) -> String {
    let mut letters: Vec<char> = name.chars().collect();
    match (2..letters.len().saturating_sub(1)).find(|at| letters[*at] != letters[at + 1]) {
        Some(at) => letters.swap(at, at + 1),
        None => letters.extend(letters.last().copied()),
    }
    letters.into_iter().collect()
}

/// A line in which one name is misspelt.
struct Misspelt {
    /// The option that has the name, or the name itself in a positional argument.
    place: String,
    slip: String,
    line: String,
}

fn misspellings(path: &str, line: &str) -> Vec<Misspelt> {
    let is_border = |letter: char| !(letter.is_alphanumeric() || "-<>/".contains(letter));
    let mut all = Vec::new();
    for name in SCRIPT.names() {
        for (at, _) in line.match_indices(name).filter(|(at, _)| *at > path.len()) {
            let (before, rest) = line.split_at(at);
            let after = &rest[name.len()..];
            if !before.ends_with(is_border) || !(after.is_empty() || after.starts_with(is_border)) {
                continue;
            }

            let option = before
                .split(' ')
                .rfind(|word| word.starts_with("--") && word.len() > 2);
            all.push(Misspelt {
                place: option.unwrap_or(name).to_owned(),
                slip: slip(name),
                line: format!("{before}{}{after}", slip(name)),
            });
        }
    }
    all
}

#[test]
fn every_misspelt_name_is_refused_or_warned_of() {
    let mut tally = Tally::new("names");
    World::play_all(&HOME, chosen(), |world, (command, call), _| {
        if world.attempt(&rehearsed(command, &call.line)).exit_code != 0 {
            return false;
        }

        let options = command.options.iter();
        let with_options = options
            .filter(|(option, _)| !SCRIPT.exempts("options", &format!("{} {option}", command.path)))
            .filter_map(|(option, value)| Some(pair(call, option, value)?.1));
        let mut seen = BTreeSet::new();
        for line in [call.line.clone()].into_iter().chain(with_options) {
            let mut new = misspellings(&command.path, &line);
            new.retain(|misspelt| !seen.contains(&(misspelt.place.clone(), misspelt.slip.clone())));
            if new.is_empty() {
                continue;
            }

            // Only a call that works shows whether the slip is what gets it refused.
            let healthy = world.attempt(&rehearsed(command, &line));
            if healthy.exit_code != 0 {
                continue;
            }
            if healthy.stderr.contains("did you mean") {
                tally.fail(
                    &line,
                    &format!("a right name is doubted: {}", healthy.stderr),
                );
            }

            for Misspelt { place, slip, line } in new {
                let case = format!("{} {place}", command.path);
                seen.insert((place, slip.clone()));
                if !tally.admits(&case) {
                    continue;
                }

                let output = world.attempt(&rehearsed(command, &line));
                let doubts = |line: &str| {
                    let signs = ["did you mean", "Did you mean", "is not known"];
                    line.contains(&slip) && signs.iter().any(|sign| line.contains(sign))
                };
                let is_named = output.stderr.contains(&slip) || output.stdout.lines().any(doubts);
                if output.exit_code == 0 && !is_named {
                    tally.fail(
                        &case,
                        &format!("{line}\n{}{}", output.stderr, output.stdout),
                    );
                }
            }
        }
        true
    });
    tally.finish();
}
