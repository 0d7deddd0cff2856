//! Reads what a client says of itself, as in `featureops-python/0.1.4 mode/remote app/checkout%20api`.

use axum::http::{HeaderMap, HeaderName, HeaderValue, header};
use featureops_proto::v1::SeenApplication;
use featureops_proto::v1::application::Mode;
use percent_encoding::percent_decode_str;

/// A web page cannot set `user-agent`, but every release lets it send this header.
const PREFERRED: HeaderName = HeaderName::from_static("x-user-agent");
/// Enough for the longest name in percent-encoding.
const READ_BYTES: usize = 1_024;
const NAME_CHARACTERS: usize = 64;
const SDK_CHARACTERS: usize = 40;

/// The part of the user agent that is read.
pub(super) fn of(headers: &HeaderMap) -> &[u8] {
    let value = headers
        .get(PREFERRED)
        .or_else(|| headers.get(header::USER_AGENT));
    let bytes = value.map_or(&[][..], HeaderValue::as_bytes);
    bytes.get(..READ_BYTES).unwrap_or(bytes)
}

pub(super) fn parse(agent: &[u8]) -> SeenApplication {
    let mut application = SeenApplication::default();
    for part in String::from_utf8_lossy(agent).split_whitespace() {
        match part.split_once('/').unwrap_or((part, "")) {
            ("app", name) => application.name = percent_decode_str(name).decode_utf8_lossy().into(),
            ("mode", "remote") => application.set_mode(Mode::Remote),
            ("mode", "in-process") => application.set_mode(Mode::InProcess),
            _ if !application.sdk.is_empty() => {}
            // Browsers have thousands of user agents, which all begin like this.
            ("Mozilla", _) => "browser".clone_into(&mut application.sdk),
            (sdk, version) => {
                sdk.clone_into(&mut application.sdk);
                version.clone_into(&mut application.sdk_version);
            }
        }
    }

    clean(&mut application);
    application
}

/// Makes a client's words safe to store and to show.
pub(super) fn clean(application: &mut SeenApplication) {
    application.name = plain_text(&application.name, NAME_CHARACTERS);
    application.sdk = plain_text(&application.sdk, SDK_CHARACTERS);
    application.sdk_version = plain_text(&application.sdk_version, SDK_CHARACTERS);
}

/// The text on one line, without secrets, and without characters that move the cursor or reverse the text after them.
fn plain_text(text: &str, characters: usize) -> String {
    let is_hidden = |character: char| {
        character.is_control()
            || matches!(character, '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
    };
    let line = featureops_text::secret::redact(text).replace(is_hidden, " ");
    line.trim().chars().take(characters).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(agent: &str) -> [String; 3] {
        let application = parse(agent.as_bytes());
        [application.name, application.sdk, application.sdk_version]
    }

    #[test]
    fn sdks_and_plain_clients_are_told_apart() {
        for (agent, expected) in [
            (
                "featureops-node/0.2.0 mode/remote app/caf%C3%A9%20api",
                ["café api", "featureops-node", "0.2.0"],
            ),
            ("app/shop grpc-go/1.70.0", ["shop", "grpc-go", "1.70.0"]),
            (
                "grpc-python/1.71 grpc-c/46 (linux; chttp2)",
                ["", "grpc-python", "1.71"],
            ),
            ("Mozilla/5.0 (X11) Firefox/128.0", ["", "browser", ""]),
            ("node", ["", "node", ""]),
            ("", ["", "", ""]),
        ] {
            assert_eq!(read(agent), expected, "{agent}");
        }
    }

    #[test]
    fn a_name_is_short_plain_text_without_secrets() {
        assert_eq!(read("app/a%1B[2J%0Ab%E2%80%AEc%FF")[0], "a [2J b c\u{fffd}");
        assert_eq!(read(&format!("app/{}", "é".repeat(99)))[0], "é".repeat(64));

        let secret = format!("fo_0123456789abcdef_{}", "5e".repeat(32));
        let texts = read(&format!("{secret}/{secret} app/{secret}"));
        assert!(texts.iter().all(|text| !text.contains("5e5e")));
    }
}
