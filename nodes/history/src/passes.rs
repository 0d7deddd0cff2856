//! Runs jobs within the memory budget. Small ones share their passes over the files. A large one reads them once for each part
//! of the hash space.

use std::sync::atomic::Ordering::Relaxed;

use crate::format::Table;
use crate::job::{Job, Stage};
use crate::population::{self, Directory, Order, Population};
use crate::refusal::Refusal;
use crate::scan::Scan;
use crate::sorted::Part;
use crate::source::Source;
use crate::{Result, scan};

const STAGES: [Stage; 3] = [Stage::Survey, Stage::Sketch, Stage::Sum];
const MAX_PARTS: u64 = 1 << 10;
const TOO_LARGE: &str = "the query has too many users, or too many in one account, for a node's memory budget for queries; \
                             an admin can set up ClickHouse for such queries";
const TOO_LARGE_HINT: &str =
    "run it with --sql, or set up ClickHouse with 'featureops history set --clickhouse'";

/// Sees each part's users, in the order of their hashes, once their values are final.
type Watcher<'w> = Option<&'w dyn Fn(&Scan<'_>) -> Result<()>>;

/// Leaves slack for attributes, and for parts of unequal size.
fn planned(bytes: usize) -> usize {
    (bytes - bytes / 5).max(1)
}

/// # Errors
/// The job does not fit, names an attribute that no user has, or was cancelled.
pub fn run_one<'a>(source: &Source, mut job: Job<'a>) -> std::result::Result<Job<'a>, Refusal> {
    run(source, std::slice::from_mut(&mut job))?;
    if job.is_too_large {
        return Err(Refusal::new(TOO_LARGE, TOO_LARGE_HINT));
    }
    job.selection.check(job.plan).map(|()| job)
}

/// Runs a job, and shows `watcher` its users with their attributes.
///
/// # Errors
/// The job does not fit or was cancelled, or `watcher` failed.
pub fn run_watched<'a>(
    source: &Source,
    mut job: Job<'a>,
    watcher: &dyn Fn(&Scan<'_>) -> Result<()>,
) -> Result<Job<'a>> {
    run_all(source, std::slice::from_mut(&mut job), Some(watcher))?;
    if job.is_too_large {
        return Err(TOO_LARGE.to_owned());
    }
    Ok(job)
}

