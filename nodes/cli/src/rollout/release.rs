//! What `rollout start` does about the flag's last release, so that a pipeline can run again and can ship a fix.

use featureops_core::targeting::share::same_conditions;
use featureops_proto::Collection;
use featureops_proto::v1::ask_step::Request as Operation;
use featureops_proto::v1::change_rollout_request::Action;
use featureops_proto::v1::rollout::State;
use featureops_proto::v1::{self, ChangeRequest, Rollout};
use featureops_terminal::failure::{Failure, present};
use featureops_terminal::page::Tone;
use featureops_terminal::session::Session;
use featureops_text::format::key_of;

use super::show;
use crate::change;

pub const FIX_HINT: &str =
    "to release a fix, start it under a new --release name, with --after-rollback";

/// The last rollout of the flag that `wanted` is for, if the flag has had one.
pub async fn last(session: &Session, wanted: &Rollout) -> Result<Option<Rollout>, Failure> {
    let request = v1::GetRolloutRequest {
        name: wanted.name.clone(),
        ..Default::default()
    };
    present(session.read(request).await)
}

/// Whether `wanted` asks again for the release that `earlier` is.
///
/// A pipeline may release one build to its staff first and then to everyone, under one name. So the audience, the variant
/// and the final share must agree too.
fn is_repeat(earlier: &Rollout, wanted: &Rollout) -> bool {
    let final_share = |rollout: &Rollout| rollout.stages.last().map(|stage| stage.basis_points);
    !wanted.release.is_empty()
        && wanted.release == earlier.release
        && same_conditions(&wanted.conditions, &earlier.conditions)
        && (wanted.variant.is_empty() || wanted.variant == earlier.variant)
        && final_share(wanted) == final_share(earlier)
}

/// Whether a change request would start the release that `wanted` asks for.
fn requests(change: &ChangeRequest, wanted: &Rollout) -> bool {
    change.operations.iter().any(|step| match &step.request {
        Some(Operation::StartRollout(start)) => start
            .rollout
            .as_ref()
            .is_some_and(|requested| is_repeat(requested, wanted)),
        _ => false,
    })
}

/// If this release runs, has completed or waits for approval, shows that and returns true.
///
/// # Errors
/// This release was rolled back, or its flag was tripped after it had completed.
pub async fn show_if_repeated(
    session: &Session,
    last: Option<&Rollout>,
    wanted: &Rollout,
) -> Result<bool, Failure> {
    let flag = key_of(&wanted.name);
    let release = &wanted.release;
    if release.is_empty() {
        return Ok(false);
    }

    if let Some(earlier) = last.filter(|earlier| is_repeat(earlier, wanted)) {
        let resume = featureops_guard::report::plain_readings::command_about(
            &wanted.name,
            &format!("resume {flag} --reason TEXT"),
        );
        let retry_hint = format!("to try the same release again: {resume}");
        let progress = match earlier.state() {
            State::RolledBack => {
                return Err(Failure::refused(format!(
                    "release {release} of {flag} was rolled back"
                ))
                .note(FIX_HINT)
                .note(retry_hint));
            }
            // A completed rollout has a status only while its flag is tripped.
            State::Completed if earlier.status.is_some() => {
                return Err(Failure::refused(format!(
                    "release {release} of {flag} has completed, but the flag is tripped"
                ))
                .note(retry_hint));
            }
            State::Completed => Some("has already completed"),
            State::Running | State::Paused => Some("has already started"),
            State::Cancelled | State::Requested | State::Rejected | State::Unspecified => None,
        };

        if let Some(progress) = progress {
            session.show(earlier, |page| {
                page.line(
                    Tone::Good,
                    format!("release {release} {progress}, so nothing was changed"),
                );
                show::describe(page, earlier, false);
            })?;
            return Ok(true);
        }
    }

    let pending = change::pending(session, flag).await?;
    let Some(request) = pending.iter().find(|change| requests(change, wanted)) else {
        return Ok(false);
    };

    session.show(request, |page| {
        page.line(
            Tone::Warn,
            format!("release {release} already waits for approval, so nothing was changed"),
        );
        change::describe(page, request);
    })?;
    Ok(true)
}

/// The steps that clear a rolled-back rollout away. They go into one change with the next start, so no user sees them.
///
/// The first resumes the flag, so the whole change needs the right to do that.
pub fn clear_rollback(
    session: &Session,
    rolled_back: &Rollout,
    reason: &str,
) -> Result<[Operation; 2], Failure> {
    let resume = v1::ResumeFlagRequest {
        name: session.name(Collection::Flags, key_of(&rolled_back.name))?,
        reason: reason.to_owned(),
        ..Default::default()
    };

    let cancel = v1::ChangeRolloutRequest {
        name: rolled_back.name.clone(),
        action: Action::Cancel.into(),
        reason: reason.to_owned(),
        ..Default::default()
    };

    Ok([
        Operation::ResumeFlag(resume),
        Operation::ChangeRollout(cancel),
    ])
}
