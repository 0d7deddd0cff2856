//! Keeps a world's requests as a node would.

use std::collections::BTreeMap;

use featureops_proto::v1::GuardRule;
use featureops_proto::v1::guard_rule::Source;

use super::super::scenario::Dice;
use super::case::{Case, How, Seen};
use super::world::{JOB, Request, SERVICES, World, service_of};
use crate::sources::{Observed, PAST_PERIODS};
use crate::{ALL_TRAFFIC, Bin, Cell, Traffic, query, suggest, totals};

/// The rules on errors, mean latency, p99 and refusals come first, in this order.
const P99: usize = 2;
const MEASURES: usize = 4;

pub struct Store {
    case: Case,
    pub rules: Vec<GuardRule>,
    /// One for each rule.
    pub whole: Vec<Observed>,
    /// For each route, those of the rules other than p99.
    pub routes: Vec<Observed>,
    /// For each service and then for all traffic, those of each measure.
    totals: Vec<Traffic>,
    /// In the same order: the earlier days' mean latency.
    earlier: Vec<Vec<(i64, f64, f64)>>,
}

/// One series in one minute.
#[derive(Default, Clone)]
struct Minute {
    cell: Cell,
    tail: Cell,
    bins: BTreeMap<u64, f64>,
}

fn count(cell: &mut Cell, (group, groups): (usize, usize), weight: f64, value: f64) {
    cell.clusters.resize(groups, [0.0; 2]);
    let [n, sum] = &mut cell.clusters[group % groups];
    (*n, *sum, cell.events, cell.squares) =
        (*n + weight, *sum + weight * value, cell.events + 1.0, cell.squares + value * value);
}

impl Minute {
    fn save(self, traffic: &mut Traffic, variant: &str, minute: i64) {
        let Self { mut cell, tail, bins } = self;
        if traffic.measured.rule.source() == Source::Outcomes {
            cell.squares = 0.0;
        }
        for (all, cell) in [(&mut traffic.measured.values, cell), (&mut traffic.tails, tail)] {
            if cell.events > 0.0 {
                all.entry(variant.to_owned()).or_default().insert(minute, cell);
            }
        }
        if !bins.is_empty() {
            let bin = |(index, count): (u64, f64)| {
                Bin::new(f64::from_bits(index << 49), f64::from_bits((index + 1) << 49), count)
            };
            traffic
                .bins
                .entry(variant.to_owned())
                .or_default()
                .insert(minute, bins.into_iter().map(bin).collect());
        }
    }
}

fn rules(case: &Case) -> Vec<GuardRule> {
    let mut rules = suggest::requests();
    rules.extend(suggest::refusals(&rules));
    for rule in &mut rules {
        rule.higher_is_better = Some(false);
        if matches!(case.seen, Seen::Metrics | Seen::Events) {
            (rule.metric, rule.by_route) = (rule.metric.replace("server_spans", "request"), false);
        }
        if case.seen == Seen::Events {
            rule.set_source(Source::Outcomes);
        }
    }
    let query =
        if case.seed.is_multiple_of(2) { "errors" } else { "errors{variant=\"{{variant}}\"}" }.to_owned();
    let of_query = GuardRule {
        metric: "query".into(),
        source: Source::Telemetry.into(),
        bound: Some(0.04),
        query,
        ..GuardRule::default()
    };
    rules.extend((case.seen == Seen::Query).then_some(of_query));
    rules
}

impl Store {
    pub fn new(case: Case, world: &World) -> Self {
        let (rules, mut dice) = (rules(&case), Dice::new(case.seed + 1));
        let of_route = |route: usize| {
            let (service, route) = (SERVICES[service_of(route)].to_owned(), format!("GET /{route}"));
            let by_route = rules.iter().filter(|rule| rule.by_route);
            by_route.map(move |rule| {
                Observed::new(&GuardRule { service: service.clone(), route: route.clone(), ..rule.clone() })
            })
        };
        let earlier = |(service, share): (Option<usize>, f64)| {
            let (events, usual_ms) = (15.0 * case.rate * share, world.usual_ms(service));
            let slots = (-3 * 96..0)
                .filter(|_| case.has_earlier_days && case.seen != Seen::Events)
                .map(|slot| 15 * slot + 7);
            // Beside its sampling error, each quarter of an hour differs by 3%.
            let noise = (1.0 / events + 0.03 * 0.03).sqrt();
            slots
                .map(|minute| {
                    (
                        minute * 60_000,
                        events,
                        events * usual_ms * world.season(minute) * (1.0 + noise * dice.normal()),
                    )
                })
                .collect()
        };
        Self {
            case,
            whole: rules.iter().map(Observed::new).collect(),
            routes: (0..=JOB).flat_map(of_route).collect(),
            totals: (0..3).flat_map(|_| rules[..MEASURES].iter().map(Traffic::new)).collect(),
            earlier: [(Some(0), 0.7), (Some(1), 0.3), (None, 1.0)].map(earlier).into(),
            rules,
        }
    }

