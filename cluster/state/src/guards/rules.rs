//! A guardrail's options: their limits, their text form, and the checks that prevent changing them
//! indirectly.

use featureops_proto::log::{FlagRecord, Refusal};
use featureops_proto::v1::guard_rule::{OnMissing, Source};
use featureops_proto::v1::token::Role;
use featureops_proto::v1::{Flag, Guard, GuardRule, Metric};

use super::EVIDENCE_LEVEL;
use super::readers::Reader;
use crate::State;
use crate::apply::{Context, not_permitted, wrong_state};
use crate::state::{Key, key};

const MAX_FILTERS: usize = 8;
/// Filters and statuses become part of a stored series' name.
const MAX_SELECTOR_BYTES: usize = 256;
const MAX_WARM_UP_SECONDS: u32 = 3_600;

/// A filter's attribute, whether it must be equal, and the value.
///
/// It may be written like a rule's condition, with spaces, `==` and quotes.
#[must_use]
pub fn parse_filter(filter: &str) -> Option<(&str, bool, &str)> {
    let (name, value) = filter.split_once('=')?;
    let (name, is_equal) = name
        .strip_suffix('!')
        .map_or((name, true), |name| (name, false));
    let bare = value.strip_prefix('=').unwrap_or(value).trim();
    let unquoted = ['"', '\'']
        .into_iter()
        .find_map(|quote| bare.strip_prefix(quote)?.strip_suffix(quote));

    // The state machine accepts a filter by this test, so it reads the parts as they were written.
    let is_complete = !name.is_empty() && !value.is_empty();
    is_complete.then(|| (name.trim(), is_equal, unquoted.unwrap_or(bare)))
}

/// Whether a value matches a pattern that ends in `*`, a class of statuses such as `4xx`, or a plain value.
#[must_use]
pub fn matches(pattern: &str, value: &str) -> bool {
    match (pattern.strip_suffix('*'), pattern.strip_suffix("xx")) {
        (Some(stem), _) => value.starts_with(stem),
        (_, Some(class)) if class.len() == 1 && value.len() == 3 => value.starts_with(class),
        _ => pattern == value,
    }
}

/// Whether an event passes all filters. `get` returns whether the named attribute matches a pattern.
pub fn passes(filters: &[String], get: impl Fn(&str, &str) -> bool) -> bool {
    filters
        .iter()
        .filter_map(|filter| parse_filter(filter))
        .all(|(name, is_equal, pattern)| get(name, pattern) == is_equal)
}

/// Whether a rule uses an option that needs [`EVIDENCE_LEVEL`].
#[must_use]
pub fn is_extended(rule: &GuardRule) -> bool {
    rule.bound.is_some()
        || rule.minimum_change != 0.0
        || rule.filters.len() + rule.error_statuses.len() > 0
        || rule.warm_up_seconds > 0
        || rule.on_missing != 0
        || rule.trust_browsers
}

/// The field, value and fix of the first invalid option.
pub(super) fn fault(rule: &GuardRule) -> Option<(&'static str, String, &'static str)> {
    let is_share = rule.metric.ends_with(".error") && rule.per.is_empty();
    let is_status = |status: &String| {
        matches!(
            status.as_bytes(),
            [b'1'..=b'5', b'x', b'x'] | [b'1'..=b'5', b'0'..=b'9', b'0'..=b'9']
        )
    };

    let bound = rule.bound.unwrap_or(0.5);
    let faults = [
        (
            !(bound > 0.0 && bound < 1e18),
            "bound",
            bound.to_string(),
            "must be a number above 0",
        ),
        (
            is_share && bound >= 1.0,
            "bound",
            bound.to_string(),
            "an error rate is below 1; write max=1% or max=0.01",
        ),
        (
            rule.bound.is_some() && rule.metric.ends_with('*'),
            "bound",
            rule.metric.clone(),
            "needs one metric, not a pattern",
        ),
        (
            !(0.0..1e18).contains(&rule.minimum_change),
            "minimum_change",
            rule.minimum_change.to_string(),
            "must be 0 or more",
        ),
        (
            rule.filters.len() > MAX_FILTERS
                || rule
                    .filters
                    .iter()
                    .any(|filter| parse_filter(filter).is_none())
                || super::series::selector(rule).len() > MAX_SELECTOR_BYTES,
            "filters",
            rule.filters.join(","),
            "give at most 8 filters of the form NAME=VALUE or NAME!=VALUE, in 256 bytes",
        ),
        (
            !rule.error_statuses.is_empty()
                && (!is_share
                    || rule.source() != Source::Telemetry
                    || !rule.error_statuses.iter().all(is_status)),
            "error_statuses",
            rule.error_statuses.join(","),
            "give HTTP statuses such as 4xx or 429, for a telemetry rate whose name ends in .error",
        ),
        (
            rule.warm_up_seconds > MAX_WARM_UP_SECONDS,
            "warm_up_seconds",
            rule.warm_up_seconds.to_string(),
            "at most one hour",
        ),
        (
            OnMissing::try_from(rule.on_missing).is_err(),
            "on_missing",
            rule.on_missing.to_string(),
            "use IGNORE or ROLL_BACK, or leave it out",
        ),
    ];

    faults
        .into_iter()
        .find(|(is_fault, ..)| *is_fault)
        .map(|(_, field, value, fix)| (field, value, fix))
}

