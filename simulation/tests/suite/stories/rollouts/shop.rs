//! The environment `shop`: its application follows the flags, and serves its traffic once a second.

use std::cell::{RefCell, RefMut};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use axum::http::Request;
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{self, GuardAction};
use featureops_simulation::story::{Connection, Output, Person, SECOND, Story};
use prost::Message as _;

use super::application::Application;
use super::endpoints::Receiver;
use crate::stories::{assert_says, unwrapped};

const PARENT: &str = "environments/shop";
/// The traffic before a rollout, which its totals are compared with.
const WARM_UP: Duration = Duration::from_secs(12);
const WAIT_LIMIT: Duration = Duration::from_secs(90);

pub const EXIT_ROLLED_BACK: u8 = 4;
pub const EXIT_NEEDS_A_PERSON: u8 = 7;

type Traffic = Box<dyn FnMut(&mut Application)>;

pub struct Shop<'a> {
    pub story: &'a Story,
    pub operator: Person<'a>,
    application: Rc<RefCell<Application>>,
    traffic: Rc<RefCell<Traffic>>,
}

fn flag_request(key: &str) -> v1::GetFlagRequest {
    v1::GetFlagRequest {
        name: format!("{PARENT}/flags/{key}"),
    }
}

fn share_of_last_rule(flag: &v1::Flag) -> f64 {
    match flag
        .rules
        .last()
        .filter(|_| flag.trip.is_none())
        .and_then(|rule| rule.serve.as_ref())
    {
        Some(Serve::Variant(variant)) => f64::from(variant == "on"),
        Some(Serve::Split(split)) => {
            let on = split
                .variants
                .iter()
                .filter(|weighted| weighted.variant == "on");
            on.map(|weighted| f64::from(weighted.weight_basis_points) / 10_000.0)
                .sum()
        }
        Some(Serve::Ramp(_)) => panic!("the application does not follow ramps"),
        None => 0.0,
    }
}

async fn report_evaluations(node: &Connection, counts: BTreeMap<&str, u32>) {
    let evaluation = |(variant, count): (&str, u32)| v1::LocalEvaluation {
        flag: "f".into(),
        variant: variant.into(),
        count,
        ..Default::default()
    };
    let request = v1::ReportActivityRequest {
        environment: "shop".into(),
        batch_id: format!("{:016}", node.now_ms()),
        evaluations: counts.into_iter().map(evaluation).collect(),
        ..Default::default()
    };
    node.call(request).await.unwrap();
}

async fn run_application(
    node: Connection,
    application: Rc<RefCell<Application>>,
    traffic: Rc<RefCell<Traffic>>,
) {
    let mut periods = tokio::time::interval(SECOND);
    loop {
        periods.tick().await;
        let keys: Vec<&str> = application.borrow().shares.keys().copied().collect();
        for key in keys {
            let flag = node.call(flag_request(key)).await.unwrap();
            application
                .borrow_mut()
                .shares
                .insert(key, share_of_last_rule(&flag));
        }

        application.borrow_mut().now_ms = node.now_ms().unsigned_abs();
        traffic.borrow_mut()(&mut application.borrow_mut());
        let counts = application
            .borrow_mut()
            .evaluations
            .as_mut()
            .map(std::mem::take);

        if let Some(counts) = counts {
            report_evaluations(&node, counts).await;
        }
        let exports = application.borrow_mut().export();
        for export in exports {
            let request = Request::post("/v1/traces")
                .header("content-type", "application/x-protobuf")
                .header("featureops-environment", "shop");
            let response = node
                .http(request.body(export.encode_to_vec()).unwrap())
                .await;
            assert_eq!(response.status(), 200, "{}", response.body());
        }
    }
}

