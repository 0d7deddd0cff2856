//! `environment promote`: flags of one environment, as another one is to have them.

use clap::Args;
use featureops_proto::v1;
use featureops_proto::v1::ask_step::Request as Operation;
use featureops_terminal::failure::Failure;
use featureops_terminal::page::{Cell, Page, Tone};
use featureops_terminal::session;
use featureops_terminal::session::{Session, WriteArgs, verb};
use featureops_terminal::settings::Output;
use featureops_text::format::{key_of, plural};
use featureops_text::internal::everywhere::{uncopied_prerequisite, uncopied_shared_rule};

use super::name;
use crate::as_code;

#[derive(Debug, Args)]
#[command(
    after_help = "Copies variants, rules, targeting and prerequisites, and the labels of a new flag. Trips, experiments and autonomy levels
are not copied, and user overrides only with --with-overrides. The change is atomic. A dry run shows what each audience gets before and after.

Examples:
  featureops environment promote --from dev --to prod --dry-run
  featureops environment promote --from dev --to prod --flag checkout --flag new-cart
  featureops environment promote --from dev --to prod --prune"
)]
pub struct PromoteArgs {
    /// Source environment.
    #[arg(long, value_name = "ID")]
    from: String,
    /// Target environment.
    #[arg(long, value_name = "ID")]
    to: String,
    /// Only this flag. Repeatable. [default: every flag that is not archived]
    #[arg(long, value_name = "ID")]
    flag: Vec<String>,
    /// Archive target flags that are not in the source, unless they are tripped or in use.
    #[arg(long, conflicts_with = "flag")]
    prune: bool,
    /// Also replace the segments that have other users in the target. Missing ones are always copied.
    #[arg(long)]
    replace_segments: bool,
    /// Keep the description, owner, tags, purpose and visibility to browsers that a flag has in the target [default: true].
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    keep_labels: Option<bool>,
    /// Also copy user overrides. A user who has one only in the target keeps it.
    #[arg(long)]
    with_overrides: bool,
    #[command(flatten)]
    write: WriteArgs,
}

pub(super) async fn promote(session: &Session, args: PromoteArgs) -> Result<(), Failure> {
    let writer = session.writer(&args.write)?;
    let request = v1::PromoteFlagsRequest {
        from: name(session, Some(&args.from))?,
        to: name(session, Some(&args.to))?,
        flags: args.flag,
        prune: args.prune,
        replace_segments: args.replace_segments,
        keep_labels: (args.keep_labels == Some(false)).then_some(false),
        with_overrides: args.with_overrides,
        ..Default::default()
    };

    let to = request.to.clone();
    let done = writer.change(request.clone()).await?;

    let shared_rules = done.differing_shared_rules.iter();
    let mut warnings: Vec<String> = shared_rules
        .map(|name| uncopied_shared_rule(name, key_of(&to)))
        .collect();
    let prerequisites = done.differing_prerequisites.iter();
    warnings.extend(prerequisites.map(|key| uncopied_prerequisite(key, key_of(&to))));
    for warning in &warnings {
        session::progress(&format!("warning: {warning}"));
    }

    let has_effect =
        done.changed_count + done.archived_count > 0 || !done.copied_segments.is_empty();
    let mut review = if args.write.dry_run && has_effect && session.settings.output == Output::Table
    {
        review(session, request).await
    } else {
        None
    };
    if let Some(review) = &mut review {
        review
            .warnings
            .retain(|warning| !warnings.contains(warning));
    }

    session.show(&done, |page| {
        describe(page, &done, key_of(&to), args.write.dry_run);
        if let Some(review) = &review {
            crate::change::describe_effect(page, review);
        }
    })
}

/// Who would get what, as a change request of the same promotion says.
async fn review(session: &Session, request: v1::PromoteFlagsRequest) -> Option<v1::ChangeReview> {
    let mut target = session.clone();
    key_of(&request.to).clone_into(&mut target.settings.environment);
    let change = as_code::change_of([Operation::PromoteFlags(request)]);
    match as_code::preview(&target, change).await {
        Ok(previewed) => {
            let mut review = previewed.review?;
            session
                .client
                .warnings()
                .remove_printed(&mut review.warnings);
            Some(review)
        }
        Err(failure) => {
            session::progress(&format!(
                "warning: the audiences cannot be shown: {}",
                failure.message
            ));
            None
        }
    }
}

fn describe(page: &mut Page, done: &v1::PromoteFlagsResponse, to: &str, dry: bool) {
    let changed = done.changed_count;
    let archived = done.archived_count;
    let unchanged = done.unchanged;
    let verb = verb(dry, "changed", "would change");
    page.line(
        Tone::Good,
        format!(
            "{verb} {} in {to}; {archived} archived, {unchanged} unchanged",
            plural(changed.into(), "flag")
        ),
    );

    let differences = done.differences.iter().map(|difference| {
        let what = if difference.created {
            "new".to_owned()
        } else {
            difference.fields.join(", ")
        };

        vec![Cell::new(&difference.flag), Cell::new(what)]
    });

    let archived = done
        .archived
        .iter()
        .map(|id| vec![Cell::new(id), Cell::new("archived")]);

    let kept = done.kept.iter().map(|id| {
        vec![
            Cell::new(id),
            Cell::new("kept: tripped, or used by an experiment or another flag"),
        ]
    });

    let rows: Vec<_> = differences.chain(archived).chain(kept).collect();
    page.table(&["FLAG", "DIFFERENCE"], rows, "no differences");
    if !done.copied_segments.is_empty() {
        page.line(
            Tone::Plain,
            format!(
                "segments that come along: {}",
                done.copied_segments.join(", ")
            ),
        );
    }

    for segment in &done.differing_segments {
        page.line(
            Tone::Warn,
            format!("the segment {segment} has other users in {to}; add --replace-segments to copy it too"),
        );
    }
}
