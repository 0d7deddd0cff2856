//! Ledger budgets, which users set and the state machine enforces.
//!
//! ```text
//!   units, links or capped sums full ──> thinning: halve the experiment's counted hash space      immediate, so no unit is rejected
//!   sums full                        ──> compaction: merge the experiment's sums into clusters    one experiment per entry
//! ```
//!
//! A compaction takes milliseconds at the default budget, hence the limit of one per entry.

use std::collections::BTreeMap;

use featureops_proto::internal::audit::AuditAction;
use featureops_proto::log::{Done, ExperimentThinned, Refusal, SetBudgets};
use featureops_proto::v1::{Budgets, Principal, principal};
use featureops_proto::{Collection, Name};

use super::{Context, Outcome, invalid, wrong_state};
use crate::State;
use crate::effect::Effect;
use crate::flags::check_etag;
use crate::ledger::budgets::{MOST, etag};
use crate::ledger::{Ledger, SHARDS};

/// Maximum experiments named in a reply or an error.
const NAMED: usize = 16;
const MIN_STORE_BYTES: u64 = 1 << 20;
/// A sign-in adds at most this many links.
const LINKS_PER_SIGN_IN: u64 = 2;
/// An experiment's links are compared with the total budget once per this many, because that visits every ledger.
const LINKS_PER_CHECK: u64 = 256;

/// An automatic ledger action, for the audit log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Happened {
    experiment: u32,
    action: AuditAction,
    detail: String,
}

impl State {
    pub(super) fn set_budgets(
        &mut self,
        ctx: &Context,
        c: &SetBudgets,
        effects: &mut Vec<Effect>,
    ) -> Result<Outcome, Refusal> {
        ctx.require_human("setting budgets")?;
        let Some(budgets) = c.budgets else {
            return invalid("budgets", "", "missing");
        };
        for (field, value, most) in fields(&budgets) {
            if value > most {
                let message = format!("at most {most}; 0 is the starting value");
                return invalid(&format!("budgets.{field}"), value, message);
            }
        }

        if (1..MIN_STORE_BYTES).contains(&budgets.store_bytes) {
            return invalid(
                "budgets.store_bytes",
                budgets.store_bytes,
                "at least 1 MiB; 0 is the starting value",
            );
        }

        check_etag(&c.etag, &etag(&self.budgets.unwrap_or_default()))?;
        let before = self.budgets.replace(budgets);
        if let Some((field, value, held)) = self.over_budget()
            && !c.thin
        {
            let whom = self.over_by_name();
            self.budgets = before;
            let message = format!(
                "{held} are held: half of the counted hash space of {whom}, or more, would leave for good; say thin to have it so"
            );
            return wrong_state(&format!("budgets.{field}"), value, message);
        }

        let before: BTreeMap<u32, u64> = self
            .ledgers
            .iter()
            .map(|(number, ledger)| (*number, ledger.thinned))
            .collect();

        let live: Vec<u32> = self
            .ledgers
            .iter()
            .filter(|(_, ledger)| !ledger.released)
            .map(|(number, _)| *number)
            .collect();

        for number in &live {
            let budgets = self.budgets();
            while self
                .ledgers
                .get(number)
                .is_some_and(|ledger| over(ledger, &budgets).is_some())
            {
                if !self.thin(*number) {
                    break;
                }
            }
        }

        while self.rows > self.budgets().units && self.thin_largest(|ledger| ledger.rows) {}
        self.fit_all_links();
        let most = self.budgets().experiment_sums;
        self.heavy = live
            .into_iter()
            .filter(|number| {
                self.ledgers
                    .get(number)
                    .is_some_and(|ledger| ledger.entries > most)
            })
            .collect();

        self.record_happened(effects);
        let set: Vec<String> = fields(&budgets)
            .iter()
            .filter(|field| field.1 > 0)
            .map(|field| format!("{} {}", field.0, field.1))
            .collect();

        let detail = if set.is_empty() {
            "starting values".to_owned()
        } else {
            set.join(", ")
        };

        Ok(Outcome {
            detail,
            done: self.thinned_since(&before),
            ..Outcome::default()
        })
    }

    /// The experiments that were thinned since `before`.
    fn thinned_since(&self, before: &BTreeMap<u32, u64>) -> Done {
        let gone = |number: &u32, ledger: &Ledger| {
            ledger
                .thinned
                .saturating_sub(before.get(number).copied().unwrap_or(0))
        };

        let all = self
            .ledgers
            .iter()
            .filter(|(number, ledger)| gone(number, ledger) > 0);

        let thinned = all
            .clone()
            .take(NAMED)
            .map(|(number, ledger)| ExperimentThinned {
                name: self.name_of(*number),
                units: gone(number, ledger),
                kept_parts: ledger.kept as u32,
            });

        Done {
            thinned: thinned.collect(),
            thinned_count: all.count() as u32,
            ..Done::default()
        }
    }

