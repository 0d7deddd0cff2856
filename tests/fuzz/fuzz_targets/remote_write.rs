//! Prometheus remote write, plain and as Snappy.

#![no_main]

mod telemetry;

use featureops_telemetry::{Compression, Signal};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|body: &[u8]| {
    for compression in [Compression::None, Compression::Snappy] {
        telemetry::receive(Signal::RemoteWrite, false, compression, body);
    }
});
