//! A random question, its naive answer, and its form in each place.

use rand::RngExt as _;
use rand::rngs::StdRng;
use serde_json::{Value, json};

use super::company::{DAY_SECONDS, PEOPLE, Past, TOPICS, date, good_sign, pick};

#[derive(Debug, Clone, Copy)]
enum Finding {
    /// The words for it in the command and in MCP, and its number in the console.
    Outcome(&'static str, &'static str, i32),
    /// A metric, and the direction's word and number.
    Change(&'static str, &'static str, i32),
}

#[derive(Debug)]
pub struct Question {
    topic: Option<&'static str>,
    author: Option<&'static str>,
    finding: Option<Finding>,
    shipped: Option<bool>,
    since: Option<i64>,
    until: Option<i64>,
    pub is_ranked: bool,
}

fn outcome(past: &Past) -> &'static str {
    let mut merits = past
        .moves
        .iter()
        .map(|(metric, sign)| sign * good_sign(metric));
    match merits.next() {
        Some(1) if merits.any(|merit| merit < 0) => "mixed",
        Some(1) => "won",
        Some(-1) => "lost",
        _ => "inconclusive",
    }
}

impl Question {
    pub fn draw(rng: &mut StdRng, now: i64) -> Self {
        let metric = pick(rng, &["purchase", "refund"]);
        let findings = [
            Finding::Outcome("won", "better", 1),
            Finding::Outcome("lost", "worse", 2),
            Finding::Outcome("mixed", "mixed", 3),
            Finding::Outcome("inconclusive", "inconclusive", 4),
            Finding::Change(metric, "improved", 1),
            Finding::Change(metric, "worsened", 2),
            Finding::Change(metric, "raised", 3),
            Finding::Change(metric, "lowered", 4),
        ];
        let day = (now / DAY_SECONDS - pick(rng, &[4, 30, 200])) * DAY_SECONDS;
        let bound = rng.random_range(0..6);

        Self {
            topic: rng.random_bool(0.3).then(|| pick(rng, &TOPICS)),
            author: rng.random_bool(0.15).then(|| pick(rng, &PEOPLE)),
            finding: rng.random_bool(0.7).then(|| pick(rng, &findings)),
            shipped: rng.random_bool(0.2).then(|| rng.random_bool(0.5)),
            since: (bound == 0).then_some(day),
            until: (bound == 1).then_some(day),
            is_ranked: rng.random_bool(0.25),
        }
    }

    pub fn selects(&self, past: &Past) -> bool {
        let is_found = |finding| match finding {
            Finding::Outcome(word, ..) => outcome(past) == word,
            Finding::Change(metric, direction, _) => {
                let sign = match direction {
                    "improved" => good_sign(metric),
                    "worsened" => -good_sign(metric),
                    "raised" => 1,
                    _ => -1,
                };
                past.moves.contains(&(metric, sign))
            }
        };

        // The test that still runs has no users yet.
        let has_ended = past.end.is_some();
        self.topic.is_none_or(|topic| past.topic == topic)
            && self.author.is_none_or(|author| past.author == Some(author))
            && self
                .finding
                .is_none_or(|finding| has_ended && is_found(finding))
            && self
                .shipped
                .is_none_or(|shipped| has_ended && past.shipped == Some(shipped))
            && self
                .since
                .is_none_or(|since| past.end.is_some_and(|end| end >= since))
            && self
                .until
                .is_none_or(|until| past.end.is_some_and(|end| end < until))
    }

