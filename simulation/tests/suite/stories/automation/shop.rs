//! A shop with the flag `f`: it takes a story's steps, and notes what people and guardrails have decided.

use std::fmt::Write as _;

use featureops_proto::internal::targeting::variant_of_rest;
use featureops_proto::v1;
use featureops_proto::v1::decision::{Action, Status};
use featureops_simulation::story::{MINUTE, Output, SECOND, Story};
use featureops_text::format::key_of;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::crowd::{User, serve};
use super::steps::{Design, Policy, Step, Target};

const USERS_PER_BATCH: usize = 420;
/// Users who never send an event, and so are always new.
const VISITORS: usize = 60;
const PRODUCTION: &str = "environments/production";

pub struct Exclusion {
    pub variant: String,
    pub experiment: u32,
    /// The guardrail's decision. A person's exclusion has none.
    pub decision: Option<String>,
    pub new_users_only: bool,
}

/// A user of an experiment's present phase.
pub struct Member {
    pub user: User,
    pub variant: String,
    /// While the experiment served its variants, the user once got another one.
    pub was_moved: bool,
}

pub struct Shop<'a> {
    pub story: &'a Story,
    pub design: Design,
    pub transcript: String,
    pub flag: v1::Flag,
    /// Oldest first.
    pub decisions: Vec<v1::Decision>,
    pub exclusions: Vec<Exclusion>,
    pub visitors: Vec<User>,
    pub members: Vec<Member>,
    /// The experiment's number and its phase.
    pub phase: (u32, u32),
    /// The key of the experiment that last held the flag.
    pub experiment: String,
    /// The key of each follow-up, and the variant that everyone got before it.
    before_start: Vec<(String, String)>,
    users: usize,
    rng: StdRng,
}

impl<'a> Shop<'a> {
    pub fn open(story: &'a Story, design: Design) -> Self {
        let mut shop = Self {
            story,
            design,
            transcript: format!("# {design:?}\n"),
            flag: v1::Flag::default(),
            decisions: Vec::new(),
            exclusions: Vec::new(),
            visitors: (0..VISITORS).map(User::new).collect(),
            members: Vec::new(),
            phase: (0, 0),
            experiment: String::new(),
            before_start: Vec::new(),
            users: VISITORS,
            rng: StdRng::seed_from_u64(1),
        };

        let variants = match design.policy {
            Policy::Search => "--type number --variant a=1 --variant b=2 --variant c=3",
            _ => "--type string --variant a=A --variant b=B --variant c=C",
        };
        shop.run(&format!("flag set f {variants} --default a --safe a"));
        if design.has_prerequisite {
            shop.run(
                "flag set gate --type boolean --variant on=true --variant off=false --default on",
            );
            shop.run("flag set f --update --prerequisite gate=on");
        }
        shop.run("metric set buy --kind proportion");
        shop.run("metric set err --kind proportion --direction lower");
        shop.start();
        shop.settle(4);
        shop.observe().unwrap();
        shop
    }

    fn start(&mut self) {
        let mut metrics = format!("--min-duration {}", self.design.min_duration);
        if self.design.has_flag_guardrail {
            self.run("guardrail set f --metric err:rate");
        } else {
            metrics.push_str(" --guardrail err");
        }

        let run = format!("experiment run f --name e0 --metric buy {metrics}");
        let arms = match self.design.policy {
            Policy::Fixed => return self.run(&run),
            Policy::Autopilot => return self.run(&format!("{run} --autopilot")),
            Policy::Campaign => {
                let ideas = "--idea b --idea c --no-generation";
                return self.run(&format!(
                    "campaign create f --primary-metric buy {metrics} {ideas}"
                ));
            }
            Policy::Bandit(name) => format!("--arm b --arm c --policy {name}"),
            Policy::Model(name) => format!("--arm b --arm c --policy {name} --attribute device"),
            Policy::Ramp => "--arm b --policy ramp --step 30%:2s --step 50%:2s:300".to_owned(),
            Policy::Search => {
                "--policy gp --parameter x=0..9 --trials 6 --users-per-trial 100".to_owned()
            }
        };
        self.run(&format!(
            "experiment create e0 --flag f --arm a {arms} --primary-metric buy {metrics} --new-arm-cap 100% --cool-down 1s"
        ));
        self.run("experiment start e0 --autonomy A5");
    }

