//! Servers on loopback that a node calls. They run on the story's thread, so a busy machine cannot make them late.

use std::sync::Arc;

use axum::routing::{any, post};
use axum::{Json, Router};
use featureops_simulation::story::Story;
use parking_lot::Mutex;
use serde_json::{Value, json};

/// Returns the server's URL.
fn serve(story: &Story, router: Router) -> String {
    let listener = story
        .block_on(tokio::net::TcpListener::bind("127.0.0.1:0"))
        .unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    story.spawn(async { axum::serve(listener, router).await.unwrap() });
    url
}

/// Answers every Prometheus query with the current `value`. Returns its URL.
pub fn prometheus(
    story: &Story,
    value: impl Fn() -> f64 + Clone + Send + Sync + 'static,
) -> String {
    let connection = story.operator().connection();
    let answer = move || async move {
        let sample = json!([connection.now_ms() as f64 / 1e3, value().to_string()]);
        Json(json!({"status": "success", "data": {"resultType": "scalar", "result": sample}}))
    };
    serve(story, Router::new().fallback(any(answer)))
}

/// Collects the events of a webhook.
pub struct Receiver {
    pub url: String,
    events: Arc<Mutex<Vec<Value>>>,
}

impl Receiver {
    pub fn start(story: &Story) -> Self {
        let events = Arc::<Mutex<Vec<Value>>>::default();
        let received = Arc::clone(&events);
        let receive = move |Json(event)| async move { received.lock().push(event) };
        Self {
            url: serve(story, Router::new().route("/", post(receive))),
            events,
        }
    }

    pub fn events(&self) -> Vec<Value> {
        self.events.lock().clone()
    }

    pub fn types(&self) -> Vec<String> {
        self.events
            .lock()
            .iter()
            .map(|event| event["type"].as_str().unwrap().to_owned())
            .collect()
    }

    /// The summaries of the events of one type.
    pub fn summaries(&self, event_type: &str) -> Vec<String> {
        let events = self.events.lock();
        let matching = events.iter().filter(|event| event["type"] == event_type);
        matching
            .map(|event| event["data"]["summary"].as_str().unwrap().to_owned())
            .collect()
    }
}
