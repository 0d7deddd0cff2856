//! The period of a question about experiments.

use super::Reader;
use crate::grammar::Match;
use crate::{Intent, Parser};

/// Tests last for weeks, so "recently" reaches further back than it does for changes.
const RECENT_SECONDS: i64 = 30 * 86_400;

impl Reader {
    /// Each clause adds a bound, as in "after March 1 and before May". One that would replace a bound stays unused.
    pub(super) fn period(&mut self, parser: &Parser) -> Result<(), String> {
        let rules = ["two_dates", "period"];
        while let Some(range) = rules
            .into_iter()
            .find_map(|rule| self.tokens.locate(rule, 0))
        {
            let mut clause = self.tokens.get(range.clone()).unwrap_or_default().to_vec();
            let mut period = Intent::default();
            if clause.is("ask_list_recent") {
                period.since = Some(parser.catalog.now - RECENT_SECONDS);
            } else if clause.has("ask_list_length") {
                break;
            } else {
                parser.period(&mut clause, &mut period)?;
            }

            let intent = &mut self.step.intent;
            if intent
                .since
                .and(period.since)
                .or(intent.until.and(period.until))
                .is_some()
            {
                break;
            }
            intent.since = intent.since.or(period.since);
            intent.until = intent.until.or(period.until);
            intent.notes.append(&mut period.notes);
            self.claim_range(range);
        }

        Ok(())
    }
}
