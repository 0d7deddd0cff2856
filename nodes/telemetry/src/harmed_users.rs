//! Counts the distinct users whose requests fail or are slow, for each guarded split.
//!
//! The hashes of their ids stay in this node's memory. Only the counts of a window that shows harm go to the log.

use std::collections::BTreeMap;
use std::sync::Arc;

use featureops_detection::harmed::{self, Tally, Tolerance};
use featureops_proto::v1::HarmedUsers;
use featureops_proto::v1::harmed_users::Side;
use featureops_state::guards::settings::REQUEST_DURATION;
use featureops_state::guards::watches::UserTest;

use crate::IDLE_MS;
use crate::labels::{IdMap, Label, mix_all};
use crate::route_latencies::RouteLatencies;

/// Users are counted in time slots. With the default period of a minute, a slot lasts five seconds.
const SLOTS_PER_PERIOD: i64 = 12;
/// Harm that began within this many slots is too fresh for the test of failures.
const FRESH_SLOTS: i64 = 3;
/// Harmed users are counted over spans of up to an hour.
const KEPT_SLOTS: i64 = 60 * SLOTS_PER_PERIOD;
/// For this many periods after a variant's share changes, slow requests are judged leniently, because the variant's
/// caches may still be cold.
const COLD_PERIODS: i64 = 3;
/// The most harmed users that one guardrail remembers, which bounds its memory.
/// At this limit, it forgets the users whose harm is oldest.
const MAX_USERS: usize = 2_048;
const MAX_GUARDRAILS: usize = 4_000;

/// One request of a user whose variant a percentage split chose.
pub struct Request<'a> {
    pub variant: &'a str,
    pub unit: u64,
    pub route: u64,
    pub time_ms: i64,
    /// 1 for a failure and 0 for a success, or the duration in milliseconds.
    pub value: f64,
    /// How many requests this one stands for. It is above 1 for a sampled trace.
    pub weight: f64,
}

/// A recent span of time in which one variant has more of the harmed users than chance would explain.
#[non_exhaustive]
pub struct Finding {
    pub environment: String,
    pub flag: String,
    pub counts: HarmedUsers,
}

/// One variant's counts of users and requests in a span of time.
/// A harmed user counts once, at the time of their last bad request.
#[derive(Clone, Copy, Default)]
struct Sums {
    requests: u32,
    bad_requests: u32,
    harmed_users: u32,
    weight: f64,
    weighted_sum: f64,
}

impl Sums {
    fn add(&mut self, other: &Self) {
        self.requests = self.requests.saturating_add(other.requests);
        self.bad_requests = self.bad_requests.saturating_add(other.bad_requests);
        self.harmed_users += other.harmed_users;
        self.weight += other.weight;
        self.weighted_sum += other.weighted_sum;
    }

    /// Converts the sums to the input of the statistical test.
    /// The test counts each observed request once, even if it stands for several sampled ones.
    fn tally(&self) -> Tally {
        Tally {
            requests: self.requests.into(),
            bad_requests: self.bad_requests.into(),
            harmed_users: self.harmed_users.into(),
            sum: self.weighted_sum * f64::from(self.requests) / self.weight.max(f64::MIN_POSITIVE),
        }
    }

    fn side(&self) -> Side {
        let Tally {
            requests,
            bad_requests,
            harmed_users,
            sum,
        } = self.tally();
        Side {
            requests,
            bad_requests,
            harmed_users,
            sum,
        }
    }
}

/// The counts of harmed users since the variant's share last changed.
#[derive(Default)]
struct Windows {
    /// The counts for each time slot and variant.
    slots: BTreeMap<(i64, usize), Sums>,
    /// The slot of each user's last bad request, by arm and user.
    harmed: BTreeMap<(usize, u64), i64>,
    first_slot: i64,
}

impl Windows {
    fn forget_before(&mut self, slot: i64) {
        if slot > self.first_slot {
            self.first_slot = slot;
            self.slots = self.slots.split_off(&(slot, 0));
            self.harmed.retain(|_, last_slot| *last_slot >= slot);
        }
    }

    fn count_user(&mut self, arm: usize, unit: u64, slot: i64) {
        if self.harmed.len() >= MAX_USERS {
            let oldest = self
                .slots
                .first_key_value()
                .map_or(slot, |((oldest, _), _)| *oldest);
            self.forget_before((oldest + slot + 1) / 2);
        }
        match self.harmed.get(&(arm, unit)) {
            Some(&last_slot) if last_slot >= slot => return,
            Some(&last_slot) => self.slots.entry((last_slot, arm)).or_default().harmed_users -= 1,
            // The newest slots have filled the set. Their further users are left out of all arms alike.
            None if self.harmed.len() >= MAX_USERS => return,
            None => {}
        }
        self.harmed.insert((arm, unit), slot);
        self.slots.entry((slot, arm)).or_default().harmed_users += 1;
    }

