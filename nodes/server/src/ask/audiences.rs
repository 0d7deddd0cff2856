//! Answers who is in a segment, and what an audience gets.

use std::collections::BTreeSet;
use std::sync::Arc;

use featureops_api::rpc::segment_service_server::SegmentService as _;
use featureops_evaluation::lint::{self, Qualifier, Serving};
use featureops_language::request::Step;
use featureops_language::{Intent, USER};
use featureops_proto::internal::cut::Cut;
use featureops_proto::internal::flag::off_variant;
use featureops_proto::v1::condition::Operator;
use featureops_proto::v1::{self, Condition, Flag, Rule};
use featureops_text::format::key_of;
use featureops_text::internal::serving;
use featureops_text::words;
use tonic::Status;

use super::catalog::Values;
use super::reports::list;
use super::search::{MAX_RESULTS, is_setting};
use super::{Caller, activity, answers, describe};
use crate::services::segment::Segments;

const MAX_EVENTS: usize = 10;

/// Some users whom a question is about.
pub struct Group {
    named: Vec<Condition>,
    /// The named conditions, and what follows from them by the definitions of segments.
    known: Vec<Condition>,
}

impl Group {
    fn new(named: Vec<Condition>, segments: &[v1::Segment]) -> Self {
        let membership = |operator: Operator, keys: &[&str]| Condition {
            operator: operator.into(),
            values: keys.iter().map(|key| (*key).into()).collect(),
            ..Condition::default()
        };
        let inside =
            |segment: &v1::Segment| membership(Operator::InSegment, &[key_of(&segment.name)]);

        // A listed user is in a segment whatever its clauses say.
        let mut known = named.clone();
        for segment in segments {
            if let ([only], 0) = (segment.clauses.as_slice(), segment.unit_count)
                && named.contains(&inside(segment))
            {
                known.extend_from_slice(&only.conditions);
            }
        }

        let mut memberships = Vec::new();
        let mut outside = Vec::new();
        for segment in segments {
            let holds = |clause: &v1::SegmentClause| lint::covers(&clause.conditions, &known);
            let fails = |clause: &v1::SegmentClause| {
                let both = [known.as_slice(), clause.conditions.as_slice()].concat();
                lint::contradiction(&both).is_some()
            };
            let membership = inside(segment);
            if named.contains(&membership) {
                continue;
            }
            if segment.clauses.iter().any(holds) {
                memberships.push(membership);
            } else if segment.unit_count == 0 && segment.clauses.iter().all(fails) {
                outside.push(key_of(&segment.name));
            }
        }

        known.extend(memberships);
        if !outside.is_empty() {
            known.push(membership(Operator::NotInSegment, &outside));
        }
        Self { named, known }
    }
}

/// The groups of users that a question names. Two values of one attribute, or two segments, are two groups.
pub fn groups(caller: &Caller, intent: &Intent, values: &Values) -> Vec<Group> {
    if intent.audience.is_empty() {
        return vec![Group::new(Vec::new(), &[])];
    }
    let segments = caller
        .host
        .replica
        .read(|state| state.segments(&caller.environment, "", usize::MAX));

    let all: Vec<Condition> = intent
        .audience
        .iter()
        .map(|condition| values.condition(condition))
        .collect();
    let attributes: BTreeSet<_> = all.iter().map(|condition| &condition.attribute).collect();
    if attributes.len() == all.len() {
        vec![Group::new(all, &segments)]
    } else {
        let alone = |condition| Group::new(vec![condition], &segments);
        all.into_iter().map(alone).collect()
    }
}

/// The parts into which a flag's rules divide a group. Prerequisites are left aside.
fn parts_of(described: &Serving<'_>, group: &[Condition]) -> Vec<lint::Part> {
    const INSIDE: &str = "inside";
    let serve = Some(v1::rule::Serve::Variant(INSIDE.to_owned()));
    let probe = Flag {
        rules: vec![Rule {
            conditions: group.to_vec(),
            serve,
            ..Rule::default()
        }],
        ..Flag::default()
    };

    let mut parts = lint::partition(&probe, described.fixed());
    parts.retain(|part| part.before.contains_key(INSIDE));
    parts
}

/// Follows chains of prerequisites for one group.
struct Chains<'a> {
    flags: &'a [Flag],
    group: &'a [Condition],
    now: i64,
    /// How many more flags may be read. Beyond that, any variant is taken to be possible.
    steps: usize,
}

