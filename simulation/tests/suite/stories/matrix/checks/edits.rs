//! A write changes only what it names, and the same share means the same users.

use std::collections::{BTreeMap, BTreeSet};

use featureops_evaluation::lint;
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{EvaluationError, Flag, Reason, Rule, flag_status};
use featureops_text::format::key_of;

use super::exceptions::is_redrawn;
use super::{Finding, finding};
use crate::stories::matrix::crowd::{self, CROWD, Group, User, Users};
use crate::stories::matrix::doors::Door;
use crate::stories::matrix::step::{Record, Then};
use crate::stories::matrix::view::{CART, Served, View, audience_of};

/// A group's share may miss a stated share by this many standard deviations.
const TOLERANCE: f64 = 4.0;
/// How an answer says that it lets an overdue schedule run.
const RELEASED: &str = "no longer waits, and runs at once";

/// The users of each flag who get another variant, unless `may_move` allows that.
pub fn moved(before: &View, after: &View, may_move: impl Fn(&str, &User) -> bool) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (flag, old) in &before.served {
        let new = &after.served[flag];
        let has_moved = |user: &&User| old[user.number].variant != new[user.number].variant;
        let users: Vec<_> = CROWD
            .iter()
            .filter(has_moved)
            .filter(|user| !may_move(flag, user))
            .collect();
        if let Some(user) = users.first() {
            let [from, to] = [old, new].map(|served| served[user.number]);
            let evidence = format!(
                "{} users, such as {} ({}, {}) from '{}' ({:?}) to '{}' ({:?})",
                users.len(),
                user.key,
                user.country,
                user.plan,
                from.variant,
                from.reason,
                to.variant,
                to.reason
            );
            findings.push(finding(format!("users of {flag} moved"), evidence));
        }
    }
    findings
}

pub fn changed(before: &View, after: &View, may_change: impl Fn(&str) -> bool) -> Vec<Finding> {
    let fields = before.changed_fields(after).into_iter();
    let unnamed = fields.filter(|(path, _)| !may_change(path));
    unnamed
        .map(|(path, values)| finding(format!("{path} changed"), values))
        .collect()
}

fn starts_rollout(record: &Record) -> bool {
    record.step.operation.command.starts_with("rollout start ")
}

/// Whether the operation releases `cart` after a ship to an audience. The rule that the ship has left excludes nobody.
/// A file names no release, and has that rule wherever its author leaves it.
fn releases_after_ship(record: &Record) -> bool {
    let cart = record.before.cart();
    let operation = record.step.operation;
    let gives_share = operation.share.is_some() && operation.command.starts_with("flag on ");
    !cart.audience_rules.is_empty()
        && cart.allocation.is_none()
        && (gives_share || starts_rollout(record))
        && !matches!(record.step.door, Door::Apply | Door::FirstApply)
}

/// Whether such a release replaces the ship's rule with one that gives the audience the winner.
fn rewrites_ship(record: &Record) -> bool {
    releases_after_ship(record)
        && (record.step.operation.users == Users::EveryoneElse || starts_rollout(record))
}

/// Whether an override or another audience's rule keeps a user of the operation's audience out of its reach.
fn is_kept(record: &Record, user: &User) -> bool {
    let Record { before, after, .. } = record;
    let operation = record.step.operation;
    let old = before.users()[user.number];
    let new = after.users()[user.number];
    if let Some(variant) = before.cart().forced.get(&user.key) {
        return new.variant != variant;
    }

    let has_rule_for_all = before
        .rule("")
        .is_some_and(|rule| matches!(rule.serve, Some(Serve::Variant(_))));
    let is_ruled = old.reason == Reason::TargetingMatch
        && !has_rule_for_all
        && before.cart().targeting.is_empty();
    let audiences = [Users::Country(user.country), Users::Plan(user.plan)];
    let has_rule = |audience: &Users| before.rule(&audience.conditions().unwrap()).is_some();
    let keeps_outside = |rule: &Rule| {
        before.cart().audience_rules.contains_key(&rule.id)
            && before.serves_by_segment(rule, user, old.variant)
    };
    let is_outsider =
        before.cart().rules.iter().any(keeps_outside) && !audiences.iter().any(has_rule);
    if is_outsider && releases_after_ship(record) {
        return false;
    }
    let has_share = audiences
        .iter()
        .any(|audience| before.share(&audience.conditions().unwrap()).is_some());
    match operation.users.conditions() {
        Some(conditions) => is_ruled && old.variant == "off" && !before.excludes(&conditions),
        None => is_ruled || (before.is_serving() && has_share && operation.share != Some(100)),
    }
}

