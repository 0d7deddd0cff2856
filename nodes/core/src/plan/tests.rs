//! Plans edits against the real state machine.

use featureops_proto::internal::flag::fixed_variant;
use featureops_proto::log::entry::Command;
use featureops_proto::log::{self, Entry, reply};
use featureops_proto::v1::{self, ValueType};
use featureops_state::{FEATURE_LEVEL, State};
use featureops_text::rule::parse_rule;
use prost::Message as _;

use super::*;

const NAME: &str = "environments/p/flags/size";

/// Lists of rules. A semicolon separates two rules, which are numbered by their place.
const RULES: [&str; 10] = [
    "",
    "always -> split large=20%,small=80%",
    "always -> sticky large=65%,small=35% by account",
    "always -> large",
    r#"always -> split small=60%,large=40% hashed unleash "size""#,
    r#"country = "SE" -> small; always -> split large=45%,small=55%"#,
    r#"country = "SE" -> sticky large=10%,small=90%; always -> split large=70%,small=30%"#,
    "always -> sticky large=30%,medium=30%,small=40%",
    "always -> split large=0%,small=100%",
    "always -> sticky small=75%,large=25%",
];

struct Cluster {
    state: State,
    position: u64,
}

impl Cluster {
    /// A cluster with the flag of [`sizes`].
    fn new() -> Self {
        let mut cluster = Self {
            state: State::new(),
            position: 0,
        };
        cluster.run(Command::Initialize(log::Initialize {
            cluster: "c".to_owned(),
            unit_key_id: 7,
            receipt_key: Some(log::ReceiptKey {
                id: 1,
                key: vec![1; 16],
            }),
            now_ms: 1_780_272_000_000,
            feature_level: FEATURE_LEVEL,
        }));
        cluster.write(&sizes(""));
        cluster
    }

    fn run(&mut self, command: Command) {
        let entry = Entry {
            principal: Some(v1::Principal {
                kind: v1::principal::Kind::Human.into(),
                id: "ada".to_owned(),
                verified: false,
            }),
            command: Some(command),
            ..Entry::default()
        };

        self.position += 1;
        let reply = self
            .state
            .apply(self.position, &entry.encode_to_vec(), &mut Vec::new())
            .unwrap();
        let is_refused = matches!(reply.result, Some(reply::Result::Refusal(_)));
        assert!(!is_refused, "{reply:?}");
    }

    fn current(&self) -> Current {
        Current::of(&self.state, "p", "size")
    }

    fn flag(&self) -> Flag {
        self.current().flag.unwrap()
    }

    /// Writes a whole definition, and checks what the plan has promised.
    fn write(&mut self, flag: &Flag) {
        let mut current = self.current();
        let planned = plan(Base::Current, whole(flag), &current).unwrap();
        let again = plan(Base::Current, whole(&planned.write), &current).unwrap();
        assert_eq!(again.stored, planned.stored, "planned twice: {flag:?}");

        let of_handler = Current::for_write(&self.state, "p", "size", flag);
        let write = checked_write(whole(flag), &of_handler).unwrap();
        assert_eq!(write, planned.write);

        self.run(Command::SetFlag(log::SetFlag {
            flag: Some(planned.write),
            etag: String::new(),
        }));
        assert_eq!(definition::without_log(self.flag()), planned.stored);

        current.advance(&planned.stored);
        assert_eq!(current.draws, self.current().draws, "{flag:?}");
    }
}

/// A flag without a variant named `off`, so that its safe variant means off.
fn sizes(rules: &str) -> Flag {
    let variant = |name: &str| (name.to_owned(), prost_types::Value::from(name));
    let rule = |(at, text): (usize, &str)| parse_rule(text, &format!("rule-{}", at + 1)).unwrap();
    Flag {
        name: NAME.to_owned(),
        r#type: ValueType::String.into(),
        variants: ["small", "medium", "large"].map(variant).into(),
        default_variant: Some("small".to_owned()),
        safe_variant: Some("small".to_owned()),
        rules: rules.split_terminator("; ").enumerate().map(rule).collect(),
        ..Flag::default()
    }
}

