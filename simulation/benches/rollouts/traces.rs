//! Public traces of real services. `docs/methods/guardrails.md` says where each is from.
//!
//! A trace gives what it has recorded of each request. The world draws the rest, such as the users of an anonymous trace.

use std::collections::BTreeMap;
use std::error::Error;
use std::ops::Range;
use std::path::Path;

use csv::StringRecord;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

pub const DAY_MINUTES: i64 = 1_440;
/// An outage is a quarter of an hour in which this share of the requests fails, or the median is this many times the usual.
const OUTAGE_FAILURE_RATE: f64 = 0.25;
const OUTAGE_SLOWDOWN: f64 = 5.0;
const OUTAGE_MIN_REQUESTS: usize = 20;

type Parsed<T> = Result<T, Box<dyn Error>>;
type RowReader = fn(&StringRecord, &mut StdRng) -> Parsed<Vec<Recorded>>;

#[derive(Debug, Clone, Copy, Default)]
pub struct Recorded {
    pub second: i64,
    pub route: usize,
    pub user: Option<usize>,
    pub ms: Option<f64>,
    pub failed: bool,
}

#[derive(Debug)]
pub struct Trace {
    pub name: &'static str,
    /// In the order of their time, which counts from the first.
    recorded: Vec<Recorded>,
    /// In minutes.
    pub outages: Vec<Range<i64>>,
}

fn unix_seconds(text: &str) -> Parsed<i64> {
    Ok(format!("{}Z", text.replace(' ', "T"))
        .parse::<prost_types::Timestamp>()?
        .seconds)
}

/// A row has five minutes of requests, counted by latency.
fn latency_histogram(row: &StringRecord, rng: &mut StdRng) -> Parsed<Vec<Recorded>> {
    let start: i64 = row[0].parse()?;
    let counts: Option<BTreeMap<String, usize>> = if row[1].is_empty() {
        None
    } else {
        serde_json::from_str(&row[1])?
    };
    let mut requests = Vec::new();
    for (ms, count) in counts.into_iter().flatten() {
        let ms = Some(ms.parse()?);
        requests.extend((0..count).map(|_| Recorded {
            second: start + rng.random_range(0..300),
            ms,
            ..Recorded::default()
        }));
    }
    Ok(requests)
}

/// A row has a minute's rates of all and of bad requests, per second.
fn error_rates(row: &StringRecord, rng: &mut StdRng) -> Parsed<Vec<Recorded>> {
    let start = unix_seconds(&row[0])?;
    let total: f64 = row[1].parse()?;
    let bad: f64 = row[2].parse()?;
    let request = |_| Recorded {
        second: start + rng.random_range(0..60),
        failed: rng.random_bool((bad / total).min(1.0)),
        ..Recorded::default()
    };
    Ok((0..(60.0 * total).round() as usize).map(request).collect())
}

fn image_request(row: &StringRecord, _: &mut StdRng) -> Parsed<Vec<Recorded>> {
    let route = match &row[1] {
        "TXT_2_IMG" => 0,
        "IMG_2_IMG" => 1,
        _ => 2,
    };
    Ok(vec![Recorded {
        second: unix_seconds(&row[0])?,
        route,
        user: Some(row[4].trim_start_matches('G').parse()?),
        ms: Some(1e3 * row[3].parse::<f64>()?),
        failed: &row[2] == "FAILED",
    }])
}

/// PetShop's two recordings without injected faults, one after the other. A row has five minutes of the site's requests,
/// with their availability and four quantiles of their latency.
fn pet_shop(folder: &Path, rng: &mut StdRng) -> Parsed<Vec<Recorded>> {
    let mut requests = Vec::new();
    let mut start = 0;
    for recording in ["low_traffic", "high_traffic"] {
        let path = folder.join(recording).join("noissue/metrics.csv");
        let rows = csv::ReaderBuilder::new()
            .has_headers(false)
            .from_path(path)?
            .into_records();

        let rows: Vec<StringRecord> = rows.collect::<Result<_, _>>()?;
        let [services, metrics, statistics, _, rows @ ..] = rows.as_slice() else {
            return Err("the recording lacks its four rows of headings".into());
        };
        for row in rows {
            let value = |metric: &str, statistic: &str| -> Parsed<f64> {
                let is_wanted = |&at: &usize| {
                    (&services[at], &metrics[at], &statistics[at]) == ("PetSite", metric, statistic)
                };
                Ok(row[(0..row.len())
                    .find(is_wanted)
                    .ok_or("a column of PetSite is missing")?]
                .parse()?)
            };

            let seconds = |statistic| value("latency", statistic);
            let quantiles = [
                (0.0, seconds("p50")? / 10.0),
                (0.5, seconds("p50")?),
                (0.9, seconds("p90")?),
                (0.95, seconds("p95")?),
                (0.99, seconds("p99")?),
                (1.0, seconds("p99")? * 1.5),
            ];

            let failure_rate = 1.0 - value("availability", "Average")? / 100.0;
            requests.extend((0..value("requests", "Sum")? as usize).map(|_| Recorded {
                second: start + rng.random_range(0..300),
                ms: Some(1e3 * interpolate(&quantiles, rng.random_range(0.0..1.0))),
                failed: rng.random_bool(failure_rate),
                ..Recorded::default()
            }));

            start += 300;
        }
    }

    Ok(requests)
}

