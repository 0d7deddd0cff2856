//! The hashes under which providers and relays know listed and linked ids: when they are stored, and when they go.

use featureops_proto::log::entry::Command;
use featureops_proto::log::{self, LinkFact};
use featureops_proto::v1::Segment;

use crate::driver::{Driver, erase, user};

fn client_hash(unit_hash: u64) -> u64 {
    unit_hash.rotate_left(7)
}

fn segment_name(environment: &str) -> String {
    format!("environments/{environment}/segments/blocked")
}

fn list(driver: &mut Driver, environment: &str, users: &[u64]) {
    driver.done(Command::SetSegment(log::SetSegment {
        segment: Some(Segment {
            name: segment_name(environment),
            ..Segment::default()
        }),
        etag: String::new(),
    }));
    driver.done(Command::UpdateSegmentUnits(log::UpdateSegmentUnits {
        name: segment_name(environment),
        unit_key_id: 7,
        add: users.to_vec(),
        remove: Vec::new(),
        client_hashes: users.iter().copied().map(client_hash).collect(),
    }));
}

fn link(driver: &mut Driver, device: u64, user: u64) {
    driver.send(|batch| {
        batch.links.push(LinkFact {
            anonymous_hash: device,
            user_hash: user,
            anonymous_client_hash: client_hash(device),
            user_client_hash: client_hash(user),
        });
    });
}

fn is_known(driver: &Driver, unit_hash: u64) -> bool {
    driver.state.client_hashes().get(unit_hash) == Some(client_hash(unit_hash))
}

#[test]
fn an_older_list_gets_them_when_its_users_are_added_again_at_level_9() {
    let mut driver = Driver::at_level(8);
    list(&mut driver, "production", &[user(1)]);
    assert!(!is_known(&driver, user(1)));

    driver.raise(9);
    list(&mut driver, "production", &[user(1)]);
    driver.restart();
    assert!(is_known(&driver, user(1)));
}

#[test]
fn an_erasure_removes_them_unless_another_environment_still_lists_the_user() {
    let mut driver = Driver::at_level(9);
    list(&mut driver, "production", &[user(1), user(2)]);
    list(&mut driver, "staging", &[user(2)]);
    link(&mut driver, user(3), user(1));
    assert!((1..=3).all(|number| is_known(&driver, user(number))));

    driver.done(erase(user(1)));
    driver.done(erase(user(2)));
    let known = [1, 2, 3].map(|number| is_known(&driver, user(number)));
    assert_eq!(known, [false, true, false]);
}

#[test]
fn those_of_a_deleted_list_are_swept() {
    let mut driver = Driver::at_level(9);
    list(&mut driver, "production", &[user(1)]);
    list(
        &mut driver,
        "staging",
        &Vec::from_iter((1..2_000).map(user)),
    );
    link(&mut driver, user(5_000), user(5_001));
    driver.tick(1_000);
    assert!(is_known(&driver, user(2)));

    driver.done(Command::DeleteSegment(log::DeleteSegment {
        name: segment_name("staging"),
        etag: String::new(),
    }));
    driver.tick(1_000);
    let known = [1, 2, 5_001].map(|number| is_known(&driver, user(number)));
    assert_eq!(known, [true, false, true]);
}
