//! OTLP requests. The first byte chooses the signal; a body that starts with a brace is JSON.

#![no_main]

mod telemetry;

use featureops_telemetry::{Compression, Signal};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: &[u8]| {
    let (signal, body) = match input {
        [b'm', body @ ..] => (Signal::Metrics, body),
        [b'l', body @ ..] => (Signal::Logs, body),
        [b't', body @ ..] => (Signal::Traces, body),
        _ => return,
    };
    telemetry::receive(signal, body.starts_with(b"{"), Compression::None, body);
});
