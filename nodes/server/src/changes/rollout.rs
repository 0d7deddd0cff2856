//! Fills in a rollout's defaults, and works out the flag at its first stage.

use featureops_automation::guard::{defaults, queries, readers};
use featureops_core::plan::{self, Base, Current, Wanted};
use featureops_core::refusal::Hinted as _;
use featureops_core::targeting::edit::{self, refuse};
use featureops_core::targeting::share::{ALL, same_conditions, serves};
use featureops_core::{Core, refusal};
use featureops_evaluation::lint::covers;
use featureops_guard::report::plain_readings::is_business_metric_per_event;
use featureops_guard::suggest::{refusals, with_defaults};
use featureops_proto::internal::flag::on_variant;
use featureops_proto::internal::stages::effective_stages;
use featureops_proto::internal::targeting::with_winners_as_rules;
use featureops_proto::log::entry::Command;
use featureops_proto::log::{self};
use featureops_proto::v1::edit_flag_request::Share;
use featureops_proto::v1::guard_rule::Source;
use featureops_proto::v1::rollout::Stage;
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{
    Condition, Flag, Guard, GuardRule, OnHarm, Rollout, Rule, Schedule, Split, WeightedVariant,
    schedule,
};
use featureops_proto::{Collection, Name};
use featureops_state::guards::shares;
use featureops_state::{State, rollouts};
use featureops_text::format::share_text;
use tonic::Status;

use crate::services::guardrail::pinned;

/// The telemetry periods of a stage, and of one that only time can vouch for: the last, or any without guardrails.
const STAGE_PERIODS: (i64, i64) = (15, 60);

/// What an audience gets now. Empty if the flag is off.
fn served(flag: &Flag, audience: &[Condition], now_ms: i64) -> Vec<WeightedVariant> {
    let whole = |variant: &str| {
        vec![WeightedVariant {
            variant: variant.to_owned(),
            weight_basis_points: ALL,
        }]
    };

    let mut all = match flag
        .rules
        .iter()
        .find(|rule| covers(&rule.conditions, audience))
    {
        _ if flag.disabled => Vec::new(),
        Some(rule) => match &rule.serve {
            Some(Serve::Variant(variant)) => whole(variant),
            _ => shares::weights(flag, rule, "", now_ms),
        },
        None => whole(flag.default_variant()),
    };

    all.retain(|weighted_variant| {
        weighted_variant.weight_basis_points > 0 && !weighted_variant.variant.is_empty()
    });
    all
}

/// The rollout's guardrails, and whether the flag has any with them.
fn guardrails(
    state: &State,
    environment: &str,
    flag: &str,
    given: &Rollout,
) -> Result<(Vec<GuardRule>, bool), Status> {
    let chosen = pinned(state, environment, given.guardrails.clone());
    let wants_defaults = !(given.by_time || given.no_default_guardrails);
    let mut defaults = if wants_defaults {
        defaults::effective(state, environment)
    } else {
        Vec::new()
    };

    defaults.extend(refusals(&defaults));
    let mut rules = with_defaults(chosen, defaults);
    state.mark_per_user(environment, &mut rules);
    let is_guarded = !rules.is_empty() || state.stored::<Guard>(environment, flag).is_some();
    if !(is_guarded || given.by_time) {
        let cause = if wants_defaults {
            format!("{environment} has received no telemetry of requests in the last day")
        } else {
            "it has no guardrail".to_owned()
        };

        return refuse(format!(
            "nothing could tell whether a rollout of {flag} does harm, because {cause}; send traces, choose a metric as a guardrail, \
             or roll out by time alone"
        )).hint("name a metric with --guardrail, or roll out by time alone with --by-time");
    }

    Ok((rules, is_guarded))
}

