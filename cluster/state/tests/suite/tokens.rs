//! Tokens in the state machine: the first is an admin, who may make which, what expires, and that nobody acts without one once there are.

use featureops_proto::log::{self, CreateToken, RevokeToken, entry};
use featureops_proto::timestamp;
use featureops_proto::v1::token::Role;
use featureops_proto::v1::{self, Principal, Token};
use featureops_state::store::{CLUSTER, put_record};
use featureops_state::{Effect, FEATURE_LEVEL, MAX_TOKENS, ROLLING_LEVEL, State};

use crate::driver::{Driver, agent, done, human, refusal, system};

fn verified(principal: Principal) -> Principal {
    Principal {
        verified: true,
        ..principal
    }
}

fn token(id: &str, roles: &[Role]) -> Token {
    let roles = roles.iter().map(|role| *role as i32).collect();
    Token {
        name: format!("tokens/{id}"),
        roles,
        ..Token::default()
    }
}

/// With a key of its own.
fn create(token: Token) -> entry::Command {
    let key_id = format!(
        "{:016x}",
        token
            .name
            .bytes()
            .fold(7_u64, |a, b| a.wrapping_mul(131) ^ u64::from(b))
    );
    entry::Command::CreateToken(CreateToken {
        token: Some(token),
        secret_hash: vec![1; 32],
        key_id,
        overlap_seconds: None,
    })
}

fn revoke(id: &str) -> entry::Command {
    entry::Command::RevokeToken(RevokeToken {
        name: format!("tokens/{id}"),
    })
}

/// With an admin named root.
fn with_root() -> Driver {
    let mut driver = Driver::new();
    driver.done(create(token("root", &[Role::Admin])));
    driver
}

#[test]
fn the_first_token_is_an_admin_of_everything_for_ever() {
    let mut d = Driver::new();
    let scoped = Token {
        environments: vec!["production".into()],
        ..token("a", &[Role::Admin])
    };

    let ending = Token {
        expire_time: Some(timestamp(d.now_ms + 1_000)),
        ..token("a", &[Role::Admin])
    };

    for other in [token("a", &[Role::Edit]), scoped, ending] {
        assert_eq!(d.refused(create(other)), "WRONG_STATE");
    }
    assert_eq!(
        refusal(d.command_as(agent(), create(token("a", &[Role::Admin])))).code,
        "NOT_PERMITTED"
    );

    let before = d.state.digest();
    d.done(create(token("root", &[Role::Admin])));
    assert_ne!(d.state.digest(), before);
    assert!(d.effects.contains(&Effect::TokensChanged));
}

#[test]
fn once_there_are_tokens_nobody_acts_without_one() {
    let mut d = with_root();
    let set = || entry::Command::SetFlag(log::SetFlag::default());
    let said = refusal(d.command_as(human("root"), set()));
    assert_eq!(
        (said.code.as_str(), said.field.as_str()),
        ("NOT_PERMITTED", "principal")
    );
    assert_eq!(
        refusal(d.command_as(verified(human("root")), set())).code,
        "INVALID_ARGUMENT"
    );
    // The node's own work goes on.
    assert_ne!(refusal(d.command_as(system(), set())).code, "NOT_PERMITTED");
}

