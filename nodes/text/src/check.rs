//! The points of an experiment's checklist that say who gets a variant once it is shipped.

use featureops_proto::v1::ExperimentCheck;
use featureops_proto::v1::experiment_check::Point;

const SHIP_PREFIX: &str = "ship.";

/// The id of a variant's point.
#[must_use]
pub fn ship_point_id(variant: &str) -> String {
    format!("{SHIP_PREFIX}{variant}")
}

/// Whether a point is about shipping.
#[must_use]
pub fn is_ship_point(point: &Point) -> bool {
    point.id.starts_with(SHIP_PREFIX)
}

/// A variant's point. There is none if everyone gets the variant.
#[must_use]
pub fn ship_point<'a>(check: &'a ExperimentCheck, variant: &str) -> Option<&'a Point> {
    check.points.iter().find(|point| point.id.strip_prefix(SHIP_PREFIX) == Some(variant))
}
