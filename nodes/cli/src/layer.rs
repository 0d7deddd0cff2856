//! `layer get|list|set|delete`, `holdout get|list|set|delete`, and an experiment's place among them.

use clap::{Args, Subcommand};
use featureops_proto::Collection::{Experiments, Holdouts, Layers};
use featureops_proto::v1;
use featureops_terminal::failure::{Failure, present};
use featureops_terminal::page::{Cell, Page, Tone};
use featureops_terminal::render::parse_share;
use featureops_terminal::session::{Session, verb};
use featureops_text::format::{key_of, share_text};

use super::experiment::ChangeArgs;
use super::listing::{MAX_LISTED, read_pages};

#[derive(Debug, Subcommand)]
pub enum LayerCommand {
    /// Show a layer and each experiment's share of it.
    Get { key: String },
    /// List the environment's layers.
    List,
    /// Create a layer, or change its description.
    #[command(after_help = "Example: two experiments that never share a visitor
  featureops layer set checkout-page
  featureops experiment create button --layer checkout-page --layer-share 30% --flag button ...
  featureops experiment create prices --layer checkout-page --layer-share 50% --flag prices ...")]
    Set {
        key: String,
        #[arg(long)]
        description: Option<String>,
        #[command(flatten)]
        change: ChangeArgs,
    },
    /// Delete an unused layer.
    Delete {
        key: String,
        #[command(flatten)]
        change: ChangeArgs,
    },
}

#[derive(Debug, Subcommand)]
pub enum HoldoutCommand {
    /// Show a holdout's size and the experiments it applies to.
    Get { key: String },
    /// List the environment's holdouts.
    List,
    /// Create or update a holdout. Running experiments keep their users. It cannot shrink while they use it, and a share of 0 ends it.
    #[command(after_help = "Examples:
  featureops holdout set q3 --share 5% --everywhere true
  featureops holdout set prices --share 2%              # for experiments that name it
  featureops experiment create button --holdout prices ...")]
    Set {
        key: String,
        /// Share of users to hold out, such as 5%.
        #[arg(long, value_parser = parse_share)]
        share: Option<u32>,
        /// Apply to all experiments in the environment, not only those created with --holdout.
        #[arg(long, value_name = "BOOLEAN")]
        everywhere: Option<bool>,
        #[arg(long)]
        description: Option<String>,
        #[command(flatten)]
        change: ChangeArgs,
    },
    /// Compare held-out users with all others, from the event history.
    Query(Box<crate::query::QueryArgs>),
    /// Delete a holdout that no live experiment uses. Its users then get what was shipped.
    Delete {
        key: String,
        #[command(flatten)]
        change: ChangeArgs,
    },
}

/// Who may be in an experiment.
#[derive(Debug, Args)]
pub struct PlacementArgs {
    /// The layer to run in. Experiments in a layer are mutually exclusive.
    #[arg(long, requires = "layer_share")]
    pub layer: Option<String>,
    /// Share of the layer to reserve at the start, such as 30%.
    #[arg(long, value_name = "SHARE", requires = "layer", value_parser = parse_share)]
    pub layer_share: Option<u32>,
    /// Exclude this holdout's users, in addition to global holdouts. Repeatable.
    #[arg(long)]
    pub holdout: Vec<String>,
}

/// `30 % of checkout-page`; empty without a layer.
pub fn layer_text(experiment: &v1::Experiment) -> String {
    if experiment.layer.is_empty() {
        return String::new();
    }
    format!(
        "{} of {}",
        share_text(experiment.layer_share_basis_points),
        experiment.layer
    )
}

/// `q3 5 %` while they hold, the names before that.
pub fn holdouts_text(experiment: &v1::Experiment) -> String {
    match &experiment.allocation {
        Some(allocation) => allocation
            .holdouts
            .iter()
            .map(|share| format!("{} {}", share.holdout, share_text(share.basis_points)))
            .collect::<Vec<_>>()
            .join(", "),
        None => experiment.holdouts.join(", "),
    }
}

/// Says which variants held-out users keep from before a ship.
pub fn describe_held(page: &mut Page, held_variants: &[v1::HeldVariant]) {
    for held in held_variants {
        page.line(
            Tone::Plain,
            featureops_text::internal::serving::held_clause(held),
        );
    }
}

