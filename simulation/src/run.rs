//! One simulation run, from its plan to its findings.
//!
//! ```text
//!   0 ....... faults_ms ....... + healed_ms ............ all clients done ..... + settle ....... end
//!   | faults  | heal: repair, restart | closing: finish pending work | audit | check
//! ```
//!
//! Safety is tested under faults, and liveness after healing. A run is single-threaded. In each step of a few
//! milliseconds, turmoil runs the hosts in an order drawn from the seed.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use featureops_core::replication::unit_key::UnitKeyStore;
use featureops_state::ROLLING_LEVEL;
use featureops_values::UnitId;

use crate::Ambient;
use crate::bugs::in_disk::Defect;
use crate::bugs::in_history::inject;
use crate::bugs::kinds::InjectedBug;
use crate::bugs::lost_sum::Repeats;
use crate::checks::{self, Finding};
use crate::coverage::{Coverage, OWNER_FAILED};
use crate::faults::inject::{FaultInjector, PEOPLE, SENTINELS, Step, aimed, is_felt, steps};
use crate::faults::late_duplicates::LateDuplicates;
use crate::faults::links::Links;
use crate::faults::triggers::TriggerWatcher;
use crate::faults::{Fault, ScheduledFault};
use crate::history::{Checkpoint, History, Seen};
use crate::machine::disk::Ailment;
use crate::machine::node::node;
use crate::machine::{EPOCH_MS, Machine};
use crate::plan::Plan;
use crate::replay::cluster_log::ClusterLog;
use crate::replay::replay_log;
use crate::trace::{Landmark, Trace, TraceSubscriber};
use crate::workload::caller::GivenUp;
use crate::workload::features::{Options, Recorder};
use crate::workload::{
    LeaderCell, RunContext, Stage, StageCell, Works, adviser, approvals, auditor, crowd, eraser,
    features, flood, lister, operator, overseer, results, rollouts, sentinel, service, shop,
    steward, witness,
};

/// Simulated time after which a run that does not finish is aborted.
const CLOSING_MS_MAX: u64 = 120_000;
/// Time between the last client's end and the audit.
const SETTLE_MS: u64 = 1_500;
/// How often to recompute which nodes can reach a majority, in milliseconds.
const MINORITY_EVERY_MS: u64 = 20;

/// The result of a run.
pub struct Outcome {
    /// Digest of its trace.
    pub digest: u64,
    /// Events in it.
    pub events: u64,
    /// Simulated time it took.
    pub simulated_ms: u64,
    /// The requested bug could not be injected, so this run proves nothing about it.
    pub is_unplanted: bool,
    /// Findings, in the order of the checkers that ran.
    pub findings: Vec<(&'static str, &'static str, Finding)>,
    /// Coverage counters.
    pub marks: Coverage,
    /// Injected faults by kind.
    pub faults: Vec<(&'static str, u64)>,
    /// The events for the timeline report.
    pub landmarks: Vec<Landmark>,
    /// The trace's end.
    pub tail: Vec<String>,
}

impl Outcome {
    /// Whether every property holds, and any requested bug was injected.
    #[must_use]
    pub fn passes(&self) -> bool {
        !self.is_unplanted && self.violations().next().is_none()
    }