    fn attempt(&mut self, line: &str) -> Output {
        let output = self.story.operator().confirming().attempt(line);
        writeln!(self.transcript, "featureops {line}").unwrap();
        if output.exit_code != 0 {
            let reason = output.stderr.lines().next().unwrap_or_default();
            writeln!(self.transcript, "  {reason}").unwrap();
        }
        output
    }

    fn run(&mut self, line: &str) {
        let output = self.attempt(line);
        assert_eq!(output.exit_code, 0, "{}{}", self.transcript, output.stderr);
    }

    /// Gives the node's tasks a turn each second.
    fn settle(&self, seconds: u32) {
        for _ in 0..seconds {
            self.story.jump(SECOND);
        }
    }

    pub fn take(&mut self, step: Step) -> Result<(), String> {
        match step {
            Step::Traffic { harmed } => self.send_traffic(harmed),
            Step::Allocate {
                parts,
                new_users_only,
            } => self.allocate(parts, new_users_only),
            Step::Wait => self.wait(),
            Step::Command(line) | Step::Edit(line) => drop(self.attempt(line)),
            Step::Steer(verb) => {
                drop(self.attempt(&format!("experiment {verb} {}", self.experiment)))
            }
            Step::CarryOn => self.carry_on(),
            Step::Approve => self.approve(),
            Step::Revert(target) => self.revert(target)?,
            Step::FollowUp(options) => self.follow_up(options)?,
            Step::Restart => {
                self.transcript.push_str("# the node restarts\n");
                self.story.restart_after(SECOND);
                self.story.wait(2 * SECOND);
            }
        }
        self.settle(1);
        self.observe()
    }

    fn wait(&mut self) {
        self.transcript.push_str("# six minutes pass\n");
        self.story.jump(6 * MINUTE);
        self.settle(2);
    }

    fn send_traffic(&mut self, harmed: Option<usize>) {
        // A campaign gives only a fifth of its users new variants.
        let batches = if self.design.policy == Policy::Campaign {
            2
        } else {
            1
        };
        let numbers = self.users..self.users + batches * USERS_PER_BATCH;
        self.users = numbers.end;
        let users: Vec<User> = numbers.map(User::new).collect();
        let answers = serve(self.story, &users);

        let allocation = self.flag.allocation.clone().unwrap_or_default();
        let harmed = harmed.and_then(|arm| allocation.variants.get(arm));
        writeln!(
            self.transcript,
            "# {} users arrive; errors under {harmed:?}",
            users.len()
        )
        .unwrap();

        let mut report = v1::ReportActivityRequest {
            batch_id: format!("{:016}", self.users),
            ..Default::default()
        };
        for (user, served) in users.into_iter().zip(answers) {
            if served.arm.is_none() {
                continue;
            }
            report.evaluations.push(user.evaluation(&served.variant));

            let place = allocation
                .variants
                .iter()
                .position(|name| *name == served.variant);
            let buying = match place {
                Some(0) => 0.1,
                Some(arm) if arm == self.design.best => 0.5,
                _ => 0.2,
            };
            let failing = if harmed == Some(&served.variant) {
                0.7
            } else {
                0.01
            };
            let has_failed = self.rng.random_bool(failing);
            if self.rng.random_bool(buying) {
                report.outcomes.push(user.event("buy", 1.0));
            }
            if has_failed || self.design.has_flag_guardrail {
                report.outcomes.push(user.event("err", has_failed.into()));
            }

            self.members.push(Member {
                user,
                variant: served.variant,
                was_moved: false,
            });
        }

        if !report.evaluations.is_empty() {
            self.story.operator().call(report).unwrap();
        }
        self.settle(2);
        let pause = if self.design.has_flag_guardrail {
            MINUTE
        } else {
            6 * SECOND
        };
        self.story.jump(pause);
    }