/// The value at a rank from 0 to 1, on a logarithmic scale between the two nearest quantiles.
fn interpolate(quantiles: &[(f64, f64)], rank: f64) -> f64 {
    let above = quantiles.partition_point(|(known, _)| *known <= rank);
    let (low_rank, low) = quantiles[above - 1];
    let (high_rank, high) = quantiles[above];
    low * (high / low).powf((rank - low_rank) / (high_rank - low_rank))
}

fn read_rows(
    path: &Path,
    delimiter: u8,
    read_row: RowReader,
    rng: &mut StdRng,
) -> Parsed<Vec<Recorded>> {
    let mut requests = Vec::new();
    for row in csv::ReaderBuilder::new()
        .delimiter(delimiter)
        .from_path(path)?
        .records()
    {
        requests.extend(read_row(&row?, rng)?);
    }
    Ok(requests)
}

fn median_ms(requests: &[Recorded]) -> Option<f64> {
    let mut durations: Vec<f64> = requests.iter().filter_map(|request| request.ms).collect();
    durations.sort_unstable_by(f64::total_cmp);
    durations.get(durations.len() / 2).copied()
}

impl Trace {
    /// The file's name tells its format.
    pub fn read(path: &Path) -> Parsed<Self> {
        let rng = &mut StdRng::seed_from_u64(0);
        let (name, mut recorded) = match path.file_name().and_then(|name| name.to_str()) {
            Some("api_latency_histograms.csv") => (
                "api-latencies",
                read_rows(path, b',', latency_histogram, rng)?,
            ),
            Some("error_rates.tsv") => ("error-rates", read_rows(path, b'\t', error_rates, rng)?),
            Some("image_requests.csv") => {
                ("image-requests", read_rows(path, b',', image_request, rng)?)
            }
            _ if path.is_dir() => ("petshop", pet_shop(path, rng)?),
            _ => {
                return Err(
                    "unknown trace; docs/methods/guardrails.md lists the names of the files".into(),
                );
            }
        };

        recorded.sort_by_key(|request| request.second);
        let first_second = recorded.first().ok_or("the trace is empty")?.second;
        recorded
            .iter_mut()
            .for_each(|request| request.second -= first_second);
        let mut trace = Self {
            name,
            recorded,
            outages: Vec::new(),
        };

        if trace.minutes() <= 3 * DAY_MINUTES {
            return Err("a trace must be longer than three days".into());
        }
        trace.outages = trace.find_outages();
        Ok(trace)
    }

    fn minutes(&self) -> i64 {
        self.recorded.last().map_or(0, |last| last.second / 60)
    }

    pub fn during(&self, seconds: Range<i64>) -> &[Recorded] {
        let place = |second: i64| {
            self.recorded
                .partition_point(|request| request.second < second)
        };
        &self.recorded[place(seconds.start)..place(seconds.end)]
    }

    pub fn requests(&self, minutes: Range<i64>) -> u32 {
        self.during(60 * minutes.start..60 * minutes.end).len() as u32
    }

    /// A minute with two days before it and one after it. Nobody releases to a service that has been idle for an hour.
    pub fn draw_start(&self, rng: &mut StdRng) -> i64 {
        let mut starts = std::iter::repeat_with(|| {
            rng.random_range(2 * DAY_MINUTES..self.minutes() - DAY_MINUTES)
        });
        starts
            .find(|start| self.requests(start - 60..*start) >= 60)
            .expect("the draws do not end")
    }

    fn find_outages(&self) -> Vec<Range<i64>> {
        let usual_ms = median_ms(&self.recorded);
        let mut outages: Vec<Range<i64>> = Vec::new();
        for start in (0..self.minutes()).step_by(5) {
            let requests = self.during(60 * start..60 * (start + 15));
            let failures = requests.iter().filter(|request| request.failed).count();
            let is_failing = failures as f64 >= OUTAGE_FAILURE_RATE * requests.len() as f64;
            let is_slow = median_ms(requests)
                .zip(usual_ms)
                .is_some_and(|(ms, usual)| ms > OUTAGE_SLOWDOWN * usual);
            if requests.len() < OUTAGE_MIN_REQUESTS || !(is_failing || is_slow) {
                continue;
            }
            match outages.last_mut() {
                Some(last) if last.end >= start => last.end = start + 15,
                _ => outages.push(start..start + 15),
            }
        }
        outages
    }
}