#[test]
fn a_token_that_is_gone_acts_no_more_by_a_node_that_lags_nor_by_what_it_scheduled() {
    let mut d = Driver::new();
    d.furnish();
    d.done(create(token("root", &[Role::Admin])));
    let root = || verified(human("root"));
    let anna = || verified(human("anna"));
    let ending = Token {
        expire_time: Some(timestamp(d.now_ms + 60_000)),
        ..token("bert", &[Role::Edit])
    };

    done(d.command_as(root(), create(token("anna", &[Role::Edit]))));
    done(d.command_as(root(), create(ending)));
    let schedule = |driver: &Driver| v1::Schedule {
        name: "environments/production/schedules/s".to_owned(),
        flag: "checkout".to_owned(),
        time: Some(timestamp(driver.now_ms + 5_000)),
        action: Some(v1::schedule::Action::Archive(true)),
        ..v1::Schedule::default()
    };

    let made = log::CreateSchedule {
        schedule: Some(schedule(&d)),
    };
    done(d.command_as(anna(), entry::Command::CreateSchedule(made)));
    done(d.command_as(root(), revoke("anna")));
    let set = || entry::Command::SetFlag(log::SetFlag::default());
    assert_eq!(refusal(d.command_as(anna(), set())).code, "NOT_PERMITTED");
    assert_eq!(
        refusal(d.command_as(verified(human("bert")), set())).code,
        "INVALID_ARGUMENT"
    );

    d.tick(61_000);
    assert_eq!(
        refusal(d.command_as(verified(human("bert")), set())).code,
        "NOT_PERMITTED"
    );

    let etag = d.state.flag("production", "checkout").unwrap().etag;
    let name = schedule(&d).name;
    d.command_as(
        system(),
        entry::Command::ExecuteSchedule(log::ExecuteSchedule {
            name,
            etag,
            ..Default::default()
        }),
    );

    let schedule = d.state.schedule("production", "s").unwrap();
    assert_eq!(
        schedule.state(),
        v1::schedule::State::Failed,
        "{}",
        schedule.reason
    );

    assert!(!d.state.flag("production", "checkout").unwrap().archived);
}

/// With flags and an admin named root.
fn furnished_at(feature_level: u32) -> Driver {
    let mut d = Driver::new();
    d.raise(feature_level);
    d.furnish();
    d.done(create(token("root", &[Role::Admin])));
    d
}

#[test]
fn what_was_scheduled_takes_what_its_author_may_when_it_is_due() {
    let root = || verified(human("root"));
    let anna = || verified(human("anna"));
    let elsewhere = Token {
        environments: vec!["staging".into()],
        ..token("anna", &[Role::Edit])
    };

    let other_flags = Token {
        flag_prefix: "search-".into(),
        ..token("anna", &[Role::Edit])
    };

    let cases = [
        (3, token("anna", &[Role::View, Role::Approve]), true),
        (3, elsewhere.clone(), true),
        (3, other_flags, true),
        (3, token("anna", &[Role::Edit]), false),
        // As the release before applies it, which may be another member's.
        (2, elsewhere, false),
    ];

    for (number, (feature_level, later, is_refused)) in cases.into_iter().enumerate() {
        let mut d = furnished_at(feature_level);
        done(d.command_as(root(), create(token("anna", &[Role::Edit]))));
        let name = format!("environments/production/schedules/s{number}");
        let schedule = v1::Schedule {
            name: name.clone(),
            flag: "checkout".to_owned(),
            time: Some(timestamp(d.now_ms + 5_000)),
            action: Some(v1::schedule::Action::Archive(true)),
            ..v1::Schedule::default()
        };

        let made = log::CreateSchedule {
            schedule: Some(schedule),
        };
        done(d.command_as(anna(), entry::Command::CreateSchedule(made)));
        done(d.command_as(root(), revoke("anna")));
        done(d.command_as(root(), create(later)));
        d.tick(6_000);
        let etag = d.state.flag("production", "checkout").unwrap().etag;
        let execute = log::ExecuteSchedule {
            name,
            etag,
            ..Default::default()
        };

        d.command_as(system(), entry::Command::ExecuteSchedule(execute));
        let found = d
            .state
            .schedule("production", &format!("s{number}"))
            .unwrap();

        assert_eq!(
            found.reason.contains("the author's token"),
            is_refused,
            "{number}: {found:?}"
        );

        assert_eq!(
            d.state.flag("production", "checkout").unwrap().archived,
            !is_refused,
            "{number}"
        );
    }
}

