//! The observers: what the crowd gets, how everything is defined, and what is under way.

use std::collections::{BTreeMap, BTreeSet};

use featureops_evaluation::{Context, evaluate};
use featureops_proto::internal::{ListRpc, flag::definition};
use featureops_proto::v1::condition::Operator;
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{self, EvaluationError, Reason};
use featureops_simulation::story::{Person, Story};
use featureops_state::State;
use featureops_state::standing::{self, Subject};
use featureops_state::traffic::Hold;
use featureops_terminal::render::{Named, json_line};
use featureops_text::format::key_of;
use featureops_text::rule::{describe_clause, describe_rule_in_percent};
use serde_json::Value;

use super::crowd::{CROWD, User};

pub const PRODUCTION: &str = "environments/production";
const STAGING: &str = "environments/staging";

/// The flag that operations are about.
pub const CART: &str = "cart";
/// The flags that the crowd evaluates. `gate` can be a prerequisite of `cart`, and `wallet` serves the segment `beta`.
const EVALUATED: [(&str, &str, &str); 4] = [
    (CART, "production", CART),
    ("gate", "production", "gate"),
    ("wallet", "production", "wallet"),
    ("staging/cart", "staging", CART),
];
/// Every flag of the matrix names its variants from this list.
const VARIANTS: [&str; 3] = ["off", "on", "alt"];

const RELEASES: [Subject; 4] = [
    Subject::Rollout,
    Subject::Ramp,
    Subject::Experiment,
    Subject::Campaign,
];

/// Fields that the node fills in, which say nothing that another field or the crowd does not.
const DERIVED: [&str; 19] = [
    "name",
    "etag",
    "version",
    "number",
    "createTime",
    "updateTime",
    "segmentVersion",
    "environmentVersion",
    "usedByFlags",
    "usedBySegments",
    "occupants",
    "freeBasisPoints",
    "experiments",
    "everywhereTime",
    "heldVariants",
    "status",
    "directionAssumed",
    "floatVariants",
    "imported",
];

/// What one user gets from one flag.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Served {
    /// Empty if the application uses its fallback value.
    pub variant: &'static str,
    pub reason: Reason,
    pub error: Option<EvaluationError>,
    pub is_in_experiment: bool,
}

#[derive(Clone, PartialEq)]
pub struct View {
    pub served: BTreeMap<&'static str, Vec<Served>>,
    pub flags: Vec<v1::Flag>,
    staging: Vec<v1::Flag>,
    pub segments: Vec<v1::Segment>,
    pub metrics: Vec<v1::Metric>,
    pub layers: Vec<v1::Layer>,
    pub holdouts: Vec<v1::Holdout>,
    pub guards: Vec<v1::Guard>,
    pub oversight: v1::Oversight,
    pub keeps_history: bool,
    pub experiments: Vec<v1::Experiment>,
    /// The last rollout of `cart`, also if it has ended.
    pub last_rollout: Option<v1::Rollout>,
    pub campaigns: Vec<v1::Campaign>,
    pub schedules: Vec<v1::Schedule>,
    pub timeline: Vec<v1::TimelineStep>,
    /// Those that wait for approval.
    pub requests: Vec<v1::ChangeRequest>,
    /// The name and status of each decision, newest first.
    pub decisions: Vec<(String, v1::decision::Status)>,
    /// Those of `cart`.
    pub holds: Vec<Hold>,
    /// The names of the pending schedules that a freeze stops. It stops only increases.
    pub frozen_schedules: Vec<String>,
    /// The names of the rollouts, ramps, experiments and campaigns that a freeze delays.
    pub frozen_releases: Vec<String>,
}