impl Chains<'_> {
    /// `None` if that differs within the group, or is not known.
    fn meets(&mut self, prerequisite: &v1::Prerequisite) -> Option<bool> {
        self.steps = self.steps.checked_sub(1)?;
        let flags = self.flags;
        let other = flags
            .iter()
            .find(|other| key_of(&other.name) == prerequisite.flag)?;

        let variants = self.variants(other)?;
        let is_wanted = |variant: &String| prerequisite.variants.contains(variant);
        let meets_all = variants.iter().all(is_wanted);
        (meets_all == variants.iter().any(is_wanted)).then_some(meets_all)
    }

    /// The variants that someone in the group gets. `None` if they are not known.
    fn variants(&mut self, flag: &Flag) -> Option<BTreeSet<String>> {
        let described = Serving::of(flag, self.now * 1_000);
        let mut variants = BTreeSet::new();
        if described.qualifiers.contains(&Qualifier::Prerequisites) {
            for prerequisite in &flag.prerequisites {
                let met = self.meets(prerequisite);
                if met != Some(true) {
                    variants.insert(flag.default_variant().to_owned());
                }
                if met == Some(false) {
                    return Some(variants);
                }
            }
        }

        // Enrolled users can have variants that the shares do not name.
        let is_ruled = |rule: &Rule| lint::covers(&rule.conditions, self.group);
        if !described.qualifiers.is_empty() && !flag.rules.iter().any(is_ruled) {
            let arms = flag.allocation.iter().flat_map(|split| &split.variants);
            variants.extend(arms.cloned());
        }
        for part in parts_of(&described, self.group) {
            if part.after.is_empty() {
                return None;
            }
            variants.extend(part.after.into_keys());
        }
        Some(variants)
    }
}

/// What the parts of a group get by a flag's own rules, and whether any of them and all of them get more than "off".
fn served(described: &Serving<'_>, group: &[Condition]) -> (String, [bool; 2]) {
    const MAX_PARTS: usize = 8;
    let flag = described.flag();
    let mut parts = parts_of(described, group);
    let is_off = |variant: &String| means_off(flag, variant);
    let reach = [
        parts
            .iter()
            .any(|part| part.after.is_empty() || !part.after.keys().all(is_off)),
        parts
            .iter()
            .all(|part| !part.after.is_empty() && !part.after.keys().any(is_off)),
    ];

    let is_ruled = |rule: &Rule| lint::covers(&rule.conditions, group);
    let reaches_experiment = !flag.rules.iter().any(is_ruled);
    let Some(rest) = parts.pop() else {
        return (String::new(), reach);
    };
    parts.retain(|part| part.after != rest.after);
    let count = parts.len();
    let line = |mut part: lint::Part| {
        part.conditions
            .retain(|condition| !group.contains(condition));
        format!(
            "if also {}: {}; ",
            words::audience(&part).unwrap_or_default(),
            serving::shares(flag, &part.after)
        )
    };

    let listed: String = parts.into_iter().take(MAX_PARTS).map(line).collect();
    let rest = serving::shares(flag, &rest.after);
    let text = match count {
        0 => rest,
        1..=MAX_PARTS => format!("{listed}otherwise {rest}"),
        _ => format!("{listed}further rules decide for the others"),
    };

    let is_closed = described.qualifiers.contains(&Qualifier::ClosedEnrollment);
    if is_closed && reaches_experiment {
        let closed = serving::clause(&Qualifier::ClosedEnrollment);
        return (format!("{text}, but {closed}"), [true, false]);
    }
    (text, reach)
}

fn means_off(flag: &Flag, variant: &str) -> bool {
    variant.is_empty() || off_variant(flag).is_some_and(|off| off == variant)
}

/// As [`served`], but those who fail a prerequisite get the default. `flags` are the environment's.
pub fn served_among(flag: &Flag, flags: &[Flag], group: &Group, now: i64) -> (String, [bool; 2]) {
    const MAX_STEPS: usize = 64;
    let described = Serving::of(flag, now * 1_000);
    let (text, [any, all]) = served(&described, &group.known);
    if !described.qualifiers.contains(&Qualifier::Prerequisites) {
        return (text, [any, all]);
    }

    let mut chains = Chains {
        flags,
        group: &group.known,
        now,
        steps: MAX_STEPS,
    };
    let default = flag.default_variant();
    let is_on = !means_off(flag, default);
    let mut open = Vec::new();
    for prerequisite in &flag.prerequisites {
        let variants = prerequisite.variants.join(" or ");
        let required = format!("{variants} from {}", prerequisite.flag);
        match chains.meets(prerequisite) {
            Some(true) => {}
            Some(false) => {
                let shares = serving::shares(flag, &[(default.to_owned(), 1.0)].into());
                let text =
                    format!("{shares}, because its rules are only for those who get {required}");
                return (text, [is_on, is_on]);
            }
            None => open.push(required),
        }
    }

    if open.is_empty() || !(any || is_on) {
        return (text, [any, all]);
    }
    let text = format!("{text}, but only for those who get {}", open.join(" and "));
    (text, [true, all && is_on])
}

pub fn of_flag(caller: &Caller, flag: &Flag, intent: &Intent, values: &Values) -> Vec<String> {
    let flags = if flag.prerequisites.is_empty() {
        Vec::new()
    } else {
        caller.flags(false)
    };
    let line = |group: &Group| {
        format!(
            "If {}, {} serves: {}",
            words::conditions(&group.named),
            key_of(&flag.name),
            served_among(flag, &flags, group, caller.now()).0
        )
    };
    groups(caller, intent, values)
        .iter()
        .filter(|group| !group.named.is_empty())
        .map(line)
        .collect()
}

