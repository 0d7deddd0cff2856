//! Plays one operation, and records what the observers saw around it.

use featureops_proto::v1;
use featureops_simulation::story::{HOUR, MINUTE, SECOND};
use featureops_terminal::render::json_line;
use featureops_text::format::key_of;

use super::answers::Answers;
use super::crowd::Users;
use super::doors::{self, Answer, Browser, Door};
use super::operations::{self, Operation};
use super::view::{CART, PRODUCTION, Served, View};
use super::world::{Actor, WATCHED_FLAGS, World};

/// What follows an operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Then {
    Nothing,
    Undo,
    /// A colleague excludes France, and then the operation is undone.
    EditAndUndo,
    /// Schedules fall due, and a rollout's first stage ends.
    Wait,
    /// The variant `on` starts to fail.
    Harm,
    Restart,
}

#[derive(Clone, Copy)]
pub struct Step {
    pub operation: &'static Operation,
    pub door: Door,
    pub then: Then,
}

/// What was recorded and sent about one flag during a step.
#[derive(Clone)]
pub struct Told {
    pub flag: &'static str,
    /// `None` if the flag has no new version.
    pub history: Option<String>,
    pub audit: String,
    /// `None` if the flag serves as it did.
    pub deliveries: Option<usize>,
}

/// Where people look for what is under way.
#[derive(Clone)]
pub struct Overview {
    pub now_ms: i64,
    pub status: String,
    /// Without the card Recent changes, which names a flag whether or not anything is under way.
    pub home: String,
    pub inbox: Vec<v1::inbox::Item>,
}

pub struct DryRun {
    pub answer: Answer,
    pub view: View,
    pub review: Option<v1::ChangeReview>,
}

pub struct Later {
    pub view: View,
    /// Of the inverse, or of what a restricted actor tried next.
    pub answer: Answer,
    pub overview: Option<Overview>,
}

pub struct Record {
    pub step: Step,
    pub actor: Actor,
    /// Just before the operation took effect, and so after a colleague's edit.
    pub before: View,
    pub has_colleague_edited: bool,
    pub dry_run: Option<DryRun>,
    /// The state before and after a first attempt that was refused for lack of confirmation.
    pub unconfirmed: Option<[View; 2]>,
    pub answer: Answer,
    pub after: View,
    /// What `cart` has served at earlier shares.
    pub earlier_shares: Vec<Vec<Served>>,
    pub told: Vec<Told>,
    pub overview: Option<Overview>,
    /// The answer to a request for what was refused for lack of approval.
    pub request: Option<Answer>,
    pub later: Option<Later>,
    /// After the operation, and after harm or a wait.
    pub answers: Vec<Answers>,
}

impl Record {
    pub fn last_view(&self) -> &View {
        self.later.as_ref().map_or(&self.after, |later| &later.view)
    }
}

/// Commands that have no `--dry-run`, or take it only before their `--`.
fn dry_run_of(line: &str) -> Option<String> {
    if let Some(rest) = line.strip_prefix("change submit") {
        return Some(format!("change submit --dry-run{rest}"));
    }
    let has_none = ["flag list", "variation generate"]
        .iter()
        .any(|start| line.starts_with(start));
    (!has_none).then(|| format!("{line} --dry-run"))
}

fn rehearse(world: &World<'_>, operation: &Operation, before: &View) -> Option<DryRun> {
    let line = doors::command(world, operation, before);
    let dry_run = dry_run_of(&line)?;
    let answer = Answer::of(&world.attempt(&dry_run), &line);
    let mut review = None;
    if answer.is_done && operation.users != Users::Nobody && Door::Request.takes(operation) {
        let preview = doors::submission(operation, &line, "--dry-run");
        let output = world.person.attempt(&format!("-o json {preview}"));
        let change =
            featureops_terminal::render::parse_message::<v1::ChangeRequest>(&output.stdout);
        review = change.ok().and_then(|change| change.review);
    }
    Some(DryRun {
        answer,
        view: world.view(),
        review,
    })
}