/// A rule as `guardrail set --metric` takes it.
#[must_use]
pub fn option_text(rule: &GuardRule) -> String {
    let given = |is_set: bool, text: String| is_set.then_some(text);
    let options = [
        given(!rule.statistic.is_empty(), rule.statistic.clone()),
        given(!rule.per.is_empty(), format!("per={}", rule.per)),
        given(
            rule.limit_basis_points != 0,
            format!("limit={}%", f64::from(rule.limit_basis_points) / 100.0),
        ),
        rule.bound.map(|bound| {
            format!(
                "{}={bound}",
                if rule.higher_is_better() {
                    "min"
                } else {
                    "max"
                }
            )
        }),
        given(
            rule.minimum_change != 0.0,
            format!("min-change={}", rule.minimum_change),
        ),
        given(
            rule.minimum_events != 0,
            format!("minimum={}", rule.minimum_events),
        ),
        given(
            !rule.error_statuses.is_empty(),
            format!("errors={}", rule.error_statuses.join("+")),
        ),
        given(
            rule.warm_up_seconds != 0,
            format!("warm-up={}s", rule.warm_up_seconds),
        ),
        given(
            rule.on_missing() == OnMissing::Ignore,
            "missing=ignore".to_owned(),
        ),
        given(
            rule.on_missing() == OnMissing::RollBack,
            "missing=roll-back".to_owned(),
        ),
        rule.higher_is_better
            .map(|higher| if higher { "higher" } else { "lower" }.to_owned()),
        given(
            rule.source() != Source::Unspecified,
            rule.source().as_str_name().to_ascii_lowercase(),
        ),
        given(rule.by_route, "by-route".to_owned()),
        given(rule.hold_only, "hold-only".to_owned()),
        given(rule.trust_browsers, "trust-browsers".to_owned()),
    ];

    // A query takes the rest of the text, because it may hold commas.
    let query = given(!rule.query.is_empty(), format!("query={}", rule.query));
    let filters = rule
        .filters
        .iter()
        .map(|filter| format!("where={filter}"))
        .chain(query);

    match options
        .into_iter()
        .flatten()
        .chain(filters)
        .collect::<Vec<_>>()
        .join(",")
    {
        options if options.is_empty() => rule.metric.clone(),
        options => format!("{}:{options}", rule.metric),
    }
}

/// What a guardrail on a metric depends on.
fn meaning(metric: &Metric) -> impl PartialEq {
    (
        metric.kind,
        metric.direction,
        metric.decimal_scale,
        metric.cap,
        &metric.numerator,
        &metric.denominator,
        metric.event_definition(),
    )
}

