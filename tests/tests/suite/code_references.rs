//! `stale scan` and `stale remove` with real Git and a real Gitea.

use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

use featureops_testkit::suggestions::CheckedOutput as _;
use featureops_tests::binary::featureops;
use featureops_tests::runtime;
use featureops_tests::site::Site;
use serde_json::Value;

const CODE: &str = "if (client.getBooleanValue('banner', false)) {\r\n  show();\r\n}\r\ndone();";

fn stdout(output: Output) -> String {
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn run(folder: &Path, line: &str) -> String {
    let (program, arguments) = line.split_once(' ').unwrap();
    stdout(
        Command::new(program)
            .args(arguments.split(' '))
            .current_dir(folder)
            .checked_output()
            .unwrap(),
    )
}

fn cli(folder: &Path, line: &str) -> Command {
    let mut command = Command::new(featureops());
    command
        .args(line.split(' '))
        .current_dir(folder)
        .env_clear()
        .env("PATH", std::env::var_os("PATH").unwrap());
    command
}

fn stale(folder: &Path, token: &str, line: &str) -> Output {
    let mut command = cli(folder, &format!("stale {line}"));
    // No node listens on this port, so a developer's own is never asked.
    command.env(
        "FEATUREOPS_SERVER",
        format!("http://127.0.0.1:{}", Site::new().port),
    );
    command.env("GITHUB_TOKEN", token).checked_output().unwrap()
}

/// Whether git is missing. The test is then reported as skipped.
fn lacks_git() -> bool {
    let is_missing = Command::new("git").arg("--version").output().is_err();
    if is_missing {
        featureops_testkit::skip("git");
    }
    is_missing
}

fn repository() -> tempfile::TempDir {
    let root = tempfile::tempdir().unwrap();
    std::fs::create_dir(root.path().join("web")).unwrap();
    std::fs::write(root.path().join("web/my app.js"), CODE).unwrap();
    for line in [
        "init -b main",
        "config user.name test",
        "config user.email test@example.com",
        "add .",
        "commit -m Start",
    ] {
        run(root.path(), &format!("git {line}"));
    }
    root
}

#[test]
fn scans_and_prints_a_patch_that_applies_in_a_subfolder() {
    if lacks_git() {
        return;
    }
    let root = repository();
    let web = root.path().join("web");
    let sarif: Value = serde_json::from_str(&stdout(stale(&web, "", "scan . -o sarif"))).unwrap();
    assert_eq!(
        sarif["runs"][0]["results"][0]["locations"][0]["physicalLocation"]["artifactLocation"]["uri"],
        "my%20app.js"
    );

    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let without_token = format!(
        "remove . --flag banner --value true --pr --request-timeout 200ms --server http://{}",
        silent.local_addr().unwrap()
    );

    for (line, code) in [
        ("scan missing", 2),
        ("remove . --flag other --value true", 3),
        ("remove . --flag banner --value blue", 4),
        (without_token.as_str(), 2),
    ] {
        assert_eq!(stale(&web, "", line).status.code(), Some(code), "{line}");
    }

    std::fs::write(
        web.join("patch"),
        stdout(stale(
            root.path(),
            "",
            "remove web --flag banner --value true --diff",
        )),
    )
    .unwrap();

    run(&web, "git apply patch");
    assert_eq!(
        std::fs::read_to_string(web.join("my app.js")).unwrap(),
        "show();\r\ndone();"
    );
}

#[test]
fn follows_the_server_the_settings_and_the_projects_check() {
    if lacks_git() {
        return;
    }
    let site = Site::new();
    let root = repository();
    let _node = runtime().block_on(site.start()).unwrap();
    let root = root.path();
    let served = |line: &str| {
        let mut command = cli(root, line);
        command.env(
            "FEATUREOPS_SERVER",
            format!("http://127.0.0.1:{}", site.port),
        );

        command
    };

    let output = |line: &str| served(line).checked_output().unwrap();
    for key in ["banner", "tips"] {
        stdout(output(&format!(
            "flag set {key} --type boolean --variant on=true --variant off=false --default on --safe off"
        )));
    }

    assert!(stdout(output("stale remove web --flag banner")).contains("+show();"));
    let refused = output("stale remove web --flag banner --value false");
    assert_eq!(
        (refused.status.code(), refused.stdout.len()),
        (Some(4), 0),
        "{refused:?}"
    );

    assert_eq!(
        output("stale remove web --flag banner --value false --environment prod")
            .status
            .code(),
        Some(4)
    );

    assert!(
        !stdout(output(
            "stale remove web --flag banner --value false --force"
        ))
        .contains("+show();")
    );

    let verified = |check| {
        served("stale remove web --flag banner --verify")
            .arg(check)
            .checked_output()
            .unwrap()
    };

    assert!(stdout(verified("! grep -q banner *.js && touch built")).contains("+show();"));
    let failed = verified("grep banner *.js");
    assert_eq!((failed.status.code(), failed.stdout.len()), (Some(4), 0));
    assert_eq!(run(root, "git status --porcelain"), "");

    let settings = "repository = 'shop'\nwrappers = ['gate']\nexclude = ['api/src/old.py']\n";
    for (path, text) in [
        (".featureops-code.toml", settings),
        ("web/src/a.hbs", "{{#if (flag 'tips')}}"),
        ("api/src/a.py", "gate('tips')"),
        ("api/src/old.py", "gate('tips')"),
    ] {
        std::fs::create_dir_all(root.join(path).parent().unwrap()).unwrap();
        std::fs::write(root.join(path), text).unwrap();
    }

    stdout(output("stale scan web/src --upload"));
    let table = stdout(output("stale scan api/src --upload"));
    assert!(
        table.contains("call") && !table.contains("old.py"),
        "{table}"
    );

    let explained = stdout(output("stale explain tips"));
    assert!(
        ["shop-web-src", "a.hbs:1", "shop-api-src", "a.py:1"]
            .iter()
            .all(|part| explained.contains(part)),
        "{explained}"
    );
}

struct Server(Child);

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Gitea does not run as root, so a test run by root starts it as `nobody`.
fn gitea(home: &Path, line: &str) -> Command {
    use std::os::unix::process::CommandExt as _;
    let mut command = Command::new("gitea");
    command
        .arg("--config")
        .arg(home.join("app.ini"))
        .args(line.split(' '))
        .env("GITEA_WORK_DIR", home)
        .env("HOME", home)
        .current_dir(home);
    if rustix::process::geteuid().is_root() {
        run(home, "chown -R 65534:65534 .");
        command.uid(65534).gid(65534).env("USER", "nobody");
    }
    command
}

#[test]
#[ignore = "run by .ci/long"]
fn opens_a_pull_request_on_gitea() {
    if Command::new("gitea")
        .arg("--version")
        .checked_output()
        .is_err()
    {
        return featureops_testkit::skip("gitea");
    }
    let home = tempfile::tempdir().unwrap();
    let root = repository();
    let home = home.path();
    let root = root.path();
    let address = TcpListener::bind("127.0.0.1:0")
        .unwrap()
        .local_addr()
        .unwrap();

    let config = format!(
        "[server]\nHTTP_ADDR=127.0.0.1\nHTTP_PORT={}\nROOT_URL=http://{address}/\nDISABLE_SSH=true\nOFFLINE_MODE=true\n\
         [database]\nDB_TYPE=sqlite3\n[security]\nINSTALL_LOCK=true\n[cron.update_checker]\nENABLED=false\n\
         [repository]\nENABLE_PUSH_CREATE_USER=true\nDEFAULT_PUSH_CREATE_PRIVATE=false\n",
        address.port()
    );

    std::fs::write(home.join("app.ini"), config).unwrap();
    let admin = |line| stdout(gitea(home, line).checked_output().unwrap());
    admin("migrate");
    admin(
        "admin user create --username shop --random-password --email shop@example.com --must-change-password=false",
    );
    let token = admin("admin user generate-access-token --username shop --scopes all --raw");
    let token = token.lines().last().unwrap();
    let _server = Server(gitea(home, "web").stdout(Stdio::null()).spawn().unwrap());
    let node = TcpListener::bind("127.0.0.1:0")
        .unwrap()
        .local_addr()
        .unwrap();

    let _node = Server(
        cli(home, &format!("serve --listen {node}"))
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .unwrap(),
    );

    assert!((0..600).any(|_| {
        std::thread::sleep(Duration::from_millis(100));
        TcpStream::connect(address).is_ok() && TcpStream::connect(node).is_ok()
    }));

    run(
        root,
        &format!("git remote add origin http://shop:{token}@{address}/shop/web.git"),
    );

    run(root, "git push origin main");

    // Gitea registers a first push in the background.
    run(
        root,
        &format!(
            "curl -sf --retry 30 --retry-delay 1 --retry-all-errors http://{address}/api/v1/repos/shop/web/pulls"
        ),
    );

    let flag = "flag set banner --type boolean --variant on=true --variant off=false --default on --safe off";
    stdout(
        cli(root, &format!("{flag} --server http://{node}"))
            .checked_output()
            .unwrap(),
    );

    let remove_with = |token, value: &str| {
        stale(
            root,
            token,
            &format!(
                "remove web --flag banner --value {value} --pr --server http://{node} --api-url http://{address}/api/v1"
            ),
        )
    };

    let remove = |token, value: bool| remove_with(token, &value.to_string());
    assert_eq!(remove("wrong", true).status.code(), Some(9));
    assert_eq!(
        stdout(remove(token, true)),
        format!("http://{address}/shop/web/pulls/1\n")
    );

    assert_eq!(
        remove(token, true).status.code(),
        Some(5),
        "the pull request exists"
    );

    assert_eq!(
        remove(token, false).status.code(),
        Some(4),
        "the server serves true"
    );

    assert_eq!(
        remove_with(token, "false --force").status.code(),
        Some(5),
        "the branch is not overwritten"
    );

    let pull = format!("curl -sf http://{address}/api/v1/repos/shop/web/pulls/1");
    let description = run(root, &pull);
    assert!(
        description.contains("my app.js") && description.contains("Always serves true"),
        "{description}"
    );

    assert!(run(root, &format!("{pull}.diff")).contains("+show();"));
    assert_eq!(run(root, "git status --porcelain"), "");
    run(root, "git commit --allow-empty -m Unpublished");
    assert_eq!(
        remove(token, true).status.code(),
        Some(4),
        "local commits are not published"
    );
}