    /// The experiments over a budget, or the largest one if only the total is over.
    fn over_by_name(&self) -> String {
        let budgets = self.budgets();
        let live = || {
            self.ledgers
                .iter()
                .filter(|(_, ledger)| !ledger.released && ledger.may_thin())
        };

        let mut over: Vec<u32> = live()
            .filter(|(_, ledger)| over(ledger, &budgets).is_some())
            .map(|(number, _)| *number)
            .collect();

        if over.is_empty() {
            over.extend(
                live()
                    .max_by_key(|(number, ledger)| (ledger.rows, u32::MAX - **number))
                    .map(|(number, _)| *number),
            );
        }

        let mut names: Vec<String> = over
            .iter()
            .take(NAMED)
            .map(|number| self.name_of(*number))
            .collect();

        if over.len() > NAMED {
            names.push(format!("{} more", over.len() - NAMED));
        }
        names.join(", ")
    }

    fn name_of(&self, number: u32) -> String {
        self.experiments
            .get(&number)
            .map_or_else(String::new, |record| {
                Name::format(
                    &record.environment,
                    Collection::Experiments,
                    &record.experiment,
                )
            })
    }

    /// An exceeded unit budget that thinning can fix, as (field, budget, held). An experiment that is already
    /// thinned to the minimum is exempt.
    fn over_budget(&self) -> Option<(&'static str, u64, u64)> {
        let budgets = self.budgets();
        let mut live = self
            .ledgers
            .values()
            .filter(|ledger| !ledger.released && ledger.may_thin());
        if self.rows > budgets.units && live.clone().any(|ledger| ledger.rows > 0) {
            return Some(("units", budgets.units, self.rows));
        }
        if self.has_too_many_links() && live.clone().any(|ledger| ledger.links() > 0) {
            return Some((
                "links",
                budgets.links,
                self.ledgers.values().map(Ledger::links).sum(),
            ));
        }
        live.find_map(|ledger| over(ledger, &budgets))
    }

    fn has_too_many_links(&self) -> bool {
        self.feature_level() >= crate::experiments::results::LEVEL
            && self.ledgers.values().map(Ledger::links).sum::<u64>() > self.budgets().links
    }

    fn fit_all_links(&mut self) {
        let may_shrink = |state: &Self| {
            state
                .ledgers
                .values()
                .any(|ledger| ledger.may_thin() && ledger.links() > 0)
        };
        while self.has_too_many_links() && may_shrink(self) && self.thin_largest(Ledger::links) {}
    }

    /// Thins an experiment, or the one with the most links, until a sign-in finds room.
    pub(super) fn make_room_for_link(&mut self, number: u32) {
        if self.feature_level() < crate::experiments::results::LEVEL {
            return;
        }
        let most = self.budgets().experiment_links;
        let links = |state: &Self| state.ledgers.get(&number).map_or(0, Ledger::links);
        while links(self) + LINKS_PER_SIGN_IN > most && self.thin(number) {}
        if links(self) >= LINKS_PER_CHECK && links(self) % LINKS_PER_CHECK < LINKS_PER_SIGN_IN {
            self.fit_all_links();
        }
        if let Some(ledger) = self.ledgers.get_mut(&number) {
            ledger.links_most = most;
            ledger.note_thinned_links();
        }
    }

    /// Makes room for an exposure, and returns whether there is enough.
    pub(super) fn make_room(&mut self, number: u32, unit: u64, arm: u8) -> bool {
        let budgets = self.budgets();
        loop {
            let Some(ledger) = self.ledgers.get(&number) else {
                return false;
            };
            let full = ledger.rows >= budgets.experiment_units
                || ledger.crossed >= budgets.experiment_crossed;
            if !full && self.rows < budgets.units {
                return true;
            }
            if !ledger.keeps(unit) {
                return true;
            }
            let (rows, crossed) = ledger.takes(unit, arm);
            let full = ledger.rows + rows > budgets.experiment_units
                || (crossed > 0 && ledger.crossed >= budgets.experiment_crossed);
            let thinned = if full {
                self.thin(number)
            } else if self.rows + rows > budgets.units {
                self.thin_largest(|ledger| ledger.rows)
            } else {
                return true;
            };

            if !thinned {
                return false;
            }
        }
    }

    fn thin(&mut self, number: u32) -> bool {
        let Some(ledger) = self.ledgers.get_mut(&number) else {
            return false;
        };
        let sums = ledger.entries;
        let Some(gone) = ledger.thin() else {
            return false;
        };
        self.entries -= sums - ledger.entries;
        let left = (gone, ledger.kept);
        self.left(number, &[left]);
        true
    }

