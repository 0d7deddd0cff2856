//! Parses `METRIC:OPTIONS`.

use featureops_proto::v1;
use featureops_proto::v1::guard_rule::{OnMissing, Source};
use featureops_text::format::check_plain_share;

/// A guardrail whose absolute limits may still be in seconds.
#[derive(Debug, Clone, Default)]
pub struct RuleArg {
    pub rule: v1::GuardRule,
    /// Whether it says `missing=hold`. The rule cannot tell, because that is the default.
    pub holds_if_missing: bool,
    bound_in_seconds: bool,
    change_in_seconds: bool,
}

impl RuleArg {
    pub const fn has_durations(&self) -> bool {
        self.bound_in_seconds || self.change_in_seconds
    }

    /// The rule for a metric whose unit is this many seconds.
    pub fn in_unit(self, seconds: f64) -> v1::GuardRule {
        let convert = |value: f64, is_duration: bool| {
            if is_duration {
                (1e9 * value / seconds).round() / 1e9
            } else {
                value
            }
        };
        let bound = self
            .rule
            .bound
            .map(|bound| convert(bound, self.bound_in_seconds));
        v1::GuardRule {
            bound,
            minimum_change: convert(self.rule.minimum_change, self.change_in_seconds),
            ..self.rule
        }
    }
}

pub fn is_statistic(text: &str) -> bool {
    matches!(text, "mean" | "rate")
        || text
            .strip_prefix('p')
            .is_some_and(|percent| percent.parse::<f64>().is_ok())
}

/// A percentage, or whole basis points that cannot be mistaken for one, as basis points.
pub fn parse_limit(text: &str) -> Option<u32> {
    let Some(percent) = text.strip_suffix('%') else {
        return check_plain_share(text.parse().ok()?).ok();
    };
    percent
        .parse::<f64>()
        .ok()
        .filter(|percent| (0.01..=1e4).contains(percent))
        .map(|percent| (percent * 100.0).round() as u32)
}

/// A plain number, a percentage as a share, or a duration in seconds. The second value is true for a duration.
fn parse_amount(option: &str, text: &str) -> Result<(f64, bool), String> {
    let units = [
        ("%", 100.0, false),
        ("ms", 1e3, true),
        ("us", 1e6, true),
        ("s", 1.0, true),
        ("", 1.0, false),
    ];
    let amount = units.into_iter().find_map(|(unit, per, is_duration)| {
        Some((
            text.strip_suffix(unit)?.parse::<f64>().ok()? / per,
            is_duration,
        ))
    });
    amount
        .filter(|(value, _)| *value > 0.0 && value.is_finite())
        .ok_or_else(|| format!("{option} needs a number above 0, as in 0.3, 1% or 20ms"))
}

