//! Reads an uplift table: finds its users and the two arms, and decides which columns are numbers, categories or ids.

use std::collections::{BTreeMap, BTreeSet};

use featureops_analysis::balance::unequal_spread;
use featureops_automation::learning::uplift::screen_features;
use featureops_datafile::values::{boolean, is_missing_arm};
use featureops_datafile::{Row, Table};
use featureops_decision::blocks::CROSSED_SHARE_MAX;
use featureops_decision::sample_ratio;
use featureops_terminal::session::progress;
use featureops_terminal::table_args::print_notes;
use featureops_text::format::{count_text, plural};
use featureops_uplift::{Column, Data, Options, Values};

use super::UpliftArgs;
use crate::replay::source::CONTROL_NAMES;
use crate::user_rows::{self, Repeats};

const MAX_CELLS: usize = 50_000_000;
/// Distinct texts kept per column. Later ones are too rare to matter.
const MAX_LEVELS: usize = 10_000;
const MAX_ARMS: usize = 32;
/// So many whole numbers without a repeat are ids, whatever their column is called.
const MIN_UNIQUE_NUMBERS: usize = 1_000;
/// A column that is named like an id is a category, such as a store, if its values have so many users on average.
const MIN_USERS_PER_CATEGORY: usize = 10;

pub struct Input {
    pub data: Data,
    pub options: Options,
    /// The name of the user's column and its values, if `--scores` needs them.
    pub ids: Option<(String, Vec<String>)>,
    pub notes: Vec<String>,
    /// Why the file allows no advice.
    pub block: Option<String>,
}

/// A column's cells, both as numbers and as text.
#[derive(Default)]
struct Cells {
    numbers: Vec<f64>,
    codes: Vec<u32>,
    levels: BTreeMap<String, u32>,
    not_numbers: usize,
    first_error: String,
}

impl Cells {
    fn code(&mut self, text: &str) -> u32 {
        let known = self.levels.get(text).copied();
        known.unwrap_or_else(|| {
            let next = self.levels.len();
            *self
                .levels
                .entry(if next < MAX_LEVELS { text } else { "" }.to_owned())
                .or_insert(next as u32)
        })
    }

    fn push_text(&mut self, text: &str) {
        let code = self.code(text);
        self.codes.push(code);
    }

    fn push(&mut self, row: Row<'_>, column: usize) -> Result<(), String> {
        self.push_text(row.text(column).unwrap_or_default());
        let number = match row.number(column) {
            Ok(number) => number,
            Err(message) if row.is_ambiguous(column) => return Err(row.error(&message)),
            Err(message) => {
                if self.not_numbers == 0 {
                    self.first_error = row.error(&message);
                }
                self.not_numbers += 1;
                None
            }
        };
        self.numbers.push(number.unwrap_or(f64::NAN));
        Ok(())
    }

    /// Whether it numbers the rows, or holds whole numbers that never repeat.
    fn has_unique_numbers(&self) -> bool {
        let mut steps = self.numbers.iter().zip(self.numbers.iter().skip(1));
        let is_row_number = self.numbers.len() > 2 && steps.all(|(a, b)| b - a == 1.0);
        let mut seen = BTreeSet::new();
        let is_new = |number: &f64| number.fract() == 0.0 && seen.insert(number.to_bits());

        is_row_number
            || (self.numbers.len() >= MIN_UNIQUE_NUMBERS && self.numbers.iter().all(is_new))
    }

    fn has_rare_values(&self) -> bool {
        self.levels.len() >= MAX_LEVELS
            || self.levels.len() * MIN_USERS_PER_CATEGORY > self.codes.len()
    }

