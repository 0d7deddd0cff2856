//! Numbers, names and times as people read them.

use featureops_proto::v1::principal::Kind;
use featureops_proto::v1::{AutonomyLevel, Principal};
use featureops_text::format::{Decimals::UpTo, digits, percent};
pub use featureops_text::format::{capitalized, count_text as count, key_of, plural, value_text};
use featureops_text::span::moment_text;
use featureops_text::words;
use maud::{Html, html};
use prost_types::Timestamp;

use crate::context::Context;

pub const MISSING: &str = "–";

pub const AUTONOMY: [(i32, &str); 6] = [
    (AutonomyLevel::A0Off as i32, "Off"),
    (AutonomyLevel::A1Observe as i32, "Observe"),
    (AutonomyLevel::A2Recommend as i32, "Recommend"),
    (AutonomyLevel::A3Guarded as i32, "Guarded"),
    (AutonomyLevel::A4Bounded as i32, "Bounded"),
    (AutonomyLevel::A5Autopilot as i32, "Autopilot"),
];

/// What each level lets featureops do, for a hint beside [`AUTONOMY`].
pub const AUTONOMY_HINT: &str = "Observe only records. Recommend asks for approval. Guarded may reduce traffic, Bounded may also increase it, \
                                 and Autopilot may also ship a winner.";

pub fn autonomy(level: i32) -> &'static str {
    AUTONOMY
        .iter()
        .find(|(known, _)| *known == level)
        .map_or("", |(_, label)| label)
}

/// `SAFE_TO_REMOVE` becomes `Safe to remove`.
pub fn label(name: &str) -> String {
    if name.ends_with("UNSPECIFIED") {
        String::new()
    } else {
        capitalized(&name.to_lowercase().replace('_', " "))
    }
}

/// Three significant digits, or a whole number with separators.
pub fn number(value: f64) -> String {
    match value {
        _ if !value.is_finite() => MISSING.to_owned(),
        1e3..1e15 => count(value.round() as u64),
        -1e15..=-1e3 => format!("-{}", number(-value)),
        _ => digits(value, 3),
    }
}

/// Rounds an estimate to two significant digits.
pub fn roughly(value: f64) -> f64 {
    let step = 10_f64.powf(value.abs().log10().floor() - 1.0);
    if step.is_normal() {
        (value / step).round() * step
    } else {
        value
    }
}

/// An estimate, such as `2,100`.
pub fn about(value: f64) -> String {
    number(roughly(value))
}

/// A number with a metric's unit, such as `7.80 EUR`, `$12.50` or `143 ms`. A currency is three capital letters or a symbol.
pub fn amount(value: f64, unit: &str) -> String {
    let is_symbol = matches!(unit, "$" | "€" | "£" | "¥" | "₹");
    let is_currency =
        is_symbol || (unit.len() == 3 && unit.bytes().all(|byte| byte.is_ascii_uppercase()));
    let sign = if value < 0.0 { "-" } else { "" };
    let size = match value.abs() {
        size @ 0.1..100.0 if is_currency => format!("{size:.2}"),
        size => number(size),
    };

    match unit {
        _ if !value.is_finite() => MISSING.to_owned(),
        "" => format!("{sign}{size}"),
        _ if is_symbol => format!("{sign}{unit}{size}"),
        _ => format!("{sign}{size} {unit}"),
    }
}

/// A measured share, such as `10.2%` or `0.45%`.
pub fn measured_share(share: f64) -> String {
    match 100.0 * share {
        points if !points.is_finite() => MISSING.to_owned(),
        // With one decimal, nearly all would read as all.
        -10.0..10.0 | 99.9..100.0 => percent(share, UpTo(2)),
        points if points.abs() < 100.0 => percent(share, UpTo(1)),
        points => format!("{}%", number(points)),
    }
}

/// Never rounds to certainty.
pub fn probability(value: f64) -> String {
    match value {
        0.995.. => ">99%".to_owned(),
        ..0.005 => "<1%".to_owned(),
        _ => percent(value, UpTo(0)),
    }
}

/// A share that someone has set, exactly.
pub fn share(basis_points: u32) -> String {
    format!("{}%", percent_field(basis_points))
}

/// The value of a field that takes a percentage.
pub fn percent_field(basis_points: u32) -> String {
    (f64::from(basis_points) / 100.0).to_string()
}

pub fn lift(change: f64) -> String {
    if change.is_finite() {
        featureops_text::internal::result::lift_text(change)
    } else {
        MISSING.to_owned()
    }
}

