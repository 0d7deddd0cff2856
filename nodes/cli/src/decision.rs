//! `decision list|show|explain|approve|reject|revert|replay`.
//!
//! `show` is for the person who approves or reverts: what was done, the sentences, the numbers, what was not done, and the
//! way back. `explain` is for the person who doubts it: each sentence with its numbers, and the integers the policy saw.

mod show;

use clap::{Args, Subcommand, ValueEnum};
use featureops_proto::Collection::{Decisions, Experiments, Flags};
use featureops_proto::{Name, v1};
use featureops_terminal::calls;
use featureops_terminal::failure::Failure;
use featureops_terminal::page::{Cell, Tone};
use featureops_terminal::session::{Session, WriteArgs, verb};
use featureops_text::format::key_of;
use featureops_text::results::fallback;
use featureops_text::span::moment_text;
use show::{describe, explain, headline, status_of};

use super::autonomy::level_text;
use super::experiment::results;
use super::listing::{note_older, parse_limit, read_pages};

#[derive(Debug, Subcommand)]
pub enum DecisionCommand {
    /// List decisions, newest first.
    List {
        /// Only decisions on this flag.
        #[arg(long)]
        flag: Option<String>,
        #[arg(long, value_enum)]
        status: Option<Status>,
        #[arg(long, default_value_t = 50, value_parser = parse_limit)]
        limit: usize,
    },
    /// Show a decision, its reasons and limits, and how to revert it.
    Show { number: String },
    /// Show the statistics and inputs behind a decision.
    Explain { number: String },
    /// Apply a proposed decision.
    Approve(ResolveArgs),
    /// Reject a proposed decision.
    Reject(ResolveArgs),
    /// Undo a decision. Recorded events are kept.
    Revert(ResolveArgs),
    /// Recompute the decision from its recorded inputs and compare.
    Replay { number: String },
    /// Summarize recent decisions, and each campaign's lift against its holdout.
    Digest {
        /// How far to look back.
        #[arg(long, value_name = "DURATION", default_value = "7d", value_parser = crate::telemetry::parse_seconds)]
        last: u32,
    },
}

#[derive(Debug, Clone, Copy, ValueEnum)]
pub enum Status {
    Proposed,
    Applied,
    Shadow,
    Rejected,
    Reverted,
    Superseded,
}

#[derive(Debug, Args)]
pub struct ResolveArgs {
    /// The decision's number.
    number: String,
    /// A note to store with the decision.
    #[arg(long, default_value = "")]
    note: String,
    #[command(flatten)]
    write: WriteArgs,
}

