//! Lists that are cut to a length, and know how many items they leave out.

use std::fmt::Display;

use super::number;

/// The first items of a list, and the number of the others.
///
/// Filter and count before cutting. The items come out only together with the number left out, so that nobody can
/// search or count them as if they were the whole list.
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use]
pub struct Cut<T> {
    shown: Vec<T>,
    left_out: usize,
}

impl<T> Cut<T> {
    pub fn new(items: impl IntoIterator<Item = T>, max: usize) -> Self {
        let mut items = items.into_iter().fuse();
        let shown = items.by_ref().take(max).collect();
        Self {
            shown,
            left_out: items.count(),
        }
    }

    /// The length of the whole list.
    #[must_use]
    pub const fn total(&self) -> usize {
        self.shown.len() + self.left_out
    }

    /// Converts only the items that are shown.
    pub fn map<U>(self, convert: impl FnMut(T) -> U) -> Cut<U> {
        Cut {
            shown: self.shown.into_iter().map(convert).collect(),
            left_out: self.left_out,
        }
    }

    /// Cuts the list further.
    pub fn shortened(mut self, max: usize) -> Self {
        self.left_out += self.shown.len().saturating_sub(max);
        self.shown.truncate(max);
        self
    }

    /// This list and then another, cut to `max` items, or earlier if this one leaves items out.
    pub fn followed_by(mut self, other: Self, max: usize) -> Self {
        if self.left_out > 0 {
            self.left_out += other.total();
        } else {
            self.shown.extend(other.shown);
            self.left_out = other.left_out;
        }
        self.shortened(max)
    }

    /// The items that are shown, and the number left out. The caller must show that number.
    #[must_use]
    pub fn into_parts(self) -> (Vec<T>, usize) {
        (self.shown, self.left_out)
    }
}

impl<T: Display> Cut<T> {
    /// A line for each item, and then one such as "and 12 more".
    #[must_use]
    pub fn lines(&self) -> Vec<String> {
        let shown = self.shown.iter().map(ToString::to_string);
        shown.chain(more_text(self.left_out)).collect()
    }

    /// As "a, b, and 12 more".
    #[must_use]
    pub fn joined(&self, separator: &str) -> String {
        self.lines().join(separator)
    }
}

/// What stands for the items that are left out, if there are any.
#[must_use]
pub fn more_text(left_out: usize) -> Option<String> {
    (left_out > 0).then(|| format!("and {} more", number::count(left_out as u64)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_list_that_is_cut_says_so() {
        assert_eq!(Cut::new(1..=3, 3).joined(", "), "1, 2, 3");
        assert_eq!(Cut::new(1..=1_202, 2).joined(", "), "1, 2, and 1,200 more");
    }

    #[test]
    fn cutting_in_steps_equals_cutting_the_whole_list() {
        for border in 0..6 {
            for first_max in 0..6 {
                for max in 0..=first_max {
                    let first = Cut::new(0..border, first_max);
                    let both = first.followed_by(Cut::new(border..6, first_max), max);
                    assert_eq!(both, Cut::new(0..6, max));
                }
            }
        }
    }
}
