//! `autonomy get|set|limit` and `freeze list|add|remove`: how far the platform may act alone, and when it may not grow.
//!
//! The effective level of an action is the minimum over the environment's limit, the action class's limit and the flag's
//! level. Limits and freezes live in one record; it is read, changed and written back under its etag, so that two
//! people at once get a conflict and not a lost change.

use clap::{Args, Subcommand, ValueEnum};
use featureops_proto::Collection::Flags;
use featureops_proto::v1;
use featureops_terminal::calls;
use featureops_terminal::failure::Failure;
use featureops_terminal::page::{Cell, Page, Tone};
use featureops_terminal::render::parse_share;
use featureops_terminal::session::{Session, WriteArgs, progress};
use featureops_text::format::{key_of, share_text};
use featureops_text::span::{moment_text, parse_moment, parse_span};

/// Who may act without a person.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Level {
    /// Or `A0`: make no automatic decisions.
    #[value(alias = "A0")]
    Off,
    /// Or `A1`: record decisions without applying them.
    #[value(alias = "A1")]
    Observe,
    /// Or `A2`: propose decisions for human approval.
    #[value(alias = "A2")]
    Recommend,
    /// Or `A3`: apply only decisions that reduce exposure.
    #[value(alias = "A3")]
    Guarded,
    /// Or `A4`: also reallocate traffic and advance ramps, within the cap.
    #[value(alias = "A4")]
    Bounded,
    /// Or `A5`: also promote a winner after a confirmation phase.
    #[value(alias = "A5")]
    Autopilot,
}

impl Level {
    pub const fn message(self) -> v1::AutonomyLevel {
        match self {
            Self::Off => v1::AutonomyLevel::A0Off,
            Self::Observe => v1::AutonomyLevel::A1Observe,
            Self::Recommend => v1::AutonomyLevel::A2Recommend,
            Self::Guarded => v1::AutonomyLevel::A3Guarded,
            Self::Bounded => v1::AutonomyLevel::A4Bounded,
            Self::Autopilot => v1::AutonomyLevel::A5Autopilot,
        }
    }
}

#[derive(Debug, Subcommand)]
pub enum AutonomyCommand {
    /// Show a flag's autonomy levels, or the environment's limits if no flag is given.
    Get { flag: Option<String> },
    /// Set a flag's autonomy levels.
    Set {
        flag: String,
        #[command(flatten)]
        levels: LevelArgs,
        #[command(flatten)]
        request: WriteArgs,
    },
    /// Set the highest autonomy levels allowed in the environment.
    Limit {
        #[command(flatten)]
        levels: LevelArgs,
        /// Limit one action (reallocate, trip or promote), e.g. reallocate=guarded. Repeatable.
        #[arg(long, value_name = "ACTION=LEVEL")]
        action: Vec<String>,
        /// Maximum traffic to new variants in any experiment, such as 20%.
        #[arg(long, value_name = "SHARE", value_parser = parse_share)]
        new_arm_budget: Option<u32>,
        #[command(flatten)]
        request: WriteArgs,
    },
}

#[derive(Debug, Args)]
pub struct LevelArgs {
    /// Level for actions that give a variant more traffic. The levels' codes, A0 to A5, work too.
    #[arg(long, value_enum, ignore_case = true)]
    growth: Option<Level>,
    /// Level for actions that only reduce exposure, such as a rollback.
    #[arg(long, value_enum, ignore_case = true)]
    protection: Option<Level>,
}

impl LevelArgs {
    /// The levels in force with the given ones in their place.
    fn over(&self, now: Option<v1::AutonomyLevels>) -> v1::AutonomyLevels {
        let mut levels = now.unwrap_or_default();
        if let Some(level) = self.growth {
            levels.growth = level.message().into();
        }
        if let Some(level) = self.protection {
            levels.protection = level.message().into();
        }
        levels
    }

    const fn is_empty(&self) -> bool {
        self.growth.is_none() && self.protection.is_none()
    }
}

#[derive(Debug, Subcommand)]
pub enum FreezeCommand {
    /// List freeze windows.
    List,
    /// Add a freeze window.
    Add {
        /// Start time, in RFC 3339, in Unix seconds, or with a zone, as '2027-03-01 09:00 Berlin' [default: now].
        #[arg(long, value_name = "TIME", value_parser = parse_moment)]
        from: Option<prost_types::Timestamp>,
        /// End time, as for --from.
        #[arg(long, value_name = "TIME", value_parser = parse_moment, conflicts_with = "span")]
        until: Option<prost_types::Timestamp>,
        /// Duration, e.g. 48h, instead of --until.
        #[arg(long = "for", id = "span", value_name = "SPAN", value_parser = parse_span)]
        span: Option<std::time::Duration>,
        /// Reason, shown when the freeze blocks a decision.
        #[arg(long)]
        reason: String,
        #[command(flatten)]
        request: WriteArgs,
    },
    /// Remove a window by its number in `freeze list`.
    Remove {
        number: usize,
        #[command(flatten)]
        request: WriteArgs,
    },
}

