//! Names a command in a few words, for the title of its review.

use featureops_automation::campaigns::actor::price_bounds;
use featureops_core::plan::Current;
use featureops_proto::internal::stages::{effective_stages, stages_option};
use featureops_proto::log::change_campaign::Change as CampaignStep;
use featureops_proto::log::entry::Command;
use featureops_proto::log::{ChangeCampaign, UpdateExperiment};
use featureops_proto::v1::GuardSettings;
use featureops_proto::v1::change_rollout_request::Action as RolloutAction;
use featureops_proto::v1::{
    AutonomyLevel, Campaign, CampaignVariant, ExperimentConclusion, ExperimentGuard, Flag,
    GuardRule, OnHarm, Rollout, Schedule, schedule,
};
use featureops_state::State;
use featureops_state::store::Resource as _;
use featureops_text::format::{key_of, number_text, plural};
use featureops_text::words;

pub fn segment_of(command: &Command) -> Option<&str> {
    match command {
        Command::SetSegment(set) => set.segment.as_ref().map(|segment| key_of(&segment.name)),
        Command::UpdateSegmentUnits(update) => Some(key_of(&update.name)),
        Command::DeleteSegment(delete) => Some(key_of(&delete.name)),
        _ => None,
    }
}

/// Such as ` (higher purchase is better)`, so that an approver sees which way traffic will move.
fn goal(environment: &str, state: &State, metric: &str) -> String {
    let stated = |definition| {
        format!(
            " ({})",
            featureops_text::internal::result::goal(&definition)
        )
    };
    state
        .metric(environment, metric)
        .map(stated)
        .unwrap_or_default()
}

/// What a campaign generates, and whether a person sees it before users do.
fn generated_variants(environment: &str, state: &State, campaign: &Campaign) -> String {
    let flag = state.flag(environment, &campaign.flag).unwrap_or_default();
    let original = flag.variants.get(flag.default_variant());
    let approves_each_round = campaign.autonomy() == AutonomyLevel::A4Bounded;

    let subject = match price_bounds(campaign, original) {
        Some(bounds) => {
            let [lowest, highest] =
                bounds.map(|price| number_text((price * 100.0).round() / 100.0));
            format!("generated prices from {lowest} to {highest}")
        }
        None => "generated variants".to_owned(),
    };

    if !campaign.no_approval || approves_each_round {
        format!("{subject} after approval")
    } else {
        format!("{subject} without further approval")
    }
}

pub fn action(environment: &str, state: &State, command: &Command) -> String {
    flag_action(environment, state, command)
        .or_else(|| experiment_action(environment, state, command))
        .or_else(|| protection_action(environment, state, command))
        .or_else(|| environment_action(environment, command))
        .unwrap_or_else(|| "make another change".to_owned())
}

fn key(name: &str) -> String {
    key_of(name).to_owned()
}

/// What a command does to a flag, a segment or a scheduled change.
fn flag_action(environment: &str, state: &State, command: &Command) -> Option<String> {
    Some(match command {
        Command::SetFlag(set) => {
            let key = set.flag.as_ref().map_or("", |flag| key_of(&flag.name));
            let before = state.flag(environment, key);
            let mut title: String = set
                .flag
                .iter()
                .map(|after| featureops_text::title::of_edit(before.as_ref(), after))
                .collect();

            title
                .get_mut(..1)
                .into_iter()
                .for_each(str::make_ascii_lowercase);

            title
        }
        Command::ArchiveFlag(archive) => format!("archive the flag {}", key(&archive.name)),
        Command::RevertFlag(revert) => {
            format!(
                "revert the flag {} to version {}",
                key(&revert.name),
                revert.to_version
            )
        }
        Command::ResumeFlag(resume) => {
            format!("undo the kill switch or rollback of {}", key(&resume.name))
        }
        Command::SetSegment(_) => format!(
            "save the segment {}",
            segment_of(command).unwrap_or_default()
        ),
        Command::DeleteSegment(delete) => format!("delete the segment {}", key(&delete.name)),
        Command::UpdateSegmentUnits(update) => {
            let parts = [("add", &update.add), ("remove", &update.remove)]
                .into_iter()
                .filter(|(_, users)| !users.is_empty());
            let parts: Vec<String> = parts
                .map(|(verb, users)| format!("{verb} {}", plural(users.len() as u64, "user")))
                .collect();
            format!(
                "{} in the segment {}",
                parts.join(" and "),
                key(&update.name)
            )
        }
        Command::CreateSchedule(create) => {
            describe_schedule(state, environment, create.schedule.as_ref())
        }
        Command::CancelSchedule(cancel) => {
            let time = state
                .schedule(environment, key_of(&cancel.name))
                .and_then(|schedule| schedule.time);
            format!(
                "cancel the scheduled change {}, due on {}",
                key(&cancel.name),
                words::time(time.as_ref())
            )
        }
        _ => return None,
    })
}

