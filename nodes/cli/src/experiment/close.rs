//! `experiment close`.

use featureops_api::internal::unary;
use featureops_proto::Collection::Experiments;
use featureops_proto::v1;

use super::ChangeArgs;
use crate::failure::Failure;
use crate::page::Tone;
use crate::session::{Session, verb};

pub async fn run(session: &Session, key: &str, change: ChangeArgs) -> Result<(), Failure> {
    let (id, dry_run) = (change.write.request.id()?, change.write.dry_run);
    let request = v1::CloseEnrollmentRequest {
        name: session.name(Experiments, key)?,
        request_id: id.clone(),
        validate_only: dry_run,
        etag: change.etag.unwrap_or_default(),
    };
    let closed = session.client.change(&id, request, unary).await?;
    session.show(&closed, |page| {
        let verb = verb(dry_run, "closed", "would close");
        page.line(Tone::Good, format!("{verb} the enrollment of experiment {key}"));
        let effect =
            "enrolled users keep their variant and their events count; new users get the default of flag";
        page.line(Tone::Plain, format!("{effect} {}", closed.flag));
        if closed.duration_seconds > 0 {
            page.line(
                Tone::Warn,
                "it closes before its planned end, so it has no last look and keeps its wider intervals",
            );
        }
    })
}
