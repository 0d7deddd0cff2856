//! Sends nested values at every depth around protobuf's limit, in every request field that can hold one.
//!
//! The fields come from the descriptors, so a new RPC is covered. `FEATUREOPS_SEED` changes the mix of objects and lists.

use std::time::{Duration, SystemTime};

use featureops_api::rpc::backup_service_client::BackupServiceClient;
use featureops_api::rpc::environment_service_client::EnvironmentServiceClient;
use featureops_api::rpc::schedule_service_client::ScheduleServiceClient;
use featureops_cluster::{Environment, Fold};
use featureops_proto::v1::{self, Flag, schedule};
use featureops_server::backup::file::Draft;
use featureops_server::backup::restore::{Options, Order, restore};
use featureops_state::State;
use prost::Message as _;
use prost_reflect::{
    DescriptorPool, DynamicMessage, FieldDescriptor, MapKey, MessageDescriptor, MethodDescriptor,
    Value as Field,
};
use prost_types::value::Kind;
use prost_types::{FieldMask, ListValue, Struct, Value};
use serde_json::{Value as Json, json};
use tonic::{Code, Status};
use xxhash_rust::xxh3::xxh3_64;

use crate::fixture::{Fixture, checkout, metric, reached, set};
use crate::raw::{Peer, rest};

/// The deepest message that prost decodes.
const LIMIT: usize = 100;
/// A dry run copies the whole state, so one node for all fields would take several times as long.
const FIELDS_PER_NODE: usize = 8;

struct Rng(u64);

impl Rng {
    fn flip(&mut self) -> bool {
        self.0 = xxh3_64(&self.0.to_le_bytes());
        self.0 & 1 == 0
    }
}

/// A value with exactly `levels` levels of messages below it. A list takes two, and an object three.
fn value(levels: usize, rng: &mut Rng) -> Value {
    match levels {
        0 => Value::from("leaf"),
        _ if levels != 2 && rng.flip() => Kind::StructValue(object(levels - 1, rng)).into(),
        _ => Kind::ListValue(list(levels - 1, rng)).into(),
    }
}

fn object(levels: usize, rng: &mut Rng) -> Struct {
    Struct {
        fields: (levels > 0)
            .then(|| ("k".to_owned(), value(levels - 2, rng)))
            .into_iter()
            .collect(),
    }
}

fn list(levels: usize, rng: &mut Rng) -> ListValue {
    ListValue {
        values: (levels > 0)
            .then(|| value(levels - 1, rng))
            .into_iter()
            .collect(),
    }
}

/// The message type of a field, or of a map's values.
fn element(field: &FieldDescriptor) -> Option<MessageDescriptor> {
    let message = field.kind().as_message()?.clone();
    if field.is_map() {
        element(&message.map_entry_value_field())
    } else {
        Some(message)
    }
}

/// Every path from a message to a type that can contain itself.
fn paths(message: &MessageDescriptor, above: &[MessageDescriptor]) -> Vec<Vec<FieldDescriptor>> {
    if ["Value", "Struct", "ListValue"]
        .iter()
        .any(|name| message.full_name() == format!("google.protobuf.{name}"))
    {
        return vec![Vec::new()];
    }

    assert!(
        !above.contains(message),
        "{} is recursive: make this test nest it",
        message.full_name()
    );

    let above = [above, std::slice::from_ref(message)].concat();
    let mut found = Vec::new();
    for field in message.fields() {
        let below = element(&field)
            .map(|inner| paths(&inner, &above))
            .unwrap_or_default();
        found.extend(
            below
                .into_iter()
                .map(|path| [vec![field.clone()], path].concat()),
        );
    }

    found
}

/// Fills the path, through the first element of each list, so that the message has `levels` levels below it.
fn nest(message: &mut DynamicMessage, path: &[FieldDescriptor], levels: usize, rng: &mut Rng) {
    let Some((field, path)) = path.split_first() else {
        message.clear();
        let bytes = match prost_reflect::ReflectMessage::descriptor(message).name() {
            "Struct" => object(levels, rng).encode_to_vec(),
            "ListValue" => list(levels, rng).encode_to_vec(),
            _ => value(levels, rng).encode_to_vec(),
        };

        return message.merge(bytes.as_slice()).unwrap();
    };

    let empty = Field::Message(DynamicMessage::new(element(field).unwrap()));
    let (inner, used) = match message.get_field_mut(field) {
        Field::Map(map) => (
            map.entry(MapKey::String("on".to_owned())).or_insert(empty),
            2,
        ),
        Field::List(list) => {
            list.resize(list.len().max(1), empty);
            (&mut list[0], 1)
        }
        single => (single, 1),
    };

    nest(inner.as_message_mut().unwrap(), path, levels - used, rng);
}

