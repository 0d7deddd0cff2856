//! Results of constructed sums.