/// Says which flags a holdout's users now get as shipped.
fn describe_released(page: &mut Page, before: &v1::Holdout, dry_run: bool) {
    if !before.held_variants.is_empty() {
        let flags = Vec::from_iter(before.held_variants.keys().map(String::as_str)).join(", ");
        page.line(
            Tone::Plain,
            format!(
                "its users {} what was shipped on {flags}",
                verb(dry_run, "now get", "would get")
            ),
        );
    }
}

pub async fn run(session: &Session, command: LayerCommand) -> Result<(), Failure> {
    match command {
        LayerCommand::Get { key } => {
            let layer = fetch(session, &key).await?;
            session.show(&layer, |page| describe(page, &layer))
        }
        LayerCommand::List => list(session).await,
        LayerCommand::Set {
            key,
            description,
            change,
        } => set(session, &key, description, change).await,
        LayerCommand::Delete { key, change } => {
            let name = session.name(Layers, &key)?;
            let writer = session.writer(&change.write)?;
            let dry_run = change.write.dry_run;
            let request = v1::DeleteLayerRequest {
                name,
                etag: change.etag.unwrap_or_default(),
                ..Default::default()
            };

            let deleted = writer.change(request).await?;
            session.show_done(
                &deleted,
                format!("{} layer {key}", verb(dry_run, "deleted", "would delete")),
            )
        }
    }
}

/// Reads one layer.
async fn fetch(session: &Session, key: &str) -> Result<v1::Layer, Failure> {
    let request = v1::GetLayerRequest {
        name: session.name(Layers, key)?,
    };
    session.read(request).await
}

async fn list(session: &Session) -> Result<(), Failure> {
    let all = read_pages(session, MAX_LISTED, 200, v1::ListLayersRequest::default()).await?;
    session.show(&all, |page| {
        let none = "no layers in this environment; create one with: featureops layer set";
        page.list(&all.layers, none, |layer| {
            [
                ("LAYER", Cell::new(key_of(&layer.name))),
                (
                    "EXPERIMENTS",
                    Cell::number(layer.occupants.len().to_string()),
                ),
                ("FREE", Cell::number(share_text(layer.free_basis_points))),
                ("DESCRIPTION", Cell::new(&layer.description)),
            ]
        });
    })
}

fn describe(page: &mut Page, layer: &v1::Layer) {
    let key = key_of(&layer.name);
    page.line(
        Tone::Strong,
        format!("{key}: {} free", share_text(layer.free_basis_points)),
    );

    page.facts([
        ("name", layer.name.clone()),
        ("description", layer.description.clone()),
        ("etag", layer.etag.clone()),
    ]);

    page.heading("Experiments");
    page.list(&layer.occupants, "no experiment is in it now", |occupant| {
        let slots = occupant.slots.iter().map(|range| {
            let last = range.start.saturating_add(range.length).saturating_sub(1);
            format!("{}-{last}", range.start)
        });

        [
            ("EXPERIMENT", Cell::new(key_of(&occupant.experiment))),
            ("SHARE", Cell::number(share_text(occupant.basis_points))),
            ("SLOTS", Cell::new(slots.collect::<Vec<_>>().join(", "))),
        ]
    });
}

async fn set(
    session: &Session,
    key: &str,
    description: Option<String>,
    change: ChangeArgs,
) -> Result<(), Failure> {
    let held = present(fetch(session, key).await)?;

    // What was read is what is changed: nobody else's change is lost in between.
    let etag = change
        .etag
        .or_else(|| held.as_ref().map(|layer| layer.etag.clone()))
        .unwrap_or_default();

    let layer = v1::Layer {
        name: session.name(Layers, key)?,
        description: description.unwrap_or_else(|| held.unwrap_or_default().description),
        ..v1::Layer::default()
    };

    let writer = session.writer(&change.write)?;
    let dry_run = change.write.dry_run;
    let request = v1::SetLayerRequest {
        layer: Some(layer),
        etag,
        ..Default::default()
    };

    let layer = writer.change(request).await?;
    let verb = verb(dry_run, "set", "would set");
    let key = key_of(&layer.name);
    let free = share_text(layer.free_basis_points);
    session.show_done(
        &layer,
        format!("{verb} layer {key}: {free} free, etag {}", layer.etag),
    )
}