fn evaluate_crowd(story: &Story, environment: &str, flag: &str) -> Vec<Served> {
    let host = story.host();
    let published = host.publisher.load().clone();
    let unit_key = host.unit_key.get().unwrap();
    let now_ms = story.now_ms();
    let mut crowd = Vec::with_capacity(CROWD.len());
    for user in CROWD.iter() {
        let context = Context::new(&user.context)
            .with_unit_key(unit_key)
            .with_sticky_arms(&published.registry);
        let evaluation = evaluate(&published.snapshot, environment, flag, &context, now_ms);
        let known = |name| VARIANTS.into_iter().find(|variant| *variant == name);
        crowd.push(Served {
            variant: evaluation
                .variant
                .map_or("", |name| known(name).unwrap_or("generated")),
            reason: evaluation.reason,
            error: evaluation.error,
            is_in_experiment: evaluation.assignment.is_some(),
        });
    }
    crowd
}

pub fn evaluate_cart(story: &Story) -> Vec<Served> {
    evaluate_crowd(story, "production", CART)
}

fn list<R: ListRpc>(reader: &Person<'_>, mut request: R) -> R::Response {
    request.set_parent(PRODUCTION.to_owned());
    reader.call(request).unwrap()
}

fn flags_of(reader: &Person<'_>, parent: &str) -> Vec<v1::Flag> {
    let request = v1::ListFlagsRequest {
        parent: parent.to_owned(),
        show_archived: true,
        ..Default::default()
    };
    reader.call(request).unwrap().flags
}

fn pending_requests(reader: &Person<'_>) -> Vec<v1::ChangeRequest> {
    let pending = v1::ListChangesRequest {
        state: v1::change_request::State::Pending.into(),
        ..Default::default()
    };
    let with_conflict = |change: v1::ChangeRequest| {
        let request = v1::GetChangeRequest { name: change.name };
        reader.call(request).unwrap()
    };
    let changes = list(reader, pending).changes;
    changes.into_iter().map(with_conflict).collect()
}

fn holds_of_cart(state: &State) -> Vec<Hold> {
    let holds = state.holds("production", CART);
    holds.iter().map(|active| active.hold).collect()
}

fn frozen(state: &State, subjects: &[Subject]) -> Vec<String> {
    let is_freeze = |reason: &standing::Reason| {
        matches!(reason.hold(), Some(Hold::Freeze | Hold::Restore))
            || matches!(reason, standing::Reason::MissedInFreeze { .. })
    };
    state
        .standings("production")
        .into_iter()
        .filter(|entry| subjects.contains(&entry.subject) && entry.reasons.iter().any(is_freeze))
        .map(|entry| entry.name)
        .collect()
}

impl View {
    pub fn take(story: &Story, reader: &Person<'_>) -> Self {
        let rollouts = v1::ListRolloutsRequest {
            show_ended: true,
            ..Default::default()
        };
        let schedules = v1::ListSchedulesRequest {
            show_finished: true,
            ..Default::default()
        };
        let schedules = list(reader, schedules).schedules;
        let mut timeline = Vec::new();
        if schedules.iter().any(is_pending) {
            let of_cart = v1::ListSchedulesRequest {
                flag: CART.to_owned(),
                ..Default::default()
            };
            timeline = list(reader, of_cart).timeline;
        }

        let oversight = v1::GetOversightRequest {
            name: format!("{PRODUCTION}/oversight"),
        };
        let history = reader.call(v1::GetHistoryRequest {}).unwrap();
        let decisions = list(reader, v1::ListDecisionsRequest::default()).decisions;
        let last_rollout = list(reader, rollouts).rollouts.pop();
        let served = EVALUATED
            .map(|(name, environment, flag)| (name, evaluate_crowd(story, environment, flag)));
        Self {
            served: served.into(),
            flags: flags_of(reader, PRODUCTION),
            staging: flags_of(reader, STAGING),
            segments: list(reader, v1::ListSegmentsRequest::default()).segments,
            metrics: list(reader, v1::ListMetricsRequest::default()).metrics,
            layers: list(reader, v1::ListLayersRequest::default()).layers,
            holdouts: list(reader, v1::ListHoldoutsRequest::default()).holdouts,
            guards: list(reader, v1::ListGuardsRequest::default()).guards,
            oversight: reader.call(oversight).unwrap(),
            keeps_history: history.settings.is_some_and(|settings| settings.enabled),
            experiments: list(reader, v1::ListExperimentsRequest::default()).experiments,
            last_rollout: last_rollout.map(|rollout| v1::Rollout {
                status: None,
                ..rollout
            }),
            campaigns: list(reader, v1::ListCampaignsRequest::default()).campaigns,
            schedules,
            timeline,
            requests: pending_requests(reader),
            decisions: decisions
                .iter()
                .map(|decision| (key_of(&decision.name).to_owned(), decision.status()))
                .collect(),
            holds: story.host().replica.read(holds_of_cart),
            frozen_schedules: story
                .host()
                .replica
                .read(|state| frozen(state, &[Subject::Schedule])),
            frozen_releases: story.host().replica.read(|state| frozen(state, &RELEASES)),
        }
    }

