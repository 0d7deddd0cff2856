//! Parts 5 and 6 of the tour: which of the shop's older flags are stale, and whom a change would affect.

use std::ops::Range;

use featureops_proto::v1::stale_assessment::Category;
use featureops_proto::v1::{self, Purpose};
use featureops_server::store::AggregateWriter;
use featureops_state::learning::{DAY_MS, USAGE};

use super::{ENVIRONMENT, PARENT, Tour, shop};
use crate::failure::Failure;

pub const HISTORY_DAYS: i64 = 180;

struct OlderFlag {
    key: &'static str,
    owner: &'static str,
    description: &'static str,
    purpose: Purpose,
    rules: &'static [&'static str],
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
        purpose: Purpose::Permanent,
        rules: &[],
        used: 0..HISTORY_DAYS,
        on: 0.0,
        references: &["api/middleware.py:31"],
    },
    OlderFlag {
        key: "legacy-search",
        owner: "search",
        description: "Fall back to the old search index",
        purpose: Purpose::Release,
        rules: &[],
        used: 110..HISTORY_DAYS,
        on: 0.0,
        references: &[],
    },
    OlderFlag {
        key: "new-cart",
        owner: "web",
        description: "Cart in a side panel",
        purpose: Purpose::Release,
        rules: &["always -> on"],
        used: 0..150,
        on: 1.0,
        references: &["web/cart.tsx:18", "web/header.tsx:64"],
    },
    OlderFlag {
        key: "sale-banner",
        owner: "growth",
        description: "Banner for the anniversary sale",
        purpose: Purpose::Release,
        rules: &["always -> on"],
        used: 60..90,
        on: 1.0,
        references: &["web/home.tsx:42"],
    },
    OlderFlag {
        key: "search-ranking",
        owner: "search",
        description: "Rank results with the new model",
        purpose: Purpose::Release,
        rules: &["always -> split on=50%,off=50%"],
        used: 0..30,
        on: 0.5,
        references: &["api/search.py:87"],
    },
    OlderFlag {
        key: "new-checkout",
        owner: "payments",
        description: "One-page checkout",
        purpose: Purpose::Release,
        rules: &[r#"country = "DE" -> on"#],
        used: 0..20,
        on: 0.3,
        references: &["web/checkout.tsx:25"],
    },
];

/// Creates each flag on its day, with its usage up to `until` days ago.
pub async fn create_history(tour: &Tour, until: i64) -> Result<(), Failure> {
    for older in &FLAGS {
        tour.skip_to(older.used.end * DAY_MS).await?;
        let flag = shop::flag(older.key, older.owner, older.description, older.rules)?;
        let flag = v1::Flag { purpose: older.purpose as i32, ..flag };
        // A release starts switched off and is then rolled out.
        if !flag.rules.is_empty() {
            shop::set_flag(tour, v1::Flag { rules: Vec::new(), ..flag.clone() }).await?;
        }
        shop::set_flag(tour, flag).await?;
    }
    tour.skip_to(until * DAY_MS).await?;
    add_usage(tour, until..HISTORY_DAYS).await
}

/// Writes daily counts as a node does. Evaluating them one by one would take minutes.
async fn add_usage(tour: &Tour, days_ago: Range<i64>) -> Result<(), Failure> {
    let mut writer =
        AggregateWriter::new(&USAGE, tour.host.replica.health().node, tour.host.entropy.next_u64());
    for ago in days_ago {
        let time_ms = tour.clock.present_ms() - ago * DAY_MS;
        let visits = 3_000.0 + 400.0 * (ago as f64 * std::f64::consts::TAU / 7.0).sin();
        for older in FLAGS.iter().filter(|older| older.used.contains(&ago)) {
            for (variant, share) in [("on", older.on), ("off", 1.0 - older.on)] {
                if share > 0.0 {
                    let labels = [ENVIRONMENT, older.key, variant].map(str::to_owned).to_vec();
                    writer.add(labels, time_ms, &[(visits * share).round(), time_ms as f64]);
                }
            }
        }
    }
    Box::pin(writer.flush(&tour.host.replica)).await.map_err(|status| Failure::from_status(&status))
}

/// Adds the usage of the last `days` days and a code scan, and shows the report.
pub async fn find_stale(tour: &mut Tour, days: i64) -> Result<(), Failure> {
    add_usage(tour, 0..days).await?;
    let mut scan = v1::CodeScan::default();
    let older =
        FLAGS.iter().flat_map(|older| older.references.iter().map(move |location| (older.key, *location)));
    for (key, location) in older.chain([
        ("buy-button", "web/product.tsx:53"),
        ("wallet-pay", "api/payments.py:112"),
        ("free-shipping", "web/cart.tsx:71"),
        ("quick-reorder", "web/orders.tsx:20"),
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
    tour.call(request).await?;

    tour.screen.heading("5. Six months of usage reveal stale flags");
    tour.show(&["stale", "report"]).await?;
    let request = v1::GetStaleReportRequest { parent: PARENT.to_owned(), ..Default::default() };
    let report = tour.call(request).await?;
    let is = |key: &str, category: Category| {
        report.flags.iter().any(|flag| flag.flag == key && flag.category() == category)
    };
    tour.check(is("legacy-search", Category::SafeToRemove), "the unused flag is safe to remove");
    tour.check(is("new-checkout", Category::Healthy), "the flag in use is healthy");
    Ok(())
}

pub async fn assess_impact(tour: &mut Tour) -> Result<(), Failure> {
    tour.screen.heading("6. The impact of the next rollout is estimated first");
    tour.screen.say("new-checkout is on in Germany. What if everyone got it?");
    tour.show(&["impact", "assess", "new-checkout", "--stages", "5,25,100"]).await?;
    let request =
        v1::AssessImpactRequest { name: format!("{PARENT}/flags/new-checkout"), ..Default::default() };
    let impact = tour.call(request).await?;
    let share = impact.stages.last().and_then(|stage| stage.affected_share.as_ref());
    let is_right = share.is_some_and(|share| (0.65..0.75).contains(&share.estimate));
    tour.check(is_right, "the change affects the 70% of users outside Germany");
    Ok(())
}
