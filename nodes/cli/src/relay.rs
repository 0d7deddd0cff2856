//! `relay`: serves one environment beside applications or in a distant region, until a signal.

use std::path::PathBuf;
use std::sync::Arc;

use clap::Args;
use featureops_cluster::Environment;
use featureops_server::config::{KEYS, NodeConfig};
use featureops_server::observe::telemetry;
use featureops_server::relay::{RelayOptions, RunningRelay};
use featureops_serving::relay::Upstream;
use featureops_terminal::client::Client;
use featureops_terminal::failure::Failure;
use featureops_terminal::secrets::Token;
use featureops_terminal::session::{print, progress};
use featureops_terminal::settings::GlobalArgs;
use featureops_text::variables::variable_of;

use super::files::room_for_connections;
use super::serve::follow_hangups;
use super::signals::Signals;

#[derive(Debug, Args)]
#[command(after_help = "Example:
  featureops token create edge --role relay --in production
  featureops relay --upstream https://flags-1:7400,https://flags-2:7400 --token-file edge.token --data /var/lib/relay

Applications use their own tokens, as on a node. The relay serves its token's environment, and rereads the token file
every second.")]
pub struct RelayArgs {
    /// Comma-separated URLs of nodes. The relay follows one that is up to date [default: --server].
    #[arg(long, value_name = "URLS", value_delimiter = ',')]
    upstream: Vec<String>,
    /// Folder for the rules and the queue of events.
    #[arg(long, value_name = "FOLDER", default_value = "featureops-relay")]
    data: PathBuf,
    /// Listen address; port 0 picks a free port. A non-loopback address requires TLS.
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:7410")]
    listen: String,
    /// The name under which `trip` and `doctor` report it [default: the host name and a number].
    #[arg(long, value_name = "NAME", value_parser = parse_name)]
    name: Option<String>,
    /// The most that the queue takes on disk. When it is full, events are refused and exposures dropped.
    #[arg(long, value_name = "BYTES", default_value_t = 1 << 30, value_parser = clap::value_parser!(u64).range(4_096..))]
    queue_bytes: u64,
    /// Also listen on flagd's ports (8013, 8014, 8015 and 8016), or on four comma-separated addresses.
    #[arg(long, value_name = "ADDRESSES", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    flagd_ports: Option<String>,
    /// Certificate chain (PEM) for all ports. Reloaded on change and on SIGHUP.
    #[arg(long, value_name = "FILE", requires = "tls_key")]
    tls_cert: Option<String>,
    /// Private key (PEM) for the certificate.
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    tls_key: Option<String>,
    /// Allow a non-loopback address without TLS, for use behind a TLS proxy.
    #[arg(long)]
    plain_text: bool,
    /// Let callers without a token evaluate and read the rules. Tracking still needs a token.
    #[arg(long)]
    anonymous_evaluation: bool,
    /// Browser origin allowed to evaluate flags and send events, e.g. https://shop.example. Repeatable.
    #[arg(long, value_name = "ORIGIN")]
    cors_origin: Vec<String>,
    /// Set a node's `limits.*`, `log_format`, `log_filter`, `metrics_need_token` or `tls.client_ca`; see `featureops serve --help`. Repeatable.
    #[arg(long = "set", value_name = "NAME=VALUE", value_parser = parse_setting)]
    settings: Vec<(String, String)>,
}

fn parse_name(text: &str) -> Result<String, String> {
    featureops_proto::check_id(text)
        .map(|()| text.to_owned())
        .map_err(|error| error.to_string())
}

/// Whether `--set` takes a node's setting.
fn applies(name: &str) -> bool {
    let others = [
        "log_format",
        "log_filter",
        "metrics_need_token",
        "tls.client_ca",
    ];
    name.starts_with("limits.") || others.contains(&name)
}

/// A warning for each variable that `serve` would read. A relay reads none, because it may share a node's variables.
fn unread_variables(is_set: impl Fn(&str) -> bool) -> Vec<String> {
    KEYS.iter()
        .map(|key| (key.name, variable_of(key.name)))
        .filter(|(_, variable)| is_set(variable))
        .map(|(name, variable)| {
            let fix = if applies(name) {
                format!("use --set {name}=VALUE")
            } else {
                "see 'featureops relay --help' for its options".to_owned()
            };
            format!("warning: {variable} has no effect on a relay; {fix}")
        })
        .collect()
}