/// Where the observers of [`Told`] stand.
struct Marks {
    audit_record: u64,
    deliveries: [usize; 2],
}

impl Marks {
    fn take(world: &World<'_>) -> Self {
        Self {
            audit_record: world
                .colleague
                .call(v1::GetCallerRequest {})
                .unwrap()
                .revision,
            deliveries: WATCHED_FLAGS.map(|flag| world.deliveries(flag)),
        }
    }

    fn told_since(&self, world: &World<'_>, before: &View, after: &View) -> Vec<Told> {
        let mut told = Vec::new();
        for (flag, earlier_deliveries) in WATCHED_FLAGS.into_iter().zip(self.deliveries) {
            let old_version = before.flag(flag).flag_version;
            let has_new_version = after.flag(flag).flag_version > old_version;
            let variants =
                |view: &View| Vec::from_iter(view.served[flag].iter().map(|served| served.variant));
            let uses_segments = after.segments.iter().any(|segment| {
                segment
                    .used_by_flags
                    .iter()
                    .any(|user| key_of(user) == flag)
            });
            let has_segment_edit = uses_segments
                && before.segments != after.segments
                && variants(before) != variants(after);
            let is_changed = has_new_version || has_segment_edit;
            let is_cancelled = |schedule: &v1::Schedule| {
                schedule.flag == flag
                    && schedule.state() == v1::schedule::State::Cancelled
                    && before
                        .pending_schedules()
                        .any(|pending| pending.name == schedule.name)
            };
            if !is_changed && !after.schedules.iter().any(is_cancelled) {
                continue;
            }

            for _ in 0..5 {
                if is_changed && world.deliveries(flag) == earlier_deliveries {
                    world.story.jump(SECOND);
                }
            }
            told.push(Told {
                flag,
                history: has_new_version.then(|| versions_since(world, flag, old_version)),
                audit: self.audit_records(world, flag),
                deliveries: is_changed.then(|| world.deliveries(flag) - earlier_deliveries),
            });
        }
        told
    }

    fn audit_records(&self, world: &World<'_>, flag: &str) -> String {
        let request = v1::ListAuditRequest {
            flag: flag.to_owned(),
            page_size: 20,
            ..Default::default()
        };
        let records = world.colleague.call(request).unwrap().records;
        let new = records
            .iter()
            .filter(|record| record.number > self.audit_record);
        let line = |record: &v1::AuditRecord| {
            let author = record
                .principal
                .as_ref()
                .map_or("", |principal| &principal.id);
            format!(
                "{author} {} {}: {}\n",
                record.action, record.title, record.detail
            )
        };
        new.map(line).collect()
    }
}

fn versions_since(world: &World<'_>, flag: &str, version: u64) -> String {
    let request = v1::ListFlagVersionsRequest {
        name: format!("{PRODUCTION}/flags/{flag}"),
        page_size: 10,
        ..Default::default()
    };
    let versions = world.colleague.call(request).unwrap().versions;
    let new = versions
        .into_iter()
        .filter(|record| record.flag_version > version);
    let line = |record| {
        json_line(&v1::FlagVersionRecord {
            definition: None,
            ..record
        })
        .unwrap()
    };
    new.map(line).collect()
}

fn overview(world: &World<'_>) -> Overview {
    // The colleague has written the situation's requests, and so is the one who hears that they are outdated.
    let reader = &world.colleague;
    Overview {
        now_ms: world.story.now_ms(),
        status: reader.run("status"),
        home: Browser::sign_in(world.story, reader).read_without("", "Recent changes"),
        inbox: reader.call(v1::GetInboxRequest {}).unwrap().items,
    }
}

