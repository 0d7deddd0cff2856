//! The values of `--daily`. Commas separate its days, so `12,500` may be one figure or two.

use featureops_terminal::failure::Failure;

/// Days of traffic that are looked at.
const DAYS_MAX: usize = 3_660;
/// In a longer list, thousands are told from days by being this many times smaller than what follows them.
const MIN_JUMP: f64 = 5.0;

pub const SEPARATOR_ADVICE: &str = "--daily seems to have a thousands separator, but a comma starts the next day; write 12500 for 12,500, and for two days give their average";

/// The text between two commas.
#[derive(Debug, Clone, Copy)]
pub struct Day {
    users: f64,
    digits: usize,
}

impl Day {
    pub fn parse(text: &str) -> Result<Self, std::num::ParseFloatError> {
        Ok(Self {
            users: text.parse()?,
            digits: text.len(),
        })
    }
}

pub fn users(days: &[Day]) -> Result<Vec<f64>, Failure> {
    let is_possible = |day: &Day| day.users.is_finite() && day.users >= 0.0;
    if days.len() > DAYS_MAX || !days.iter().all(is_possible) {
        return Err(Failure::usage(format!(
            "--daily takes 1 to {DAYS_MAX} numbers of at least 0"
        )));
    }
    Ok(days.iter().map(|day| day.users).collect())
}

pub fn has_thousands_separator(days: &[Day]) -> bool {
    let is_one_figure = |pair: &[Day]| match pair {
        [thousands, rest] => {
            let is_whole = rest.users.fract() == 0.0;
            let is_lopsided = rest.users < 100.0 || thousands.users * MIN_JUMP < rest.users;
            thousands.digits <= 3
                && rest.digits == 3
                && is_whole
                && (days.len() == 2 || is_lopsided)
        }
        _ => false,
    };
    !days.is_empty() && days.chunks(2).all(is_one_figure)
}