pub async fn run(session: &Session, command: DecisionCommand) -> Result<(), Failure> {
    match command {
        DecisionCommand::List {
            flag,
            status,
            limit,
        } => list(session, flag, status, limit).await,
        DecisionCommand::Show { number } => {
            let decision = fetch(session, &number).await?;
            let status = promoted_status(session, &decision).await;
            session.show(&decision, |page| {
                describe(page, &decision);
                if let Some(status) = &status {
                    page.heading(&format!("Experiment {} now", key_of(&decision.experiment)));
                    results::describe(page, &fallback::of_status(status), status.log_time);
                }
            })
        }
        DecisionCommand::Explain { number } => {
            let decision = fetch(session, &number).await?;
            session.show(&decision, |page| explain(page, &decision))
        }
        DecisionCommand::Approve(args) => {
            let name = session.name(Decisions, &args.number)?;
            let writer = session.writer(&args.write)?;

            // Read first, because a promotion closes the windows that are still open.
            let before = match fetch(session, &args.number).await {
                Ok(proposal) => promoted_status(session, &proposal).await,
                Err(_) => None,
            };

            let request = v1::ApproveDecisionRequest {
                name,
                note: args.note,
                ..Default::default()
            };

            let decision = writer.write(request).await?;
            resolved(session, &decision, args.write.dry_run)?;
            if let Some(status) = &before {
                results::warn_of_shipping(status, &decision.variant);
            }
            if decision.action() == v1::decision::Action::Promote {
                let experiment = key_of(&decision.experiment);
                crate::experiment::check::warn_of_partial_shipping(
                    session,
                    experiment,
                    &decision.variant,
                )
                .await;
            }

            Ok(())
        }
        DecisionCommand::Reject(args) => {
            let name = session.name(Decisions, &args.number)?;
            let writer = session.writer(&args.write)?;
            let request = v1::RejectDecisionRequest {
                name,
                note: args.note,
                ..Default::default()
            };

            let decision = writer.write(request).await?;
            resolved(session, &decision, args.write.dry_run)
        }
        DecisionCommand::Revert(args) => {
            // Whether it costs the flag its level is no part of the decision: the flag itself says so, before and after.
            let stored = fetch(session, &args.number).await?;
            let flag = flag_of(&stored);
            let before = growth(session, &flag).await;
            let name = session.name(Decisions, &args.number)?;
            let writer = session.writer(&args.write)?;
            let request = v1::RevertDecisionRequest {
                name,
                note: args.note,
                ..Default::default()
            };

            let decision = writer.change(request).await?;
            resolved(session, &decision, args.write.dry_run)?;
            if args.write.dry_run {
                let is_lowered = is_demoting(&stored) && before > v1::AutonomyLevel::A2Recommend;
                let words = format!(
                    "It would lower the growth autonomy of flag {} to A2 recommend.",
                    key_of(&flag)
                );

                return if is_lowered {
                    session.say(|page| page.line(Tone::Warn, words))
                } else {
                    Ok(())
                };
            }

            let words = demotion(key_of(&flag), before, growth(session, &flag).await);
            words.map_or(Ok(()), |words| {
                session.say(|page| page.line(Tone::Warn, words))
            })
        }
        DecisionCommand::Digest { last } => crate::campaign::digest(session, last).await,
        DecisionCommand::Replay { number } => replay(session, &number).await,
    }
}

async fn fetch(session: &Session, number: &str) -> Result<v1::Decision, Failure> {
    let request = v1::GetDecisionRequest {
        name: session.name(Decisions, number)?,
    };
    session.read(request).await
}

/// The full name of a decision's flag, which need not be of the session's environment.
fn flag_of(decision: &v1::Decision) -> String {
    Name::parse(&decision.name, Decisions).map_or_else(
        |_| decision.flag.clone(),
        |name| Name::format(name.environment, Flags, key_of(&decision.flag)),
    )
}

/// The status of a promotion's experiment. `None` for other decisions, or if it cannot be read.
async fn promoted_status(
    session: &Session,
    decision: &v1::Decision,
) -> Option<v1::ExperimentStatus> {
    let name =
        experiment_name(decision).filter(|_| decision.action() == v1::decision::Action::Promote)?;
    calls::experiment_status(session, &name).await.ok()
}

fn experiment_name(decision: &v1::Decision) -> Option<String> {
    let environment = Name::parse(&decision.name, Decisions).ok()?.environment;
    Some(Name::format(
        environment,
        Experiments,
        key_of(&decision.experiment),
    ))
}

/// The level of growth a flag was given; unspecified when it cannot be read.
async fn growth(session: &Session, flag: &str) -> v1::AutonomyLevel {
    let flag = calls::flag(session, flag).await;
    flag.ok()
        .and_then(|flag| flag.autonomy)
        .map_or(v1::AutonomyLevel::Unspecified, |levels| levels.growth())
}

/// Whether reverting the decision lowers the flag's growth autonomy.
fn is_demoting(decision: &v1::Decision) -> bool {
    decision.resolved_by.is_none()
        && decision.action() != v1::decision::Action::Trip
        && decision.guard.is_none()
}

/// What taking an autonomous act back cost.
fn demotion(flag: &str, before: v1::AutonomyLevel, after: v1::AutonomyLevel) -> Option<String> {
    (after != v1::AutonomyLevel::Unspecified && after < before).then(|| {
        let short = |level| level_text(level).split(' ').next().unwrap_or_default();
        format!(
            "an automatic decision was reverted, so the growth autonomy of flag {flag} was lowered from {} \
             to {}; restore it with: featureops autonomy set {flag} --growth {}",
            level_text(before),
            level_text(after),
            short(before)
        )
    })
}

