//! Who gets a variant once it is shipped, as the experiment's checklist reports it.

use featureops_text::check::{is_ship_point, ship_point};
use v1::experiment_check::Point;

use crate::pages::prelude::*;

/// The checklist of an experiment, given by key or by full name.
pub async fn check(cx: &Context, experiment: &str) -> Result<v1::ExperimentCheck> {
    let name = cx.name("experiments", key_of(experiment));
    Ok(cx.optional(v1::CheckExperimentRequest { name, ..Default::default() }).await?.unwrap_or_default())
}

/// Why not everyone gets the variant; `None` if everyone does.
pub async fn limit(cx: &Context, experiment: &str, variant: &str) -> Result<Option<Point>> {
    Ok(ship_point(&check(cx, experiment).await?, variant).cloned())
}

/// The same for a promotion that is proposed or in force.
pub async fn promotion_limit(cx: &Context, decision: &v1::Decision) -> Result<Option<Point>> {
    use v1::decision::{Action, Status};
    match (decision.action(), decision.status()) {
        (Action::Promote, Status::Proposed | Status::Applied) => {
            limit(cx, &decision.experiment, &decision.variant).await
        }
        _ => Ok(None),
    }
}

pub fn notice(point: &Point) -> Markup {
    let tone = if point.open { Tone::Warning } else { Tone::Neutral };
    html! { p.banner.(tone) { (sentence(point)) } }
}

pub fn sentence(point: &Point) -> Markup {
    html! { (ui::prose(&text::sentence(&point.text))) "." }
}

/// The checklist's points about starting.
pub fn start_points(check: &v1::ExperimentCheck) -> impl Iterator<Item = &Point> {
    check.points.iter().filter(|point| !is_ship_point(point))
}