/// Refuses what would get in the rollout's way.
fn check_alone(
    state: &State,
    environment: &str,
    key: &str,
    flag: &Flag,
    given: &Rollout,
    guardrails: &[GuardRule],
) -> Result<(), Status> {
    let writes_default = |schedule: &Schedule| match &schedule.action {
        Some(schedule::Action::Change(change)) => change
            .update_mask
            .iter()
            .any(|mask| mask.paths == ["default_variant"]),
        _ => false,
    };

    if let Some(pending) = state
        .schedules(environment, "", usize::MAX, key, false)
        .into_iter()
        .find(writes_default)
    {
        let id = featureops_text::format::key_of(&pending.name);
        return refuse(format!(
            "{key} has a scheduled change of its default, which the rollout would override; cancel that first")).hint(format!("first run 'featureops schedule cancel {id}'"));
    }

    let compares_spans = guardrails
        .iter()
        .any(|rule| rule.source() == Source::Telemetry && rule.bound.is_none());
    let mut others = flag
        .rules
        .iter()
        .filter(|rule| !flag.disabled && !same_conditions(&rule.conditions, &given.conditions));

    let is_split = |rule: &&Rule| {
        shares::weights(flag, rule, "", state.log_time_ms())
            .iter()
            .filter(|weighted_variant| weighted_variant.weight_basis_points > 0)
            .count()
            > 1
    };

    match others.find(is_split).filter(|_| compares_spans) {
        Some(rule) => refuse(format!(
            "the rule {} of {key} also splits users, and telemetry cannot tell them from the rollout's; give that rule one variant, roll out to its users, or roll out by time alone", rule.id)).hint("to roll out by time alone, use --by-time"),
        None => Ok(()),
    }
}

/// The stages that a rollout names, or else the environment's.
fn wanted_stages(state: &State, environment: &str, given: &Rollout) -> Vec<Stage> {
    if given.stages.is_empty() {
        effective_stages(&state.guard_settings(environment))
    } else {
        given.stages.clone()
    }
}

/// What a rollback does. It is always written out, because a stored 0 means the kill switch.
fn on_harm(state: &State, environment: &str, given: &Rollout) -> i32 {
    [given.on_harm, state.guard_settings(environment).on_harm]
        .into_iter()
        .find(|chosen| *chosen != 0)
        .unwrap_or_else(|| OnHarm::Undo.into())
}

/// The stages above the present share, with their times.
pub fn stages(given: &[Stage], present: u32, is_guarded: bool, period_ms: i64) -> Vec<Stage> {
    let mut stages = given.to_vec();
    stages.retain(|stage| present == 0 || stage.basis_points > present);

    // A rollout begins with a control to compare with.
    // The first stage is served at once, so it cannot be one that waits for approval.
    if present > 0
        && stages
            .first()
            .is_some_and(|first| first.basis_points == ALL || first.needs_approval)
    {
        stages.insert(
            0,
            Stage {
                basis_points: present,
                seconds: 0,
                needs_approval: false,
            },
        );
    }

    let last = stages.len().saturating_sub(1);
    for (at, stage) in stages
        .iter_mut()
        .enumerate()
        .filter(|(_, stage)| stage.seconds == 0)
    {
        let periods = if is_guarded && at < last {
            STAGE_PERIODS.0
        } else {
            STAGE_PERIODS.1
        };

        stage.seconds = (periods * period_ms / 1_000) as u32;
    }

    stages
}

/// # Errors
/// The flag cannot have this rollout.
pub fn start_command(state: &State, given: &Rollout) -> Result<Command, Status> {
    let (environment, key) =
        rollouts::parse_name(&given.name).map_err(|error| refusal::refused(&error))?;
    // A running rollout is not refused at once, because this request may repeat the one that started it.
    complete(state, environment, key, given).map_err(|status| {
        state
            .check_no_rollout(environment, key)
            .map_or_else(|error| refusal::refused(&error), |()| status)
    })
}