/// A person's variant with the value that users would get.
fn idea_text(flag: &Flag, idea: &CampaignVariant) -> String {
    let value = idea
        .value
        .as_ref()
        .or_else(|| flag.variants.get(&idea.variant));
    let value = value.map(featureops_text::format::value_text);
    format!("{} {}", idea.variant, value.unwrap_or_default())
}

fn campaign_action(environment: &str, state: &State, change: &ChangeCampaign) -> String {
    match &change.change {
        Some(CampaignStep::Create(campaign)) => {
            let flag = state.flag(environment, &campaign.flag).unwrap_or_default();
            let ideas = campaign.ideas.iter().map(|idea| idea_text(&flag, idea));
            let generated =
                (!campaign.no_generation).then(|| generated_variants(environment, state, campaign));

            let tested: Vec<String> = ideas.chain(generated).collect();
            format!(
                "start the campaign {} on the flag {}{}, which tests and ships: {}",
                key(&change.name),
                campaign.flag,
                goal(environment, state, &campaign.primary_metric),
                tested.join("; ")
            )
        }
        Some(CampaignStep::Resume(_)) => {
            let stored = state.stored::<Campaign>(environment, key_of(&change.name));
            let campaign = stored.map(|stored| stored.value).unwrap_or_default();
            let autonomy = if campaign.autonomy() == AutonomyLevel::A4Bounded {
                ", and let it move traffic by itself"
            } else {
                " on autopilot"
            };

            let goal = goal(environment, state, &campaign.primary_metric);
            let id = key(&change.name);
            if change.ideas.is_empty() {
                return format!("resume the campaign {id}{autonomy}{goal}");
            }

            let flag = state.flag(environment, &campaign.flag).unwrap_or_default();
            let ideas = change.ideas.iter().map(|idea| idea_text(&flag, idea));
            format!(
                "go on with the campaign {id}{autonomy}{goal}, which also tests and ships: {}",
                Vec::from_iter(ideas).join("; ")
            )
        }
        Some(CampaignStep::Stop(_)) => {
            format!(
                "stop the campaign {}, whose users get the default",
                key(&change.name)
            )
        }
        _ => "change a campaign".to_owned(),
    }
}

fn edit_action(update: &UpdateExperiment) -> String {
    let experiment = update.experiment.clone().unwrap_or_default();
    let id = key(&experiment.name);
    if !update.only_excluded_segments {
        return format!("edit the experiment {id}");
    }
    match experiment.excluded_segments.as_slice() {
        [] => format!("leave no segment out of the result of the experiment {id}"),
        segments => format!(
            "leave {} out of the result of the experiment {id}",
            segments.join(", ")
        ),
    }
}

