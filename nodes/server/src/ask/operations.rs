//! Plans operations on experiments, segments and metrics.

use featureops_core::definition;
use featureops_core::targeting::share;
use featureops_language::request::{Step, Verb};
use featureops_proto::internal::flag::plain_condition;
use featureops_proto::internal::words::VerdictWord;
use featureops_proto::v1::ask_response::Kind;
use featureops_proto::v1::ask_step::Request as Operation;
use featureops_proto::v1::experiment::{Policy, State};
use featureops_proto::v1::{self, AskPlan, AskResponse, AskStep, metric};
use featureops_text::format::key_of;
use featureops_text::internal::outcome::shipping_result;
use featureops_text::internal::result::{caution, reading_title};
use featureops_text::results::fallback;
use tonic::Status;

use super::catalog::Values;
use super::{Caller, experiments};

/// A plan, or a question back.
type Planned = Result<AskResponse, String>;

pub fn plan_of(
    caller: &Caller,
    steps: Vec<(String, Operation)>,
    notes: Vec<String>,
) -> AskResponse {
    let steps = steps
        .into_iter()
        .map(|(description, operation)| AskStep {
            description,
            request: Some(operation),
        })
        .collect();

    let plan = Some(AskPlan {
        steps,
        ..AskPlan::default()
    });

    AskResponse {
        kind: Kind::Plan.into(),
        text: format!("Plan in {}", caller.environment),
        plan,
        notes,
        ..AskResponse::default()
    }
}

pub async fn build(caller: &Caller, step: &Step, values: &Values) -> Result<Planned, Status> {
    let one = |description: String, operation| {
        Ok(plan_of(caller, vec![(description, operation)], Vec::new()))
    };
    let key = &step.key;
    let name = caller.name("experiments", &step.key);
    Ok(match step.verb {
        Verb::CreateExperiment => new_experiment(caller, step),
        Verb::StartExperiment => one(
            format!("Start the experiment {key}"),
            Operation::StartExperiment(v1::StartExperimentRequest {
                name,
                ..Default::default()
            }),
        ),
        Verb::PauseExperiment => one(
            format!(
                "Pause the experiment {key}: users keep their variants, and automatic decisions stop"
            ),
            Operation::PauseExperiment(v1::PauseExperimentRequest {
                name,
                ..Default::default()
            }),
        ),
        Verb::StopExperiment => one(
            format!("End the experiment {key} for good, without shipping a variant"),
            Operation::StopExperiment(v1::StopExperimentRequest {
                name,
                ..Default::default()
            }),
        ),
        Verb::ShipVariant => ship(caller, step, &experiments::analysis(caller, key).await?),
        Verb::CreateMetric => new_metric(caller, step),
        Verb::CreateSegment => new_segment(caller, step, values),
        _ => members(caller, step),
    })
}

