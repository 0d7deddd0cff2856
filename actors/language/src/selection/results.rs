//! The conditions on results: outcomes, what happened to a metric, shipping, and the order.

use super::{MetricChange, Movement, Order, Outcome, Reader};
use crate::Parser;
use crate::grammar::Match;
use crate::token::{Kind, Token, merge};

/// A superlative whose meaning depends on what it is said of: the biggest win, drop or test.
#[derive(Clone, Copy)]
pub(super) enum Size {
    Top,
    Biggest,
    Smallest,
    OfImpact,
    OfLift,
}

fn metric_of(token: &Token) -> Option<String> {
    match &token.kind {
        Kind::Metric(key) => Some(key.clone()),
        _ => None,
    }
}

fn movement(words: &[Token]) -> Movement {
    let kinds = [
        ("ask_list_same", Movement::Changed),
        ("ask_list_improved", Movement::Improved),
        ("ask_list_worsened", Movement::Worsened),
        ("ask_list_lowered", Movement::Lowered),
        ("ask_list_raised", Movement::Raised),
        ("ask_list_better", Movement::Improved),
        ("ask_list_worse", Movement::Worsened),
        ("ask_list_up", Movement::Raised),
        ("ask_list_down", Movement::Lowered),
    ];

    let found = kinds.into_iter().find(|(rule, _)| words.has(rule));
    found.map_or(Movement::Changed, |(_, movement)| movement)
}

impl Reader {
    /// Reads the order. A size is returned, because the rest of the question decides what it orders by.
    pub(super) fn order(&mut self) -> Option<Size> {
        let orders = [
            ("ask_list_by_size", Order::Largest),
            ("ask_list_by_date", Order::Newest),
            ("ask_list_by_lift", Order::Best),
            ("ask_list_most_users", Order::MostUsers),
            ("ask_list_worst", Order::Worst),
            ("ask_list_best", Order::Best),
            ("ask_list_longest", Order::Longest),
            ("ask_list_shortest", Order::Shortest),
        ];

        let is_top = self.has("ask_list_best") && !self.has("ask_list_by_lift");
        for (rule, order) in orders {
            let current = self.step.selection.order;
            if current.is_none_or(|current| current == order) && self.claim_all(rule) {
                self.step.selection.order = Some(order);
            }
        }
        if self.step.selection.order.is_some() {
            self.claim_all("ask_list_rank");
            return is_top.then_some(Size::Top);
        }

        let biggest = if self.has("ask_list_gain") {
            Size::OfLift
        } else if self.has("ask_list_impact") {
            Size::OfImpact
        } else {
            Size::Biggest
        };
        if !self.has("ask_list_most_recent") && self.claim("ask_list_biggest").is_some() {
            return Some(biggest);
        }
        if self.has("ask_list_smallest") {
            return Some(Size::Smallest);
        }

        let by_date = [
            ("ask_list_newest", Order::Newest),
            ("ask_list_oldest", Order::Oldest),
        ];
        let found = by_date
            .into_iter()
            .find(|(rule, _)| self.claim(rule).is_some());
        self.step.selection.order = found.map(|(_, order)| order);
        None
    }

    pub(super) fn resolve_size(&mut self, size: Option<Size>) {
        let selection = &self.step.selection;
        let has_lost = selection.outcomes == [Outcome::Lost];
        let has_won = selection.outcomes == [Outcome::Won];

        let order = match size {
            // "Our top losers" are the worst.
            Some(Size::Top) if has_lost => Some(Order::Worst),
            None | Some(Size::Top) => selection.order,
            Some(Size::Smallest) if has_lost => Some(Order::Best),
            Some(Size::Smallest) if has_won || self.has("ask_list_gain") => Some(Order::Worst),
            Some(Size::Smallest) => None,
            Some(_) if !selection.changes.is_empty() => Some(Order::Largest),
            Some(_) if has_lost => Some(Order::Worst),
            Some(_) if has_won => Some(Order::Best),
            Some(Size::OfLift) => Some(Order::Best),
            Some(Size::OfImpact) => Some(Order::Largest),
            Some(Size::Biggest) => Some(Order::MostUsers),
        };

        self.step.selection.order = order;
        if order.is_some() && matches!(size, Some(Size::Smallest)) {
            self.claim_all("ask_list_smallest");
        }
        if matches!(order, Some(Order::Best | Order::Worst | Order::Largest)) {
            self.claim_all("ask_list_gain");
            self.claim_all("ask_list_impact");
        }
    }

    /// Tags the words after a verb such as "improved" as a metric, even if the environment does not define it.
    fn tag_other_metrics(&mut self, parser: &Parser) {
        let is_part = |token: &&Token| {
            token.is_in_class("NAME")
                && !token.is("ask_list_filler")
                && !token.is("ask_list_predicate")
                && !token.is("ask_list_own_word")
        };

        let mut from = 0;
        while let Some(range) = self.tokens.locate("ask_list_other_metric", from) {
            from = range.end;
            let start = range.end - 1;
            let length = self.tokens.iter().skip(start).take_while(is_part).count();
            let words = self
                .tokens
                .get(start..start + length)
                .unwrap_or_default()
                .text();
            if length == 0 {
                continue;
            }

            let known = parser.find_metric(&words).ok();
            let key = known.filter(|key| parser.catalog.metrics.contains(key));
            merge(
                &mut self.tokens,
                start..start + length,
                Kind::Metric(key.unwrap_or(words)),
            );

            // The noun's position must stay valid.
            for _ in 1..length {
                self.tokens.insert(start + 1, super::marker("xused"));
            }
        }
    }