pub async fn run(session: &Session, command: AutonomyCommand) -> Result<(), Failure> {
    match command {
        AutonomyCommand::Get { flag: Some(key) } => {
            let flag = calls::flag(session, &key).await?;
            session.show(&flag, |page| describe_flag(page, &flag))
        }
        AutonomyCommand::Get { flag: None } => {
            let oversight = oversight(session).await?;
            session.show(&oversight, |page| describe(page, &oversight))
        }
        AutonomyCommand::Set {
            flag,
            levels,
            request: write,
        } => {
            if levels.is_empty() {
                return Err(Failure::usage(
                    "nothing to set: give --growth, --protection or both",
                ));
            }

            // A growth level that is sent outlasts the flag's experiment, so it is sent only if it was given.
            let now = if levels.growth.is_some() && levels.protection.is_some() {
                None
            } else {
                let present = calls::flag(session, &flag).await?.autonomy;
                present.map(|present| v1::AutonomyLevels {
                    growth: 0,
                    ..present
                })
            };

            let writer = session.writer(&write)?;
            let request = v1::SetFlagAutonomyRequest {
                name: session.name(Flags, &flag)?,
                autonomy: Some(levels.over(now)),
                ..Default::default()
            };

            let flag = writer.change(request).await?;
            session.show_write(&flag, &write, describe_flag)
        }
        AutonomyCommand::Limit {
            levels,
            action,
            new_arm_budget,
            request,
        } => {
            if levels.is_empty() && action.is_empty() && new_arm_budget.is_none() {
                return Err(Failure::usage(
                    "nothing to limit: give --growth, --protection, --action or --new-arm-budget",
                ));
            }

            let mut now = oversight(session).await?;
            if !levels.is_empty() {
                now.limits = Some(levels.over(now.limits));
            }
            for text in &action {
                let (action, level) = action_limit(text)?;
                now.action_limits.insert(action, level.message().into());
            }

            if new_arm_budget.is_some() {
                now.new_arm_budget_basis_points = new_arm_budget;
            }
            let written = write(session, now, &request).await?;
            session.show_write(&written, &request, describe)
        }
    }
}

pub async fn run_freeze(session: &Session, command: FreezeCommand) -> Result<(), Failure> {
    let mut now = oversight(session).await?;
    let request = match command {
        FreezeCommand::List => return session.show(&now, |page| freezes(page, &now)),
        FreezeCommand::Add {
            from,
            until,
            span,
            reason,
            request,
        } => {
            // The cluster's clock is the one the window is compared with.
            let cluster_time = calls::health(session).await?.log_time.unwrap_or_default();
            let start = from.unwrap_or(cluster_time);

            let end = match (until, span) {
                (Some(end), _) => end,
                (None, Some(span)) => prost_types::Timestamp {
                    seconds: start
                        .seconds
                        .saturating_add(i64::try_from(span.as_secs()).unwrap_or(i64::MAX)),
                    nanos: start.nanos,
                },
                (None, None) => {
                    return Err(Failure::usage(
                        "a window needs an end: --until TIME or --for SPAN",
                    ));
                }
            };

            if end.seconds <= start.seconds {
                return Err(Failure::usage(
                    "the freeze must end after it starts; check --from, --until and --for",
                ));
            }

            if end.seconds <= cluster_time.seconds {
                progress(&format!(
                    "warning: this freeze ended at {}, so it holds nothing; check the dates",
                    moment_text(Some(&end))
                ));
            }

            now.freezes.push(v1::FreezeWindow {
                start: Some(start),
                end: Some(end),
                reason,
            });

            request
        }
        FreezeCommand::Remove { number, request } => {
            if number == 0 || number > now.freezes.len() {
                return Err(Failure::usage(format!(
                    "there is no window {number}; see: featureops freeze list"
                )));
            }

            now.freezes.remove(number - 1);
            request
        }
    };

    let written = write(session, now, &request).await?;
    session.show_write(&written, &request, freezes)
}

pub async fn oversight(session: &Session) -> Result<v1::Oversight, Failure> {
    let request = v1::GetOversightRequest {
        name: format!("{}/oversight", session.parent()),
    };
    session.read(request).await
}

