//! Which of the shop's older flags are stale, and whom a change would affect.

use std::ops::Range;

use featureops_core::store::AggregateWriter;
use featureops_proto::internal::names;
use featureops_proto::internal::units::DAY_MS;
use featureops_proto::v1;
use featureops_proto::v1::stale_assessment::Category;
use featureops_state::learning::USAGE;
use featureops_terminal::failure::Failure;
use featureops_text::format::{Decimals::Fixed, count_text, percent};

use super::tally::is_near;
use super::{ENVIRONMENT, PARENT, Tour, learners, slowdown};

pub const HISTORY_DAYS: i64 = 180;

struct OlderFlag {
    key: &'static str,
    owner: &'static str,
    description: &'static str,
    purpose: &'static str,
    /// The options of `flag on`, unless it stays off.
    turned_on: Option<&'static str>,
    /// Days ago: from its last evaluation back to its creation.
    used: Range<i64>,
    /// The share of evaluations that returned `on`.
    on: f64,
    references: &'static [&'static str],
}

/// Oldest first.
static FLAGS: [OlderFlag; 6] = [
    OlderFlag {
        key: "maintenance-mode",
        owner: "platform",
        description: "Show the maintenance page",
        purpose: "permanent",
        turned_on: None,
        used: 0..HISTORY_DAYS,
        on: 0.0,
        references: &["api/middleware.py:31"],
    },
    OlderFlag {
        key: "legacy-search",
        owner: "search",
        description: "Fall back to the old search index",
        purpose: "release",
        turned_on: None,
        used: 110..HISTORY_DAYS,
        on: 0.0,
        references: &[],
    },
    OlderFlag {
        key: "new-cart",
        owner: "web",
        description: "Cart in a side panel",
        purpose: "release",
        turned_on: Some(""),
        used: 0..150,
        on: 1.0,
        references: &["web/cart.tsx:18", "web/header.tsx:64"],
    },
    OlderFlag {
        key: "sale-banner",
        owner: "growth",
        description: "Banner for the anniversary sale",
        purpose: "release",
        turned_on: Some(""),
        used: 60..90,
        on: 1.0,
        references: &["web/home.tsx:42"],
    },
    OlderFlag {
        key: "search-ranking",
        owner: "search",
        description: "Rank results with the new model",
        purpose: "release",
        turned_on: Some("--share 50%"),
        used: 0..30,
        on: 0.5,
        references: &["api/search.py:87"],
    },
    OlderFlag {
        key: "new-checkout",
        owner: "payments",
        description: "One-page checkout",
        purpose: "release",
        turned_on: Some(r#"--for 'country = "DE"'"#),
        used: 0..20,
        on: 0.3,
        references: &["web/checkout.tsx:25"],
    },
];

/// Creates each flag on its day, with its usage up to `until` days ago.
pub async fn create_history(tour: &mut Tour, until: i64) -> Result<(), Failure> {
    let created_on = |days_ago: i64| FLAGS.iter().filter(move |older| older.used.end == days_ago);
    let is_busy =
        |days_ago: &i64| created_on(*days_ago).next().is_some() || learners::is_busy_on(*days_ago);
    let mut counted = HISTORY_DAYS;
    for days_ago in (until + 1..=HISTORY_DAYS)
        .rev()
        .filter(is_busy)
        .chain([until])
    {
        tour.skip_to(days_ago * DAY_MS).await?;
        add_usage(tour, days_ago..counted).await?;
        counted = days_ago;
        for OlderFlag {
            key,
            owner,
            description,
            purpose,
            turned_on,
            ..
        } in created_on(days_ago)
        {
            tour.run(&format!(
                "flag create {key} --owner {owner} --description '{description}'"
            ))
            .await?;

            tour.run(&format!("flag set {key} --update --purpose {purpose}"))
                .await?;
            if let Some(options) = turned_on {
                tour.run(&format!("flag on {key} {options}")).await?;
            }
        }

        learners::play_day(tour, days_ago).await?;
    }

    Ok(())
}

/// Writes daily counts as a node does. Evaluating them one by one would take minutes.
async fn add_usage(tour: &Tour, days_ago: Range<i64>) -> Result<(), Failure> {
    let mut writer = AggregateWriter::new(
        &USAGE,
        tour.host.replica.health().node,
        tour.host.entropy.next_u64(),
    );

    for ago in days_ago {
        let time_ms = tour.clock.present_ms() - ago * DAY_MS;
        let visits = 3_000.0 + 400.0 * (ago as f64 * std::f64::consts::TAU / 7.0).sin();
        let older = FLAGS
            .iter()
            .filter(|older| older.used.contains(&ago))
            .map(|older| (older.key.to_owned(), older.on));

        let released = learners::releases().filter(|release| release.used().contains(&ago));
        for (key, on) in older.chain(released.map(|release| (release.key.clone(), release.share())))
        {
            for (variant, share) in [("on", on), ("off", 1.0 - on)] {
                if share > 0.0 {
                    let labels = [ENVIRONMENT, &key, variant].map(str::to_owned).to_vec();
                    writer.add(labels, time_ms, &[(visits * share).round(), time_ms as f64]);
                }
            }
        }
    }

    Box::pin(writer.flush(&tour.host.replica))
        .await
        .map_err(|status| Failure::from_status(&status))
}

/// Adds the usage of the last `days` days and a code scan.
pub async fn add_recent_use(tour: &Tour, days: i64) -> Result<(), Failure> {
    add_usage(tour, 0..days).await?;
    let mut scan = v1::CodeScan::default();
    let older = FLAGS.iter().flat_map(|older| {
        older
            .references
            .iter()
            .map(move |location| (older.key, *location))
    });

    let kept = Vec::from_iter(learners::releases().filter(|release| release.is_kept));
    let caches = kept
        .iter()
        .map(|release| (release.key.as_str(), "api/cache.py:14"));
    for (key, location) in older.chain(caches).chain([
        ("checkout-button", "web/checkout.tsx:90"),
        ("buy-button", "web/product.tsx:53"),
        ("wallet-pay", "api/payments.py:112"),
        ("free-shipping", "web/cart.tsx:71"),
        ("quick-reorder", "web/orders.tsx:20"),
        (slowdown::FLAG, "web/search.tsx:34"),
    ]) {
        let references = scan.references.entry(key.to_owned()).or_default();
        references.count += 1;
        references.locations.push(location.to_owned());
    }

    let request = v1::UploadCodeScanRequest {
        name: format!("{PARENT}/scans/shop"),
        scan: Some(scan),
        ..Default::default()
    };

    tour.call(request).await.map(drop)
}

/// `review_orders` says how well the model would have ordered the flags that the team has already decided about.
pub async fn find_stale(
    tour: &mut Tour,
    review_orders: Option<v1::ReviewOrders>,
) -> Result<(), Failure> {
    tour.screen.scene(
        "Flags that have done their job are found",
        "After six months, the shop wants to know which flags it can remove from its code.",
    );

    tour.announce("stale report").await?;
    let request = v1::GetStaleReportRequest {
        parent: PARENT.to_owned(),
        ..Default::default()
    };

    let report = tour.call(request).await?;
    let is = |key: &str, category: Category| {
        report
            .flags
            .iter()
            .any(|flag| flag.flag == key && flag.category() == category)
    };

    tour.check(
        is("legacy-search", Category::SafeToRemove),
        "the unused flag is safe to remove",
    );

    let listed = report
        .flags
        .iter()
        .filter(|flag| flag.category() <= Category::Review);

    let line = |flag: &v1::StaleAssessment| {
        let advice = if flag.category() == Category::SafeToRemove {
            "safe to remove"
        } else {
            "review it"
        };
        let reason = flag.reasons.first().map_or("", String::as_str);
        format!("{:<16}{advice:<17}{reason}", flag.flag)
    };

    tour.screen
        .tell("featureops combines each flag's usage with a scan of the code:");
    tour.screen.list(listed.clone().map(line));
    if let Some(orders) = review_orders {
        tour.screen.tell(&format!(
            "It has learned from {} earlier decisions of the team. Of the {} flags that it would have listed first, the team wanted to keep {}. Listing the oldest first would have made that {}.",
            orders.decisions, orders.first, orders.kept_by_model, orders.kept_by_plain_rule
        ));
    }

    tour.screen.result(&format!(
        "{} of the shop's {} flags are worth a look. For each, 'featureops stale remove' writes the patch.",
        listed.clone().count(),
        report.flags.len()
    ));

    let stale =
        listed
            .map(|flag| flag.flag.as_str())
            .eq(["legacy-search", "new-cart", "sale-banner"]);

    tour.check(
        stale,
        "the report lists the shop's three stale flags and no other",
    );

    tour.check(
        is("new-checkout", Category::Healthy),
        "the flag in use is healthy",
    );

    Ok(())
}

pub async fn assess_impact(tour: &mut Tour, daily_revenue: f64) -> Result<(), Failure> {
    tour.screen.scene(
        "The next release is assessed before it starts",
        "The new checkout is on in Germany. Before everyone gets it, the shop wants to know what is at stake.",
    );

    tour.announce("impact assess new-checkout").await?;
    let request = v1::AssessImpactRequest {
        name: names::child(PARENT, "flags", "new-checkout"),
        ..Default::default()
    };

    let impact = tour.call(request).await?;
    let share = impact
        .stages
        .last()
        .and_then(|stage| stage.affected_share.as_ref());

    let is_right = share.is_some_and(|share| (0.65..0.75).contains(&share.estimate));
    tour.check(
        is_right,
        "the change affects the 70% of users outside Germany",
    );

    // The estimate rests on the buyers in a sample of the users.
    let revenue = impact
        .stages
        .last()
        .and_then(|stage| stage.exposed_revenue.as_ref());

    if let Some((share, revenue)) = share.zip(revenue) {
        let failed = learners::releases()
            .filter(|release| release.failed)
            .count();
        tour.screen.tell("featureops tries the change on a sample of recent users, and looks at how earlier releases went:");
        tour.screen.list([
            format!("Users who would see a change   {}", percent(share.estimate, Fixed(0))),
            format!("Their revenue                  about {} a day", count_text((revenue.estimate / 100.0).round() as u64 * 100)),
            format!("Chance of a rollback           {}; {failed} of the shop's {} earlier releases failed", percent(impact.risk, Fixed(0)), learners::releases().count()),
        ]);

        let stages = impact
            .recommended_stages
            .iter()
            .map(|stage| percent(stage.share, Fixed(0)));
        tour.screen.result(&format!(
            "Nothing has changed yet. featureops recommends these stages: {}.",
            Vec::from_iter(stages).join(", ")
        ));
    }

    let is_counted =
        revenue.is_some_and(|revenue| is_near(revenue.estimate, 0.7 * daily_revenue, 0.2));
    tour.check(is_counted, "those users bring 70% of the shop's revenue");
    Ok(())
}
