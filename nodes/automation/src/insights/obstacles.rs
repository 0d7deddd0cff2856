//! Finds what in a flag keeps users from its experiment, or from a shipped variant.
//!
//! An experiment and the default variant come last in an evaluation. Everything before them is an obstacle: a trip, a
//! disabled flag, overrides, prerequisites, rules and JsonLogic targeting. How many users an obstacle takes follows from
//! the definition where it can, and otherwise from replaying the nodes' sampled contexts.

mod text;

use featureops_core::Core;
use featureops_core::gather::{Gathered, Question, gaps_text};
use featureops_core::usage::read::flag_usage;
use featureops_evaluation::flagd::always_decides;
use featureops_evaluation::{Context, Snapshot, compile, evaluate_flag};
use featureops_proto::internal::flag::is_audience_rule;
use featureops_proto::internal::units::DAY_MS;
use featureops_proto::internal::words::ChecklistPoint;
use featureops_proto::v1::experiment_check::Point;
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{
    Environment, Experiment, Flag, HygieneFinding, Prerequisite, Reason, Rule, experiment,
};
use featureops_proto::{PERSONALIZED_ARM, unix_ms};
use featureops_text::check::is_personalized_rule;
use prost_types::Struct;

use crate::learning::impact::unsampled;

/// Gives shares a standard error of at most 2.2 points.
const REPLAYED_USERS: usize = 500;
/// A smaller sample is not used.
const MIN_SAMPLED_USERS: usize = 30;
/// Obstacles that take more than this share of users are a finding of a live experiment.
const MOST_USERS: f64 = 0.5;
/// A shipped variant that misses a smaller share, such as a few staff members, is no finding.
const FEW_USERS: f64 = 0.05;

#[derive(Debug)]
enum Cause {
    Trip,
    Disabled,
    Overrides,
    Prerequisite(Prerequisite),
    Rule(Rule),
    Targeting,
}

#[derive(Debug, PartialEq)]
enum Reach {
    /// By the definition, all users that earlier obstacles leave.
    Everyone,
    /// The variant that each of the sampled users gets from it.
    Sampled(Vec<Option<String>>),
    /// It reads these attributes, which are not sampled. Without any, too few users are sampled.
    Unknown(Vec<String>),
}

#[derive(Debug)]
struct Obstacle {
    cause: Cause,
    reach: Reach,
    /// Of all users; 0 if unknown.
    share: f64,
}

impl Obstacle {
    /// Overrides are left out: they name at most 1,000 users.
    fn is_unknown(&self) -> bool {
        matches!(self.reach, Reach::Unknown(_)) && !matches!(self.cause, Cause::Overrides)
    }
}

/// A flag's obstacles, in the order of evaluation.
#[derive(Debug)]
struct Obstacles {
    flag: Flag,
    found: Vec<Obstacle>,
    sampled_users: usize,
    /// 0 unless enough sampled users requested the flag.
    daily_users: u64,
    now_ms: i64,
}

/// What to ask the nodes about an experiment's flag. Their users are needed only if the flag has something to replay.
#[must_use]
pub fn question(core: &Core, environment: &str, id: &str) -> Question {
    let flag = core.replica.read(|state| {
        let experiment = state.experiment(environment, id)?;
        state.flag(environment, &experiment.flag)
    });
    let flag = flag.unwrap_or_default();
    let key = featureops_text::format::key_of(&flag.name);
    if causes(&flag).is_empty() {
        return Question::clients(environment, key);
    }
    Question::users(environment, Some(key), REPLAYED_USERS)
}

/// The parts of a flag that may take only some users.
fn causes(flag: &Flag) -> Vec<Cause> {
    (!flag.forced.is_empty())
        .then_some(Cause::Overrides)
        .into_iter()
        .chain(flag.prerequisites.iter().cloned().map(Cause::Prerequisite))
        .chain(flag.rules.iter().cloned().map(Cause::Rule))
        .chain((!flag.targeting.is_empty()).then_some(Cause::Targeting))
        .collect()
}