fn flag(environment: &str, id: &str) -> Json {
    json!({
        "name": format!("environments/{environment}/flags/{id}"),
        "type": "VALUE_TYPE_OBJECT",
        "variants": { "on": { "a": 1 }, "off": { "a": 0 } },
        "defaultVariant": "off",
        "safeVariant": "off",
    })
}

/// A request that succeeds as it is, about the existing flag `id`.
fn valid_request(method: &str, environment: &str, id: &str) -> Json {
    let parent = format!("environments/{environment}");
    let name = |collection: &str| format!("{parent}/{collection}/{id}");
    let conditions = json!([{ "attribute": "plan", "operator": "EQUALS", "values": ["pro"] }]);

    // Fields outside the mask are stored without being compiled.
    let change = json!({ "flag": {}, "updateMask": "description" });
    let schedule = json!({ "name": name("schedules"), "flag": id, "time": "2999-01-01T00:00:00Z", "change": change });
    let outcomes = json!([{ "metric": "revenue", "unit": id, "value": 1 }]);
    match method {
        "SetFlag" => json!({ "flag": flag(environment, id) }),
        "ImportFlags" => json!({
            "parent": parent,
            "flags": [flag(environment, id)],
            "segments": [{ "segment": { "name": name("segments"), "clauses": [{ "conditions": conditions }] } }],
        }),
        "SetEnvironment" => json!({ "environment": { "name": parent } }),
        "SetSegment" => {
            json!({ "segment": { "name": name("segments"), "clauses": [{ "conditions": conditions }] } })
        }
        "SetMetric" => json!({ "metric": {
            "name": name("metrics"), "kind": "COUNT", "direction": "HIGHER_IS_BETTER", "filter": conditions,
        } }),
        "CreateSchedule" => json!({ "schedule": schedule }),
        "StartRollout" => {
            json!({ "rollout": { "name": name("rollouts"), "variant": "on", "byTime": true, "conditions": conditions } })
        }
        "CreateExperiment" | "UpdateExperiment" => json!({ "experiment": {
            "name": name("experiments"), "flag": id, "primaryMetric": "revenue",
            "arms": [{ "variant": "off" }, { "variant": "on" }],
        } }),
        "CreateCampaign" => json!({ "campaign": {
            "name": name("campaigns"), "flag": id, "primaryMetric": "revenue",
            "noGeneration": true, "ideas": [{ "variant": "on" }],
        } }),
        "PauseCampaign" | "ResumeCampaign" | "StopCampaign" => json!({ "name": name("campaigns") }),
        "ImportMemory" => json!({ "name": format!("{parent}/memory-imports/past"), "entries": [
            { "id": "earlier", "effects": [{ "metric": "revenue", "variant": "on", "lift": 0.1, "standardError": 0.1 }] },
        ] }),
        "ApplyPlan" => json!({ "parent": parent, "plan": {
            "flag": id, "etag": "d1", "steps": [{ "createSchedule": { "schedule": schedule } }],
        } }),
        "PreviewChange" | "SubmitChange" => json!({ "change": {
            "name": name("changes"), "operations": [{ "createSchedule": { "schedule": schedule } }],
        } }),
        "ReportExposures" => json!({
            "environment": "test", "exposures": [{ "experiment": "button", "unit": id, "variant": "on" }],
        }),
        "ReportOutcomes" => json!({ "environment": "test", "outcomes": outcomes }),
        "StreamFacts" => {
            json!({ "environment": "test", "producer": format!("{environment}-{id}"), "sequence": 1 })
        }
        "ReportActivity" => json!({
            "environment": "test", "batchId": format!("{environment}-{id}-0123456789"), "outcomes": outcomes,
        }),
        "ReportRelay" => json!({ "parent": "environments/test", "batches": [{ "activity": {
            "batchId": format!("relay-{environment}-{id}-0123456789"), "outcomes": outcomes,
        } }] }),
        other => panic!("{other} can carry nested values: add a valid request for it"),
    }
}

/// The calls that prepare what a method changes.
fn earlier_methods(method: &str) -> &'static [&'static str] {
    match method {
        "UpdateExperiment" => &["CreateExperiment"],
        "PauseCampaign" | "StopCampaign" => &["CreateCampaign"],
        "ResumeCampaign" => &["CreateCampaign", "PauseCampaign"],
        _ => &[],
    }
}

