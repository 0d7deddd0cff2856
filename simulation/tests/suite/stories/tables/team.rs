//! A team that runs an experiment and loads its orders every night.

use std::collections::BTreeMap;
use std::ops::Range;

use featureops_proto::timestamp;
use featureops_simulation::story::{HOUR, MINUTE, SECOND, Story};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::export::{Cell, Exporter};
use super::retention::Watch;
use super::shop::{Column, Metric, Order, Shop};
use super::steps::{Direction, Experiment, Links, Setting, Step};
use super::{DAY_MS, evaluate};

const PEOPLE_PER_HALF_DAY: usize = 60;
const RAMP_MS: i64 = 3 * DAY_MS;
/// Three days of a story last a little longer than 72 hours, because its steps take time.
const SLACK_MS: i64 = 300_000;

/// An export that the node accepted.
pub struct Load {
    pub period: Range<i64>,
    pub arrival_ms: i64,
    /// Those that it had under their proper names, and that the node had reason to keep.
    pub columns: Vec<Column>,
}

pub struct Team<'a> {
    pub story: &'a Story,
    pub shop: Shop,
    pub metrics: Vec<Metric>,
    pub loads: Vec<Load>,
    pub start_ms: i64,
    pub has_ended: bool,
    /// What the last result said.
    pub is_missing_something: bool,
    pub retention: Watch,
    pub has_result: bool,
    founded_ms: i64,
    /// The ends of all days so far.
    nights_ms: Vec<i64>,
    /// The exported columns, and whether each has been renamed.
    columns: BTreeMap<Column, bool>,
}

fn column_name(column: Column, is_renamed: bool) -> &'static str {
    let names = match column {
        Column::Total => ["total", "amount"],
        Column::Status => ["status", "order_status"],
        Column::Category => ["category", "department"],
        Column::Coupon => ["coupon_code", "voucher"],
        Column::Gift => ["gift", "wrapped"],
    };
    names[usize::from(is_renamed)]
}

impl<'a> Team<'a> {
    pub fn new(story: &'a Story, setting: Setting, seed: u64) -> Self {
        let founded_ms = story.now_ms() / 1_000 * 1_000;
        Self {
            story,
            shop: Shop {
                setting,
                rng: StdRng::seed_from_u64(seed),
                exposures: Vec::new(),
                orders: Vec::new(),
            },
            metrics: vec![Metric::Revenue],
            loads: Vec::new(),
            start_ms: i64::MAX,
            has_ended: false,
            is_missing_something: false,
            retention: Watch::default(),
            has_result: !setting.is_loaded(),
            founded_ms,
            nights_ms: vec![founded_ms],
            columns: [Column::Total, Column::Status, Column::Coupon, Column::Gift]
                .map(|column| (column, false))
                .into(),
        }
    }

    fn now_ms(&self) -> i64 {
        self.story.now_ms() / 1_000 * 1_000
    }

    pub fn run(&self, line: &str) -> Result<(), String> {
        self.warnings_of(line).map(drop)
    }

    /// Runs a command, and returns its standard error.
    pub fn warnings_of(&self, line: &str) -> Result<String, String> {
        let output = self.story.operator().confirming().attempt(line);
        if output.exit_code == 0 {
            Ok(output.stderr)
        } else {
            Err(format!("{line}: {}", output.stderr))
        }
    }

    fn define(&self, metric: Metric) -> Result<(), String> {
        self.run(&format!(
            "metric set {} --event order --window 1d {}",
            metric.key(),
            metric.options()
        ))
    }

    fn define_guardrail(&self) -> Result<(), String> {
        let option = match self.shop.setting.guardrail {
            Some(Direction::Higher) => "--direction higher",
            Some(Direction::Lower) => "--direction lower",
            Some(Direction::Unchosen) => "",
            None => return Ok(()),
        };

        self.run(&format!(
            "metric set orders --event order --kind count --window 1d {option}"
        ))
    }