#[test]
fn what_a_tripped_flag_serves_is_changed_by_whoever_may_resume_it() {
    let refused = refusal(change_what_is_served_under_a_trip(3, "editor"));
    assert_eq!(
        (refused.code.as_str(), refused.field.as_str()),
        ("NOT_PERMITTED", "flag.safe_variant")
    );
    done(change_what_is_served_under_a_trip(3, "operator"));
    // What the release before acknowledged stands when its log is applied again.
    done(change_what_is_served_under_a_trip(2, "editor"));
}

fn change_what_is_served_under_a_trip(feature_level: u32, who: &str) -> log::Reply {
    let mut d = furnished_at(feature_level);
    for (id, role) in [("editor", Role::Edit), ("operator", Role::Operate)] {
        done(d.command_as(
            verified(human("root")),
            create(token(id, &[Role::Edit, role])),
        ));
    }

    let name = "environments/production/flags/checkout".to_owned();
    let trip = log::TripFlag {
        name,
        reason: "errors".to_owned(),
        ..Default::default()
    };

    done(d.command_as(verified(human("operator")), entry::Command::TripFlag(trip)));
    let held = d.state.flag("production", "checkout").unwrap();
    let other = held
        .variants
        .keys()
        .find(|variant| Some(*variant) != held.safe_variant.as_ref())
        .cloned();

    let flag = v1::Flag {
        safe_variant: other,
        ..held
    };

    let set = log::SetFlag {
        flag: Some(flag),
        etag: String::new(),
    };

    d.command_as(verified(human(who)), entry::Command::SetFlag(set))
}

#[test]
fn only_an_admin_of_everything_manages_tokens() {
    let mut d = with_root();
    let root = || verified(human("root"));
    let scoped = Token {
        environments: vec!["staging".into()],
        ..token("local-admin", &[Role::Admin])
    };

    let prefixed = Token {
        flag_prefix: "a-".into(),
        ..token("team-admin", &[Role::Admin])
    };

    let ending = Token {
        expire_time: Some(timestamp(d.now_ms + 5_000)),
        ..token("guest", &[Role::Admin])
    };

    for made in [
        scoped,
        prefixed,
        ending,
        token("editor", &[Role::Edit, Role::Approve, Role::Operate]),
    ] {
        done(d.command_as(root(), create(made)));
    }

    for other in ["local-admin", "team-admin", "editor", "nobody"] {
        let tried = d.command_as(
            verified(human(other)),
            create(token("mine", &[Role::Admin])),
        );

        assert_eq!(refusal(tried).code, "NOT_PERMITTED", "{other}");
        assert_eq!(
            refusal(d.command_as(verified(human(other)), revoke("root"))).code,
            "NOT_PERMITTED",
            "{other}"
        );
    }

    done(d.command_as(
        verified(human("guest")),
        create(token("last-hour", &[Role::View])),
    ));

    d.tick(6_000);
    assert!(d.state.token("guest").unwrap().expired);
    let late = d.command_as(
        verified(human("guest")),
        create(token("later", &[Role::View])),
    );

    assert_eq!(refusal(late).code, "NOT_PERMITTED");
}

#[test]
fn a_token_leaves_thirty_days_after_it_expired() {
    const DAY_MS: i64 = 86_400_000;
    let mut d = Driver::new();
    d.raise(7);
    d.done(create(token("root", &[Role::Admin])));
    for (id, days) in [("old", 1), ("recent", 3)] {
        let expire_time = Some(timestamp(d.now_ms + days * DAY_MS));
        done(d.command_as(
            verified(human("root")),
            create(Token {
                expire_time,
                ..token(id, &[Role::View])
            }),
        ));
    }

    for _ in 0..32 {
        d.tick(DAY_MS);
    }
    done(d.command_as(verified(human("root")), create(token("new", &[Role::View]))));
    assert_eq!(
        ["old", "recent", "root"].map(|id| d.state.token(id).is_some()),
        [false, true, true]
    );
}

