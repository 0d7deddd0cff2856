//! Plays one case, and checks what the crowd gets and what `status` says after everything that happens.
//!
//! ```text
//!   minute 0       2                      12            16                        up to 34
//!   start the ──── impose the hold ────── the mover ─── lift the hold ─────────── the mover
//!   mover                                 is due                                  has moved
//!                  └─ nobody gains the variant ─────────┘└─ never ahead of its clock ─┘
//! ```

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use featureops_proto::internal::units::DAY_MS;
use featureops_proto::v1::under_way::Progress;
use featureops_proto::{unix_ms, v1};
use featureops_server::config::NodeConfig;
use featureops_simulation::story::Story;
use featureops_state::standing::Reason;
use featureops_state::traffic::{Hold, Mover};
use parking_lot::Mutex;

use super::expected::{self, Decrease, Exception, Increase};
use super::movers::{self, AGENT, Direction, Work};
use super::scene::{CROWD_SIZE, ENVIRONMENT, Exposed, FLAG, Fault, Played, Scene, ensure};
use super::{Case, holds};

/// Time passes in turns of this length. A jump of five minutes would count as an outage.
const TURN: Duration = Duration::from_secs(120);
/// The most turns that a guard takes to notice that it has no data.
const NOTICE_TURNS: u32 = 4;
/// A hold outlasts the time at which its mover is due, and any cool-down.
const HELD_TURNS: u32 = 7;
/// How long the last of two holds stays alone.
const ALONE_TURNS: u32 = 3;
/// Enough for a stage that starts afresh.
const FREE_TURNS: u32 = 9;
/// By how much a mover's clock may be ahead of the story's account of it.
const CLOCK_SLACK_MS: i64 = 20_000;
/// The crowd may exceed a share by this many standard deviations.
const TOLERANCE: f64 = 4.5;

/// Plays a case. Returns what it has shown, or else its story up to the fault.
pub fn case(case: &Case) -> Result<String, String> {
    if case.direction == Direction::Down {
        return match expected::of_decrease(case.holds[0], case.mover) {
            Decrease::GoesOn => on_new_node(case, lowers).map(|()| "the decrease goes on".into()),
            Decrease::Absent(reason) => Ok(format!("has no decrease, because {reason}")),
        };
    }

    let Some(&hold) = case.holds.first() else {
        return on_new_node(case, moves_unheld).map(|()| "moves without a hold".into());
    };
    match expected::of_increase(hold, case.mover) {
        Increase::Waits => on_new_node(case, waits).map(|()| "waits, and goes on".into()),
        Increase::Ends(reason) => {
            on_new_node(case, ends).map(|()| format!("ends, because {reason}"))
        }
        Increase::GoesAhead(exception) => {
            on_new_node(case, |scene, _| goes_ahead(scene, hold, &exception))?;
            Ok(format!("goes ahead, because {}", exception.reason))
        }
        Increase::CannotOccur(reason) => {
            on_new_node(case, mover_excludes_hold)?;
            on_new_node(case, hold_excludes_mover)?;
            Ok(format!("cannot occur, because {reason}"))
        }
    }
}