fn new_experiment(caller: &Caller, step: &Step) -> Planned {
    let key = step.intent.flag.as_str();
    let metric = &step.value;
    let flag = caller
        .flag(key)
        .ok_or_else(|| format!("There is no flag {key}."))?;
    let is_free = |id: &String| {
        caller
            .host
            .replica
            .read(|state| state.experiment(&caller.environment, id).is_none())
    };

    let id = [format!("{key}-test")]
        .into_iter()
        .chain((2..1_000).map(|number| format!("{key}-test-{number}")))
        .find(is_free)
        .unwrap_or_default();

    let mut experiment = v1::Experiment {
        name: caller.name("experiments", &id),
        flag: key.to_owned(),
        primary_metric: metric.to_owned(),
        guardrails: step
            .metrics
            .iter()
            .map(|metric| v1::Guardrail {
                metric: metric.clone(),
                ..Default::default()
            })
            .collect(),
        policy: Policy::Fixed.into(),
        new_arm_cap_basis_points: Some(share::ALL),
        ..Default::default()
    };

    let others = flag
        .variants
        .keys()
        .map(String::as_str)
        .filter(|variant| *variant != flag.default_variant());

    let mut variants: Vec<&str> = [flag.default_variant()].into_iter().chain(others).collect();

    // One named variant is tested against the default.
    let is_named = |variant: &str| {
        step.shares
            .iter()
            .any(|(named_variant, _)| named_variant == variant)
    };

    variants.retain(|variant| {
        step.shares.is_empty()
            || is_named(variant)
            || (step.shares.len() == 1 && *variant == flag.default_variant())
    });

    let guarded = if step.metrics.is_empty() {
        String::new()
    } else {
        format!(", with {} as a guardrail", step.metrics.join(" and "))
    };

    featureops_text::draft::set_arms(&mut experiment, variants.iter().copied());
    let description = format!(
        "Draft the experiment {id}: an even split of {} on {key}, decided by {metric}{guarded}",
        variants.join(" and ")
    );

    let mut notes = vec![format!("No user is affected until you say \"start {id}\".")];
    notes.extend(
        step.metrics
            .is_empty()
            .then(|| "It has no guardrail yet; edit the draft to add one.".to_owned()),
    );
    if flag.disabled || flag.rules.iter().any(|rule| rule.conditions.is_empty()) {
        notes.push(format!(
            "{key} is off or has a rule for everyone, which would leave the experiment no users."
        ));
    }

    let create = Operation::CreateExperiment(v1::CreateExperimentRequest {
        experiment: Some(experiment),
        ..Default::default()
    });

    let control = variants.first().copied().unwrap_or_default();
    let safe = flag.safe_variant.is_none().then(|| {
        let next = definition::flag(v1::Flag {
            safe_variant: Some(control.to_owned()),
            ..flag.clone()
        });

        let set = v1::SetFlagRequest {
            flag: Some(next),
            etag: flag.etag.clone(),
            ..Default::default()
        };

        (
            format!("Make \"{control}\" the safe variant of {key}"),
            Operation::SetFlag(set),
        )
    });

    Ok(plan_of(
        caller,
        safe.into_iter().chain([(description, create)]).collect(),
        notes,
    ))
}

fn ship(caller: &Caller, step: &Step, analysis: &v1::ExperimentAnalysis) -> Planned {
    let key = &step.key;
    let result = fallback::of_analysis(analysis);
    let winners: Vec<&String> = result
        .variants
        .iter()
        .filter(|variant_result| variant_result.verdict == VerdictWord::Ship)
        .map(|variant_result| &variant_result.variant)
        .collect();

    let variant = match (step.value.as_str(), winners.as_slice()) {
        _ if analysis.state() == State::Stopped => return Err(format!("{key} has already ended.")),
        ("", [only]) => (*only).clone(),
        ("", _) => {
            let why = [
                result.headline.as_str(),
                "Name the variant to ship it anyway.",
            ]
            .join(" ");

            return Err(format!("{key} has no single winner. {}", why.trim_start()));
        }
        (variant, _) => variant.to_owned(),
    };

    let mut notes = Vec::from_iter(
        (!winners.contains(&&variant))
            .then(|| format!("The results do not show that {variant} has won.")),
    );

    let judged = shipping_result(analysis.outcome.as_ref(), &result);
    notes.extend(caution(&judged, &variant).map(|caution| {
        format!(
            "{}: {}",
            reading_title(caution.reading),
            caution.lines.join(" ")
        )
    }));

    let description = format!(
        "End the experiment {key}, and make \"{variant}\" the default of {}",
        step.intent.flag
    );

    let stop = v1::StopExperimentRequest {
        name: caller.name("experiments", key),
        serve: Some(variant),
        ..Default::default()
    };

    Ok(plan_of(
        caller,
        vec![(description, Operation::StopExperiment(stop))],
        notes,
    ))
}