    pub fn sentence(&self, rng: &mut StdRng) -> String {
        let opening = pick(rng, &["Which", "How many", "Which of our", "What"]);
        let noun = pick(rng, &["tests", "experiments", "A/B tests"]);
        let mut subject = match self.topic {
            Some(topic) if rng.random_bool(0.5) => format!("{topic} {noun}"),
            Some(topic) => format!("{noun} about {topic}"),
            None => noun.to_owned(),
        };
        if let Some(author) = self.author {
            subject += &format!(" {} by {author}", pick(rng, &["started", "run"]));
        }

        let mut claims = Vec::new();
        claims.extend(self.finding.map(|finding| match finding {
            Finding::Outcome("won", ..) => {
                pick(rng, &["won", "were successful", "beat the control"]).to_owned()
            }
            Finding::Outcome("lost", ..) => {
                pick(rng, &["lost", "failed", "did worse than control"]).to_owned()
            }
            Finding::Outcome("mixed", ..) => "had mixed results".to_owned(),
            Finding::Outcome(..) => {
                pick(rng, &["were flat", "were inconclusive", "had no effect"]).to_owned()
            }
            Finding::Change(metric, direction, _) => {
                let verbs = match direction {
                    "improved" => ["improved", "had a positive effect on"],
                    "worsened" => ["hurt", "had a negative impact on"],
                    "raised" => ["increased", "led to more"],
                    _ => ["reduced", "lowered"],
                };
                format!("{} {metric}s", pick(rng, &verbs))
            }
        }));

        claims.extend(self.shipped.map(|shipped| match shipped {
            true => pick(rng, &["were shipped", "got rolled out"]).to_owned(),
            false => pick(rng, &["were not shipped", "never shipped"]).to_owned(),
        }));
        claims.extend(
            self.since
                .map(|since| format!("ended since {}", date(since))),
        );
        claims.extend(
            self.until
                .map(|until| format!("finished before {}", date(until))),
        );

        let claims = if claims.is_empty() {
            "do we have".to_owned()
        } else {
            claims.join(" and ")
        };
        let order = if self.is_ranked {
            ", sorted by lift"
        } else {
            ""
        };
        format!("{opening} {subject} {claims}{order}?")
    }

    pub fn command(&self) -> String {
        let mut words = vec!["experiment find".to_owned()];
        words.extend(self.topic.map(str::to_owned));
        words.extend(self.author.map(|author| format!("--author {author}")));
        words.extend(self.finding.map(|finding| match finding {
            Finding::Outcome(word, ..) => format!("--outcome {word}"),
            Finding::Change(metric, direction, _) => {
                format!("--metric {metric} --direction {direction}")
            }
        }));

        words.extend(self.shipped.map(|shipped| {
            if shipped {
                "--shipped"
            } else {
                "--not-shipped"
            }
            .to_owned()
        }));
        words.extend(self.since.map(|since| format!("--since {}", date(since))));
        words.extend(self.until.map(|until| format!("--until {}", date(until))));
        words.extend(self.is_ranked.then(|| "--sort best".to_owned()));
        words.join(" ")
    }

    pub fn arguments(&self) -> Value {
        let mut arguments = json!({
            "topic": self.topic,
            "author": self.author,
            "shipped": self.shipped,
            "since": self.since.map(date),
            "until": self.until.map(date),
            "order": self.is_ranked.then_some("best"),
        });

        match self.finding {
            Some(Finding::Outcome(_, word, _)) => arguments["outcome"] = word.into(),
            Some(Finding::Change(metric, direction, _)) => {
                arguments["metric"] = metric.into();
                arguments["direction"] = direction.into();
            }
            None => {}
        }
        arguments
    }

    /// The console's last day is included.
    pub fn form(&self) -> String {
        let mut fields = vec![format!("sort={}", if self.is_ranked { 3 } else { 2 })];
        fields.extend(self.topic.map(|topic| format!("q={topic}")));
        fields.extend(self.author.map(|author| format!("person={author}")));
        fields.extend(self.finding.map(|finding| match finding {
            Finding::Outcome(.., number) => format!("outcome={number}"),
            Finding::Change(metric, _, number) => format!("metric={metric}&direction={number}"),
        }));

        fields.extend(
            self.shipped
                .map(|shipped| format!("shipped={}", if shipped { "yes" } else { "no" })),
        );
        fields.extend(self.since.map(|since| format!("from={}", date(since))));
        fields.extend(
            self.until
                .map(|until| format!("until={}", date(until - DAY_SECONDS))),
        );
        fields.join("&")
    }
}