impl Shop<'_> {
    pub fn play(seed: u64, steps: impl FnOnce(&Shop<'_>) + Send) {
        Self::play_with_period("1s", seed, steps);
    }

    pub fn play_with_period(period: &str, seed: u64, steps: impl FnOnce(&Shop<'_>) + Send) {
        Story::play(seed, |story| steps(&Shop::open(story, period, seed)));
    }

    pub fn open<'a>(story: &'a Story, period: &str, seed: u64) -> Shop<'a> {
        story
            .operator()
            .run(&format!("telemetry configure --period {period}"));
        let shop = Shop {
            story,
            operator: story.operator().working_in("shop"),
            application: Rc::new(RefCell::new(Application::new(seed))),
            traffic: Rc::new(RefCell::new(Box::new(|_| {}))),
        };
        shop.add_flag("f");
        story.spawn(run_application(
            shop.operator.connection(),
            shop.application.clone(),
            shop.traffic.clone(),
        ));
        shop
    }

    pub fn add_flag(&self, key: &'static str) {
        self.run(&format!(
            "flag set {key} --type boolean --variant on=true --variant off=false --default off --safe off"
        ));
        self.application().shares.insert(key, 0.0);
    }

    pub fn application(&self) -> RefMut<'_, Application> {
        self.application.borrow_mut()
    }

    /// Sets what the application does in each second from now on.
    pub fn traffic(&self, traffic: impl FnMut(&mut Application) + 'static) {
        *self.traffic.borrow_mut() = Box::new(traffic);
    }

    #[track_caller]
    pub fn run(&self, line: &str) -> String {
        unwrapped(&self.operator.run(line))
    }

    pub fn warm_up(&self) {
        self.story.wait(WARM_UP);
    }

    #[track_caller]
    pub fn start_rollout(&self, options: &str) -> String {
        self.warm_up();
        self.run(&format!("rollout start f {options}"))
    }

    /// Waits as a deployment pipeline does.
    pub fn wait_for_rollout(&self, seconds: u32) -> Output {
        self.operator.attempt(&format!(
            "rollout status f --wait --wait-at-most {seconds}s"
        ))
    }

    #[track_caller]
    pub fn wait_until(&self, condition: impl FnMut() -> bool) {
        self.story.wait_until(WAIT_LIMIT, condition);
    }

    #[track_caller]
    pub fn assert_completes_quietly(&self, seconds: u32) {
        let waited = self.wait_for_rollout(seconds);
        assert_eq!(waited.exit_code, 0, "{waited:?}");
        assert_eq!(self.reductions(), []);
        assert_eq!(self.incidents(), []);
    }

    #[track_caller]
    pub fn assert_needs_a_person(&self, seconds: u32, reason: &str) {
        let waited = self.wait_for_rollout(seconds);
        assert_eq!(waited.exit_code, EXIT_NEEDS_A_PERSON, "{waited:?}");
        assert_says(&unwrapped(&waited.stdout), reason);
    }

    /// Runs the command that the rollout's status recommends.
    #[track_caller]
    pub fn follow_advice(&self) {
        let status = self.operator.run("rollout status f");
        let line = status
            .lines()
            .find(|line| line.starts_with("command"))
            .expect(&status);
        self.story
            .operator()
            .run(line.split_once("featureops ").unwrap().1);
    }

    pub fn webhook(&self, events: &str) -> Receiver {
        let receiver = Receiver::start(self.story);
        self.run(&format!(
            "webhook create ops --url {}/ --event {events}",
            receiver.url
        ));
        receiver
    }

    pub fn is_tripped(&self) -> bool {
        self.operator
            .call(flag_request("f"))
            .unwrap()
            .trip
            .is_some()
    }

    /// Whether the rollout was undone, which leaves the kill switch alone.
    pub fn is_undone(&self) -> bool {
        let flag = self.operator.call(flag_request("f")).unwrap();
        flag.rollout_undone && flag.trip.is_none()
    }

    /// Whether the rollout was undone or the kill switch is on.
    pub fn is_rolled_back(&self) -> bool {
        self.rollout().state() == v1::rollout::State::RolledBack || self.is_tripped()
    }

    pub fn rollout(&self) -> v1::Rollout {
        self.operator
            .call(v1::GetRolloutRequest {
                name: format!("{PARENT}/rollouts/f"),
                ..Default::default()
            })
            .unwrap()
    }

    pub fn guard(&self) -> v1::GuardStatus {
        self.operator
            .call(v1::GetGuardRequest {
                name: format!("{PARENT}/guards/f"),
            })
            .unwrap()
            .status
            .unwrap()
    }

    pub fn incidents(&self) -> Vec<v1::Incident> {
        self.operator
            .call(v1::ListIncidentsRequest {
                parent: PARENT.into(),
                ..Default::default()
            })
            .unwrap()
            .incidents
    }

    pub fn an_incident_says(&self, text: &str) -> bool {
        self.incidents()
            .iter()
            .any(|incident| incident.summary.contains(text))
    }

    /// The oldest comes first.
    pub fn decisions(&self) -> Vec<v1::Decision> {
        let request = v1::ListDecisionsRequest {
            parent: PARENT.into(),
            ..Default::default()
        };
        self.operator
            .call(request)
            .unwrap()
            .decisions
            .into_iter()
            .rev()
            .collect()
    }

    /// The decisions that take traffic from a variant, or propose to.
    pub fn reductions(&self) -> Vec<v1::Decision> {
        let reduces = |decision: &v1::Decision| {
            !matches!(
                decision.guard.as_ref().unwrap().action(),
                GuardAction::Unspecified | GuardAction::Hold
            )
        };
        self.decisions().into_iter().filter(reduces).collect()
    }

    pub fn assert_decisions_replay(&self) {
        for decision in self.decisions() {
            assert_eq!(
                self.operator
                    .json(&format!("decision replay {}", decision.name))["same"],
                true
            );
        }
    }
}
