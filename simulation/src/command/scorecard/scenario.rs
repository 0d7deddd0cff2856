//! The simulated shops: who enrolls when, and who converts how soon under each variant.

use featureops_decision::chance::Chance;
use featureops_proto::internal::units::DAY_MINUTES;

/// The days on which the authors of the Upworthy archive found its assignment faulty, in unix seconds.
const FAULTY_SECONDS: std::ops::Range<u64> = 1_372_118_400..1_389_398_400;

/// Regulars convert three times as often as newcomers, and at once.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Regulars {
    None,
    /// All of the first users, and a share that halves about every three days.
    Fading,
    /// All users of the first week, and none after it.
    FirstWeek,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Variant {
    /// Of newcomers.
    pub rate: f64,
    /// The share of newcomers' conversions that come on a later day of the window, and not within minutes.
    pub late: f64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Strategy {
    EvenSplit,
    Autopilot,
}

#[derive(Debug, Clone)]
pub struct Scenario {
    pub name: String,
    /// Each seed takes one of these. Control comes first.
    pub tests: Vec<Vec<Variant>>,
    pub users_per_day: u32,
    pub regulars: Regulars,
    /// 0: the experiment has no end.
    pub duration_days: u32,
    pub strategies: &'static [Strategy],
    /// The most days that the autopilot should take, as a share of the even split's.
    pub target: Option<f64>,
    /// The days in which a treatment's gain halves. `None`: it lasts.
    pub half_life_days: Option<f64>,
}

impl Scenario {
    /// At 5% conversion and 2,000 users a day. Each treatment has a lift and a share of late conversions.
    fn new(name: &str, control_late: f64, treatments: &[(f64, f64)]) -> Self {
        let variants = [&[(0.0, control_late)], treatments].concat();
        Self {
            name: name.to_owned(),
            tests: vec![
                variants
                    .into_iter()
                    .map(|(lift, late)| Variant {
                        rate: 0.05 * (1.0 + lift),
                        late,
                    })
                    .collect(),
            ],
            users_per_day: 2_000,
            regulars: Regulars::None,
            duration_days: 0,
            strategies: &[Strategy::EvenSplit, Strategy::Autopilot],
            target: None,
            half_life_days: None,
        }
    }

    /// The share of regulars among the users who enroll at this minute.
    fn regulars_at(&self, minute: u32) -> f64 {
        let day = f64::from(minute) / (DAY_MINUTES as f64);
        match self.regulars {
            Regulars::None => 0.0,
            Regulars::Fading => (-day / 5.0).exp(),
            Regulars::FirstWeek => f64::from(day < 7.0),
        }
    }

    /// How many times as often as a newcomer the average user of this minute converts.
    pub fn eagerness(&self, minute: u32) -> f64 {
        1.0 + 2.0 * self.regulars_at(minute)
    }

    /// A variant as the users of this minute find it.
    pub fn faded(&self, variant: Variant, control_rate: f64, minute: u32) -> Variant {
        let Some(days) = self.half_life_days else {
            return variant;
        };
        let remaining = 0.5_f64.powf(f64::from(minute) / (DAY_MINUTES as f64) / days);
        Variant {
            rate: control_rate + (variant.rate - control_rate) * remaining,
            ..variant
        }
    }

    /// The minutes until a new user converts, if they do.
    pub fn conversion(&self, variant: Variant, minute: u32, rng: &mut Chance) -> Option<u32> {
        let is_regular = self.regulars != Regulars::None && rng.unit() < self.regulars_at(minute);
        (rng.unit() < variant.rate * if is_regular { 3.0 } else { 1.0 }).then(|| {
            let is_late = !is_regular && rng.unit() < variant.late;
            (if is_late {
                (DAY_MINUTES as f64) * (1.0 + 5.99 * rng.unit())
            } else {
                10.0 * rng.unit()
            }) as u32
        })
    }
}

pub fn built_in() -> Vec<Scenario> {
    const EVEN: &[Strategy] = &[Strategy::EvenSplit];
    let mut all = Vec::new();
    for (suffix, late, targets) in [
        ("", 0.0, [1.15, 0.6, 0.8, 0.55]),
        (", 40% late", 0.4, [1.15, 0.6, 0.85, 0.65]),
    ] {
        let table = [
            ("one at +15%", 0.15, 2),
            ("one at -10%", -0.1, 2),
            ("+15% among four", 0.15, 4),
            ("+20% among eight", 0.2, 8),
        ];

        for ((name, lift, variants), target) in table.into_iter().zip(targets) {
            let treatments: Vec<_> = (1..variants)
                .map(|arm| (if arm == 1 { lift } else { 0.0 }, late))
                .collect();
            all.push(Scenario {
                target: Some(target),
                ..Scenario::new(&format!("{name}{suffix}"), late, &treatments)
            });
        }
    }

    let one = |name: &str, lift: f64| Scenario::new(name, 0.0, &[(lift, 0.0)]);
    let sooner = |name: &str, regulars| Scenario {
        regulars,
        ..Scenario::new(name, 0.4, &[(0.0, 0.0)])
    };

    all.extend([
        Scenario {
            users_per_day: 5_000,
            ..one("+10%, 5,000 a day", 0.1)
        },
        Scenario {
            users_per_day: 20_000,
            strategies: EVEN,
            ..one("+5%, 20,000 a day", 0.05)
        },
        Scenario {
            regulars: Regulars::Fading,
            ..one("+10%, regulars first", 0.1)
        },
        Scenario::new("+15% that converts later", 0.0, &[(0.15, 0.6)]),
        // One look at these 28,000 users has 80% power.
        Scenario {
            duration_days: 14,
            strategies: EVEN,
            ..one("+15.1%, ends after 14 days", 0.1512)
        },
        one("A/A", 0.0),
        Scenario::new("A/A among three", 0.0, &[(0.0, 0.0); 2]),
        Scenario {
            duration_days: 14,
            ..one("A/A, ends after 14 days", 0.0)
        },
        sooner("A/A, converts sooner", Regulars::None),
        sooner("A/A, sooner, regulars first", Regulars::Fading),
        sooner("A/A, sooner, a week of regulars", Regulars::FirstWeek),
    ]);

    all.extend([3.0, 7.0, 14.0].map(|days| Scenario {
        half_life_days: Some(days),
        strategies: &[Strategy::Autopilot],
        ..one(&format!("+30% that halves in {days} days"), 0.3)
    }));

    all
}

/// The Upworthy archive's tests, with their observed click rates as the truth. Both tables have a row for each test.
pub fn upworthy(impressions: &str, clicks: &str) -> Result<Scenario, String> {
    let test = |(impressions, clicks): (&str, &str)| {
        let seconds = u64::from_str_radix(impressions.get(..8)?, 16).ok()?;
        let numbers = |row: &str| {
            row.split(',')
                .skip(1)
                .map(|cell| cell.trim().parse().ok())
                .collect::<Option<Vec<f64>>>()
        };

        let cells = numbers(impressions)?
            .into_iter()
            .zip(numbers(clicks)?)
            .filter(|(shown, _)| *shown > 0.0);

        let mut variants: Vec<Variant> = cells
            .map(|(shown, clicked)| Variant {
                rate: clicked / shown,
                late: 0.0,
            })
            .collect();

        // The tables list a test's arms from best to worst, so its time chooses the control.
        let control = seconds as usize % variants.len().max(1);
        variants.rotate_left(control);
        let is_usable = variants.len() >= 2 && variants.iter().all(|variant| variant.rate > 0.0);
        (is_usable && !FAULTY_SECONDS.contains(&seconds)).then_some(variants)
    };

    let tests: Vec<_> = impressions
        .lines()
        .zip(clicks.lines())
        .skip(1)
        .filter_map(test)
        .collect();

    if tests.is_empty() {
        return Err("upw_n.csv and upw_y.csv have no usable test; each row needs a test's id and a number for each arm".to_owned());
    }
    Ok(Scenario {
        tests,
        users_per_day: 5_000,
        ..Scenario::new("Upworthy, 5,000 a day", 0.0, &[])
    })
}