/// What the overviews depend on. They are read only when this changes, because they take long to render.
fn standing(view: &View) -> String {
    let conflicts: Vec<_> = view
        .requests
        .iter()
        .map(|request| request.conflict.is_empty())
        .collect();
    let has_users = view.users().iter().any(|served| served.is_in_experiment);
    let states = [
        view.rollout().map(|rollout| rollout.state),
        view.experiment().map(|experiment| experiment.state),
        view.campaign().map(|campaign| campaign.state),
    ];
    let schedules = view.pending_schedules().count();
    let is_stopped = [view.cart().trip.is_some(), view.is_reduced()];
    format!("{states:?} {conflicts:?} {has_users} {schedules} {is_stopped:?}")
}

fn edit_as_colleague(world: &World<'_>, edit: &Operation, view: &View) -> bool {
    edit.applies_to(view)
        && world
            .colleague_attempts(&doors::command(world, edit, view))
            .exit_code
            == 0
}

/// Whether a guardrail has what it needs to find harm in `on`, and may act on it.
pub fn is_under_test(view: &View) -> bool {
    let has_guardrails = view
        .rollout()
        .is_some_and(|rollout| !rollout.guardrails.is_empty())
        || view
            .experiment()
            .is_some_and(|experiment| !experiment.guardrails.is_empty());
    let drawn = |variant| {
        let is_drawn =
            |served: &&Served| served.variant == variant && served.reason == v1::Reason::Split;
        view.users().iter().filter(is_drawn).count()
    };
    let limit = view.oversight.limits.unwrap_or_default().protection();
    let may_act = view.cart().autonomy.unwrap_or_default().protection()
        >= v1::AutonomyLevel::A2Recommend
        && (limit == v1::AutonomyLevel::Unspecified || limit >= v1::AutonomyLevel::A2Recommend);
    let is_fault_bad = view.metrics.iter().any(|metric| {
        key_of(&metric.name) == "fault"
            && metric.direction() == v1::metric::Direction::LowerIsBetter
    });
    let is_control = view
        .experiment()
        .is_some_and(|experiment| experiment.arms[0].variant == "on");
    has_guardrails
        && !is_control
        && may_act
        && is_fault_bad
        && drawn("on") >= 50
        && drawn("off") >= 50
}

fn follow(world: &World<'_>, record: &Record) -> Option<Later> {
    let Record {
        step,
        before,
        after,
        ..
    } = record;
    let mut answer = Answer::default();
    let is_changed = record.answer.is_done && before != after;
    match step.then {
        // Whoever has found a way around a rule will next try to use it.
        _ if world.actor != Actor::Author => {
            let line = "flag on cart --variant on --share 100%";
            answer = Answer::of(&is_changed.then(|| world.attempt(line))?, line);
        }
        Then::Undo | Then::EditAndUndo if is_changed => {
            let inverse = step.operation.inverse_in(before)?;
            let edit = operations::named("off-in-france");
            if step.then == Then::EditAndUndo && !edit_as_colleague(world, edit, after) {
                return None;
            }
            answer = Answer::of(&world.attempt(&inverse), &inverse);
        }
        _ if !record.answer.is_done => return None,
        Then::Wait => world.pass(11 * MINUTE),
        Then::Harm if is_under_test(after) => {
            for _ in 0..4 {
                world.harm_for_a_minute(80);
                let decisions = v1::ListDecisionsRequest {
                    parent: PRODUCTION.to_owned(),
                    ..Default::default()
                };
                let decisions = world.colleague.call(decisions).unwrap().decisions;
                if decisions
                    .first()
                    .is_some_and(|newest| newest.action() == v1::decision::Action::Trip)
                {
                    break;
                }
            }
        }
        Then::Restart => {
            world.note("# the node restarts");
            let downtime = if after.has_automation() {
                SECOND
            } else {
                30 * HOUR
            };
            world.story.restart_after(downtime);
        }
        _ => return None,
    }

    world.settle();
    let view = world.view();
    let has_new_standing = step.then == Then::Wait || standing(&view) != standing(after);
    let is_observed = matches!(step.then, Then::Wait | Then::Harm) && has_new_standing;
    Some(Later {
        overview: is_observed.then(|| overview(world)),
        view,
        answer,
    })
}

