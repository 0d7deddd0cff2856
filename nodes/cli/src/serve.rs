//! `serve`: one node in this process, until a signal.
//!
//! ```text
//! SIGTERM, SIGINT -> drain: no new requests, what is in flight ends, the log is synced, telemetry is sent -> exit 0
//! the same again  -> end at once: what was acknowledged is on disk, what was not is unknown to its caller
//! ```
//!
//! Settings are the node's own (`featureops_server::config`), so `--config` names a node's file here, and what is wrong in it is an
//! error before anything is opened.

use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use featureops_cluster::Environment;
use featureops_cluster::environment::Clock;
use featureops_core::access::secret::PREFIX;
use featureops_core::replication::unit_key;
use featureops_server::config::{FILE_BYTES_MAX, KEYS, NodeConfig};
use featureops_server::node::Node;
use featureops_server::observe::telemetry;
use featureops_server::preflight;
use featureops_serving::history;
use featureops_serving::transport::tls::Tls;
use featureops_serving::transport::tls::peers::PeerTls;
use featureops_terminal::failure::{Exit, Failure};
use featureops_terminal::render::split_pair;
use featureops_terminal::session::{print, progress};
use featureops_terminal::settings::{VARIABLES, read_bounded};
use featureops_text::variables::{ENVIRONMENT_PREFIX, variable_of};
use tokio::signal::unix::{SignalKind, signal};

use super::files::room_for_connections;
use super::signals::Signals;

#[derive(Debug, Args)]
#[command(after_help = settings_help())]
pub struct ServeArgs {
    /// Data folder for the log, snapshots and the unit key [default: featureops-data].
    #[arg(long, value_name = "FOLDER")]
    data: Option<PathBuf>,
    /// Client listen address; port 0 picks a free port. A non-loopback address requires TLS and a token
    /// [default: 127.0.0.1:7400].
    #[arg(long, value_name = "ADDRESS")]
    listen: Option<String>,
    /// This node's permanent ID in the cluster [default: 1].
    #[arg(long, value_name = "NUMBER")]
    node: Option<u64>,
    /// Listen address for other nodes. Required for cluster members; without it a new node runs standalone.
    /// A non-loopback address requires --peer-tls-*.
    #[arg(long, value_name = "ADDRESS")]
    peer_listen: Option<String>,
    /// Address advertised to other nodes [default: --peer-listen].
    #[arg(long, value_name = "ADDRESS")]
    advertise: Option<String>,
    /// Comma-separated peer addresses of the cluster to join. Without it, an empty data folder starts a new
    /// cluster.
    #[arg(long, value_name = "ADDRESSES")]
    join: Option<String>,
    /// File with a join token, required if the cluster uses authentication. Reloaded on each attempt.
    #[arg(long, value_name = "FILE")]
    join_token: Option<PathBuf>,
    /// Certificate chain (PEM) for peer connections. Reloaded on change and on SIGHUP.
    #[arg(long, value_name = "FILE", requires_all = ["peer_tls_key", "peer_tls_ca"])]
    peer_tls_cert: Option<PathBuf>,
    /// Private key (PEM) for the certificate.
    #[arg(long, value_name = "FILE", requires = "peer_tls_cert")]
    peer_tls_key: Option<PathBuf>,
    /// CA certificate (PEM) for mutual TLS between nodes.
    #[arg(long, value_name = "FILE", requires = "peer_tls_cert")]
    peer_tls_ca: Option<PathBuf>,
    /// Also listen on flagd's ports (8013, 8014, 8015 and 8016), or on four comma-separated addresses.
    #[arg(long, value_name = "ADDRESSES", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    flagd_ports: Option<String>,
    /// Certificate chain (PEM) for all client ports. Reloaded on change and on SIGHUP.
    #[arg(long, value_name = "FILE", requires = "tls_key")]
    tls_cert: Option<PathBuf>,
    /// Private key (PEM) for the certificate.
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    tls_key: Option<PathBuf>,
    /// Require client certificates signed by a CA in this PEM file.
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    tls_client_ca: Option<PathBuf>,
    /// Comma-separated environments that allow evaluation without a token, * or none [default: none, once a
    /// token exists].
    #[arg(long, value_name = "ENV,...")]
    anonymous_evaluation: Option<String>,
    /// Create an admin token at startup and write it to admin.token in the data folder.
    #[arg(long)]
    recover_admin: bool,
    /// Attribute added to every evaluation's context. Over flagd and OFREP, it overrides the caller's. Repeatable.
    #[arg(long, value_name = "KEY=VALUE")]
    context_value: Vec<String>,
    /// Copy a request header into the context, overriding all other values. Repeatable.
    #[arg(long, value_name = "HEADER=KEY")]
    context_from_header: Vec<String>,
    /// Browser origin allowed to evaluate flags and send events, e.g. https://shop.example; * allows
    /// evaluation from any origin. Repeatable [default: none].
    #[arg(long, value_name = "ORIGIN")]
    cors_origin: Vec<String>,
    /// Maximum duration of an event or sync stream, e.g. 10m.
    #[arg(long, value_name = "TIME")]
    stream_deadline: Option<String>,
    /// Check the settings and the files that they name, and exit. Safe beside a running node.
    #[arg(long)]
    check: bool,
    /// Override any setting by name. Repeatable.
    #[arg(long = "set", value_name = "NAME=VALUE")]
    settings: Vec<String>,
}

