//! A shop's own tables, and what its metrics mean. The variant doubles the share of buyers.

use rand::RngExt as _;
use rand::rngs::StdRng;

use super::HOUR_MS;
use super::steps::{Links, Setting};

/// The columns that come and go.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Column {
    Total,
    Status,
    Category,
    Coupon,
    Gift,
}

impl Column {
    pub const ALL: [Self; 5] = [
        Self::Total,
        Self::Status,
        Self::Category,
        Self::Coupon,
        Self::Gift,
    ];
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Metric {
    Revenue,
    Kept,
    Books,
    Coupons,
    /// These two share a yes-or-no column. One filters by it, and the other adds it up.
    Personal,
    Gifts,
}

impl Metric {
    /// The first is the primary metric.
    pub const ALL: [Self; 6] = [
        Self::Revenue,
        Self::Kept,
        Self::Books,
        Self::Coupons,
        Self::Personal,
        Self::Gifts,
    ];

    pub fn key(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    pub fn options(self) -> &'static str {
        match self {
            Self::Revenue => r#"--kind mean --value total --where 'status = "paid"'"#,
            Self::Kept => r#"--kind count --where 'status != "cancelled"'"#,
            Self::Books => r#"--kind count --where 'category = "books"'"#,
            Self::Coupons => "--kind count --where 'coupon_code exists'",
            Self::Personal => "--kind count --where 'gift != true'",
            Self::Gifts => "--kind mean --value gift",
        }
    }

    pub fn columns(self) -> &'static [Column] {
        match self {
            Self::Revenue => &[Column::Total, Column::Status],
            Self::Kept => &[Column::Status],
            Self::Books => &[Column::Category],
            Self::Coupons => &[Column::Coupon],
            Self::Personal | Self::Gifts => &[Column::Gift],
        }
    }

    /// What an order adds, as the table has it at a time.
    pub fn value(self, order: &Order, time_ms: i64) -> f64 {
        match self {
            Self::Revenue => order.total * f64::from(order.status(time_ms) == "paid"),
            Self::Kept => f64::from(order.status(time_ms) != "cancelled"),
            Self::Books => f64::from(order.category == "books"),
            Self::Coupons => f64::from(order.coupon.is_some()),
            Self::Personal => f64::from(!order.is_gift()),
            Self::Gifts => f64::from(order.is_gift()),
        }
    }
}

pub struct Exposure {
    pub unit: String,
    pub time_ms: i64,
    pub is_treated: bool,
}

pub struct Order {
    pub id: usize,
    /// The buyer's user id, and their place among the exposures.
    pub user: usize,
    pub visitor: Option<String>,
    pub time_ms: i64,
    pub total: f64,
    pub category: &'static str,
    pub coupon: Option<&'static str>,
    paid_ms: Option<i64>,
}

impl Order {
    pub fn is_gift(&self) -> bool {
        self.id.is_multiple_of(3)
    }

    pub fn status(&self, time_ms: i64) -> &'static str {
        match self.paid_ms {
            None => "cancelled",
            Some(paid_ms) if paid_ms <= time_ms => "paid",
            Some(_) => "pending",
        }
    }
}

pub struct Shop {
    pub setting: Setting,
    pub rng: StdRng,
    /// Oldest first. Those from outside the experiment are `None`.
    pub exposures: Vec<Option<Exposure>>,
    /// Some lie in the future.
    pub orders: Vec<Order>,
}

impl Shop {
    /// The id under which the next person arrives.
    pub fn next_unit(&self) -> String {
        let user = self.exposures.len();
        let is_visitor = self.setting.links != Links::NoVisitors && user.is_multiple_of(2);
        if is_visitor {
            format!("visitor-{user}")
        } else {
            user.to_string()
        }
    }

    /// Lets the next person arrive, and decides what they buy within a day.
    pub fn welcome(&mut self, time_ms: i64, treatment: Option<bool>) {
        let unit = self.next_unit();
        let is_treated = treatment == Some(true);
        let rng = &mut self.rng;
        let buys = rng.random_bool(if is_treated { 0.7 } else { 0.35 });
        let orders = if buys { rng.random_range(1..=2) } else { 0 };
        let mut order_ms = time_ms;
        for nth in 0..orders {
            order_ms += rng.random_range(60..36_000) * 1_000;
            let names_visitor =
                unit.starts_with('v') && (nth == 0 || self.setting.links == Links::OnEveryOrder);
            let payment_ms = i64::from(is_treated) * self.setting.payment_hours * HOUR_MS;
            self.orders.push(Order {
                id: self.orders.len(),
                user: self.exposures.len(),
                visitor: names_visitor.then(|| unit.clone()),
                time_ms: order_ms,
                total: f64::from(rng.random_range(40..80)) / 4.0,
                category: if rng.random_bool(0.4) {
                    "books"
                } else {
                    "toys"
                },
                coupon: rng.random_bool(0.3).then_some("SPRING"),
                paid_ms: rng.random_bool(0.9).then_some(order_ms + payment_ms),
            });
        }

        self.exposures.push(treatment.map(|is_treated| Exposure {
            unit,
            time_ms,
            is_treated,
        }));
    }

    pub fn is_in_variant(&self, user: usize, is_treated: bool) -> bool {
        self.exposures[user]
            .as_ref()
            .is_some_and(|exposure| exposure.is_treated == is_treated)
    }
}