    fn allocate(&mut self, parts: [u32; 2], new_users_only: bool) {
        let Some(allocation) = self.flag.allocation.clone() else {
            return;
        };

        // The most that the treatments may have together.
        let room = if self.design.policy == Policy::Campaign {
            2_000
        } else {
            6_000
        };
        let treatments = &allocation.variants[1..];
        let mut shares: Vec<u32> = (0..treatments.len())
            .map(|at| parts[at % 2] * room / 2 / treatments.len() as u32)
            .collect();
        shares.insert(0, 10_000 - shares.iter().sum::<u32>());

        let mut line = format!("experiment set-allocation {}", self.experiment);
        for (variant, share) in allocation.variants.iter().zip(&shares) {
            write!(line, " {variant}={share}").unwrap();
        }
        if new_users_only {
            line.push_str(" --new-users-only");
        }
        let tried = self.variants_with_a_value();
        if self.attempt(&line).exit_code != 0 {
            return;
        }

        for (variant, share) in treatments.iter().zip(&shares[1..]).take(tried) {
            if *share > 0 {
                self.exclusions
                    .retain(|exclusion| exclusion.variant != *variant);
            } else {
                self.exclusions.push(Exclusion {
                    variant: variant.clone(),
                    experiment: allocation.experiment_number,
                    decision: None,
                    new_users_only,
                });
            }
        }
    }

    /// A search names its variants before it has chosen their values. Those without one cannot be excluded yet.
    fn variants_with_a_value(&self) -> usize {
        let status = self.status();
        let is_search = status
            .experiment
            .and_then(|experiment| experiment.bandit)
            .is_some_and(|bandit| bandit.is_search());
        match status.bandit {
            Some(bandit) if is_search => bandit.trials.len(),
            _ => usize::MAX,
        }
    }

    pub fn status(&self) -> v1::ExperimentStatus {
        let name = format!("{PRODUCTION}/experiments/{}", self.experiment);
        let request = v1::GetExperimentStatusRequest { name };
        self.story.operator().call(request).unwrap()
    }

    fn carry_on(&mut self) {
        if self.flag.trip.is_some() {
            self.attempt("resume f --reason Fixed");
        }
        if self.flag.disabled {
            self.attempt("flag set f --update --disabled=false");
        }
        if self.transcript.contains("autonomy limit") {
            self.attempt("autonomy limit --growth autopilot --action promote=autopilot");
        }
        if self.transcript.contains("experiment pause") {
            self.attempt(&format!("experiment start {}", self.experiment));
        }
        self.attempt("autonomy set f --growth autopilot --protection guarded");
        if self.design.policy == Policy::Campaign {
            self.attempt("campaign resume f");
        }
        self.wait();
    }

    fn approve(&mut self) {
        let proposals = self
            .decisions
            .iter()
            .filter(|decision| decision.status() == Status::Proposed);
        let proposal = proposals.max_by_key(|decision| decision.action() == Action::Promote);
        if let Some(name) = proposal.map(|decision| decision.name.clone()) {
            self.attempt(&format!("decision approve {}", key_of(&name)));
        }
    }

