//! Keeps the features of shared dependencies stable while their crates are being added.
