//! The part of `experiment run` that tests on a share of the audience. The experiment gets a layer to itself.

use featureops_analysis::run;
use featureops_proto::Collection::Layers;
use featureops_proto::internal::operation::NEW_LAYER_ETAG;
use featureops_proto::v1::ask_step::Request as Operation;
use featureops_proto::v1::{self, Experiment};
use featureops_terminal::failure::Failure;
use featureops_terminal::page::{Page, Tone};
use featureops_terminal::render::parse_share;
use featureops_terminal::session::Session;
use featureops_text::format::{key_of, share_text};

use crate::listing::{MAX_LISTED, read_pages};

pub fn parse(text: &str) -> Result<u32, String> {
    match parse_share(text)? {
        0 => Err("must be above 0%, or no user would take part".to_owned()),
        basis_points => Ok(basis_points),
    }
}

/// A test's layer is named after it. A layer's key is hashed, so each test draws other users.
fn layer_stem(experiment: &Experiment) -> String {
    run::stem_of(key_of(&experiment.name))
}

/// Gives the experiment the share of a new layer, and returns the operation that creates the layer.
/// A confirming test keeps the earlier share, so that repeating a design never reaches more users unasked.
pub async fn place(
    session: &Session,
    experiment: &mut Experiment,
    given: Option<u32>,
    earlier: Option<&Experiment>,
) -> Result<Option<Operation>, Failure> {
    let repeated = earlier
        .filter(|earlier| earlier.layer.starts_with(&layer_stem(earlier)))
        .map(|earlier| earlier.layer_share_basis_points);
    let Some(basis_points) = given.or(repeated).filter(|share| *share > 0) else {
        return Ok(None);
    };
    if !experiment.unit_attribute.is_empty() {
        let message = format!(
            "a share chooses single users, which would split the users of one {}",
            experiment.unit_attribute
        );
        return Err(Failure::usage(message)
            .note("to test on some accounts, leave out --share and choose them with --for"));
    }

    let known = read_pages(session, MAX_LISTED, 200, v1::ListLayersRequest::default()).await?;
    let is_taken = |key: &str| known.layers.iter().any(|layer| key_of(&layer.name) == key);
    let key = key_of(&experiment.name).to_owned();
    experiment.layer = run::free_key(&layer_stem(experiment), is_taken);
    experiment.layer_share_basis_points = basis_points;

    Ok(Some(Operation::SetLayer(v1::SetLayerRequest {
        layer: Some(v1::Layer {
            name: session.name(Layers, &experiment.layer)?,
            description: format!("Chooses the share of users in the experiment {key}"),
            ..v1::Layer::default()
        }),
        etag: NEW_LAYER_ETAG.to_owned(),
        ..Default::default()
    })))
}

/// Adds the command that changes the share, if the running experiment has another one than was asked for.
pub fn with_hint(refusal: Failure, wanted: &Experiment, running: &Experiment) -> Failure {
    let share = wanted.layer_share_basis_points;
    if share == 0 || running.layer.is_empty() || share == running.layer_share_basis_points {
        return refusal;
    }

    refusal.note(format!(
        "change its share of {} with: featureops experiment layer-share {} {}",
        share_text(running.layer_share_basis_points),
        key_of(&running.name),
        share_text(share)
    ))
}

pub fn describe(page: &mut Page, experiment: &Experiment, control: &str) {
    if experiment.layer.is_empty() {
        return;
    }

    let share = share_text(experiment.layer_share_basis_points);
    page.line(
        Tone::Plain,
        format!("The test enrolls {share} of its audience. The rest get {control} and are not counted, but a ship reaches them too."),
    );
    page.line(
        Tone::Plain,
        format!(
            "Raise the share with: featureops experiment layer-share {} SHARE",
            key_of(&experiment.name)
        ),
    );
}
