//! Which environments, context and ports a flagd or OFREP client gets.

use featureops_api::flagd::evaluation::v2;
use featureops_api::flagd::evaluation::v2::service_client::ServiceClient as V2;
use featureops_proto::v1::Flag;
use featureops_serving::fronts::settings::Ports;
use prost_types::Struct;
use serde_json::json;
use tonic::Code;

use super::{boolean, german, write};
use crate::fixture;
use crate::fixture::{Fixture, body, context, ofrep, set};

fn metadata(entries: &[(&str, &str)]) -> Option<Struct> {
    Some(context(entries))
}

fn in_environment(environment: &str, flag: Flag) -> Flag {
    Flag {
        name: flag
            .name
            .replace("/production/", &format!("/{environment}/")),
        ..flag
    }
}

#[tokio::test]
async fn a_selector_chooses_and_of_equal_keys_the_later_environment_wins() {
    let fixture = Fixture::start_set(|config| {
        config.fronts.environments = vec!["base".to_owned(), "production".to_owned()];
        config.fronts.authorities = [("eu.localhost".to_owned(), vec!["eu".to_owned()])].into();
    })
    .await;

    let named = |id: &str, variant: &str, set: &str| Flag {
        default_variant: Some(variant.to_owned()),
        metadata: metadata(&[("flagSetId", set)]),
        ..boolean(id)
    };

    let plain = |id: &str, variant: &str| Flag {
        metadata: None,
        ..named(id, variant, "")
    };

    write(
        &fixture,
        [
            in_environment("base", named("both", "off", "blue")),
            in_environment("base", plain("below", "off")),
            named("both", "on", "green"),
            plain("above", "on"),
            in_environment("eu", named("both", "off", "green")),
            in_environment("staging", named("both", "off", "staging")),
        ],
    )
    .await;

    let mut client = V2::new(fixture.channel.clone());
    let mut ask = async |key: &str, selector: Option<&str>| {
        let message = v2::ResolveBooleanRequest {
            flag_key: key.into(),
            context: None,
        };

        let mut request = tonic::Request::new(message);
        if let Some(selector) = selector {
            request
                .metadata_mut()
                .insert("flagd-selector", selector.parse().unwrap());
        }

        let answered = client.resolve_boolean(request).await;
        answered
            .map(|answer| (answer.get_ref().value, answer.into_inner().metadata))
            .map_err(|status| status.code())
    };

    for (key, selector, expected) in [
        ("both", None, Ok(true)),
        ("below", None, Ok(false)),
        ("above", None, Ok(true)),
        ("both", Some("source=base"), Ok(false)),
        ("both", Some("base"), Ok(false)),
        ("above", Some("base"), Err(Code::NotFound)),
        ("both", Some("flagSetId=blue"), Ok(false)),
        ("both", Some("flagSetId=green"), Ok(true)),
        (
            "both",
            Some("flagSetId=green,source=base"),
            Err(Code::NotFound),
        ),
        ("both", Some("flagSetId="), Err(Code::NotFound)),
        ("above", Some("flagSetId="), Ok(true)),
        // Outside of the view: by its source, never by a set that happens to have the name.
        ("both", Some("source=staging"), Ok(false)),
        ("both", Some("flagSetId=staging"), Err(Code::NotFound)),
        ("both", Some("source=nowhere"), Err(Code::NotFound)),
        ("both", Some("environment=base"), Err(Code::InvalidArgument)),
        (
            "both",
            Some("source=a,source=b"),
            Err(Code::InvalidArgument),
        ),
    ] {
        let answered = ask(key, selector).await.map(|(value, _)| value.unwrap());
        assert_eq!(answered, expected, "{key} {selector:?}");
    }

    // The selector stands below what the flag says itself.
    let (_, said) = ask("below", Some("base")).await.unwrap();
    assert_eq!(said, metadata(&[("source", "base")]));
    let (_, said) = ask("above", None).await.unwrap();
    assert_eq!(said, None, "nothing is added of our own");

    let over_http = async |path: &str, extra: &str| {
        let head = format!(
            "POST /ofrep/v1/evaluate/flags{path} HTTP/1.1\r\nconnection: close\r\n{extra}content-length: 0\r\n\r\n"
        );
        let (status, text) = fixture.http(head).await;
        (status, body(&text))
    };

    let (status, said) = over_http(
        "/both",
        "host: localhost\r\nFlagd-Selector: source=base\r\n",
    )
    .await;

    assert_eq!((status, &said["value"]), (200, &json!(false)));
    let (status, said) =
        over_http("/both", "host: localhost\r\nFlagd-Selector: env=base\r\n").await;
    assert_eq!((status, &said["errorCode"]), (400, &json!("GENERAL")));
    assert!(
        said["errorDetails"]
            .as_str()
            .unwrap()
            .starts_with("invalid selector: 'env'")
    );

    let (status, said) = over_http("", "host: localhost\r\nFlagd-Selector: base\r\n").await;
    assert_eq!((status, said["flags"].as_array().unwrap().len()), (200, 2));
    assert_eq!(said["metadata"], json!({"source": "base"}));
    assert_eq!(
        said["eventStreams"][0]["endpoint"]["requestUri"],
        "/ofrep/v1/events?selector=source%3Dbase"
    );

    // A name has its own environments, and no selector leads out of them.
    let (status, said) = over_http("/both", "host: eu.localhost:8016\r\n").await;
    assert_eq!((status, &said["value"]), (200, &json!(false)));
    assert_eq!(over_http("/above", "host: eu.localhost\r\n").await.0, 404);
    assert_eq!(
        over_http(
            "/above",
            "host: eu.localhost\r\nflagd-selector: production\r\n"
        )
        .await
        .0,
        404
    );

    assert_eq!(over_http("/above", "host: us.localhost\r\n").await.0, 403);
    let address = fixture.node.local_addr();
    let european = tonic::transport::Endpoint::from_shared(format!("http://{address}")).unwrap();
    let european = european
        .origin("http://eu.localhost".parse().unwrap())
        .connect()
        .await
        .unwrap();

    let message = v2::ResolveBooleanRequest {
        flag_key: "both".into(),
        context: None,
    };

    let answer = V2::new(european)
        .resolve_boolean(message)
        .await
        .unwrap()
        .into_inner();

    assert_eq!(answer.value, Some(false));
}

