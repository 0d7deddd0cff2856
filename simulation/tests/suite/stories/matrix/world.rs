//! One node with its people, its webhooks and its application, and a transcript of what they did.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::Path;
use axum::routing::post;
use featureops_proto::v1::{self, Reason};
use featureops_simulation::story::{MINUTE, Output, Person, SECOND, Story};
use parking_lot::Mutex;

use super::crowd::{CROWD, User};
use super::situations::Situation;
use super::view::{CART, PRODUCTION, Served, View, evaluate_cart};

/// What every situation starts from.
const COMMON: [&str; 7] = [
    "flag set gate --type boolean --variant on=true --variant off=false --default on --safe off",
    r#"segment set beta --clause 'plan = "staff"' --owner shop"#,
    "segment add beta --unit user-1",
    "flag set wallet --type boolean --variant on=true --variant off=false --default off --safe off --rule 'in-segment(beta) -> on'",
    "metric set buy --kind proportion",
    "metric set fault --kind proportion --direction lower",
    "metric set cost --kind mean --direction lower --window 1d",
];

/// How the command line ends its refusal of a write that is not confirmed.
const UNCONFIRMED: &str = "if you mean it, add --yes";

/// Long enough for a campaign to propose a round and start it.
const CAMPAIGN_SECONDS: u32 = 4;

/// The flags that have a webhook of their own.
pub const WATCHED_FLAGS: [&str; 2] = [CART, "wallet"];

/// Who sends the operations, and under which of a team's rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Actor {
    /// An admin, where no rule applies.
    Author,
    /// Someone who may edit, operate and approve, where changes need a second person.
    Alone,
    /// A member of another team than the one that owns the flags, who edits and operates for their own team and approves for any.
    Outsider,
    /// A program with the role `agent`.
    Agent,
}

impl Actor {
    pub const ALL: [Self; 4] = [Self::Author, Self::Alone, Self::Outsider, Self::Agent];

    pub const fn name(self) -> &'static str {
        match self {
            Self::Author => "author",
            Self::Alone => "alone",
            Self::Outsider => "outsider",
            Self::Agent => "agent",
        }
    }

    const fn roles(self) -> &'static str {
        match self {
            Self::Author => "--role admin",
            Self::Alone => "--role edit --role operate --role approve",
            Self::Outsider => "--role edit/teams --role operate/teams --role approve",
            Self::Agent => "--role agent",
        }
    }

    /// The roles of the actor's coding agent, which is limited to teams if the actor is.
    pub const fn agents_roles(self) -> &'static str {
        match self {
            Self::Author | Self::Alone | Self::Agent => "--role agent",
            Self::Outsider => "--role agent --role member",
        }
    }

    const fn rules(self) -> &'static [&'static str] {
        match self {
            Self::Author | Self::Agent => &[],
            Self::Alone => &["change policy --require-approval"],
            Self::Outsider => &[
                "team set shop --reviewer colleague --require-reviewer",
                "team set maps --member outsider",
                "team assign shop --flag cart --flag gate --flag wallet",
            ],
        }
    }
}

pub struct World<'a> {
    pub story: &'a Story,
    pub actor: Actor,
    /// The holder of the actor's token.
    pub person: Person<'a>,
    /// An admin, who prepares the situation, approves requests and reads for the observers.
    pub colleague: Person<'a>,
    /// The actor's coding agent, and where its MCP server listens, once that has been started.
    pub mcp: OnceCell<(Person<'a>, String)>,
    /// The actor has chosen a password for the console.
    pub has_password: Cell<bool>,
    /// What `cart` has served at each share since its users were last drawn anew.
    pub earlier_shares: RefCell<Vec<Vec<Served>>>,
    /// The state right after the first command of the actor that lacked a confirmation.
    pub unconfirmed: RefCell<Option<View>>,
    deliveries: Arc<Mutex<BTreeMap<String, usize>>>,
    /// The experiment and the phase that the active users have joined.
    joined: Cell<(u32, u32)>,
    last_id: Cell<u32>,
    transcript: RefCell<String>,
}

impl<'a> World<'a> {
    pub fn prepare(story: &'a Story, situation: &Situation, actor: Actor) -> Self {
        Self::prepare_after(story, &[], situation, actor)
    }