    pub fn flag(&self, key: &str) -> &v1::Flag {
        let found = self.flags.iter().find(|flag| key_of(&flag.name) == key);
        found.unwrap()
    }

    pub fn cart(&self) -> &v1::Flag {
        self.flag(CART)
    }

    /// What the crowd gets from `cart`.
    pub fn users(&self) -> &[Served] {
        &self.served[CART]
    }

    /// Whether the rules of `cart` decide what users get.
    pub fn is_serving(&self) -> bool {
        let cart = self.cart();
        cart.trip.is_none() && !cart.disabled && !cart.archived
    }

    /// The rule of `cart` with these conditions, which are empty for everyone.
    pub fn rule(&self, conditions: &str) -> Option<&v1::Rule> {
        let rules = &self.cart().rules;
        rules.iter().find(|rule| audience_of(rule) == conditions)
    }

    /// Whether users outside the crowd may get past rules and prerequisites that stop all of the crowd. The segment behind
    /// `wallet` has other members, and Germans have other plans.
    pub fn may_admit_strangers(&self) -> bool {
        let cart = self.cart();
        cart.prerequisites
            .iter()
            .any(|required| required.flag == "wallet")
            || cart.rules.iter().any(|rule| rule.id == "germans")
    }

    pub fn has_ramp(&self) -> bool {
        self.cart()
            .rules
            .iter()
            .any(|rule| matches!(rule.serve, Some(Serve::Ramp(_))))
    }

    pub fn excludes(&self, conditions: &str) -> bool {
        let serve = self.rule(conditions).and_then(|rule| rule.serve.as_ref());
        serve == Some(&Serve::Variant("off".to_owned()))
    }

    /// The share of `on`, if the rule with these conditions divides its users between `on` and `off`.
    pub fn share(&self, conditions: &str) -> Option<u32> {
        let Some(Serve::Split(split)) = &self.rule(conditions)?.serve else {
            return None;
        };
        let on = split.variants.iter().find(|part| part.variant == "on")?;
        (split.variants.len() == 2).then_some(on.weight_basis_points)
    }

    /// Whether the rule gives the user this variant, because one segment has the user's country, or lacks it.
    pub fn serves_by_segment(&self, rule: &v1::Rule, user: &User, variant: &str) -> bool {
        let [only] = rule.conditions.as_slice() else {
            return false;
        };
        let country = format!("country = \"{}\"", user.country);
        let keys = self.segments.iter().map(|segment| key_of(&segment.name));
        let is_member = keys
            .filter(|key| only.values.contains(&prost_types::Value::from(*key)))
            .any(|key| self.clauses_of(key).contains(&country));
        let wanted = if is_member {
            Operator::InSegment
        } else {
            Operator::NotInSegment
        };
        only.operator() == wanted && rule.serve == Some(Serve::Variant(variant.to_owned()))
    }