/// Every setting, as the node knows them: a new one needs no change here.
fn settings_help() -> String {
    let width = KEYS.iter().map(|key| key.name.len()).max().unwrap_or(0);
    let mut text = String::from("Settings (--config FILE < environment < --set NAME=VALUE):\n");
    for key in KEYS {
        text.push_str(&format!("  {:<width$}  {}\n", key.name, key.meaning));
    }
    text.push_str(&format!(
        "As environment variables: {}, and so on.",
        variable_of("listen")
    ));
    text
}

pub async fn run(file: Option<&Path>, args: ServeArgs) -> Result<(), Failure> {
    let only_checks = args.check;
    let mut config = load(file, args, variables())?;
    if config.data.exists() && !config.data.is_dir() {
        return Err(Failure::usage(format!(
            "data: '{}' is not a folder",
            config.data.display()
        )));
    }

    let console = crate::console::load(&config)?;

    // Before the disk is touched: an early Ctrl-C must end a start that waits, too.
    let mut signals = Signals::install()?;
    let telemetry = telemetry::install_from_environment(&mut config).map_err(Failure::usage)?;
    if only_checks {
        telemetry.end().await;
        return check(&config);
    }

    let wanted = config.limits.connections;
    if let Some(room) = room_for_connections().filter(|room| *room < wanted) {
        tracing::warn!(
            wanted,
            room,
            "the open file limit reduces the number of connections; raise it (ulimit -Hn)"
        );

        config.limits.connections = room;
    }

    // A folder gets its unit key with its cluster. Other files may be left from a start that failed.
    let creates_cluster = config.join.is_empty() && !config.data.join(unit_key::FILE_NAME).exists();
    let initial_history = config.initial_history.clone();
    let environment = Environment::production(&config.data);
    let clock = Arc::clone(&environment.clock);
    let data = config.data.display().to_string();
    let exports = config.otlp_endpoint.is_some();
    let node = tokio::select! {
        started = Node::start(environment, config) => {
            started.map_err(|error| Failure::internal(format!("the node did not start: {error}")))?
        }
        () = signals.next() => return Ok(()),
    };

    if creates_cluster && let Err(error) = history::begin(node.host(), &initial_history).await {
        tracing::warn!(%error, "the event history is off; turn it on with: featureops history set --on");
    }
    crate::console::mount(&node, console);
    if exports {
        telemetry::export(node.observation());
    }

    // On standard output and alone: whoever starts a node on port 0 reads the address here.
    let scheme = if node.tls().is_some() {
        "https"
    } else {
        "http"
    };

    let peers = node
        .peer_addr()
        .map(|address| format!(", node {}, its peers on {address}", node.number()));
    print(&format!(
        "serving on {scheme}://{}, data in {data}{}\n",
        node.local_addr(),
        peers.unwrap_or_default()
    ))?;

    if node.host().console.get().is_some() {
        tracing::info!("web console at {scheme}://{}/console/", node.local_addr());
    }
    if let Some(ports) = node.flagd_addrs() {
        let [evaluation, management, sync, ofrep] = ports.all();
        print(&format!(
            "flagd's clients on {evaluation} (evaluation), {management} (management), {sync} (sync), {ofrep} (OFREP)\n"
        ))?;
    }

    tokio::select! {
        () = signals.next() => {}
        never = follow_hangups(node.tls().cloned(), node.peer_tls().cloned(), clock) => match never {},
    }

    progress("draining; send the signal again to exit immediately");
    tokio::select! {
        () = node.shutdown() => {}
        () = signals.next() => {
            return Err(Failure::new(Exit::Internal, "exited before draining finished")
                .note("no acknowledged write is lost; in-flight requests have an unknown outcome and are \
                 safe to retry"));
        }
    }

    // The drain is done: a second signal costs the last traces now, and nothing else.
    tokio::select! {
        () = telemetry.end() => {}
        () = signals.next() => {}
    }

    Ok(())
}

