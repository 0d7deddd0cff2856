//! What the name of a telemetry series says about it.

/// The prefixes of the series that a node derives from spans and logs, and those of OpenTelemetry's conventions for calls.
const KNOWN_PREFIXES: [&str; 6] = [
    "server_spans.",
    "log.",
    "http.",
    "rpc.",
    "db.",
    "messaging.",
];
const TIME_UNITS: [&str; 4] = ["_milliseconds", "_ms", ".ms", "_seconds"];

/// Whether the series measures how long something takes.
#[must_use]
pub fn is_latency(name: &str) -> bool {
    !name.ends_with(".error")
        && (name.contains("duration")
            || name.contains("latency")
            || TIME_UNITS.iter().any(|unit| name.ends_with(unit)))
}

/// Whether lower is known to be better for a series, or for the series that a name with a final `*` guards.
#[must_use]
pub fn has_known_direction(name: &str) -> bool {
    let is_known_pattern =
        name.ends_with('*') && KNOWN_PREFIXES.iter().any(|prefix| name.starts_with(prefix));

    is_known_pattern || name.ends_with(".error") || is_latency(name)
}
