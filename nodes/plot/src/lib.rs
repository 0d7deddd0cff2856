//! SVG charts.

pub mod charts;
pub mod effects;
pub mod svg;