pub async fn run_holdout(session: &Session, command: HoldoutCommand) -> Result<(), Failure> {
    match command {
        HoldoutCommand::Query(args) => {
            Box::pin(crate::query::run(
                session,
                featureops_proto::Collection::Holdouts,
                *args,
            ))
            .await
        }
        HoldoutCommand::Get { key } => {
            let holdout = fetch_holdout(session, &key).await?;
            session.show(&holdout, |page| describe_holdout(page, &holdout))
        }
        HoldoutCommand::List => list_holdouts(session).await,
        HoldoutCommand::Set {
            key,
            share,
            everywhere,
            description,
            change,
        } => {
            let held = present(fetch_holdout(session, &key).await)?;
            let mut holdout = match (held, share) {
                (Some(held), _) => held,
                (None, Some(_)) => v1::Holdout {
                    name: session.name(Holdouts, &key)?,
                    ..Default::default()
                },
                (None, None) => {
                    return Err(Failure::usage(format!(
                        "holdout {key} does not exist yet; create it with --share, e.g. 5%"
                    )));
                }
            };

            holdout.basis_points = share.unwrap_or(holdout.basis_points);
            holdout.everywhere = everywhere.unwrap_or(holdout.everywhere);
            holdout.description = description.unwrap_or(holdout.description);
            set_holdout(session, holdout, change).await
        }
        HoldoutCommand::Delete { key, change } => {
            let name = session.name(Holdouts, &key)?;
            let writer = session.writer(&change.write)?;
            let dry_run = change.write.dry_run;
            let request = v1::DeleteHoldoutRequest {
                name,
                etag: change.etag.unwrap_or_default(),
                ..Default::default()
            };

            let before = fetch_holdout(session, &key).await.unwrap_or_default();
            let deleted = writer.change(request).await?;
            session.show(&deleted, |page| {
                page.line(
                    Tone::Good,
                    format!("{} holdout {key}", verb(dry_run, "deleted", "would delete")),
                );

                describe_released(page, &before, dry_run);
            })
        }
    }
}

/// Reads one holdout.
async fn fetch_holdout(session: &Session, key: &str) -> Result<v1::Holdout, Failure> {
    let request = v1::GetHoldoutRequest {
        name: session.name(Holdouts, key)?,
    };
    session.read(request).await
}

async fn list_holdouts(session: &Session) -> Result<(), Failure> {
    let all = read_pages(session, MAX_LISTED, 200, v1::ListHoldoutsRequest::default()).await?;
    session.show(&all, |page| {
        let none = "no holdouts in this environment; create one with: featureops holdout set";
        page.list(&all.holdouts, none, |holdout| {
            [
                ("HOLDOUT", Cell::new(key_of(&holdout.name))),
                ("HOLDS", Cell::number(share_text(holdout.basis_points))),
                ("APPLIES TO", Cell::new(where_text(holdout))),
                (
                    "ACTIVE EXPERIMENTS",
                    Cell::number(holdout.experiments.len().to_string()),
                ),
                ("DESCRIPTION", Cell::new(&holdout.description)),
            ]
        });
    })
}

const fn where_text(holdout: &v1::Holdout) -> &'static str {
    if holdout.everywhere {
        "all experiments"
    } else {
        "experiments that opt in"
    }
}

fn describe_holdout(page: &mut Page, holdout: &v1::Holdout) {
    let key = key_of(&holdout.name);
    let share = share_text(holdout.basis_points);
    page.line(
        Tone::Strong,
        format!("{key} holds {share} of users out of experiments"),
    );

    page.facts([
        ("name", holdout.name.clone()),
        ("applies to", where_text(holdout).to_owned()),
        ("description", holdout.description.clone()),
        ("etag", holdout.etag.clone()),
    ]);

    page.heading("Experiments");
    let rows = holdout
        .experiments
        .iter()
        .map(|name| vec![Cell::new(key_of(name))])
        .collect();

    page.table(&["EXPERIMENT"], rows, "no live experiment uses it");
    if !holdout.held_variants.is_empty() {
        page.heading("Variants that its users keep from before a ship");
        let row = |(flag, held): (&String, &v1::HeldVariant)| {
            vec![
                Cell::new(flag),
                Cell::new(&held.variant),
                Cell::new(&held.experiment),
            ]
        };

        page.table(
            &["FLAG", "VARIANT", "EXPERIMENT"],
            holdout.held_variants.iter().map(row).collect(),
            "",
        );
    }
}