    /// Every violation, with its property.
    pub fn violations(&self) -> impl Iterator<Item = (&'static str, &String)> {
        self.findings
            .iter()
            .flat_map(|(id, _, finding)| finding.violations.iter().map(move |text| (*id, text)))
    }
}

fn epoch() -> std::time::SystemTime {
    UNIX_EPOCH + Duration::from_millis(u64::try_from(EPOCH_MS).unwrap_or(0))
}

/// Runs a simulation to its end.
pub fn run(plan: Plan, ambient: &dyn Ambient, trace: Trace, level: tracing::Level) -> Outcome {
    run_with(plan, Options::default(), ambient, trace, level)
}

/// Like [`run`], with options.
pub fn run_with(
    plan: Plan,
    options: Options,
    ambient: &dyn Ambient,
    trace: Trace,
    level: tracing::Level,
) -> Outcome {
    ambient.arm(plan.seed);
    let subscriber = TraceSubscriber::new(trace.clone(), level);
    tracing::subscriber::with_default(subscriber, || simulate(plan, options, ambient, &trace))
}

fn simulate(plan: Plan, options: Options, ambient: &dyn Ambient, trace: &Trace) -> Outcome {
    let history = History::default();
    hear_panics(&history, trace);
    let machines: Vec<Machine> = (1..=plan.all_machines())
        .map(|number| Machine::new(plan.seed, number))
        .collect();
    let chronicle = ClusterLog::default();
    for machine in &machines {
        machine.disk.tell(&chronicle);
        machine.life.set_powered(machine.number <= plan.machines);
    }

    if plan.plant == Some(InjectedBug::DroppedSync) {
        machines.iter().for_each(|machine| {
            machine.disk.ail(Ailment {
                sync_lies: true,
                ..Ailment::default()
            })
        });
    }

    if plan.upgrades {
        machines
            .iter()
            .for_each(|machine| machine.life.set_level_max(Some(ROLLING_LEVEL)));
    }

    let late = LateDuplicates::new(plan.seed);
    let simulation = RunContext {
        plan: Arc::new(plan),
        machines: Arc::new(machines),
        history: history.clone(),
        trace: trace.clone(),
        stage: StageCell::default(),
        leader: LeaderCell::default(),
        works: Works::default(),
        chronicle,
        late,
        given_up: GivenUp::default(),
    };

    let recorder = Recorder::default();
    let (simulated_ms, fault) = live(&simulation, &recorder, options, ambient, trace);
    let mut seen = history.take();
    if let Some(fault) = fault {
        seen.ended.push(fault);
    }
    read_again(&simulation, &mut seen);
    let mut observed = recorder.with(std::mem::take);
    let mut marks = Coverage::of(&seen);
    marks.extend(observed.coverage());
    let is_unplanted = !inject(&simulation.plan, &mut seen)
        || options
            .bug
            .is_some_and(|bug| (bug.inject)(&mut observed).is_none());

    if is_unplanted {
        trace.note("bug", "could not be injected");
    }
    let asked = checks::ALL
        .iter()
        .filter(|(id, _, _)| checks::is_asked(id, &simulation.plan));
    let mut findings: Vec<_> = asked
        .map(|(id, title, check)| (*id, *title, check(&simulation.plan, &seen)))
        .collect();
    findings.extend(
        checks::OF_FEATURES
            .iter()
            .map(|(id, title, check)| (*id, *title, check(&observed))),
    );

    for (id, _, finding) in &findings {
        let kind = if finding.violations.is_empty() {
            "checked"
        } else {
            "finding"
        };

        trace.note(
            kind,
            format!("{id} looked at {} {:?}", finding.looked, finding.violations),
        );
    }

    trace.note("marks", format!("{marks:?}"));
    let (digest, events) = trace.digest();
    let mut faults: BTreeMap<&'static str, u64> = BTreeMap::new();
    for scheduled in seen.done.iter().chain(&seen.struck) {
        let times = faults.entry(scheduled.fault.kind()).or_default();
        *times = times.saturating_add(1);
    }

    let faults = faults.into_iter().collect();
    let landmarks = trace.landmarks();
    let tail = trace.tail(200);
    Outcome {
        digest,
        events,
        simulated_ms,
        is_unplanted,
        findings,
        marks,
        faults,
        landmarks,
        tail,
    }
}

/// Replays the logs from the first entry, for comparison with the nodes.
fn read_again(simulation: &RunContext, seen: &mut Seen) {
    let places: Vec<u64> = seen
        .checkpoints
        .iter()
        .map(|checkpoint| checkpoint.position)
        .collect();

    // Erased units are looked up by hash, using the machines' unit key.
    let key = simulation
        .machines
        .iter()
        .find_map(|machine| UnitKeyStore::read(machine).ok().flatten());

    let hash = |unit: &String| {
        let id = UnitId::of_text(unit).ok()?;
        Some((unit.clone(), key.as_ref()?.hash(id)))
    };
    if key.is_none() && !seen.erased.is_empty() {
        seen.ended
            .push("no machine has a unit key by which to look for erased units".to_owned());
    }

    let erased: BTreeSet<String> = seen
        .erased
        .iter()
        .map(|erased| erased.unit.clone())
        .collect();

    let erased: Vec<(String, u64)> = erased.iter().filter_map(hash).collect();
    let is_alone = simulation.machines.len() == 1;

    // The longest log of the newest term is the history of all.
    let last = simulation
        .machines
        .iter()
        .filter_map(|machine| machine.disk.last())
        .max();

    let entries = match (simulation.machines.first(), last) {
        (Some(machine), _) if is_alone => machine.disk.archive(),
        (_, Some(last)) => {
            let (chain, is_whole) = simulation.chronicle.chain(last);
            if !is_whole {
                seen.contradictions
                    .push(format!("no log reaches from the first entry to {last}"));
            }

            chain
        }
        _ => Vec::new(),
    };

    seen.contradictions.extend(simulation.chronicle.faults());
    let refolded = replay_log(entries, &places, &erased, simulation.plan.plant);
    for (position, digest) in &refolded.digests {
        // The replay counts as one more replica.
        let checkpoint = Checkpoint {
            machine: 0,
            life: 0,
            position: *position,
            digest: *digest,
        };

        seen.checkpoints.push(checkpoint);
    }

    for machine in simulation.machines.iter() {
        seen.refolded.push((machine.number, refolded.clone()));
        seen.noticed.push((machine.number, machine.disk.noticed()));
        seen.owner_steps = seen.owner_steps.saturating_add(machine.owners.steps());
        seen.ended_well
            .extend((0..machine.owners.failed()).map(|_| OWNER_FAILED));
    }

    let mut units: BTreeSet<&String> = seen
        .reports
        .iter()
        .flat_map(|report| &report.units)
        .collect();

    units.extend(seen.asked.iter().map(|(_, unit)| unit));
    let units: BTreeSet<String> = units.into_iter().cloned().collect();
    seen.hashes = units.iter().filter_map(hash).collect();
}

/// Records every panic in product code as a finding, even if a task catches it.
fn hear_panics(history: &History, trace: &Trace) {
    let history = history.clone();
    let trace = trace.clone();
    std::panic::set_hook(Box::new(move |panic| {
        let text = panic.to_string();
        trace.note("panic", &text);
        eprintln!("{text}");
        history.write(|seen| seen.ended.push(format!("panic: {text}")));
    }));
}

/// Executes the plan. Returns the simulated milliseconds, and the error if the run ended early.
fn live(
    simulation: &RunContext,
    recorder: &Recorder,
    options: Options,
    ambient: &dyn Ambient,
    trace: &Trace,
) -> (u64, Option<String>) {
    let plan = &simulation.plan;
    let mut sim = network_of(simulation);

    let active = Arc::new(AtomicU64::new(0));
    let (people, sentinels) = clients(simulation, recorder, options, &active);
    sim.client(PEOPLE, together(people));
    sim.client(SENTINELS, together(sentinels));

    let mut waiting: VecDeque<ScheduledFault> = plan.faults.clone().into();
    let mut schedule: VecDeque<(u64, u64, Step)> = VecDeque::new();
    let mut harm = FaultInjector {
        machines: &simulation.machines,
        wires: Links::default(),
        latency_max_ms: plan.latency_max_ms,
        standing: BTreeSet::new(),
        ailments: Vec::new(),
        trace,
        late: simulation.late.clone(),
    };

    let mut followers: Vec<Option<TriggerWatcher>> = (1..=plan.machines)
        .map(|number| TriggerWatcher::new(plan, number))
        .collect();
    let mut settled_at = None;
    let mut healed = false;
    loop {
        let now_ms = u64::try_from(sim.elapsed().as_millis()).unwrap_or(u64::MAX);
        ambient.turn(sim.elapsed());
        trace.turn(sim.elapsed());

        // The chosen machine may become leader, and write the command, only after the fault phase.
        if plan.stops()
            && simulation
                .machines
                .iter()
                .any(|machine| machine.disk.wrote_unknown())
        {
            simulation.given_up.set();
        }

        if now_ms < plan.faults_ms {
            for (follower, machine) in followers.iter_mut().zip(simulation.machines.iter()) {
                let struck = follower
                    .as_mut()
                    .map(|follower| follower.look(&machine.disk, now_ms));
                let struck = struck.unwrap_or_default();
                if !struck.is_empty() {
                    trace.note("aimed", format!("{struck:?}"));
                    schedule.extend(steps(&struck, plan.machines));
                    schedule.make_contiguous().sort_by_key(|(at, _, _)| *at);
                    simulation.history.write(|seen| seen.struck.extend(struck));
                }
            }

            while waiting.front().is_some_and(|next| next.at_ms <= now_ms)
                && let Some(next) = waiting.pop_front()
            {
                let next = sparing(simulation, aimed(next, simulation.leader.get()));
                schedule.extend(steps(&[next], plan.all_machines()));
                schedule.make_contiguous().sort_by_key(|(at, _, _)| *at);
                if is_felt(&simulation.machines, &next) {
                    simulation.history.write(|seen| seen.done.push(next));
                }
            }

            while schedule.front().is_some_and(|(at, _, _)| *at <= now_ms)
                && let Some((_, number, step)) = schedule.pop_front()
            {
                harm.perform(&mut sim, number, step, now_ms);
            }

            inject_live(simulation, now_ms);
        } else if !healed {
            healed = true;
            harm.heal(&mut sim, plan.restarts, now_ms);
            simulation.stage.enter(Stage::Healed);
        }

        if plan.machines > 1 {
            for machine in simulation
                .machines
                .iter()
                .filter(|machine| machine.life.takes_retirement())
            {
                harm.perform(&mut sim, machine.number, Step::Crash, now_ms);
                harm.perform(&mut sim, machine.number, Step::Empty, now_ms);
                harm.perform(&mut sim, machine.number, Step::Start, now_ms);
            }

            if now_ms.is_multiple_of(MINORITY_EVERY_MS) {
                harm.look_for_minorities(plan.machines);
            }
        }

        if now_ms >= plan.faults_ms.saturating_add(plan.healed_ms) {
            if settled_at.is_none() {
                simulation.stage.enter(Stage::Closing);
            }
            if active.load(Ordering::SeqCst) == 0 {
                let since = *settled_at.get_or_insert(now_ms);
                if now_ms >= since.saturating_add(SETTLE_MS) {
                    simulation.stage.enter(Stage::Audit);
                }
            }
        }

        if now_ms
            > plan
                .faults_ms
                .saturating_add(plan.healed_ms)
                .saturating_add(CLOSING_MS_MAX)
        {
            return (now_ms, Some("the clients did not finish".to_owned()));
        }

        match sim.step() {
            Ok(false) => {}
            Ok(true) => return (now_ms, None),
            Err(error) => return (now_ms, Some(error.to_string())),
        }
    }
}

/// The simulated network, with a host for each machine.
fn network_of(simulation: &RunContext) -> turmoil::Sim<'static> {
    let plan = &simulation.plan;
    let mut sim = turmoil::Builder::new()
        .rng_seed(plan.seed)
        .epoch(epoch())
        .enable_random_order()
        .tick_duration(Duration::from_millis(plan.tick_ms))
        .simulation_duration(Duration::from_secs(86_400))
        .min_message_latency(Duration::from_millis(plan.latency_min_ms))
        .max_message_latency(Duration::from_millis(plan.latency_max_ms))
        .tcp_capacity(65_536)
        .build();

