//! `experiment stop`: ends an experiment and says what its users get from now on.

use featureops_proto::Collection::Experiments;
use featureops_proto::internal::flag::fixed_variant;
use featureops_proto::internal::words::VerdictWord;
use featureops_proto::v1::bandit_settings::Algorithm;
use featureops_proto::{PERSONALIZED_ARM, v1};
use featureops_terminal::calls;
use featureops_terminal::failure::Failure;
use featureops_terminal::page::{Page, Tone};
use featureops_terminal::session::{Session, progress, verb};
use featureops_text::check::is_personalized_rule;
use featureops_text::results::fallback;
use featureops_text::rule::describe_rule_in_percent;

use super::{ChangeArgs, check, phases, results};

pub async fn run(
    session: &Session,
    key: &str,
    ship: Option<String>,
    change: ChangeArgs,
) -> Result<(), Failure> {
    let writer = session.writer(&change.write)?;
    let dry_run = change.write.dry_run;
    let request = v1::StopExperimentRequest {
        name: session.name(Experiments, key)?,
        serve: ship.clone(),
        etag: change.etag.unwrap_or_default(),
        ..Default::default()
    };

    // Read first, because a stop closes the windows that are still open.
    let before = if ship.is_some() {
        calls::experiment_status(session, key).await.ok()
    } else {
        None
    };

    let stopped = writer.change(request).await?;

    // The stop has succeeded even if these reads fail. A draft never held its flag.
    let flag = calls::flag(session, &stopped.flag)
        .await
        .ok()
        .filter(|_| stopped.start_time.is_some());

    let current = calls::experiment_status(session, key)
        .await
        .unwrap_or_default();
    let result = fallback::of_status(&current);
    let policy = &current.bandit;
    let contextual = stopped
        .bandit
        .as_ref()
        .is_some_and(v1::BanditSettings::is_contextual);

    let ships_model = contextual && ship.as_deref() == Some(PERSONALIZED_ARM);
    let default = ship
        .clone()
        .or_else(|| flag.as_ref()?.default_variant.clone());
    session.show(&stopped, |page| {
        page.line(
            Tone::Good,
            format!(
                "{} experiment {key}",
                verb(dry_run, "stopped", "would stop")
            ),
        );

        let Some(flag) = &flag else { return };
        if ships_model {
            return describe_model(
                page,
                &stopped,
                flag,
                &policy.clone().unwrap_or_default().rules,
                dry_run,
            );
        }

        let default = default.as_deref().unwrap_or("the fallback value");
        let served = served_text(flag, default);

        page.line(
            Tone::Plain,
            format!(
                "flag {} {} {served}",
                stopped.flag,
                verb(dry_run, "now serves", "would serve")
            ),
        );

        if let (Some(variant), share @ 1..10_000) = (&ship, stopped.layer_share_basis_points) {
            let share = featureops_text::format::share_text(share);
            page.line(
                Tone::Plain,
                format!("the test enrolled {share} of its audience, and {variant} goes to the rest of it too"),
            );
        }
        crate::layer::describe_held(page, &flag.held_variants);
    })?;

    if flag.is_some() {
        session.say(|page| {
            // After a dry run the experiment still runs, so its status does not yet let the earlier phase decide.
            if let Some(outcome) = &current.outcome
                && outcome.earlier_phase > 0
            {
                page.line(Tone::Plain, outcome.earlier_text.as_str());
            }
            results::describe(page, &result, current.log_time);
            phases::table(page, &current.earlier_phases);
        })?;
    }

    if let Some(variant) = &ship {
        results::warn_of_shipping(before.as_ref().unwrap_or(&current), variant);

        check::warn_of_partial_shipping(session, key, variant).await;
    }

    for v1::VariantResult {
        variant,
        verdict,
        text: reason,
        ..
    } in &result.variants
    {
        let served = default.as_ref() == Some(variant);
        if *verdict == VerdictWord::Ship && !served && contextual && variant == PERSONALIZED_ARM {
            progress(&format!(
                "warning: a stopped experiment no longer personalizes; a paused one does, and --ship \
                 {PERSONALIZED_ARM} keeps its rules. {reason}"
            ));
        } else if *verdict == VerdictWord::Ship && !served && !ships_model && !result.external {
            let command = if dry_run {
                format!("experiment stop {key} --ship {variant}")
            } else {
                format!("flag set {} --update --default {variant}", stopped.flag)
            };

            progress(&format!(
                "warning: the winner is not shipped. {reason} To ship it: featureops {command}"
            ));
        } else if *verdict == VerdictWord::Kill && served && ship.is_none() {
            progress(&format!("warning: {reason}"));
        }
    }

    Ok(())
}

fn served_text(flag: &v1::Flag, default: &str) -> String {
    let fixed = fixed_variant(flag).map_or("the fallback value", String::as_str);
    if flag.trip.is_some() {
        format!("{fixed} while it is tripped, and {default} once resumed")
    } else if flag.disabled {
        format!("{fixed} while it is disabled, and {default} once enabled")
    } else {
        format!("{default} by default")
    }
}

/// The rules that a contextual bandit leaves in its flag. A dry run has only the tree's `leaves`.
fn describe_model(
    page: &mut Page,
    stopped: &v1::Experiment,
    flag: &v1::Flag,
    leaves: &[String],
    dry_run: bool,
) {
    let key = &stopped.flag;
    if dry_run {
        page.line(
            Tone::Plain,
            format!("flag {key} would get one rule per leaf, serving its likeliest variant:"),
        );

        for leaf in leaves {
            page.line(Tone::Plain, format!("  {leaf}"));
        }
    } else {
        page.line(
            Tone::Plain,
            format!("flag {key} now ends with these rules:"),
        );

        for rule in flag.rules.iter().filter(|rule| is_personalized_rule(rule)) {
            page.line(
                Tone::Plain,
                format!("  {}: {}", rule.id, describe_rule_in_percent(rule)),
            );
        }

        let before = flag.flag_version.saturating_sub(1);
        page.line(
            Tone::Faint,
            format!("to remove them: featureops flag revert {key} --to {before}"),
        );
    }

    if stopped
        .bandit
        .as_ref()
        .is_some_and(|bandit| bandit.algorithm() == Algorithm::Linucb)
    {
        let note = "the rules are the decision tree that approximates LinUCB, so their lift can differ from the measured one";
        page.line(Tone::Warn, note);
    }
}