/// Whether the end of a hold has let overdue schedules run, and has said so. Their effects are those of their own steps.
pub fn has_released_schedules(record: &Record) -> bool {
    let Record { before, after, .. } = record;
    let was_holding = before.is_frozen() || before.is_held() || !before.holds.is_empty();
    was_holding
        && after.pending_schedules().count() < before.pending_schedules().count()
        && record.answer.text.contains(RELEASED)
}

/// Whether a rollout's stage has run out during the step, and an automatic decision has begun the next.
fn has_advanced_by_itself(record: &Record) -> bool {
    let Record { before, after, .. } = record;
    let rollouts = before.rollout().zip(after.rollout());
    after.decisions.len() > before.decisions.len()
        && rollouts.is_some_and(|(old, new)| old.by_time && new.basis_points > old.basis_points)
}

/// The audience of the rule that stands in for the default outside an experiment's audience, if the operation sets the default.
fn default_stand_in(record: &Record) -> Option<String> {
    let mut rules = record.before.cart().rules.iter();
    let outside = rules.find(|rule| rule.id.starts_with("outside-"))?;
    (record.step.operation.name == "default").then(|| audience_of(outside))
}

/// Whether the field is an ended experiment's audience rule that only repeated the default, and that a revert has left out.
fn is_dropped_stand_in(record: &Record, path: &str) -> bool {
    let cart = record.before.cart();
    let default = cart.default_variant.clone().map(Serve::Variant);
    let is_idle = |last: &Rule| {
        cart.audience_rules.contains_key(&last.id)
            && last.serve == default
            && path == format!("flags/cart/rules/{}", audience_of(last))
    };
    let inverse = record.step.operation.inverse_in(&record.before);

    cart.allocation.is_none()
        && cart.rules.last().is_some_and(is_idle)
        && inverse.is_some_and(|line| line.starts_with("flag revert "))
        && record.last_view().flag_field(path).is_none()
}

/// Whether the operation sets the default, which this user gets in place of a rule's variant for failing a prerequisite.
fn sets_default_behind_prerequisite(record: &Record, user: &User) -> bool {
    let before = &record.before;
    record.step.operation.name == "default"
        && !before.cart().prerequisites.is_empty()
        && before.users()[user.number].reason == Reason::Default
}

pub fn other_users(record: &Record) -> Vec<Finding> {
    if has_released_schedules(record) || has_advanced_by_itself(record) {
        return Vec::new();
    }
    let operation = record.step.operation;
    let has_audience = matches!(
        operation.users,
        Users::Country(_) | Users::Plan(_) | Users::EveryoneElse
    ) && operation.flags == [CART];
    moved(&record.before, &record.after, |flag, user| {
        // An override comes back with its flag.
        let is_forced = flag == CART
            && record
                .after
                .cart()
                .forced
                .get(&user.key)
                .is_some_and(|variant| {
                    !record.before.is_serving()
                        && variant == record.after.users()[user.number].variant
                });
        let is_named = operation.flags.contains(&flag) && operation.users.include(user);
        let follows_default = flag == CART
            && (default_stand_in(record).is_some()
                || sets_default_behind_prerequisite(record, user))
            && [&record.before, &record.after]
                .iter()
                .all(|view| view.users()[user.number].variant == view.cart().default_variant());
        is_done_for(record, flag)
            && (is_forced
                || follows_default
                || is_redrawn(&record.before, &record.after, user)
                || (is_named && !(has_audience && is_kept(record, user))))
    })
}

/// Whether the operation may have taken effect on this flag or field.
fn is_done_for(record: &Record, path: &str) -> bool {
    record.answer.is_done
        || record.step.operation.is_for_all_environments() && path.starts_with("staging/")
}

pub fn other_fields(record: &Record) -> Vec<Finding> {
    if has_released_schedules(record) || has_advanced_by_itself(record) {
        return Vec::new();
    }
    let operation = record.step.operation;
    // A campaign holds the flag's autonomy while it runs. Stopping it is a consequence, which has its own check.
    let has_campaign_stopped =
        record.before.has_active_campaign() && !record.after.has_active_campaign();
    changed(&record.before, &record.after, |path| {
        let is_returned = has_campaign_stopped && path == "flags/cart/autonomy/growth";
        let follows_default = default_stand_in(record)
            .is_some_and(|audience| path == format!("flags/cart/rules/{audience}"));
        // Behind a prerequisite, a rule for everyone has the winner in place of the default.
        let is_of_ship = ["flags/cart/defaultVariant", "flags/cart/rules/always"].contains(&path)
            || path.starts_with("flags/cart/rules/") && path.contains("country-de");
        let is_rewritten = is_of_ship && rewrites_ship(record);
        is_done_for(record, path)
            && (operation.names_field(path) || is_returned || follows_default || is_rewritten)
    })
}