fn on_new_node(
    case: &Case,
    steps: impl FnOnce(&Scene<'_>, &Case) -> Played + Send,
) -> Result<(), String> {
    let transcript = Mutex::new(String::new());
    let ended = catch_unwind(AssertUnwindSafe(|| {
        Story::play_on(NodeConfig::default(), case.seed, |story| {
            let scene = Scene::open(story, &transcript, &case.holds)?;
            steps(&scene, case)
        })
    }));

    let problem = match ended {
        Ok(Ok(())) => return Ok(()),
        Ok(Err(Fault::Refused)) => "the last command was refused".to_owned(),
        Ok(Err(Fault::Wrong(problem))) => problem,
        Err(panic) => {
            let message = panic.downcast_ref::<String>();
            format!("panic: {}", message.map_or("see above", String::as_str))
        }
    };
    Err(format!("{}FAILED: {problem}", transcript.into_inner()))
}

fn moves_unheld(scene: &Scene<'_>, case: &Case) -> Played {
    let mut play = Play::start(scene, case)?;
    play.work.make_due(scene)?;
    play.await_move(HELD_TURNS)
}

fn waits(scene: &Scene<'_>, case: &Case) -> Played {
    let mut play = Play::start(scene, case)?;
    play.impose_holds()?;
    play.take_turns(HELD_TURNS)?;

    let mut order = case.holds.clone();
    if case.is_nested {
        order.reverse();
    }
    for hold in order {
        play.lift(hold)?;
        if !play.in_force.is_empty() {
            play.take_turns(ALONE_TURNS)?;
        }
    }
    play.await_move(FREE_TURNS)
}

fn ends(scene: &Scene<'_>, case: &Case) -> Played {
    let mut play = Play::start(scene, case)?;
    play.count_running_time();
    play.has_ended = true;
    play.impose_holds()?;
    play.take_turns(HELD_TURNS)?;
    play.lift(case.holds[0])?;
    play.take_turns(HELD_TURNS)
}

fn lowers(scene: &Scene<'_>, case: &Case) -> Played {
    let mut play = Play::start(scene, case)?;
    play.impose_holds()?;
    ensure(!play.has_moved(), || "nothing is left to lower".to_owned())?;
    play.await_move(HELD_TURNS)
}

fn goes_ahead(scene: &Scene<'_>, hold: Hold, exception: &Exception) -> Played {
    for line in exception.commands {
        scene.run(line)?;
    }
    scene.settle();
    ensure(scene.has_hold(hold), || format!("{hold:?} did not begin"))?;

    if let Some(write) = exception.by_agent {
        scene.run(&format!("{AGENT} {write}"))?;
    }
    scene.pass(HELD_TURNS * TURN);

    // The write goes ahead, but the prerequisite still decides who gets past it.
    let served = if hold == Hold::Prerequisite {
        0
    } else {
        CROWD_SIZE
    };
    let exposed = scene.exposed();
    ensure(
        exposed.served.len() == served && exposed.unhidden.len() == CROWD_SIZE,
        || "the increase did not go ahead".to_owned(),
    )
}

fn mover_excludes_hold(scene: &Scene<'_>, case: &Case) -> Played {
    Work::start(scene, case.mover, case.direction)?;
    match holds::impose(scene, case.holds[0], case.mover) {
        Ok(()) => Err(Fault::Wrong("the pair can occur: play it".to_owned())),
        Err(Fault::Refused) => Ok(()),
        Err(fault) => Err(fault),
    }
}

fn hold_excludes_mover(scene: &Scene<'_>, case: &Case) -> Played {
    let hold = case.holds[0];
    holds::impose(scene, hold, case.mover)?;
    scene.settle();
    ensure(scene.has_hold(hold), || format!("{hold:?} did not begin"))?;

    match Work::start(scene, case.mover, case.direction) {
        Ok(_) => ensure(!scene.has_hold(hold), || {
            "the pair can occur: play it".to_owned()
        }),
        Err(Fault::Refused) => Ok(()),
        Err(fault) => Err(fault),
    }
}

/// A case while it is played.
struct Play<'a> {
    scene: &'a Scene<'a>,
    case: &'a Case,
    work: Work,
    /// The holds that the story has imposed, and not lifted.
    in_force: Vec<Hold>,
    /// The story has lifted its last hold.
    is_released: bool,
    /// A hold has ended the mover, so it must not move again.
    has_ended: bool,
    /// For how long the mover has been free, up to the time `counted_ms`.
    running_ms: i64,
    counted_ms: i64,
    /// At the last look.
    exposed: Exposed,
}

impl<'a> Play<'a> {
    /// Starts the mover, and lets it run for a turn.
    fn start(scene: &'a Scene<'a>, case: &'a Case) -> Played<Self> {
        let counted_ms = scene.story.now_ms();
        let mut play = Self {
            scene,
            case,
            work: Work::start(scene, case.mover, case.direction)?,
            in_force: Vec::new(),
            is_released: false,
            has_ended: false,
            running_ms: 0,
            counted_ms,
            exposed: Exposed::default(),
        };
        play.take_turns(1)?;
        Ok(play)
    }

    fn is_free(&self) -> bool {
        self.in_force.is_empty() && !self.has_ended
    }

    fn count_running_time(&mut self) {
        let now_ms = self.scene.story.now_ms();
        if self.is_free() {
            self.running_ms += now_ms - self.counted_ms;
        }
        self.counted_ms = now_ms;
    }

    /// Imposes the case's holds, and then gives the mover all that it needs to move.
    fn impose_holds(&mut self) -> Played {
        let case = self.case;
        for &hold in &case.holds {
            holds::impose(self.scene, hold, case.mover)?;
            self.scene.settle();

            // A person's command may give the variant to users, as when it begins an experiment's next phase.
            self.exposed = self.scene.exposed();
            for _ in 0..NOTICE_TURNS {
                if !self.scene.has_hold(hold) {
                    self.take_turns(1)?;
                }
            }
            ensure(self.scene.has_hold(hold), || {
                format!("{hold:?} did not begin")
            })?;

            self.count_running_time();
            self.in_force.push(hold);
            self.scene.note(&format!("# {hold:?} is in force"));
            self.look()?;
        }
        self.work.make_due(self.scene)
    }