/// The last step of a start that touches neither a port nor the data folder.
fn check(config: &NodeConfig) -> Result<(), Failure> {
    preflight::check(config).map_err(|error| Failure::usage(error.message))?;
    print(&format!(
        "the settings are valid: node {}, listening on {}, data in {}\n\
         not checked: the data folder's contents, whether the ports are free, and whether other servers answer\n",
        config.node,
        config.listen,
        config.data.display()
    ))
}

/// A hangup reads the certificates again. Without certificates it ends the process, as it does by default.
pub(super) async fn follow_hangups(
    tls: Option<Arc<Tls>>,
    peer_tls: Option<Arc<PeerTls>>,
    clock: Arc<dyn Clock>,
) -> Infallible {
    let has_any = tls.is_some() || peer_tls.is_some();
    let mut hangups = has_any.then(|| signal(SignalKind::hangup()).ok()).flatten();
    while let Some(hangups) = &mut hangups
        && hangups.recv().await.is_some()
    {
        let tls = tls.clone();
        let peer_tls = peer_tls.clone();
        let now_ms = clock.unix_ms();
        let looked = tokio::task::spawn_blocking(move || {
            tls.inspect(|tls| tls.look(now_ms));
            peer_tls.inspect(|tls| tls.look(now_ms));
        });

        let _ = looked.await;
    }

    std::future::pending().await
}

/// The variables that may be settings. Others may hold any bytes, and are nobody's business here.
fn variables() -> impl Iterator<Item = (String, String)> {
    std::env::vars_os().filter_map(|(name, value)| {
        let name = name
            .into_string()
            .ok()
            .filter(|name| name.starts_with(ENVIRONMENT_PREFIX))?;
        // What is no text is no value either: its parser says so.
        Some((name, value.to_string_lossy().into_owned()))
    })
}

