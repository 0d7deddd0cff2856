//! The options that name a file's metrics.
//!
//! They take the syntax of `experiment run`, with a column in the place of an event, as in `total:revenue`. They also take a
//! whole definition, as in `spend=total:mean`, which is what the first form is turned into.

use clap::Args;
use featureops_analysis::input::{Layout, Missing, Read};
use featureops_analysis::metrics::{self, Kind, Metric};
use featureops_terminal::failure::Failure;
use featureops_text::internal::cap::Cap;

/// The kind of a metric under `--cap` while the file is read. No definition can have this level.
const UNKNOWN_CAP: Kind = Kind::Winsorised(1.0);

#[derive(Debug, Default, Clone, Args)]
pub(super) struct MetricArgs {
    /// The column that decides, as in paid, total:revenue or cancelled:lower. Repeat it for further metrics.
    ///
    /// After the colon, write one of conversion (the default), count, revenue, sum and event-mean, and lower or higher. A
    /// whole definition is NAME=COLUMN:KIND, with KIND one of proportion, mean, count, quantile@P, winsorised@P and
    /// ratio/COLUMN. In that form, count adds up a column of counts.
    #[arg(long, value_name = "METRIC")]
    metric: Vec<String>,
    /// A further column to show, written as for --metric. Repeatable.
    #[arg(long, value_name = "METRIC", requires = "metric")]
    secondary: Vec<String>,
    /// A column that must not get worse, as in cancelled:lower or total:revenue,limit=2%. Repeatable.
    ///
    /// As in `experiment run`, it needs the option lower or higher unless it is revenue, and the limit is 5%. NAME or NAME=MARGIN
    /// makes a guardrail of a --metric instead, with its direction and a default margin of 1%.
    #[arg(long, value_name = "METRIC")]
    guardrail: Vec<String>,
    /// A metric for which a decrease is an improvement.
    #[arg(long, value_name = "METRIC")]
    lower_is_better: Vec<String>,
    /// A guardrail for which an increase is an improvement.
    #[arg(long, value_name = "METRIC")]
    higher_is_better: Vec<String>,
    /// Cap each user's total in all summed metrics: at a value, or at a percentile of the totals above zero, such as p99.
    #[arg(long, value_name = "VALUE", value_parser = Cap::parse, requires = "metric", conflicts_with_all = ["covariate", "range", "discover"])]
    cap: Option<Cap>,
}

/// `COLUMN[:OPTION,...]`.
struct Column<'a> {
    name: &'a str,
    kind: &'a str,
    /// `None` if the options do not say.
    lower_is_better: Option<bool>,
    limit: Option<&'a str>,
}

impl<'a> Column<'a> {
    fn parse(text: &'a str) -> Result<Self, Failure> {
        let (name, options) = text.rsplit_once(':').unwrap_or((text, "conversion"));
        let mut column = Self {
            name,
            kind: "conversion",
            lower_is_better: None,
            limit: None,
        };

        for option in options.split(',') {
            match (option, option.strip_prefix("limit=")) {
                ("conversion" | "proportion", _) => column.kind = "conversion",
                ("sum" | "mean", _) => column.kind = "sum",
                ("count" | "revenue" | "event-mean", _) => column.kind = option,
                ("lower" | "higher", _) => column.lower_is_better = Some(option == "lower"),
                (_, Some(limit)) => column.limit = Some(limit),
                _ => {
                    return Err(Failure::usage(format!("{text}: '{option}' is not a valid option here"))
                        .note("use one of conversion, count, revenue, sum and event-mean; lower or higher; and for a guardrail, limit=5%")
                        .note("a quantile or a ratio must be NAME=COLUMN:KIND, as in slow=ms:quantile@p95"));
                }
            }
        }

        Ok(column)
    }

    fn metric_name(&self) -> String {
        match self.kind {
            "count" | "event-mean" => format!("{}-{}", self.name, self.kind),
            _ => self.name.to_owned(),
        }
    }

    /// As `NAME=COLUMN:KIND`.
    fn definition(&self) -> String {
        let column = self.name;
        let metric = self.metric_name();
        let rows = format!("{}{column}", featureops_datafile::experiment::ROWS_WITH);

        match self.kind {
            "conversion" => format!("{metric}={column}:proportion"),
            "count" => format!("{metric}={rows}:mean"),
            "event-mean" => format!("{metric}={column}:ratio/{rows}"),
            _ => format!("{metric}={column}:mean"),
        }
    }
}

/// The part of `NAME=...` before the equals sign.
fn name_in(text: &str) -> &str {
    text.split_once('=').map_or(text, |(name, _)| name)
}

impl MetricArgs {
    fn has_metric(&self, name: &str) -> bool {
        self.metric
            .iter()
            .any(|definition| name_in(definition) == name)
    }

    fn has_direction(&self, name: &str) -> bool {
        self.lower_is_better
            .iter()
            .chain(&self.higher_is_better)
            .any(|listed| listed == name)
    }

