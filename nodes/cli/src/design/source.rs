//! Where `design sample-size` gets its baseline and its traffic: from options, from a node or from a file.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use featureops_proto::internal::cut::Cut;
use featureops_proto::v1;
use featureops_proto::v1::condition::Operator;
use featureops_proto::v1::measured_baseline::Group;
use featureops_terminal::calls;
use featureops_terminal::failure::Failure;
use featureops_terminal::session::Session;
use featureops_text::format::{count_text, digits, part_text, value_text};
use featureops_text::internal::ratio::window_owner;
use featureops_text::span::parse_span;
use featureops_text::window::window_seconds;
use featureops_tools::past_events::PastArgs;

use super::daily::{self, Day};
use crate::metric;

const DEFAULT_WINDOW: Duration = Duration::from_secs(7 * 86_400);

#[derive(Debug, Args)]
pub struct SourceArgs {
    /// Take this metric's baseline and window, and the traffic, from the server.
    #[arg(long, value_name = "METRIC", conflicts_with_all = ["baseline", "mean", "sd", "file", "window"])]
    metric: Option<String>,
    /// With --metric: only for users with one value of an attribute, as 'country = "DE"'.
    #[arg(long = "for", value_name = "CONDITION", requires = "metric", conflicts_with_all = ["baseline", "mean", "file"])]
    audience: Option<String>,
    /// Take the baseline and the traffic from a table of past events, such as orders, with a user and a time in each row.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["baseline", "mean", "sd"])]
    file: Option<PathBuf>,
    /// New users on each recent day, oldest first, or their average [default: as --metric or --file shows them].
    #[arg(long, value_name = "N,N…", value_delimiter = ',', value_parser = Day::parse)]
    daily: Vec<Day>,
    /// The share of those users that the test enrolls, as in 'experiment run --share'.
    #[arg(long, value_parser = crate::experiment::parse_enrolled_share)]
    share: Option<u32>,
    /// The metric's attribution window, for which a recommendation waits [default: 7d].
    #[arg(long, value_name = "SPAN", value_parser = parse_span)]
    window: Option<Duration>,
    #[command(flatten)]
    past: PastArgs,
}

/// A metric's values per user.
#[derive(Debug)]
pub struct Baseline {
    pub mean: f64,
    pub variance: f64,
    pub is_rate: bool,
    /// Continues "measured".
    origin: String,
}

impl Baseline {
    pub fn sentence(&self) -> String {
        let level = if self.is_rate {
            part_text(self.mean)
        } else {
            let deviation = digits(self.variance.sqrt(), 4);
            format!(
                "{} with a standard deviation of {deviation}",
                digits(self.mean, 4)
            )
        };
        format!("The baseline is {level}, measured {}.", self.origin)
    }
}

#[derive(Debug, Default)]
pub struct Source {
    /// `None` if the options state it.
    pub baseline: Option<Baseline>,
    /// The new users that the test gets on each day.
    pub daily: Vec<f64>,
    /// Whether `daily` counts from a start at which every user was new, as they are to a new test.
    pub is_from_start: bool,
    /// `None` for a metric that counts until the experiment ends.
    pub window: Option<Duration>,
    pub notes: Vec<String>,
}