    /// `first` are commands that run before those of the situation.
    pub fn prepare_after(
        story: &'a Story,
        first: &[&str],
        situation: &Situation,
        actor: Actor,
    ) -> Self {
        let colleague = story.operator().invite("colleague", "--role admin");
        let world = Self {
            story,
            actor,
            person: colleague.invite(actor.name(), actor.roles()),
            colleague,
            mcp: OnceCell::new(),
            has_password: Cell::default(),
            earlier_shares: RefCell::default(),
            unconfirmed: RefCell::default(),
            deliveries: Arc::default(),
            joined: Cell::default(),
            last_id: Cell::default(),
            transcript: RefCell::default(),
        };

        for line in COMMON.iter().chain(first) {
            world.colleague.run(line);
        }
        world.send_first_events();
        let variants = situation.variants;
        let create = |default| format!("flag set cart {variants} --safe off --default {default}");
        world.colleague.working_in("staging").run(&create("on"));
        world.colleague_runs(&format!("{} --owner shop", create("off")));
        for line in situation.commands {
            world.colleague_runs(line);
            if line.contains("--share") {
                world.remember_share();
            }
        }

        (situation.finish)(&world);
        for line in actor.rules() {
            world.colleague_runs(line);
        }
        world.settle();
        world.remember_share();
        world
    }

    /// Without these, starting an experiment rightly warns that its metrics have no events.
    fn send_first_events(&self) {
        let event = |metric: &str| v1::Outcome {
            metric: metric.to_owned(),
            unit: "visitor".to_owned(),
            value: Some(1.0),
            ..Default::default()
        };
        let report = v1::ReportActivityRequest {
            batch_id: format!("{:016}", self.new_id()),
            outcomes: vec![event("buy"), event("fault")],
            ..Default::default()
        };
        self.colleague.call(report).unwrap();
    }

    pub fn remember_share(&self) {
        self.earlier_shares
            .borrow_mut()
            .push(evaluate_cart(self.story));
    }

    /// Gives each watched flag a webhook, unless they have theirs.
    pub fn listen(&self) {
        if !self.deliveries.lock().is_empty() {
            return;
        }
        let deliveries = Arc::clone(&self.deliveries);
        let receive = move |Path(flag): Path<String>| async move {
            *deliveries.lock().entry(flag).or_default() += 1;
        };
        let router = Router::new().route("/{flag}", post(receive));
        let listening = tokio::net::TcpListener::bind("127.0.0.1:0");
        let listener = self.story.block_on(listening).unwrap();
        let address = listener.local_addr().unwrap();
        self.story
            .spawn(async { axum::serve(listener, router).await.unwrap() });

        for flag in WATCHED_FLAGS {
            self.deliveries.lock().insert(flag.to_owned(), 0);
            self.colleague.run(&format!(
                "webhook create {flag} --flag {flag} --url http://{address}/{flag}"
            ));
        }
    }

    /// How many events the flag's webhook has received.
    pub fn deliveries(&self, flag: &str) -> usize {
        self.deliveries.lock().get(flag).copied().unwrap_or(0)
    }

    pub fn view(&self) -> View {
        View::take(self.story, &self.colleague)
    }

    pub fn new_id(&self) -> u32 {
        self.last_id.set(self.last_id.get() + 1);
        self.last_id.get()
    }

    pub fn note(&self, line: &str) {
        writeln!(self.transcript.borrow_mut(), "{line}").unwrap();
    }

    pub fn transcript(&self) -> String {
        self.transcript.borrow().clone()
    }

    /// Drops what the transcript has gained since it had this length.
    pub fn shorten_transcript(&self, length: usize) {
        self.transcript.borrow_mut().truncate(length);
    }

    /// Whoever is told to confirm a command runs it again with `--yes`.
    fn attempt_as(&self, name: &str, person: &Person<'_>, line: &str) -> Output {
        let output = self.attempt_once(name, person, line);
        if !output.stderr.contains(UNCONFIRMED) {
            return output;
        }

        if name == self.actor.name() && self.unconfirmed.borrow().is_none() {
            self.unconfirmed.replace(Some(self.view()));
        }
        self.attempt_once(name, person, &format!("--yes {line}"))
    }

    fn attempt_once(&self, name: &str, person: &Person<'_>, line: &str) -> Output {
        let output = person.attempt(line);
        match output.exit_code {
            0 => self.note(&format!("{name}: {line}")),
            code => self.note(&format!("{name}: {line}  # exit code {code}")),
        }
        output
    }

    /// The actor runs a command.
    pub fn attempt(&self, line: &str) -> Output {
        self.attempt_as(self.actor.name(), &self.person, line)
    }