#[test]
fn what_cannot_be_kept_is_refused_by_its_field() {
    let mut d = with_root();
    let base = || token("x", &[Role::Edit]);
    for (field, bad) in [
        (
            "token.name",
            Token {
                name: "x".into(),
                ..base()
            },
        ),
        (
            "token.name",
            Token {
                name: "tokens/a b".into(),
                ..base()
            },
        ),
        (
            "token.name",
            Token {
                name: "tokens/root".into(),
                ..base()
            },
        ),
        ("token.roles", token("x", &[])),
        (
            "token.roles",
            Token {
                roles: vec![99],
                ..base()
            },
        ),
        (
            "token.roles",
            Token {
                roles: vec![0],
                ..base()
            },
        ),
        ("token.roles", token("x", &[Role::Agent, Role::Approve])),
        ("token.roles", token("x", &[Role::Agent, Role::Admin])),
        ("token.roles", token("x", &[Role::Join, Role::View])),
        (
            "token.roles",
            Token {
                environments: vec!["p".into()],
                ..token("x", &[Role::Join])
            },
        ),
        ("token.expire_time", token("x", &[Role::Join])),
        (
            "token.environments",
            Token {
                environments: vec!["a/b".into()],
                ..base()
            },
        ),
        (
            "token.environments",
            Token {
                environments: (0..17).map(|number| format!("e{number}")).collect(),
                ..base()
            },
        ),
        (
            "token.flag_prefix",
            Token {
                flag_prefix: "a b".into(),
                ..base()
            },
        ),
        (
            "token.expire_time",
            Token {
                expire_time: Some(timestamp(d.now_ms - 1)),
                ..base()
            },
        ),
        (
            "token.description",
            Token {
                description: "x".repeat(513),
                ..base()
            },
        ),
    ] {
        let said = refusal(d.command_as(verified(human("root")), create(bad)));
        assert_eq!(said.field, field, "{said:?}");
    }

    let weak = CreateToken {
        token: Some(base()),
        secret_hash: vec![1; 31],
        key_id: "0".repeat(16),
        overlap_seconds: None,
    };

    let said = refusal(d.command_as(verified(human("root")), entry::Command::CreateToken(weak)));
    assert_eq!(said.field, "secret_hash");
}

#[test]
fn a_token_of_the_role_join_lets_nodes_in_until_it_ends_or_is_revoked() {
    use featureops_state::JoinRefused;
    let mut d = with_root();
    let ends = |ms| Token {
        expire_time: Some(timestamp(ms)),
        ..token("door", &[Role::Join])
    };

    done(d.command_as(verified(human("root")), create(ends(d.now_ms + 5_000))));
    let key_id = d.state.token("door").unwrap().key_id;
    let root_key = d.state.token("root").unwrap().key_id;
    assert_eq!(d.state.join_token(&key_id).unwrap().token, "door");
    assert!(
        matches!(d.state.join_token(&root_key), Err(JoinRefused::Role(record)) if record.token == "root")
    );
    assert_eq!(d.state.join_token("0"), Err(JoinRefused::Unknown));
    d.tick(6_000);
    assert!(matches!(
        d.state.join_token(&key_id),
        Err(JoinRefused::Expired(_))
    ));

    done(d.command_as(verified(human("root")), revoke("door")));
    assert_eq!(d.state.join_token(&key_id), Err(JoinRefused::Unknown));
}

#[test]
fn the_last_admin_of_everything_leaves_last() {
    let mut d = with_root();
    let root = || verified(human("root"));
    done(d.command_as(root(), create(token("viewer", &[Role::View]))));
    assert_eq!(
        refusal(d.command_as(root(), revoke("root"))).code,
        "WRONG_STATE"
    );
    assert_eq!(
        refusal(d.command_as(root(), revoke("nobody"))).code,
        "NOT_FOUND"
    );
    done(d.command_as(root(), revoke("viewer")));
    done(d.command_as(root(), revoke("root")));
    assert!(!d.state.has_tokens());
    // Whoever lost them all is let in by the node itself, in its own name.
    done(d.command_as(system(), create(token("root", &[Role::Admin]))));
}

