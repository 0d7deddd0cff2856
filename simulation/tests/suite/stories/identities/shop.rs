//! A shop that sends each step to the node, and notes it in the reference.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::http::Request;
use featureops_proto::{timestamp, v1};
use featureops_simulation::story::{MINUTE, SECOND, Story};
use prost_types::{Struct, Value};
use serde_json::json;

use super::reference::{Reference, Sent, Visit};
use super::steps::{Device, Flag, Holdout, Ids, Order, Route, Step};

pub struct Shop<'a> {
    pub story: &'a Story,
    pub reference: Reference,
    start_ms: i64,
    /// By flag and person: the latest receipt, and the ids that it was issued to.
    receipts: BTreeMap<(Flag, usize), (String, Ids)>,
}

fn account_id(account: usize) -> String {
    format!("account-{account}")
}

fn key_of(ids: Ids) -> String {
    ids.user_id().or(ids.device().map(Device::id)).unwrap()
}

fn attributes(ids: Ids, account: Option<usize>) -> BTreeMap<String, Value> {
    let mut attributes = BTreeMap::new();
    if let Ids::Both(_, device) = ids {
        attributes.insert("anonymousId".to_owned(), device.id().into());
    }
    attributes.extend(account.map(|account| ("accountId".to_owned(), account_id(account).into())));
    attributes
}

pub fn evaluate(story: &Story, flag: &str, ids: Ids, account: usize) -> v1::EvaluateResponse {
    let mut fields = attributes(ids, Some(account));
    fields.insert("targetingKey".to_owned(), key_of(ids).into());
    let request = v1::EvaluateRequest {
        environment: "production".into(),
        flag: flag.into(),
        context: Some(Struct { fields }),
        ..Default::default()
    };
    story.operator().call(request).unwrap()
}

pub fn outcome(event: &str, ids: Ids, account: Option<usize>) -> v1::Outcome {
    v1::Outcome {
        metric: event.to_owned(),
        unit: key_of(ids),
        attributes: attributes(ids, account),
        ..Default::default()
    }
}

pub fn track(story: &Story, outcomes: Vec<v1::Outcome>) {
    let request = v1::ReportOutcomesRequest {
        environment: "production".into(),
        outcomes,
        ..Default::default()
    };
    story.operator().call(request).unwrap();
}

impl<'a> Shop<'a> {
    pub fn open(story: &'a Story, holdout: Holdout) -> Self {
        let operator = story.operator();
        let start_ms = story.now_ms() / 1_000 * 1_000;
        for event in ["buy", "added", "replaced", "joined"] {
            operator.run(&format!("metric set {event} --kind count"));
        }
        operator.run("metric set crash --kind count --direction lower");
        if holdout != Holdout::None {
            operator.run("holdout set q3 --share 35% --everywhere true");
        }

        let start = |flag: Flag, options: &str| {
            let key = flag.key();
            operator.run(&format!("flag create {key}"));
            operator.run(&format!(
                "experiment run {key} --name {key} --metric buy --secondary added {options}"
            ));
        };

        let by_account = "--randomize-by accountId";
        if holdout.has_ship() {
            let is_for_accounts = holdout == Holdout::ShipForAccounts;
            start(Flag::Shipped, if is_for_accounts { by_account } else { "" });
            operator.run("experiment stop shipped --ship on");
        }
        start(Flag::Cart, "");
        start(Flag::Search, "--guardrail crash");
        start(Flag::Billing, by_account);
        story.wait(2 * SECOND);

        Self {
            story,
            reference: Reference::new(holdout),
            start_ms,
            receipts: BTreeMap::new(),
        }
    }