#[tokio::test]
async fn static_values_and_headers_win_over_the_caller() {
    let fixture = Fixture::start_set(|config| {
        config.fronts.context_values = [("country".to_owned(), "DE".to_owned())].into();
        config.fronts.context_headers = [("x-country".to_owned(), "country".to_owned())].into();
    })
    .await;

    write(&fixture, [german(boolean("targeted"), "off")]).await;
    let mut client = V2::new(fixture.channel.clone());
    let caller_context = context(&[("country", "FR"), ("$flagd", "spoofed")]);
    for (header, expected) in [(None, "TARGETING_MATCH"), (Some("FR"), "DEFAULT")] {
        let message = v2::ResolveBooleanRequest {
            flag_key: "targeted".into(),
            context: Some(caller_context.clone()),
        };

        let mut request = tonic::Request::new(message);
        if let Some(header) = header {
            request
                .metadata_mut()
                .insert("x-country", header.parse().unwrap());
        }

        assert_eq!(
            client
                .resolve_boolean(request)
                .await
                .unwrap()
                .into_inner()
                .reason,
            expected
        );
    }

    let (_, said) = ofrep(&fixture, "targeted", json!({"country": "FR"})).await;
    assert_eq!(said["reason"], "TARGETING_MATCH");
}

#[tokio::test]
async fn flagds_ports_serve_what_its_clients_look_for_and_nothing_else() {
    let fixture = Fixture::start_set(|config| {
        let any = "127.0.0.1:0".parse().unwrap();
        config.fronts.ports = Some(Ports {
            evaluation: any,
            management: any,
            sync: any,
            ofrep: any,
        });
    })
    .await;

    write(&fixture, [boolean("boolean")]).await;
    let ports = fixture.node.flagd_addrs().unwrap();
    let message = v2::ResolveBooleanRequest {
        flag_key: "boolean".into(),
        context: None,
    };

    let evaluation = fixture::channel(ports.evaluation).await;
    assert!(
        V2::new(evaluation.clone())
            .resolve_boolean(message.clone())
            .await
            .is_ok()
    );

    let mut elsewhere =
        featureops_api::rpc::flag_service_client::FlagServiceClient::new(evaluation);
    assert_eq!(
        elsewhere
            .set_flag(set(boolean("x")))
            .await
            .unwrap_err()
            .code(),
        Code::Unimplemented
    );

    let sync = fixture::channel(ports.sync).await;
    assert_eq!(
        V2::new(sync)
            .resolve_boolean(message)
            .await
            .unwrap_err()
            .code(),
        Code::Unimplemented
    );

    let get = |address, path: &str| {
        fixture::http(
            address,
            format!("GET {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n"),
        )
    };

    for path in ["/healthz", "/readyz", "/metrics"] {
        assert_eq!(get(ports.management, path).await.0, 200, "{path}");
        assert_eq!(get(ports.ofrep, path).await.0, 404, "{path}");
    }

    for address in [ports.evaluation, ports.management, ports.sync] {
        let mut health =
            tonic_health::pb::health_client::HealthClient::new(fixture::channel(address).await);
        let check = tonic_health::pb::HealthCheckRequest {
            service: String::new(),
        };
        assert_eq!(health.check(check).await.unwrap().into_inner().status, 1);
    }

    let head = "POST /ofrep/v1/evaluate/flags/boolean HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\
                content-length: 0\r\n\r\n";
    assert_eq!(fixture::http(ports.ofrep, head).await.0, 200);
    let foreign = head.replace("localhost", "evil.example");
    assert_eq!(fixture::http(ports.ofrep, foreign).await.0, 403);

    let folder = tempfile::tempdir().unwrap();
    let public = |config: &mut featureops_server::config::NodeConfig| {
        let any = "127.0.0.1:0".parse().unwrap();
        let open = "0.0.0.0:0".parse().unwrap();
        config.fronts.ports = Some(Ports {
            evaluation: any,
            management: any,
            sync: open,
            ofrep: any,
        });
    };

    let refused = fixture::start_set(&folder, public).await.err().unwrap();
    assert!(
        refused.message.starts_with("flagd_ports: '0.0.0.0:0'"),
        "{refused}"
    );
}
