//! SVG charts.

pub mod effects;
pub mod svg;