/// The findings for an experiment's status and analysis, and a hint that covers them all. None of them blocks a verdict.
pub(super) fn findings(
    core: &Core,
    gathered: &Gathered,
    environment: &str,
    experiment: &Experiment,
    enrolled: u64,
) -> (Vec<HygieneFinding>, String) {
    let is_stopped = experiment.state() == experiment::State::Stopped;
    let shipped = &experiment.shipped_variant;
    if is_stopped && shipped.is_empty() {
        return (Vec::new(), String::new());
    }
    let Some(mut obstacles) = Obstacles::of(core, gathered, environment, &experiment.flag) else {
        return (Vec::new(), String::new());
    };
    let finding = |id: &str, text| HygieneFinding {
        id: id.to_owned(),
        text,
        blocks: false,
    };

    if is_stopped {
        let point = obstacles
            .shipping(shipped)
            .filter(|point| point.open && obstacles.still_ships(shipped));
        let found = point.map(|point| finding("partly_shipped", point.text));
        return (Vec::from_iter(found), text::hint(&obstacles));
    }

    // The rules of `--for` keep users out on purpose.
    let is_for_audience = |obstacle: &mut Obstacle| {
        enrolled > 0
            && matches!(&obstacle.cause, Cause::Rule(rule) if is_audience_rule(&obstacles.flag, &rule.id))
    };

    let has_audience = obstacles.found.extract_if(.., is_for_audience).count() > 0;
    let mut texts = obstacles.enrollment_warnings();
    if texts.is_empty()
        && !has_audience
        && obstacles.enrolls_too_few(core, environment, experiment, enrolled)
    {
        texts.extend(
            obstacles
                .unknown_text()
                .map(|unknown| text::too_few(&obstacles, enrolled, &unknown)),
        );
    }

    let found = texts.into_iter().map(|text| finding("flag_obstacle", text));
    (found.collect(), text::hint(&obstacles))
}

/// The checklist's points: `flag` for what keeps users from the experiment, and `ship.VARIANT` for each variant that
/// not everyone would get if it were shipped. A stopped experiment has only that of its shipped variant.
///
/// It reads only this node's sample.
pub fn points(core: &Core, environment: &str, id: &str) -> Vec<Point> {
    let local = Gathered::local(core, &question(core, environment, id));
    points_with(core, &local, environment, id)
}

/// As [`points`], with the nodes' answers to [`question`].
pub fn points_with(core: &Core, gathered: &Gathered, environment: &str, id: &str) -> Vec<Point> {
    let Some(experiment) = core.replica.read(|state| state.experiment(environment, id)) else {
        return Vec::new();
    };
    let Some(obstacles) = Obstacles::of(core, gathered, environment, &experiment.flag) else {
        return Vec::new();
    };
    if experiment.state() == experiment::State::Stopped {
        let point = match experiment.shipped_variant.as_str() {
            "" => None,
            shipped if obstacles.still_ships(shipped) => obstacles.shipping(shipped),
            shipped => Some(ship_point(
                shipped,
                true,
                text::replaced(&obstacles.flag, shipped),
            )),
        };

        return point.into_iter().collect();
    }

    let point = |open, text| Point {
        id: ChecklistPoint::Flag.as_str().to_owned(),
        open,
        text,
        hint: String::new(),
    };

    let mut points: Vec<Point> = obstacles
        .enrollment_warnings()
        .into_iter()
        .map(|text| point(true, text))
        .collect();

    if points.is_empty() {
        let known: Vec<&Obstacle> = obstacles
            .found
            .iter()
            .filter(|one| one.share > 0.0 || matches!(one.cause, Cause::Overrides))
            .collect();

        points.extend(
            (!known.is_empty()).then(|| point(false, text::some_users(&obstacles, &known))),
        );
        points.extend(obstacles.unknown_text().map(|text| point(false, text)));
    }

    let gaps = gaps_text(&gathered.gaps()).filter(|_| !causes(&obstacles.flag).is_empty());
    let is_missing_now = !gathered.recent_gaps().is_empty();
    points.extend(gaps.map(|text| point(is_missing_now, text)));

    if experiment.start_time.is_some() {
        points.extend(
            obstacles
                .flag
                .variants
                .keys()
                .filter_map(|variant| obstacles.shipping(variant)),
        );

        let is_contextual = experiment
            .bandit
            .as_ref()
            .is_some_and(|bandit| bandit.is_contextual());

        points.extend(
            is_contextual
                .then(|| obstacles.shipping(PERSONALIZED_ARM))
                .flatten(),
        );
    }

    // One hint covers all obstacles, so the first point about the flag has it. Each point about shipping is read alone.
    let hint = text::hint(&obstacles);
    for (index, point) in points.iter_mut().enumerate() {
        if index == 0 || point.id != ChecklistPoint::Flag {
            point.hint.clone_from(&hint);
        }
    }
    points
}

