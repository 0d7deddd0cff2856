//! `upgrade ...`: which release each member runs, what is to be done next, and the cluster's feature level.

use clap::Subcommand;
use featureops_proto::internal::cut::more_text;
use featureops_proto::v1;
use featureops_proto::v1::upgrade_effect::Kind;
use featureops_terminal::failure::Failure;
use featureops_terminal::page::{Cell, Page, Tone};
use featureops_terminal::session::{Session, WriteArgs};
use featureops_text::format::word_of;

#[derive(Debug, Subcommand)]
pub enum UpgradeCommand {
    /// Show each member's release, the remaining upgrade steps, and what the upgrade changes in this cluster.
    #[command(
        after_help = "Upgrade one node at a time: non-voting members, then voters, the leader last. The cluster then raises its
feature level by itself.
  featureops upgrade plan                 # repeat after each step"
    )]
    Plan,
    /// Raise the cluster's feature level now, as it does by itself once every member supports it. Cannot be undone.
    Raise {
        /// The new level, which every member must support.
        #[arg(long, value_name = "LEVEL")]
        to: u32,
        #[command(flatten)]
        request: WriteArgs,
    },
}

pub async fn run(session: &Session, command: UpgradeCommand) -> Result<(), Failure> {
    match command {
        UpgradeCommand::Plan => {
            let plan = fetch_plan(session).await?;
            session.show(&plan, |page| describe(page, &plan))
        }
        UpgradeCommand::Raise { to, request } => {
            let message = v1::RaiseLevelRequest {
                feature_level: to,
                ..Default::default()
            };
            let plan = session.writer(&request)?.write(message).await?;
            session.show_write(&plan, &request, describe)
        }
    }
}

/// The plan, for which the node asks every member now.
pub(super) async fn fetch_plan(session: &Session) -> Result<v1::UpgradePlan, Failure> {
    session.read(v1::GetUpgradePlanRequest {}).await
}

fn describe(page: &mut Page, plan: &v1::UpgradePlan) {
    let known = match plan.feature_level_max {
        0 => "unknown while a member is unreachable".to_owned(),
        level => level.to_string(),
    };

    page.facts([
        ("feature level", plan.feature_level.to_string()),
        ("all members support", known),
    ]);

    page.list(&plan.members, "the node is not in a cluster", |member| {
        let level = if member.feature_level == 0 {
            "-".to_owned()
        } else {
            member.feature_level.to_string()
        };

        [
            ("NODE", Cell::new(member.node.to_string())),
            (
                "ROLE",
                Cell::new(word_of(member.role().as_str_name(), "ROLE_")),
            ),
            (
                "RELEASE",
                Cell::new(if member.release.is_empty() {
                    "-"
                } else {
                    &member.release
                }),
            ),
            ("MAX LEVEL", Cell::new(level)),
            ("FAULT", Cell::new(&member.fault).tone(Tone::Bad)),
        ]
    });

    page.heading("Next");
    if plan.steps.is_empty() && !plan.effects.is_empty() {
        page.line(
            Tone::Plain,
            "every member is upgraded; check the changes below",
        );
    } else if plan.steps.is_empty() {
        page.line(
            Tone::Good,
            "nothing: every member runs the same release, at the highest level it supports",
        );
    }

    for (number, step) in plan.steps.iter().enumerate() {
        page.line(Tone::Plain, format!("{}. {step}", number + 1));
    }

    if !plan.effects.is_empty() {
        page.heading("What the upgrade changes here");
    }
    for effect in &plan.effects {
        page.line(Tone::Plain, describe_effect(effect));
    }
    if let Some(more) = more_text(plan.effects_left_out as usize) {
        page.line(Tone::Plain, more);
    }
}

fn describe_effect(effect: &v1::UpgradeEffect) -> String {
    let change = match effect.kind() {
        Kind::LostGuardrails => "its guardrails were never stored whole; set them again",
        Kind::WiderCondition => {
            "a condition on currentTime or targetingKey can match more users than before version 0.1.5; check it"
        }
        Kind::ExperimentNeedsRestart => {
            "it counts users whose window is still open, so it only proposes growth; restart it"
        }
        Kind::ExperimentMigrates => {
            "the raise gives it today's rules, and supersedes its proposals to grow"
        }
        Kind::RolloutMigrates => "the raise restarts its rollout's stage, at the present share",
        Kind::Unspecified => "a newer command line can say how it changes",
    };
    format!("{}: {change}", effect.name)
}
