//! Encrypted cookies. Nodes keep no session state, so any node of the cluster can serve any request.

use std::sync::OnceLock;

use axum::http::{HeaderMap, HeaderValue, header};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::rand::{SecureRandom as _, SystemRandom};
use ring::{aead, digest, hkdf};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use subtle::ConstantTimeEq as _;
use tonic::Status;

use crate::{Backend, Result};

/// The contents of one kind of cookie.
pub trait Cookie: Serialize + DeserializeOwned {
    const NAME: &'static str;
    const SECONDS: i64;
}

/// Every browser has one, also before sign-in and while authentication is off.
#[derive(Serialize, Deserialize)]
pub struct Session {
    pub token: String,
    pub csrf: String,
    /// The token was issued at single sign-on, and stops working at sign-out.
    pub issued: bool,
    /// The token is the secret of a session that a password started.
    pub by_password: bool,
}

impl Cookie for Session {
    const NAME: &'static str = "session";
    const SECONDS: i64 = 12 * 3_600;
}

impl Session {
    pub fn new(token: String) -> Result<Self> {
        Ok(Self {
            token,
            csrf: random_id()?,
            issued: false,
            by_password: false,
        })
    }
}

/// A confirmation for the page after a redirect.
#[derive(Serialize, Deserialize)]
pub struct Notice(pub String);

impl Cookie for Notice {
    const NAME: &'static str = "notice";
    const SECONDS: i64 = 30;
}

/// What a form's writes have disturbed, for the page after a redirect.
#[derive(Default, Serialize, Deserialize)]
pub struct Warnings(pub Vec<String>);

impl Cookie for Warnings {
    const NAME: &'static str = "warnings";
    const SECONDS: i64 = Notice::SECONDS;
}

struct Key {
    cipher: aead::LessSafeKey,
    /// Part of each cookie's name: browsers share cookies between clusters on different ports of one host.
    id: String,
}

impl Key {
    fn derive(secret: &[u8]) -> Option<Self> {
        let root = hkdf::Salt::new(hkdf::HKDF_SHA256, b"featureops console").extract(secret);
        let cipher =
            aead::LessSafeKey::new(root.expand(&[b"cookies"], &aead::AES_256_GCM).ok()?.into());
        let mut id = [0; 32];
        root.expand(&[b"id"], hkdf::HKDF_SHA256)
            .ok()?
            .fill(&mut id)
            .ok()?;
        Some(Self {
            cipher,
            id: hex::encode(id.get(..4)?),
        })
    }
}

/// The cluster's cookie key, and a local one until the node has it.
pub struct Keys {
    shared: OnceLock<Key>,
    local: Key,
    https: bool,
}

impl Keys {
    pub fn new(https: bool) -> Result<Self> {
        let local = Key::derive(&random::<32>()?)
            .ok_or_else(|| Status::internal("cannot derive a cookie key"))?;
        Ok(Self {
            shared: OnceLock::new(),
            local,
            https,
        })
    }

    pub fn jar<'a>(&'a self, backend: &dyn Backend, request: &'a HeaderMap) -> Jar<'a> {
        let shared = self.shared.get().or_else(|| {
            let key = Key::derive(&backend.shared_secret()?)?;
            Some(self.shared.get_or_init(|| key))
        });
        Jar {
            key: shared.unwrap_or(&self.local),
            https: self.https,
            now_ms: backend.now_ms(),
            request,
            changes: Vec::new(),
        }
    }
}

/// The cookies of one request and its response.
pub struct Jar<'a> {
    key: &'a Key,
    https: bool,
    now_ms: i64,
    request: &'a HeaderMap,
    pub changes: Vec<HeaderValue>,
}