    /// Ids have no order, so they are never read as numbers.
    fn into_column(self, name: &str, holds_ids: bool) -> Column {
        let numbers = self
            .numbers
            .iter()
            .filter(|number| !number.is_nan())
            .count();

        let is_boolean_word =
            |level: &String| level.contains(char::is_alphabetic) && boolean(level).is_some();
        let is_numeric =
            self.not_numbers * 20 <= numbers && !self.levels.keys().any(is_boolean_word);
        let values = if is_numeric && !holds_ids {
            if self.not_numbers > 0 {
                progress(&format!(
                    "warning: {} values count as missing; the first is in {}",
                    self.not_numbers, self.first_error
                ));
            }

            Values::Numbers(self.numbers)
        } else {
            let by_code: BTreeMap<u32, String> = self
                .levels
                .into_iter()
                .map(|(level, code)| (code, level))
                .collect();

            Values::Categories {
                levels: by_code.into_values().collect(),
                codes: self.codes,
            }
        };

        Column {
            name: name.to_owned(),
            values,
        }
    }
}

/// A spreadsheet may write the arm 1 as `1.0`.
fn arm_name(text: &str) -> &str {
    let whole = text.split_once(['.', ',']).filter(|(whole, rest)| {
        whole.parse::<i32>().is_ok() && rest.bytes().all(|digit| digit == b'0')
    });
    if is_missing_arm(text) {
        ""
    } else {
        whole.map_or(text, |(whole, _)| whole)
    }
}

/// The names of control and treatment.
fn choose_arms<'a>(
    names: &[&'a str],
    control: Option<&str>,
    variant: Option<&str>,
) -> Result<[&'a str; 2], String> {
    let listed = names
        .iter()
        .map(|name| format!("'{name:.40}'"))
        .collect::<Vec<_>>()
        .join(", ");

    if names.len() < 2 {
        return Err(format!(
            "needs control and another variant, but has {}",
            if names.is_empty() { "none" } else { &listed }
        ));
    }

    let find = |test: &dyn Fn(&str) -> bool| names.iter().copied().find(|name| test(name));
    let named = |wanted: &str| {
        find(&|name| name == arm_name(wanted))
            .ok_or_else(|| format!("has no variant '{wanted}'; its variants are {listed}"))
    };

    let other = |known: &str| find(&|name| names.len() == 2 && name != known);
    let variant = variant.map(named).transpose()?;
    let control = control
        .map(named)
        .transpose()?
        .or_else(|| variant.and_then(other))
        .or_else(|| {
            CONTROL_NAMES
                .iter()
                .find_map(|word| find(&|name| name.eq_ignore_ascii_case(word)))
        })
        .or_else(|| {
            find(&|name| {
                boolean(name) == Some(false)
                    || ["no ", "no_", "untreated"]
                        .iter()
                        .any(|start| name.to_lowercase().starts_with(start))
            })
        })
        .ok_or_else(|| {
            format!("has the variants {listed}; name the control variant with --control")
        })?;

    let variant = variant
        .or_else(|| other(control))
        .filter(|variant| *variant != control);
    Ok([
        control,
        variant.ok_or_else(|| {
            format!(
                "has the variants {listed}; name the one to compare with '{control}' with --variant"
            )
        })?,
    ])
}

/// The positions of the columns that are read.
struct Layout {
    treatment: usize,
    outcome: usize,
    user: Option<usize>,
    features: Vec<usize>,
    groups: Vec<usize>,
}

fn open(args: &UpliftArgs) -> Result<(Table, Layout), String> {
    let model = &args.model;
    let expected = [&args.treatment, &args.outcome]
        .into_iter()
        .chain(&args.user_column)
        .chain(&model.features)
        .chain(&model.groups)
        .cloned()
        .collect();

    let mut options = featureops_datafile::Options {
        expected,
        only_expected: !model.features.is_empty(),
        ..args.table.options()
    };
    if args.user_column.is_none() {
        options.first_of = user_rows::USER_COLUMNS;
    }

    let table = Table::open(&args.file, &options)?;
    let treatment = table.column(&args.treatment)?;
    let outcome = table.column(&args.outcome)?;
    let is_other = |column: &usize| ![treatment, outcome].contains(column);
    let locate = |names: &[String]| {
        names
            .iter()
            .map(|name| table.column(name))
            .collect::<Result<Vec<_>, _>>()
    };

    let mut features = locate(&model.features)?;
    let groups = locate(&model.groups)?;
    let user = match &args.user_column {
        Some(name) => Some(table.column(name)?),
        None => user_rows::user_column(&table).filter(is_other),
    };
    if treatment == outcome || !features.iter().chain(&user).all(is_other) {
        return Err(
            "the treatment, the outcome, the user and the features must be different columns"
                .to_owned(),
        );
    }

    if features.is_empty() {
        features.extend((0..table.columns().len()).filter(is_other));
    }

    let layout = Layout {
        treatment,
        outcome,
        user,
        features,
        groups,
    };
    Ok((table, layout))
}

