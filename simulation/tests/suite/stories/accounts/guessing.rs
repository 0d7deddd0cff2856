//! Guessing is slow, tells nothing, and keeps nobody out for long.

use featureops_simulation::story::{MINUTE, SECOND};

use super::browser::Browser;
use super::{ADA, PASSWORD, add_ada, invite, play, reason};
use crate::stories::assert_says;

const GUESS: &str = "a wrong password";

#[test]
fn a_wrong_password_and_an_unknown_name_get_the_same_answers() {
    play(|story, root, browser| {
        add_ada(root, browser);
        invite(root, "invited --role view");

        let answers = |(index, person): (usize, &str)| {
            let guesser = Browser::remote(story, &format!("192.0.2.{index}"));
            let errors = (0..6).map(|_| guesser.sign_in(person, GUESS).unwrap_err());
            Vec::from_iter(errors.map(|error| (error.code(), error.message().to_owned())))
        };
        let people = [ADA, "nobody@example.com", "invited", "root"];
        let all = Vec::from_iter(people.into_iter().enumerate().map(answers));

        assert!(all.iter().all(|answers| *answers == all[0]), "{all:#?}");
        assert_says(&all[0][4].1, "the password is wrong");
        assert_says(&all[0][5].1, "Try again in 60 seconds");
    });
}

#[test]
fn a_guesser_waits_and_the_person_does_not() {
    play(|story, root, browser| {
        add_ada(root, browser);
        let guesser = Browser::remote(story, "192.0.2.1");
        for _ in 0..5 {
            assert_eq!(reason(guesser.sign_in(ADA, GUESS)), "SIGN_IN_FAILED");
        }

        // The right password is no exception, and what the client adds to the header does not make it another.
        let disguised = Browser::remote(story, "198.51.100.7, 192.0.2.1");
        for _ in 0..50 {
            assert_eq!(
                reason(disguised.sign_in(ADA, PASSWORD)),
                "TOO_MANY_REQUESTS"
            );
        }
        Browser::remote(story, "192.0.2.2")
            .sign_in(ADA, PASSWORD)
            .unwrap();

        story.wait(MINUTE);
        guesser.sign_in(ADA, PASSWORD).unwrap();
    });
}

#[test]
fn guesses_from_many_addresses_share_a_limit_that_spares_a_known_one() {
    play(|story, root, _| {
        let home = Browser::remote(story, "198.51.100.7");
        add_ada(root, &home);
        let guess = |host: u32| {
            reason(Browser::remote(story, &format!("192.0.2.{host}")).sign_in(ADA, GUESS))
        };
        let checked = (1..40)
            .map(guess)
            .filter(|reason| reason == "SIGN_IN_FAILED");
        assert_eq!(checked.count(), 20);

        home.sign_in(ADA, PASSWORD).unwrap();
        let hotel = Browser::remote(story, "203.0.113.9");
        assert_eq!(reason(hotel.sign_in(ADA, PASSWORD)), "TOO_MANY_REQUESTS");
        story.wait(30 * SECOND);
        hotel.sign_in(ADA, PASSWORD).unwrap();
    });
}
