//! Holds the table against the descriptors of all services.

use prost::Message as _;
use prost_reflect::{DescriptorPool, Kind as FieldKind};

use super::*;

/// Paths of every method that a node serves, of ours with their requests.
fn served() -> Vec<(String, Option<prost_reflect::MessageDescriptor>)> {
    let descriptor_pool = DescriptorPool::decode(featureops_proto::DESCRIPTORS).unwrap();
    let mut all = Vec::new();
    for service in descriptor_pool.services() {
        for method in service.methods() {
            all.push((
                format!("/{}/{}", service.full_name(), method.name()),
                Some(method.input()),
            ));
        }
    }

    let flagd = prost_types::FileDescriptorSet::decode(featureops_api::flagd::DESCRIPTORS).unwrap();
    for file in &flagd.file {
        for service in &file.service {
            for method in &service.method {
                all.push((
                    format!("/{}.{}/{}", file.package(), service.name(), method.name()),
                    None,
                ));
            }
        }
    }

    all
}

#[test]
fn every_method_of_every_service_has_a_rule_and_every_rule_a_method() {
    let served = served();
    for (path, _) in &served {
        let rule =
            of(path).unwrap_or_else(|| panic!("{path} is in no rule: decide which role it takes"));
        assert!(
            !rule.roles.is_empty() && rule.strangers != Strangers::Always,
            "{path}"
        );
    }

    let mut ruled = 0;
    for (service, methods) in METHODS {
        for (method, _) in *methods {
            let path = format!("/{service}/{method}");
            assert!(
                served.iter().any(|(known, _)| *known == path),
                "{path} is no method"
            );

            ruled += 1;
        }
    }

    assert_eq!(ruled, served.len());
    assert!(ruled > 90, "{ruled}");
}

#[test]
fn every_field_that_a_rule_names_is_there_and_a_text() {
    for (path, request) in served() {
        let (Some(request), Some(rule)) = (request, of(&path)) else {
            continue;
        };
        let named = match rule.at {
            Names(fields) => fields,
            _ => &[],
        };

        let flag = match rule.flags {
            In(field) => Some(field),
            _ => None,
        };

        for field in named.iter().copied().chain(flag) {
            let mut message = request.clone();
            let mut parts = field.split('.').peekable();
            while let Some(part) = parts.next() {
                let found = message.get_field_by_name(part);
                let kind = found
                    .unwrap_or_else(|| panic!("{path}: no field {field}"))
                    .kind();
                match kind {
                    FieldKind::Message(inner) if parts.peek().is_some() => message = inner,
                    FieldKind::String if parts.peek().is_none() => break,
                    other => panic!("{path}: {field} is {other:?}"),
                }
            }
        }
    }
}

#[test]
fn what_changes_anything_takes_more_than_view() {
    for (path, _) in served() {
        let method = path.rsplit('/').next().unwrap();
        let reads = [
            "Get",
            "List",
            "Watch",
            "Tail",
            "Verify",
            "Export",
            "Test",
            "Explain",
            "Replay",
            "Preview",
            "Plan",
            "Analyze",
            "Check",
            "Ask",
            "Search",
            "Find",
            "Design",
            "Generate",
            "Query",
            "StreamQuery",
            "Flush",
        ];

        let evaluates = path.contains("valuation") || path.contains("sync");
        let is_read = evaluates || reads.iter().any(|read| method.starts_with(read));

        // An admin's looks at tokens are few, and count as what else there is to do with them.
        let is_read = is_read && !path.contains(".TokenService/") && method != "GetSignInOptions";

        // A load's searches count with its events, and a check of the history repairs it.
        let is_read = is_read && !path.contains(".LoadService/") && method != "CheckHistory";

        // A relay limits each of its callers itself, and its queue must empty quickly after an outage.
        let is_read = is_read || path.contains(".RelayService/");
        assert_eq!(of(&path).unwrap().kind() == Kind::Read, is_read, "{path}");
    }
}

#[test]
fn a_path_of_nothing_has_no_rule() {
    for path in [
        "",
        "/",
        "//",
        "/nothing",
        "/featureops.v1.FlagService",
        "/featureops.v1.FlagService/",
        "/ofrep/v2/x",
    ] {
        assert_eq!(of(path), None, "{path}");
    }
    assert_eq!(of("/ofrep/v1/evaluate/flags/checkout"), Some(&EVALUATE));
    assert_eq!(of("/grpc.health.v1.Health/Check"), Some(&PUBLIC));
}