/// The share of a group that gets each variant, apart from the users whom a list or an override names.
fn shares(view: &View, group: &Group) -> BTreeMap<&'static str, f64> {
    let users = &view.users()[group.users.start.max(10)..group.users.end];
    let mut shares = BTreeMap::new();
    for served in users {
        *shares.entry(served.variant).or_default() += 1.0 / users.len() as f64;
    }
    shares
}

fn share_of_on(view: &View, group: &Group) -> f64 {
    shares(view, group).get("on").copied().unwrap_or(0.0)
}

fn is_near(observed: f64, stated: f64) -> bool {
    let deviation = (stated * (1.0 - stated)).max(0.0).sqrt() / (crowd::GROUP_SIZE as f64).sqrt();
    (observed - stated).abs() <= TOLERANCE * deviation + 1e-6
}

/// An alarm either leaves the rules alone, or returns a rollout's users to its control and leaves the kill switch alone.
fn effect_of_alarm(record: &Record) -> Vec<Finding> {
    let Record { before, after, .. } = record;
    let has_undone = after.cart().rollout_undone && !before.cart().rollout_undone;
    let (true, Some(rollout)) = (has_undone, after.rollout()) else {
        return changed(before, after, |path| {
            !path.starts_with("flags/cart/rules") || has_advanced_by_itself(record)
        });
    };

    let mut findings = changed(before, after, |path| !path.starts_with("flags/cart/trip"));
    findings.extend(moved(before, after, |flag, user| {
        let [from, to] = [before, after].map(|view| view.users()[user.number].variant);
        flag != CART || (from == rollout.variant && to == rollout.control)
    }));
    findings
}

pub fn effect(record: &Record) -> Vec<Finding> {
    let Record { before, after, .. } = record;
    let operation = record.step.operation;
    let mut findings = Vec::new();
    if !record.answer.is_done || has_released_schedules(record) {
        return findings;
    }
    if operation.name == "alarm" {
        findings.extend(effect_of_alarm(record));
    }
    if let Some((path, wanted)) = operation.sets
        && after.flag_field(path).as_deref() != Some(wanted)
    {
        findings.push(finding(format!("{path} was not set"), &record.answer.text));
    }
    if operation.name == "member" && after.served["wallet"][5].variant != "on" {
        findings.push(finding("the user was not added", &record.answer.text));
    }

    // A switch that is set under the kill switch shows only after the resume.
    if after.cart().trip.is_some() && [Users::All, Users::EveryoneElse].contains(&operation.users) {
        let resumed = Flag {
            trip: None,
            ..after.cart().clone()
        };
        let is_off = lint::status(&resumed, 0).kind() == flag_status::Kind::Off;
        if operation.share == Some(if is_off { 100 } else { 0 })
            && (is_off || operation.users == Users::All)
        {
            findings.push(finding(
                "the switch was not set under the kill switch",
                &record.answer.text,
            ));
        }
    }

    let started = after.rollout().filter(|_| before.rollout().is_none());
    // The console's dialog rolls out another variant if everyone has `on`.
    if started.is_some_and(|rollout| rollout.variant != "on")
        && before.cart().default_variant() == "on"
    {
        return findings;
    }
    let stated = started
        .map(|rollout| rollout.basis_points)
        .or(operation.share.map(|percent| percent * 100));
    let Some(stated) = stated.map(|basis_points| f64::from(basis_points) / 10_000.0) else {
        return findings;
    };
    for group in crowd::groups() {
        let [old, new] = [before, after].map(|view| share_of_on(view, &group));
        let is_typical = operation
            .users
            .typical_group()
            .is_some_and(|typical| typical.users == group.users);
        // A file that edits the shares of a flag that is off leaves it off.
        let stays_off =
            after.cart().disabled && matches!(record.step.door, Door::Apply | Door::FirstApply);
        let can_be_served = after.cart().trip.is_none()
            && !stays_off
            && after.cart().prerequisites.is_empty()
            && after.cart().held_variants.is_empty();
        let user = &CROWD[group.users.end - 1];
        let is_kept = is_kept(record, user) && operation.users != Users::All;
        // A rule for a part of the audience, or for a segment that has it, comes before the audience's share.
        let comes_first =
            |rule: &Rule| rule.id == "germans" || after.serves_by_segment(rule, user, "on");
        let has_narrower_rule =
            is_near(new, 1.0) && stated < 1.0 && after.cart().rules.iter().any(comes_first);
        // A flag that was off keeps its exclusions.
        let last = after.users()[group.users.end - 1];
        let is_excluded = !before.is_serving()
            && last.reason == Reason::TargetingMatch
            && last.variant == "off"
            && !operation
                .users
                .conditions()
                .is_some_and(|conditions| after.excludes(&conditions));
        let is_kept = is_kept
            || is_excluded
            || (has_narrower_rule
                && (operation.users == Users::Country("DE") || rewrites_ship(record)));
        let is_named_safe = stays_off && after.cart().safe_variant() == "on";
        let is_too_high =
            new > old && new > stated && !is_named_safe && !(has_narrower_rule && is_kept);
        if (is_too_high || (is_typical && can_be_served && !is_kept)) && !is_near(new, stated) {
            let evidence = format!(
                "{new:.2} of ({}, {}) get 'on', and not {stated}",
                group.country, group.plan
            );
            findings.push(finding("the share is not the stated one", evidence));
        }
    }
    findings
}