    /// Returns whether the step could happen. An error says which promise it broke.
    pub fn take(&mut self, step: Step) -> Result<bool, String> {
        if !self.is_possible(step) {
            return Ok(false);
        }

        // Exposures and loads are dated to the second, and by a clock that lags a little.
        if let (Step::Visit(..) | Step::Erase(_), Some(last)) = (step, self.reference.orders.last())
        {
            let wait_ms = (last.time_ms + 1_600 - self.story.now_ms()).max(0);
            self.story.wait(Duration::from_millis(wait_ms as u64));
        }

        match step {
            Step::SignIn(person, device) => {
                let ids = Ids::Both(person, device);
                self.reference.note_ids(ids, self.story.now_ms());
                self.send_to_segment("identify", ids, json!({}));
            }
            Step::Visit(flag, ids, account) => self.visit(flag, ids, account)?,
            Step::Order(order) => self.order(order),
            Step::Erase(person) => {
                self.replace_rows();
                self.story
                    .operator()
                    .run(&format!("unit erase --key user-{person}"));
                self.reference.erased.insert(person);

                // No erasure reaches a caller's own table, so the shop removes those rows itself.
                self.reference.orders.retain(|sent| {
                    sent.order.route != Route::JoinedTable || sent.order.ids.person() != person
                });
            }
            Step::Pause => self.story.jump(2 * MINUTE),
            Step::Restart => self.story.restart_after(SECOND),
        }

        self.story.wait(match step {
            Step::Restart => 2 * SECOND,
            _ => SECOND / 10,
        });
        Ok(true)
    }

    fn is_possible(&self, step: Step) -> bool {
        let reference = &self.reference;
        let may_use = |ids: Ids| {
            let is_present = |person: usize| !reference.erased.contains(&person);
            let may_use_device = |device: Device| {
                is_present(device.owner)
                    && (device.owner == ids.person() || reference.signed_in.contains_key(&device))
            };
            is_present(ids.person()) && ids.device().is_none_or(may_use_device)
        };

        match step {
            Step::SignIn(person, device) => may_use(Ids::Both(person, device)),
            Step::Visit(flag, ids, account) => {
                // After a ship, a holdout knows the first account of each id, and not of each person.
                let mut earlier = reference.visits.iter();
                let first =
                    earlier.find(|visit| visit.flag == flag && visit.ids.person() == ids.person());
                let is_second_account = flag == Flag::Shipped
                    && reference.holdout == Holdout::ShipForAccounts
                    && first.is_some_and(|first| {
                        first.account != account && key_of(first.ids) != key_of(ids)
                    });

                // A device that enters an experiment late would take over the earlier events of those who share it.
                let takes_over = matches!(ids, Ids::Visitor(device) if reference.is_shared(device));
                may_use(ids)
                    && !takes_over
                    && !is_second_account
                    && (flag != Flag::Shipped || reference.holdout.has_ship())
                    && reference.recognizes(ids, self.story.now_ms())
            }
            Step::Order(order) => {
                // A table does not know who first signed in on a shared device.
                let is_table = matches!(
                    order.route,
                    Route::Load | Route::ReplacingLoad | Route::JoinedTable
                );
                let owner = order.ids.device().map(|device| device.owner);
                may_use(order.ids)
                    && !(is_table && owner.is_some_and(|owner| owner != order.ids.person()))
            }
            Step::Erase(person) => may_use(Ids::User(person)),
            Step::Pause | Step::Restart => true,
        }
    }

    fn visit(&mut self, flag: Flag, ids: Ids, account: usize) -> Result<(), String> {
        let time_ms = self.story.now_ms();
        let answer = evaluate(self.story, &flag.key(), ids, account);
        let is_held = match flag {
            Flag::Shipped => answer.variant() == "off",
            _ => answer.receipt.is_empty(),
        };

        let visit = Visit {
            flag,
            ids,
            account,
            time_ms,
            variant: (!is_held).then(|| answer.variant().to_owned()),
        };

        let reference = &mut self.reference;
        let unit = reference.unit_of_visit(&visit);
        for earlier in &reference.visits {
            let is_split = earlier.variant.is_none() != is_held
                || (earlier.flag == flag && earlier.variant != visit.variant);
            if is_split && reference.unit_of_visit(earlier) == unit {
                let kind = if is_held || earlier.variant.is_none() {
                    "the holdout splits"
                } else {
                    "two variants for"
                };
                return Err(format!("{kind} {unit:?}: {earlier:?}, and then {visit:?}"));
            }
        }

        reference.note_ids(ids, time_ms);
        reference.visits.push(visit);
        self.receipts
            .insert((flag, ids.person()), (answer.receipt, ids));
        Ok(())
    }