/// # Errors
/// The query was cancelled.
pub fn run(source: &Source, jobs: &mut [Job<'_>]) -> Result<()> {
    run_all(source, jobs, None)
}

fn run_all(source: &Source, mut jobs: &mut [Job<'_>], watcher: Watcher<'_>) -> Result<()> {
    let users = source.bytes(Table::Exposures) + source.bytes(Table::Links);
    let pass_bytes = |job: &Job<'_>| users + job.event_passes() * source.bytes(Table::Events);
    let pass_bytes = jobs.iter().map(pass_bytes).max().unwrap_or(0);
    source
        .progress
        .bytes_total
        .store(users + pass_bytes, Relaxed);

    let sizes = population::count(
        source,
        &Vec::from_iter(jobs.iter().map(|job| &job.plan.subject)),
    )?;

    jobs.iter_mut()
        .zip(sizes)
        .for_each(|(job, rows)| job.expect(rows));
    let cost = |job: &Job<'_>| job.user_bytes() + job.sketch_bytes();
    let room = planned(source.budget);
    let passes = jobs.iter().map(cost).sum::<usize>().div_ceil(room).max(1) as u64;
    source
        .progress
        .bytes_total
        .store(users + passes * pass_bytes, Relaxed);

    while !jobs.is_empty() {
        let mut bytes = 0;
        let fitting = jobs.iter().take_while(|job| {
            bytes += cost(job);
            bytes <= room
        });

        let count = fitting.count().max(1);
        let batch = std::mem::take(&mut jobs);
        let (batch, rest) = batch.split_at_mut(count);
        run_together(source, batch, watcher)?;
        jobs = rest;
    }

    source
        .progress
        .bytes_total
        .store(source.progress.bytes_read.load(Relaxed), Relaxed);

    Ok(())
}

/// The budget without what the jobs' sketches may take.
fn room_for_users(source: &Source, jobs: &[Job<'_>]) -> usize {
    source.budget
        - jobs
            .iter()
            .map(Job::sketch_bytes)
            .sum::<usize>()
            .min(source.budget / 4 * 3)
}

fn watched<'a>(mut order: Order<'a>, watcher: Watcher<'_>) -> Order<'a> {
    order.with_attributes |= watcher.is_some();
    order.with_traits |= watcher.is_some();
    order
}

fn run_together(source: &Source, jobs: &mut [Job<'_>], watcher: Watcher<'_>) -> Result<()> {
    let room = room_for_users(source, jobs);
    let expected = jobs.iter().map(Job::user_bytes).sum::<usize>();
    let mut populations = None;
    if let Some(spare) = room.checked_sub(expected) {
        let spare = spare / jobs.len().max(1);
        let directory = Directory::default();
        let orders = jobs.iter_mut().map(|job| {
            let room = job.user_bytes() + spare;
            watched(job.order(Part::WHOLE, &directory, room), watcher)
        });

        populations = population::load(source, orders.collect())?;
    }

    let Some(mut populations) = populations else {
        if let [job] = jobs {
            return run_in_parts(source, job, watcher);
        }
        let (first, second) = jobs.split_at_mut(jobs.len() / 2);
        return run_together(source, first, watcher)
            .and_then(|()| run_together(source, second, watcher));
    };

    for stage in STAGES {
        let mut due: Vec<_> = jobs
            .iter_mut()
            .zip(&mut populations)
            .filter(|(job, _)| job.needs(stage))
            .collect();

        due.iter_mut().for_each(|(job, _)| job.begin(stage));
        read(source, stage, &mut due, watcher)?;
        due.iter_mut().for_each(|(job, _)| job.end(stage));
    }

    Ok(())
}

fn run_in_parts(source: &Source, job: &mut Job<'_>, watcher: Watcher<'_>) -> Result<()> {
    let room = room_for_users(source, std::slice::from_ref(job));
    let most = room / 4 * 3 / size_of::<i64>();
    let Some(directory) = population::directory(source, &job.plan.subject, job.rows().units, most)?
    else {
        job.is_too_large = true;
        return Ok(());
    };

    let room = room.saturating_sub(size_of_val(directory.as_slice()));
    let mut parts = (job.user_bytes().div_ceil(planned(room)) as u64).clamp(2, MAX_PARTS);
    for stage in STAGES {
        let mut next = job.needs(stage).then_some(0_u64);
        if next.is_none() {
            continue;
        }
        job.begin(stage);
        while let Some(first) = next {
            let part = Part {
                first,
                last: first.saturating_add(u64::MAX / parts),
            };

            let order = watched(job.order(part, &directory, room), watcher);
            let loaded = population::load(source, vec![order])?;
            if let Some(mut population) = loaded.and_then(|mut all| all.pop()) {
                read(source, stage, &mut [(&mut *job, &mut population)], watcher)?;
                next = part
                    .last
                    .checked_add(1)
                    .filter(|first| *first <= job.plan.subject.last_hash());
            } else if parts < MAX_PARTS {
                parts *= 2;
            } else {
                job.is_too_large = true;
                return Ok(());
            }
        }

        job.end(stage);
    }

    Ok(())
}

/// One stage on one part of each job.
fn read(
    source: &Source,
    stage: Stage,
    due: &mut [(&mut Job<'_>, &mut Population)],
    watcher: Watcher<'_>,
) -> Result<()> {
    let mut scans: Vec<_> = due
        .iter_mut()
        .map(|(job, population)| job.scan(stage, population))
        .collect();
    scans.retain(|scan| !scan.population.units.is_empty());
    scan::run(source, &scans)?;
    if let Some(watcher) = watcher.filter(|_| stage == Stage::Sum) {
        scans.iter().try_for_each(watcher)?;
    }

    scans
        .into_iter()
        .flat_map(|scan| scan.listeners)
        .for_each(|listener| listener.meter.into_inner().finish());
    Ok(())
}
