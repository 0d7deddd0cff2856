//! Small input, small cost: peak memory, measured by an allocator that counts.
#![cfg(test)]

mod counting;
mod records;

use counting::peak;
use featureops_history::erase::Erased;
use featureops_history::plan::MetricPlan;
use featureops_history::{internal, query};
use featureops_proto::log::HistoryErasure;
use featureops_proto::v1::metric::Kind;
use records::{Event, Record, START, encode, event, exposure, link, metric, mix, plan, source};

fn orders() -> Vec<MetricPlan> {
    vec![MetricPlan::new(&metric("order", Kind::Mean), (&[], None), &|_| None).unwrap()]
}

fn a_file_with_many_names_is_erased_and_queried_in_one_pass() {
    let view = |product: u64| Event {
        properties: format!("{{\"price\":{product}}}"),
        ..event(
            &format!("Viewed product {product}"),
            mix(product % 2_000, 0),
            START,
            1.0,
        )
    };

    let mut all: Vec<Record> = (0..20_000).map(view).map(Record::Event).collect();
    for n in 0..10 {
        all.push(Record::Identity(exposure(1, mix(n, 0), 0, START)));
        all.push(Record::Event(event("order", mix(n, 0), START, 1.0)));
    }

    let erased = Erased::new(&[HistoryErasure {
        user_hash: mix(7, 0),
        position: 1 << 40,
        ..Default::default()
    }]);

    let (table, file) = encode(&all, 0).files.remove(0);
    let most = 25 * file.len();
    let (rewritten, bytes) = peak(|| erased.rewrite(table, file).unwrap().unwrap());
    assert!(bytes < most, "the erasure took {bytes} bytes of {most}");
    assert_eq!(erased.rewrite(table, rewritten), Ok(None));

    let mut source = source(&all, all.len());
    source.leave_out(&erased);
    let (answer, bytes) = peak(|| query::run(&source, &plan(1, orders())).unwrap());
    assert!(bytes < most, "the query took {bytes} bytes of {most}");
    assert_eq!(
        (answer.result.rows[0].users, answer.result.rows[0].total),
        (9, 9.0)
    );
}

fn a_query_keeps_to_its_budget() {
    const USERS: u64 = 60_000;

    // One file for each table, so one thread reads, with pages and rows of about this size.
    const READER_BYTES: usize = 3 << 20;
    let user = |user_number: u64| {
        let device = mix(user_number, 0);
        let user = mix(user_number, 1);
        let exposure = exposure(1, device, (user_number % 2) as u32, START);
        [
            Record::Identity(exposure),
            link(1, user, device),
            Record::Event(event("order", user, START, 2.0)),
        ]
    };

    let mut source = source(&Vec::from_iter((0..USERS).flat_map(user)), usize::MAX);
    let (whole, unbounded) = peak(|| query::run(&source, &plan(1, orders())).unwrap());
    let budget = 3 << 20;
    internal::set_budget(&mut source, budget);
    let (parts, bounded) = peak(|| query::run(&source, &plan(1, orders())).unwrap());
    assert!(
        bounded < budget + READER_BYTES && budget + READER_BYTES < unbounded,
        "{bounded} and {unbounded}"
    );

    assert_eq!(parts.result, whole.result);
    assert_eq!(parts.result.rows[0].total, USERS as f64);

    internal::set_budget(&mut source, 100_000);
    assert!(
        query::run(&source, &plan(1, orders()))
            .unwrap_err()
            .contains("ClickHouse")
    );
}

/// One test, because the allocator counts all threads.
#[test]
fn memory_is_bounded() {
    a_file_with_many_names_is_erased_and_queried_in_one_pass();
    a_query_keeps_to_its_budget();
}