fn turned_off() -> Flag {
    Flag {
        disabled: true,
        disabled_serves_safe: true,
        ..sizes("")
    }
}

fn whole(flag: &Flag) -> Wanted<'_> {
    Wanted {
        flag,
        paths: None,
        source: Source::Written,
    }
}

fn holding(flag: Flag) -> Current {
    Current {
        flag: Some(flag),
        ..Current::default()
    }
}

/// What a write of one field stores.
fn with_field(held: &Flag, path: &str, written: &Flag) -> Flag {
    let paths = [path.to_owned()];
    let wanted = Wanted {
        paths: Some(paths.as_slice()),
        ..whole(written)
    };
    let planned = plan(Base::Current, wanted, &holding(held.clone()));
    planned.unwrap().stored
}

fn with_safe_large(flag: Flag) -> Flag {
    Flag {
        safe_variant: Some("large".to_owned()),
        ..flag
    }
}

fn served(flag: &Flag) -> Option<&str> {
    fixed_variant(flag).map(String::as_str)
}

#[test]
fn a_plan_predicts_what_is_stored_after_any_two_edits() {
    for first in RULES {
        for second in RULES {
            let mut cluster = Cluster::new();
            for rules in [first, second, RULES[1], first] {
                cluster.write(&sizes(rules));
            }
        }
    }
}

#[test]
fn repeating_a_write_changes_nothing() {
    for first in RULES {
        for second in RULES {
            let mut cluster = Cluster::new();
            for rules in [first, "always -> large", second, RULES[6], first] {
                cluster.write(&sizes(rules));
                let stored = definition::without_log(cluster.flag());
                cluster.write(&sizes(rules));
                let again = definition::without_log(cluster.flag());
                assert_eq!(again, stored, "{rules} among {first} and {second}");
            }
        }
    }
}

/// The variant of each bucket of the flag's first rule.
fn buckets(flag: &Flag) -> Vec<&str> {
    let split = draws::split_of(&flag.rules[0]).unwrap();
    let mut runs = Vec::from_iter(split.runs.iter().map(|run| (run.arm as usize, run.length)));
    if runs.is_empty() {
        let weights = split.variants.iter().map(|part| part.weight_basis_points);
        runs.extend(weights.enumerate());
    }
    let named = |(arm, length): (usize, u32)| {
        std::iter::repeat_n(split.variants[arm].variant.as_str(), length as usize)
    };
    runs.into_iter().flat_map(named).collect()
}

#[test]
fn a_variant_of_a_plain_split_keeps_its_users_unless_its_share_falls() {
    const VARIANTS: [&str; 3] = ["small", "medium", "large"];
    const SHARES: [[u32; 3]; 5] = [
        [80, 10, 10],
        [60, 20, 20],
        [50, 0, 50],
        [30, 0, 70],
        [20, 45, 35],
    ];
    const ORDERS: [[usize; 3]; 6] = [
        [0, 1, 2],
        [0, 2, 1],
        [1, 0, 2],
        [1, 2, 0],
        [2, 0, 1],
        [2, 1, 0],
    ];
    let plain = |shares: [u32; 3], order: [usize; 3]| {
        let parts = order.map(|at| format!("{}={}%", VARIANTS[at], shares[at]));
        sizes(&format!("always -> split {}", parts.join(",")))
    };

    for first in SHARES {
        for order in ORDERS {
            let mut cluster = Cluster::new();
            cluster.write(&plain(first, ORDERS[0]));
            let mut had = first;
            for shares in SHARES {
                let before = cluster.flag();
                let written = plain(shares, order);
                cluster.write(&written);
                let after = definition::without_log(cluster.flag());

                let falls = |variant: &str| {
                    (0..3).any(|at| VARIANTS[at] == variant && shares[at] < had[at])
                };
                let mut moves = buckets(&before).into_iter().zip(buckets(&after));
                assert!(
                    moves.all(|(old, new)| old == new || falls(old)),
                    "{had:?} to {shares:?} in the order {order:?}"
                );
                had = shares;

                // Neither the file that was written nor an export of the result changes anything.
                for flag in [&written, &after] {
                    let wanted = Wanted {
                        source: Source::File { said: None },
                        ..whole(flag)
                    };
                    let again = plan(Base::Current, wanted, &cluster.current()).unwrap();
                    assert_eq!(again.stored, after);
                }
            }
        }
    }
}

