//! Numbers as both a result's sentences and its tables print them. Their crates share only this one.

/// A relative change with its sign, such as `+12.3%`.
#[must_use]
pub fn lift(lift: f64) -> String {
    let places = if lift.abs() >= 0.9995 {
        0
    } else {
        1 + usize::from(lift.abs() < 0.001)
    };
    format!("{:+.places$}%", 100.0 * lift)
}

/// Basis points as an exact percentage, such as `12.5%`. The state machine stores this text, so it must not change.
#[must_use]
pub fn share(basis_points: u32) -> String {
    format!("{}%", f64::from(basis_points) / 100.0)
}

/// With a comma after each thousand.
#[must_use]
pub fn count(number: u64) -> String {
    match number {
        ..1_000 => number.to_string(),
        _ => format!("{},{:03}", count(number / 1_000), number % 1_000),
    }
}
