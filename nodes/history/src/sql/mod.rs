//! The same query as SQL over the history's files. It returns only sums, one row for each segment, variant and stratum.

mod dialect;

use featureops_evaluation::events::VALUE;
use featureops_proto::v1::QueryRow;
use featureops_proto::v1::metric::Kind;
use serde::Deserialize;

pub use dialect::Dialect;
use dialect::{Property, joined};

use crate::audience::Rule;
use crate::measure::repeats;
use crate::plan::{EARLY_MINUTES, Measure, MetricPlan, PRE_PERIOD_MS, Plan, Shape, TICK_MS};
use crate::population::{ALL, NONE};
use crate::summary::{Cells, Form, Sums};
use crate::{MINUTE_MS, Result};

/// Where the files are, and whether there are any of each table. Both engines fail on a pattern that matches nothing.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Location {
    pub root: String,
    pub has_links: bool,
}

/// Rising levels around a quantile's own, dense near it. The ends of its interval are interpolated between them.
fn ladder(level: f64) -> Vec<f64> {
    let offsets = (0..16).map(|step| 0.99 * level.min(1.0 - level) / 1.5_f64.powi(step));
    let (below, above) =
        (offsets.clone().map(|offset| level - offset), offsets.rev().map(|offset| level + offset));
    below.chain([level]).chain(above).collect()
}

fn interpolate(levels: &[f64], values: &[f64], wanted: f64) -> Option<f64> {
    let at = levels.partition_point(|level| *level < wanted).clamp(1, levels.len() - 1);
    let (from, to, low, high) = (levels.get(at - 1)?, levels.get(at)?, values.get(at - 1)?, values.get(at)?);
    Some(low + (high - low) * (wanted - from) / (to - from))
}

/// Why a plan has no SQL, if it has none.
#[must_use]
pub fn obstacle(plan: &Plan) -> Option<&'static str> {
    let holdout = (!plan.subject.holdout.is_empty()).then_some("a holdout's query runs only on the node");
    let has_bound =
        |condition: &featureops_proto::v1::Condition| featureops_evaluation::Bound::of(condition).is_some();
    let measures = plan.metrics.iter().flat_map(|metric| &metric.measures);
    let compares_text = measures.flat_map(|measure| &measure.metric.filter).any(has_bound)
        || plan.audience.rules.iter().any(|rule| rule.any_condition(has_bound));
    holdout
        .or(plan.per_user.then_some("a query per user runs only on the node"))
        .or(compares_text.then_some("a query that compares versions or dates runs only on the node"))
}

struct Writer<'a> {
    dialect: Dialect,
    location: &'a Location,
    plan: &'a Plan,
    tables: Vec<(String, String)>,
}

/// One statement, without a final semicolon.
#[must_use]
pub fn statement(dialect: Dialect, location: &Location, plan: &Plan, metric: &MetricPlan) -> String {
    let mut writer = Writer { dialect, location, plan, tables: Vec::new() };
    writer.identities();
    writer.units(metric);
    for (at, measure) in metric.measures.iter().enumerate() {
        writer.events(at, measure);
    }
    let (mean, more) = writer.values(metric);
    let tables: Vec<String> =
        writer.tables.iter().map(|(name, body)| format!("{name} as (\n  {body}\n)")).collect();
    format!(
        "with {}\nselect {} as metric, segment, variant, stratum, count(*) as users, {mean} as mean,\n  sum(y) as sum_y, sum(y * y) as sum_yy, \
         sum(x) as sum_x, sum(x * x) as sum_xx, sum(x * y) as sum_xy{more}\nfrom per_unit\ngroup by segment, variant, stratum\norder by segment, variant, stratum{}",
        tables.join(", "),
        dialect.literal(&metric.key),
        dialect.pick("", "\nsettings join_use_nulls = 1")
    )
}