    /// The query gives the share of failures, with any kind of harm as ten points.
    fn add_query(&mut self, world: &World, minute: i64, share: u32) {
        let Some(observed) = self.whole.get_mut(MEASURES) else { return };
        let ([off, on], part) = (world.harmed, f64::from(share) / 1e4);
        let values = match query::is_per_variant(&observed.rule) {
            true => vec![("off", off, part < 1.0), ("on", on, part > 0.0)],
            false => vec![(ALL_TRAFFIC, off * (1.0 - part) + on * part, true)],
        };
        let is_missing =
            |harm: f64| self.case.harm.is_some_and(|own| own.how == How::MissingData) && harm >= 0.999;
        for (variant, harm, _) in
            values.into_iter().filter(|(_, harm, is_served)| *is_served && !is_missing(*harm))
        {
            let mut own = Minute::default();
            count(&mut own.cell, (0, 1), 1.0, 0.01 + world.background(minute).0 + 0.1 * harm);
            own.save(&mut observed.other, variant, minute);
        }
    }

    pub fn add(&mut self, world: &World, minute: i64, share: u32, requests: &[Request]) {
        let (is_split, is_events) = ((1..10_000).contains(&share), self.case.seen == Seen::Events);
        let groups = if self.case.seen == Seen::Metrics { 1 } else { 32 };
        let [mut whole, mut routes] =
            [MEASURES, self.routes.len()].map(|count| vec![[Minute::default(), Minute::default()]; count]);
        let mut totals = vec![Minute::default(); self.totals.len()];
        for &Request { route, group, is_on, failed, refused, ms } in
            requests.iter().filter(|_| minute > 0 || !is_events)
        {
            let (side, values) = (usize::from(is_on), [f64::from(failed), ms, ms, f64::from(refused)]);
            let weight =
                if is_events { 1e4 / f64::from(if is_on { share } else { 10_000 - share }) } else { 1.0 };
            let by_route = routes
                .iter_mut()
                .skip(3 * route)
                .zip([values[0], values[1], values[3]])
                .filter(|_| minute > 0);
            by_route.for_each(|(own, value)| count(&mut own[side].cell, (group, groups), 1.0, value));
            for (at, value) in values.into_iter().enumerate().filter(|_| route != JOB) {
                let own = &mut whole[at][side];
                count(&mut own.cell, (group, groups), weight, value);
                if at == P99 {
                    *own.bins.entry(ms.to_bits() >> 49).or_default() += weight;
                    if groups > 1 {
                        count(
                            &mut own.tail,
                            (group, groups),
                            weight,
                            f64::from(ms > world.p99 * world.season(minute)),
                        );
                    }
                }
                let own =
                    &mut totals[at + MEASURES * if self.routes.is_empty() { 2 } else { service_of(route) }];
                count(&mut own.cell, (group, if is_events { groups } else { 1 }), 1.0, value);
                if at == P99 {
                    // A service's buckets are half an octave wide.
                    let index = ms.to_bits() >> 49;
                    for index in if self.routes.is_empty() { index..=index } else { index & !3..=index | 3 } {
                        *own.bins.entry(index).or_default() +=
                            if self.routes.is_empty() { 1.0 } else { 0.25 };
                    }
                }
            }
        }
        for (observed, sides) in self.whole.iter_mut().zip(whole).chain(self.routes.iter_mut().zip(routes)) {
            let traffic = if is_split { &mut observed.split } else { &mut observed.other };
            sides
                .into_iter()
                .zip(["off", "on"])
                .for_each(|(own, variant)| own.save(traffic, variant, minute));
        }
        self.totals.iter_mut().zip(totals).for_each(|(traffic, own)| own.save(traffic, ALL_TRAFFIC, minute));
        self.add_query(world, minute, share);
    }

    /// Drops the periods that have left the window.
    pub fn forget(&mut self, minute: i64) {
        let first = minute - 60 - PAST_PERIODS;
        let observed =
            self.whole.iter_mut().chain(&mut self.routes).flat_map(|own| [&mut own.split, &mut own.other]);
        for traffic in observed.chain(&mut self.totals) {
            traffic
                .measured
                .values
                .values_mut()
                .chain(traffic.tails.values_mut())
                .for_each(|own| *own = own.split_off(&first));
            traffic.bins.values_mut().for_each(|own| *own = own.split_off(&first));
        }
    }
}

fn place(rule: &GuardRule) -> usize {
    SERVICES.iter().position(|own| *own == rule.service).unwrap_or(2)
}

impl totals::Source for Store {
    fn recent(&self, rule: &GuardRule, _: i64) -> Traffic {
        let at = self
            .rules
            .iter()
            .position(|own| *own == GuardRule { service: String::new(), ..rule.clone() })
            .unwrap();
        self.totals[at + MEASURES * place(rule)].clone()
    }

    fn earlier(&self, rule: &GuardRule) -> Vec<(i64, f64, f64)> {
        self.earlier[place(rule)].clone()
    }
}
