//! The tests' RNG, which gives the same numbers for a seed on any machine.

use featureops_decision::chance;

/// A seeded source of numbers.
#[derive(Debug, Clone)]
pub struct Chance(chance::Chance);

impl Chance {
    /// Creates a generator from `seed`.
    #[must_use]
    pub const fn new(seed: u64) -> Self {
        Self(chance::Chance::from_seed(seed))
    }

    /// The next 64 bits.
    pub const fn draw(&mut self) -> u64 {
        self.0.bits()
    }

    /// A number below `bound`, or 0 if that is 0. Modulo bias does not matter here.
    pub const fn below(&mut self, bound: u64) -> u64 {
        let number = self.draw();
        if bound == 0 { 0 } else { number % bound }
    }
}