async fn list(
    session: &Session,
    flag: Option<String>,
    status: Option<Status>,
    limit: usize,
) -> Result<(), Failure> {
    use v1::decision::Status as S;
    let status = match status {
        None => S::Unspecified,
        Some(Status::Proposed) => S::Proposed,
        Some(Status::Applied) => S::Applied,
        Some(Status::Shadow) => S::Shadow,
        Some(Status::Rejected) => S::Rejected,
        Some(Status::Reverted) => S::Reverted,
        Some(Status::Superseded) => S::Superseded,
    };

    let filters = v1::ListDecisionsRequest {
        flag: flag.as_deref().map(key_of).unwrap_or_default().to_owned(),
        status: status.into(),
        ..Default::default()
    };

    let all = read_pages(session, limit, 100, filters).await?;
    session.show(&all, |page| {
        page.list(&all.decisions, "no decisions", |decision| {
            let (status, tone) = status_of(decision);
            [
                ("NUMBER", Cell::number(key_of(&decision.name))),
                ("TIME", Cell::new(moment_text(decision.time.as_ref()))),
                ("STATUS", Cell::new(status).tone(tone)),
                ("FLAG", Cell::new(key_of(&decision.flag))),
                ("WHAT", Cell::new(headline(decision))),
            ]
        });
        note_older(page, &all.next_page_token, "decisions");
    })
}

fn resolved(session: &Session, decision: &v1::Decision, dry_run: bool) -> Result<(), Failure> {
    session.show(decision, |page| {
        let (status, tone) = status_of(decision);
        let is = verb(dry_run, "is", "would be");
        page.line(
            tone,
            format!(
                "decision {} {is} {status}: {}",
                key_of(&decision.name),
                headline(decision)
            ),
        );
    })
}

