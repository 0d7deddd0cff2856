//! `environment set --copy-flags-from`: an environment gets the flags of another one, turned off.

use featureops_proto::v1;
use featureops_terminal::failure::{Exit, Failure};
use featureops_terminal::page::{Page, Tone};
use featureops_terminal::session::{Session, WriteArgs, verb};
use featureops_text::format::{key_of, plural};
use featureops_text::internal::everywhere::{self, Problem, Started, not_copied_text};

use crate::flag::everywhere::Calls;

/// The environment to copy from, checked before anything is written.
pub struct Source {
    pub environment: v1::Environment,
    calls: Calls,
}

impl Source {
    pub async fn open(
        session: &Session,
        from: &str,
        to: &str,
        write: &WriteArgs,
    ) -> Result<Self, Failure> {
        let calls = Calls::new(session, write)?;
        let name = super::name(session, Some(from))?;
        if name == to {
            return Err(Failure::usage(
                "--copy-flags-from must name another environment",
            ));
        }

        let environment = super::fetch(session, &name).await?;
        if super::is_new(session, &name).await? {
            let message = format!("--copy-flags-from: there is no environment {from}");
            return Err(Failure::new(Exit::NotFound, message)
                .note("'featureops environment list' shows them"));
        }
        Ok(Self { environment, calls })
    }

    pub async fn copy(&self, to: &str, write: &WriteArgs) -> Result<Started, Failure> {
        let from = key_of(&self.environment.name);
        let copied = Box::pin(everywhere::start(&self.calls, from, to, write.dry_run)).await;
        copied.map_err(|problem| {
            let exit = match problem {
                Problem::Unanswered(_) => Exit::Unknown,
                Problem::NotFound(_) | Problem::Refused(_) => Exit::Refused,
            };
            Failure::new(exit, problem.reason()).note(format!(
                "{to} may lack flags of {from}; repeating the command copies the missing ones"
            ))
        })
    }

    pub fn describe(&self, page: &mut Page, started: &Started, write: &WriteArgs) {
        page.line(
            Tone::Good,
            format!(
                "{} {} from {}, turned off, and {}",
                verb(write.dry_run, "copied", "would copy"),
                plural(started.flag_count.into(), "flag"),
                key_of(&self.environment.name),
                plural(started.segments.len() as u64, "segment")
            ),
        );
        for segment in &started.differing_segments {
            let text =
                format!("the segment {segment} was there already, and keeps its other users");
            page.line(Tone::Warn, text);
        }
        if !started.not_copied.is_empty() {
            page.heading("Not copied");
            page.lines(Tone::Plain, started.not_copied.iter().map(not_copied_text));
        }
    }
}
