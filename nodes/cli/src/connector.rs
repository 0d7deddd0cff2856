//! `connector list|reset`: the Kafka, Redis and warehouse connectors.

use clap::Subcommand;
use featureops_proto::v1;
use featureops_terminal::failure::Failure;
use featureops_terminal::page::{Cell, Page, Tone};
use featureops_terminal::session::{Session, WriteArgs, verb};
use featureops_text::format::count_text;
use featureops_text::span::moment_text;

#[derive(Debug, Subcommand)]
pub enum ConnectorCommand {
    /// Show each connector's lag, counters and last error.
    #[command(after_help = "Example:\n  featureops connector list")]
    List,
    /// Delete a connector's offsets and unsent records. Kafka records that are then read again count again.
    #[command(
        after_help = "Examples:\n  featureops connector reset warehouse\n  featureops connector reset kafka-in --topic orders"
    )]
    Reset {
        /// The connector. If it is still configured, it starts again as new.
        #[arg(value_parser = ["kafka-in", "kafka-out", "warehouse"])]
        id: String,
        /// For kafka-in: forget only this topic's offsets, as after it was recreated. Required if the nodes read several topics. Repeatable.
        #[arg(long = "topic", value_name = "TOPIC")]
        topics: Vec<String>,
        #[command(flatten)]
        write: WriteArgs,
    },
}

pub async fn run(session: &Session, command: ConnectorCommand) -> Result<(), Failure> {
    match command {
        ConnectorCommand::List => {
            let all = session.read(v1::ListConnectorsRequest {}).await?;
            session.show(&all, |page| describe(page, &all.connectors))
        }
        ConnectorCommand::Reset { id, topics, write } => {
            let request = v1::ResetConnectorRequest {
                name: format!("connectors/{id}"),
                topics,
                ..Default::default()
            };
            let done = session.writer(&write)?.write(request).await?;
            session.show_done(
                &done,
                format!("{} {id}", verb(write.dry_run, "reset", "would reset")),
            )
        }
    }
}

fn describe(page: &mut Page, connectors: &[v1::Connector]) {
    let headings = [
        "CONNECTOR",
        "STATE",
        "TARGET",
        "DELAY",
        "LAG",
        "RECORDS",
        "SKIPPED",
        "FAILED",
        "LOST",
    ];

    page.table(
        &headings,
        connectors.iter().map(row).collect(),
        "no connectors are configured",
    );

    for connector in connectors {
        if !connector.last_error.is_empty() {
            page.heading(&format!("Last error of {}", connector.id));
            page.facts([
                ("time", moment_text(connector.last_error_time.as_ref())),
                ("error", connector.last_error.clone()),
            ]);
        }

        if !connector.rejections.is_empty() {
            page.heading("Latest invalid records");
        }
        if connector.pending_erasures > 0 {
            page.line(
                Tone::Warn,
                format!(
                    "{}: {} erasures pending",
                    connector.id, connector.pending_erasures
                ),
            );
        }

        for v1::ConnectorRejection {
            topic,
            partition,
            offset,
            reason,
        } in &connector.rejections
        {
            page.line(
                Tone::Warn,
                format!("{topic}/{partition} offset {offset}: {reason}"),
            );
        }
    }
}

fn row(connector: &v1::Connector) -> Vec<Cell> {
    let (state, tone) = if connector.healthy {
        ("ok", Tone::Good)
    } else {
        ("DOWN", Tone::Bad)
    };

    let mut cells = vec![
        Cell::new(&connector.id),
        Cell::new(state).tone(tone),
        Cell::new(&connector.target),
        Cell::number(format!("{:.0} s", connector.lag_seconds)),
    ];

    let counts = [
        connector.lag_records,
        connector.records,
        connector.skipped,
        connector.failed,
        connector.lost,
    ];

    cells.extend(counts.map(|count| Cell::number(count_text(count))));
    cells
}
