//! Describes a flag's setup as a status, a diff or a runbook.

use featureops_core::refusal::clip;
use featureops_proto::v1::{Flag, Guard, GuardRule, Rollout, Schedule, Webhook};
use featureops_text::format::{key_of, plural, share_text, shell_word, value_text};
use featureops_text::rule::describe_rule_in_percent;
use featureops_text::span::moment_text;
use prost_types::Timestamp;

use super::Caller;

pub const DEFAULT_LIMIT_BASIS_POINTS: u32 = 500;

/// A flag with its guardrails and pending schedules.
#[derive(Clone, Default)]
pub struct Setup {
    pub flag: Flag,
    pub guard: Guard,
    pub schedules: Vec<Schedule>,
    /// Until it has ended.
    pub rollout: Option<Rollout>,
}

impl Setup {
    pub fn read(caller: &Caller, key: &str) -> Option<Self> {
        let guard = caller
            .host
            .replica
            .read(|state| state.stored::<Guard>(&caller.environment, key));

        let guard = guard
            .map(|stored| Guard {
                etag: stored.etag,
                ..stored.value
            })
            .unwrap_or_default();

        let rollout = caller
            .host
            .replica
            .read(|state| state.rollout(&caller.environment, key))
            .filter(|rollout| rollout.end_time.is_none());

        Some(Self {
            flag: caller.flag(key)?,
            guard,
            schedules: caller.schedules(key),
            rollout,
        })
    }

    pub fn lines(&self) -> Vec<String> {
        let flag = &self.flag;
        let variants: Vec<String> = flag
            .variants
            .iter()
            .map(|(name, value)| format!("{name} = {}", clip(&value_text(value))))
            .collect();

        let fields = [
            ("flag", key_of(&flag.name)),
            ("display name", &flag.display_name),
            ("description", &flag.description),
            ("owner", &flag.owner),
            ("tags", &flag.tags.join(", ")),
            ("variants", &variants.join(", ")),
        ];

        let mut lines: Vec<String> = fields
            .iter()
            .map(|(name, value)| format!("{name}: {value}"))
            .collect();

        lines.extend(flag.archived.then(|| "archived".to_owned()));
        lines.extend(flag.disabled.then(|| {
            if flag.disabled_serves_safe && flag.disabled_serves_off {
                "off: everyone gets the variant that means off"
            } else if flag.disabled_serves_safe {
                "off: everyone gets the safe variant"
            } else {
                "disabled"
            }
            .to_owned()
        }));

        lines.extend(
            flag.trip
                .iter()
                .map(|trip| format!("killed: \"{}\"", trip.reason)),
        );

        lines.extend(
            (!flag.forced.is_empty()).then(|| format!("user overrides: {}", flag.forced.len())),
        );
        lines.extend(flag.prerequisites.iter().map(|needed| {
            format!(
                "requires: {} = {}",
                needed.flag,
                needed.variants.join(" or ")
            )
        }));

        lines.extend(
            flag.rules
                .iter()
                .map(|rule| format!("rule: {}", describe_rule_in_percent(rule))),
        );

        lines.push(format!("targeting: {}", flag.targeting));
        let arms = flag.allocation.iter().flat_map(|allocation| {
            allocation
                .variants
                .iter()
                .zip(&allocation.weights_basis_points)
        });

        lines.extend(arms.map(|(variant, weight)| {
            format!("experiment variant: {variant} at {}", share_text(*weight))
        }));
        lines.push(format!("default: {}", flag.default_variant()));
        lines.push(format!("safe variant: {}", flag.safe_variant()));
        lines.extend(
            self.guard
                .rules
                .iter()
                .map(|rule| format!("guardrail: {}", guardrail_text(rule))),
        );

        if let Some(rollout) = &self.rollout {
            let state = featureops_text::format::word_of(rollout.state().as_str_name(), "");
            lines.push(format!(
                "rollout, {state}: {}",
                featureops_text::internal::review::stages(&rollout.stages)
            ));

            lines.extend(
                rollout
                    .guardrails
                    .iter()
                    .map(|rule| format!("guardrail of the rollout: {}", guardrail_text(rule))),
            );
        }

        lines.extend(
            self.schedules
                .iter()
                .map(|schedule| format!("scheduled: {}", schedule_text(schedule))),
        );

        // A line break in a description could otherwise pass for a line of the diff.
        lines
            .iter()
            .filter(|line| !line.ends_with(": "))
            .map(|line| line.replace(char::is_control, " "))
            .collect()
    }
}

