//! `flag usage`, and the usage that `flag get` and `flag list` show.

use std::collections::BTreeMap;

use clap::Args;
use featureops_proto::Collection::Flags;
use featureops_proto::v1;
use featureops_terminal::failure::Failure;
use featureops_terminal::page::{Cell, Page, Tone};
use featureops_terminal::session::Session;
use featureops_terminal::settings::Output;
use featureops_text::format::count_text;
use featureops_text::internal::pages::unknown_keys_note;
use featureops_text::span::moment_text;
use prost_types::Timestamp;

const DEFAULT_DAYS: u32 = 30;

#[derive(Debug, Args)]
pub struct UsageArgs {
    /// Show this flag by day [default: all flags, and unknown keys].
    key: Option<String>,
    /// Days to include, counting today.
    #[arg(long, default_value_t = DEFAULT_DAYS, value_parser = clap::value_parser!(u32).range(1..=400))]
    days: u32,
}

pub async fn run(session: &Session, UsageArgs { key, days }: UsageArgs) -> Result<(), Failure> {
    if let Some(key) = key {
        let usage = fetch(session, &key, days).await?;
        return session.show(&usage, |page| {
            let rows = usage.days.iter().map(|day| {
                let total = Cell::number(count_text(day.variants.values().sum()));
                vec![
                    date_text(day.start_time).into(),
                    total,
                    variants_text(&day.variants).into(),
                ]
            });

            page.table(
                &["DAY", "EVALUATIONS", "VARIANTS"],
                rows.collect(),
                "no evaluations in this period",
            );

            warn_if_incomplete(page, Some(&usage));
        });
    }

    let all = fetch_all(session, days).await?;
    session.show(&all, |page| {
        page.list(&all.flags, "no flags in this environment", |usage| {
            let [evaluations, last_use] = cells(Some(usage));
            let flag = Cell::new(&usage.flag);
            let variants = variants_text(&usage.variants).into();
            [
                ("FLAG", flag),
                ("EVALUATIONS", evaluations),
                ("LAST USED", last_use),
                ("VARIANTS", variants),
            ]
        });

        warn_if_incomplete(page, all.flags.first());
        unknown_keys(page, &all.unknown_keys);
    })
}

async fn fetch(session: &Session, key: &str, days: u32) -> Result<v1::FlagUsage, Failure> {
    let request = v1::GetFlagUsageRequest {
        name: session.name(Flags, key)?,
        days,
    };
    session.read(request).await
}

async fn fetch_all(session: &Session, days: u32) -> Result<v1::ListFlagUsageResponse, Failure> {
    let mut all = v1::ListFlagUsageResponse::default();
    let mut page_token = String::new();
    loop {
        let request = v1::ListFlagUsageRequest {
            parent: session.parent(),
            page_size: 1_000,
            page_token,
            days,
        };
        let page = session.read(request).await?;
        all.flags.extend(page.flags);
        all.unknown_keys.extend(page.unknown_keys);
        page_token = page.next_page_token;
        if page_token.is_empty() {
            return Ok(all);
        }
    }
}

/// Prints a flag's usage below its table, if it is available.
pub async fn append(session: &Session, key: &str) -> Result<(), Failure> {
    if session.settings.output == Output::Table
        && let Ok(usage) = fetch(session, key, DEFAULT_DAYS).await
    {
        session.say(|page| {
            page.blank();
            describe(page, &usage);
            warn_if_incomplete(page, Some(&usage));
        })?;
    }
    Ok(())
}

/// Usage by key for the table of `flag list`. Empty if it is unavailable.
pub async fn by_key(session: &Session) -> BTreeMap<String, v1::FlagUsage> {
    if session.settings.output != Output::Table {
        return BTreeMap::new();
    }
    let all = fetch_all(session, DEFAULT_DAYS).await.unwrap_or_default();
    all.flags
        .into_iter()
        .map(|usage| (usage.flag.clone(), usage))
        .collect()
}

/// The number of evaluations and the day of the last one.
pub fn cells(usage: Option<&v1::FlagUsage>) -> [Cell; 2] {
    let count = usage.map_or_else(|| "-".to_owned(), |usage| count_text(usage.evaluations));
    [
        Cell::number(count),
        date_text(usage.and_then(|usage| usage.last_use_time)).into(),
    ]
}

pub fn describe(page: &mut Page, usage: &v1::FlagUsage) {
    page.heading("Usage in the last 30 days");
    page.facts([
        ("evaluations", count_text(usage.evaluations)),
        ("variants", variants_text(&usage.variants)),
        ("last used", moment_text(usage.last_use_time.as_ref())),
    ]);
    if usage.keyless_evaluations > 0 {
        let count = count_text(usage.keyless_evaluations);
        page.line(Tone::Warn, format!("Since yesterday, {count} evaluations had no usable targeting key and got the default. Send targetingKey as text."));
    }
}

pub fn warn_if_incomplete(page: &mut Page, usage: Option<&v1::FlagUsage>) {
    if usage.is_some_and(|usage| usage.hidden_clients) {
        page.line(
            Tone::Warn,
            "featureops providers are counted. Other clients that read flags in bulk or in process are not, so zero may not mean unused.",
        );
    }
}

pub fn unknown_keys(page: &mut Page, keys: &[v1::UnknownKey]) {
    page.list_under(
        "Unknown keys requested in the last 30 days",
        keys.iter(),
        |key| {
            [
                ("KEY", Cell::new(&key.key)),
                (
                    "STATE",
                    Cell::new(if key.archived {
                        "archived"
                    } else {
                        "undefined"
                    }),
                ),
                ("REQUESTS", Cell::number(count_text(key.requests))),
                ("LAST REQUEST", date_text(key.last_request_time).into()),
            ]
        },
    );

    if let Some(note) = unknown_keys_note(keys) {
        page.line(Tone::Plain, note);
    }
}

pub fn date_text(time: Option<Timestamp>) -> String {
    time.map_or_else(
        || "-".to_owned(),
        |time| {
            time.to_string()
                .chars()
                .take_while(|character| *character != 'T')
                .collect()
        },
    )
}

fn variants_text(variants: &BTreeMap<String, u64>) -> String {
    let parts = variants.iter().map(|(variant, count)| {
        format!(
            "{} {}",
            if variant.is_empty() {
                "(fallback value)"
            } else {
                variant
            },
            count_text(*count)
        )
    });
    parts.collect::<Vec<_>>().join(", ")
}
