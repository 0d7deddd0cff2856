//! Answers which flags have which others as prerequisites.

use std::collections::{BTreeSet, VecDeque};

use featureops_proto::v1::Flag;
use featureops_text::format::key_of;

use crate::ask::reports::counted;
use crate::caller::Caller;

/// A flag, and one of its prerequisites.
type Link<'a> = (&'a str, &'a str);

fn links(flag: &Flag) -> impl Iterator<Item = Link<'_>> {
    let needed = flag.prerequisites.iter();
    needed.map(|needed| (key_of(&flag.name), needed.flag.as_str()))
}

/// A line for each flag that the links lead to from `start`, nearest first.
fn reached(links: &[Link<'_>], start: &str) -> Vec<String> {
    let mut seen = BTreeSet::from([start]);
    let mut queue = VecDeque::from([start]);
    let mut lines = Vec::new();
    while let Some(current) = queue.pop_front() {
        for &(from, to) in links {
            if from != current || !seen.insert(to) {
                continue;
            }
            queue.push_back(to);
            lines.push(if from == start {
                to.to_owned()
            } else {
                format!("{to}, through {from}")
            });
        }
    }
    lines
}

/// Both directions for one flag. With an empty key, every flag that has a prerequisite.
pub fn give(caller: &Caller, key: &str) -> Vec<String> {
    let flags = caller.flags(false);
    if key.is_empty() {
        let line = |flag: &Flag| {
            let needed = Vec::from_iter(links(flag).map(|(_, needed)| needed)).join(", ");
            (!needed.is_empty()).then(|| format!("{}: requires {needed}", key_of(&flag.name)))
        };
        let lines = flags.iter().filter_map(line).collect();
        return counted("flag", " with a prerequisite", lines);
    }

    let needs: Vec<Link<'_>> = flags.iter().flat_map(links).collect();
    let needed_by: Vec<Link<'_>> = needs.iter().map(|&(flag, needed)| (needed, flag)).collect();
    let dependents = counted(
        "flag",
        &format!(" depending on {key}"),
        reached(&needed_by, key),
    );
    let prerequisites = counted(
        "flag",
        &format!(" that {key} depends on"),
        reached(&needs, key),
    );
    [dependents, prerequisites].concat()
}