impl State {
    /// Stores the source and direction that each new rule has now, so that a later metric cannot change them.
    /// A new rule does not get a direction that nobody has chosen.
    #[must_use]
    pub fn pinned_guard(&self, environment: &str, flag: &str, mut guard: Guard) -> Guard {
        let stored = self
            .stored::<Guard>(environment, flag)
            .map(|stored| stored.value.rules)
            .unwrap_or_default();
        for rule in guard.rules.iter_mut().filter(|rule| !stored.contains(rule)) {
            let resolved = self.resolve_rule(environment, rule);
            rule.source = resolved.source;

            let pinned = GuardRule {
                higher_is_better: resolved.higher_is_better,
                ..rule.clone()
            };
            let metric = self.metric(environment, &rule.metric);
            if stored.contains(&pinned) || metric.is_none_or(|metric| !metric.direction_assumed) {
                *rule = pinned;
            }
        }
        guard
    }

    fn require_operator(
        &self,
        ctx: &Context,
        flag: &Key,
        owner: &str,
        field: &str,
        what: &str,
    ) -> Result<(), Refusal> {
        if ctx.is_human() && self.may(&ctx.principal, Role::Operate, flag) {
            return Ok(());
        }
        let message = format!(
            "the guardrails of {owner} depend on {what}; changing it takes a person with the role operate"
        );
        not_permitted(field, ctx.caller(), message)
    }

    /// A caller who may not remove a guardrail may not change its metric either.
    pub(crate) fn check_guarded_metric(
        &self,
        ctx: &Context,
        id: &Key,
        new: &Metric,
    ) -> Result<(), Refusal> {
        let (environment, name) = id;
        let old = self.metric(environment, name);
        if self.feature_level() < EVIDENCE_LEVEL
            || old.as_ref().is_some_and(|old| meaning(old) == meaning(new))
        {
            return Ok(());
        }

        let reads = |rule: &GuardRule| {
            let resolved = self.resolve_rule(environment, rule);
            rule.source() != Source::Telemetry
                && [&rule.metric, &resolved.metric, &resolved.per].contains(&name)
        };

        let readers = self.metric_readers(environment, name).into_iter();
        for Reader { flag, owner, rules } in readers.filter(|reader| reader.rules.iter().any(reads))
        {
            if old.is_none()
                && rules
                    .iter()
                    .any(|rule| rule.metric == *name && rule.source() == Source::Unspecified)
            {
                let message = format!(
                    "flag {0} guards telemetry of this name, and would read outcomes instead; choose another name, or first run \
                     'featureops guardrail set {0} --metric {name}:telemetry'",
                    flag
                );

                return wrong_state("metric", &new.name, message);
            }

            self.require_operator(
                ctx,
                &key(environment, &flag),
                &owner,
                "metric",
                "this metric's kind and direction",
            )?;
        }

        Ok(())
    }

    /// Nor may they change what the guardrail compares with and rolls back to.
    pub(crate) fn check_guarded_control(
        &self,
        ctx: &Context,
        id: &Key,
        record: &FlagRecord,
        new: &Flag,
    ) -> Result<(), Refusal> {
        let guard = if self.feature_level() >= EVIDENCE_LEVEL {
            self.stored::<Guard>(&id.0, &id.1)
        } else {
            None
        };
        let of_rollout = crate::guards::rollouts::active(record)
            .filter(|rollout| !rollout.guardrails.is_empty());
        let control = guard
            .map(|guard| guard.value.control)
            .or(of_rollout.map(|rollout| rollout.control.clone()));
        let (Some(named), Some(old)) = (control, &record.definition) else {
            return Ok(());
        };
        if self.is_below_current_level() {
            self.check_widens_no_guarded(ctx, id, old, new, &named)?;
        }

        let control = |flag: &Flag| {
            let name = flag.safe_variant.as_ref().unwrap_or(&named);
            (name.clone(), flag.variants.get(name).cloned())
        };

        if control(old) == control(new) {
            Ok(())
        } else {
            self.require_operator(
                ctx,
                id,
                &format!("flag {}", id.1),
                "flag.safe_variant",
                "its safe variant",
            )
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filter_may_be_written_like_a_condition() {
        for filter in [
            "shelf=old books",
            r#"shelf = "old books""#,
            "shelf == 'old books'",
        ] {
            assert_eq!(parse_filter(filter), Some(("shelf", true, "old books")));
        }
        assert_eq!(
            parse_filter("url != /a?b=c"),
            Some(("url", false, "/a?b=c"))
        );
        assert_eq!(parse_filter("shelf="), None);
    }
}