#[test]
fn a_plain_split_that_names_another_products_hash_has_that_products_ranges() {
    let hashed = |shares: &str| {
        sizes(&format!(
            r#"always -> split {shares} hashed unleash "size""#
        ))
    };
    let mut cluster = Cluster::new();
    cluster.write(&hashed("large=10%,medium=10%,small=80%"));
    let raised = hashed("large=20%,medium=20%,small=60%");
    cluster.write(&raised);
    assert_eq!(cluster.flag().rules, raised.rules);
}

#[test]
fn a_files_plain_split_that_was_stored_as_sticky_is_no_edit_of_a_colleagues() {
    use parts::{Applied, TARGETING, compare, digests};

    let said = sizes("all: always -> split small=50%,large=50%");
    let file = sizes("all: always -> split small=40%,large=60%");
    let live = sizes("b: plan = 2 -> medium; all: always -> sticky small=50%,large=50%");
    let applied = Applied {
        said: &digests(&said),
        here: &digests(&said),
        flag: Some(&said),
    };
    let file_side = (&file, &digests(&file));
    let part = compare(TARGETING, &applied, file_side, (&live, &digests(&live)));

    let both = sizes("b: plan = 2 -> medium; all: always -> split small=40%,large=60%");
    let merged = part.merged.unwrap();
    assert_eq!((merged.value, merged.conflicts), (both, vec![]));
}

#[test]
fn a_new_rule_conflicts_with_a_decrease_for_everyone_that_it_would_undo() {
    let rest = |large: u32| {
        let small = 100 - large;
        sizes(&format!(
            "rest: always -> sticky large={large}%,small={small}%"
        ))
    };
    let released = Flag {
        default_variant: Some("large".to_owned()),
        ..sizes("")
    };

    for (read, now, serve, overtakes) in [
        (rest(30), rest(0), "sticky large=50%,small=50%", true),
        (rest(30), rest(5), "large", true),
        (rest(30), rest(5), "sticky large=5%,small=95%", false),
        (rest(30), rest(5), "small", false),
        (rest(30), rest(40), "large", false),
        (
            released.clone(),
            rest(5),
            "sticky large=50%,small=50%",
            true,
        ),
        (released, sizes(""), "sticky large=50%,small=50%", true),
    ] {
        let mut edited = read.clone();
        let added = parse_rule(&format!("plan = 1 -> {serve}"), "new").unwrap();
        edited.rules.insert(0, added);

        let planned = plan(Base::Read(&read), whole(&edited), &holding(now)).unwrap();
        let expected = overtakes.then(|| Conflict::RuleOvertakes("new".to_owned()));
        assert_eq!(planned.conflicts, Vec::from_iter(expected), "{serve}");
    }
}

#[test]
fn an_attribute_that_its_reader_has_removed_stays_away_when_the_write_is_planned_again() {
    let mut cluster = Cluster::new();
    cluster.write(&sizes(RULES[2]));
    let read = cluster.flag();
    let edited = sizes("always -> sticky large=65%,small=35%");

    for (source, expected) in [
        (Source::Written, "account"),
        (Source::Edited { read: &read }, ""),
    ] {
        let wanted = Wanted {
            source,
            ..whole(&edited)
        };
        let planned = plan(Base::Read(&read), wanted, &cluster.current()).unwrap();
        cluster.write(&planned.write);

        let stored = cluster.flag();
        let split = draws::split_of(&stored.rules[0]).unwrap();
        assert_eq!(split.attribute, expected);
    }
}