    fn follow_up(&mut self, options: &str) -> Result<(), String> {
        if self.flag.allocation.is_some() || self.design.policy == Policy::Campaign {
            return Ok(());
        }
        let key = format!("e{}", self.before_start.len() + 1);
        self.before_start
            .push((key.clone(), self.variant_without_experiment()));
        let output = self.attempt(&format!(
            "experiment run f --name {key} --metric buy --guardrail err --min-duration 3s {options}"
        ));
        if output.exit_code != 0 {
            return Ok(());
        }

        self.settle(1);
        let answers = serve(self.story, &self.visitors);
        let tested = |exclusion: &mut Exclusion| {
            answers
                .iter()
                .any(|served| served.variant == exclusion.variant)
        };
        let default = self.flag.default_variant();
        for exclusion in self.exclusions.extract_if(.., tested) {
            let variant = exclusion.variant;
            let is_named = options.ends_with(&format!("--variant {variant}"))
                || output.stderr.contains(&format!("'{variant}'"));
            // A rule of the flag may serve any variant, as the one for users outside an earlier audience does.
            let is_from_experiment = answers
                .iter()
                .any(|served| served.variant == variant && served.bucket.is_some());
            if is_from_experiment && !is_named && variant != default {
                return Err(format!(
                    "the follow-up serves the excluded '{variant}', and does not say so"
                ));
            }
        }
        Ok(())
    }

    /// What the flag gives the story's users while it is on, and no experiment holds it.
    fn variant_without_experiment(&self) -> String {
        variant_of_rest(&self.flag).cloned().unwrap_or_default()
    }

    fn revert(&mut self, target: Target) -> Result<(), String> {
        let applied: Vec<v1::Decision> = self
            .decisions
            .iter()
            .filter(|decision| decision.status() == Status::Applied)
            .cloned()
            .collect();
        let last_ship = applied
            .iter()
            .rfind(|decision| decision.action() == Action::Promote);
        let chosen = match target {
            Target::Oldest => applied.first(),
            Target::Newest => applied.last(),
            Target::Ship => last_ship,
        };
        let Some(decision) = chosen else {
            return Ok(());
        };

        let line = format!("decision revert {}", key_of(&decision.name));
        let rehearsal = self.attempt(&format!("{line} --dry-run"));
        let output = self.attempt(&line);
        if rehearsal.exit_code != output.exit_code {
            return Err("the dry run ended otherwise than the revert".to_owned());
        }
        if output.exit_code != 0 {
            let is_its_removal = |exclusion: &Exclusion| {
                exclusion.decision.as_ref() == Some(&decision.name)
                    && exclusion.experiment == self.phase.0
            };
            if self.flag.allocation.is_some() && self.exclusions.iter().any(is_its_removal) {
                return Err("a removal that is still in force cannot be reverted".to_owned());
            }

            let is_last_ship = Some(decision) == last_ship;
            return match is_last_ship {
                true => {
                    Err("the ship cannot be reverted, although nobody has replaced it".to_owned())
                }
                false => Ok(()),
            };
        }

        self.exclusions
            .retain(|exclusion| exclusion.decision.as_ref() != Some(&decision.name));
        let now = self.list_decisions();
        for other in applied.iter().filter(|other| other.name != decision.name) {
            let is_kept =
                |kept: &v1::Decision| kept.name == other.name && kept.status() == Status::Applied;
            if !now.iter().any(is_kept) {
                return Err(format!(
                    "the revert also undid decision {}: {}",
                    key_of(&other.name),
                    other.reason
                ));
            }
        }

        if decision.action() == Action::Promote {
            self.check_ship_undone(decision, [&rehearsal, &output])?;
        }
        Ok(())
    }