/// The node's settings: file, then environment, then options.
fn load(
    file: Option<&Path>,
    args: ServeArgs,
    environment: impl IntoIterator<Item = (String, String)>,
) -> Result<NodeConfig, Failure> {
    let text = file.map(read).transpose()?;
    let mut flags = Vec::new();

    // The option names a file: whoever lists processes would see the token itself.
    if args
        .join_token
        .as_ref()
        .is_some_and(|file| file.to_string_lossy().starts_with(PREFIX))
    {
        return Err(Failure::usage(
            "--join-token takes a file, because a token would show in the process list; or set \
             FEATUREOPS_JOIN_TOKEN",
        ));
    }

    for setting in args.settings {
        let (name, value) = split_pair("--set", &setting, "NAME=VALUE, e.g. log_format=json")?;
        flags.push((name.to_owned(), value.to_owned()));
    }

    flags.extend(
        args.data
            .map(|folder| ("data".to_owned(), folder.to_string_lossy().into_owned())),
    );

    flags.extend(args.listen.map(|address| ("listen".to_owned(), address)));
    for (name, file) in [
        ("tls.cert", args.tls_cert),
        ("tls.key", args.tls_key),
        ("tls.client_ca", args.tls_client_ca),
        ("peer_tls.cert", args.peer_tls_cert),
        ("peer_tls.key", args.peer_tls_key),
        ("peer_tls.ca", args.peer_tls_ca),
        ("join_token", args.join_token),
    ] {
        flags.extend(file.map(|file| (name.to_owned(), file.to_string_lossy().into_owned())));
    }

    flags.extend(
        args.anonymous_evaluation
            .map(|text| ("anonymous_evaluation".to_owned(), text)),
    );

    flags.extend(args.node.map(|node| ("node".to_owned(), node.to_string())));
    flags.extend(
        args.peer_listen
            .map(|address| ("peer_listen".to_owned(), address)),
    );

    flags.extend(
        args.advertise
            .map(|address| ("advertise".to_owned(), address)),
    );

    flags.extend(args.join.map(|addresses| ("join".to_owned(), addresses)));
    flags.extend(
        args.flagd_ports
            .map(|ports| ("flagd_ports".to_owned(), ports)),
    );

    flags.extend(
        args.stream_deadline
            .map(|time| ("flagd_stream_deadline".to_owned(), time)),
    );

    let repeated = [
        ("context_values", args.context_value),
        ("context_from_headers", args.context_from_header),
        ("cors_origins", args.cors_origin),
    ];

    for (name, entries) in repeated {
        if !entries.is_empty() {
            // A line each: a value may hold a comma.
            flags.push((
                name.to_owned(),
                entries.iter().map(|entry| format!("{entry}\n")).collect(),
            ));
        }
    }

    let mut config = NodeConfig::load(text.as_deref(), environment, &VARIABLES, flags)
        .map_err(|error| Failure::usage(error.to_string()).note("see: featureops serve --help"))?;
    config.recover_admin = args.recover_admin;
    Ok(config)
}

fn read(path: &Path) -> Result<String, Failure> {
    let fault =
        |message: String| Failure::usage(format!("configuration {}: {message}", path.display()));
    read_bounded(path, FILE_BYTES_MAX as u64).map_err(fault)
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Harness {
        #[command(flatten)]
        serve: ServeArgs,
    }

    fn loaded(args: &[&str], variables: &[(&str, &str)]) -> Result<NodeConfig, Failure> {
        let args = Harness::try_parse_from(["serve"].iter().chain(args))
            .unwrap_or_else(|error| panic!("{error}"))
            .serve;
        load(
            None,
            args,
            variables
                .iter()
                .map(|(name, value)| ((*name).to_owned(), (*value).to_owned())),
        )
    }

    #[test]
    fn options_overrule_the_environment_and_the_clients_variables_are_not_settings() {
        let variables = [
            ("FEATUREOPS_LISTEN", "127.0.0.1:1"),
            ("FEATUREOPS_SERVER", "http://x"),
            ("PATH", "/bin"),
        ];
        let config = loaded(
            &["--listen", "127.0.0.1:0", "--set", "limits.connections=9"],
            &variables,
        )
        .unwrap();
        assert_eq!(config.listen.port(), 0);
        assert_eq!(config.limits.connections, 9);
    }

    #[test]
    fn a_file_without_an_end_is_refused_at_the_bound() {
        let failure = read(Path::new("/dev/zero")).unwrap_err();
        assert!(
            failure.render().contains("is larger than 1048576 bytes"),
            "{}",
            failure.render()
        );
    }

    #[test]
    fn what_is_wrong_is_a_usage_error_that_names_the_setting() {
        for (args, part) in [
            (["--set", "limits.conections=9"], "limits.connections"),
            (["--set", "listen"], "NAME=VALUE"),
            (["--listen", "nowhere"], "listen"),
        ] {
            let failure = loaded(&args, &[]).unwrap_err();
            assert_eq!(failure.exit, Exit::Usage);
            assert!(failure.render().contains(part), "{}", failure.render());
        }
        assert!(settings_help().contains("limits.request_bytes"));
    }
}