    pub fn colleague_attempts(&self, line: &str) -> Output {
        self.attempt_as("colleague", &self.colleague, line)
    }

    #[track_caller]
    pub fn colleague_runs(&self, line: &str) {
        let output = self.colleague_attempts(line);
        assert_eq!(output.exit_code, 0, "{}{output:?}", self.transcript());
    }

    /// A campaign takes one step at a time, and a step that came late would look like the next operation's doing.
    fn await_campaign(&self) {
        let request = v1::ListCampaignsRequest {
            parent: PRODUCTION.to_owned(),
            ..Default::default()
        };
        if !self.colleague.call(request).unwrap().campaigns.is_empty() {
            for _ in 0..CAMPAIGN_SECONDS {
                self.story.jump(SECOND);
            }
        }
    }

    /// Lets the node's own tasks react to a write, and the active users join a new experiment.
    pub fn settle(&self) {
        self.story.jump(SECOND);
        self.await_campaign();
        let published = self.story.host().publisher.load().clone();
        let assignment = CROWD.iter().step_by(7).find_map(|user| {
            let context = featureops_evaluation::Context::new(&user.context);
            let snapshot = &published.snapshot;
            let now_ms = snapshot.log_time_ms();
            featureops_evaluation::evaluate(snapshot, "production", CART, &context, now_ms)
                .assignment
        });

        let Some(assignment) = assignment else { return };
        let phase = (assignment.experiment, assignment.generation);
        if self.joined.replace(phase) != phase {
            self.report(User::is_active, |_, _| None);
            self.story.jump(SECOND);
        }
    }

    /// Lets time pass in one jump, and then lets the node's tasks see what the others have done.
    pub fn pass(&self, span: Duration) {
        self.note(&format!("# {} seconds pass", span.as_secs()));
        self.story.jump(span);
        self.story.jump(SECOND);
        self.settle();
    }

    /// The application reports the evaluations of some users, and the event `fault` for those who have a value.
    fn report(
        &self,
        is_reported: fn(&User) -> bool,
        fault: impl Fn(&User, &Served) -> Option<bool>,
    ) {
        let mut report = v1::ReportActivityRequest {
            batch_id: format!("{:016}", self.new_id()),
            ..Default::default()
        };
        let crowd = evaluate_cart(self.story);
        for (user, served) in CROWD.iter().zip(&crowd) {
            if !is_reported(user) || served.reason != Reason::Split {
                continue;
            }
            report.evaluations.push(v1::LocalEvaluation {
                flag: CART.into(),
                variant: served.variant.into(),
                context: Some(user.context.clone()),
                count: 1,
                ..Default::default()
            });
            report
                .outcomes
                .extend(fault(user, served).map(|has_failed| v1::Outcome {
                    metric: "fault".into(),
                    unit: user.key.clone(),
                    value: Some(f64::from(has_failed)),
                    attributes: user.context.fields.clone(),
                    ..Default::default()
                }));
        }
        self.colleague.call(report).unwrap();
    }

    /// Everyone joins the experiment. Most users of `on` buy, and few of the others.
    pub fn sell(&self) {
        self.report(|_| true, |_, _| None);
        let crowd = evaluate_cart(self.story);
        let buyers = CROWD
            .iter()
            .zip(&crowd)
            .filter(|(user, served)| user.number % 10 < if served.variant == "on" { 8 } else { 1 });
        let purchase = |(user, _): (&User, _)| v1::Outcome {
            metric: "buy".into(),
            unit: user.key.clone(),
            ..Default::default()
        };

        let report = v1::ReportActivityRequest {
            batch_id: format!("{:016}", self.new_id()),
            outcomes: buyers.map(purchase).collect(),
            ..Default::default()
        };
        self.colleague.call(report).unwrap();
    }

    /// For one minute, a share of the users of `on` meet a fault, and one in fifty of the others.
    pub fn harm_for_a_minute(&self, percent: usize) {
        self.note(&format!(
            "# {percent}% of the users of 'on' send the event 'fault'"
        ));
        let shift = self.new_id() as usize;
        self.report(
            |_| true,
            |user, served| {
                let limit = if served.variant == "on" { percent } else { 2 };
                Some((user.number * 37 + shift * 11) % 100 < limit)
            },
        );
        self.story.jump(SECOND);
        self.pass(MINUTE);
    }
}