    fn order(&mut self, order: Order) {
        let time_ms = self.story.now_ms();
        self.reference.orders.push(Sent { order, time_ms });
        let mut event = v1::Outcome {
            event_time: Some(timestamp(time_ms)),
            ..outcome(order.event, order.ids, order.account)
        };

        match order.route {
            Route::Track => track(self.story, vec![event]),
            Route::Receipt(flag) => {
                let latest = self.receipts.get(&(flag, order.ids.person()));
                let is_valid = |issued_to: Ids| {
                    let device = order.ids.device().map(Ids::Visitor);
                    key_of(issued_to) == key_of(order.ids) || Some(issued_to) == device
                };
                if let Some((receipt, _)) = latest.filter(|(_, ids)| is_valid(*ids)) {
                    event.receipt.clone_from(receipt);
                }
                track(self.story, vec![event]);
            }
            Route::Segment => {
                let account = order.account.map(account_id);
                let message = json!({
                    "event": order.event,
                    "timestamp": timestamp(time_ms).to_string(),
                    "properties": account.map_or(json!({}), |id| json!({ "accountId": id })),
                });
                self.send_to_segment("track", order.ids, message);
            }
            Route::Load => self.add_rows(),
            Route::ReplacingLoad | Route::JoinedTable => return,
        }
        self.reference.note_ids(order.ids, time_ms);
    }

    fn send_to_segment(&self, kind: &str, ids: Ids, mut message: serde_json::Value) {
        if let Some(user) = ids.user_id() {
            message["userId"] = user.into();
        }
        if let Some(device) = ids.device() {
            message["anonymousId"] = device.id().into();
        }

        let request = Request::post(format!("http://127.0.0.1:7400/v1/{kind}"))
            .header("content-type", "application/json")
            .body(message.to_string().into_bytes())
            .unwrap();
        let connection = self.story.operator().connection();
        let response = self.story.block_on(connection.http(request));
        assert!(response.status().is_success(), "{}", response.body());
    }

    /// The warehouse's table of an event. `None` while it is empty. The warehouse keeps the rows of erased users.
    pub fn table(&self, event: &str) -> Option<String> {
        let orders = self.reference.orders.iter();
        let row = |sent: &Sent| {
            let order = sent.order;
            format!(
                "order-{},{},{},{},{}\n",
                sent.time_ms,
                order.ids.user_id().unwrap_or_default(),
                order.ids.device().map(Device::id).unwrap_or_default(),
                order.account.map(account_id).unwrap_or_default(),
                timestamp(sent.time_ms)
            )
        };

        let rows: String = orders
            .filter(|sent| sent.order.event == event)
            .map(row)
            .collect();
        let text = format!("id,user_id,anonymous_id,accountId,time\n{rows}");
        (!rows.is_empty()).then(|| self.story.file(&format!("{event}.csv"), text))
    }

    pub fn add_rows(&self) {
        if let Some(file) = self.table("added") {
            let operator = self.story.operator();
            operator.run(&format!("event load {file} --event added"));
        }
    }

    pub fn replace_rows(&self) {
        if let Some(file) = self.table("replaced") {
            let start = timestamp(self.start_ms);
            self.story.operator().run(&format!(
                "event load {file} --event replaced --replace --from {start} --until now"
            ));
        }
    }
}
