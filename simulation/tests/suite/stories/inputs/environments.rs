//! A command in one environment neither changes nor shows another, or says that it covers them all.

use serde_json::Value;

use super::options::{difference, rehearsed};
use super::script::Command;
use super::world::World;
use super::{Tally, chosen};

/// Staging comes first, so that the numbers in the calls are its own.
const BOTH: [&str; 2] = ["staging", "production"];
const UNKNOWN: &str = "stagng";
/// The exit code of a write that refuses an environment, because it would change them all.
const USAGE: u8 = 2;
/// How a command says that the environment does not limit it.
const DISCLAIMERS: [&str; 2] = ["covers all environments", "--environment has no effect"];

/// The number and resource of the caller's latest audit records.
fn records(world: &World<'_>) -> Vec<(String, String)> {
    let listed = world
        .attempt("-o json audit list --by admin --limit 8")
        .stdout;
    let listed: Value = serde_json::from_str(&listed).unwrap();
    let records = listed["records"].as_array().unwrap().iter();
    records
        .map(|record| (record["number"].to_string(), record["resource"].to_string()))
        .collect()
}

fn check(world: &World<'_>, command: &Command, line: &str) -> Result<(), String> {
    let run_in = |id: &str, line: &str| world.attempt(&format!("--environment {id} {line}"));
    let rehearsal = rehearsed(command, line);
    let known = run_in("staging", &rehearsal);
    let unknown = run_in(UNKNOWN, &rehearsal);

    if DISCLAIMERS.iter().any(|words| known.stderr.contains(words)) {
        // A measured time can be the same twice by chance, but a real difference shows every time.
        let differs = |_| {
            let [first, other, second] =
                ["staging", UNKNOWN, "staging"].map(|id| run_in(id, &rehearsal).stdout);
            difference(&other, &first, &second).is_some()
        };
        if (0..4).all(differs) {
            return Err("it disclaims the environment, but depends on it".to_owned());
        }
        return Ok(());
    }

    if unknown.exit_code == 0 && !unknown.stderr.contains(UNKNOWN) {
        return Err(format!(
            "an unknown environment is not named: {}",
            unknown.stdout
        ));
    }
    let is_read = !command.has_dry_run();
    if is_read && unknown.stdout == known.stdout && known.stdout.lines().count() > 1 {
        return Err(format!(
            "it shows the same in every environment: {}",
            known.stdout
        ));
    }

    let records_before = records(world);
    let definitions = world.attempt("export").stdout;
    let output = if is_read {
        known
    } else {
        // An earlier command may have started something that this one ends.
        run_in("staging", &format!("--yes {line}"))
    };
    let text = world.text(&output);
    if output.exit_code != 0 {
        return Err(format!("only its dry run works: {text}"));
    }
    if let Some(line) = text.lines().find(|line| line.contains("production")) {
        return Err(format!("it shows production: {line}"));
    }

    let mut written = records(world);
    written.retain(|record| !records_before.contains(record));
    if let Some((_, resource)) = written.iter().find(|(_, name)| !name.contains("/staging")) {
        return Err(format!("it writes {resource}"));
    }
    if world.attempt("export").stdout != definitions {
        return Err("it changes production".to_owned());
    }
    Ok(())
}

#[test]
fn every_command_keeps_to_its_environment_or_says_so() {
    let mut tally = Tally::new("environments");
    World::play_all(&BOTH, chosen(), |world, (command, call), is_fresh| {
        if is_fresh {
            world.run_section("only in production", "production");
        }

        let rehearsal = format!("--environment staging {}", rehearsed(command, &call.line));
        let output = world.attempt(&rehearsal);
        let is_disclaimed = DISCLAIMERS
            .iter()
            .any(|words| output.stderr.contains(words));
        let is_refused_for_scope = output.exit_code == USAGE && is_disclaimed;
        if output.exit_code != 0 && !is_refused_for_scope {
            if is_fresh {
                tally.fail(&call.line, &format!("it does not work: {}", output.stderr));
            }
            return false;
        }

        if tally.admits(&command.path)
            && let Err(why) = check(world, command, &call.line)
        {
            tally.fail(&command.path, &why);
        }
        true
    });
    tally.finish();
}