fn new_metric(caller: &Caller, Step { key, value, .. }: &Step) -> Planned {
    if caller
        .host
        .replica
        .read(|state| state.metric(&caller.environment, key))
        .is_some()
    {
        return Err(format!("The metric {key} exists already."));
    }

    let (direction, goal) = match value {
        _ if value.contains("lower") => (metric::Direction::LowerIsBetter, "lower"),
        _ if value.contains("higher") || value.contains("revenue") => {
            (metric::Direction::HigherIsBetter, "higher")
        }
        _ => {
            return Err(format!(
                "Is more of {key} good or bad? Add \"higher is better\" or \"lower is better\"."
            ));
        }
    };

    let (kind, what) = match value {
        _ if value.contains("count") => (metric::Kind::Count, "events per user"),
        _ if value.contains("revenue") => (metric::Kind::Mean, "the value per user"),
        _ => (
            metric::Kind::Proportion,
            "the share of users with the event",
        ),
    };

    let metric = Some(v1::Metric {
        name: caller.name("metrics", key),
        kind: kind.into(),
        direction: direction.into(),
        ..Default::default()
    });

    let set = Operation::SetMetric(v1::SetMetricRequest {
        metric,
        ..Default::default()
    });

    Ok(plan_of(
        caller,
        vec![(
            format!("Create the metric {key}: {what}, where {goal} is better"),
            set,
        )],
        Vec::new(),
    ))
}

fn set_segment(caller: &Caller, description: String, segment: v1::Segment) -> Planned {
    let set = v1::SetSegmentRequest {
        etag: segment.etag.clone(),
        segment: Some(segment),
        ..Default::default()
    };
    Ok(plan_of(
        caller,
        vec![(description, Operation::SetSegment(set))],
        Vec::new(),
    ))
}

fn new_segment(caller: &Caller, Step { key, intent, .. }: &Step, values: &Values) -> Planned {
    if caller
        .host
        .replica
        .read(|state| state.segment(&caller.environment, key))
        .is_some()
    {
        return Err(format!("The segment {key} exists already."));
    }

    let conditions: Vec<_> = intent
        .audience
        .iter()
        .map(|condition| values.condition(condition))
        .collect();

    let clauses = conditions
        .chunks(if intent.any {
            1
        } else {
            conditions.len().max(1)
        })
        .map(|clause_conditions| v1::SegmentClause {
            conditions: clause_conditions.to_vec(),
        })
        .collect();

    set_segment(
        caller,
        format!("Create the segment {key}"),
        v1::Segment {
            name: caller.name("segments", key),
            clauses,
            ..Default::default()
        },
    )
}

fn members(caller: &Caller, step: &Step) -> Planned {
    let segment = caller
        .host
        .replica
        .read(|state| state.segment(&caller.environment, &step.key));

    let mut segment = segment.ok_or_else(|| format!("There is no segment {}.", step.key))?;
    let users: Vec<String> = step
        .intent
        .audience
        .iter()
        .flat_map(|condition| condition.values.clone())
        .collect();

    let key = key_of(&segment.name).to_owned();
    let list = users.join(", ");
    let joins = step.verb == Verb::AddToSegment;
    let by_email = segment
        .clauses
        .iter()
        .flat_map(|clause| &clause.conditions)
        .any(|condition| condition.attribute == "email");

    if by_email && users.iter().all(|user| user.contains('@')) {
        if !joins {
            return Err(format!(
                "{key} takes users by their email in its conditions. Edit those conditions instead."
            ));
        }

        let values = users.iter().map(|user| user.as_str().into()).collect();
        segment.clauses.push(v1::SegmentClause {
            conditions: vec![plain_condition(
                "email",
                v1::condition::Operator::In,
                values,
            )],
        });

        return set_segment(
            caller,
            format!("Add users whose email is {list} to the segment {key}"),
            segment,
        );
    }

    let mut notes = vec![format!(
        "A segment's list holds targeting keys, so this assumes that your application sends {list} as one."
    )];
    notes.extend(
        (!joins && !segment.clauses.is_empty())
            .then(|| format!("Users who meet the conditions of {key} stay in it.")),
    );

    let (description, add, remove) = if joins {
        (format!("Add {list} to"), users, Vec::new())
    } else {
        (format!("Remove {list} from"), Vec::new(), users)
    };

    let update = Operation::UpdateSegmentUnits(v1::UpdateSegmentUnitsRequest {
        name: segment.name,
        add,
        remove,
        ..Default::default()
    });

    Ok(plan_of(
        caller,
        vec![(format!("{description} the segment {key}"), update)],
        notes,
    ))
}