async fn replay(session: &Session, number: &str) -> Result<(), Failure> {
    let request = v1::ReplayDecisionRequest {
        name: session.name(Decisions, number)?,
    };
    let answer = session.read(request).await?;
    session.show(&answer, |page| {
        if !answer.unavailable.is_empty() {
            page.line(
                Tone::Warn,
                format!("cannot be replayed: {}", answer.unavailable),
            );
        } else if answer.same {
            page.line(
                Tone::Good,
                "identical: the recorded inputs reproduce the recorded decision, byte for byte",
            );
        } else {
            page.line(
                Tone::Bad,
                "DIFFERENT: the recorded inputs now produce a different decision",
            );
        }

        for (label, decision) in [
            ("recorded", &answer.recorded),
            ("recomputed", &answer.recomputed),
        ] {
            if let Some(decision) = decision {
                page.line(Tone::Plain, format!("{label:<10}  {}", headline(decision)));
            }
        }
    })?;

    match (answer.same, answer.unavailable.is_empty()) {
        (true, true) => Ok(()),
        (_, false) => Err(Failure::refused(format!(
            "decision {number} cannot be replayed: {}",
            answer.unavailable
        ))),
        (false, true) => Err(Failure::refused(format!(
            "decision {number} cannot be reproduced from its inputs"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use featureops_terminal::page::Page;

    use super::*;

    fn decision() -> v1::Decision {
        let number = |name: &str, value: &str| v1::Number {
            name: name.into(),
            value: value.into(),
        };

        v1::Decision {
            name: "environments/production/decisions/12".into(),
            flag: "checkout".into(),
            experiment: "checkout-test".into(),
            action: v1::decision::Action::Reallocate.into(),
            status: v1::decision::Status::Applied.into(),
            policy: "thompson/1".into(),
            engine: "libm-0.2".into(),
            seed: 7,
            inputs: Some(v1::DecisionInputs {
                arms: ["off", "on"]
                    .map(|variant| v1::ArmInput {
                        variant: variant.into(),
                        established: true,
                    })
                    .to_vec(),
                generation: 1,
                metrics: vec![v1::MetricInput {
                    metric: "kept".into(),
                    kind: v1::metric::Kind::Proportion.into(),
                    role: v1::Role::Primary.into(),
                    ..v1::MetricInput::default()
                }],
                strata: vec![v1::Stratum {
                    generation: 1,
                    arms: [(100, 10), (200, 30)]
                        .map(|(units, sum)| v1::ArmMoments {
                            units,
                            slots: vec![v1::SlotMoments {
                                sum: Some(v1::Int128::new(sum)),
                                ..v1::SlotMoments::default()
                            }],
                            ..v1::ArmMoments::default()
                        })
                        .to_vec(),
                    ..v1::Stratum::default()
                }],
                ..v1::DecisionInputs::default()
            }),
            weights_before: vec![7_500, 2_500],
            weights_after: vec![6_000, 4_000],
            weights_applied: vec![6_000, 4_000],
            statistics: vec![
                number("on.lift", "0.05000000000"),
                number("on.lift.lower", "0.01000000000"),
                number("on.lift.upper", "0.09000000000"),
            ],
            alternatives: vec![v1::Alternative {
                weights: vec![7_500, 2_500],
                reason: "keeps losing conversions".into(),
            }],
            narrative: vec![v1::Sentence {
                text: "on converts better than off.".into(),
                numbers: vec!["on.lift".into()],
            }],
            bounds: vec!["control floor 10 %".into()],
            inverse: Some(v1::Inverse::default()),
            traffic_moved_basis_points: 1_500,
            autonomy: v1::AutonomyLevel::A4Bounded.into(),
            ..v1::Decision::default()
        }
    }

    #[test]
    fn a_decision_reads_as_a_page() {
        let mut page = Page::new(false);
        describe(&mut page, &decision());
        let expected = "\
decision 12 is applied: reallocate off 75% → 60%, on 25% → 40%
flag           checkout
experiment     checkout-test
made           - by -
policy         thompson/1, engine libm-0.2, seed 7
autonomy       A4 bounded
traffic moved  15%

Why
on converts better than off.

Traffic
VARIANT  BEFORE  DECIDED  APPLIED
off         75%      60%      60%
on          25%      40%      40%

Numbers
NAME                     VALUE
on.lift                   0.05
on.lift.interval  [0.01, 0.09]

Limits that applied
- control floor 10 %

Alternatives considered
WEIGHTS    WHY NOT
75% / 25%  keeps losing conversions

What you can do
revert it:    featureops decision revert 12 --note ...  (restores the previous traffic split and policy state)
check it:     featureops decision explain 12; featureops decision replay 12
";

        assert_eq!(page.into_text(), expected);
    }

    #[test]
    fn a_revert_that_costs_the_level_says_so_and_the_way_back() {
        use v1::AutonomyLevel::{A2Recommend, A4Bounded, Unspecified};
        assert_eq!(
            flag_of(&decision()),
            "environments/production/flags/checkout"
        );
        let words = demotion("checkout", A4Bounded, A2Recommend).unwrap();
        assert!(words.contains("from A4 bounded to A2 recommend"), "{words}");
        assert!(
            words.ends_with("featureops autonomy set checkout --growth A4"),
            "{words}"
        );
        for (before, after) in [
            (A2Recommend, A2Recommend),
            (A4Bounded, Unspecified),
            (Unspecified, A2Recommend),
        ] {
            assert_eq!(demotion("checkout", before, after), None);
        }
    }

    #[test]
    fn an_explanation_ties_sentences_to_numbers_and_shows_the_inputs() {
        let mut page = Page::new(false);
        explain(&mut page, &decision());
        let text = page.into_text();
        assert!(
            text.contains("on converts better than off.\n    on.lift = 0.05\n"),
            "{text}"
        );
        assert!(
            text.contains(
                "kept, proportion (primary)\nVARIANT  USERS  TOTAL  MEAN\noff        100     10   0.1\n"
            ),
            "{text}"
        );
        assert!(text.contains("on         200     30  0.15\n"), "{text}");
    }
}