fn parse_setting(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text
        .split_once('=')
        .filter(|(name, _)| applies(name))
        .ok_or("a relay takes limits.*, log_format, log_filter, metrics_need_token and tls.client_ca, as NAME=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}

fn upstream(global: &GlobalArgs, urls: &[String]) -> Result<Upstream, Failure> {
    let server = if urls.is_empty() {
        global.server.clone()
    } else {
        Some(urls.join(","))
    };

    let settings = crate::resolve_settings(&GlobalArgs {
        server,
        ..global.clone()
    })?;

    let bearer = settings.token.as_ref().map(Token::bearer).transpose()?;

    // With a plain address, no certificates are read again.
    let global = GlobalArgs {
        server: Some("127.0.0.1".to_owned()),
        ..global.clone()
    };

    let upstream = Upstream::new(Client::new(&settings)?.channels()?, bearer.clone());
    Ok(match bearer {
        Some(_) => {
            upstream.reloading(move || crate::resolve_settings(&global).ok()?.token?.bearer().ok())
        }
        None => upstream,
    })
}

fn listener_settings(args: &RelayArgs) -> Result<NodeConfig, Failure> {
    let origins: String = args
        .cors_origin
        .iter()
        .map(|origin| format!("{origin}\n"))
        .collect();

    let options = [
        ("listen", Some(args.listen.clone())),
        ("flagd_ports", args.flagd_ports.clone()),
        ("tls.cert", args.tls_cert.clone()),
        ("tls.key", args.tls_key.clone()),
        ("plain_text", args.plain_text.then(|| "true".to_owned())),
        (
            "cors_origins",
            Some(origins).filter(|origins| !origins.is_empty()),
        ),
    ];

    let options = options
        .into_iter()
        .filter_map(|(name, value)| Some((name.to_owned(), value?)));
    let config = NodeConfig::load(None, [], &[], args.settings.iter().cloned().chain(options));
    let mut config = config.map_err(|error| Failure::usage(error.to_string()))?;
    config.data.clone_from(&args.data);
    config.limits.connections = config
        .limits
        .connections
        .min(room_for_connections().unwrap_or(usize::MAX));

    Ok(config)
}

pub async fn run(global: &GlobalArgs, args: RelayArgs) -> Result<(), Failure> {
    for warning in unread_variables(|variable| std::env::var_os(variable).is_some()) {
        progress(&warning);
    }

    let config = listener_settings(&args)?;
    let mut options = RelayOptions::new(upstream(global, &args.upstream)?, args.queue_bytes);
    options.environment.clone_from(&global.environment);
    options.name = args.name;
    options.is_public = args.anonymous_evaluation;
    let mut signals = Signals::install()?;
    let _logging = telemetry::install(&config).map_err(Failure::usage)?;
    let machine = Environment::production(&args.data);
    let clock = Arc::clone(&machine.clock);
    let relay = tokio::select! {
        started = Box::pin(RunningRelay::start(machine, config, options)) => {
            started.map_err(|error| Failure::internal(format!("the relay did not start: {error}")))?
        }
        () = signals.next() => return Ok(()),
    };

    let scheme = if relay.tls().is_some() {
        "https"
    } else {
        "http"
    };

    if let [address, flagd @ ..] = relay.addresses() {
        print(&format!(
            "relaying on {scheme}://{address}, environment {}, data in {}\n",
            relay.environment(),
            args.data.display()
        ))?;

        if let [evaluation, management, sync, ofrep] = flagd {
            print(&format!(
                "flagd's clients on {evaluation} (evaluation), {management} (management), {sync} (sync), {ofrep} (OFREP)\n"
            ))?;
        }
    }

    tokio::select! {
        () = signals.next() => {}
        never = follow_hangups(relay.tls().cloned(), None, clock) => match never {},
    }

    tokio::select! {
        () = relay.shutdown() => Ok(()),
        () = signals.next() => Err(Failure::internal("exited before draining finished").note("no acknowledged event is lost")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_nodes_variable_is_named() {
        let set = ["FEATUREOPS_TLS_CLIENT_CA", "FEATUREOPS_TOKEN_FILE"];
        assert_eq!(
            unread_variables(|variable| set.contains(&variable)),
            [
                "warning: FEATUREOPS_TLS_CLIENT_CA has no effect on a relay; use --set tls.client_ca=VALUE"
            ]
        );
    }
}