/// Warnings about the queries, the spans and the metrics of a rollout that a command starts.
///
/// # Errors
/// One of them cannot be parsed.
pub async fn check_queries(core: &Core, command: &Command) -> Result<Vec<String>, Status> {
    match command {
        Command::StartRollout(log::StartRollout {
            rollout: Some(rollout),
            flag: Some(flag),
            ..
        }) => {
            let mut warnings = queries::check(core, rollout).await?;
            warnings.extend(
                core.replica
                    .read(|state| readers::warning(state, rollout, flag)),
            );
            warnings.extend(per_event_warnings(rollout));
            Ok(warnings)
        }
        _ => Ok(Vec::new()),
    }
}

/// Says of each business metric that is compared per event, such as `revenue:mean`, that the rollout cannot see a loss of buyers.
fn per_event_warnings(rollout: &Rollout) -> impl Iterator<Item = String> {
    let flag = featureops_text::format::key_of(&rollout.name);
    let business_rules = rollout
        .guardrails
        .iter()
        .filter(|rule| is_business_metric_per_event(rule));
    business_rules.map(move |rule| {
        let metric = &rule.metric;
        format!(
            "{flag}: this rollout compares {metric} per event, not per user. If the variant makes fewer users send that event, as \
             when it loses buyers, this guardrail will not notice. A guardrail compares users if it has no statistic, filter or \
             absolute limit."
        )
    })
}

/// The flag with the rollout's variant at a share, drawn as the audience's last split was.
fn at_stage(
    name: &str,
    current: &Current,
    given: &Rollout,
    basis_points: u32,
) -> Result<Flag, Status> {
    let share = Share {
        conditions: given.conditions.clone(),
        variant: given.variant.clone(),
        attribute: given.attribute.clone(),
        basis_points: Some(basis_points),
        ..Share::default()
    };
    edit::first_stage(name, current.flag.as_ref(), share, &current.draws)
}

/// The rule that a rollout grows, in the flag at its first stage.
struct StageRule<'a> {
    id: &'a str,
    conditions: &'a [Condition],
    split: &'a mut Split,
}

fn stage_rule<'a>(flag: &'a mut Flag, audience: &[Condition]) -> Result<StageRule<'a>, Status> {
    let mut rules = flag.rules.iter_mut();
    match rules.find(|rule| same_conditions(&rule.conditions, audience)) {
        Some(Rule {
            id,
            conditions,
            serve: Some(Serve::Split(split)),
            ..
        }) => Ok(StageRule {
            id,
            conditions,
            split,
        }),
        _ => Err(Status::internal("the first stage has no split")),
    }
}

