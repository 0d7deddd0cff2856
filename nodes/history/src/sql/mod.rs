//! The same query as SQL over the history's files. It returns only sums, one row for each segment, variant and stratum.

mod answer;
mod dialect;
mod loads;

pub use answer::analyze;
use answer::ladder;
pub use dialect::Dialect;
use dialect::{Property, joined};
use featureops_evaluation::events::VALUE;
use featureops_proto::internal::TRAITS_EVENT;
use featureops_proto::internal::units::MINUTE_MS;
use featureops_proto::v1::metric::Kind;

use crate::audience::Rule;
use crate::entries::USER;
use crate::grouping::{Cohorts, STAMP_SLACK_MS};
use crate::plan::{EARLY_MINUTES, Measure, MetricPlan, PRE_PERIOD_MS, Plan, Shape, TICK_MS};
use crate::population::MAX_INDIRECT_STEPS;
use crate::population::traits::TRAITS_SLACK_MS;
use crate::replaced::Replaced;
use crate::selection::{ALL, NONE};

/// Where the files are, and whether there are any of each table. Both engines fail on a pattern that matches nothing.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Location {
    pub root: String,
    pub has_links: bool,
    pub loads: Replaced,
}

/// Whether a step is the same as the one before.
fn repeats(steps: &[Measure], at: usize) -> bool {
    at.checked_sub(1)
        .and_then(|before| steps.get(before))
        .zip(steps.get(at))
        .is_some_and(|(before, step)| before.key == step.key)
}

/// Whether one event may fit two steps, other than a step and its repetitions.
fn has_rival_steps(metric: &MetricPlan) -> bool {
    let steps = &metric.measures;
    let has_rival = |(at, step): (usize, &Measure)| {
        !repeats(steps, at)
            && steps
                .iter()
                .take(at)
                .any(|earlier| earlier.event == step.event)
    };
    metric.shape == Shape::Funnel && steps.iter().enumerate().any(has_rival)
}

/// Why a plan has no SQL, if it has none.
#[must_use]
pub fn obstacle(plan: &Plan) -> Option<&'static str> {
    let holdout =
        (!plan.subject.holdout.is_empty()).then_some("a holdout's query runs only on the node");
    let has_bound = |condition: &featureops_proto::v1::Condition| {
        featureops_evaluation::Bound::of(condition).is_some()
    };
    let measures = plan.metrics.iter().flat_map(|metric| &metric.measures);
    let compares_text = measures
        .flat_map(|measure| &measure.metric.filter)
        .any(has_bound)
        || plan
            .audience
            .rules
            .iter()
            .any(|rule| rule.any_condition(has_bound));

    let has_cap_quantile = plan
        .metrics
        .iter()
        .any(|metric| metric.cap_quantiles() != [None; 2]);

    let has_rivals = plan.metrics.iter().any(has_rival_steps);
    holdout
        .or(has_cap_quantile.then_some("a cap at a quantile is computed only on the node"))
        .or(has_rivals
            .then_some("a funnel with different steps on one event runs only on the node"))
        .or((!plan.audience.activation_event.is_empty())
            .then_some("a query with an activation event runs only on the node"))
        .or((plan.by == crate::interaction::BY_EXPERIMENT)
            .then_some("a breakdown by another experiment runs only on the node"))
        .or(plan
            .per_user
            .then_some("a query per user runs only on the node"))
        .or((!plan.audience.dates.is_unlimited())
            .then_some("a query that is limited to dates runs only on the node"))
        .or(compares_text
            .then_some("a query that compares versions or dates runs only on the node"))
}

struct Writer<'a> {
    dialect: Dialect,
    location: &'a Location,
    plan: &'a Plan,
    tables: Vec<(String, String)>,
}