    /// Returns running totals of control and of one variant: for the newest time slot, for the newest two, and so on.
    fn since_each_slot(&self, arm: usize) -> Vec<(i64, Sums, Sums)> {
        let mut all: Vec<(i64, Sums, Sums)> = Vec::new();
        let mut control = Sums::default();
        let mut variant = Sums::default();
        for (&(slot, of_arm), sums) in self.slots.iter().rev() {
            match of_arm {
                0 => control.add(sums),
                _ if of_arm == arm => variant.add(sums),
                _ => continue,
            }
            all.pop_if(|(last_slot, ..)| *last_slot == slot);
            all.push((slot, control, variant));
        }
        all
    }
}

/// Counts the harmed users for one guardrail of one flag.
struct Counter {
    environment: String,
    flag: String,
    test: Arc<UserTest>,
    period_ms: i64,
    windows: Windows,
    latencies: RouteLatencies,
    latest_ms: i64,
    has_new_harm: bool,
    /// If the harm continues, it is not reported again before this time.
    next_report_ms: i64,
}

impl Counter {
    fn reads_latency(&self) -> bool {
        self.test.rule.metric == REQUEST_DURATION
    }

    fn tolerance(&self) -> Tolerance {
        let rule = &self.test.rule;
        Tolerance {
            relative: f64::from(rule.limit_basis_points) / 1e4,
            absolute: rule.minimum_change,
        }
    }

    const fn slot_of(&self, time_ms: i64) -> i64 {
        time_ms * SLOTS_PER_PERIOD / self.period_ms
    }

    fn warm_ms(&self) -> i64 {
        self.test.since_ms
            + if self.reads_latency() {
                COLD_PERIODS * self.period_ms
            } else {
                0
            }
    }

    /// Adds a request to the counts. Returns `None` if the request does not count for this guardrail.
    fn count(&mut self, request: &Request<'_>) -> Option<()> {
        self.latest_ms = self.latest_ms.max(request.time_ms);
        if self.latest_ms >= self.warm_ms() {
            self.windows.forget_before(self.slot_of(self.warm_ms()));
        }
        let newest_slot = self.slot_of(self.latest_ms);
        self.windows
            .forget_before(newest_slot - newest_slot % SLOTS_PER_PERIOD - KEPT_SLOTS);

        let arm = self
            .test
            .arms
            .iter()
            .position(|arm| arm.variant == request.variant)?;

        let is_bad = match arm {
            _ if !self.reads_latency() => request.value > 0.0,
            0 => self.latencies.add(request.route, request.value)?,
            _ => self
                .latencies
                .is_slow(request.route, self.tolerance().discount(request.value))?,
        };

        let counts_from_ms = self.test.since_ms + 1_000 * i64::from(self.test.rule.warm_up_seconds);
        let slot = self.slot_of(request.time_ms);
        if request.time_ms < counts_from_ms || slot < self.windows.first_slot {
            return None;
        }
        self.windows
            .slots
            .entry((slot, arm))
            .or_default()
            .add(&Sums {
                requests: 1,
                bad_requests: is_bad.into(),
                harmed_users: 0,
                weight: request.weight,
                weighted_sum: request.weight * request.value,
            });

        if is_bad {
            self.windows.count_user(arm, request.unit, slot);
            self.has_new_harm |= arm != 0;
        }

        Some(())
    }