/// Who gets what at this second, in one line.
pub fn serving(flag: &Flag, now: i64) -> String {
    featureops_text::internal::serving::line(flag, now.saturating_mul(1_000))
}

/// A time, and how long ago that was.
pub fn ago(time: Timestamp, now: i64) -> String {
    let span = match (now - time.seconds).max(0).unsigned_abs() {
        seconds @ ..7_200 => plural(seconds / 60, "minute"),
        seconds @ ..172_800 => plural(seconds / 3_600, "hour"),
        seconds => plural(seconds / 86_400, "day"),
    };
    format!("{} ({span} ago)", moment_text(Some(&time)))
}

pub fn time_text(seconds: i64) -> String {
    moment_text(Some(&Timestamp { seconds, nanos: 0 }))
}

pub fn schedule_text(schedule: &Schedule) -> String {
    let what = if schedule.description.is_empty() {
        key_of(&schedule.name)
    } else {
        &schedule.description
    };
    format!("{} ({what})", moment_text(schedule.time.as_ref()))
}

pub fn guardrail_text(rule: &GuardRule) -> String {
    let limit = if rule.limit_basis_points == 0 {
        DEFAULT_LIMIT_BASIS_POINTS
    } else {
        rule.limit_basis_points
    };

    let direction = rule
        .higher_is_better
        .map_or("worse", |higher| if higher { "lower" } else { "higher" });
    if rule.bound.is_some() && rule.limit_basis_points == 0 {
        return format!(
            "{} is beyond its limit, {}",
            rule.metric,
            featureops_guard::report::names::limit(rule)
        );
    }

    let statistic = if rule.statistic.starts_with('p') {
        format!("{} ", rule.statistic)
    } else {
        String::new()
    };

    format!(
        "{statistic}{} is more than {} {direction} than in control",
        rule.metric,
        share_text(limit)
    )
}

pub fn diff(before: &[String], after: &[String]) -> String {
    let [before, after] = [before, after].map(|lines| {
        lines
            .iter()
            .flat_map(|line| [line.as_str(), "\n"])
            .collect::<String>()
    });
    featureops_diff::lines(&before, &after, None)
}

pub fn notifications(caller: &Caller, key: &str, hints: &mut Vec<String>) -> String {
    let ids: Vec<String> = caller.host.replica.read(|state| {
        let webhooks = state.stored_in::<Webhook>(&caller.environment, "");
        webhooks
            .filter(|hook| {
                hook.value.flags.is_empty() || hook.value.flags.iter().any(|flag| flag == key)
            })
            .map(|hook| hook.id)
            .collect()
    });
    if ids.is_empty() {
        hints.push("Add a webhook with `featureops webhook create`.".to_owned());
        return format!("No webhook covers {key}, so nobody is notified yet.");
    }
    format!(
        "Notifications go to these webhooks, subject to their event filters: {}.",
        ids.join(", ")
    )
}

pub fn runbook(caller: &Caller, setup: &Setup) -> String {
    let key = key_of(&setup.flag.name);
    let command = format!(
        "featureops --environment {}",
        shell_word(&caller.environment)
    );

    let protection = if setup.guard.rules.is_empty()
        && setup
            .rollout
            .iter()
            .all(|rollout| rollout.guardrails.is_empty())
    {
        format!(
            "The flag has no guardrails of its own. Add them with `{command} ask \"guard {key} with error rate\"`."
        )
    } else {
        "Guardrails act by themselves at autonomy A3 or higher; at A2 they wait for approval."
            .to_owned()
    };

    let mut hints = Vec::new();
    let notified = notifications(caller, key, &mut hints);
    let flags = caller.flags(false);
    let dependents = flags
        .iter()
        .filter(|flag| flag.prerequisites.iter().any(|needed| needed.flag == key));
    let mut lines = setup.lines();
    lines.extend(dependents.map(|flag| format!("required by: {}", key_of(&flag.name))));
    format!(
        include_str!("runbook.md"),
        key = key,
        command = command,
        setup = lines.join("\n    "),
        protection = protection,
        notifications = featureops_text::internal::hints::join(&notified, &hints.concat()),
    )
}