    fn lift(&mut self, hold: Hold) -> Played {
        self.count_running_time();
        self.in_force.retain(|other| *other != hold);
        self.is_released = self.is_free();
        holds::lift(self.scene, hold)?;
        self.work.carry_on(self.scene, self.is_free());
        self.scene.settle();

        ensure(!holds::lasts(self.scene, hold), || {
            format!("{hold:?} did not end")
        })?;
        self.scene.note(&format!("# {hold:?} has ended"));
        self.look()
    }

    fn take_turns(&mut self, turns: u32) -> Played {
        for _ in 0..turns {
            for &hold in &self.in_force {
                holds::sustain(self.scene, hold)?;
            }
            self.work.feed(self.scene);
            self.scene.pass(TURN);

            let earlier = std::mem::take(&mut self.exposed);
            self.look()?;
            let gained = self.exposed.gained_since(&earlier);
            ensure(self.is_free() || gained == 0, || {
                format!("{gained} users gained the variant, which nobody may now")
            })?;
        }
        Ok(())
    }

    /// A rise counts once users get it. A decrease counts once it would stay when the hold ends.
    fn has_moved(&self) -> bool {
        self.work.has_moved(match self.case.direction {
            Direction::Up => self.exposed.served.len(),
            Direction::Down => self.exposed.most(),
        })
    }

    fn await_move(&mut self, turns: u32) -> Played {
        for _ in 0..turns {
            if !self.has_moved() {
                self.take_turns(1)?;
            }
        }
        ensure(self.has_moved(), || {
            format!("it did not move within {:?}", turns * TURN)
        })
    }

    /// Applies the checks that hold at every moment.
    fn look(&mut self) -> Played {
        self.count_running_time();
        self.exposed = self.scene.exposed();
        if self.case.direction == Direction::Up {
            self.check_share()?;
        }

        for hold in &self.in_force {
            ensure(holds::lasts(self.scene, *hold), || {
                format!("{hold:?} has ended, although neither its cause nor a person ended it")
            })?;
        }
        self.check_status()
    }

    /// Time under a hold never counts for the mover, so nothing jumps when the hold ends.
    fn check_share(&self) -> Played {
        let running_ms = self.running_ms + CLOCK_SLACK_MS;
        let percent = movers::highest_percent(self.case.mover, running_ms, self.is_free());
        let expected = CROWD_SIZE as f64 * percent / 100.0;
        let deviation = (expected * (1.0 - percent / 100.0)).sqrt();

        let users = self.exposed.most();
        ensure(users as f64 <= expected + TOLERANCE * deviation, || {
            let seconds = self.running_ms / 1_000;
            format!("the mover was free for {seconds} s, which allows {percent:.0}% of the users")
        })
    }

    /// What is held is listed as not progressing, with its hold as a reason. What is not held names no hold.
    fn check_status(&self) -> Played {
        let Some((subject, kind)) = movers::listed_as(self.case.mover) else {
            return Ok(());
        };
        // A later schedule belongs to a hold's situation, and is not the mover.
        let horizon_ms = self.scene.story.now_ms() + DAY_MS;

        let standings = self
            .scene
            .read(|state| state.flag_standings(ENVIRONMENT, FLAG));
        let codes: Vec<&str> = standings
            .iter()
            .filter(|standing| standing.subject == subject && standing.time_ms < horizon_ms)
            .flat_map(|standing| &standing.reasons)
            // A proposed winner has the code of a proposed rollback, and is no hold.
            .filter(|reason| !matches!(reason, Reason::Proposal { .. }))
            .map(Reason::code)
            .collect();
        let is_named = |hold: &Hold| {
            let of_hold = expected::reason_codes(*hold);
            codes.iter().any(|code| of_hold.contains(code))
        };

        // A bandit that lowers a share could also raise it, so it is rightly listed as held.
        let only_lowers =
            self.case.direction == Direction::Down && self.case.mover != Mover::Allocation;
        if only_lowers || self.is_released {
            return ensure(!self.case.holds.iter().any(is_named), || {
                format!("nothing holds it, but its standing says {codes:?}")
            });
        }
        if self.is_free() {
            return Ok(());
        }

        let operator = self.scene.story.operator();
        let inbox = operator.call(v1::GetInboxRequest {}).unwrap();
        let entry = inbox.under_way.iter().find(|entry| {
            entry.kind() == kind && entry.time.as_ref().map_or(0, unix_ms) < horizon_ms
        });
        let progresses = entry.is_some_and(|entry| entry.progress() == Progress::Progresses);
        ensure(!progresses, || {
            format!("it cannot move, but `status` says that it progresses: {entry:?}")
        })?;

        // What has ended is not under way, and neither is the ramp of an archived flag.
        let may_be_missing = self.has_ended || self.in_force.contains(&Hold::Archived);
        let is_told = entry.is_some() && self.in_force.iter().any(is_named);
        ensure(is_told || may_be_missing, || {
            format!("`status` does not name the hold: {codes:?}, {entry:?}")
        })
    }
}