    pub fn clauses_of(&self, key: &str) -> Vec<String> {
        let named = self
            .segments
            .iter()
            .filter(|segment| key_of(&segment.name) == key);
        named
            .flat_map(|segment| &segment.clauses)
            .map(|clause| describe_clause(&clause.conditions))
            .collect()
    }

    /// The rollout of `cart`, unless it has ended.
    pub fn rollout(&self) -> Option<&v1::Rollout> {
        let last = self.last_rollout.as_ref();
        last.filter(|rollout| rollout.end_time.is_none())
    }

    /// The experiment that has started and not ended.
    pub fn experiment(&self) -> Option<&v1::Experiment> {
        use v1::experiment::State::{Paused, Running, Tripped};
        self.experiments
            .iter()
            .find(|experiment| matches!(experiment.state(), Running | Paused | Tripped))
    }

    pub fn campaign(&self) -> Option<&v1::Campaign> {
        self.campaigns
            .iter()
            .find(|campaign| campaign.state() != v1::campaign::State::Stopped)
    }

    pub fn has_active_campaign(&self) -> bool {
        self.campaign()
            .is_some_and(|campaign| campaign.state() == v1::campaign::State::Active)
    }

    pub fn pending_schedules(&self) -> impl Iterator<Item = &v1::Schedule> {
        self.schedules
            .iter()
            .filter(|schedule| is_pending(schedule))
    }

    pub fn guard_status(&self) -> Option<&v1::GuardStatus> {
        let guard = self.guards.iter().find(|guard| key_of(&guard.name) == CART);
        guard?.status.as_ref()
    }

    /// Whether a guardrail has taken users from a variant, which only a person may give back.
    pub fn is_reduced(&self) -> bool {
        let allocation = self
            .experiment()
            .and_then(|experiment| experiment.allocation.as_ref());
        allocation.is_some_and(|allocation| !allocation.removed_arms.is_empty())
            || self.is_stepped_down()
    }

    /// Whether one of the flag's own guardrails has done so.
    pub fn is_stepped_down(&self) -> bool {
        self.guard_status()
            .is_some_and(|status| ["stepped_down", "arm_removed"].contains(&status.state.as_str()))
    }

    /// Whether a guardrail keeps `cart` from reaching more users.
    pub fn is_held(&self) -> bool {
        let is_paused = self
            .guard_status()
            .is_some_and(|status| ["held", "no_data"].contains(&status.state.as_str()));
        is_paused || self.is_reduced()
    }

    pub fn is_frozen(&self) -> bool {
        !self.oversight.freezes.is_empty()
    }

    /// Whether anything can change what users get while nobody acts.
    pub fn has_automation(&self) -> bool {
        self.rollout().is_some()
            || self.experiment().is_some()
            || self.campaign().is_some()
            || self.pending_schedules().next().is_some()
            || !self.guards.is_empty()
    }

    /// The value of a field of a flag, by a path as in [`Self::changed_fields`].
    pub fn flag_field(&self, path: &str) -> Option<String> {
        flag_fields("flags", &self.flags).remove(path)
    }

    /// The fields that differ, with their values here and in `other`. Each item of a list or a map is a field, as
    /// `flags/cart/rules/country = "DE"` is.
    pub fn changed_fields(&self, other: &Self) -> BTreeMap<String, String> {
        let mut changed = BTreeMap::new();
        let mut add = |old: Fields, new: Fields| {
            for path in BTreeSet::from_iter(old.keys().chain(new.keys())) {
                let values = [old.get(path), new.get(path)];
                if values[0] != values[1] {
                    let [from, to] = values.map(|value| value.map_or("nothing", String::as_str));
                    changed.insert(path.clone(), format!("from {from} to {to}"));
                }
            }
        };

        macro_rules! compare {
            ($($list:ident: $flatten:ident),*) => {$(
                if self.$list != other.$list {
                    let collection = stringify!($list);
                    add($flatten(collection, &self.$list), $flatten(collection, &other.$list));
                }
            )*};
        }
        compare!(flags: flag_fields, staging: flag_fields, segments: segment_fields);
        compare!(metrics: fields, layers: fields, holdouts: fields, guards: fields);
        if self.oversight != other.oversight {
            let of = |view: &Self| fields("limits", std::slice::from_ref(&view.oversight));
            add(of(self), of(other));
        }
        changed
    }
}

