//! How often a flag is evaluated.

use featureops_proto::internal::units::DAY_SECONDS;

use crate::pages::prelude::*;

const DAYS: u32 = 30;

pub async fn show(cx: &Context) -> Result<Html> {
    let usage = cx
        .read(v1::GetFlagUsageRequest {
            name: cx.resource(),
            days: DAYS,
        })
        .await?;

    let today = cx.now_ms / 1_000 / DAY_SECONDS;
    let mut daily = chart::Chart::default();
    let mut rows = Vec::new();
    for (index, (variant, count)) in usage.variants.iter().enumerate() {
        let label = if variant.is_empty() {
            "Fallback value"
        } else {
            &cx.variant_name(variant)
        };

        let zeros = (0..i64::from(DAYS)).map(|age| ((today - age) * DAY_SECONDS, 0.0));
        let days = usage
            .days
            .iter()
            .filter_map(|day| Some((day.start_time?.seconds, *day.variants.get(variant)? as f64)));

        daily.line(label, zeros.chain(days));
        let share = *count as f64 / usage.evaluations as f64;
        rows.push(row![
            chart::swatch(index, label),
            chart::meter(share, &text::measured_share(share)),
            text::count(*count)
        ]);
    }

    let empty = ui::empty(
        "No evaluations in 30 days",
        html! {
            a href=(cx.url_with("connect", &[("flag", cx.key())])) { "Connect an application" }
            " and evaluate the flag."
        },
    );

    Ok(html! {
        p.muted {
            "This page counts evaluations, not users. If an application reads the flag ten times for one user, that counts as ten."
        }
        @if usage.hidden_clients {
            p.banner.info {
                "Some clients evaluate in bulk or in process, so these counts are a lower bound."
            }
        }
        @if usage.keyless_evaluations > 0 {
            p.banner.warning {
                "Since yesterday, " (text::plural(usage.keyless_evaluations, "evaluation"))
                " had no usable targeting key and got the default variant."
            }
        }
        @if usage.evaluations > 0 {
            (daily.card("Evaluations per day", ""))
        }
        (card("Last 30 days", table(&["Variant", "Share", "#Evaluations"], rows, empty)))
        @if usage.last_use_time.is_some() {
            p.muted { "Last evaluated " (cx.time(usage.last_use_time)) "." }
        }
    })
}