/// A file's users. Without `--user-column`, each row is one.
#[derive(Default)]
struct Users {
    arms: Cells,
    outcomes: Vec<f64>,
    /// By column, from each user's first row.
    columns: BTreeMap<usize, Cells>,
    ids: Vec<String>,
    repeats: Repeats,
    /// The positions of those who were seen in two variants.
    crossed: BTreeSet<usize>,
    rows_without_user: u64,
}

impl Users {
    fn read(args: &UpliftArgs, table: &mut Table, layout: &Layout) -> Result<Self, String> {
        let wanted = layout.features.iter().chain(&layout.groups);
        let mut users = Self {
            columns: wanted.map(|column| (*column, Cells::default())).collect(),
            ..Self::default()
        };
        let mut positions: BTreeMap<String, usize> = BTreeMap::new();
        let mut is_conversion = true;

        while let Some(row) = table.next_row()? {
            let arm = arm_name(row.raw(layout.treatment));
            let id = layout.user.and_then(|column| row.text(column));
            if let Some(column) = layout.user.filter(|_| args.user_column.is_some()) {
                row.check_not_rounded(column)?;
            }
            let outcome = row
                .number(layout.outcome)
                .map_err(|message| row.error(&message))?;
            is_conversion &= outcome.is_none_or(|value| [0.0, 1.0].contains(&value));

            match (id, args.user_column.is_some()) {
                (Some(id), true) => {
                    if let Some(position) = positions.get(id) {
                        users.add_later_row(*position, arm, outcome);
                        continue;
                    }
                    positions.insert(id.to_owned(), users.outcomes.len());
                }
                (None, true) => {
                    users.rows_without_user += 1;
                    continue;
                }
                (Some(id), false) if !arm.is_empty() => users.repeats.add(id, arm),
                _ => {}
            }

            users.arms.push_text(arm);
            users.outcomes.push(outcome.unwrap_or(f64::NAN));
            if args.scores.is_some() && layout.user.is_some() {
                users.ids.push(id.unwrap_or_default().to_owned());
            }
            for (column, cells) in &mut users.columns {
                cells.push(row, *column)?;
            }

            if users.arms.levels.len() > MAX_ARMS {
                return Err(format!(
                    "column '{}' has more than {MAX_ARMS} values; --treatment must name the variants",
                    args.treatment
                ));
            }
            if users.outcomes.len() * (users.columns.len() + 8) > MAX_CELLS {
                return Err(row.error(
                    "the table is too large; sample its rows, or choose fewer columns with --features",
                ));
            }
        }

        // A user converted if any of their rows did.
        let several = users.outcomes.iter_mut().filter(|total| **total > 1.0);
        several
            .filter(|_| is_conversion)
            .for_each(|total| *total = 1.0);

        Ok(users)
    }

    fn add_later_row(&mut self, position: usize, arm: &str, outcome: Option<f64>) {
        // As in `analyze`, a row without a variant counts for nobody.
        if arm.is_empty() {
            return;
        }
        let code = self.arms.code(arm);
        let no_variant = self.arms.levels.get("").copied();
        let user = self.arms.codes.get_mut(position);
        let Some((known, total)) = user.zip(self.outcomes.get_mut(position)) else {
            return;
        };

        if Some(*known) == no_variant {
            *known = code;
            *total = f64::NAN;
        } else if *known != code {
            self.crossed.insert(position);
        }
        if let Some(value) = outcome {
            *total = if total.is_nan() {
                value
            } else {
                *total + value
            };
        }
    }

