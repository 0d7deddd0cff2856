//! The sentences that name obstacles and their fixes. Names are quoted with backticks, which the console sets as code.

use std::collections::BTreeSet;

use featureops_proto::internal::cut::{Cut, more_text};
use featureops_proto::internal::flag::is_audience_rule;
use featureops_proto::v1::Flag;
use featureops_proto::v1::rule::Serve;
use featureops_text::format::{Decimals::Fixed, count_text, key_of, percent, plural, share_text};
use featureops_text::rule::{describe_clause, describe_rule_in_percent};

use super::{Cause, Obstacle, Obstacles, Reach};

/// Of a longer list, only the largest are named.
const NAMED_MAX: usize = 5;
const RULE_CHARS_MAX: usize = 120;

pub(super) fn no_users(flag: &Flag, obstacle: &Obstacle) -> String {
    let key = key_of(&flag.name);
    let what = match &obstacle.cause {
        Cause::Trip => format!(
            "flag `{key}` is stopped by the kill switch or a rollback, and serves `{}`",
            flag.safe_variant()
        ),
        Cause::Disabled => format!("flag `{key}` is disabled"),
        Cause::Prerequisite(wanted) => format!(
            "prerequisite `{}` is never met, because that flag is disabled or does not serve `{}`",
            wanted.flag,
            wanted.variants.join("` or `")
        ),
        _ => format!("{} takes every user first", name(flag, obstacle)),
    };
    format!(
        "no user can enter the experiment: {what}; {}",
        fixes(&[obstacle])
    )
}

pub(super) fn most_users(all: &Obstacles, known: &[&Obstacle]) -> String {
    format!("{}; {}", some_users(all, known), fixes(known))
}

pub(super) fn some_users(all: &Obstacles, known: &[&Obstacle]) -> String {
    let who = match known.iter().map(|one| one.share).sum::<f64>() {
        0.0 => "a few users".to_owned(),
        share => format!(
            "{} of {}",
            rough_share(share),
            plural(all.sampled_users as u64, "sampled user")
        ),
    };
    format!(
        "{who} cannot enter the experiment because of {}",
        list(&all.flag, known)
    )
}

pub(super) fn unknown(flag: &Flag, unknown: &[&Obstacle]) -> String {
    format!(
        "cannot tell how many users are kept out by {}; {}",
        list(flag, unknown),
        how_to_tell(unknown)
    )
}

pub(super) fn too_few(all: &Obstacles, enrolled: u64, unknown: &str) -> String {
    let enrolled = plural(enrolled, "user");
    let daily = count_text(all.daily_users);
    format!("the experiment has {enrolled}, but about {daily} a day request the flag: {unknown}")
}

pub(super) fn replaced(flag: &Flag, winner: &str) -> String {
    let reason = if flag.allocation.is_some() {
        "runs another experiment"
    } else {
        "has changed since"
    };
    format!(
        "flag `{}` {reason}, so it no longer serves `{winner}` as shipped",
        key_of(&flag.name)
    )
}

/// `share` is that of all users who get the winner, if it is known.
pub(super) fn shipping(
    all: &Obstacles,
    winner: &str,
    share: Option<f64>,
    others: &[&Obstacle],
) -> String {
    let is_off = others
        .iter()
        .any(|one| matches!(one.cause, Cause::Trip | Cause::Disabled));
    let is_exact = is_off || all.before(winner).all(|one| one.reach == Reach::Everyone);
    let unknown: Vec<&Obstacle> = all.before(winner).filter(|one| one.is_unknown()).collect();
    let caveat = if is_exact || share.is_none() || unknown.is_empty() {
        String::new()
    } else {
        let unknown = list_by(&unknown, |one| match &one.cause {
            Cause::Rule(rule) => format!("rule `{}`", rule.id),
            _ => name(&all.flag, one),
        });

        format!("; this leaves out an unknown number taken by {unknown}")
    };

    let has_audience = others.iter().any(
        |one| matches!(&one.cause, Cause::Rule(rule) if is_audience_rule(&all.flag, &rule.id)),
    );
    let who = match share {
        _ if has_audience && share.is_none_or(|share| share > 0.995) => {
            "only the experiment's audience gets".to_owned()
        }
        None => "not everyone may get".to_owned(),
        Some(0.0) if is_exact => "no user gets".to_owned(),
        Some(..0.01) => "almost no user gets".to_owned(),
        Some(share) if share > 0.995 => "nearly everyone gets".to_owned(),
        Some(share) => format!("about {} of users get", rough_share(share)),
    };

    let list = list(&all.flag, others);
    let fixes = fixes(others);
    format!("{who} `{winner}`, because of {list}{caveat}; to serve it to everyone, {fixes}")
}

