//! What only the node's own console may do: use a session's secret, and sign people in.
//!
//! The console runs in the node's process, and its calls carry a [`ConsoleCall`] as an extension of the request. No
//! header or body becomes such an extension, so a caller on the network cannot pass for the console.

use std::net::IpAddr;
use std::sync::Arc;

use axum::http::{HeaderMap, Uri};
use featureops_proto::log::TokenRecord;
use ipnet::IpNet;
use tonic::Status;

use super::rules::Rule;
use super::{Access, Admitted, Now, secret, shown};
use crate::refusal;

/// Marks a call of the console, and describes the browser's request that it serves.
#[derive(Debug, Clone, Copy)]
pub struct ConsoleCall {
    /// See [`Access::client_address`].
    pub client: Option<IpAddr>,
    pub is_proxied: bool,
}

/// A node's settings for signing in with a password.
#[derive(Debug, Clone, Default)]
pub struct PasswordSettings {
    pub are_on: bool,
    /// Proxies whose `X-Forwarded-For` is believed, beside those on this machine.
    pub trusted_proxies: Vec<IpNet>,
    /// The origin that browsers use. Empty if it is not set.
    pub origin: String,
}

/// Whether the console calls a method for a visitor who has no session.
#[must_use]
pub fn is_sign_in(path: &str) -> bool {
    let method = path.strip_prefix("/featureops.v1.AccountService/");
    matches!(method, Some("GetSignInOptions" | "SignIn" | "SignOut"))
}

impl Access {
    #[must_use]
    pub fn with_passwords(self, passwords: PasswordSettings) -> Self {
        Self { passwords, ..self }
    }

    #[must_use]
    pub const fn passwords(&self) -> &PasswordSettings {
        &self.passwords
    }

    /// Admits a call of the console that signs someone in, or that has a session's secret. `None` for any other call,
    /// which is then admitted like one from the network.
    pub fn admit_console(
        &self,
        rule: Option<&Rule>,
        uri: &Uri,
        headers: &HeaderMap,
        now: Now,
    ) -> Option<Result<Admitted, Status>> {
        if is_sign_in(uri.path()) {
            return Some(Ok(Admitted::Open));
        }
        let (key_id, secret_hash) = secret::read(shown(uri.path(), headers).ok()??)?;
        let keys = self.keys.load();
        let key = keys
            .get(key_id)
            .filter(|key| key.is_session && secret::same(&key.secret_hash, &secret_hash))?;

        if key.grant.is_expired(now.log_ms) {
            let message = "Your session has ended. Sign in again.".to_owned();
            return Some(Err(refusal::unauthenticated("TOKEN_EXPIRED", message)));
        }
        Some(self.admit_grant(rule, &key.grant, now))
    }

    /// The browser's address: the connection's, or the one that trusted proxies have forwarded.
    ///
    /// Each proxy appends its own caller to `X-Forwarded-For`, so only the entries at the end can be believed.
    #[must_use]
    pub fn client_address(&self, peer: IpAddr, headers: &HeaderMap) -> IpAddr {
        let is_trusted = |address: &IpAddr| {
            let mut networks = self.passwords.trusted_proxies.iter();
            address.is_loopback() || networks.any(|network| network.contains(address))
        };
        let lines = headers.get_all("x-forwarded-for").iter().rev();
        let mut hops = lines.flat_map(|line| line.to_str().unwrap_or_default().rsplit(','));

        let mut client = peer.to_canonical();
        while is_trusted(&client)
            && let Some(hop) = hops.next().and_then(address_of)
        {
            client = hop.to_canonical();
        }
        client
    }
}

/// Some proxies add the port.
fn address_of(hop: &str) -> Option<IpAddr> {
    let hop = hop.trim();
    let with_port = || {
        hop.parse()
            .ok()
            .map(|socket: std::net::SocketAddr| socket.ip())
    };
    hop.parse().ok().or_else(with_port)
}

/// The grant under which a node writes for a person whose password, link or session it has checked. It has no role.
#[must_use]
pub fn grant_of(person: &str) -> Option<Arc<super::Grant>> {
    let record = TokenRecord {
        token: person.to_owned(),
        definition: Some(featureops_proto::v1::Token::default()),
        ..TokenRecord::default()
    };
    super::Grant::of(&record).map(Arc::new)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::Anonymous;
    use crate::limits::Limits;

    #[test]
    fn only_a_trusted_proxy_names_the_client() {
        let access = Access::new(&Anonymous::Nowhere, true, &Limits::default());
        let access = access.with_passwords(PasswordSettings {
            trusted_proxies: vec!["10.0.0.0/8".parse().unwrap()],
            ..PasswordSettings::default()
        });

        for (peer, forwarded, client) in [
            ("192.0.2.1", "192.0.2.9", "192.0.2.1"),
            ("127.0.0.1", "192.0.2.8, 192.0.2.9", "192.0.2.9"),
            (
                "10.1.1.1",
                "192.0.2.8, 192.0.2.9:443, 10.2.2.2",
                "192.0.2.9",
            ),
            ("::ffff:10.1.1.1", "2001:db8::1", "2001:db8::1"),
            ("10.1.1.1", "192.0.2.8, unknown", "10.1.1.1"),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert("x-forwarded-for", forwarded.parse().unwrap());
            let found = access.client_address(peer.parse().unwrap(), &headers);
            assert_eq!(found.to_string(), client, "{peer} {forwarded}");
        }
    }
}