fn ship_point(variant: &str, open: bool, text: String) -> Point {
    Point {
        id: featureops_text::check::ship_point_id(variant),
        open,
        text,
        hint: String::new(),
    }
}

impl Obstacles {
    fn of(core: &Core, gathered: &Gathered, environment: &str, key: &str) -> Option<Self> {
        let (flag, now_ms) = core
            .replica
            .read(|state| Some((state.flag(environment, key)?, state.log_time_ms())))?;
        let mut obstacles = Self {
            flag,
            found: Vec::new(),
            sampled_users: 0,
            daily_users: 0,
            now_ms,
        };

        let flag = &obstacles.flag;

        // What lies behind these two is listed as well, because it applies as soon as they are fixed.
        for (cause, applies) in [
            (Cause::Trip, flag.trip.is_some()),
            (Cause::Disabled, flag.disabled),
        ] {
            obstacles.found.extend(applies.then_some(Obstacle {
                cause,
                reach: Reach::Everyone,
                share: 1.0,
            }));
        }

        let causes = causes(flag);
        if causes.is_empty() {
            return Some(obstacles);
        }
        let mut audience = gathered.audience(&core.replica, REPLAYED_USERS);
        if audience.contexts.len() < MIN_SAMPLED_USERS {
            audience.contexts.clear();
        } else if !audience.whole_environment {
            obstacles.daily_users = audience.daily_users;
        }

        obstacles.sampled_users = audience.contexts.len();
        let mut replay = Replay {
            core,
            gathered,
            environment,
            shared: core.replica.read(|state| state.environment(environment)),
            snapshot: core.publisher.load().snapshot.clone(),
            has_sample: obstacles.sampled_users > 0,
            users: audience.contexts,
        };

        let mut left = 1.0_f64;
        for cause in causes {
            let takes_everyone = match &cause {
                Cause::Trip | Cause::Disabled | Cause::Overrides => false,
                Cause::Prerequisite(wanted) => core
                    .replica
                    .read(|state| state.is_never_met(environment, wanted)),
                Cause::Rule(rule) => rule.conditions.is_empty(),
                Cause::Targeting => always_decides(&flag.targeting, &replay.shared),
            };

            // Targeting is replayed even then, because only that tells which variants it serves.
            let is_replayed = !takes_everyone || matches!(cause, Cause::Targeting);
            let reach = match is_replayed.then(|| replay.take(flag, &cause)) {
                Some(Reach::Unknown(_)) if takes_everyone => Reach::Everyone,
                replayed => replayed.unwrap_or(Reach::Everyone),
            };

            let share = match &reach {
                Reach::Everyone => left.max(0.0),
                Reach::Sampled(served) => served.len() as f64 / obstacles.sampled_users as f64,
                Reach::Unknown(_) => 0.0,
            };

            left -= share;
            obstacles.found.push(Obstacle {
                cause,
                reach,
                share,
            });

            if takes_everyone {
                break;
            }
        }

        Some(obstacles)
    }

    /// One sentence for each obstacle that takes everyone, or else one for those that take most users together.
    fn enrollment_warnings(&self) -> Vec<String> {
        let total = self.found.iter().filter(|one| one.reach == Reach::Everyone);
        let texts: Vec<String> = total.map(|one| text::no_users(&self.flag, one)).collect();
        let known: Vec<&Obstacle> = self.found.iter().filter(|one| one.share > 0.0).collect();
        if texts.is_empty() && known.iter().map(|one| one.share).sum::<f64>() > MOST_USERS {
            return vec![text::most_users(self, &known)];
        }
        texts
    }