    /// Users get what they got before the experiment, unless both outputs name the later experiment that serves them.
    fn check_ship_undone(
        &mut self,
        ship: &v1::Decision,
        outputs: [&Output; 2],
    ) -> Result<(), String> {
        let control = &ship.inputs.as_ref().unwrap().arms[0].variant;
        let place = self
            .before_start
            .iter()
            .position(|(key, _)| key == key_of(&ship.experiment));
        let expected = place
            .map_or(control, |place| &self.before_start[place].1)
            .clone();

        // Without this ship, later experiments would have started from that variant too.
        for (_, before) in &mut self.before_start[place.unwrap_or(0)..] {
            if *before == ship.variant {
                before.clone_from(&expected);
            }
        }
        if self.flag.disabled || self.flag.trip.is_some() {
            return Ok(());
        }

        let name = format!("experiment {}", self.experiment);
        let is_named = outputs
            .iter()
            .all(|output| output.stderr.to_lowercase().contains(&name));
        for served in serve(self.story, &self.visitors) {
            let variant = &served.variant;
            if served.bucket.is_none() && *variant != expected {
                return Err(format!(
                    "after the revert users get '{variant}', and before the experiment they got '{expected}'"
                ));
            }
            if served.bucket.is_some() && *variant == ship.variant && !is_named {
                return Err(format!(
                    "{name} still serves '{variant}', and the revert does not say so"
                ));
            }
        }
        Ok(())
    }

    fn list_decisions(&self) -> Vec<v1::Decision> {
        let request = v1::ListDecisionsRequest {
            parent: PRODUCTION.to_owned(),
            page_size: 100,
            ..Default::default()
        };
        let mut decisions = self.story.operator().call(request).unwrap().decisions;
        decisions.reverse();
        decisions
    }

    /// Reads what has happened since the last step, and applies every check.
    fn observe(&mut self) -> Result<(), String> {
        let name = format!("{PRODUCTION}/flags/f");
        let operator = self.story.operator();
        self.flag = operator.call(v1::GetFlagRequest { name }).unwrap();

        let earlier = std::mem::take(&mut self.decisions);
        self.decisions = self.list_decisions();
        for decision in self.decisions.clone() {
            let is_known = |known: &v1::Decision| {
                known.name == decision.name && known.status == decision.status
            };
            if !earlier.iter().any(is_known) {
                self.note_decision(&decision)?;
            }
        }

        let allocation = self.flag.allocation.as_ref();
        let phase = allocation.map_or((0, 0), |now| (now.experiment_number, now.generation));
        if phase.0 != self.phase.0 && phase.0 != 0 {
            let request = v1::ListExperimentsRequest {
                parent: PRODUCTION.to_owned(),
                ..Default::default()
            };
            let all = operator.call(request).unwrap().experiments;
            let running = all.iter().find(|experiment| experiment.number == phase.0);
            self.experiment = key_of(&running.unwrap().name).to_owned();
        }
        if std::mem::replace(&mut self.phase, phase) != phase {
            self.members.clear();
        }
        self.check_served()
    }

    fn note_decision(&mut self, decision: &v1::Decision) -> Result<(), String> {
        writeln!(
            self.transcript,
            "#   decision {} is {:?}: {:?} {} {:?} ({}: {})",
            key_of(&decision.name),
            decision.status(),
            decision.action(),
            decision.variant,
            decision.weights_applied,
            decision.policy,
            decision.reason
        )
        .unwrap();
        if decision.status() != Status::Applied {
            return Ok(());
        }

        if let Some(variant) = removed_by(decision) {
            self.exclusions.push(Exclusion {
                variant,
                experiment: self.phase.0,
                decision: Some(decision.name.clone()),
                new_users_only: false,
            });
        }
        if decision.action() == Action::Promote {
            self.check_ship(decision)?;
        }
        Ok(())
    }
}

/// The variant that a decision took out because of harm.
fn removed_by(decision: &v1::Decision) -> Option<String> {
    if let Some(guard) = &decision.guard {
        return (guard.action() == v1::GuardAction::RemoveArm).then(|| decision.variant.clone());
    }
    let before = &decision.policy_state_before.as_ref()?.removed_arms;
    let after = &decision.policy_state.as_ref()?.removed_arms;
    let arm = after.iter().find(|arm| !before.contains(arm))?;
    Some(
        decision.inputs.as_ref()?.arms[*arm as usize]
            .variant
            .clone(),
    )
}
