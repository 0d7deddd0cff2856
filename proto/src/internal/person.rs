//! How a person's name or address becomes the id of their token, which ids are one person's, and how long a password may be.
//!
//! An id needs no quotes in a shell, a URL or a page. So `o'brien@example.com` is `o:apos:brien:example.com`.

/// The characters of an address that an id spells out, between colons.
const SPELLED: [(char, &str); 2] = [('\'', "apos"), ('+', "plus")];
/// Start the id of someone from single sign-on, who is known by their address or by the provider's subject.
const PROVIDER_KINDS: [&str; 2] = ["sso", "sso-id"];
/// Leaves room for the kind and a fingerprint in an id's 128 bytes.
const READABLE_BYTES_MAX: usize = 80;
const PASSWORD_CHARACTERS_MAX: usize = 256;

/// The advice for a password that is longer than any account's.
#[must_use]
pub fn password_too_long(password: &str) -> Option<String> {
    (password.chars().count() > PASSWORD_CHARACTERS_MAX)
        .then(|| format!("Use at most {PASSWORD_CHARACTERS_MAX} characters."))
}

/// The stored id for a name as someone gave it: an address in any case, or an id. Every entry point asks this.
#[must_use]
pub fn stored_id(given: &str) -> String {
    let given = given.trim();
    if given.contains('@') {
        id_of(&given.to_ascii_lowercase())
    } else {
        given.to_owned()
    }
}

/// The id for an address, in the address's case. Any other name is returned as it is.
#[must_use]
pub fn id_of(name: &str) -> String {
    if !name.contains('@') {
        return name.to_owned();
    }
    let spell =
        |id: String, (character, word): (char, &str)| id.replace(character, &format!(":{word}:"));
    SPELLED.into_iter().fold(name.replace('@', ":"), spell)
}

/// The inverse of [`id_of`]. `None` if no address has this id.
#[must_use]
pub fn address_of(id: &str) -> Option<String> {
    let (local, domain) = id.rsplit_once(':')?;
    let mut parts = local.split(':');
    let mut address = parts.next()?.to_owned();
    while let Some(word) = parts.next() {
        let (character, _) = SPELLED.iter().find(|(_, spelled)| *spelled == word)?;
        address.push(*character);
        address.push_str(parts.next()?);
    }
    Some(format!("{address}@{domain}"))
}

/// The id of someone from single sign-on. A name that does not fit in an id is shortened, and gets its fingerprint.
#[must_use]
pub fn provider_id(name: &str, is_address: bool, fingerprint: impl FnOnce() -> String) -> String {
    let [by_address, by_subject] = PROVIDER_KINDS;
    let kind = if is_address { by_address } else { by_subject };
    match shortened(name) {
        None => format!("{kind}:{}", name.replace('@', ":")),
        Some(readable) => format!("{kind}.{readable}:{}", fingerprint()),
    }
}

/// What single sign-on keeps of a name. `None` if it keeps all of it.
fn shortened(name: &str) -> Option<String> {
    let is_allowed =
        |character: &char| character.is_ascii_alphanumeric() || "._-@".contains(*character);
    let allowed = name.chars().filter(is_allowed);
    let readable: String = allowed.take(READABLE_BYTES_MAX).collect();
    (readable != name).then(|| readable.replace('@', ":"))
}

/// What follows the kind and `separator` in an id from single sign-on.
fn after_kind(id: &str, separator: char) -> Option<&str> {
    let rest = |kind: &&str| id.strip_prefix(*kind)?.strip_prefix(separator);
    PROVIDER_KINDS.iter().find_map(rest)
}

/// Whether two ids have the same name or address, whatever its case and however its owner signs in.
///
/// It errs towards one person, so use it only to refuse. The state machine does, so its answers must not change.
#[must_use]
pub fn is_same(one: &str, other: &str) -> bool {
    let one = one.to_ascii_lowercase();
    let other = other.to_ascii_lowercase();
    let is_whole_in = |id: &str, name: &str| name == id || after_kind(id, ':') == Some(name);
    let is_shortened_in = |id: &str, name: &str| {
        let readable = after_kind(id, '.').and_then(|rest| rest.rsplit_once(':'));
        let name = address_of(name).unwrap_or_else(|| name.to_owned());
        readable.is_some_and(|(readable, _)| shortened(&name).as_deref() == Some(readable))
    };
    let has_name_of = |id: &str, named: &str| {
        let mut names = std::iter::once(named).chain(after_kind(named, ':'));
        names.any(|name| is_whole_in(id, name) || is_shortened_in(id, name))
    };
    has_name_of(&one, &other) || has_name_of(&other, &one)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_spellings_have_one_stored_id() {
        for given in [" O'Neil@Example.com", "o:apos:neil:example.com"] {
            assert_eq!(stored_id(given), "o:apos:neil:example.com");
        }
        assert_eq!(stored_id("Deploy"), "Deploy");
    }

    #[test]
    fn each_address_has_its_own_id_and_one_twin_from_single_sign_on() {
        let long = "a".repeat(90) + "@example.com";
        let addresses = [
            "ab@example.com",
            "a-b@example.com",
            "a+b@example.com",
            "ab@example.org",
            "o'brien@example.com",
            "a'plus'b+@plus.example",
            "sso@example.com",
            &long,
        ];
        for address in addresses {
            let id = id_of(address);
            assert!(crate::check_id(&id).is_ok(), "{id}");
            assert_eq!(address_of(&id).as_deref(), Some(address));

            for other in addresses {
                let twins = [true, false]
                    .map(|is_address| provider_id(other, is_address, || "0123abcd".to_owned()));
                for twin in twins.into_iter().chain([id_of(other).to_uppercase()]) {
                    assert_eq!(is_same(&id, &twin), address == other, "{id} {twin}");
                    assert_eq!(is_same(&twin, &id), address == other, "{twin} {id}");
                }
            }
        }
    }
}