    /// Counts missing outcomes as 0, as `analyze` does, if most are missing and none is 0. That is how a join of users
    /// with their orders looks. Returns how many it filled.
    fn fill_joined_outcomes(&mut self) -> usize {
        let no_variant = self.arms.levels.get("");
        let (missing, present): (Vec<&mut f64>, Vec<&mut f64>) = self
            .outcomes
            .iter_mut()
            .zip(&self.arms.codes)
            .filter(|(_, code)| Some(*code) != no_variant)
            .map(|(outcome, _)| outcome)
            .partition(|outcome| outcome.is_nan());

        let has_zero = present.iter().any(|outcome| **outcome == 0.0);
        if has_zero || present.is_empty() || missing.len() <= present.len() {
            return 0;
        }

        let filled = missing.len();
        missing.into_iter().for_each(|outcome| *outcome = 0.0);
        filled
    }

    /// Each user's variant and outcome, and whether outcomes are missing more often in one of the two variants.
    fn compare(&self, variants: [&str; 2]) -> (Data, bool) {
        let [control, variant] = variants.map(|name| self.arms.levels.get(name));
        let mut data = Data::default();
        let mut present = [0, 0];
        let mut missing = [0, 0];

        for (position, (code, outcome)) in self.arms.codes.iter().zip(&self.outcomes).enumerate() {
            let is_treated = Some(code) == variant;
            let is_compared =
                (is_treated || Some(code) == control) && !self.crossed.contains(&position);
            data.treated.push(is_treated);
            data.outcomes
                .push(if is_compared { *outcome } else { f64::NAN });

            let [in_control, in_variant] = if outcome.is_nan() {
                &mut missing
            } else {
                &mut present
            };
            *in_control += u64::from(is_compared && !is_treated);
            *in_variant += u64::from(is_compared && is_treated);
        }

        let is_uneven = unequal_spread([present, missing], sample_ratio::ALPHA).is_some();
        (data, is_uneven)
    }
}

/// Names a split that is not equal. A file does not say what was planned, and unequal splits are common, so it cannot block.
fn split_note(data: &Data, options: &Options) -> Option<String> {
    let users = |is_treated: bool| {
        let rows = data.treated.iter().zip(&data.outcomes);
        rows.filter(|(treated, outcome)| **treated == is_treated && !outcome.is_nan())
            .count() as u64
    };
    let in_control = users(false);
    let in_variant = users(true);
    let p_value = sample_ratio::p_value(&[sample_ratio::Shares {
        units: &[in_control, in_variant],
        expected: &[0.5, 0.5],
    }])?;

    (p_value < sample_ratio::ALPHA).then(|| {
        format!(
            "'{}' has {} users and '{}' has {}. Unless that split was planned and never changed, this is a sample ratio mismatch, \
             and the effects and the advice are unreliable. Check it with 'featureops srm --users {in_control},{in_variant}', and add --weights if the planned split was unequal.",
            options.control,
            count_text(in_control),
            options.treatment,
            count_text(in_variant)
        )
    })
}

