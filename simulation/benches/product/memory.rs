//! Search over 10,000 imported experiments, through gRPC.

use featureops_memory::patterns::PATTERNS;
use featureops_proto::v1;
use featureops_terminal::failure::Failure;
use tokio::time::Instant;

use super::Plan;
use super::fixture::{ENVIRONMENT, Fixture, call, one_of};
use super::report::{Figure, Target, median};

const PAGES: [&str; 8] = [
    "checkout", "cart", "signup", "search", "product", "home", "account", "help",
];

/// Every description shares words with every other, so each search scores all of them.
fn descriptions() -> impl Iterator<Item = String> {
    let pairs = PATTERNS.iter().cycle().zip(PAGES.iter().cycle());
    pairs.map(|(pattern, page)| {
        format!(
            "{} on the {page} page raises conversion for new users",
            pattern.change
        )
    })
}

pub async fn measure(plan: &Plan) -> Result<Vec<Figure>, Failure> {
    let fixture = Fixture::start(&plan.data).await?;
    let channel = one_of(&fixture.connect(1).await?, 0)?;
    let entry = |(number, description): (u32, String)| {
        let lift = f64::from(number * 37 % 101) / 500.0 - 0.1;
        let effects = vec![v1::MemoryEffect {
            metric: "conversion".to_owned(),
            lift,
            standard_error: 0.03,
            ..Default::default()
        }];

        v1::MemoryEntry {
            id: format!("test-{number}"),
            description,
            effects,
            ..Default::default()
        }
    };

    let name = format!("{ENVIRONMENT}/memory-imports/bench");
    let entries = (0..10_000).zip(descriptions()).map(entry).collect();
    call(
        &channel,
        v1::ImportMemoryRequest {
            name,
            entries,
            ..Default::default()
        },
    )
    .await?;

    let mut times = Vec::new();
    for query in descriptions().take(51) {
        let start = Instant::now();
        let request = v1::SearchMemoryRequest {
            parent: ENVIRONMENT.to_owned(),
            query,
            ..Default::default()
        };

        if call(&channel, request).await?.matches.is_empty() {
            return Err(Failure::internal("a search found nothing"));
        }
        times.push(start.elapsed().as_secs_f64() * 1e3);
    }

    fixture.stop().await;
    let first = times.remove(0);
    Ok(vec![
        Figure::new("memory search, 10,000 experiments", "ms", median(&times))
            .target(Target::AtMost(50.0))
            .note(format!(
                "the median of 50 queries that match every experiment; the slowest took {:.1} ms",
                times.iter().copied().fold(0.0, f64::max)
            )),
        Figure::new("memory search after a change", "ms", first)
            .note("includes fitting the priors and building the index"),
    ])
}
