//! Reads what a relay may know of an environment.

use featureops_core::access::grant::Grant;
use featureops_core::publish::publisher::{READ_MAX, read_pages};
use featureops_evaluation::StickyArms as _;
use featureops_evaluation::internal::shipped_experiments;
use featureops_proto::internal::flag::for_relays;
use featureops_proto::log::TokenRecord;
use featureops_proto::v1::token::Role;
use featureops_proto::v1::{RelayCaller, RelayRules, Token};
use featureops_proto::{Collection, id_of};
use featureops_state::MAX_SEGMENTS;
use prost::Message as _;
use xxhash_rust::xxh3::xxh3_64;

use crate::connectors::features;
use crate::host::Host;

/// A token with only the rights that it has at a relay, where `view` reads only the metrics. The relay's own has none, but shows that tokens are needed.
fn caller(record: &TokenRecord, environment: &str) -> Option<RelayCaller> {
    let grant = Grant::of(record).filter(|grant| grant.covers(environment))?;
    let roles = [Role::Evaluate, Role::Track, Role::Browser, Role::View]
        .into_iter()
        .filter(|role| grant.roles().contains(role));
    let token = Token {
        name: format!("tokens/{}", record.token),
        key_id: record.key_id.clone(),
        roles: roles.map(i32::from).collect(),
        environments: vec![environment.to_owned()],
        flag_prefix: grant.flag_prefix().to_owned(),
        client_flags_only: grant.client_flags_only(),
        expire_time: record.definition.as_ref()?.expire_time,
        ..Token::default()
    };

    let is_needed = !token.roles.is_empty() || grant.roles().contains(&Role::Relay);
    is_needed.then(|| RelayCaller {
        token: Some(token),
        secret_hash: record.secret_hash.clone(),
    })
}

/// The rules and their digest.
pub fn read(host: &Host, environment: &str) -> (RelayRules, u64) {
    let mut rules = RelayRules {
        context: Some(host.fronts.overlay.values().clone()),
        ..RelayRules::default()
    };

    read_pages(
        &host.replica,
        |state, after| state.flags(environment, after, READ_MAX, true),
        |flag| id_of(&flag.name, Collection::Flags).to_owned(),
        |flag| rules.flags.push(for_relays(flag)),
    );

    // After the flags, so that every segment that they name is there.
    host.replica.read(|state| {
        rules.environment = Some(state.environment(environment));
        rules.segments = state.segments(environment, "", MAX_SEGMENTS);
        rules.callers = state
            .token_secrets()
            .filter_map(|record| caller(&record, environment))
            .collect();
    });

    let published = host.publisher.load();
    let snapshot = &published.snapshot;
    let registry = &published.registry;
    for flag in snapshot.flags(environment) {
        if snapshot.depends_on(flag, &|name| features::provides(host, name), &|_| false) {
            rules.enriched_flags.push(flag.key().to_owned());
        }
        let exposes = |number: &u32| {
            registry
                .experiment_by_number(*number)
                .is_some_and(|experiment| experiment.bulk_exposes)
        };

        rules.bulk_experiments.extend(
            flag.experiment()
                .into_iter()
                .chain(shipped_experiments(flag))
                .filter(exposes),
        );

        rules
            .personal_experiments
            .extend(flag.experiment().filter(|experiment_number| {
                registry.covers(*experiment_number) || registry.has_links(*experiment_number)
            }));
    }

    rules.bulk_experiments.sort_unstable();
    rules.personal_experiments.sort_unstable();
    let personal = rules.personal_experiments.iter().copied();
    rules.linked_experiments = personal
        .filter(|number| !registry.covers(*number))
        .collect();
    let digest = xxh3_64(&rules.encode_to_vec());
    (rules, digest)
}
