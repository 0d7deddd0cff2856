//! The commands of accounts, and a token that has one.

use featureops_proto::log::change_account::{self as change, Change};
use featureops_proto::log::{self, Entry, entry};
use featureops_proto::v1::Token;
use featureops_proto::v1::token::Role;

use crate::golden::{Golden, text};

const HASH: &str = "$argon2id$v=19$m=19456,t=2,p=1$c2FsdA$aGFzaA";
const KEY_ID: &str = "0123456789abcdef";

fn secret(byte: u8) -> Option<change::Secret> {
    Some(change::Secret {
        hash: vec![byte; 32],
        key_id: text(KEY_ID),
    })
}

#[test]
fn accounts_read_and_write_their_golden_bytes() {
    let mut golden = Golden::open("accounts");
    let invite = change::Invite {
        invitation_hash: vec![1; 32],
        valid_seconds: 60,
        token: Some(Token {
            roles: vec![Role::Edit.into()],
            ..Token::default()
        }),
        token_secret: secret(2),
    };
    let accept = change::AcceptInvitation {
        invitation_hash: vec![1; 32],
        password_hash: text(HASH),
        session: secret(3),
    };
    let sign_in = change::SignIn {
        password_hash: text(HASH),
        session: secret(3),
    };
    let first = change::CreateFirst {
        token_secret: secret(2),
        password_hash: text(HASH),
        session: secret(3),
    };
    let sign_out = change::SignOut {
        key_id: text(KEY_ID),
    };

    for (name, change) in [
        ("invite", Change::Invite(invite)),
        (
            "cancel",
            Change::CancelInvitation(change::CancelInvitation {}),
        ),
        ("accept", Change::AcceptInvitation(accept)),
        ("sign_in", Change::SignIn(sign_in)),
        ("first", Change::CreateFirst(first)),
        ("sign_out", Change::SignOut(sign_out)),
    ] {
        let command = entry::Command::ChangeAccount(log::ChangeAccount {
            name: text("tokens/ada"),
            token_time_ms: 5,
            change: Some(change),
        });
        let entry = Entry {
            command: Some(command),
            ..Entry::default()
        };
        golden.keeps(name, &entry);
    }

    let account = log::AccountRecord {
        password_hash: text(HASH),
        password_ms: 1,
        invitation: Some(log::InvitationRecord {
            secret_hash: vec![1; 32],
            expire_ms: 2,
        }),
        sessions: vec![log::SessionRecord {
            secret_hash: vec![3; 32],
            key_id: text(KEY_ID),
            expire_ms: 3,
        }],
        sign_in_ms: 4,
    };
    let token = log::TokenRecord {
        token: text("ada"),
        account: Some(account),
        ..Default::default()
    };
    golden.keeps("token", &token);
    golden.has_nothing_else();
}