#[test]
fn writing_a_stored_flag_again_changes_nothing() {
    let mut cluster = Cluster::new();
    for rules in RULES {
        cluster.write(&sizes(rules));
        let stored = definition::without_log(cluster.flag());
        cluster.write(&stored);
        assert_eq!(definition::without_log(cluster.flag()), stored, "{rules}");
    }
}

#[test]
fn an_edit_keeps_what_others_changed_since_it_was_read() {
    let read = sizes(RULES[1]);
    let current = holding(Flag {
        owner: "payments".to_owned(),
        ..sizes(r#"nordic: country = "SE" -> small; rule-1: always -> split large=20%,small=80%"#)
    });

    let edited = sizes("always -> large");
    let planned = plan(Base::Read(&read), whole(&edited), &current).unwrap();
    let expected = Flag {
        owner: "payments".to_owned(),
        ..sizes(r#"nordic: country = "SE" -> small; rule-1: always -> large"#)
    };
    assert_eq!(planned.agreed().unwrap().stored, expected);
}

#[test]
fn a_conflict_names_the_flag_and_the_item() {
    let read = sizes("always -> small");
    let current = holding(sizes("always -> medium"));
    let edited = sizes("always -> large");
    let planned = plan(Base::Read(&read), whole(&edited), &current).unwrap();

    assert_eq!(planned.clone().prevailing().unwrap().stored, edited);
    assert_eq!(
        planned.agreed().unwrap_err().message(),
        "size: it changes the rule for everyone, which has been set to medium since; make the change again"
    );
}

#[test]
fn only_a_whole_definition_without_a_base_brings_an_archived_flag_back() {
    let flag = sizes("");
    let current = holding(Flag {
        archived: true,
        ..sizes("always -> large")
    });
    let paths = ["owner".to_owned()];
    let partial = Wanted {
        paths: Some(paths.as_slice()),
        ..whole(&flag)
    };

    for (base, wanted) in [(Base::Read(&flag), whole(&flag)), (Base::Current, partial)] {
        let refused = plan(base, wanted, &current).unwrap_err();
        assert!(refused.message().contains("size is archived"), "{refused}");

        let missing = plan(base, wanted, &Current::default()).unwrap_err();
        assert_eq!(missing.code(), tonic::Code::NotFound);
    }
    let revived = plan(Base::Current, whole(&flag), &current).unwrap();
    assert_eq!(revived.stored, flag);
}

#[test]
fn an_unknown_path_is_refused_with_or_without_a_base() {
    let flag = sizes("");
    let paths = ["etag".to_owned()];
    let wanted = Wanted {
        paths: Some(paths.as_slice()),
        ..whole(&flag)
    };
    for base in [Base::Current, Base::Read(&flag)] {
        let refused = plan(base, wanted, &holding(flag.clone())).unwrap_err();
        assert_eq!(refused.code(), tonic::Code::InvalidArgument);
    }
}

#[test]
fn a_flag_that_is_off_serves_the_same_variant_after_any_edit() {
    let mut with_off = turned_off();
    with_off.variants.insert("off".to_owned(), "none".into());

    for (path, edited) in [
        ("safe_variant", with_safe_large(turned_off())),
        ("variants", with_off),
    ] {
        let stored = with_field(&turned_off(), path, &edited);
        assert_eq!(served(&stored), Some("small"), "{path}");

        // A file that lacks the off variant says the same, also when it is applied again.
        for held in [turned_off(), stored.clone()] {
            let planned = plan(Base::Current, whole(&edited), &holding(held)).unwrap();
            assert_eq!(planned.stored, stored, "{path}");
        }
    }
}

#[test]
fn the_off_variant_is_stored_only_while_users_get_it() {
    let edited = with_safe_large(sizes(""));
    for (rules, expected) in [
        (r#"country = "SE" -> small"#, Some("small")),
        (r#"country = "SE" -> medium"#, None),
        ("", None),
    ] {
        let stored = with_field(&sizes(rules), "safe_variant", &edited);
        assert_eq!(stored.off_variant.as_deref(), expected, "{rules}");
    }
}

#[test]
fn a_stored_off_variant_can_be_replaced_cleared_or_removed() {
    let pinned = with_field(&turned_off(), "safe_variant", &with_safe_large(sizes("")));
    let medium = Flag {
        off_variant: Some("medium".to_owned()),
        ..Flag::default()
    };
    for held in [&pinned, &turned_off()] {
        let stored = with_field(held, "off_variant", &medium);
        assert_eq!(served(&stored), Some("medium"));
    }

    let mut without_small = sizes("");
    without_small.variants.remove("small");
    for (path, edited) in [("off_variant", sizes("")), ("variants", without_small)] {
        let stored = with_field(&pinned, path, &edited);
        assert_eq!(stored.off_variant, None, "{path}");
        assert_eq!(served(&stored), Some("large"), "{path}");
    }
}

#[test]
fn a_definition_from_elsewhere_brings_its_own_off_variant() {
    let copy = with_safe_large(turned_off());
    for source in [Source::Copied, Source::Exact] {
        let wanted = Wanted {
            source,
            ..whole(&copy)
        };
        let planned = plan(Base::Current, wanted, &holding(turned_off())).unwrap();
        assert_eq!(planned.stored, copy);
    }
}

#[test]
fn only_the_running_experiments_audience_rule_follows_the_default() {
    let rules = |running: &str| {
        let text = format!("shipped: plan = 1 -> small; running: plan = 2 -> {running}");
        sizes(&text).rules
    };
    let held = Flag {
        rules: rules("small"),
        audience_rules: [("shipped".to_owned(), 3), ("running".to_owned(), 4)].into(),
        allocation: Some(v1::Allocation {
            experiment_number: 4,
            ..v1::Allocation::default()
        }),
        ..sizes("")
    };
    let edited = Flag {
        default_variant: Some("large".to_owned()),
        ..Flag::default()
    };

    let stored = with_field(&held, "default_variant", &edited);
    assert_eq!(stored.rules, rules("large"));
}

#[test]
fn a_flag_without_an_off_variant_has_the_digest_that_a_missing_one_reads_as() {
    let named = Flag {
        off_variant: Some("medium".to_owned()),
        ..sizes("")
    };
    assert_eq!(parts::digests(&sizes(""))["off_variant"], 0);
    assert_ne!(parts::digests(&named)["off_variant"], 0);
}

#[test]
fn a_part_that_both_sides_changed_is_merged_only_with_its_base() {
    use parts::{Applied, Changed, TARGETING, compare, digests};

    let said = sizes("");
    let file = sizes("a: plan = 1 -> large");
    let live = sizes("b: plan = 2 -> medium");
    let said_digests = digests(&said);
    let compared = |base: Option<&Flag>, live: &Flag| {
        let applied = Applied {
            said: &said_digests,
            here: &said_digests,
            flag: base,
        };
        let file_side = (&file, &digests(&file));
        compare(TARGETING, &applied, file_side, (live, &digests(live)))
    };

    let both = sizes("b: plan = 2 -> medium; a: plan = 1 -> large");
    let merged = compared(Some(&said), &live).merged.unwrap();
    assert_eq!(merged.value, both);
    for base in [None, Some(&live)] {
        let part = compared(base, &live);
        assert_eq!(part.changed, Changed::Both);
        assert!(part.merged.is_none());
    }

    let alike = sizes("other-id: plan = 1 -> large");
    assert_eq!(compared(None, &alike).changed, Changed::File);
}