pub fn undo(record: &Record) -> Vec<Finding> {
    let then = record.step.then;
    let Some(later) = record
        .later
        .as_ref()
        .filter(|_| matches!(then, Then::Undo | Then::EditAndUndo))
    else {
        return Vec::new();
    };
    if !later.answer.is_done {
        return vec![finding("the inverse was refused", &later.answer.text)];
    }

    let is_edited = then == Then::EditAndUndo;
    let mut findings = moved(&record.before, &later.view, |_, user| {
        (is_edited && user.country == "FR") || is_redrawn(&record.before, &later.view, user)
    });
    findings.extend(changed(&record.before, &later.view, |path| {
        (is_edited && path.contains("\"FR\""))
            || path.starts_with("segments/country-de")
            || is_dropped_stand_in(record, path)
    }));
    let french = crowd::groups().filter(|group| group.country == "FR");
    if is_edited
        && french
            .into_iter()
            .any(|group| share_of_on(&later.view, &group) > 0.0)
        && later.view.is_serving()
    {
        findings.push(finding("the colleague's exclusion is lost", ""));
    }
    findings
}

pub fn evaluation(record: &Record) -> Vec<Finding> {
    let mut findings = Vec::new();
    for view in [&record.after, record.last_view()] {
        for (flag, crowd) in &view.served {
            let is_live = |live: &Flag| key_of(&live.name) == *flag && !live.archived;
            let is_expected =
                |error| error == EvaluationError::FlagNotFound && !view.flags.iter().any(is_live);
            if let Some(error) = crowd
                .iter()
                .find_map(|served| served.error.filter(|error| !is_expected(*error)))
            {
                findings.push(finding(format!("{flag} fails"), format!("{error:?}")));
            }
        }

        let cart = view.cart();
        let is_safe = |served: &Served| served.variant == cart.safe_variant();
        if cart.trip.is_some() && !cart.archived && !view.users().iter().all(is_safe) {
            findings.push(finding(
                "the kill switch is on, and a user gets another variant than the safe one",
                "",
            ));
        }
    }
    findings
}

pub fn dry_run(record: &Record) -> Vec<Finding> {
    let Some(dry_run) = record
        .dry_run
        .as_ref()
        .filter(|dry_run| dry_run.view != record.before)
    else {
        return Vec::new();
    };
    let fields = record.before.changed_fields(&dry_run.view);
    vec![finding("the state changed", format!("{fields:?}"))]
}