fn is_write(method: &MethodDescriptor) -> bool {
    method.input().get_field_by_name("request_id").is_some()
        || method.name().starts_with("Report")
        || method.name() == "StreamFacts"
}

struct Client {
    peer: Peer,
    /// The methods whose request or response can hold a nested value.
    methods: Vec<MethodDescriptor>,
}

impl Client {
    async fn connect(fixture: &Fixture) -> Self {
        let pool = DescriptorPool::decode(featureops_proto::DESCRIPTORS).unwrap();
        let mut methods: Vec<_> = pool
            .services()
            .flat_map(|service| service.methods().collect::<Vec<_>>())
            .collect();
        methods.retain(|method| {
            [method.input(), method.output()]
                .iter()
                .any(|message| !paths(message, &[]).is_empty())
        });
        Self {
            peer: Peer::connect(fixture).await,
            methods,
        }
    }

    /// Panics if the response cannot be decoded.
    async fn call(
        &mut self,
        method: &MethodDescriptor,
        request: &DynamicMessage,
    ) -> Result<(), Status> {
        let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
        let mut stream = self.peer.open(&path).await;
        stream.send_last(&request.encode_to_vec());
        let (head, body) = stream.head().await.unwrap().into_parts();
        if let Some(status) = Status::from_header_map(&head.headers) {
            return Err(status);
        }
        let (bytes, code) = rest(body).await.unwrap();
        assert_eq!(code, Some(0), "{path}");
        let response = DynamicMessage::decode(method.output(), &bytes[5..]);
        assert!(response.is_ok(), "the response of {path} cannot be decoded");
        Ok(())
    }

    async fn call_json(&mut self, name: &str, request: Json) -> Result<(), Status> {
        let method = self
            .methods
            .iter()
            .find(|method| method.name() == name)
            .unwrap()
            .clone();
        self.call(
            &method,
            &DynamicMessage::deserialize(method.input(), request).unwrap(),
        )
        .await
    }

    /// Calls every read that can return a nested value, for the environment or for one of its flags.
    async fn read_everything(&mut self, environment: &str, flag: &str) {
        let parent = format!("environments/{environment}");
        let mut answered = 0;
        for method in self.methods.clone() {
            if !["List", "Get", "Search", "EvaluateAll"]
                .iter()
                .any(|verb| method.name().starts_with(verb))
            {
                continue;
            }

            let mut request = DynamicMessage::new(method.input());
            let name = format!("{parent}/flags/{flag}");
            for (field, text) in [
                ("parent", &parent),
                ("environment", &parent),
                ("name", &name),
            ] {
                // Not every request has each of these fields.
                let _ = request.try_set_field_by_name(field, Field::String(text.clone()));
            }

            match self.call(&method, &request).await {
                Ok(()) => answered += 1,
                Err(status) => assert!(
                    matches!(status.code(), Code::InvalidArgument | Code::NotFound),
                    "{}: {status}",
                    method.name()
                ),
            }
        }

        assert!(answered >= 10, "only {answered} reads were answered");
    }
}