    /// Records thinning steps, each with the units removed and the shards kept.
    pub(super) fn left(&mut self, number: u32, left: &[(u64, usize)]) {
        if !left.is_empty()
            && self.feature_level() >= crate::experiments::results::LEVEL
            && let Some(ledger) = self.ledgers.get_mut(&number)
        {
            ledger.thin_links();
        }
        for (gone, kept) in left {
            self.rows -= gone;
            let detail =
                format!("a budget is full: {gone} units left, {kept} of {SHARDS} parts are kept");
            self.happened.push(Happened {
                experiment: number,
                action: AuditAction::ExperimentThin,
                detail,
            });
        }
    }

    /// Thins the largest experiment that can still be thinned; the first on a tie.
    fn thin_largest(&mut self, size: fn(&Ledger) -> u64) -> bool {
        let live = self.ledgers.iter().filter(|(_, ledger)| !ledger.released);
        let mut live: Vec<(u64, u32)> = live
            .map(|(number, ledger)| (u64::MAX - size(ledger), *number))
            .collect();
        live.sort_unstable();
        live.into_iter().any(|(_, number)| self.thin(number))
    }

    /// Compacts one experiment that has too many sums, or the largest if the total is too high. Only one per
    /// entry, because each takes milliseconds at the default budget and more at larger ones.
    pub(super) fn compact_heaviest(&mut self) {
        let budgets = self.budgets();
        let entries = |number: &u32| self.ledgers.get(number).map_or(0, |ledger| ledger.entries);
        let most = |numbers: &mut dyn Iterator<Item = u32>| {
            numbers
                .map(|number| (entries(&number), std::cmp::Reverse(number)))
                .max()
        };

        let heaviest_over_budget = most(&mut self.heavy.iter().copied())
            .filter(|(sums, _)| *sums > budgets.experiment_sums);
        let found = heaviest_over_budget.or_else(|| {
            if self.entries > budgets.sums {
                most(&mut self.ledgers.keys().copied())
            } else {
                None
            }
        });

        let Some((sums, std::cmp::Reverse(number))) = found.filter(|(sums, _)| *sums > 0) else {
            return;
        };
        self.heavy.remove(&number);
        if let Some(ledger) = self.ledgers.get_mut(&number) {
            ledger.compact();
            self.entries -= sums;
            let detail = format!("{sums} sums of units folded into hash clusters");
            self.happened.push(Happened {
                experiment: number,
                action: AuditAction::ExperimentFold,
                detail,
            });
        }
    }

    /// Writes the automatic ledger actions to the audit log.
    pub(super) fn record_happened(&mut self, effects: &mut Vec<Effect>) {
        for Happened {
            experiment,
            action,
            detail,
        } in std::mem::take(&mut self.happened)
        {
            let principal = Principal {
                kind: principal::Kind::System as i32,
                id: "ledger".to_owned(),
                verified: true,
            };

            let ctx = Context {
                position: self.position,
                now_ms: self.clock.now_ms(),
                principal,
                owner: None,
                is_scheduled: false,
            };

            let resource = self.name_of(experiment);
            self.record(&ctx, action, resource, detail, String::new(), effects);
        }
    }
}

fn fields(budgets: &Budgets) -> [(&'static str, u64, u64); 9] {
    [
        (
            "experiment_units",
            budgets.experiment_units,
            MOST.experiment_units,
        ),
        ("units", budgets.units, MOST.units),
        (
            "experiment_sums",
            budgets.experiment_sums,
            MOST.experiment_sums,
        ),
        ("sums", budgets.sums, MOST.sums),
        (
            "experiment_crossed",
            budgets.experiment_crossed,
            MOST.experiment_crossed,
        ),
        (
            "experiment_capped",
            budgets.experiment_capped,
            MOST.experiment_capped,
        ),
        ("store_bytes", budgets.store_bytes, MOST.store_bytes),
        (
            "experiment_links",
            budgets.experiment_links,
            MOST.experiment_links,
        ),
        ("links", budgets.links, MOST.links),
    ]
}

fn over(ledger: &Ledger, budgets: &Budgets) -> Option<(&'static str, u64, u64)> {
    if ledger.rows > budgets.experiment_units {
        return Some(("experiment_units", budgets.experiment_units, ledger.rows));
    }
    if ledger.capped > budgets.experiment_capped {
        return Some((
            "experiment_capped",
            budgets.experiment_capped,
            ledger.capped,
        ));
    }
    if ledger.links() > budgets.experiment_links {
        return Some(("experiment_links", budgets.experiment_links, ledger.links()));
    }
    (ledger.crossed > budgets.experiment_crossed).then_some((
        "experiment_crossed",
        budgets.experiment_crossed,
        ledger.crossed,
    ))
}