    for machine in simulation.machines.iter() {
        let machine = machine.clone();
        let simulation = simulation.clone();
        sim.host(machine.name.clone(), move || {
            node(machine.clone(), simulation.clone())
        });
    }

    sim
}

/// Downgrades a disk loss to a power loss unless all other disks are intact and in use and no membership
/// change is in progress.
fn sparing(simulation: &RunContext, mut scheduled: ScheduledFault) -> ScheduledFault {
    if let Fault::LoseDisk { down_ms } | Fault::FlippedBits { for_ms: down_ms } = scheduled.fault {
        let voters = simulation
            .machines
            .iter()
            .filter(|machine| machine.life.is_powered());
        let all_serve = voters
            .clone()
            .all(|machine| machine.life.serves_from().is_some());
        let votes = voters
            .clone()
            .any(|machine| machine.number == scheduled.machine);
        if !all_serve || !votes || !simulation.works.begin(scheduled.machine) {
            scheduled.fault = Fault::Crash { down_ms };
        }
    }
    scheduled
}

/// Injects the bugs that start during the run.
fn inject_live(simulation: &RunContext, now_ms: u64) {
    let plan = &simulation.plan;
    let others = || {
        simulation
            .machines
            .iter()
            .filter(|machine| machine.number > 1)
    };

    // A few seconds before all machines lose power.
    let copies_ms = (plan.faults_ms / 2).saturating_sub(3_000);
    let is_copied = (copies_ms..copies_ms.saturating_add(plan.tick_ms)).contains(&now_ms);
    match plan.plant {
        Some(InjectedBug::NoDedup) if now_ms == 0 => {
            if let Some(machine) = others().next() {
                machine
                    .disk
                    .plant(Defect::ForgetsRepeats(Repeats::default()));
            }
        }
        Some(InjectedBug::VoteForgotten) if now_ms == 0 => {
            simulation
                .machines
                .iter()
                .for_each(|machine| machine.disk.plant(Defect::ForgetsVotes));
        }
        // The copies are some seconds old when power fails in the middle.
        Some(InjectedBug::EarlyAck) if is_copied => {
            simulation
                .machines
                .iter()
                .for_each(|machine| machine.disk.roll_back());
        }
        Some(InjectedBug::MinorityCommit) if is_copied => {
            others().for_each(|machine| machine.disk.roll_back());
        }
        _ => {}
    }
}

