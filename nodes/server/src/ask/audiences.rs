//! Answers who is in a segment, and what an audience gets.

use std::sync::Arc;

use featureops_api::rpc::segment_service_server::SegmentService as _;
use featureops_evaluation::lint::{self, Qualifier, Serving};
use featureops_language::request::Step;
use featureops_language::{Intent, USER};
use featureops_proto::internal::flag::off_variant;
use featureops_proto::v1::condition::Operator;
use featureops_proto::v1::{self, Condition, Flag, Rule};
use featureops_text::format::key_of;
use featureops_text::internal::cut::Cut;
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
    let attributes: std::collections::BTreeSet<_> =
        all.iter().map(|condition| &condition.attribute).collect();
    if attributes.len() == all.len() {
        vec![Group::new(all, &segments)]
    } else {
        let alone = |condition| Group::new(vec![condition], &segments);
        all.into_iter().map(alone).collect()
    }
}

/// What the parts of a group get, and whether any of them and all of them get more than "off".
fn served(flag: &Flag, group: &[Condition], now: i64) -> (String, [bool; 2]) {
    const INSIDE: &str = "inside";
    const MAX_PARTS: usize = 8;
    let serve = Some(v1::rule::Serve::Variant(INSIDE.to_owned()));
    let probe = Flag {
        rules: vec![Rule {
            conditions: group.to_vec(),
            serve,
            ..Rule::default()
        }],
        ..Flag::default()
    };

    let described = Serving::of(flag, now * 1_000);
    let mut parts = lint::partition(&probe, described.fixed());
    parts.retain(|part| part.before.contains_key(INSIDE));
    let off = off_variant(flag).filter(|_| !is_setting(flag));
    let is_off = |variant: &String| variant.is_empty() || Some(variant) == off;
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

    let required = flag.prerequisites.iter().map(|prerequisite| {
        format!(
            "{} from {}",
            prerequisite.variants.join(" or "),
            prerequisite.flag
        )
    });

    match Vec::from_iter(required.filter(|_| reach[0])).join(" and ") {
        required if required.is_empty() => (text, reach),
        required => (
            format!("{text}, but only for those who get {required}"),
            [true, false],
        ),
    }
}

/// As [`served`], but a flag reaches none of a group that fails its prerequisite. `flags` are the environment's.
pub fn served_among(flag: &Flag, flags: &[Flag], group: &Group, now: i64) -> (String, [bool; 2]) {
    let (text, reach) = served(flag, &group.known, now);
    let is_unmet = |prerequisite: &v1::Prerequisite| {
        let other = flags
            .iter()
            .find(|other| key_of(&other.name) == prerequisite.flag);
        other.is_some_and(|other| {
            !served(other, &group.known, now).1[0]
                && off_variant(other).is_some_and(|off| !prerequisite.variants.contains(off))
        })
    };

    let is_blocked = flag.default_variant.as_ref() == off_variant(flag)
        && flag.prerequisites.iter().any(is_unmet);
    (text, if is_blocked { [false, false] } else { reach })
}

pub fn of_flag(caller: &Caller, flag: &Flag, intent: &Intent, values: &Values) -> Vec<String> {
    let line = |group: &Group| {
        format!(
            "If {}, {} serves: {}",
            words::conditions(&group.named),
            key_of(&flag.name),
            served(flag, &group.known, caller.now()).0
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
