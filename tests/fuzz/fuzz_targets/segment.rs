//! Segment's messages, as the body of a request and as a Kafka record.

#![no_main]

use featureops_connectors::segment::{Reader, read_all};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: &[u8]| {
    let valid = read_all(input).unwrap_or(0);
    assert!(valid <= input.len());
    if let Ok(message) = Reader::new(&[]).record(input, &mut String::new()) {
        assert!(message.value().ok().flatten().is_none_or(f64::is_finite));
        drop((message.call(None), message.user(), message.time_ms()));
    }
});
