//! `variation generate`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};
use featureops_api::rpc::variation_service_client::VariationServiceClient;
use featureops_automation::memory::text;
use featureops_datafile::reading::{open, text_within};
use featureops_memory::variations::image_file;
use featureops_proto::check_id;
use featureops_proto::v1::variation_brief::Kind;
use featureops_proto::v1::{GenerateVariationsRequest, VariationBrief, VariationSet};
use featureops_terminal::calls;
use featureops_terminal::failure::Failure;
use featureops_terminal::page::Tone;
use featureops_terminal::session::{Session, progress};
use featureops_terminal::table_args::in_file;

use crate::constraints::{Constraints, parse_value};

/// Three generated images, in base64.
const MAX_RESPONSE_BYTES: usize = 40 << 20;
/// Added to the request timeout, so that the server can give up on a slow model and still answer. An image may take 150 seconds.
const MODEL_TIME: Duration = Duration::from_secs(160);

#[derive(Debug, Subcommand)]
pub enum VariationCommand {
    /// Generate variations, with a forecast where one tells them apart, plus the flag configuration and SDK snippets.
    Generate(Box<GenerateArgs>),
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  featureops variation generate 'checkout button' --current 'Buy' --claim 'Free returns' --ban now
  featureops variation generate 'pro plan price' --current 19.99 --min-price 15 --max-price 25
  featureops variation generate 'product grid' --factor columns=2,3,4 --factor sticky=false,true
  featureops variation generate 'hero image' --current 'Plan your week' --images out")]
pub struct GenerateArgs {
    /// What to vary, such as "checkout button".
    #[arg(required_unless_present = "flag")]
    element: Vec<String>,
    /// The flag to extend or create [default: named after the element].
    #[arg(long)]
    flag: Option<String>,
    /// What to generate [default: inferred from the current value and the element].
    #[arg(long, value_parser = ["copy", "layout", "price", "image"])]
    kind: Option<String>,
    /// Today's text, price, JSON object or image caption [default: the flag's default value].
    #[arg(long, value_name = "VALUE")]
    current: Option<String>,
    /// Variations to generate.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=20))]
    count: u32,
    #[command(flatten)]
    constraints: Constraints,
    /// An SVG file with the placeholders {{text}}, {{background}}, {{foreground}} and {{accent}}.
    #[arg(long, value_name = "FILE")]
    template: Option<PathBuf>,
    /// Write generated images to this folder.
    #[arg(long, value_name = "FOLDER")]
    images: Option<PathBuf>,
    /// The metric that the forecasts refer to.
    #[arg(long)]
    metric: Option<String>,
    /// Another seed picks other candidates.
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Use only patterns and past winners, even if a model is configured.
    #[arg(long)]
    no_model: bool,
    /// Add the variations that you last listed to the flag, or else new ones. Nobody gets them until an experiment or a rule serves them.
    #[arg(long)]
    apply: bool,
    /// The list to save or show again, as its last line names it [default: your latest for this element].
    #[arg(long, value_name = "ID")]
    proposal: Option<String>,
}

fn write_images(set: &VariationSet, folder: &Path) -> std::io::Result<()> {
    std::fs::create_dir_all(folder)?;
    for variation in set
        .variations
        .iter()
        .filter(|variation| check_id(&variation.variant).is_ok())
    {
        if let Some((extension, bytes)) = variation.value.as_ref().and_then(image_file) {
            let path = folder.join(format!("{}.{extension}", variation.variant));
            std::fs::write(&path, bytes)?;
            progress(&format!("wrote {}", path.display()));
        }
    }
    Ok(())
}

pub async fn run(
    session: &Session,
    VariationCommand::Generate(args): VariationCommand,
) -> Result<(), Failure> {
    let args = *args;
    let inferred = if args.images.is_some() {
        Kind::Image
    } else {
        Kind::Unspecified
    };

    let kind = args
        .kind
        .and_then(|kind| Kind::from_str_name(&kind.to_uppercase()))
        .unwrap_or(inferred);

    let read = |path: &Path| {
        open(path)
            .and_then(|file| text_within(file, 32 << 10, ""))
            .map_err(in_file(path))
    };

    let brief = VariationBrief {
        kind: kind.into(),
        element: args.element.join(" "),
        current: args.current.map(|text| {
            if matches!(kind, Kind::Copy | Kind::Image) {
                text.into()
            } else {
                parse_value(&text)
            }
        }),
        count: args.count,
        metric: args.metric.unwrap_or_default(),
        seed: args.seed,
        svg_template: args
            .template
            .as_deref()
            .map(read)
            .transpose()?
            .unwrap_or_default(),
        ..args.constraints.brief()
    };

    let request = GenerateVariationsRequest {
        parent: session.parent(),
        brief: Some(brief),
        flag: args.flag.unwrap_or_default(),
        no_model: args.no_model,
        reuse: args.apply,
        proposal: args.proposal.clone().unwrap_or_default(),
    };

    let call = |channel, mut request: tonic::Request<GenerateVariationsRequest>| async move {
        request.set_timeout(session.settings.request_timeout + MODEL_TIME);
        VariationServiceClient::new(channel)
            .max_decoding_message_size(MAX_RESPONSE_BYTES)
            .generate_variations(request)
            .await
    };

    // Not retried, because a model charges for every call.
    let client = session
        .client
        .with_timeout(session.settings.request_timeout + MODEL_TIME)
        .for_reading();
    let set = client.stream(request, call).await?;
    let option = text::variations_option(&set);
    session.show(&set, |page| {
        page.lines(Tone::Plain, text::variations(&set).lines());
        page.lines(Tone::Plain, text::variations_hint(&set));
        if !args.apply {
            page.line(
                Tone::Faint,
                format!("Add --apply{option} to save them in the flag, or -o yaml{option} to see its configuration."),
            );
        }
    })?;

    if set.variations.is_empty() {
        return Err(
            Failure::found("no new variation meets the constraints").note(
                "if no note above names the cause, relax --max-length, --ban or the price bounds",
            ),
        );
    }

    if let Some(folder) = &args.images {
        write_images(&set, folder).map_err(|error| in_file(folder)(error.to_string()))?;
    }

    let has_model = set
        .variations
        .iter()
        .any(|variation| variation.source == "model");
    if args.apply && has_model && !set.reused {
        super::confirm_unread(session, "this list")?;
    }
    match set.flag.filter(|_| args.apply) {
        Some(flag) => calls::save_flag(session, flag).await,
        None => Ok(()),
    }
}
