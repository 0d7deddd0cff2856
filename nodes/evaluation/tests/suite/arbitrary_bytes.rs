//! Arbitrary bytes as a definition or receipt give a result or an error, never a panic.

use featureops_evaluation::{
    Context, Key, Receipt, Snapshot, UnitKey, check, compile, evaluate, explain,
};
use featureops_proto::v1::Flag;
use featureops_values::UnitId;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::Index;
use prost::Message as _;
use prost_types::Struct;

use crate::generated;
use crate::generated::{ENVIRONMENT, FLAG};

fn flag(bytes: &[u8]) {
    let Ok(flag) = Flag::decode(bytes) else {
        return;
    };
    let compiled = compile(&flag, &featureops_proto::v1::Environment::default());
    assert_eq!(
        check(&flag, &featureops_proto::v1::Environment::default()).err(),
        compiled.as_ref().err().cloned()
    );
    let Ok(compiled) = compiled else { return };
    let snapshot = Snapshot::empty().apply([compiled], 1, 0);
    let attributes = Struct::default();
    let context = Context::new(&attributes).with_targeting_key("ada");
    let evaluation = evaluate(&snapshot, ENVIRONMENT, FLAG, &context, 1);
    assert_eq!(
        explain(&snapshot, ENVIRONMENT, FLAG, &context, 1).evaluation,
        evaluation
    );
}

fn receipt(bytes: &[u8]) {
    let (text, unit) = bytes.split_at(bytes.len().min(32));
    for key in [Key::from_bytes(0, &[7; 16]), Key::from_bytes(1, bytes)]
        .into_iter()
        .flatten()
    {
        assert!(
            Receipt::open(text, unit, &[key]).is_err(),
            "nobody guesses a tag"
        );
    }
    let lossy = String::from_utf8_lossy(bytes);
    let _ = UnitId::of_text(&lossy).map(|id| UnitKey::new([7; 16]).hash(id));
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, cases: featureops_testkit::count(512, 4_096), ..ProptestConfig::default() })]

    #[test]
    fn arbitrary_bytes_never_panic(bytes in vec(any::<u8>(), 0..300)) {
        flag(&bytes);
        receipt(&bytes);
    }

    #[test]
    fn corrupted_definitions_never_panic(
        good in generated::flag(),
        changes in vec((any::<Index>(), any::<u8>()), 1..6),
    ) {
        let mut bytes = good.encode_to_vec();
        for (at, byte) in changes {
            let at = at.index(bytes.len());
            bytes[at] = byte;
        }
        flag(&bytes);
    }
}