impl Writer<'_> {
    fn add(&mut self, name: impl Into<String>, body: String) {
        self.tables.push((name.into(), body));
    }

    fn of_phase(&self, table: &str) -> String {
        let (dialect, subject) = (self.dialect, &self.plan.subject);
        let experiment = dialect.literal(subject.experiments.first().map_or("", String::as_str));
        let (files, environment) =
            (dialect.files(&self.location.root, table), dialect.literal(&subject.environment));
        format!(
            "from {files}\n  where environment = {environment} and experiment = {experiment} and phase = {}",
            subject.phase
        )
    }

    /// `identities` says which unit an id stands for between two log positions.
    fn identities(&mut self) {
        let dialect = self.dialect;
        let first = dialect.pick("arg_min", "argMin");
        self.add("enrolled", format!(
            "select unit_hash as unit, {first}(variant, log_position) as arm, min(log_position) as position,\n  \
             {first}({}, log_position) as start_ms, {first}(allocation_version, log_position) as version,\n  \
             {first}(attributes, case when attributes = '{{}}' then {} else log_position end) as traits\n  {}\n  group by unit_hash",
            dialect.milliseconds("event_time"), i64::MAX, self.of_phase("exposures")
        ));
        if !self.location.has_links {
            return;
        }
        let order = "partition by id order by since, is_link";
        let next = dialect.pick(
            format!("lead(since, 1, {}) over ({order})", i64::MAX),
            format!("leadInFrame(assumeNotNull(since), 1, toInt64({})) over ({order} rows between current row and 1 following)", i64::MAX),
        );
        self.add("identities", format!(
            "select id, target, since, case when row_number() over ({order}) = 1 then 0 else since end as valid_from,\n  {next} as valid_to\n  \
             from (select unit as id, unit as target, position as since, 0 as is_link from enrolled\n  \
             union all select user_hash as id, unit_hash as target, log_position as since, 1 as is_link {}) as ids",
            self.of_phase("links")
        ));
    }

    fn rule(&self, rule: &Rule) -> String {
        match rule {
            Rule::All(rules) => joined(rules.iter().map(|rule| self.rule(rule)), "and", "true"),
            Rule::Any(rules) => joined(rules.iter().map(|rule| self.rule(rule)), "or", "false"),
            Rule::Not(rule) => format!("(not {})", self.rule(rule)),
            Rule::Attribute(condition, _) => {
                Property { dialect: self.dialect, column: "traits", name: &condition.attribute }
                    .condition(condition)
            }
            Rule::Listed(ids) if ids.is_empty() => "false".to_owned(),
            Rule::Listed(ids) => {
                let mut ids = Vec::from_iter(ids);
                ids.sort_unstable();
                let list = joined(ids.into_iter().map(i64::to_string), ",", "");
                if self.location.has_links {
                    format!("(unit in (select target from identities where id in {list}))")
                } else {
                    format!("(unit in {list})")
                }
            }
        }
    }

    fn units(&mut self, metric: &MetricPlan) {
        let (dialect, plan) = (self.dialect, self.plan);
        let segment = match plan.by.as_str() {
            "" => format!("'{ALL}'"),
            name => {
                format!("coalesce({}, '{NONE}')", Property { dialect, column: "traits", name }.as_label())
            }
        };
        let stratum = dialect.divide("greatest(version - 1, 0)", plan.subject.versions_per_stratum());
        let complete = plan
            .complete_windows
            .then(|| format!("start_ms <= {}", metric.complete_before_ms(&plan.subject)));
        let kept =
            joined(plan.audience.rules.iter().map(|rule| self.rule(rule)).chain(complete), "and", "true");
        self.add("units", format!(
            "select unit, arm, position, start_ms, least({stratum}, {}) as layer, {segment} as label\n  from enrolled where {kept}",
            plan.subject.strata() - 1
        ));
    }

    fn value(&self, measure: &Measure) -> String {
        let (metric, dialect) = (&measure.metric, self.dialect);
        let value = match metric.value_property.as_str() {
            "" | VALUE => "e.value".to_owned(),
            name => Property { dialect, column: "e.properties", name }.as_value(),
        };
        let value = match metric.kind() {
            Kind::Proportion if !metric.value_property.is_empty() => {
                format!("case when {value} <> 0 then 1 when {value} = 0 then 0 end")
            }
            Kind::Proportion if !measure.has_definition => {
                "case when e.value = 0 and e.source <> 'segment' then 0 else 1 end".to_owned()
            }
            Kind::Proportion | Kind::Count => "1".to_owned(),
            _ if measure.has_definition => value,
            _ => "coalesce(e.value, case when e.source = 'api' then 1 end)".to_owned(),
        };
        format!("round({}, {})", dialect.double(&value), measure.scale)
    }

    /// `hitsN` holds the events that count, and those from before the exposure.
    fn events(&mut self, at: usize, measure: &Measure) {
        let (dialect, subject) = (self.dialect, &self.plan.subject);
        let property = |name| Property { dialect, column: "e.properties", name };
        let account = format!("#{}", subject.unit_attribute);
        let named = if subject.unit_attribute.is_empty() {
            "a.unit".to_owned()
        } else {
            dialect.parse(&property(&account).text(), true)
        };
        let mut joins = if subject.unit_attribute.is_empty() {
            "\n  left join enrolled as a on a.unit = e.anonymous_hash"
        } else {
            ""
        }
        .to_owned();
        let (mut user, mut since, mut in_force) = ("e.user_hash", "0".to_owned(), "");
        if self.location.has_links {
            joins.push_str("\n  left join identities as i on i.id = e.user_hash");
            (user, since) = ("i.target", format!("case when {named} is null then i.since else 0 end"));
            in_force =
                "\n  and (i.id is null or (e.log_position >= i.valid_from and e.log_position < i.valid_to))";
        }
        let filter = joined(
            measure.metric.filter.iter().map(|own| property(&own.attribute).condition(own)),
            "and",
            "true",
        );
        self.add(format!("events{at}"), format!(
            "select coalesce({named}, {user}) as owner, {since} as linked, {} as amount, e.has_time as timed,\n  \
             {} as event_ms, {} as arrival_ms, e.log_position as arrived\n  from {} as e{joins}\n  \
             where e.environment = {} and e.event = {} and {filter}{in_force}",
            self.value(measure), dialect.milliseconds("e.event_time"), dialect.milliseconds("e.time"),
            dialect.files(&self.location.root, "events"), dialect.literal(&subject.environment), dialect.literal(&measure.event)
        ));
        let (span, minute) = (&subject.span, |number| dialect.divide(number, MINUTE_MS));
        let age = format!("{} - {}", minute("event_ms"), minute("start_ms"));
        let before_end = match span.closed_ms {
            0 => String::new(),
            end_ms => format!(
                "\n  and (arrived < {} or (timed = 1 and event_ms <= {}))",
                span.closed_position,
                end_ms + TICK_MS
            ),
        };
        self.add(format!("hits{at}"), format!(
            "select owner, amount, event_ms, label as own_label, arm as own_arm, {age} >= 0 as is_after\n  from events{at} join units on unit = owner\n  \
             where amount is not null and (({age} < 0 and event_ms >= start_ms - {PRE_PERIOD_MS} and linked <= position)\n  \
             or ({age} between {} and {} and {} <= {} + {EARLY_MINUTES}\n  \
             and ((timed = 1 and {} >= {}) or (timed = 0 and arrived >= {})){before_end}))",
            measure.start_minutes, measure.window_minutes, minute("event_ms"), minute("arrival_ms"),
            dialect.divide("event_ms", 1_000), dialect.divide("start_ms", 1_000), span.opened_position
        ));
    }

    /// Adds `per_unit`. Returns the expression of the mean, and further columns.
    fn values(&mut self, metric: &MetricPlan) -> (&'static str, &'static str) {
        const MEAN: (&str, &str) = ("sum(y) / count(*)", "");
        const RATIO: (&str, &str) = ("sum(y) / nullif(sum(x), 0)", "");
        let dialect = self.dialect;
        let finished = |measure: &Measure, total: &str| match (measure.is_proportion(), measure.cap) {
            (true, _) => format!("least(coalesce({total}, 0), 1)"),
            (_, Some(cap)) => format!("least(coalesce({total}, 0), {cap:e})"),
            (_, None) => format!("coalesce({total}, 0)"),
        };
        let totals = |at: usize| {
            format!(
                "\n  left join (select owner, sum(case when is_after then amount end) as total, count(case when is_after then 1 end) as hits,\n  \
                 sum(case when not is_after then amount end) as past from hits{at} group by owner) as t{at} on t{at}.owner = u.unit"
            )
        };
        let mut more = "";
        let (y, x, joins, result) = match (metric.shape, metric.measures.as_slice()) {
            (Shape::Ratio, [above, below]) => {
                (finished(above, "t0.total"), finished(below, "t1.total"), totals(0) + &totals(1), RATIO)
            }
            (Shape::EventMean, [own]) => {
                (finished(own, "t0.total"), "coalesce(t0.hits, 0)".to_owned(), totals(0), RATIO)
            }
            (Shape::Total, [own]) => (finished(own, "t0.total"), finished(own, "t0.past"), totals(0), MEAN),
            (Shape::Quantile(level), _) => {
                let levels =
                    ladder(level).iter().map(|own| format!("{own:.8}")).collect::<Vec<_>>().join(", ");
                let quantiles = dialect.pick(
                    format!(
                        "quantile_cont(amount, {level}) as cut,
  quantile_cont(amount, [{levels}])"
                    ),
                    format!(
                        "quantileExactInclusive({level})(amount) as cut,
  quantilesExactInclusive({levels})(amount)"
                    ),
                );
                self.add(
                    "cuts",
                    format!(
                        "select own_label as cut_label, own_arm as cut_arm, {quantiles} as cut_ladder
  from hits0 where is_after group by own_label, own_arm"
                    ),
                );
                more = ", c.cut as q, c.cut_ladder as q_ladder";
                let joins = "\n  left join (select owner, count(case when amount <= cut then 1 end) as below, count(*) as hits\n  \
                             from hits0 join cuts on cut_label = own_label and cut_arm = own_arm where is_after group by owner) as t0 on t0.owner = u.unit\n  \
                             left join cuts as c on c.cut_label = u.label and c.cut_arm = u.arm";
                (
                    "coalesce(t0.below, 0)".to_owned(),
                    "coalesce(t0.hits, 0)".to_owned(),
                    joins.to_owned(),
                    ("max(q)", ", any_value(q_ladder) as ladder"),
                )
            }
            (_, steps) => {
                for at in 0..steps.len() {
                    let (join, order) = match at.checked_sub(1) {
                        None => (String::new(), String::new()),
                        Some(before) => (
                            format!(" join step{before} as s on s.who = h.owner"),
                            format!(
                                " and h.event_ms {} s.reached_ms",
                                if repeats(steps, at) { ">" } else { ">=" }
                            ),
                        ),
                    };
                    self.add(format!("step{at}"), format!(
                        "select h.owner as who, min(h.event_ms) as reached_ms from hits{at} as h{join}\n  where h.is_after and h.amount <> 0{order} group by h.owner"
                    ));
                }
                let joins =
                    format!("\n  left join step{} as s on s.who = u.unit", steps.len().saturating_sub(1));
                ("case when s.who is null then 0 else 1 end".to_owned(), "0".to_owned(), joins, MEAN)
            }
        };
        let (y, x) = (dialect.double(&y), dialect.double(&x));
        self.add("per_unit", format!("select u.label as segment, u.arm as variant, u.layer as stratum, {y} as y, {x} as x{more}\n  from units as u{joins}"));
        result
    }
}

