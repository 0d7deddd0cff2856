//! `token apps`: the applications that call the cluster's nodes and relays.

use clap::Args;
use featureops_proto::internal::names;
use featureops_proto::v1;
use featureops_proto::v1::application::Mode;
use featureops_terminal::failure::Failure;
use featureops_terminal::page::{Cell, Page, Tone};
use featureops_terminal::session::Session;
use featureops_text::internal::pages;
use featureops_text::span::moment_text;

use super::last_use;

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  featureops token apps
  featureops token apps --in production

It lists what evaluated flags or sent events in the last 30 days. It needs the role view, and shows tokens only to admins.
A provider takes its name from an option or from OTEL_SERVICE_NAME. Other clients put app/NAME in their user agent.")]
pub struct AppsArgs {
    /// List only this environment [default: all].
    #[arg(long = "in", id = "in", value_name = "ENVIRONMENT")]
    environment: Option<String>,
}

pub async fn run(session: &Session, AppsArgs { environment }: AppsArgs) -> Result<(), Failure> {
    let parent = environment.as_deref().map(names::environment);
    let request = v1::ListApplicationsRequest {
        parent: parent.unwrap_or_default(),
        ..Default::default()
    };
    let all = pages::all(request, |page| session.read(page)).await?;

    let place = environment
        .map(|id| format!(" in {id}"))
        .unwrap_or_default();
    let none = format!("no application was seen{place} in the last 30 days");
    session.show(&all, |page| {
        table(page, &all, &none);
        let gaps = last_use::gap_lines(&all.missing_uses, all.missing_uses_left_out);
        page.section("Applications may be missing", Tone::Warn, gaps);
    })
}

fn table(page: &mut Page, all: &v1::ListApplicationsResponse, none: &str) {
    let mut applications = all.applications.iter();
    let has_old_secrets = applications.any(|application| application.old_secret_time.is_some());

    let mut headings = vec!["APPLICATION", "SDK", "ENVIRONMENT", "LAST SEEN"];
    headings.extend((!all.tokens_hidden).then_some("TOKEN"));
    headings.extend(has_old_secrets.then_some("OLD SECRET USED"));

    let row = |application: &v1::Application| {
        let mut cells = vec![
            cell(&application.name),
            cell(&sdk_text(application)),
            cell(&application.environment),
            cell(&moment_text(application.last_seen_time.as_ref())),
        ];
        let old_secret = moment_text(application.old_secret_time.as_ref());
        cells.extend((!all.tokens_hidden).then(|| cell(&application.token)));
        cells.extend(has_old_secrets.then(|| cell(&old_secret)));
        cells
    };
    page.table(&headings, all.applications.iter().map(row).collect(), none);
}

fn cell(text: &str) -> Cell {
    Cell::new(if text.is_empty() { "-" } else { text })
}

/// `featureops-python 0.1.4, in process`.
fn sdk_text(application: &v1::Application) -> String {
    let product = format!("{} {}", application.sdk, application.sdk_version);
    let mode = match application.mode() {
        Mode::Unspecified => "",
        Mode::Remote => ", remote",
        Mode::InProcess => ", in process",
    };
    format!("{}{mode}", product.trim())
}