pub fn parse_rule(text: &str) -> Result<RuleArg, String> {
    // A query may hold commas and colons, so it takes the rest.
    let query_at = [":query=", ",query="]
        .into_iter()
        .filter_map(|mark| text.find(mark))
        .min();

    let query = query_at
        .and_then(|at| text.get(at..)?.split_once('='))
        .map_or("", |(_, query)| query.trim());
    let text = query_at.and_then(|at| text.get(..=at)).unwrap_or(text);
    if query_at.is_some() && query.is_empty() {
        return Err("query= needs PromQL, as in errors:max=1%,query=job:errors:ratio5m".to_owned());
    }
    let before_values = text.split('=').next().unwrap_or(text);
    let (metric, options) = text.split_at(before_values.rfind(':').unwrap_or(text.len()));
    let mut arg = RuleArg::default();
    let rule = &mut arg.rule;
    rule.metric = metric.to_owned();
    rule.query = query.to_owned();
    let mut directions = Vec::new();
    for option in options
        .trim_start_matches(':')
        .split(',')
        .filter(|option| !option.is_empty())
    {
        match option.split_once('=').unwrap_or((option, "")) {
            ("limit", limit) => {
                let limit = parse_limit(limit).filter(|limit| *limit > 0);
                rule.limit_basis_points = limit.ok_or(
                    "write the limit as a percentage above 0, as in limit=5%; for an absolute one, use max=",
                )?;
            }
            (name @ ("max" | "min"), amount) => {
                let (bound, is_duration) = parse_amount(name, amount)?;
                rule.bound = Some(bound);
                arg.bound_in_seconds = is_duration;
                directions.push(name == "min");
            }
            (name @ "min-change", amount) => {
                (rule.minimum_change, arg.change_in_seconds) = parse_amount(name, amount)?
            }
            ("minimum", events) => {
                rule.minimum_events = events
                    .parse()
                    .map_err(|_| "minimum needs a whole number of events")?
            }
            ("per", metric) if !metric.is_empty() => metric.clone_into(&mut rule.per),
            ("where", filter) if filter.contains('=') => rule.filters.push(filter.to_owned()),
            ("where", _) => {
                return Err("write a filter as where=NAME=VALUE or where=NAME!=VALUE".to_owned());
            }
            ("errors", statuses) => rule
                .error_statuses
                .extend(statuses.split('+').map(str::to_ascii_lowercase)),
            ("warm-up", span) => rule.warm_up_seconds = crate::telemetry::parse_seconds(span)?,
            ("missing", "hold") => {
                rule.set_on_missing(OnMissing::Unspecified);
                arg.holds_if_missing = true;
            }
            ("missing", "ignore") => rule.set_on_missing(OnMissing::Ignore),
            ("missing", "roll-back" | "rollback") => rule.set_on_missing(OnMissing::RollBack),
            ("missing", _) => {
                return Err("write missing=hold, missing=ignore or missing=roll-back".to_owned());
            }
            ("higher" | "lower", "") => directions.push(option == "higher"),
            ("outcomes", "") => rule.set_source(Source::Outcomes),
            ("telemetry", "") => rule.set_source(Source::Telemetry),
            ("by-route", "") => rule.by_route = true,
            ("hold-only", "") => rule.hold_only = true,
            ("trust-browsers", "") => rule.trust_browsers = true,
            _ if is_statistic(option) => option.clone_into(&mut rule.statistic),
            _ => {
                return Err(format!(
                    "'{option}' is not an option of a guardrail; --help lists them"
                ));
            }
        }
    }

    if rule.bound.is_some() && directions.contains(&true) && directions.contains(&false) {
        return Err(
            "max= goes with lower and min= with higher; give one direction per guardrail"
                .to_owned(),
        );
    }

    rule.higher_is_better = directions.pop();
    Ok(arg)
}

#[cfg(test)]
mod tests {
    use featureops_guard::report::names;
    use featureops_state::guards::rules::option_text;

    use super::*;

    #[test]
    fn a_rule_has_options_and_its_names_may_contain_colons() {
        let rule = parse_rule("latency:p99.9,limit=12.5%,minimum=200")
            .unwrap()
            .rule;
        assert_eq!(
            (
                names::rule(&rule).as_str(),
                rule.limit_basis_points,
                rule.minimum_events
            ),
            ("p99.9 latency", 1_250, 200)
        );

        assert_eq!(
            names::rule(&parse_rule("job:errors:per=job:requests").unwrap().rule),
            "job:errors per job:requests"
        );

        for bad in [
            "a:limit=0.05",
            "a:limit=-1%",
            "a:limit=NaN%",
            "a:limit=0",
            "a:median",
            "a:per=",
            "a:max=0",
            "a:max=1,min=2",
            "a:where=b",
        ] {
            assert!(parse_rule(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn absolute_limits_take_the_unit_of_their_metric_and_options_survive_their_text_form() {
        let arg = parse_rule(
            "a:p95,max=300ms,min-change=20ms,where=http.route!=/a*,warm-up=2m,missing=ignore",
        )
        .unwrap();

        let [seconds, milliseconds] = [1.0, 0.001].map(|unit| arg.clone().in_unit(unit));
        assert_eq!(
            (seconds.bound, seconds.minimum_change, milliseconds.bound),
            (Some(0.3), 0.02, Some(300.0))
        );

        assert_eq!(parse_rule(&option_text(&seconds)).unwrap().rule, seconds);
        let query = parse_rule(r#"errors:max=1%,query=sum(job:x{a="b",c="{{flag}}"})"#)
            .unwrap()
            .rule;
        assert_eq!(
            (query.metric.as_str(), query.query.as_str()),
            ("errors", r#"sum(job:x{a="b",c="{{flag}}"})"#)
        );

        assert_eq!(parse_rule(&option_text(&query)).unwrap().rule, query);
        assert_eq!(
            parse_rule("a.error:max=1.5%,errors=4xx+503")
                .unwrap()
                .rule
                .bound,
            Some(0.015)
        );
    }
}