    fn metric_options(&self) -> &'static str {
        match self.shop.setting.guardrail {
            Some(Direction::Unchosen) => "--metric revenue --secondary orders",
            Some(_) => "--metric revenue --guardrail orders",
            None => "--metric revenue",
        }
    }

    /// The nightly job is two days older than the experiment, or two days younger.
    pub fn start(&mut self) -> Result<(), String> {
        self.define(Metric::Revenue)?;
        self.define_guardrail()?;
        self.run("flag create checkout")?;
        self.keep_history_for(self.shop.setting.retention_days)?;

        if self.shop.setting.starts_late {
            self.start_experiment()?;
            self.pass_day();
            self.pass_day();
            return self.load_recent_orders();
        }

        for _ in 0..2 {
            self.pass_day();
            self.load_recent_orders()?;
        }
        self.start_experiment()
    }

    fn start_experiment(&mut self) -> Result<(), String> {
        // The node dates the start by its log, which is up to a second behind.
        self.story.wait(2 * SECOND);
        self.start_ms = self.now_ms();
        let options = match self.shop.setting.experiment {
            Experiment::EvenSplit => "",
            Experiment::WithDuration => "--duration 3d",
            Experiment::Autopilot => "--autopilot",
            Experiment::Loaded | Experiment::LoadedWithRamp => return Ok(()),
        };
        let warnings = self.warnings_of(&format!(
            "experiment run checkout --name test {} {options}",
            self.metric_options()
        ))?;
        self.check_write(&warnings)
    }

    /// Whether the next person gets the variant. `None` if they are outside the experiment.
    fn assign(&mut self) -> Option<bool> {
        let setting = self.shop.setting;
        if self.now_ms() < self.start_ms {
            return None;
        }
        if setting.is_loaded() {
            let is_ramping = setting.experiment == Experiment::LoadedWithRamp
                && self.now_ms() < self.start_ms + RAMP_MS;
            return Some(
                self.shop
                    .rng
                    .random_bool(if is_ramping { 0.1 } else { 0.5 }),
            );
        }
        let answer = evaluate(self.story, &self.shop.next_unit());
        (!answer.receipt.is_empty()).then(|| answer.variant() == "on")
    }

    fn pass_day(&mut self) {
        for _ in 0..2 {
            for _ in 0..PEOPLE_PER_HALF_DAY {
                let treatment = self.assign();
                self.shop.welcome(self.now_ms(), treatment);
            }
            self.story.wait(SECOND);
            self.story.jump(12 * HOUR);
            self.story.wait(SECOND);
        }
        self.nights_ms.push(self.now_ms());
    }

    fn export_orders(&self, period: &Range<i64>) -> String {
        let has_visitors = self.shop.setting.links != Links::NoVisitors;
        let mut names = vec!["id", "user_id", "created_at", "details"];
        names.extend(has_visitors.then_some("anonymous_id"));
        names.extend(
            self.columns
                .iter()
                .map(|(column, is_renamed)| column_name(*column, *is_renamed)),
        );

        let row = |order: &Order| {
            let details = Some(r#"{"gift":false,"note":"ring twice"}"#);
            let mut cells = vec![
                Some(order.id).into(),
                Some(order.user).into(),
                Cell::Time(order.time_ms),
                details.into(),
            ];

            cells.extend(has_visitors.then(|| order.visitor.as_ref().into()));
            cells.extend(self.columns.keys().map(|column| match column {
                Column::Total => Cell::Number(order.total),
                Column::Status => Some(order.status(period.end)).into(),
                Column::Category => Some(order.category).into(),
                Column::Coupon => order.coupon.into(),
                Column::Gift => Cell::YesOrNo(order.is_gift()),
            }));

            cells
        };

        let rows: Vec<_> = self
            .shop
            .orders
            .iter()
            .filter(|order| period.contains(&order.time_ms))
            .map(row)
            .collect();

        self.story.file(
            "orders.txt",
            self.shop.setting.exporter.write(&names, &rows),
        )
    }

    fn load_file(&self, file: &str, replaced: Option<&Range<i64>>) -> Result<(), String> {
        let period = replaced.map_or_else(String::new, |period| {
            format!(
                "--replace --from {} --until {}",
                timestamp(period.start),
                timestamp(period.end)
            )
        });
        self.run(&format!(
            "event load {file} --event order {} {period}",
            Exporter::ZONE_OPTION
        ))
    }

    fn load_orders(&mut self, period: Range<i64>, replaces: bool) -> Result<(), String> {
        let mut columns = Column::ALL.to_vec();
        columns.retain(|column| self.columns.get(column) == Some(&false));
        let is_read = |column: &Column| {
            self.metrics
                .iter()
                .any(|metric| metric.columns().contains(column))
        };
        columns
            .retain(|column| !matches!(column, Column::Coupon | Column::Gift) || is_read(column));
        match self.load_file(&self.export_orders(&period), replaces.then_some(&period)) {
            Ok(()) => self.loads.push(Load {
                period,
                arrival_ms: self.now_ms(),
                columns,
            }),
            // A file without the amount that the experiment is about may be refused.
            Err(_) if !columns.contains(&Column::Total) => {}
            Err(refusal) => return Err(refusal),
        }
        Ok(())
    }

    fn load_recent_orders(&mut self) -> Result<(), String> {
        let replaces = self.shop.setting.replaces;
        let &[.., evening_ms, night_ms] = &self.nights_ms[..] else {
            unreachable!("a day has passed")
        };
        let from_ms = if replaces {
            night_ms - 3 * DAY_MS - SLACK_MS
        } else {
            evening_ms
        };
        self.load_orders(from_ms..night_ms, replaces)
    }

    fn load_exposures(&mut self) -> Result<(), String> {
        let rows = self.shop.exposures.iter().flatten().map(|exposure| {
            let variant = if exposure.is_treated { "on" } else { "off" };
            vec![
                Some(&exposure.unit).into(),
                Cell::Time(exposure.time_ms),
                Some(variant).into(),
                Some(super::beside::plan_of(&exposure.unit)).into(),
            ]
        });

        let table = self.shop.setting.exporter.write(
            &["user_id", "time", "variant", "plan"],
            &Vec::from_iter(rows),
        );

        let ramp = match self.shop.setting.experiment {
            Experiment::LoadedWithRamp => {
                format!(
                    "--ramped-until {}",
                    timestamp(self.start_ms + RAMP_MS + DAY_MS)
                )
            }
            _ => String::new(),
        };

        self.has_result = true;
        self.run(&format!(
            "exposure load {} --experiment test {} {ramp} {} --replace --from {} --until now",
            self.story.file("exposures.txt", table),
            self.metric_options(),
            Exporter::ZONE_OPTION,
            timestamp(self.start_ms),
        ))
    }

    fn whole_period(&self) -> Range<i64> {
        self.founded_ms..*self.nights_ms.last().unwrap()
    }

    fn reload_orders(&mut self) -> Result<(), String> {
        self.make_room(1)?;
        self.load_orders(self.whole_period(), true)
    }

    /// Loads both tables again, with all columns.
    pub fn reload_tables(&mut self) -> Result<(), String> {
        self.columns = Column::ALL.map(|column| (column, false)).into();
        self.reload_orders()?;
        self.load_exposures()
    }

    fn correct_prices(&mut self) -> Result<(), String> {
        self.columns.insert(Column::Total, false);
        for index in 0..self.shop.orders.len() {
            if self.shop.is_in_variant(self.shop.orders[index].user, true) {
                self.shop.orders[index].total += 1.5;
            }
        }
        self.reload_orders()
    }

    pub fn take(&mut self, step: Step) -> Result<(), String> {
        match step {
            _ if self.has_ended => return Ok(()),
            Step::Night => {
                self.pass_day();
                self.load_recent_orders()?;
                if self.shop.setting.is_loaded() {
                    self.load_exposures()?;
                }
            }
            Step::MissNights(nights) => (0..nights).for_each(|_| self.pass_day()),
            Step::LoadHalfAFile => {
                let period = self.loads.last().unwrap().period.clone();
                let half = period.start..period.start.max(self.founded_ms).midpoint(period.end);
                if self
                    .load_file(&self.export_orders(&half), Some(&period))
                    .is_ok()
                {
                    return Err("half a file replaced the whole".to_owned());
                }
            }
            Step::DropColumn(column) => drop(self.columns.remove(&column)),
            Step::RenameColumn(column) => drop(self.columns.insert(column, true)),
            Step::ExportAllColumns => {
                self.columns = Column::ALL.map(|column| (column, false)).into()
            }
            Step::SwitchExporter(exporter) => self.shop.setting.exporter = exporter,
            Step::AddMetric(metric) if self.metrics.contains(&metric) || !self.has_result => {}
            Step::AddMetric(metric) => {
                self.define(metric)?;
                self.run(&format!("experiment add-metric test {}", metric.key()))?;
                self.metrics.push(metric);
            }
            Step::DefineUnusedMetric => {
                self.run("metric set margin --event order --value margin")?
            }
            Step::ChooseDirection if self.shop.setting.guardrail == Some(Direction::Unchosen) => {
                self.run("metric set orders --direction higher")?;
            }
            Step::ChooseDirection => {}
            Step::CorrectPrices => self.correct_prices()?,
            Step::ReloadEverything => self.reload_orders()?,
            Step::RestartNode => self.story.restart_after(MINUTE),
            Step::SetRetention(days) if self.has_result => self.set_retention(days)?,
            Step::SetRetention(_) => {}
        }

        if self.has_result {
            self.compare()
        } else {
            // Nothing can warn of an experiment that has not been loaded yet.
            self.make_room(6)
        }
    }
}