fn is_pending(schedule: &v1::Schedule) -> bool {
    schedule.state() == v1::schedule::State::Pending
}

/// A rule's conditions as they are typed. They are empty for everyone.
pub fn audience_of(rule: &v1::Rule) -> String {
    if rule.conditions.is_empty() {
        return String::new();
    }
    describe_clause(&rule.conditions)
}

type Fields = BTreeMap<String, String>;

fn flatten(path: &str, value: &Value, fields: &mut Fields) {
    match value {
        Value::Object(members) => {
            for (name, member) in members {
                flatten(&format!("{path}/{name}"), member, fields);
            }
        }
        Value::Array(items) => {
            for item in items {
                fields.insert(format!("{path}/{item}"), "listed".to_owned());
            }
        }
        _ => drop(fields.insert(path.to_owned(), value.to_string())),
    }
}

fn fields<M: Named>(collection: &str, resources: &[M]) -> Fields {
    let mut fields = Fields::new();
    for resource in resources {
        let mut json: Value = serde_json::from_str(&json_line(resource).unwrap()).unwrap();
        let key = key_of(json["name"].as_str().unwrap()).to_owned();
        let members = json.as_object_mut().unwrap();
        members.retain(|name, _| !DERIVED.contains(&name.as_str()));
        flatten(&format!("{collection}/{key}"), &json, &mut fields);
    }
    fields
}

fn segment_fields(collection: &str, segments: &[v1::Segment]) -> Fields {
    let mut without_clauses = segments.to_vec();
    let mut clauses = Fields::new();
    for segment in &mut without_clauses {
        let path = format!("{collection}/{}/clauses", key_of(&segment.name));
        for clause in std::mem::take(&mut segment.clauses) {
            let text = describe_clause(&clause.conditions);
            clauses.insert(format!("{path}/{text}"), "listed".to_owned());
        }
    }
    clauses.extend(fields(collection, &without_clauses));
    clauses
}

/// A rule goes by its audience, because its id and its buckets matter only through what the crowd gets.
fn flag_fields(collection: &str, flags: &[v1::Flag]) -> Fields {
    let mut rules = Fields::new();
    let mut without_rules = Vec::new();
    for flag in flags {
        let path = format!("{collection}/{}/rules", key_of(&flag.name));
        for rule in &flag.rules {
            let audience = audience_of(rule);
            let audience = if audience.is_empty() {
                "always"
            } else {
                &audience
            };
            let mut rule = rule.clone();
            if let Some(Serve::Split(split)) = &mut rule.serve {
                split.variants.sort_by_key(|part| part.variant.clone());
                split.sticky = true;
            }
            if let Some(Serve::Ramp(ramp)) = &mut rule.serve
                && ramp.otherwise.is_empty()
            {
                flag.default_variant().clone_into(&mut ramp.otherwise);
            }
            rules
                .entry(format!("{path}/{audience}"))
                .or_insert_with(|| describe_rule_in_percent(&rule));
        }
        without_rules.push(v1::Flag {
            name: flag.name.clone(),
            rules: Vec::new(),
            archived: flag.archived,
            trip: flag.trip.as_ref().map(|_| v1::Trip {
                reason: "set".to_owned(),
                ..Default::default()
            }),
            autonomy: flag.autonomy,
            team: flag.team.clone(),
            ..definition(flag)
        });
    }
    rules.extend(fields(collection, &without_rules));
    rules
}
