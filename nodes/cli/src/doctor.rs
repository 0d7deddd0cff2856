//! `doctor`: asks the node how it is, and prints the fix for what is wrong.

use featureops_proto::v1::GetNodeHealthRequest;
use featureops_terminal::failure::Failure;
use featureops_terminal::page::{Cell, Tone};
use featureops_terminal::session::Session;
use featureops_text::format::count_text;
use featureops_text::span::moment_text;

pub async fn run(session: &Session) -> Result<(), Failure> {
    let request = GetNodeHealthRequest { check_model: true };
    let health = session.read(request).await?;
    let server = session.client.server().await;
    session.show(&health, |page| {
        let (word, tone) = if health.ready {
            ("ready", Tone::Good)
        } else {
            ("NOT ready", Tone::Bad)
        };

        page.line(tone, format!("node {} at {server} is {word}", health.node));
        page.facts([
            ("version", health.version.clone()),
            ("position", health.position.clone()),
            ("cluster time", moment_text(health.log_time.as_ref())),
            ("flags", count_text(health.flags)),
            (
                "experiments",
                format!("{} running", count_text(health.running_experiments)),
            ),
            (
                "memory",
                format!("{} MiB", count_text(health.resident_bytes / 1_048_576)),
            ),
        ]);

        page.heading("Checks");
        page.list(&health.checks, "the node reports no checks", |check| {
            let (word, tone) = if check.ok {
                ("ok", Tone::Good)
            } else {
                ("FAILED", Tone::Bad)
            };

            [
                ("CHECK", Cell::new(&check.name)),
                ("RESULT", Cell::new(word).tone(tone)),
                ("DETAIL", Cell::new(&check.detail)),
            ]
        });
    })?;

    let failed: Vec<_> = health.checks.iter().filter(|check| !check.ok).collect();
    if health.ready && failed.is_empty() {
        return Ok(());
    }
    let mut failure = Failure::refused(format!(
        "{} of {} checks failed",
        failed.len(),
        health.checks.len()
    ));

    if failed.is_empty() {
        failure.message = "the node is not ready".to_owned();
    }
    for check in failed {
        let remedy = if check.remedy.is_empty() {
            &check.detail
        } else {
            &check.remedy
        };

        failure = failure.note(format!("{}: {remedy}", check.name));
    }

    Err(failure)
}
