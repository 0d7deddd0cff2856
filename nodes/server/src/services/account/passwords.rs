//! Checks new passwords, and hashes them with Argon2id off the request threads.

use std::collections::BTreeSet;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use argon2::{Algorithm, Argon2, Params, Version};
use argon2::{PasswordHash, PasswordHasher as _, PasswordVerifier as _};
use featureops_cluster::environment::Compute;
use featureops_core::refusal;
use featureops_proto::internal::person::{id_of, password_too_long};
use tokio::sync::{Semaphore, oneshot};
use tonic::Status;

pub(super) const MIN_CHARACTERS: usize = 15;
const MIN_DISTINCT_CHARACTERS: usize = 5;
pub(super) const SALT_BYTES: usize = 16;

/// The cost of one hash. Each hash records its own, so a later release can raise them.
const MEMORY_KIB: u32 = 19 * 1_024;
const PASSES: u32 = 2;

const HASHES_AT_ONCE: usize = 2;
const MAX_WAITING: usize = 32;

/// A password of so few easily guessed parts counts as common.
const MAX_COMMON_PARTS: usize = 3;
/// So many different symbols, as separators or at the end, make a common password no better.
const MAX_IGNORED_SYMBOLS: usize = 3;
/// A number of so many digits, such as a year, is easily guessed.
const MAX_COMMON_DIGITS: usize = 4;
/// Any stretch of one of these is easily guessed.
const SEQUENCES: [&str; 6] = [
    "012345678901234567890",
    "098765432109876543210",
    "abcdefghijklmnopqrstuvwxyz",
    "zyxwvutsrqponmlkjihgfedcba",
    "qwertyuiopasdfghjklzxcvbnm",
    "mnbvcxzlkjhgfdsapoiuytrewq",
];

static COMMON_WORDS: LazyLock<BTreeSet<&str>> = LazyLock::new(|| {
    include_str!("common_passwords.txt")
        .lines()
        .filter(|line| !line.starts_with('#'))
        .flat_map(str::split_whitespace)
        .chain(["featureops", "administrator"])
        .collect()
});

fn is_easily_guessed(part: &str, person: &str) -> bool {
    let is_number =
        part.len() <= MAX_COMMON_DIGITS && part.bytes().all(|byte| byte.is_ascii_digit());
    let is_one_character = part.chars().all(|character| part.starts_with(character));
    let mut names = person.split(|character: char| !character.is_alphanumeric());

    is_number
        || is_one_character
        || COMMON_WORDS.contains(part)
        || SEQUENCES.iter().any(|sequence| sequence.contains(part))
        || names.any(|name| name.eq_ignore_ascii_case(part))
}

/// Whether a password only joins a few common passwords, sequences, numbers and the person's names, as `Password-1234567` does.
fn is_common(password: &str, person: &str) -> bool {
    let lower = password.to_lowercase();
    let (text, symbols): (String, String) = lower
        .chars()
        .partition(|character| character.is_alphanumeric());
    if BTreeSet::from_iter(symbols.chars()).len() > MAX_IGNORED_SYMBOLS {
        return false;
    }

    // The offsets at which the parts so far can end.
    let mut ends = BTreeSet::from([0]);
    for _ in 0..MAX_COMMON_PARTS {
        for start in ends.clone() {
            ends.extend((start + 1..=text.len()).filter(|end| {
                text.get(start..*end)
                    .is_some_and(|part| is_easily_guessed(part, person))
            }));
        }
    }
    ends.contains(&text.len())
}

/// Why a person cannot choose this password. A password that is already set is never checked again.
pub(super) fn weakness(password: &str, person: &str) -> Option<String> {
    if password.chars().count() < MIN_CHARACTERS {
        return Some(format!("Use at least {MIN_CHARACTERS} characters."));
    }
    if let Some(advice) = password_too_long(password) {
        return Some(advice);
    }
    if id_of(password).eq_ignore_ascii_case(person) {
        return Some("Use something other than your name or email address.".to_owned());
    }
    if BTreeSet::from_iter(password.chars()).len() < MIN_DISTINCT_CHARACTERS {
        return Some(format!(
            "Use at least {MIN_DISTINCT_CHARACTERS} different characters."
        ));
    }
    is_common(password, person)
        .then(|| "This password is too common. Use several unrelated words.".to_owned())
}

/// The hash as a PHC string.
pub(super) fn hash(password: &str, salt: &[u8; SALT_BYTES]) -> Option<String> {
    let params = Params::new(MEMORY_KIB, PASSES, 1, None).ok()?;
    let argon2 = Argon2::new(Algorithm::Argon2id, Version::V0x13, params);
    let hash = argon2
        .hash_password_with_salt(password.as_bytes(), salt)
        .ok()?;
    Some(hash.to_string())
}