/// One client's task.
type Client = Pin<Box<dyn Future<Output = turmoil::Result>>>;

/// The ordinary clients and the sentinels, whose links are never partitioned. Each group shares one simulator
/// host, because every host is polled a thousand times per simulated second.
fn clients(
    simulation: &RunContext,
    recorder: &Recorder,
    options: Options,
    active: &Arc<AtomicU64>,
) -> (Vec<Client>, Vec<Client>) {
    let plan = &simulation.plan;
    let mut people: Vec<Client> = Vec::new();
    let mut sentinels: Vec<Client> = Vec::new();
    let mut add = |client: Client| people.push(Box::pin(counted(Arc::clone(active), client)));
    for number in 1..=plan.services {
        add(Box::pin(service::run(
            simulation.clone(),
            format!("service-{number}"),
            false,
        )));
    }

    for number in 1..=plan.visitors {
        add(Box::pin(service::run(
            simulation.clone(),
            format!("visitor-{number}"),
            true,
        )));
    }

    add(Box::pin(operator::run(simulation.clone())));
    add(Box::pin(overseer::run(simulation.clone())));
    add(Box::pin(adviser::run(simulation.clone())));
    add(Box::pin(lister::run(simulation.clone())));
    add(Box::pin(eraser::run(simulation.clone())));
    add(Box::pin(flood::run(simulation.clone())));
    if plan.has_shop() {
        add(Box::pin(shop::run(simulation.clone())));
    }
    if features::are_active(plan) {
        add(Box::pin(approvals::run(
            simulation.clone(),
            recorder.clone(),
        )));

        for kind in [
            rollouts::Kind::Harmless,
            rollouts::Kind::Harmful,
            rollouts::Kind::Manual,
        ] {
            add(Box::pin(rollouts::run(
                simulation.clone(),
                recorder.clone(),
                kind,
            )));
        }

        add(Box::pin(results::run(
            simulation.clone(),
            recorder.clone(),
            options.has_history(plan),
        )));

        if options.has_history(plan) {
            add(Box::pin(crate::workload::loads::run(
                simulation.clone(),
                recorder.clone(),
            )));
        }
    }

    if let Some(brim) = &plan.brim {
        add(Box::pin(crowd::run(simulation.clone(), brim.clone())));
    }
    if plan.machines > 1 {
        add(Box::pin(steward::run(simulation.clone())));
        add(Box::pin(witness::run(simulation.clone())));
    }

    for machine in simulation.machines.iter() {
        let watch = sentinel::run(simulation.clone(), machine.clone());
        sentinels.push(Box::pin(counted(Arc::clone(active), watch)));
    }

    people.push(Box::pin(auditor::run(simulation.clone())));
    if features::are_active(plan) {
        people.push(Box::pin(results::audit(
            simulation.clone(),
            recorder.clone(),
        )));
    }

    (people, sentinels)
}

/// Runs each client as its own task.
async fn together(clients: Vec<Client>) -> turmoil::Result {
    let tasks: Vec<_> = clients.into_iter().map(tokio::task::spawn_local).collect();
    for task in tasks {
        task.await??;
    }
    Ok(())
}

async fn counted(
    active: Arc<AtomicU64>,
    client: impl Future<Output = turmoil::Result>,
) -> turmoil::Result {
    active.fetch_add(1, Ordering::SeqCst);
    let ended = client.await;
    active.fetch_sub(1, Ordering::SeqCst);
    ended
}