    /// The options that need no `--metric` beside them, each with whether it is given.
    pub fn directions_given(&self) -> [(&'static str, bool); 2] {
        [
            ("--lower-is-better", !self.lower_is_better.is_empty()),
            ("--higher-is-better", !self.higher_is_better.is_empty()),
        ]
    }

    fn add_column(&mut self, column: &Column<'_>) {
        let name = column.metric_name();
        if !(column.limit.is_some() && self.has_metric(&name)) {
            self.metric.push(column.definition());
        }

        self.guardrail
            .extend(column.limit.map(|limit| format!("{name}={limit}")));
        match column.lower_is_better {
            Some(true) => self.lower_is_better.push(name),
            Some(false) => self.higher_is_better.push(name),
            None => {}
        }
    }

    fn add_guardrail(&mut self, text: &str) -> Result<(), Failure> {
        if self.has_metric(name_in(text)) || (text.contains('=') && !text.contains(':')) {
            self.guardrail.push(text.to_owned());
            return Ok(());
        }

        let mut column = Column::parse(text)?;
        let name = column.metric_name();
        let usual_direction = match column.kind {
            _ if self.has_direction(&name) || self.has_metric(&name) => None,
            "revenue" => Some(false),
            _ => None,
        };
        column.lower_is_better = column.lower_is_better.or(usual_direction);
        column.limit = column.limit.or(Some("5%"));

        self.add_column(&column);
        Ok(())
    }

    /// These options, with every metric as a whole definition and every guardrail by its name.
    fn as_definitions(&self) -> Result<Self, Failure> {
        let mut whole = Self {
            metric: Vec::new(),
            secondary: Vec::new(),
            guardrail: Vec::new(),
            ..self.clone()
        };
        for text in self.metric.iter().chain(&self.secondary) {
            if text.contains('=') {
                whole.metric.push(text.clone());
            } else {
                whole.add_column(&Column::parse(text)?);
            }
        }
        for text in self.guardrail.iter().filter(|_| !self.metric.is_empty()) {
            whole.add_guardrail(text)?;
        }

        let is_wrong =
            |name: &&String| !whole.has_metric(name) || whole.lower_is_better.contains(name);
        if let Some(name) = whole.higher_is_better.iter().find(is_wrong) {
            return Err(Failure::usage(format!(
                "--higher-is-better '{name}' must name a metric that is not also marked as lower is better"
            )));
        }

        Ok(whole)
    }

    /// A live experiment counts a user without events as 0. A whole definition leaves such a user out.
    pub fn usual_missing(&self) -> Missing {
        let mut metrics = self.metric.iter().chain(&self.secondary);

        if metrics.any(|text| text.contains('=')) {
            Missing::Skip
        } else {
            Missing::Zero
        }
    }

    /// `ranges` are the values of `--range`.
    pub fn metrics(&self, ranges: &[String]) -> Result<Vec<Metric>, Failure> {
        let whole = self.as_definitions()?;
        let mut all = metrics::parse(
            &whole.metric,
            &whole.guardrail,
            &whole.lower_is_better,
            ranges,
        )?;

        if let Some(cap) = self.cap {
            let is_positive = cap.value().is_none_or(|value| value > 0.0);
            if !is_positive || all.iter().all(|metric| metric.kind != Kind::Mean) {
                return Err(Failure::usage(
                    "--cap must be above 0, and needs a summed metric such as total:revenue",
                ));
            }
            for metric in all.iter_mut().filter(|metric| metric.kind == Kind::Mean) {
                metric.kind = UNKNOWN_CAP;
            }
        }

        Ok(all)
    }

    /// Refuses a guardrail whose direction nobody chose.
    pub fn check_directions(&self) -> Result<(), Failure> {
        let whole = self.as_definitions()?;
        let primary = whole.metric.first().map(|definition| name_in(definition));
        let mut guardrails = whole.guardrail.iter().map(|text| name_in(text));

        match guardrails.find(|name| !whole.has_direction(name) && Some(*name) != primary) {
            Some(name) => Err(Failure::usage(format!(
                "--guardrail {name}: say which way is better, with --lower-is-better {name} or --higher-is-better {name}"
            ))),
            None => Ok(()),
        }
    }

    /// Turns `--cap` into a quantile of all users' totals, now that those are known.
    pub fn place_cap(&self, layout: &mut Layout, read: &Read) {
        for (index, metric) in layout.metrics.iter_mut().enumerate() {
            let level_of = |value: f64| featureops_analysis::level_of(&read.whole, index, value);
            let level = match self.cap.filter(|_| metric.kind == UNKNOWN_CAP) {
                Some(Cap::Value(value)) => level_of(value),
                Some(Cap::Quantile(quantile)) => {
                    level_of(0.0).map(|zeros| zeros + quantile * (1.0 - zeros))
                }
                None => None,
            };

            if let Some(level) = level {
                metric.kind = Kind::Winsorised(level);
            }
        }
    }
}