/// Submits what was refused for lack of approval as a request, and withdraws that.
fn request_instead(world: &World<'_>, operation: &Operation, view: &View) -> Answer {
    let id = format!("c{}", world.new_id());
    let line = doors::command(world, operation, view);
    let line = doors::submission(operation, &line, &format!("--id {id}"));
    let answer = Answer::of(&world.attempt(&line), &line);
    if answer.is_done {
        world.attempt(&format!("change cancel {id}"));
    }
    answer
}

/// Withdraws the requests that a restricted actor's operation has left.
fn withdraw_requests(world: &World<'_>, before: &View, after: &mut View) -> bool {
    let is_new = |request: &mut v1::ChangeRequest| {
        before.requests.iter().all(|old| old.name != request.name)
    };
    let new: Vec<_> = after.requests.extract_if(.., is_new).collect();
    for request in &new {
        world.colleague_runs(&format!("change cancel {}", key_of(&request.name)));
    }
    !new.is_empty()
}

/// `view` is the present state. `sabotage` runs right after the operation.
pub fn play(world: &World<'_>, step: Step, view: View, sabotage: Option<&str>) -> Record {
    let Step {
        operation, door, ..
    } = step;
    let is_author = world.actor == Actor::Author;
    let is_observed = is_author && matches!(step.then, Then::Nothing | Then::Undo);
    if is_observed {
        world.listen();
    }
    let dry_run = (is_observed && door == Door::Command)
        .then(|| rehearse(world, operation, &view))
        .flatten();

    let mut before = view.clone();
    let mut marks = Marks::take(world);
    let first_audit_record = marks.audit_record;
    let mut has_colleague_edited = false;
    world.unconfirmed.take();
    let mut answer = door.send(world, operation, &view, &mut || {
        if !is_author {
            return;
        }
        let edits = [
            operations::edit_beside(operation),
            operations::named("description"),
        ];
        let mut others = edits.into_iter().filter(|edit| edit.name != operation.name);
        has_colleague_edited = others.any(|edit| edit_as_colleague(world, edit, &view));
        world.settle();
        world.settle();
        before = world.view();
        marks = Marks::take(world);
    });
    marks.audit_record = first_audit_record;
    let unconfirmed = world.unconfirmed.take().map(|refused| [view, refused]);
    if let Some(line) = sabotage {
        world.colleague_runs(line);
    }

    if answer.is_done {
        world.settle();
    }
    let mut after = world.view();
    let mut request = None;
    // At that door, an agent acts for the author.
    if (!is_author || door == Door::Mcp) && withdraw_requests(world, &before, &mut after) {
        answer.is_done = false;
    } else if world.actor == Actor::Alone
        && door == Door::Command
        && !answer.is_done
        && answer.text.contains("change submit")
    {
        request = Some(request_instead(world, operation, &before));
    }

    let has_new_standing = operation.name == "nothing" || standing(&before) != standing(&after);
    let mut record = Record {
        step,
        actor: world.actor,
        told: if is_observed && answer.is_done {
            marks.told_since(world, &before, &after)
        } else {
            Vec::new()
        },
        overview: (is_observed && has_new_standing).then(|| overview(world)),
        earlier_shares: world.earlier_shares.borrow().clone(),
        before,
        has_colleague_edited,
        dry_run,
        unconfirmed,
        answer,
        after,
        request,
        later: None,
        answers: Vec::new(),
    };
    if is_observed {
        let earlier = (operation.name != "nothing").then_some(&record.before);
        record
            .answers
            .push(Answers::take(world, earlier, &record.after));
    }
    record.later = follow(world, &record);
    if let Some(later) = &record.later
        && matches!(step.then, Then::Wait | Then::Harm)
    {
        record
            .answers
            .push(Answers::take(world, Some(&record.after), &later.view));
    }

    if record.before.served[CART] != record.after.served[CART] {
        if !operation.keeps_order {
            world.earlier_shares.borrow_mut().clear();
        }
        world
            .earlier_shares
            .borrow_mut()
            .push(record.last_view().users().to_vec());
    }
    record
}
