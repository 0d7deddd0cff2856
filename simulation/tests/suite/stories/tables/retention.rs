//! The history keeps rows for as long as the team said. The team hears in time if that is too short, and only then.

use featureops_proto::v1;
use featureops_simulation::story::{MINUTE, SECOND, Story};

use super::steps::Experiment;
use super::team::Team;
use super::{DAY_MS, DEFAULT_RETENTION_DAYS, status};
use crate::stories::unwrapped;

/// The node's log dates things a little differently from the story's clock.
const TOLERANCE_MS: i64 = 5_000;
/// Rows are deleted by the file, and the clock jumps by half a day.
const DELETION_DELAY_MS: i64 = 2 * DAY_MS;

#[derive(Default)]
pub struct Watch {
    /// The team has been warned, and has not raised the retention since.
    is_warned: bool,
    /// The experiment has been older than the retention.
    may_have_lost: bool,
}

/// The command that a text gives for keeping more history.
pub fn remedy(text: &str) -> Option<String> {
    let text = unwrapped(text);
    let mut commands = text.split("featureops history set ").skip(1);
    let rest =
        commands.find(|rest| rest.starts_with("--retention") || rest.starts_with("--max-size"))?;
    let options: Vec<&str> = rest.split([' ', '`', '\'']).take(2).collect();
    Some(format!("history set {}", options.join(" ")))
}

/// The inbox's item about the history.
pub fn inbox_item(story: &Story) -> Option<v1::inbox::Item> {
    let inbox = story.operator().call(v1::GetInboxRequest {}).unwrap();
    let mut items = inbox.items.into_iter();
    items.find(|item| item.reason.contains("history"))
}

pub fn has_gap(result: &v1::ExperimentResult) -> bool {
    let mut warnings = result.warnings.iter();
    warnings.any(|warning| ["history_gap", "history_unreadable"].contains(&warning.id.as_str()))
}