/// What a command does to an experiment, a holdout, a campaign or a metric.
fn experiment_action(environment: &str, state: &State, command: &Command) -> Option<String> {
    Some(match command {
        Command::CreateExperiment(create) => {
            format!(
                "draft the experiment {}",
                create
                    .experiment
                    .as_ref()
                    .map_or("", |experiment| key_of(&experiment.name))
            )
        }
        Command::StartExperiment(start) => {
            let autonomy = match start.autonomy() {
                AutonomyLevel::A5Autopilot => " on autopilot",
                AutonomyLevel::A4Bounded => ", and let it move traffic by itself",
                _ => "",
            };

            let metric = state
                .experiment(environment, key_of(&start.name))
                .map(|experiment| experiment.primary_metric);
            let goal = goal(environment, state, &metric.unwrap_or_default());
            format!("start the experiment {}{autonomy}{goal}", key(&start.name))
        }
        Command::UpdateExperiment(update) => edit_action(update),
        Command::PauseExperiment(pause) => format!("pause the experiment {}", key(&pause.name)),
        Command::StopExperiment(stop) => match &stop.serve {
            Some(variant) => format!(
                "end the experiment {} and ship its variant {variant}",
                key(&stop.name)
            ),
            None => format!("stop the experiment {}", key(&stop.name)),
        },
        Command::SetAllocation(set) => {
            format!(
                "set the traffic of the experiment {}{}",
                key(&set.name),
                if set.new_users_only {
                    " for new users"
                } else {
                    ""
                }
            )
        }
        Command::SetLayerShare(set) => format!(
            "give the experiment {} {} of its layer",
            key(&set.name),
            words::basis_points(set.basis_points)
        ),
        Command::SetLayer(set) => format!(
            "save the layer {}",
            set.layer.as_ref().map_or("", |layer| key_of(&layer.name))
        ),
        Command::SetHoldout(set) => set
            .holdout
            .iter()
            .map(|holdout| {
                let scope = if holdout.everywhere {
                    "all experiments"
                } else {
                    "the experiments that name it"
                };

                format!(
                    "let the holdout {} keep {} of users out of {scope}",
                    key(&holdout.name),
                    words::basis_points(holdout.basis_points)
                )
            })
            .collect(),
        Command::ChangeCampaign(change) => campaign_action(environment, state, change),
        Command::PutRecord(put)
            if put.name.split('/').nth(2) == Some(ExperimentConclusion::COLLECTION) =>
        {
            format!("save the conclusion of the experiment {}", key(&put.name))
        }
        Command::SetMetric(set) => {
            format!(
                "save the metric {}",
                set.metric
                    .as_ref()
                    .map_or("", |metric| key_of(&metric.name))
            )
        }
        Command::DeleteHoldout(delete) => {
            format!(
                "end the holdout {}, whose users get what the others get",
                key(&delete.name)
            )
        }
        Command::CloseEnrollment(close) => {
            format!(
                "close the experiment {} to new users, who get the default",
                key(&close.name)
            )
        }
        _ => return None,
    })
}

/// What a command does to a rollout, to guardrails, or to what the system may decide.
fn protection_action(environment: &str, state: &State, command: &Command) -> Option<String> {
    let named = |rules: &[GuardRule]| {
        let name_of = |key: &str| state.metric_name(environment, key);
        let name =
            |rule: &GuardRule| featureops_guard::report::plain_readings::named_rule(rule, &name_of);
        guardrails(&Vec::from_iter(rules.iter().map(name)))
    };
    let describe = |rollout: &Rollout| describe_rollout(rollout, named(&rollout.guardrails));

    Some(match command {
        Command::StartRollout(start) => start.rollout.iter().map(describe).collect(),
        Command::ChangeRollout(change) => {
            let verb = match change.action() {
                RolloutAction::Pause | RolloutAction::Unspecified => "pause",
                RolloutAction::Resume => "resume",
                RolloutAction::Advance => "skip the evidence, and advance",
                RolloutAction::Cancel => "take back",
                RolloutAction::Keep => "keep the present share, and end",
            };

            format!("{verb} the rollout of {}", key(&change.name))
        }
        Command::PutRecord(put)
            if put.name.split('/').nth(2) == Some(ExperimentGuard::COLLECTION) =>
        {
            let guard = <ExperimentGuard as prost::Message>::decode(put.value.as_slice())
                .unwrap_or_default();
            format!(
                "guard the experiment {} by {}",
                key(&put.name),
                named(&guard.rules)
            )
        }
        Command::PutRecord(put)
            if put.name.split('/').nth(2) == Some(GuardSettings::COLLECTION) =>
        {
            let settings = <GuardSettings as prost::Message>::decode(put.value.as_slice());
            let stages = stages_option(&effective_stages(&settings.unwrap_or_default()));
            format!("set the defaults of rollouts, with the stages {stages}")
        }
        Command::PutRecord(put) => {
            let guard =
                <featureops_proto::v1::Guard as prost::Message>::decode(put.value.as_slice());
            let control = guard
                .ok()
                .map(|guard| guard.control)
                .filter(|control| !control.is_empty());

            let rollback =
                control.map(|control| format!(", which can give everyone {control} by themselves"));
            format!(
                "set the guardrails of {}{}",
                key(&put.name),
                rollback.unwrap_or_default()
            )
        }
        Command::ResolveDecision(resolve) => format!("revert the decision {}", key(&resolve.name)),
        Command::SetFlagAutonomy(set) => format!("set the autonomy of the flag {}", key(&set.name)),
        _ => return None,
    })
}