    fn unknown_text(&self) -> Option<String> {
        let unknown: Vec<&Obstacle> = self.found.iter().filter(|one| one.is_unknown()).collect();
        (!unknown.is_empty()).then(|| text::unknown(&self.flag, &unknown))
    }

    /// Whether the enrollment itself shows that something takes most of the flag's users.
    fn enrolls_too_few(
        &self,
        core: &Core,
        environment: &str,
        experiment: &Experiment,
        enrolled: u64,
    ) -> bool {
        // Everyone enrolls anew in each phase.
        let phase = core
            .replica
            .read(|state| state.phase_spans(experiment.number).pop());
        let Some(start_ms) = phase.map(|span| span.generation.opened_ms) else {
            return false;
        };
        if enrolled == 0 {
            let usage = core
                .replica
                .read(|state| flag_usage(state, environment, &experiment.flag, 1));
            return self.daily_users > 0
                && usage
                    .last_use_time
                    .is_some_and(|time| unix_ms(&time) > start_ms);
        }

        // The sample covers today or yesterday, so it can hold users from before the start for two days.
        self.now_ms - start_ms > 2 * DAY_MS
            && experiment.layer.is_empty()
            && (enrolled as f64) < (1.0 - MOST_USERS) * self.daily_users as f64
    }

    /// Whether the flag is still as shipping left it, as far as the winner goes.
    fn still_ships(&self, winner: &str) -> bool {
        let is_served = if self.is_model(winner) {
            self.flag.rules.iter().any(is_personalized_rule)
        } else {
            self.flag.default_variant() == winner
        };
        is_served && self.flag.allocation.is_none()
    }

    /// Whether the winner is a contextual bandit's model, which is shipped as rules.
    fn is_model(&self, winner: &str) -> bool {
        winner == PERSONALIZED_ARM && !self.flag.variants.contains_key(winner)
    }

    /// The obstacles that come before the winner: all but a shipped model's own rules.
    fn before(&self, winner: &str) -> impl Iterator<Item = &Obstacle> {
        let is_shipped_model = self.is_model(winner) && self.flag.allocation.is_none();
        self.found.iter().filter(move |one| {
            !(is_shipped_model
                && matches!(&one.cause, Cause::Rule(rule) if is_personalized_rule(rule)))
        })
    }

    /// Who gets `winner` as the flag's default. `None` if everyone does.
    fn shipping(&self, winner: &str) -> Option<Point> {
        let mut others = Vec::new();
        let mut missed = 0.0;
        let mut is_known = true;
        for obstacle in self.before(winner) {
            let served = self.share_served(obstacle, winner);
            if served == Some(1.0) {
                continue;
            }
            missed += obstacle.share * (1.0 - served.unwrap_or_default());
            is_known &= served.is_some();
            others.push(obstacle);
        }

        let is_off = others
            .iter()
            .any(|one| matches!(one.cause, Cause::Trip | Cause::Disabled));

        // Obstacles of unknown size are left out of the share, unless nothing else serves other variants.
        is_known &= missed > 0.0 || others.iter().all(|one| !one.is_unknown());
        let share = if is_off {
            Some(0.0)
        } else {
            is_known.then_some((1.0 - missed).max(0.0))
        };

        let open = share.is_none_or(|share| share < 1.0 - FEW_USERS)
            || others.iter().any(|one| one.is_unknown());
        (!others.is_empty())
            .then(|| ship_point(winner, open, text::shipping(self, winner, share, &others)))
    }

    /// The share of an obstacle's users who get `winner` once that is the default. `None` if it is unknown.
    fn share_served(&self, obstacle: &Obstacle, winner: &str) -> Option<f64> {
        let is_winner = |variant: &str| f64::from(variant == winner);
        let among = |variants: &mut dyn ExactSizeIterator<Item = &str>| {
            let count = variants.len().max(1) as f64;
            variants.map(is_winner).sum::<f64>() / count
        };

        Some(match (&obstacle.cause, &obstacle.reach) {
            (Cause::Trip, _) => is_winner(self.flag.safe_variant()),
            (Cause::Disabled, _) => 0.0,
            (Cause::Overrides, _) => among(&mut self.flag.forced.values().map(String::as_str)),
            // An unmet prerequisite serves the default, which a ship then leaves as it is.
            (Cause::Prerequisite(_), _) => is_winner(self.flag.default_variant()),
            (Cause::Rule(rule), _) => rule_share(rule, winner, self.now_ms),
            (Cause::Targeting, Reach::Sampled(served)) => among(
                &mut served
                    .iter()
                    .map(|variant| variant.as_deref().unwrap_or_default()),
            ),
            (Cause::Targeting, _) => return None,
        })
    }
}

