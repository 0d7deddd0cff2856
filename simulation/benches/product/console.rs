//! The console with 10,000 flags: time and weight of its pages, and how soon a decision shows.

use std::net::SocketAddr;
use std::time::Duration;

use featureops_proto::internal::names;
use featureops_proto::v1;
use featureops_terminal::failure::Failure;
use featureops_text::format::key_of;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};
use tonic::transport::Channel;

use super::Plan;
use super::fixture::{
    ENVIRONMENT, call, connect, define_metrics, folder, one_of, start_experiment,
};
use super::report::{Figure, Target, median};
use super::scale::{Process, fill};

const ROUNDS: usize = 7;
const EVENT_TIMEOUT: Duration = Duration::from_secs(10);
const ASSETS: [&str; 3] = ["assets/console.css", "assets/console.js", "assets/icon.svg"];
const PAGES: &str = "? flags flags?q=9999 flags/test-0 flags/test-0/history flags/test-0/usage experiments \
                     experiments/test-0 decisions incidents guardrails stale campaigns digest memory models cluster \
                     audit settings inbox flags?sort=1 flags?sort=2 parts/waiting parts/jump?q=9999";

pub async fn measure(plan: &Plan) -> Result<Vec<Figure>, Failure> {
    let folder = folder(&plan.data)?;
    let (node, _) = Process::start_with(folder.path(), &[]).await?;
    fill(node.address).await?;
    let channel = one_of(&connect(node.address, 1).await?, 0)?;
    define_metrics(&channel).await?;
    let mut delay_ms = 0.0_f64;
    for round in 0..ROUNDS {
        delay_ms = delay_ms
            .max(decision_delay_ms(node.address, &channel, &format!("test-{round}")).await?);
    }

    let mut slowest_ms = 0.0;
    let mut slowest = "";
    let mut page_bytes = 0;
    for page in PAGES.split_whitespace() {
        let mut times = Vec::new();
        for _ in 0..ROUNDS {
            let start = Instant::now();
            page_bytes = get(node.address, page, "gzip").await?.len().max(page_bytes);
            times.push(elapsed_ms(start));
        }

        if median(&times) > slowest_ms {
            slowest_ms = median(&times);
            slowest = page;
        }
    }

    let mut asset_bytes = 0;
    for asset in ASSETS {
        asset_bytes += get(node.address, asset, "gzip").await?.len();
    }
    let listing_ms = list_all_ms(channel).await?;
    Ok(vec![
        Figure::new("slowest console page, 10,000 flags", "ms", slowest_ms)
            .limit("listing all flags by gRPC", listing_ms)
            .target(Target::AtMost(100.0))
            .note(format!(
                "/console/{slowest}, median of {ROUNDS} requests over loopback"
            )),
        Figure::new(
            "heaviest console page",
            "kB",
            (page_bytes + asset_bytes) as f64 / 1_000.0,
        )
        .target(Target::AtMost(150.0))
        .note(format!(
            "compressed, including {} kB of assets that browsers cache",
            asset_bytes / 1_000
        )),
        Figure::new("decision to updated page", "ms", delay_ms)
            .target(Target::AtMost(1_000.0))
            .note(format!(
                "from an alarm, through the event stream, to the fetched list; slowest of {ROUNDS}"
            )),
    ])
}

/// Does what the page's script does: waits for an event, then fetches the page again.
async fn decision_delay_ms(
    address: SocketAddr,
    channel: &Channel,
    key: &str,
) -> Result<f64, Failure> {
    start_experiment(channel, key, v1::experiment::Policy::Fixed).await?;
    let mut events = BufReader::new(send(address, "events", "identity").await?).lines();
    next_event(&mut events).await?;
    let name = names::child(ENVIRONMENT, "flags", key);
    let alarm = v1::RaiseAlarmRequest {
        name,
        source: "bench".into(),
        reason: "errors".into(),
        ..Default::default()
    };

    let start = Instant::now();
    let raised = call(channel, alarm).await?;
    let link = format!("/console/decisions/{}?", key_of(&raised.decision));
    loop {
        next_event(&mut events).await?;
        if String::from_utf8_lossy(&get(address, "decisions", "identity").await?).contains(&link) {
            return Ok(elapsed_ms(start));
        }
    }
}

async fn next_event(events: &mut Lines<BufReader<TcpStream>>) -> Result<(), Failure> {
    while let Ok(Ok(Some(line))) = timeout(EVENT_TIMEOUT, events.next_line()).await {
        if line.starts_with("data:") {
            return Ok(());
        }
    }
    Err(Failure::internal("the console sent no event"))
}

async fn list_all_ms(channel: Channel) -> Result<f64, Failure> {
    let start = Instant::now();
    let mut request = v1::ListFlagsRequest {
        parent: ENVIRONMENT.into(),
        page_size: 1_000,
        ..Default::default()
    };
    loop {
        request.page_token = call(&channel, request.clone()).await?.next_page_token;
        if request.page_token.is_empty() {
            return Ok(elapsed_ms(start));
        }
    }
}

/// The response as it is on the wire, headers included.
async fn get(address: SocketAddr, page: &str, encoding: &str) -> Result<Vec<u8>, Failure> {
    let mut response = Vec::new();
    send(address, page, encoding)
        .await?
        .read_to_end(&mut response)
        .await
        .map_err(io_failure)?;
    if !response.starts_with(b"HTTP/1.1 200") {
        return Err(Failure::internal(format!(
            "/console/{page} answered with an error"
        )));
    }
    Ok(response)
}

async fn send(address: SocketAddr, page: &str, encoding: &str) -> Result<TcpStream, Failure> {
    let separator = if page.contains('?') { '&' } else { '?' };
    let environment = key_of(ENVIRONMENT);
    let request = format!(
        "GET /console/{page}{separator}env={environment} HTTP/1.1\r\nhost: {address}\r\naccept-encoding: {encoding}\r\nconnection: close\r\n\r\n"
    );
    let mut stream = TcpStream::connect(address).await.map_err(io_failure)?;
    stream
        .write_all(request.as_bytes())
        .await
        .map_err(io_failure)?;
    Ok(stream)
}

fn io_failure(error: std::io::Error) -> Failure {
    Failure::internal(format!("a request to the console failed: {error}"))
}

fn elapsed_ms(start: Instant) -> f64 {
    start.elapsed().as_secs_f64() * 1_000.0
}