#[test]
fn tokens_are_bounded_and_outlive_a_snapshot() {
    let mut d = with_root();
    let root = || verified(human("root"));
    for n in 1..MAX_TOKENS {
        done(d.command_as(root(), create(token(&format!("t{n}"), &[Role::View]))));
    }
    assert_eq!(
        refusal(d.command_as(root(), create(token("more", &[Role::View])))).code,
        "LIMIT_REACHED"
    );
    d.state.check().unwrap();
    let restored = State::from_sections(&d.state.sections()).unwrap();
    assert_eq!(restored.digest(), d.state.digest());
    assert_eq!(restored.tokens("", MAX_TOKENS + 1).len(), MAX_TOKENS);
}

#[test]
fn from_level_4_only_an_explicit_command_turns_authentication_off() {
    let disable = || {
        entry::Command::RevokeLastToken(RevokeToken {
            name: "tokens/root".into(),
        })
    };

    let root = || verified(human("root"));
    assert_eq!(
        refusal(with_root().command_as(root(), disable())).code,
        "FEATURE_LEVEL_TOO_LOW"
    );

    let mut d = Driver::new();
    d.raise(4);
    d.done(create(token("root", &[Role::Admin])));
    let expiring = Token {
        expire_time: Some(timestamp(d.now_ms + 1_000)),
        ..token("temporary", &[Role::Admin])
    };

    done(d.command_as(root(), create(expiring)));
    d.tick(2_000);
    for command in [revoke("root"), disable()] {
        assert_eq!(refusal(d.command_as(root(), command)).code, "WRONG_STATE");
    }
    done(d.command_as(root(), revoke("temporary")));
    assert_eq!(
        refusal(d.command_as(root(), revoke("root"))).code,
        "WRONG_STATE"
    );

    assert!(d.state.has_tokens());
    done(d.command_as(root(), disable()));
    assert!(!d.state.has_tokens());
}

/// A team's members after the raise. Of its tokens, `anna` stands, `bert` was revoked, and `next` was never created.
fn members_after_the_raise(later_audit_records: usize) -> Vec<String> {
    let mut d = Driver::new();
    d.raise(ROLLING_LEVEL);
    d.done(create(token("root", &[Role::Admin])));
    let root = || verified(human("root"));
    let team = v1::Team {
        members: ["anna", "bert", "next", "cleo@example.com", "group:shop"]
            .map(str::to_owned)
            .into(),
        ..v1::Team::default()
    };
    for command in [
        create(token("anna", &[Role::Edit])),
        create(token("bert", &[Role::Edit])),
        put_record(CLUSTER, "shop", &team, ""),
        revoke("bert"),
    ] {
        done(d.command_as(root(), command));
    }
    for _ in 0..later_audit_records {
        refusal(d.command_as(root(), revoke("next")));
    }
    assert_eq!(d.state.teams_listing("bert"), ["shop"]);

    let raise = log::RaiseLevel {
        feature_level: FEATURE_LEVEL,
        members: vec![log::MemberLevel {
            node: 1,
            release: String::new(),
            feature_level: FEATURE_LEVEL,
        }],
        lost_guardrails: Vec::new(),
    };
    done(d.command_as(system(), entry::Command::RaiseLevel(raise)));
    let stored = d.state.stored::<v1::Team>(CLUSTER, "shop");
    stored.unwrap().value.members
}

#[test]
fn the_raise_takes_revoked_tokens_off_their_teams() {
    assert_eq!(
        members_after_the_raise(1),
        ["anna", "next", "cleo@example.com", "group:shop"]
    );
}

#[test]
fn the_raise_trusts_no_unknown_token_once_the_audit_log_has_dropped_records() {
    assert_eq!(
        members_after_the_raise(100_000),
        ["anna", "cleo@example.com", "group:shop"]
    );
}
