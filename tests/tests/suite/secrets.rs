//! Authentication stays on, pasted secrets are not echoed or stored, and backups can be encrypted.

use featureops_tests::line::{Line, text};
use featureops_tests::runtime;
use featureops_tests::site::Site;

fn create_admin(line: Line<'_>, arguments: &[&str]) -> String {
    let created = line.json(
        0,
        &[&["token", "create", "--role", "admin"], arguments].concat(),
    );
    created["secret"].as_str().unwrap().to_owned()
}

#[test]
fn revoking_the_last_token_needs_an_explicit_option() {
    let site = Site::new();
    let _node = runtime().block_on(site.start()).unwrap();
    let line = Line(&site);
    let root = create_admin(line, &["root"]);
    line.says(
        4,
        "--disable-auth",
        &["token", "revoke", "root", "--token", &root],
    );

    line.ends(9, &["flag", "list"]);
    line.says(
        0,
        "authentication off",
        &[
            "token",
            "revoke",
            "root",
            "--disable-auth",
            "--token",
            &root,
        ],
    );

    line.ends(0, &["flag", "list"]);
}

#[test]
fn a_pasted_secret_is_neither_printed_nor_audited() {
    let site = Site::new();
    let _node = runtime().block_on(site.start()).unwrap();
    let line = Line(&site);
    let root = create_admin(line, &["root"]);
    let leaked = create_admin(line, &["leaked", "--token", &root]);
    let config = line.file("config.toml", &format!("token = {leaked}"));
    for (code, arguments) in [
        (0, vec!["token", "get", &leaked]),
        (2, vec!["token", "create", &leaked, "--role", "view"]),
        (2, vec!["token", "list", &leaked]),
        (2, vec!["flag", "archive", &leaked]),
        (2, vec!["flag", "list", "--config", &config]),
        (2, vec![&leaked]),
        (0, vec!["token", "revoke", &leaked]),
        (3, vec!["token", "revoke", &leaked]),
        (0, vec!["audit", "list", "-o", "json"]),
    ] {
        let output = line.run(&[&arguments[..], &["--token", &root]].concat());
        let printed = text(&output.stdout) + &text(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "{arguments:?}: {printed}");
        assert!(!printed.contains(&leaked[20..28]), "{printed}");
    }

    line.ends(9, &["flag", "list", "--token", &leaked]);
}

#[test]
fn restoring_a_backup_without_tokens_warns() {
    let site = Site::new();
    let _node = runtime().block_on(site.start()).unwrap();
    let line = Line(&site);
    let [file, data] = ["plain", "restored"].map(|name| site.beside(name).display().to_string());
    line.says(0, "not encrypted", &["backup", "create", &file]);
    line.says(
        0,
        "authentication is OFF",
        &["restore", &file, "--data", &data],
    );
}

#[test]
#[ignore = "run by .ci/long"]
fn an_encrypted_backup_restores_only_with_its_passphrase_and_keeps_authentication_on() {
    let site = Site::new();
    let restored = Site::new();
    let _node = runtime().block_on(site.start()).unwrap();
    let line = Line(&site);
    let root = create_admin(line, &["root"]);
    let option = |passphrase| format!("--passphrase-file={}", line.file("passphrase", passphrase));
    let file = site.beside("encrypted").display().to_string();
    line.says(
        2,
        "empty",
        &["backup", "create", &file, &option("\n"), "--token", &root],
    );

    line.ends(
        0,
        &[
            "backup",
            "create",
            &file,
            &option("two words\r\n"),
            "--token",
            &root,
        ],
    );

    let bytes = std::fs::read(&file).unwrap();
    let key = std::fs::read(site.data.join("unit.key")).unwrap();
    assert!(
        bytes.starts_with(b"age-encryption.org/v1")
            && !bytes.windows(key.len()).any(|part| part == key)
    );

    let data = restored.data.to_str().unwrap();
    line.says(4, "is encrypted", &["backup", "verify", &file]);
    line.says(
        4,
        "passphrase is wrong",
        &["restore", &file, "--data", data, &option("other")],
    );

    line.ends(0, &["restore", &file, "--data", data, &option("two words")]);
    let _restored = runtime().block_on(restored.start()).unwrap();
    Line(&restored).ends(9, &["flag", "list"]);
    Line(&restored).ends(0, &["flag", "list", "--token", &root]);

    std::fs::write(&file, &bytes[..bytes.len() - 1]).unwrap();
    line.says(
        4,
        "truncated or damaged",
        &["backup", "verify", &file, &option("two words")],
    );
}