/// One statement, without a final semicolon.
#[must_use]
pub fn statement(
    dialect: Dialect,
    location: &Location,
    plan: &Plan,
    metric: &MetricPlan,
) -> String {
    let mut writer = Writer {
        dialect,
        location,
        plan,
        tables: Vec::new(),
    };

    writer.identities();
    writer.units(metric);
    for (at, measure) in metric.measures.iter().enumerate() {
        writer.events(at, measure);
    }
    let (mean, more) = writer.values(metric);
    let tables: Vec<String> = writer
        .tables
        .iter()
        .map(|(name, body)| format!("{name} as (\n  {body}\n)"))
        .collect();

    format!(
        "with {}\nselect {} as metric, segment, variant, stratum, count(*) as users, {mean} as mean,\n  sum(y) as sum_y, sum(y * y) as sum_yy, \
         sum(x) as sum_x, sum(x * x) as sum_xx, sum(x * y) as sum_xy, min(y) as min_y{more}\nfrom per_unit\ngroup by segment, variant, stratum\norder by segment, variant, stratum{}",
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
        let dialect = self.dialect;
        let subject = &self.plan.subject;
        let experiment = dialect.literal(subject.experiments.first().map_or("", String::as_str));
        let files = dialect.files(&self.location.root, table);
        let environment = dialect.literal(&subject.environment);
        let sample = (subject.halvings > 0)
            .then(|| format!(" and unit_hash between 0 and {}", subject.last_hash()));
        let sample = sample.unwrap_or_default();
        format!(
            "from {files}\n  where environment = {environment} and experiment = {experiment} and {}{sample}",
            self.counted_exposures(table)
        )
    }

    /// `identities` says which unit a linked id stands for.
    fn identities(&mut self) {
        let dialect = self.dialect;
        let (first, last) = dialect.pick(("arg_min", "arg_max"), ("argMin", "argMax"));
        let time = dialect.milliseconds("event_time");
        let arrival = dialect.milliseconds("time");
        self.add("enrolled", format!(
            "select unit_hash as unit, {first}(variant, {time}) as arm, min({time}) as start_ms,\n  \
             {first}({arrival}, {time}) as known_ms, {first}(allocation_version, {time}) as version,\n  \
             {first}(attributes, case when attributes = '{{}}' then {} else {time} end) as traits\n  {}\n  group by unit_hash",
            i64::MAX, self.of_phase("exposures")
        ));

        let mut links = self.loaded_links();
        if self.location.has_links {
            links.push(format!(
                "select user_hash as id, unit_hash as linked, {} as priority, case when kind = '{USER}' then 1 else 0 end as is_user {}\n  and unit_hash in (select unit from enrolled)",
                self.link_priority(),
                self.of_phase("links")
            ));
            if self.plan.subject.is_external {
                links.extend(self.sign_in_links());
            }
        }

        if !self.has_identities() {
            return;
        }
        self.add("all_links", links.join("\n  union all "));
        let mut known = format!(
            "select id, {last}(linked, priority) as target, {last}(is_user, priority) as user_link from all_links group by id"
        );

        if self.plan.subject.has_indirect_links() {
            self.add("pairs", self.pairs().join("\n  union all "));
            for step in 0..MAX_INDIRECT_STEPS {
                self.add(format!("linked{step}"), known);
                known = format!(
                    "select id, target, user_link from linked{step}\n  \
                     union all select pair_id, {first}(l.target, pair_ms), {first}(of_user, pair_ms) from pairs join linked{step} as l on l.id = other_id\n  \
                     where l.user_link = 1 and pair_id not in (select id from linked{step}) and pair_id not in (select unit from enrolled)\n  \
                     group by pair_id"
                );
            }
        }
        self.add("identities", known);
    }

    fn has_identities(&self) -> bool {
        self.location.has_links || !self.plan.subject.linking_events.is_empty()
    }

    fn rule(&self, rule: &Rule) -> String {
        match rule {
            Rule::All(rules) => joined(rules.iter().map(|rule| self.rule(rule)), "and", "true"),
            Rule::Any(rules) => joined(rules.iter().map(|rule| self.rule(rule)), "or", "false"),
            Rule::Not(rule) => format!("(not {})", self.rule(rule)),
            Rule::Attribute(condition, _) => Property {
                dialect: self.dialect,
                column: "traits",
                name: &condition.attribute,
            }
            .condition(condition),
            Rule::Listed(ids) if ids.is_empty() => "false".to_owned(),
            Rule::Listed(ids) => {
                let mut ids = Vec::from_iter(ids);
                ids.sort_unstable();
                let list = joined(ids.into_iter().map(i64::to_string), ",", "");
                if self.has_identities() {
                    format!(
                        "(unit in {list} or unit in (select target from identities where id in {list}))"
                    )
                } else {
                    format!("(unit in {list})")
                }
            }
        }
    }

    fn units(&mut self, metric: &MetricPlan) {
        let dialect = self.dialect;
        let plan = self.plan;
        let segment = match plan.by.as_str() {
            "" => format!("'{ALL}'"),
            name => {
                format!(
                    "coalesce({}, '{NONE}')",
                    Property {
                        dialect,
                        column: "traits",
                        name
                    }
                    .as_label()
                )
            }
        };

        let stratum = match Cohorts::of_query(plan) {
            Cohorts::Versions { each, last } => {
                format!(
                    "least({}, {last})",
                    dialect.divide("greatest(version - 1, 0)", each)
                )
            }
            Cohorts::Runs(runs) if runs.len() == 1 => "0".to_owned(),
            Cohorts::Runs(runs) => {
                let time =
                    format!("least(greatest(known_ms, start_ms), start_ms + {STAMP_SLACK_MS})");
                let cases = runs.iter().skip(1).rev().map(|run| {
                    format!(
                        "when {time} >= {} and version >= {} then {}",
                        run.start_ms, run.version, run.cohort
                    )
                });

                format!("case {} else 0 end", Vec::from_iter(cases).join("\n  "))
            }
        };

        let last_ms = Some(plan.last_enrollment_ms(metric)).filter(|ms| *ms != i64::MAX);
        let rules = plan.audience.rules.iter().map(|rule| self.rule(rule));
        let kept = joined(
            rules.chain(last_ms.map(|ms| format!("start_ms <= {ms}"))),
            "and",
            "true",
        );

        let users = if plan.by.is_empty() && plan.audience.is_everyone() {
            "enrolled"
        } else {
            self.traits()
        };

        self.add("units", format!(
            "select unit, arm, start_ms, traits, {stratum} as layer, {segment} as label\n  from {users} where {kept}"
        ));
    }

    /// Appends earlier `identify` calls to each exposure's attributes, latest first: of a repeated name, the first is read. Returns the table.
    fn traits(&mut self) -> &'static str {
        let dialect = self.dialect;
        let subject = &self.plan.subject;
        let (link, target) = if self.has_identities() {
            (
                "\n  left join identities as i on i.id = e.user_hash",
                "i.target, ",
            )
        } else {
            ("", "")
        };

        let time = dialect.milliseconds("e.event_time");
        self.add("calls", format!(
            "select coalesce(a.unit, {target}e.user_hash) as caller, {time} as call_ms,\n  \
             substring(e.properties, 2, length(e.properties) - 2) as told\n  from {} as e\n  \
             left join enrolled as a on a.unit = e.anonymous_hash{link}\n  \
             where e.environment = {} and e.event = '{TRAITS_EVENT}' and length(e.properties) > 2 and {time} >= {} and {}",
            dialect.files(&self.location.root, "events"), dialect.literal(&subject.environment), subject.period().0,
            self.counted_events(TRAITS_EVENT)
        ));

        let all = dialect.pick(
            "string_agg(told, ',' order by call_ms desc, told desc)",
            "arrayStringConcat(arrayMap(x -> x.2, arrayReverseSort(groupArray((call_ms, told)))), ',')",
        );

        self.add(
            "reported",
            format!(
                "select caller, {all} as all_told from calls join enrolled on unit = caller\n  \
             where call_ms < start_ms + {TRAITS_SLACK_MS} group by caller"
            ),
        );

        self.add(
            "completed",
            "select unit, arm, start_ms, known_ms, version, case when all_told is null then traits\n  \
             when traits = '{}' then concat('{', all_told, '}')\n  \
             else concat(substring(traits, 1, length(traits) - 1), ',', all_told, '}') end as merged\n  \
             from enrolled left join reported on caller = unit"
                .to_owned(),
        );

        self.add(
            "described",
            "select unit, arm, start_ms, known_ms, version, merged as traits from completed"
                .to_owned(),
        );

        "described"
    }

    fn value(&self, measure: &Measure) -> String {
        let metric = &measure.metric;
        let dialect = self.dialect;
        let value = match metric.value_property.as_str() {
            "" | VALUE => "e.value".to_owned(),
            name => Property {
                dialect,
                column: "e.properties",
                name,
            }
            .as_value(),
        };

        let value = match metric.kind() {
            Kind::Proportion if !metric.value_property.is_empty() => {
                format!("case when {value} <> 0 then 1 when {value} = 0 then 0 end")
            }
            Kind::Proportion if !measure.reader.counts_any_event() => {
                "case when e.value = 0 then 0 else 1 end".to_owned()
            }
            Kind::Proportion | Kind::Count => "1".to_owned(),
            _ => value,
        };

        format!("round({}, {})", dialect.double(&value), measure.scale)
    }

    /// `hitsN` holds the events that count, and those from before the exposure.
    fn events(&mut self, at: usize, measure: &Measure) {
        let dialect = self.dialect;
        let subject = &self.plan.subject;
        let property = |name| Property {
            dialect,
            column: "e.properties",
            name,
        };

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

        let mut user = "e.user_hash";
        if self.has_identities() {
            joins.push_str("\n  left join identities as i on i.id = e.user_hash");
            user = "i.target, e.user_hash";
        }

        let filter = joined(
            measure
                .metric
                .filter
                .iter()
                .map(|condition| property(&condition.attribute).condition(condition)),
            "and",
            "true",
        );

        self.add(
            format!("events{at}"),
            format!(
                "select coalesce({named}, {user}) as owner, coalesce({named}, e.user_hash) as own_id,\n  \
             {} as amount, e.has_time as timed,\n  \
             {} as event_ms, {} as arrival_ms, e.log_position as arrived\n  from {} as e{joins}\n  \
             where e.environment = {} and e.event = {} and {} and {filter}",
                self.value(measure),
                dialect.milliseconds("e.event_time"),
                dialect.milliseconds("e.time"),
                dialect.files(&self.location.root, "events"),
                dialect.literal(&subject.environment),
                dialect.literal(&measure.event),
                self.counted_events(&measure.event)
            ),
        );

        let span = &subject.span;
        let minute = |number| dialect.divide(number, MINUTE_MS);
        let age = format!("{} - {}", minute("event_ms"), minute("start_ms"));
        let before_end = if subject.has_end() {
            let position = span.closed_position;
            let end_ms = span.closed_ms + TICK_MS;
            format!("\n  and (arrived < {position} or (timed = 1 and event_ms <= {end_ms}))")
        } else {
            String::new()
        };

        let before_end = before_end
            + &measure
                .until_ms
                .map(|ms| format!(" and event_ms <= {ms}"))
                .unwrap_or_default();

        self.add(format!("hits{at}"), format!(
            "select owner, amount, event_ms, label as own_label, arm as own_arm, {age} >= 0 as is_after\n  from events{at} join units on unit = owner\n  \
             where amount is not null and (({age} < 0 and event_ms >= start_ms - {PRE_PERIOD_MS} and own_id = unit)\n  \
             or ({age} between {} and {} and {} <= {} + {EARLY_MINUTES}\n  \
             and ((timed = 1 and {} >= {}) or (timed = 0 and arrived >= {})){before_end}))",
            measure.start_minutes, measure.window_minutes, minute("event_ms"), minute("arrival_ms"),
            dialect.divide("event_ms", 1_000), dialect.divide("start_ms", 1_000), span.opened_position
        ));
    }

    /// Adds `per_unit`. Returns the expression of the mean, and further columns.
    fn values(&mut self, metric: &MetricPlan) -> (&'static str, String) {
        const MEAN: (&str, &str) = ("sum(y) / count(*)", "");
        const RATIO: (&str, &str) = ("sum(y) / nullif(sum(x), 0)", "");
        let dialect = self.dialect;
        let uses_past = self.plan.uses_past(metric);
        let finished = |measure: &Measure, total: &str| match (measure.is_proportion(), measure.cap)
        {
            (true, _) => format!("least(coalesce({total}, 0), 1)"),
            (_, Some(cap)) => format!("greatest(least(coalesce({total}, 0), {cap:e}), -{cap:e})"),
            (_, None) => format!("coalesce({total}, 0)"),
        };

        let past = |value: String| if uses_past { value } else { "0".to_owned() };
        let totals = |at: usize| {
            format!(
                "\n  left join (select owner, sum(case when is_after then amount end) as total, count(case when is_after then 1 end) as hits,\n  \
                 sum(case when not is_after then amount end) as past, count(case when not is_after then 1 end) as past_hits\n  \
                 from hits{at} group by owner) as t{at} on t{at}.owner = u.unit"
            )
        };

        let mut more = "";
        let mut further = Vec::new();
        let (y, x, joins, (mean, last)) = match (metric.shape, metric.measures.as_slice()) {
            (Shape::Ratio, [above, below]) => {
                further.extend([finished(above, "t0.past"), finished(below, "t1.past")].map(past));
                (
                    finished(above, "t0.total"),
                    finished(below, "t1.total"),
                    totals(0) + &totals(1),
                    RATIO,
                )
            }
            (Shape::EventMean, [measure]) => {
                further.extend(
                    [
                        finished(measure, "t0.past"),
                        "coalesce(t0.past_hits, 0)".to_owned(),
                    ]
                    .map(past),
                );

                (
                    finished(measure, "t0.total"),
                    "coalesce(t0.hits, 0)".to_owned(),
                    totals(0),
                    RATIO,
                )
            }
            (Shape::Total, [measure]) => (
                finished(measure, "t0.total"),
                past(finished(measure, "t0.past")),
                totals(0),
                MEAN,
            ),
            (Shape::Quantile(level), _) => {
                self.add_cuts(level);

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
                (0..steps.len()).for_each(|at| self.step(steps, at));
                let joins = format!(
                    "\n  left join step{} as s on s.who = u.unit",
                    steps.len().saturating_sub(1)
                );

                (
                    "case when s.who is null then 0 else 1 end".to_owned(),
                    "0".to_owned(),
                    joins,
                    MEAN,
                )
            }
        };

        let declared = self.plan.covariates(metric).iter().map(|name| Property {
            dialect,
            column: "u.traits",
            name,
        });

        further.extend(declared.map(|covariate| format!("coalesce({}, 0)", covariate.as_value())));
        let mut names = vec!["y".to_owned(), "x".to_owned()];
        let mut columns = String::new();
        let mut sums = Vec::new();
        for (at, value) in further.iter().enumerate() {
            names.push(format!("z{at}"));
            columns += &format!(",\n  {} as z{at}", dialect.double(value));
            sums.push(format!("sum(z{at})"));
            sums.extend(names.iter().map(|other| format!("sum(z{at} * {other})")));
        }

        let y = dialect.double(&y);
        let x = dialect.double(&x);
        self.add("per_unit", format!("select u.label as segment, u.arm as variant, u.layer as stratum, {y} as y, {x} as x{columns}{more}\n  from units as u{joins}"));
        (
            mean,
            if sums.is_empty() {
                last.to_owned()
            } else {
                format!(",\n  [{}] as more_sums{last}", sums.join(", "))
            },
        )
    }

    /// Adds `cuts`: each variant's quantile at this level, and at the levels around it that its interval needs.
    fn add_cuts(&mut self, level: f64) {
        let dialect = self.dialect;
        let levels = ladder(level)
            .iter()
            .map(|ladder_level| format!("{ladder_level:.8}"))
            .collect::<Vec<_>>()
            .join(", ");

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
    }

    /// `stepN` holds who took a step, and when. A repeated step needs a later one of the user's numbered events.
    fn step(&mut self, steps: &[Measure], at: usize) {
        let (join, order) = match at.checked_sub(1) {
            None => (String::new(), ""),
            Some(before) => (
                format!(" join step{before} as s on s.who = h.owner"),
                if repeats(steps, at) {
                    " where h.nth > s.reached_nth"
                } else {
                    " where h.event_ms >= s.reached_ms"
                },
            ),
        };

        let is_numbered = repeats(steps, at) || repeats(steps, at + 1);
        let nth = if is_numbered {
            "row_number() over (partition by owner order by event_ms)"
        } else {
            "0"
        };

        self.add(format!("step{at}"), format!(
            "select h.owner as who, min(h.event_ms) as reached_ms, min(h.nth) as reached_nth\n  \
             from (select owner, event_ms, {nth} as nth from hits{at} where is_after and amount <> 0) as h{join}{order}\n  group by h.owner"
        ));
    }
}
