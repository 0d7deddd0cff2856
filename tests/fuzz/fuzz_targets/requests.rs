//! What applications send: gRPC messages, bodies of OFREP, Segment's messages, Kafka's records, entity tags and page tokens.

#![no_main]

use std::hint::black_box;

use axum::http::{HeaderMap, HeaderValue, header};
use featureops_api::{decode_within, wire};
use featureops_connectors::kafka::Mapping;
use featureops_connectors::segment::{Reader, read_all};
use featureops_core::page::Page;
use featureops_proto::v1::{EvaluateRequest, ReportOutcomesRequest, SetFlagRequest};
use featureops_serving::fronts::ofrep;
use featureops_values::json::Object;
use libfuzzer_sys::fuzz_target;
use prost::Name;

/// Reaches the repair of broken text, and the scans that only large requests get otherwise.
fn grpc<M: Name + Default>(input: &[u8]) {
    black_box(decode_within::<M>(input, wire::DECODED_BYTES_MAX).is_ok());
    black_box(wire::check_size(&M::full_name(), input).is_ok());
    black_box(wire::singular_fields(&M::full_name(), input));
}

/// Whatever JSON becomes a context is written again to the same context.
fn ofrep_body(input: &[u8]) {
    let Ok(Some(read)) = ofrep::context(input) else {
        return;
    };
    let text = serde_json::to_string(&Object(Some(&read))).unwrap_or_default();
    let again = ofrep::context(format!("{{\"context\":{text}}}").as_bytes());
    // Two levels deeper than it was read at, so one at the bound of the depth is refused.
    if let Ok(again) = again {
        assert_eq!(again, Some(read));
    }
}

fn record(reader: &Reader, input: &[u8]) {
    if let Ok(message) = reader.record(input, &mut String::new()) {
        assert!(message.value().is_none_or(f64::is_finite));
        drop((message.call(None), message.user(), message.time_ms()));
    }
}

fn segment(input: &[u8]) {
    assert!(read_all(input).unwrap_or(0) <= input.len());
    record(&Reader::new(&[]), input);
}

/// The first line is a mapping, and the rest is a record.
fn kafka(text: &str) {
    if let Some((mapping, rest)) = text.split_once('\n')
        && let Ok(mapping) = Mapping::parse(mapping)
    {
        record(mapping.reader(), rest.as_bytes());
    }
}

/// A listed tag is found in any form.
fn entity_tag(input: &[u8]) {
    let Ok(sent) = HeaderValue::from_bytes(input) else {
        return;
    };
    let mut headers = HeaderMap::new();
    headers.insert(header::IF_NONE_MATCH, sent);
    if ofrep::has(&headers, "\"f3a9\"") {
        assert!(input.contains(&b'*') || input.windows(4).any(|part| part == b"f3a9"));
    }

    let weak = HeaderValue::from_static("W/\"f3a9\"");
    headers.append(header::IF_NONE_MATCH, weak);
    assert!(ofrep::has(&headers, "\"f3a9\""));
}

/// A token that is taken is the one that the page before gave.
fn page_token(key: &str) {
    let scope = ["flags", "p", "live"];
    let Ok(first) = Page::of(10, "", &scope) else {
        return;
    };
    let token = first.token(key);
    if let Ok(page) = Page::of(10, &token, &scope) {
        assert_eq!(page.after, key);
    }
    if let Ok(page) = Page::of(10, key, &scope) {
        assert!(key.is_empty() || page.token(&page.after).eq_ignore_ascii_case(key));
        let _ = page.before();
    }
    assert!(key.is_empty() || Page::of(10, &token, &["flags", "q", "live"]).is_err());
}

/// Longer inputs would only slow the fuzzer down.
const HEADER_BYTES_MAX: usize = 256;

fuzz_target!(|input: &[u8]| {
    grpc::<EvaluateRequest>(input);
    grpc::<ReportOutcomesRequest>(input);
    grpc::<SetFlagRequest>(input);
    ofrep_body(input);
    segment(input);
    entity_tag(input);

    if let Ok(text) = str::from_utf8(input) {
        kafka(text);
        if text.len() <= HEADER_BYTES_MAX {
            page_token(text);
        }
    }
});