/// The share of a rule's users who get the flag's default variant `default` at this time.
fn rule_share(rule: &Rule, default: &str, now_ms: i64) -> f64 {
    let basis_points = match &rule.serve {
        None => 0.0,
        Some(Serve::Variant(variant)) => 10_000.0 * f64::from(variant == default),
        Some(Serve::Split(split)) => {
            let default_parts = split.variants.iter().filter(|part| part.variant == default);
            default_parts
                .map(|part| f64::from(part.weight_basis_points))
                .sum()
        }
        Some(Serve::Ramp(ramp)) => {
            let [start_ms, end_ms] =
                [ramp.start_time, ramp.end_time].map(|time| time.as_ref().map_or(0, unix_ms));
            let clock_ms = ramp.clock_second(now_ms).saturating_mul(1_000);
            let progress =
                ((clock_ms - start_ms) as f64 / (end_ms - start_ms).max(1) as f64).clamp(0.0, 1.0);
            let [first, last] = [
                ramp.start_basis_points,
                ramp.end_basis_points.unwrap_or(10_000),
            ]
            .map(f64::from);

            let grown = (first + progress * (last - first)).round();
            let shrinks = ramp.otherwise.is_empty() || ramp.otherwise == default;
            grown * f64::from(ramp.variant == default) + (10_000.0 - grown) * f64::from(shrinks)
        }
    };

    basis_points / 10_000.0
}

/// The sampled users that no obstacle has taken yet.
struct Replay<'a> {
    core: &'a Core,
    gathered: &'a Gathered,
    environment: &'a str,
    shared: Environment,
    snapshot: Snapshot,
    has_sample: bool,
    users: Vec<Struct>,
}

impl Replay<'_> {
    /// Evaluates a flag that consists of this cause alone, and removes the users that it takes.
    fn take(&mut self, flag: &Flag, cause: &Cause) -> Reach {
        let mut alone = Flag {
            name: flag.name.clone(),
            r#type: flag.r#type,
            variants: flag.variants.clone(),
            imported: flag.imported,
            ..Flag::default()
        };

        let any_variant = flag.variants.keys().next().cloned().map(Serve::Variant);
        let rule = |conditions| Rule {
            id: "alone".to_owned(),
            conditions,
            serve: any_variant,
            name: String::new(),
        };

        match cause {
            Cause::Trip | Cause::Disabled => return Reach::Everyone,
            Cause::Overrides => alone.forced.clone_from(&flag.forced),
            Cause::Prerequisite(wanted) => {
                alone.prerequisites = vec![wanted.clone()];
                alone.rules = vec![rule(Vec::new())];
            }
            Cause::Rule(causing_rule) => alone.rules = vec![rule(causing_rule.conditions.clone())],
            Cause::Targeting => alone.targeting.clone_from(&flag.targeting),
        }

        let missing = unsampled(self.core, self.gathered, self.environment, &[&alone]);
        let compiled =
            (self.has_sample && missing.is_empty()).then(|| compile(&alone, &self.shared).ok());
        let Some(compiled) = compiled.flatten() else {
            return Reach::Unknown(missing);
        };
        let mut served = Vec::new();
        let now_ms = self.snapshot.log_time_ms();
        self.users.retain(|attributes| {
            let mut context = Context::new(attributes);
            if let Some(key) = self.core.unit_key.get() {
                context = context.with_unit_key(key);
            }
            let answer = evaluate_flag(&self.snapshot, &compiled, &context, now_ms);
            let passes = match cause {
                Cause::Prerequisite(_) => answer.reason == Reason::TargetingMatch,
                _ => !matches!(answer.reason, Reason::TargetingMatch | Reason::Error),
            };

            served.extend((!passes).then(|| answer.variant.map(str::to_owned)));
            passes
        });

        Reach::Sampled(served)
    }
}