/// A row of a statement's result.
#[derive(Deserialize)]
struct Returned {
    segment: String,
    variant: String,
    stratum: usize,
    users: f64,
    mean: Option<f64>,
    sum_y: f64,
    sum_yy: f64,
    sum_x: f64,
    sum_xx: f64,
    sum_xy: f64,
    ladder: Option<Vec<f64>>,
}

/// Analyzes a statement's result, given as one JSON object for each line.
///
/// # Errors
/// The text is no such result.
pub fn analyze(plan: &Plan, metric: &MetricPlan, lines: &str) -> Result<Vec<QueryRow>> {
    let parse =
        |line| serde_json::from_str::<Returned>(line).map_err(|_| format!("unexpected answer: {line:.300}"));
    let returned = lines.lines().map(parse).collect::<Result<Vec<_>>>()?;
    let mut rows = Vec::new();
    for segment in returned.chunk_by(|a, b| a.segment == b.segment) {
        let mut cells = Cells::new(&plan.subject, 1);
        let arm_of =
            |row: &Returned| plan.subject.variants.iter().position(|variant| *variant == row.variant);
        for row in segment {
            let sums = Sums {
                n: row.users,
                y: row.sum_y,
                yy: row.sum_yy,
                x: row.sum_x,
                xx: row.sum_xx,
                xy: row.sum_xy,
            };
            arm_of(row)
                .and_then(|arm| cells.at(0, arm, row.stratum))
                .into_iter()
                .for_each(|cell| cell.merge(&sums));
        }
        let label = segment.first().map(|row| row.segment.clone()).unwrap_or_default();
        let template = QueryRow { metric: metric.key.clone(), segment: label, ..QueryRow::default() };
        rows.extend(match metric.shape {
            Shape::Quantile(level) => {
                let at = |arm: usize, wanted: f64| {
                    let row = segment.iter().find(|row| arm_of(row) == Some(arm))?;
                    if wanted == level {
                        row.mean
                    } else {
                        interpolate(&ladder(level), row.ladder.as_ref()?, wanted)
                    }
                };
                cells.quantile_rows(0, level, &|arm, wanted| at(arm, wanted).unwrap_or(0.0), &template)
            }
            Shape::Ratio | Shape::EventMean => cells.rows(0, Form::Ratio, &template),
            shape => {
                let is_proportion =
                    shape == Shape::Funnel || metric.measures.iter().all(Measure::is_proportion);
                cells.rows(0, Form::Total { is_proportion }, &template)
            }
        });
    }
    Ok(rows)
}