impl Team<'_> {
    fn retention_ms(&self) -> i64 {
        self.shop.setting.retention_days * DAY_MS
    }

    /// When the oldest of the rows that the result needs arrived. A loaded experiment's exposures come anew every night.
    fn oldest_arrival_ms(&self) -> i64 {
        if !self.shop.setting.is_loaded() {
            return self.start_ms;
        }
        let arrivals = self.deliveries().filter_map(|(_, load)| load);
        let oldest_ms = arrivals.map(|load| load.arrival_ms).min();
        oldest_ms.unwrap_or(self.story.now_ms())
    }

    /// Whether a warning is due at a time, if the oldest rows arrived at `since_ms`.
    fn is_due(&self, since_ms: i64, now_ms: i64) -> bool {
        // Three days of users have a window of one day. Without a duration, an experiment runs for at least a week.
        let has_end = self.shop.setting.experiment == Experiment::WithDuration;
        let days = if has_end { 4 } else { 7 };
        let finish_ms = self.start_ms + days * DAY_MS;
        let delete_ms = since_ms + self.retention_ms();
        let notice_ms = (self.shop.setting.retention_days / 2).min(14) * DAY_MS;

        finish_ms + 3 * DAY_MS > delete_ms
            || (now_ms >= delete_ms - notice_ms && (!has_end || now_ms >= finish_ms))
    }

    /// The node knows only that a loaded row arrived after its own time, so it may warn of a loaded experiment sooner.
    fn check_warning(&mut self, place: &str, text: &str) -> Result<(), String> {
        let now_ms = self.story.now_ms();
        let must_warn = self.is_due(self.oldest_arrival_ms(), now_ms - TOLERANCE_MS);
        let may_warn = self.is_due(self.start_ms, now_ms + TOLERANCE_MS);
        let warns = remedy(text).is_some();
        self.retention.is_warned |= warns;

        if (must_warn && !warns) || (warns && !may_warn) {
            let days = self.shop.setting.retention_days;
            let age = (now_ms - self.start_ms) as f64 / DAY_MS as f64;
            return Err(format!(
                "on day {age:.2} of {days}, a warning is due: {must_warn}; {place} says: {text}"
            ));
        }
        Ok(())
    }

    /// Checks the warnings of a write that has started the experiment, or has lowered the retention.
    pub fn check_write(&mut self, warnings: &str) -> Result<(), String> {
        self.check_warning("the write", warnings)
    }

    pub fn keep_history_for(&mut self, days: i64) -> Result<String, String> {
        if days > self.shop.setting.retention_days {
            self.retention.is_warned = false;
        }
        self.shop.setting.retention_days = days;
        self.warnings_of(&format!("history set --retention {days}d"))
    }

    /// A load skips rows that are older than the retention, so the team keeps it so many days above the experiment's age.
    pub fn make_room(&mut self, days: i64) -> Result<(), String> {
        if self.story.now_ms() + days * DAY_MS > self.start_ms + self.retention_ms() {
            let was_warned = self.retention.is_warned && self.retention.may_have_lost;
            self.keep_history_for(self.shop.setting.retention_days + DEFAULT_RETENTION_DAYS)?;
            self.retention.is_warned = was_warned;
        }
        Ok(())
    }

    pub fn set_retention(&mut self, days: i64) -> Result<(), String> {
        let is_lower = days < self.shop.setting.retention_days;
        let preview = self.warnings_of(&format!("history set --retention {days}d --dry-run"))?;
        if self.retention.may_have_lost
            || (remedy(&preview).is_some() && self.shop.setting.heeds_warnings)
        {
            return Ok(());
        }

        let warnings = self.keep_history_for(days)?;
        if remedy(&preview) != remedy(&warnings) {
            return Err(format!(
                "the dry run said: {preview}; the write: {warnings}"
            ));
        }
        if is_lower {
            self.check_write(&warnings)?;
        }
        self.story.jump(MINUTE);
        Ok(())
    }

    fn heed(&mut self, next_step: &str) -> Result<(), String> {
        let command = remedy(next_step).unwrap();
        let days = command.trim_start_matches("history set --retention ");
        let warnings = self.keep_history_for(days.trim_end_matches('d').parse().unwrap())?;

        match inbox_item(self.story) {
            None if warnings.is_empty() => Ok(()),
            item => Err(format!("after {command}: {warnings} {item:?}")),
        }
    }

    /// Only an experiment that another system assigned can get its rows back.
    fn follow_loss(&mut self) -> Result<(), String> {
        if !(self.retention.is_warned && self.retention.may_have_lost) {
            return Err("the result has lost its history unannounced".to_owned());
        }
        if !self.shop.setting.is_loaded() {
            self.has_ended = true;
            return Ok(());
        }

        self.keep_history_for(DEFAULT_RETENTION_DAYS)?;
        self.reload_tables()?;
        self.retention = Watch::default();
        if has_gap(&status(self.story).result.unwrap()) {
            return Err("loading everything again has not ended the block".to_owned());
        }
        Ok(())
    }

    /// Ends the story if the experiment has lost its history for good.
    pub fn check_retention(&mut self) -> Result<(), String> {
        let overdue_ms = self.story.now_ms() - self.start_ms - self.retention_ms();
        if overdue_ms > -TOLERANCE_MS {
            self.retention.may_have_lost = true;
            self.story.wait(5 * SECOND);
        }

        let found = status(self.story);
        if found.experiment.unwrap().state() != v1::experiment::State::Running {
            return Ok(());
        }
        if has_gap(&found.result.unwrap()) {
            return self.follow_loss();
        }
        if self.story.now_ms() > self.oldest_arrival_ms() + self.retention_ms() + DELETION_DELAY_MS
        {
            return Err("the history has kept rows beyond its retention".to_owned());
        }

        let next_step = inbox_item(self.story).unwrap_or_default().next_step;
        self.check_warning("the inbox", &next_step)?;
        if self.shop.setting.heeds_warnings && !next_step.is_empty() {
            self.heed(&next_step)?;
        }
        Ok(())
    }
}