impl Jar<'_> {
    /// `None` if the cookie is missing, altered or expired.
    pub fn get<C: Cookie>(&self) -> Option<C> {
        let name = self.name(C::NAME);
        let lines = self.request.get_all(header::COOKIE).iter();
        let mut pairs = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
        let value = pairs.find_map(|pair| {
            pair.trim_ascii()
                .strip_prefix(name.as_bytes())?
                .strip_prefix(b"=")
        })?;
        let mut bytes = URL_SAFE_NO_PAD.decode(value).ok()?;
        let (nonce, sealed) = bytes.split_first_chunk_mut()?;
        let nonce = aead::Nonce::assume_unique_for_key(*nonce);
        let json = self
            .key
            .cipher
            .open_in_place(nonce, aead::Aad::from(C::NAME), sealed)
            .ok()?;
        let (expire_ms, cookie): (i64, C) = serde_json::from_slice(json).ok()?;
        (self.now_ms < expire_ms).then_some(cookie)
    }

    pub fn set<C: Cookie>(&mut self, cookie: &C) -> Result<()> {
        let failed = || Status::internal("The session could not be saved. Try again.");
        let expire_ms = self.now_ms.saturating_add(C::SECONDS * 1_000);
        let mut bytes = serde_json::to_vec(&(expire_ms, cookie)).map_err(|_| failed())?;
        let nonce = random()?;
        let unique = aead::Nonce::assume_unique_for_key(nonce);
        self.key
            .cipher
            .seal_in_place_append_tag(unique, aead::Aad::from(C::NAME), &mut bytes)
            .map_err(|_| failed())?;
        self.write(
            C::NAME,
            &URL_SAFE_NO_PAD.encode([nonce.as_slice(), &bytes].concat()),
            C::SECONDS,
        );
        Ok(())
    }

    /// Reads a cookie and deletes it.
    pub fn take<C: Cookie>(&mut self) -> Option<C> {
        let cookie = self.get()?;
        self.write(C::NAME, "", 0);
        Some(cookie)
    }

    fn name(&self, kind: &str) -> String {
        // The prefix stops sibling domains from setting the cookie.
        format!(
            "{}featureops-{kind}-{}",
            if self.https { "__Host-" } else { "" },
            self.key.id
        )
    }

    fn write(&mut self, kind: &str, value: &str, seconds: i64) {
        let scope = if self.https {
            "Path=/; Secure"
        } else {
            "Path=/console"
        };
        let line = format!(
            "{}={value}; Max-Age={seconds}; {scope}; HttpOnly; SameSite=Lax",
            self.name(kind)
        );
        self.changes.extend(HeaderValue::try_from(line));
    }
}

fn random<const N: usize>() -> Result<[u8; N]> {
    let mut bytes = [0; N];
    SystemRandom::new()
        .fill(&mut bytes)
        .map_err(|_| Status::unavailable("The system's random number generator failed."))?;
    Ok(bytes)
}

pub fn random_id() -> Result<String> {
    random::<16>().map(hex::encode)
}

/// The first 128 bits of the SHA-256, in hexadecimal.
pub fn fingerprint(bytes: &[u8]) -> String {
    hex::encode(digest::digest(&digest::SHA256, bytes))
        .chars()
        .take(32)
        .collect()
}

/// A CSRF token that differs on every page, so that the size of compressed pages does not reveal it.
pub fn csrf_token(session: &Session, nonce: &str) -> String {
    let key = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, session.csrf.as_bytes());
    format!(
        "{nonce}.{}",
        URL_SAFE_NO_PAD.encode(ring::hmac::sign(&key, nonce.as_bytes()))
    )
}

pub fn is_csrf_token(session: &Session, token: &str) -> bool {
    token
        .split_once('.')
        .is_some_and(|(nonce, _)| same_secret(&csrf_token(session, nonce), token))
}

pub fn same_secret(left: &str, right: &str) -> bool {
    left.as_bytes().ct_eq(right.as_bytes()).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_session_opens_only_unaltered_unexpired_and_in_its_cluster() {
        let key = Key::derive(b"cluster").unwrap();
        let none = HeaderMap::new();
        let mut jar = Jar {
            key: &key,
            https: true,
            now_ms: 0,
            request: &none,
            changes: Vec::new(),
        };

        jar.set(&Session::new("fo_secret".into()).unwrap()).unwrap();
        let (cookie, attributes) = jar.changes[0].to_str().unwrap().split_once(';').unwrap();
        assert!(!cookie.contains("fo_secret") && attributes.contains("Secure; HttpOnly"));
        let open = |secret: &[u8], cookie: &str, now_ms| {
            let cookies = format!("city=Köln; {cookie}").into_bytes();
            let request = HeaderMap::from_iter([(header::COOKIE, cookies.try_into().unwrap())]);

            let key = Key {
                id: key.id.clone(),
                ..Key::derive(secret).unwrap()
            };

            let jar = Jar {
                key: &key,
                https: true,
                now_ms,
                request: &request,
                changes: Vec::new(),
            };

            jar.get::<Session>().map(|session| session.token)
        };

        assert_eq!(open(b"cluster", cookie, 1).as_deref(), Some("fo_secret"));
        assert_eq!(open(b"another", cookie, 1), None);
        assert_eq!(open(b"cluster", &cookie.replace('=', "=AAAA"), 1), None);
        assert_eq!(open(b"cluster", cookie, Session::SECONDS * 1_000), None);
    }

    #[test]
    fn a_csrf_token_belongs_to_one_session() {
        let [session, other] = [(); 2].map(|()| Session::new(String::new()).unwrap());
        let token = csrf_token(&session, "1");
        assert!(
            is_csrf_token(&session, &token)
                && !is_csrf_token(&other, &token)
                && !is_csrf_token(&session, "")
        );
    }
}