/// What a command does to a whole environment: an import, a copy, or new settings.
fn environment_action(environment: &str, command: &Command) -> Option<String> {
    Some(match command {
        Command::ImportFlags(import)
            if import.flags.is_empty()
                && import
                    .imported_segments
                    .iter()
                    .any(|imported_segment| imported_segment.set.is_some()) =>
        {
            format!(
                "replace the users of {}",
                plural(import.imported_segments.len() as u64, "segment")
            )
        }
        Command::ImportFlags(import) if import.promoted_from.is_empty() => {
            let archives = if import.prune || !import.archive.is_empty() {
                ", and archive those that the file lacks"
            } else {
                ""
            };

            let flags = match import.flags.as_slice() {
                [only] => format!("the flag {}", key_of(&only.name)),
                all => plural(all.len() as u64, "flag"),
            };
            format!("import {flags}{archives}")
        }
        Command::ImportFlags(import) => {
            let segments: Vec<&str> = import
                .segments
                .iter()
                .map(|promoted_segment| promoted_segment.segment.as_str())
                .collect();

            let with = if segments.is_empty() {
                String::new()
            } else {
                format!(", with the users of {}", segments.join(", "))
            };

            let flags = match import.flags.as_slice() {
                [only] => key(&only.name),
                all => plural(all.len() as u64, "flag"),
            };

            format!("copy {flags} from {}{with}", key(&import.promoted_from))
        }
        Command::SetEnvironment(set) => {
            let shared = set
                .environment
                .iter()
                .flat_map(|settings| &settings.evaluators)
                .map(|(name, logic)| format!(", with the shared rule {name} = {logic}"));

            format!(
                "replace the settings of {environment}{}",
                shared.collect::<String>()
            )
        }
        _ => return None,
    })
}

pub fn guardrails(rules: &[GuardRule]) -> String {
    let text = |rule: &GuardRule| {
        format!(
            "{} ({})",
            featureops_guard::report::plain_readings::label(rule),
            featureops_guard::report::plain_readings::limit(rule)
        )
    };
    rules.iter().map(text).collect::<Vec<_>>().join(", ")
}

fn describe_rollout(rollout: &Rollout, guardrails: String) -> String {
    let guarded = match guardrails {
        text if text.is_empty() => "with no guardrails of its own".to_owned(),
        text if rollout.on_harm() == OnHarm::Undo => {
            format!("guarded by {text}, whose rollback undoes only the rollout")
        }
        text => format!("guarded by {text}"),
    };
    let stages = featureops_text::internal::review::stages(&rollout.stages);
    format!(
        "roll out {}{} by itself, in stages of {stages}, {guarded}",
        if rollout.variant == "on" {
            String::new()
        } else {
            format!("the variant {} of ", rollout.variant)
        },
        key_of(&rollout.name)
    )
}

/// A reviewer must see what a schedule writes, not only what its author says about it.
fn describe_schedule(state: &State, environment: &str, schedule: Option<&Schedule>) -> String {
    let Some(schedule) = schedule else {
        return String::new();
    };
    let key = &schedule.flag;
    let time = words::time(schedule.time.as_ref());
    let Some(schedule::Action::Change(change)) = &schedule.action else {
        return format!("archive the flag {key} on {time}");
    };
    let current = Current::of(state, environment, key);
    let mut old = current.flag.clone().unwrap_or_default();
    if let Some(intent) = &schedule.intent {
        return format!(
            "{} on {time}",
            featureops_core::targeting::intent::title(intent, key)
        );
    }

    change
        .base
        .iter()
        .for_each(|base| old.rules.clone_from(&base.rules));

    let Ok(new) = super::merges::after_schedule(&old, change, &current) else {
        return format!("change the flag {key} on {time} in a way that cannot be shown");
    };
    let [old, new] = [old, new].map(|flag| words::flag(&flag));
    let only = |text: &str, other: &str| {
        text.lines()
            .filter(|line| !other.lines().any(|known| known == *line))
            .collect::<Vec<_>>()
            .join("; ")
    };

    format!(
        "change the flag {key} on {time} from [{}] to [{}]",
        only(&old, &new),
        only(&new, &old)
    )
}