impl SourceArgs {
    pub async fn read(
        &self,
        session: &dyn Fn() -> Result<Session, Failure>,
    ) -> Result<Source, Failure> {
        let window = self.window.unwrap_or(DEFAULT_WINDOW);
        let mut source = match (&self.metric, &self.file) {
            (Some(key), _) => of_node(&session()?, key, self.audience.as_deref()).await?,
            (None, Some(path)) => {
                let past = self.past.measure(path, window)?;
                let origin = format!("among {} users of the file", count_text(past.users));
                Source {
                    baseline: Some(Baseline {
                        mean: past.mean,
                        variance: past.variance,
                        is_rate: past.is_rate,
                        origin,
                    }),
                    daily: past.daily,
                    is_from_start: true,
                    window: Some(window),
                    notes: past.notes,
                }
            }
            (None, None) if self.daily.is_empty() && self.window.is_some() => {
                return Err(Failure::usage("--window needs the traffic; add --daily"));
            }
            (None, None) => Source {
                window: Some(window),
                ..Source::default()
            },
        };

        if !self.daily.is_empty() {
            if daily::has_thousands_separator(&self.daily) {
                return Err(Failure::usage(daily::SEPARATOR_ADVICE));
            }
            source.daily = daily::users(&self.daily)?;
            source.is_from_start = false;
        }
        if let Some(basis_points) = self.share {
            if source.daily.is_empty() {
                let mut failure = Failure::usage("--share needs the traffic; add --daily");
                failure.notes.extend(source.notes);
                return Err(failure);
            }
            let share = f64::from(basis_points) / 10_000.0;
            source.daily.iter_mut().for_each(|users| *users *= share);
        }
        Ok(source)
    }
}

async fn of_node(session: &Session, key: &str, audience: Option<&str>) -> Result<Source, Failure> {
    let defined = calls::metric(session, key).await?;
    let parts = metric::parts_of(session, &defined).await?;
    let request = v1::DesignExperimentRequest {
        parent: session.parent(),
        metric: key.to_owned(),
        measure_only: true,
        no_model: true,
        ..Default::default()
    };

    let design = session.read(request).await?;
    let Some(mut measured) = design.measured else {
        let mut failure = Failure::refused(format!("the server has no baseline for {key}"))
            .note("it needs 100 users whose flags were evaluated, some of them with the event")
            .note("give --baseline and --daily instead, or a table of past events with --file");
        failure.notes.extend(design.notes);
        return Err(failure);
    };

    let mut origin = match measured.experiment.as_str() {
        "" => "in the event history".to_owned(),
        experiment => format!("in the experiment {experiment}"),
    };
    if let Some(audience) = audience {
        let group = group_of(audience, &measured.groups)?.clone();
        measured.mean = group.mean;
        measured.variance = group.variance;
        measured
            .daily_users
            .iter_mut()
            .for_each(|users| *users *= group.share);
        origin += &format!(
            ", among the {} of users with {audience}",
            part_text(group.share)
        );
    }

    let seconds = window_seconds(window_owner(&defined, &parts));
    Ok(Source {
        baseline: Some(Baseline {
            mean: measured.mean,
            variance: measured.variance,
            is_rate: defined.kind() == v1::metric::Kind::Proportion,
            origin,
        }),
        daily: measured.daily_users,
        is_from_start: true,
        window: seconds.map(|seconds| Duration::from_secs(seconds.unsigned_abs())),
        notes: design.notes,
    })
}

fn group_of<'a>(audience: &str, groups: &'a [Group]) -> Result<&'a Group, Failure> {
    let conditions = crate::flag::everyday::conditions(Some(audience))?;
    let equality = match conditions.as_slice() {
        [only] if only.operator() == Operator::Equals => only,
        _ => {
            return Err(Failure::usage(
                "--for takes one attribute with one value here, such as 'country = \"DE\"'",
            ));
        }
    };

    let is_meant = |group: &&Group| {
        let mut values = equality.values.iter().map(value_text);
        group.attribute == equality.attribute
            && values.any(|value| value.trim_matches('"') == group.value)
    };
    groups.iter().find(is_meant).ok_or_else(|| {
        let known =
            Cut::new(groups, 10).map(|group| format!("{} = {}", group.attribute, group.value));
        let hint = match groups {
            [] => "no attribute divides the measured users; leave out --for".to_owned(),
            _ => format!("it has measured {}", known.joined(", ")),
        };
        let message =
            format!("the server has not measured 100 users with {audience} and 100 others");
        Failure::refused(message).note(hint)
    })
}