    fn changes(&mut self) {
        for rule in ["ask_list_change_before", "ask_list_change_after"] {
            while let Some(clause) = self.claim(rule) {
                let mut words = clause.clone();
                words.retain(|token| metric_of(token).is_none());

                let is_negated = words.has("ask_list_not") || words.has_word("no");
                let is_negated = is_negated != words.has("ask_list_same");
                let change = |metric| MetricChange {
                    metric,
                    movement: movement(&words),
                    is_negated,
                };

                let selection = &mut self.step.selection;
                selection.any_metric |= words.has_word("or") && !is_negated;
                selection
                    .changes
                    .extend(clause.iter().filter_map(metric_of).map(change));
            }
        }

        let changes = self.step.selection.changes.iter();
        self.step
            .metrics
            .extend(changes.map(|change| change.metric.clone()));
    }

    fn outcomes(&mut self) {
        // "Close to significance" is no outcome, and must not be read as "significant".
        self.set_aside("ask_list_nearly");
        if self.claim_all("ask_list_not_yet") {
            let decided = [Outcome::Won, Outcome::Lost, Outcome::Mixed];
            self.step.selection.excluded_outcomes.extend(decided);
        }

        if let Some(clause) = self.claim("ask_list_ready") {
            self.step.selection.is_ready = true;
            let asks_winners = clause.has("ask_list_ready_to_ship");
            self.step
                .selection
                .outcomes
                .extend(asks_winners.then_some(Outcome::Won));
        }
        self.step.selection.is_mismatched = self.claim_all("ask_list_mismatch");

        if self.claim_all("ask_list_not_shipped") {
            self.step.selection.shipped = Some(false);
        } else if self.claim_all("ask_list_ship") {
            self.step.selection.shipped = Some(true);
        }

        let mut outcomes = Vec::from_iter(self.claim_all("ask_list_flat").then_some(Outcome::Flat));
        for (rule, outcome) in [
            ("ask_list_not_won", Outcome::Won),
            ("ask_list_not_lost", Outcome::Lost),
        ] {
            if self.claim_all(rule) {
                self.step.selection.excluded_outcomes.push(outcome);
            }
        }

        let kinds = [
            ("ask_list_won", Outcome::Won),
            ("ask_list_lost", Outcome::Lost),
            ("ask_list_mixed", Outcome::Mixed),
            ("ask_list_blocked", Outcome::Blocked),
            ("ask_list_early", Outcome::Early),
        ];
        for (rule, outcome) in kinds {
            outcomes.extend(self.claim_all(rule).then_some(outcome));
        }

        if outcomes.len() > 1 {
            self.claim_word("or");
            self.claim_all("ask_list_versus");

            // Outcomes are alternatives, which "positive but not significant" does not mean.
            self.set_aside("ask_list_contrast");
        }
        if self.claim_all("ask_list_significant") && outcomes.is_empty() {
            outcomes = vec![Outcome::Won, Outcome::Lost, Outcome::Mixed];
        }
        self.step.selection.outcomes.extend(outcomes);
    }

    pub(super) fn results(&mut self, parser: &Parser) {
        let mut bound = |rule| self.claim(rule).and_then(|clause| clause.numbers().pop());
        let min_lift = bound("ask_list_at_least");
        let max_lift = bound("ask_list_at_most");

        let asks_win_rate = self.claim_all("ask_list_win_rate");
        let asks_share = self.claim_all("ask_list_share");
        let is_imported = match self.claim_all("ask_list_here") {
            true => Some(false),
            false => self.claim_all("ask_list_imported").then_some(true),
        };

        self.tag_other_metrics(parser);
        self.changes();
        self.outcomes();

        // "A lift of over 5%" is a rise.
        if min_lift.or(max_lift).is_some()
            && self.claim_all("ask_list_gain")
            && !self.step.selection.is_about_results()
        {
            self.step.selection.changes.push(MetricChange {
                metric: String::new(),
                movement: Movement::Raised,
                is_negated: false,
            });
        }

        let selection = &mut self.step.selection;
        selection
            .outcomes
            .extend(asks_win_rate.then_some(Outcome::Won));
        selection.outcomes.dedup();
        selection.asks_share = asks_win_rate || asks_share;
        selection.is_imported = is_imported;
        selection.min_lift = min_lift;
        selection.max_lift = max_lift;
    }

    /// The metrics that are only named. One just before the noun, as in "signup tests", is a topic.
    pub(super) fn measured_metrics(&mut self, noun: Option<usize>) {
        let is_topic = |at: usize| Some(at + 1) == noun;
        let places = self.tokens.iter().enumerate();
        let named: Vec<(usize, String)> = places
            .filter_map(|(at, token)| Some((at, metric_of(token)?)))
            .filter(|(at, _)| !is_topic(*at) || self.tokens.get(at + 1).is_some_and(super::is_used))
            .collect();

        if named.len() > 1 && self.tokens.has_word("or") && self.step.selection.changes.is_empty() {
            self.step.selection.any_metric = true;
            self.claim_word("or");
        }

        for (at, metric) in named {
            self.claim_range(at..at + 1);
            self.step.metrics.push(metric);
        }
        if !self.step.metrics.is_empty() {
            self.claim_all("ask_list_measuring");
        }
    }
}