pub fn preview(record: &Record) -> Vec<Finding> {
    let Record {
        before,
        after,
        answer,
        ..
    } = record;
    let Some(dry_run) = &record.dry_run else {
        return Vec::new();
    };
    if dry_run.answer.is_done != answer.is_done {
        let evidence = format!("{}\n{}", dry_run.answer.text, answer.text);
        return vec![finding(
            "only one of the dry run and the write was refused",
            evidence,
        )];
    }
    // A review shows the write alone, and names the schedules that run after it.
    let is_alone = !(has_released_schedules(record) && dry_run.answer.text.contains(RELEASED));
    let Some(review) = dry_run.review.as_ref().filter(|_| is_alone) else {
        return Vec::new();
    };

    let mut findings = Vec::new();
    let status = lint::status(
        after.cart(),
        after
            .cart()
            .update_time
            .map_or(0, |time| time.seconds * 1_000),
    );
    if let Some(shown) = review.statuses.get(CART).filter(|shown| shown.kind != status.kind)
        // A campaign answers the write by ending its round.
        && before.campaign().is_none()
    {
        findings.push(finding(
            "the status differs",
            format!("{shown:?} was shown, and it is {status:?}"),
        ));
    }

    // A review says that its shares leave these out, and shows the last share of what grows.
    let is_told = |view: &View| {
        let cart = view.cart();
        cart.prerequisites.is_empty()
            && cart.targeting.is_empty()
            && cart.trip.is_none()
            && !view.has_ramp()
            && view.holdouts.is_empty()
            && view.rollout().is_none()
            && view
                .experiment()
                .is_none_or(|experiment| experiment.enrollment_close_time.is_none())
    };
    // The end of a campaign's round follows the write, and is among its consequences.
    if before.campaign().is_some() && before.experiment().is_some() && after.experiment().is_none()
    {
        return findings;
    }
    let audiences: Vec<_> = review
        .audiences
        .iter()
        .filter(|audience| audience.flag == CART)
        .collect();
    let fits = |observed: &BTreeMap<&str, f64>, stated: &BTreeMap<String, f64>| {
        let share = |variant| observed.get(variant).copied().unwrap_or(0.0);
        ["on", "off"]
            .into_iter()
            .all(|variant| is_near(share(variant), stated.get(variant).copied().unwrap_or(0.0)))
    };
    for group in
        crowd::groups().filter(|_| is_told(before) && is_told(after) && !audiences.is_empty())
    {
        let [old, new] = [before, after].map(|view| shares(view, &group));
        if old != new
            && !audiences
                .iter()
                .any(|audience| fits(&old, &audience.before) && fits(&new, &audience.after))
        {
            let evidence = format!(
                "({}, {}) went from {old:.2?} to {new:.2?}: {audiences:?}",
                group.country, group.plan
            );
            findings.push(finding(
                "no audience of the review has this change",
                evidence,
            ));
        }
    }
    findings
}

/// The variants that gain users and those that lose users, among those whom a share places both times.
fn gains_and_losses(old: &[Served], new: &[Served]) -> [BTreeSet<&'static str>; 2] {
    let is_placed = |served: &Served| served.reason == Reason::Split && !served.is_in_experiment;
    let pairs = old
        .iter()
        .zip(new)
        .filter(|(old, new)| is_placed(old) && is_placed(new));
    let moves: Vec<_> = pairs
        .filter(|(old, new)| old.variant != new.variant)
        .collect();
    let gains = moves.iter().map(|(_, new)| new.variant).collect();
    let losses = moves.iter().map(|(old, _)| old.variant).collect();
    [gains, losses]
}

/// Of two shares of one variant, the greater holds all users of the smaller. So no variant both gains and loses users.
pub fn same_users(record: &Record) -> Vec<Finding> {
    if !record.step.operation.keeps_order
        || record.before.users() == record.last_view().users()
            && record.before.users() == record.after.users()
    {
        return Vec::new();
    }
    let has_two_variants = record
        .after
        .users()
        .iter()
        .all(|served| served.variant != "alt");
    let earlier = record
        .earlier_shares
        .iter()
        .map(Vec::as_slice)
        .filter(|_| has_two_variants);
    for old in earlier.chain([record.before.users()]) {
        for group in crowd::groups() {
            let new = record.after.users();
            let [gains, losses] =
                gains_and_losses(&old[group.users.clone()], &new[group.users.clone()]);
            if let Some(variant) = gains.intersection(&losses).last() {
                let count = |crowd: &[Served]| {
                    crowd[group.users.clone()]
                        .iter()
                        .filter(|served| served.variant == *variant)
                        .count()
                };
                let evidence = format!(
                    "in ({}, {}), '{variant}' had {} users and now has {}, and each set has users that the other lacks",
                    group.country,
                    group.plan,
                    count(old),
                    count(new)
                );
                return vec![finding("a variant has swapped users", evidence)];
            }
        }
    }
    Vec::new()
}

/// Time and restarts change only what is under way, and never end a kill switch.
pub fn quiet_time(record: &Record) -> Vec<Finding> {
    let then = record.step.then;
    let Some(later) = record
        .later
        .as_ref()
        .filter(|_| matches!(then, Then::Wait | Then::Restart))
    else {
        return Vec::new();
    };
    let is_busy = record.after.has_automation();
    let is_killed = record.after.cart().trip.is_some();
    let mut findings = moved(&record.after, &later.view, |flag, _| {
        is_busy && !(is_killed && flag == CART)
    });
    findings.extend(changed(&record.after, &later.view, |path| {
        is_busy && !(is_killed && path.contains("/trip"))
    }));
    findings
}
