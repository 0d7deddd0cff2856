//! The budget, the sample and the division of work between nodes.