async fn set_holdout(
    session: &Session,
    holdout: v1::Holdout,
    change: ChangeArgs,
) -> Result<(), Failure> {
    let etag = change.etag.unwrap_or_else(|| holdout.etag.clone());
    let before = holdout.clone();
    let writer = session.writer(&change.write)?;
    let dry_run = change.write.dry_run;
    let request = v1::SetHoldoutRequest {
        holdout: Some(holdout),
        etag,
        ..Default::default()
    };

    let holdout = writer.change(request).await?;
    session.show(&holdout, |page| {
        let verb = verb(dry_run, "set", "would set");
        let key = key_of(&holdout.name);
        let share = share_text(holdout.basis_points);
        let place = where_text(&holdout);
        page.line(
            Tone::Good,
            format!(
                "{verb} holdout {key}: {share} out of {place}, etag {}",
                holdout.etag
            ),
        );

        if holdout.basis_points == 0 {
            describe_released(page, &before, dry_run);
        } else {
            page.line(
                Tone::Faint,
                "experiments that are already running keep the holdouts that they started with",
            );
        }
        if holdout.basis_points == 10_000 {
            page.line(
                Tone::Warn,
                "it covers all users, so none can enter an experiment that uses it",
            );
        }
    })
}

/// Changes how much of its layer an experiment has.
pub async fn set_share(
    session: &Session,
    key: &str,
    basis_points: u32,
    change: ChangeArgs,
) -> Result<(), Failure> {
    let writer = session.writer(&change.write)?;
    let dry_run = change.write.dry_run;
    let request = v1::SetLayerShareRequest {
        name: session.name(Experiments, key)?,
        basis_points,
        etag: change.etag.unwrap_or_default(),
        ..Default::default()
    };

    let set = writer.change(request).await?;
    session.show(&set, |page| {
        let verb = verb(dry_run, "gave", "would give");
        let key = key_of(&set.name);
        page.line(
            Tone::Good,
            format!("{verb} experiment {key} {}", layer_text(&set)),
        );
    })
}

/// Says what of an experiment's place could not be met if it started now.
pub async fn warn_of_place(session: &Session, experiment: &v1::Experiment) -> Result<(), Failure> {
    let mut warnings = Vec::new();
    if !experiment.layer.is_empty()
        && let Some(layer) = present(fetch(session, &experiment.layer).await)?
    {
        let free = layer.free_basis_points;
        let share = experiment.layer_share_basis_points;
        if free < share {
            let free = share_text(free);
            let share = share_text(share);
            warnings.push(format!(
                "layer {} has {free} free, less than {share}: the experiment cannot start until others \
                 release their share",
                experiment.layer
            ));
        }
    }

    for id in &experiment.holdouts {
        let holdout = present(fetch_holdout(session, id).await)?;
        if holdout.is_some_and(|holdout| holdout.basis_points == 10_000) {
            warnings.push(format!(
                "holdout {id} covers all users, so none would enter the experiment"
            ));
        }
    }

    session.say(|page| {
        page.lines(Tone::Warn, warnings);
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_share_is_basis_points_or_percent() {
        for (text, share) in [
            ("30%", 3_000),
            ("3000", 3_000),
            ("12.34%", 1_234),
            ("100 %", 10_000),
            ("0", 0),
        ] {
            assert_eq!(parse_share(text), Ok(share), "{text}");
        }

        for text in [
            "",
            "%",
            "-1%",
            "101%",
            "1",
            "100",
            "10001",
            "0.005%",
            "30 percent",
            "NaN%",
        ] {
            assert!(parse_share(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_layer_reads_as_a_page() {
        let occupant = v1::LayerOccupant {
            experiment: "environments/p/experiments/button".into(),
            basis_points: 3_500,
            slots: vec![
                v1::SlotRange {
                    start: 1_000,
                    length: 3_000,
                },
                v1::SlotRange {
                    start: 0,
                    length: 500,
                },
            ],
        };

        let layer = v1::Layer {
            name: "environments/p/layers/page".into(),
            occupants: vec![occupant],
            free_basis_points: 6_500,
            ..v1::Layer::default()
        };

        let mut page = Page::new(false);
        describe(&mut page, &layer);
        let expected = "\
page: 65% free
name  environments/p/layers/page

Experiments
EXPERIMENT  SHARE  SLOTS
button        35%  1000-3999, 0-499
";

        assert_eq!(page.into_text(), expected);
    }
}