pub fn read(args: &UpliftArgs) -> Result<Input, String> {
    let model = &args.model;
    let (mut table, layout) = open(args)?;
    let mut users = Users::read(args, &mut table, &layout)?;
    let columns = std::mem::take(&mut users.columns);
    let ids = std::mem::take(&mut users.ids);
    let filled = users.fill_joined_outcomes();
    print_notes(&table);

    let names: Vec<&str> = users
        .arms
        .levels
        .keys()
        .map(String::as_str)
        .filter(|name| !name.is_empty())
        .collect();

    let [control, variant] =
        choose_arms(&names, args.control.as_deref(), model.variant.as_deref())?;
    let (mut data, is_unevenly_missing) = users.compare([control, variant]);
    let name_of = |index: usize| table.columns().get(index).map_or("", String::as_str);
    let are_chosen = !model.features.is_empty();

    for (index, cells) in columns {
        let name = name_of(index);
        let is_user = layout.user == Some(index);
        let holds_ids = is_user || user_rows::names_an_id(name);
        let is_id =
            (holds_ids && cells.has_rare_values()) || (!are_chosen && cells.has_unique_numbers());
        let is_feature = layout.features.contains(&index);
        if is_feature && is_id && (are_chosen || !is_user) {
            progress(&format!(
                "note: column '{name}' looks like an id, so it is not a feature"
            ));
        }

        let column = cells.into_column(name, holds_ids);
        data.groups
            .extend(layout.groups.contains(&index).then(|| column.clone()));
        data.features
            .extend((is_feature && !is_id).then_some(column));
    }

    // The result then does not depend on the order of the file's columns.
    data.features.sort_by(|a, b| a.name.cmp(&b.name));
    let options = Options {
        outcome: args.outcome.clone(),
        treatment: variant.to_owned(),
        control: control.to_owned(),
        lower_is_better: args.lower_is_better,
        cost: model.cost,
        seed: args.seed,
    };

    let mut notes = Vec::from_iter(split_note(&data, &options));
    notes.extend(screen_features(&mut data, &options, are_chosen));
    if filled > 0 {
        notes.push(format!(
            "{} is missing for {} and never 0, so missing counts as 0. To leave those users out, remove their rows.",
            args.outcome,
            plural(filled as u64, "user")
        ));
    }
    if is_unevenly_missing {
        notes.push(format!(
            "{} is missing more often in one variant, so the remaining users are not comparable. If missing means 0, write 0.",
            args.outcome
        ));
    }
    if users.rows_without_user > 0 {
        let rows = plural(users.rows_without_user, "row");
        notes.push(format!("Left out {rows} without a user."));
    }

    let user_name = layout.user.map(name_of);
    let mut block = user_name
        .and_then(|name| users.repeats.finding(name))
        .map(|finding| finding.text);
    if !users.crossed.is_empty() {
        let crossed = plural(users.crossed.len() as u64, "user");
        let share = users.crossed.len() as f64 / users.outcomes.len() as f64;
        notes.push(format!("Left out {crossed} with rows in two variants."));
        if share > CROSSED_SHARE_MAX {
            block = Some(format!(
                "{crossed} were seen in two variants, which is too many to leave out"
            ));
        }
    }

    Ok(Input {
        data,
        options,
        ids: user_name.map(|name| (name.to_owned(), ids)),
        notes,
        block,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ambiguous_number_is_not_a_category() {
        let mut table =
            Table::from_bytes("plan;rent\npro;1.250\nfree;980\n", &Default::default()).unwrap();
        let row = table.next_row().unwrap().unwrap();
        assert_eq!(Cells::default().push(row, 0), Ok(()));
        assert!(
            Cells::default()
                .push(row, 1)
                .unwrap_err()
                .contains("--decimal-comma")
        );
    }

    #[test]
    fn arms_are_recognized_or_asked_for() {
        assert_eq!(choose_arms(&["0", "1"], None, None), Ok(["0", "1"]));
        assert_eq!(
            choose_arms(&["blue", "red"], None, Some("blue")),
            Ok(["red", "blue"])
        );

        assert!(
            choose_arms(&["blue", "red"], None, None)
                .unwrap_err()
                .contains("--control")
        );

        let emails = ["Mens E-Mail", "No E-Mail", "Womens E-Mail"];
        assert!(
            choose_arms(&emails, None, None)
                .unwrap_err()
                .contains("'No E-Mail' with --variant")
        );

        assert_eq!(
            ["1.0", "1.5", "NA", "None"].map(arm_name),
            ["1", "1.5", "", "None"]
        );
    }

    #[test]
    fn ids_that_a_spreadsheet_rounded_do_not_merge_users() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "user,arm,paid\n17,a,0\n7.65612E+16,b,1\n").unwrap();
        let options = "--treatment arm --outcome paid --user-column user".split(' ');
        let words = ["uplift", file.path().to_str().unwrap()].into_iter();
        let command = <UpliftArgs as clap::Args>::augment_args(clap::Command::new("uplift"));
        let matches = command.get_matches_from(words.chain(options));
        let args = <UpliftArgs as clap::FromArgMatches>::from_arg_matches(&matches).unwrap();

        let (mut table, layout) = open(&args).unwrap();
        let error = Users::read(&args, &mut table, &layout).err().unwrap();
        assert!(
            error.starts_with("line 3: column 'user': '7.65612E+16' is a rounded number"),
            "{error}"
        );
    }
}