pub fn of_all_flags(caller: &Caller, intent: &Intent, values: &Values) -> Vec<String> {
    let flags = caller.flags(false);
    let lines = |group: &Group| {
        let mut whole = Vec::new();
        let mut part = Vec::new();
        let mut settings = Vec::new();
        let mut off = Vec::new();
        for flag in &flags {
            let (text, reach) = served_among(flag, &flags, group, caller.now());
            let section = match reach {
                _ if is_setting(flag) => &mut settings,
                [false, _] => &mut off,
                [true, true] => &mut whole,
                [true, false] => &mut part,
            };

            section.push(format!("{}: {text}", key_of(&flag.name)));
        }

        let sections = [
            ("On", whole),
            ("On for some of them", part),
            ("Values", settings),
            ("Off", off),
        ];

        let sections = sections.into_iter().filter(|(_, items)| !items.is_empty());
        [format!("If {}:", words::conditions(&group.named))]
            .into_iter()
            .chain(
                sections.flat_map(|(name, items)| list(format!("{name} ({})", items.len()), items)),
            )
            .collect::<Vec<_>>()
    };

    let all = groups(caller, intent, values);
    all.iter().flat_map(lines).collect()
}

fn named_users(intent: &Intent) -> Vec<&String> {
    let named = intent
        .audience
        .iter()
        .filter(|condition| condition.attribute == USER);
    named.flat_map(|condition| &condition.values).collect()
}

/// Which of these segments hold the users whom the question names. Empty if it names none.
pub async fn memberships(
    caller: &Caller,
    keys: &[&str],
    intent: &Intent,
    values: &Values,
) -> Result<Vec<String>, Status> {
    caller.may_call("SegmentService/TestSegment")?;
    let mut lines = Vec::new();
    for user in named_users(intent) {
        let mut one = intent.clone();
        one.audience
            .iter_mut()
            .filter(|condition| condition.attribute == USER)
            .for_each(|condition| condition.values = vec![user.clone()]);
        let context = answers::context(&one, values);

        let mut inside = Vec::new();
        let mut outside = Vec::new();
        for key in keys {
            let request = v1::TestSegmentRequest {
                name: caller.name("segments", key),
                context: Some(context.clone()),
            };
            let found = Segments(Arc::clone(&caller.host))
                .test_segment(caller.request(request))
                .await?;
            match found.into_inner().contained {
                true => inside.push(*key),
                false => outside.push(*key),
            }
        }

        let others = match outside.as_slice() {
            [] if inside.is_empty() => "any segment".to_owned(),
            [] => String::new(),
            [only] => (*only).to_owned(),
            _ if inside.is_empty() => format!("any of the {} segments", outside.len()),
            _ => format!("the {} other segments", outside.len()),
        };
        if !inside.is_empty() {
            let names = Cut::new(inside, MAX_RESULTS).joined(", ");
            lines.push(format!("{user} is in {names}."));
        }
        if !others.is_empty() {
            lines.push(format!(
                "{user} is not in {others}, going by the attributes in the question."
            ));
        }
    }

    Ok(lines)
}

pub async fn segment(caller: &Caller, step: &Step, values: &Values) -> Result<Vec<String>, Status> {
    caller.may_call("SegmentService/GetSegment")?;
    let key = &step.key;
    let segment = caller
        .host
        .replica
        .read(|state| state.segment(&caller.environment, key))
        .unwrap_or_default();

    let mut items: Vec<String> = words::segment(&segment)
        .lines()
        .map(str::to_owned)
        .collect();

    items.extend((segment.unit_count > 0).then(|| {
        format!("Listed users are stored as hashes, so they cannot be shown. Ask \"is user ID in {key}?\"")
    }));
    let names_it = |condition: &Condition| {
        condition.attribute.is_empty() && condition.values.contains(&key.as_str().into())
    };
    let flags = caller.flags(false);
    let users = flags.iter().filter(|flag| {
        flag.rules
            .iter()
            .flat_map(|rule| &rule.conditions)
            .any(names_it)
    });

    let users: Vec<_> = users
        .map(|flag| {
            format!(
                "Used by {}: {}",
                key_of(&flag.name),
                describe::serving(flag, caller.now())
            )
        })
        .collect();

    items.extend(
        users
            .is_empty()
            .then(|| "No flag's rules name it.".to_owned()),
    );

    let records = activity::records(caller, &segment.name).await?;
    let events = Cut::new(&records, MAX_EVENTS).map(activity::record_text);
    items.extend(events.lines());

    let mut lines = memberships(caller, &[key.as_str()], &step.intent, values).await?;
    lines.extend(list(
        format!("The segment {key}"),
        items.into_iter().chain(users).collect(),
    ));

    Ok(lines)
}
