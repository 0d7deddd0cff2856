//! The trained models: what serves, how it scored, training and rollback.

use crate::pages::prelude::*;

const FEATURES_SHOWN: usize = 6;

pub async fn show(cx: &Context) -> Result<Page> {
    let models = cx.read(v1::ListModelsRequest {}).await?.models;
    let content = html! {
        div.columns {
            @for found in &models {
                (model(cx, found))
            }
        }
    };
    Ok(Page::new("Models", content)
        .summary("Trained on this cluster's history. They advise, and never move traffic.")
        .live())
}

fn training_state(run: &v1::TrainingRun) -> Html {
    match run.state() {
        v1::training_run::State::Promoted => ui::badge(Tone::Good, "Improved the model"),
        state => ui::state(state.as_str_name()),
    }
}

fn model(cx: &Context, model: &v1::Model) -> Html {
    let title = match key_of(&model.name) {
        "stale" => "Stale-flag detection",
        "impact" => "Rollout risk",
        other => other,
    };

    let mut importances: Vec<_> = model.importances.iter().collect();
    importances.sort_by(|a, b| b.1.total_cmp(a.1));
    let features = importances
        .iter()
        .take(FEATURES_SHOWN)
        .map(|(name, share)| {
            row![
                text::label(name),
                chart::meter(**share, &text::probability(**share))
            ]
        });

    let scores = model
        .last_run
        .iter()
        .flat_map(|run| &run.scores)
        .map(|scores| {
            row![
                text::label(&scores.model),
                text::number(scores.log_loss),
                text::number(scores.auc),
                text::number(scores.calibration_error)
            ]
        });

    let versions = model.versions.iter().rev().map(|version| {
        row![
            version.version,
            text::label(&version.algorithm),
            cx.time(version.create_time),
            text::count(version.examples)
        ]
    });

    card(
        title,
        html! {
            p { (model.summary) }
            dl.facts {
                (fact("In use", html! {
                    @if model.serving_version == 0 {
                        "The built-in model"
                    } @else {
                        "Version " (model.serving_version)
                    }
                }))
                (fact("Examples to learn from", text::count(model.available_examples)))
                @if let Some(run) = &model.last_run {
                    (fact("Last training", training_state(run)))
                }
                @if model.schedule_paused {
                    (fact("Scheduled training", "Paused"))
                }
            }
            (ui::method("Scores, versions and what it looks at", html! {
                @if let Some(run) = &model.last_run {
                    p { (run.message) }
                }
                (table(&["Feature", "Influence"], features, ""))
                (table(&["On held-out data", "#Log loss", "#AUC", "#Calibration error"], scores, ""))
                (table(&["Version", "Algorithm", "Trained", "#Examples"], versions, ""))
                div.muted { (ui::bullets(&model.notes)) }
            }))
            @if cx.may(Role::Operate) {
                (cx.post(html! {
                    (hidden("model", &model.name))
                    (hidden(outdated::FIELD, &model.serving_version.to_string()))
                    div.actions {
                        (submit("train", "Train now", ""))
                        @if model.serving_version > 0 {
                            (submit("rollback", "Roll back", "danger"))
                        }
                    }
                }))
            }
        },
    )
}

pub async fn act(cx: &Context) -> Result<Outcome> {
    let name = cx.form.text("model");
    match cx.action() {
        "train" => {
            cx.save(
                v1::TrainModelRequest {
                    name,
                    ..Default::default()
                },
                "Training started",
            )
            .await
        }
        "rollback" => roll_back(cx, name).await,
        _ => unknown_action(),
    }
}

/// Returns to the version before the one that the page showed, also if a training has finished since.
async fn roll_back(cx: &Context, name: String) -> Result<Outcome> {
    let models = cx.read(v1::ListModelsRequest {}).await?.models;
    let model = models
        .into_iter()
        .find(|model| model.name == name)
        .unwrap_or_default();
    let to_version = model
        .versions
        .iter()
        .find(|kept| kept.version.to_string() == cx.form.raw(outdated::FIELD))
        .map(|shown| shown.replaced_version);

    // Someone may have rolled back further.
    if to_version.is_none_or(|earlier| earlier > model.serving_version) {
        let serving = model.serving_version.to_string();
        cx.check_read(&serving, "The version that serves has changed")?;
    }

    let request = v1::RollbackModelRequest {
        name,
        to_version,
        ..Default::default()
    };
    cx.save(request, "Model rolled back").await
}
