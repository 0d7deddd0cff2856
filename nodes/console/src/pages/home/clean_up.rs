//! The flags that are safe to remove, or that someone should review.

use v1::stale_assessment::Category;

use super::{ITEMS_MAX, feed, item};
use crate::pages::prelude::*;

/// Assessing more flags would slow the page down, so a larger environment starts from the weekly report.
const ASSESSED_MAX: i32 = 100;
/// Some of the report's flags have been archived or kept since.
const REASSESSED_MAX: usize = 2 * ITEMS_MAX;
/// The tab of the page of stale flags that has the weekly report.
const WEEKLY_FILTER: &str = "1";

fn is_stale(flag: &v1::StaleAssessment) -> bool {
    matches!(flag.category(), Category::SafeToRemove | Category::Review)
}

pub async fn show(cx: &Context, flags: u64) -> Result<Option<Html>> {
    if flags > u64::from(ASSESSED_MAX.unsigned_abs()) {
        let request = v1::GetWeeklyStaleReportRequest {
            parent: cx.parent(),
        };
        if let Some(report) = cx.optional(request).await? {
            return of_weekly_report(cx, &report).await;
        }
    }

    let request = cx.first_page::<v1::GetStaleReportRequest>(ASSESSED_MAX);
    let report = cx.read_or_empty(request).await?;
    let mut stale = report.flags;
    stale.retain(is_stale);
    stale.sort_by(|a, b| {
        a.category
            .cmp(&b.category)
            .then(b.probability.total_cmp(&a.probability))
    });

    let more = html! {
        @if !report.next_page_token.is_empty() {
            small {
                "Only the first " (ASSESSED_MAX) " flags were assessed. "
                a href=(cx.url("stale")) { "See the others" } "."
            }
        } @else if stale.len() > ITEMS_MAX {
            small { a href=(cx.url("stale")) { "See all " (stale.len()) } "." }
        }
    };
    Ok(feed(&entries(cx, &stale).await?, more))
}

/// The report's first flags, as they stand now.
async fn of_weekly_report(cx: &Context, report: &v1::StaleReport) -> Result<Option<Html>> {
    let mut stale = Vec::new();
    let mut reassessed = 0;
    for reported in report.flags.iter().take(REASSESSED_MAX) {
        if stale.len() == ITEMS_MAX {
            break;
        }
        let name = cx.name("flags", &reported.flag);
        let assessed = cx.optional(v1::ExplainStaleFlagRequest { name }).await?;
        stale.extend(assessed.filter(is_stale));
        reassessed += 1;
    }

    let total: u32 = [Category::SafeToRemove, Category::Review]
        .iter()
        .filter_map(|category| report.totals.get(category.as_str_name()))
        .sum();
    let more = html! {
        small {
            a href=(cx.url_with("stale", &[("filter", WEEKLY_FILTER)])) { "The weekly report" }
            " found " (text::plural(total.into(), "flag")) " to clean up, " (cx.time(report.create_time)) "."
        }
    };

    let has_unread = report.flags.len() > reassessed;
    let content = feed(&entries(cx, &stale).await?, more.clone());
    Ok(content.or(has_unread.then_some(more)))
}

async fn entries(cx: &Context, stale: &[v1::StaleAssessment]) -> Result<Vec<Html>> {
    let shown = || stale.iter().take(ITEMS_MAX);
    let keys: Vec<&str> = shown().map(|flag| flag.flag.as_str()).collect();
    cx.read_flag_names(keys).await?;

    let entry = |flag: &v1::StaleAssessment| {
        let reason = flag.reasons.first().map_or("", String::as_str);
        item(
            &cx.url_of("stale", &flag.flag),
            &cx.flag_name(&flag.flag),
            ui::prose(reason),
            crate::pages::stale::category(flag),
        )
    };
    Ok(shown().map(entry).collect())
}