fn complete(
    state: &State,
    environment: &str,
    key: &str,
    given: &Rollout,
) -> Result<Command, Status> {
    let name = Name::format(environment, Collection::Flags, key);
    let current = Current::of(state, environment, key);
    let at = |basis_points: u32| at_stage(&name, &current, given, basis_points);

    // This explains a flag or a variant that cannot have a share.
    at(1)?;
    let before = current.flag.clone().unwrap_or_default();
    let variant = Some(&given.variant)
        .filter(|variant| !variant.is_empty())
        .or(on_variant(&before))
        .cloned()
        .unwrap_or_default();

    let by_audience = with_winners_as_rules(before.clone());
    let mut others = served(&by_audience, &given.conditions, state.log_time_ms());
    let present = shares::share(&others, &variant);
    others.retain(|weighted_variant| weighted_variant.variant != variant);
    if others.len() > 1 {
        return refuse(format!(
            "these users are split between several other variants of {key}; give them one first, to compare {variant} with"
        ));
    }

    let (guardrails, is_guarded) = guardrails(state, environment, key, given)?;
    check_alone(state, environment, key, &before, given, &guardrails)?;
    let wanted = wanted_stages(state, environment, given);
    let stages = stages(&wanted, present, is_guarded, state.telemetry_period_ms());

    let Some(first) = stages
        .first()
        .map(|first| first.basis_points.clamp(1, ALL - 1))
    else {
        return refuse(why_no_stage(key, &variant, present, &by_audience, given));
    };

    let mut flag = at(first)?;
    edit::number_new_rules(
        &before,
        &mut flag,
        state.highest_rule_number(environment, key),
    );

    let split = stage_rule(&mut flag, &given.conditions)?.split;
    split
        .variants
        .retain(|weighted_variant| weighted_variant.weight_basis_points > 0);
    let mut control = String::new();
    for rest in split
        .variants
        .iter_mut()
        .filter(|weighted_variant| weighted_variant.variant != variant)
    {
        control = others.first().unwrap_or(rest).variant.clone();
        rest.variant.clone_from(&control);
    }

    flag.safe_variant.get_or_insert_with(|| control.clone());
    let wanted = Wanted {
        flag: &flag,
        paths: None,
        source: plan::Source::Written,
    };
    let planned = plan::plan(Base::Current, wanted, &current)?;
    let mut flag = planned.checked(&current)?.write;

    let rule = stage_rule(&mut flag, &given.conditions)?;
    if present > 0 {
        check_same_attribute(
            key,
            &before,
            rule.conditions,
            &rule.split.attribute,
            &variant,
        )?;
    }

    let rollout = Rollout {
        name: given.name.clone(),
        release: given.release.clone(),
        attribute: rule.split.attribute.clone(),
        by_time: given.by_time,
        no_default_guardrails: given.no_default_guardrails,
        on_harm: on_harm(state, environment, given),
        deadline_seconds: given.deadline_seconds,
        rule: rule.id.to_owned(),
        start_basis_points: present,
        variant,
        conditions: rule.conditions.to_vec(),
        stages,
        guardrails,
        control,
        ..Rollout::default()
    };

    Ok(Command::StartRollout(log::StartRollout {
        rollout: Some(rollout),
        flag: Some(flag),
        etag: before.etag,
    }))
}

/// Why a rollout has nothing to do. `present` is the variant's share today, in basis points.
fn why_no_stage(key: &str, variant: &str, present: u32, flag: &Flag, given: &Rollout) -> String {
    let share = share_text(present);

    // `present` leaves out the rules that serve only a part of the audience.
    let withholds = |rule: &&Rule| {
        let both = [rule.conditions.as_slice(), given.conditions.as_slice()].concat();
        !serves(rule, variant) && featureops_evaluation::lint::contradiction(&both).is_none()
    };
    let earlier = flag
        .rules
        .iter()
        .take_while(|rule| !covers(&rule.conditions, &given.conditions))
        .find(withholds);

    if flag.trip.is_some() {
        format!(
            "{key} is stopped by the kill switch or a rollback, and its rules give {variant} to {share} of these users; to release it gradually, turn it off and resume it first"
        )
    } else if let Some(rule) = earlier {
        format!(
            "the rule {} of {key} keeps its users from {variant}, and {share} of the others already get it, so no stage is left; remove or narrow that rule",
            rule.id
        )
    } else {
        format!("{share} of these users already get {variant} of {key}, so no stage is left")
    }
}

/// Refuses to split by another attribute than today's rule does, because users would lose the variant.
fn check_same_attribute(
    key: &str,
    before: &Flag,
    conditions: &[Condition],
    attribute: &str,
    variant: &str,
) -> Result<(), Status> {
    let old = before
        .rules
        .iter()
        .find(|rule| covers(&rule.conditions, conditions))
        .and_then(|rule| rule.serve.as_ref());

    let old = if let Some(Serve::Split(old)) = old {
        old.attribute.as_str()
    } else {
        ""
    };

    if old != attribute {
        let old = if old.is_empty() {
            "the targeting key"
        } else {
            old
        };

        return refuse(format!(
            "{key} is split by {old} now, so a split by {} would take {variant} from users who have it; keep the present split, or turn the flag off first", attribute)).hint("leave out --by");
    }

    Ok(())
}