/// A difference between two rates.
pub fn points(difference: f64) -> String {
    if difference.is_finite() {
        format!("{:+.2} pp", 100.0 * difference)
    } else {
        MISSING.to_owned()
    }
}

pub fn duration(seconds: u64) -> String {
    match seconds {
        ..60 => format!("{seconds} s"),
        60..3_600 => format!("{} min", seconds / 60),
        3_600..86_400 => plural(seconds / 3_600, "hour"),
        _ => plural(seconds / 86_400, "day"),
    }
}

pub fn author(principal: Option<&Principal>) -> String {
    principal.map_or_else(String::new, |principal| match principal.kind() {
        Kind::System => "featureops".to_owned(),
        Kind::Agent => format!("{} (agent)", principal.id),
        _ => person(&principal.id),
    })
}

/// A date and time, which the script shows in the viewer's zone.
pub fn moment(time: Option<Timestamp>) -> Html {
    html! {
        @if time.is_some() {
            time datetime=(moment_text(time.as_ref())) { (words::time(time.as_ref())) }
        }
    }
}

impl Context {
    /// A relative time, with the exact one as its tooltip.
    pub fn time(&self, time: Option<Timestamp>) -> Html {
        let Some(moment) = time else { return html! {} };
        let age = (self.now_ms / 1_000).saturating_sub(moment.seconds);
        let text = match age {
            -5..60 => "just now".to_owned(),
            60.. => format!("{} ago", duration(age.unsigned_abs())),
            _ => format!("in {}", duration(age.unsigned_abs())),
        };
        html! { time datetime=(moment_text(time.as_ref())) title=(words::time(time.as_ref())) { (text) } }
    }
}

/// A value above its interval.
pub fn estimate([lower, value, upper]: [f64; 3], format: impl Fn(f64) -> String) -> Html {
    html! {
        strong { (format(value)) }
        @if value.is_finite() {
            small {
                @if lower.is_finite() || upper.is_finite() {
                    (format(lower)) " to " (format(upper))
                } @else {
                    "No interval"
                }
            }
        }
    }
}

/// Shortens the ten-digit numbers that decision records keep for replay.
pub fn rounded(text: &str) -> String {
    let shorten = |word: &str| {
        let figure = word.trim_end_matches(['.', ',', ';', ')']);
        match figure.parse() {
            Ok(value) if figure.contains('.') && figure.len() > 8 => {
                word.replacen(figure, &digits(value, 4), 1)
            }
            _ => word.to_owned(),
        }
    };
    text.split(' ').map(shorten).collect::<Vec<_>>().join(" ")
}

/// A token's name, or the address that it stands for. Only the name is safe in a command.
pub fn person(id: &str) -> String {
    let name = id.strip_prefix("sso:").unwrap_or(id);
    let has_domain = |address: &String| {
        let parts = address.rsplit_once('@');
        parts.is_some_and(|(_, domain)| domain.contains('.'))
    };
    featureops_proto::internal::person::address_of(name)
        .filter(|address| has_domain(address) && !address.starts_with("sso"))
        .unwrap_or_else(|| id.to_owned())
}

#[cfg(test)]
mod tests {
    use super::{about, amount, measured_share};

    #[test]
    fn figures_are_rounded_as_a_person_would() {
        let amounts = [
            (7.8, "EUR"),
            (-12.5, "$"),
            (45_410.4, "USD"),
            (0.0123, "EUR"),
            (142.96, "ms"),
            (2.241, ""),
            (f64::NAN, "EUR"),
        ];
        assert_eq!(
            amounts.map(|(value, unit)| amount(value, unit)),
            [
                "7.80 EUR",
                "-$12.50",
                "45,410 USD",
                "0.0123 EUR",
                "143 ms",
                "2.24",
                "–"
            ]
        );
        assert_eq!(
            [0.1022, 0.004_46, 0.9997, 1.0, 0.0].map(measured_share),
            ["10.2%", "0.45%", "99.97%", "100%", "0%"]
        );
        assert_eq!(
            [2_057.0, 801.0, 7.0, 0.0].map(about),
            ["2,100", "800", "7", "0"]
        );
    }

    #[test]
    fn only_long_decimals_are_rounded() {
        assert_eq!(
            super::rounded("1.10 of 123456789 is 0.8871156791."),
            "1.10 of 123456789 is 0.8871."
        );
    }
}