/// Takes a backup and a snapshot, and starts a node from each. Both must hold the flag and take writes.
async fn assert_survives_backup_and_restart(fixture: Fixture, flag: &str) {
    let get = v1::GetFlagRequest {
        name: flag.to_owned(),
    };
    let expected = fixture
        .flags()
        .get_flag(get.clone())
        .await
        .unwrap()
        .into_inner();

    let target = tempfile::tempdir().unwrap();
    let file = target.path().join("backup");
    let folder = target.path().join("data");
    let request = v1::StreamBackupRequest::default();

    let mut client = BackupServiceClient::new(fixture.channel.clone());
    let mut frames = client.stream_backup(request).await.unwrap().into_inner();
    let mut draft = Draft::begin(&file, None).unwrap();
    while let Some(frame) = frames.message().await.unwrap() {
        draft.add(&frame).unwrap();
    }
    draft.finish().unwrap();
    let order = Order {
        file,
        folder: folder.clone(),
        node: 1,
        address: String::new(),
        unit_key: None,
    };

    restore(
        &Environment::production(folder),
        order,
        None,
        Options::default(),
    )
    .await
    .unwrap();

    let replica = fixture.node.host().replica.clone();
    let position = replica.read(State::position);
    replica.member().snapshot().await.unwrap();
    reached("no snapshot", async || {
        replica.health().snapshot.filter(|index| *index >= position)
    })
    .await;

    drop((replica, frames, client));

    for fixture in [fixture.restart().await, Fixture::start_in(target).await] {
        assert_eq!(
            fixture
                .flags()
                .get_flag(get.clone())
                .await
                .unwrap()
                .into_inner(),
            expected
        );

        let name = "environments/test/flags/after-restart".to_owned();
        fixture
            .flags()
            .set_flag(set(Flag { name, ..checkout() }))
            .await
            .unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_depth_in_any_write_stops_the_node() {
    let seed = std::env::var("FEATUREOPS_SEED").map_or(1, |seed| seed.parse().unwrap());
    println!("replay with: FEATUREOPS_SEED={seed} cargo test --workspace nesting::");
    let rng = &mut Rng(seed);
    let methods = Client::connect(&Fixture::start().await).await.methods;
    let writes = methods.iter().filter(|method| is_write(method));
    let fields: Vec<_> = writes
        .flat_map(|method| {
            paths(&method.input(), &[])
                .into_iter()
                .map(|path| (method.clone(), path))
        })
        .collect();

    let mut refused_as_too_deep = Vec::new();
    for some_fields in fields.chunks(FIELDS_PER_NODE) {
        refused_as_too_deep.extend(send_every_depth(some_fields, rng).await);
    }

    for field in [
        "CreateSchedule schedule.change.flag.metadata",
        "CreateCampaign campaign.brief.current",
        "ImportMemory entries.effects.value",
    ] {
        assert!(
            refused_as_too_deep
                .iter()
                .any(|refused_field| refused_field == field),
            "{field}: {refused_as_too_deep:#?}"
        );
    }
}

/// Sends each field to a new node at every depth, and returns the fields whose values were too deep to be stored.
async fn send_every_depth(
    fields: &[(MethodDescriptor, Vec<FieldDescriptor>)],
    rng: &mut Rng,
) -> Vec<String> {
    let fixture = Fixture::start().await;
    fixture.run_experiment().await;
    let mut client = Client::connect(&fixture).await;
    let mut refused_as_too_deep = Vec::new();

    for (number, (method, path)) in fields.iter().enumerate() {
        let field = format!(
            "{} {}",
            method.name(),
            path.iter()
                .map(|field| field.name())
                .collect::<Vec<_>>()
                .join(".")
        );

        let environment = format!("e{number}");
        let mut revenue = metric("revenue", v1::metric::Kind::Mean);
        revenue.metric.as_mut().unwrap().name =
            format!("environments/{environment}/metrics/revenue");
        fixture.metrics().set_metric(revenue).await.unwrap();

        // Depth 0 sends the valid request unchanged. Depths rise, so the deepest accepted value stays stored.
        for depth in [0].into_iter().chain(LIMIT - 4..=LIMIT + 1) {
            let id = format!("depth-{depth}");
            let created = client
                .call_json("SetFlag", json!({ "flag": flag(&environment, &id) }))
                .await;
            created.unwrap_or_else(|status| panic!("before {field} at depth {depth}: {status}"));
            for earlier in earlier_methods(method.name()) {
                let request = valid_request(earlier, &environment, &id);
                client.call_json(earlier, request).await.unwrap();
            }

            let request = valid_request(method.name(), &environment, &id);
            let mut request = DynamicMessage::deserialize(method.input(), request).unwrap();
            if depth == 0 {
                client
                    .call(method, &request)
                    .await
                    .unwrap_or_else(|status| panic!("{field}: {status}"));

                continue;
            }

            nest(&mut request, path, depth, rng);
            let mut dry_run = request.clone();
            let predicted = match dry_run.try_set_field_by_name("validate_only", Field::Bool(true))
            {
                Ok(()) if depth == LIMIT => Some(client.call(method, &dry_run).await),
                _ => None,
            };

            let result = client.call(method, &request).await;
            assert_eq!(
                fixture.node.host().replica.health().halted,
                None,
                "{field} at depth {depth}"
            );

            let message = |result: &Result<(), Status>| {
                result
                    .as_ref()
                    .err()
                    .map(|status| status.message().to_owned())
            };

            assert!(
                predicted.is_none_or(|predicted| message(&predicted) == message(&result)),
                "{field}"
            );

            match result {
                Ok(()) => assert!(
                    depth <= LIMIT,
                    "{field}: the request is not {depth} levels deep"
                ),
                Err(_) if depth > LIMIT => {}
                Err(status) => {
                    assert_eq!(
                        status.code(),
                        Code::InvalidArgument,
                        "{field} at depth {depth}: {status}"
                    );

                    if status.message().contains("nested too deeply to be stored") {
                        // In the log, a change request lies one message deeper than other requests.
                        let first = LIMIT - usize::from(method.name().ends_with("Change"));
                        assert!(
                            depth >= first,
                            "{field} is refused although it can be stored"
                        );

                        refused_as_too_deep.push(field.clone());
                    }
                }
            }
        }

        client
            .read_everything(&environment, &format!("depth-{}", LIMIT - 1))
            .await;
    }

    let state = fixture.node.host().replica.copy();
    assert_eq!(
        <State as Fold>::decode(&Fold::encode(&state))
            .unwrap()
            .digest(),
        state.digest()
    );

    drop(client);
    assert_survives_backup_and_restart(fixture, "environments/e0/flags/depth-0").await;
    refused_as_too_deep
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_deepest_values_survive_the_commands_that_copy_them() {
    let fixture = Fixture::start().await;
    let mut client = Client::connect(&fixture).await;

    // Objects take the most messages per level.
    let objects = |levels| {
        let wrap = |inner, _| Struct {
            fields: [("k".to_owned(), Kind::StructValue(inner).into())].into(),
        };
        Some((0..levels).fold(Struct::default(), wrap))
    };

    let mut deepest = checkout();
    for levels in (30..=33).rev() {
        deepest.metadata = objects(levels);
        if fixture.flags().set_flag(set(deepest.clone())).await.is_ok() {
            break;
        }
    }

    let scheduled = Flag {
        metadata: objects(29),
        ..Flag::default()
    };

    let mut schedules = ScheduleServiceClient::new(fixture.channel.clone());
    let time = Some((SystemTime::now() + Duration::from_secs(3)).into());

    // They run in the order of their names. The first copies the flag's own metadata into its entry.
    for path in ["description", "metadata"] {
        let update_mask = Some(FieldMask {
            paths: vec![path.to_owned()],
        });
        let change = v1::ScheduledChange {
            base: None,
            flag: Some(scheduled.clone()),
            update_mask,
        };

        let schedule = Some(v1::Schedule {
            name: format!("environments/test/schedules/{path}"),
            flag: "checkout".to_owned(),
            time,
            action: Some(schedule::Action::Change(change)),
            ..Default::default()
        });

        schedules
            .create_schedule(v1::CreateScheduleRequest {
                schedule,
                ..Default::default()
            })
            .await
            .unwrap();
    }

    let stored = || {
        fixture
            .node
            .host()
            .replica
            .read(|state| state.flag("test", "checkout"))
            .unwrap()
    };

    reached("the schedules did not run", async || {
        (stored().metadata == scheduled.metadata).then_some(())
    })
    .await;

    assert_eq!(stored().flag_version, 3);

    let revert = v1::RevertFlagRequest {
        name: checkout().name,
        to_version: 1,
        ..Default::default()
    };

    assert_eq!(
        fixture
            .flags()
            .revert_flag(revert)
            .await
            .unwrap()
            .into_inner()
            .metadata,
        deepest.metadata
    );

    let mut environments = EnvironmentServiceClient::new(fixture.channel.clone());
    let from = "environments/test".to_owned();
    let to = "environments/copy".to_owned();
    let target = json!({ "environment": { "name": to } });
    client.call_json("SetEnvironment", target).await.unwrap();
    environments
        .promote_flags(v1::PromoteFlagsRequest {
            from,
            to,
            ..Default::default()
        })
        .await
        .unwrap();

    // An import carries its values as text, so the descriptors do not show them.
    let mut imported = 0;
    for levels in 28..=35 {
        let deep = (0..levels).fold(json!({}), |inner, _| json!({ "k": inner }));
        let flag = |variant: &Json, metadata: &Json| json!({ "state": "ENABLED", "variants": { "on": variant }, "defaultVariant": "on", "metadata": metadata });
        for document in [
            json!({ "flags": { "variant": flag(&deep, &json!({})) } }),
            json!({ "flags": { "metadata": flag(&json!({}), &deep) } }),
            json!({ "flags": {}, "metadata": deep }),
        ] {
            let request =
                json!({ "parent": "environments/copy", "document": document.to_string() });
            match client.call_json("ImportFlags", request).await {
                Ok(()) => imported += 1,
                Err(status) => assert_eq!(
                    status.code(),
                    Code::InvalidArgument,
                    "{levels} levels: {status}"
                ),
            }
        }
    }

    assert!(
        (3..24).contains(&imported),
        "{imported} of 24 imports succeeded"
    );

    for (environment, flag) in [
        ("test", "checkout"),
        ("copy", "checkout"),
        ("copy", "variant"),
    ] {
        client.read_everything(environment, flag).await;
    }

    drop((client, schedules, environments));
    assert_survives_backup_and_restart(fixture, "environments/copy/flags/checkout").await;
}