fn rough_share(share: f64) -> String {
    match share {
        ..0.01 => "under 1%".to_owned(),
        _ => percent(share, Fixed(0)),
    }
}

fn list(flag: &Flag, obstacles: &[&Obstacle]) -> String {
    list_by(obstacles, |one| name(flag, one))
}

fn list_by(obstacles: &[&Obstacle], name: impl Fn(&Obstacle) -> String) -> String {
    let mut largest = obstacles.to_vec();
    largest.sort_by(|a, b| b.share.total_cmp(&a.share));
    let (names, left_out) = Cut::new(largest, NAMED_MAX).map(name).into_parts();
    let named = names.join(" and ");
    match more_text(left_out) {
        Some(more) => format!("{named} {more}"),
        None => named,
    }
}

fn name(flag: &Flag, obstacle: &Obstacle) -> String {
    match &obstacle.cause {
        Cause::Trip => format!("the stopped flag, which serves `{}`", flag.safe_variant()),
        Cause::Disabled => "the disabled flag".to_owned(),
        Cause::Overrides => plural(flag.forced.len() as u64, "user override"),
        Cause::Prerequisite(wanted) => {
            format!(
                "prerequisite `{}` (must serve `{}`)",
                wanted.flag,
                wanted.variants.join("` or `")
            )
        }
        Cause::Targeting => "the flag's JsonLogic targeting".to_owned(),
        Cause::Rule(rule) => {
            let mut text = match &rule.serve {
                Some(Serve::Split(split)) => {
                    let parts = split.variants.iter();
                    let parts = parts.map(|part| {
                        format!("{}={}", part.variant, share_text(part.weight_basis_points))
                    });
                    let clause = if rule.conditions.is_empty() {
                        "always".to_owned()
                    } else {
                        describe_clause(&rule.conditions)
                    };

                    format!("{clause} -> split {}", parts.collect::<Vec<_>>().join(","))
                }
                _ => describe_rule_in_percent(rule),
            };

            if let Some((end, _)) = text.char_indices().nth(RULE_CHARS_MAX) {
                text.replace_range(end.., "...");
            }
            format!("rule `{}` (`{text}`)", rule.id)
        }
    }
}

fn fixes(obstacles: &[&Obstacle]) -> String {
    let rules = obstacles
        .iter()
        .filter(|one| matches!(one.cause, Cause::Rule(_)))
        .count();

    let fix = |obstacle: &&Obstacle| match &obstacle.cause {
        Cause::Trip => "resume the flag".to_owned(),
        Cause::Disabled => "enable the flag".to_owned(),
        Cause::Overrides => "remove the overrides".to_owned(),
        Cause::Prerequisite(wanted) => {
            format!("change flag `{}` or remove the prerequisite", wanted.flag)
        }
        Cause::Rule(_) if rules > 1 => "remove or narrow these rules".to_owned(),
        Cause::Rule(_) => "remove or narrow the rule".to_owned(),
        Cause::Targeting => {
            "remove the targeting or make it return null for these users".to_owned()
        }
    };

    let mut fixes: Vec<String> = obstacles.iter().map(fix).collect();
    fixes.dedup();
    fixes.join(", and ")
}

/// The commands that remove the obstacles or measure them. It may be empty.
pub(super) fn hint(all: &Obstacles) -> String {
    let key = key_of(&all.flag.name);
    let has_overrides = all
        .found
        .iter()
        .any(|one| matches!(one.cause, Cause::Overrides));
    let unforce = has_overrides
        .then(|| format!("Remove the overrides with `featureops flag unforce {key} --all`."));

    let unknown: Vec<&Obstacle> = all.found.iter().filter(|one| one.is_unknown()).collect();
    let missing = unsampled_attributes(&unknown).join(",");
    let sample = (!missing.is_empty())
        .then(|| format!("To measure it, run `featureops impact sample --add {missing}`."));

    Vec::from_iter(unforce.into_iter().chain(sample)).join(" ")
}

fn unsampled_attributes<'a>(unknown: &[&'a Obstacle]) -> Vec<&'a str> {
    let missing = unknown.iter().copied().flat_map(|one| match &one.reach {
        Reach::Unknown(missing) => missing.as_slice(),
        _ => &[],
    });
    Vec::from_iter(missing.map(String::as_str).collect::<BTreeSet<_>>())
}

fn how_to_tell(unknown: &[&Obstacle]) -> String {
    let missing = unsampled_attributes(unknown);
    if missing.is_empty() {
        "too few users are sampled; check again once the flag has traffic".to_owned()
    } else {
        format!(
            "to measure it, an operator must add {} to the sampled attributes",
            missing.join(", ")
        )
    }
}