async fn write(
    session: &Session,
    oversight: v1::Oversight,
    args: &WriteArgs,
) -> Result<v1::Oversight, Failure> {
    let etag = oversight.etag.clone();
    let request = v1::SetOversightRequest {
        oversight: Some(oversight),
        etag,
        ..Default::default()
    };
    session.writer(args)?.write(request).await
}

fn action_limit(text: &str) -> Result<(String, Level), Failure> {
    let parsed = text.split_once('=').and_then(|(action, level)| {
        Some((
            action.to_ascii_lowercase(),
            Level::from_str(level, true).ok()?,
        ))
    });
    match parsed {
        Some((action, level)) if matches!(action.as_str(), "reallocate" | "trip" | "promote") => {
            Ok((action, level))
        }
        _ => Err(Failure::usage(format!(
            "--action '{text}' is not ACTION=LEVEL, with reallocate, trip or promote, and a level such as guarded"
        ))),
    }
}

/// `A4`, or `-`.
#[must_use]
pub fn level_text(level: v1::AutonomyLevel) -> &'static str {
    match level {
        v1::AutonomyLevel::Unspecified => "-",
        v1::AutonomyLevel::A0Off => "A0 off",
        v1::AutonomyLevel::A1Observe => "A1 observe",
        v1::AutonomyLevel::A2Recommend => "A2 recommend",
        v1::AutonomyLevel::A3Guarded => "A3 guarded",
        v1::AutonomyLevel::A4Bounded => "A4 bounded",
        v1::AutonomyLevel::A5Autopilot => "A5 autopilot",
    }
}

/// Both levels in a phrase.
#[must_use]
pub fn levels_text(levels: &v1::AutonomyLevels) -> String {
    format!(
        "growth {}, protection {}",
        level_text(levels.growth()),
        level_text(levels.protection())
    )
}

fn describe_flag(page: &mut Page, flag: &v1::Flag) {
    let levels = flag.autonomy.unwrap_or_default();
    let or = |level, default: &str| match level {
        v1::AutonomyLevel::Unspecified => format!("{default}, by default"),
        level => level_text(level).to_owned(),
    };
    page.line(Tone::Strong, key_of(&flag.name));
    page.facts([
        ("growth", or(levels.growth(), "A2 recommend")),
        ("protection", or(levels.protection(), "A3 guarded")),
    ]);
}

fn describe(page: &mut Page, oversight: &v1::Oversight) {
    let limits = oversight.limits.unwrap_or_default();
    let or_none = |level| match level {
        v1::AutonomyLevel::Unspecified => "no limit (A5)".to_owned(),
        level => level_text(level).to_owned(),
    };

    page.line(Tone::Strong, &oversight.name);
    page.facts([
        ("growth", or_none(limits.growth())),
        ("protection", or_none(limits.protection())),
        (
            "new-arm budget",
            oversight
                .new_arm_budget_basis_points
                .map_or_else(|| "no limit".to_owned(), share_text),
        ),
        ("etag", oversight.etag.clone()),
    ]);

    page.list_under(
        "Limits by action",
        &oversight.action_limits,
        |(action, level)| {
            let level = v1::AutonomyLevel::try_from(*level).unwrap_or_default();
            [
                ("ACTION", Cell::new(action)),
                ("LIMIT", level_text(level).into()),
            ]
        },
    );

    page.heading("Freezes");
    freezes(page, oversight);
}

fn freezes(page: &mut Page, oversight: &v1::Oversight) {
    page.list(
        oversight.freezes.iter().enumerate(),
        "no freeze windows",
        |(place, freeze)| {
            [
                ("NUMBER", Cell::number((place + 1).to_string())),
                ("FROM", Cell::new(moment_text(freeze.start.as_ref()))),
                ("UNTIL", Cell::new(moment_text(freeze.end.as_ref()))),
                ("REASON", Cell::new(&freeze.reason)),
            ]
        },
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_level_not_given_stays() {
        let now = v1::AutonomyLevels {
            growth: v1::AutonomyLevel::A2Recommend.into(),
            protection: v1::AutonomyLevel::A3Guarded.into(),
        };
        let levels = LevelArgs {
            growth: Some(Level::Bounded),
            protection: None,
        }
        .over(Some(now));
        assert_eq!(
            levels_text(&levels),
            "growth A4 bounded, protection A3 guarded"
        );
    }

    #[test]
    fn action_limits_name_known_actions() {
        assert_eq!(
            action_limit("reallocate=a3").unwrap(),
            ("reallocate".to_owned(), Level::Guarded)
        );
        for text in ["reallocate", "delete=A1", "trip=A9"] {
            assert!(action_limit(text).is_err(), "{text}");
        }
    }
}