    fn test_arm(&self, arm: usize) -> Option<HarmedUsers> {
        let variant = self
            .test
            .arms
            .get(arm)
            .filter(|variant| variant.basis_points > 0)?;

        let both_basis_points = variant.basis_points + self.test.arms.first()?.basis_points;
        let share = f64::from(variant.basis_points) / f64::from(both_basis_points);
        let passes = |test: fn(&Tally, &Tally, f64, Tolerance) -> Option<f64>,
                      (_, control, variant): &(i64, Sums, Sums)| {
            test(&control.tally(), &variant.tally(), share, self.tolerance())
                .filter(|_| u64::from(variant.requests) >= self.test.rule.minimum_events)
        };
        let evidence = |span: &(i64, Sums, Sums)| passes(harmed::evidence, span);

        let spans = self.windows.since_each_slot(arm);
        let (newest_slot, ..) = spans.first()?;

        // A fixed window dilutes harm that began inside it, so every start is tried.
        // The shortest span with enough evidence lies within the harm, so its reading is not diluted.
        let of_any_harm = spans.iter().find(|span| evidence(span).is_some());

        // Failures need less evidence. But harm of the last seconds gets the rest in a moment, and a truer reading with it.
        let of_failures = || {
            let span = spans
                .iter()
                .find(|span| passes(harmed::evidence_of_failures, span).is_some());
            span.filter(|(slot, ..)| *slot <= newest_slot - FRESH_SLOTS)
        };
        let seeks_failures = !self.reads_latency();
        let (slot, control, treated) =
            of_any_harm.or_else(|| seeks_failures.then(of_failures).flatten())?;
        Some(HarmedUsers {
            rule: Some(self.test.rule.clone()),
            variant: variant.variant.clone(),
            share,
            control: Some(control.side()),
            treated: Some(treated.side()),
            from_ms: (slot * self.period_ms / SLOTS_PER_PERIOD).max(self.test.since_ms),
            until_ms: self.latest_ms,
            may_be_cold: self.latest_ms < self.warm_ms(),
            route: None,
        })
    }

    fn take_finding(&mut self, now_ms: i64) -> Option<Finding> {
        if now_ms < self.next_report_ms || !std::mem::take(&mut self.has_new_harm) {
            return None;
        }
        let counts = (1..self.test.arms.len()).find_map(|arm| self.test_arm(arm))?;
        self.next_report_ms = (now_ms + self.period_ms).min(if counts.may_be_cold {
            self.warm_ms()
        } else {
            i64::MAX
        });
        Some(Finding {
            environment: self.environment.clone(),
            flag: self.flag.clone(),
            counts,
        })
    }
}

#[derive(Default)]
pub struct Counters(IdMap<Counter>);

impl Counters {
    /// Counts a request for one guardrail of a flag. Returns false if there is no room for that guardrail's counts.
    pub fn count(
        &mut self,
        environment: &Label,
        flag: &Label,
        series: &Label,
        test: &Arc<UserTest>,
        period_ms: i64,
        request: &Request<'_>,
    ) -> bool {
        let key = mix_all([environment.id, flag.id, series.id, period_ms as u64]);
        if self.0.len() >= MAX_GUARDRAILS && !self.0.contains_key(&key) {
            return false;
        }
        let counter = self.0.entry(key).or_insert_with(|| Counter {
            environment: environment.to_string(),
            flag: flag.to_string(),
            test: Arc::clone(test),
            period_ms: period_ms.max(1),
            windows: Windows::default(),
            latencies: RouteLatencies::default(),
            latest_ms: request.time_ms,
            has_new_harm: false,
            next_report_ms: 0,
        });

        // A span that waited for its trace's flags may bring an older test.
        if !Arc::ptr_eq(test, &counter.test) && test.since_ms >= counter.test.since_ms {
            if test.since_ms > counter.test.since_ms || test.rule != counter.test.rule {
                counter.windows = Windows::default();
                counter.next_report_ms = 0;
            }

            counter.test = Arc::clone(test);
        }

        counter.count(request);
        true
    }

    pub fn take_findings(&mut self, now_ms: i64) -> Vec<Finding> {
        self.0
            .retain(|_, counter| now_ms - counter.latest_ms < IDLE_MS);
        self.0
            .values_mut()
            .filter_map(|counter| counter.take_finding(now_ms))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::hash;

    #[test]
    fn each_kept_window_has_the_distinct_users_of_a_plain_count_in_bounded_memory() {
        let mut windows = Windows::default();
        let mut requests = Vec::new();
        for number in 0..20_000_i64 {
            let user = hash(&number) % 6_000;
            let slot = 10 + number / 100 - number % 3;
            let arm = usize::from(user.is_multiple_of(4));
            windows.count_user(arm, user, slot);
            requests.push((slot, arm, user));
            assert!(windows.harmed.len() <= MAX_USERS);
        }

        let spans = windows.since_each_slot(1);
        assert!((10..100).contains(&spans.len()));
        for (first_slot, control, variant) in spans {
            let users = |wanted: usize| {
                let recent = requests
                    .iter()
                    .filter(|(slot, arm, _)| *slot >= first_slot && *arm == wanted);
                recent.map(|(.., user)| user).collect::<BTreeSet<_>>().len() as u32
            };

            assert_eq!(
                [control.harmed_users, variant.harmed_users],
                [users(0), users(1)]
            );
        }
    }
}