/// Whether a password has this hash. Without a hash it does the same work, so that the time does not tell who exists.
pub(super) fn verify(password: &str, stored: Option<&str>) -> bool {
    match stored.and_then(|stored| PasswordHash::new(stored).ok()) {
        Some(stored) => Argon2::default()
            .verify_password(password.as_bytes(), &stored)
            .is_ok(),
        None => {
            std::hint::black_box(hash(password, &[0; SALT_BYTES]));
            false
        }
    }
}

/// Bounds the hashes that run and those that wait.
pub(super) struct Queue {
    places: Semaphore,
    running: Arc<Semaphore>,
}

impl Default for Queue {
    fn default() -> Self {
        Self {
            places: Semaphore::new(HASHES_AT_ONCE + MAX_WAITING),
            running: Arc::new(Semaphore::new(HASHES_AT_ONCE)),
        }
    }
}

impl Queue {
    pub async fn run<T: Send + 'static>(
        &self,
        compute: &dyn Compute,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Status> {
        let Ok(_place) = self.places.try_acquire() else {
            let message = "Too many people are signing in right now. Try again in a moment.";
            return Err(refusal::retry_later(message, Duration::from_secs(1)));
        };

        // The work holds the permit, because it goes on when its caller hangs up.
        let permit = Arc::clone(&self.running).acquire_owned().await;
        let (sender, receiver) = oneshot::channel();
        let holding_permit = move || {
            let _permit = permit;
            drop(sender.send(work()));
        };

        compute.run(Box::new(holding_permit)).await;
        receiver.await.map_err(|_| failed())
    }
}

pub(super) fn failed() -> Status {
    Status::internal("The password could not be processed. Try again.")
}

#[cfg(test)]
mod tests {
    use featureops_cluster::environment::BoxFuture;
    use futures_util::FutureExt as _;
    use parking_lot::Mutex;

    use super::*;

    #[test]
    fn a_hash_is_salted_argon2id_and_fits_only_its_password() {
        let stored = hash("correct horse", &[1; SALT_BYTES]).unwrap();
        assert!(stored.starts_with("$argon2id$v=19$m=19456,t=2,p=1$"));
        assert_ne!(hash("correct horse", &[2; SALT_BYTES]).unwrap(), stored);
        assert!(verify("correct horse", Some(&stored)));
        assert!(!verify("correct horse ", Some(&stored)));
        assert!(!verify("correct horse", None));
    }

    #[test]
    fn weak_passwords_are_named() {
        let long = "abcde".repeat(52);
        for (password, advice) in [
            ("föürtëën chärs", "at least 15"),
            (long.as_str(), "at most 256"),
            ("Ada@Example.com", "your name"),
            ("1212121212121212", "different"),
            ("Password-1234567", "too common"),
            ("iloveyouiloveyou", "too common"),
            ("1qaz2wsx3edc4rfv", "too common"),
            ("Ada.FeatureOps.2027!", "too common"),
        ] {
            let said = weakness(password, "ada:example.com").unwrap();
            assert!(said.contains(advice), "{said}");
        }
        for password in [
            "fifteen letters",
            "correct horse battery",
            "私の長い合言葉はここに書いてある",
        ] {
            assert_eq!(weakness(password, "ada:example.com"), None, "{password}");
        }
    }

    /// Keeps its work, and never finishes.
    #[derive(Default)]
    struct Stalled(Mutex<Vec<Box<dyn FnOnce() + Send>>>);

    impl Compute for Stalled {
        fn run(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'static, ()> {
            self.0.lock().push(work);
            Box::pin(std::future::pending())
        }
    }

    #[test]
    fn the_queue_is_bounded_also_when_callers_hang_up() {
        let queue = Queue::default();
        let compute = Stalled::default();
        let mut calls = Vec::new();
        for _ in 0..HASHES_AT_ONCE + MAX_WAITING {
            let mut call = Box::pin(queue.run(&compute, || ()));
            assert!(call.as_mut().now_or_never().is_none());
            calls.push(call);
        }
        let refused = queue.run(&compute, || ()).now_or_never().unwrap();
        assert_eq!(refused.unwrap_err().code(), tonic::Code::ResourceExhausted);

        drop(calls);
        assert!(queue.run(&compute, || ()).now_or_never().is_none());
        assert_eq!(compute.0.lock().len(), HASHES_AT_ONCE);
    }
}
