//! Questions for `ask`, and flags in source code. If the first line is a path below `src/`, the rest is that file.

#![no_main]

use std::hint::black_box;
use std::sync::LazyLock;

use featureops_coderefs::{Repository, remove, scan};
use featureops_language::{Parser, corpus};
use featureops_values::zone;
use libfuzzer_sys::fuzz_target;

/// The flag that the seeds read.
const FLAG: &str = "new-cart";

static PARSER: LazyLock<Parser> =
    LazyLock::new(|| Parser::new(corpus::catalog().unwrap()).with_zones(zone::meanings));

fn source_file(path: &str, code: &str) {
    let repository = Repository::from_files([(path, code)]);
    let no_progress = |_: usize, _: usize| {};
    black_box(scan(&repository, &[], &[FLAG.to_owned()], &no_progress));
    for value in ["true", "false"] {
        black_box(remove(&repository, &[], FLAG, value, &no_progress));
    }
}

fuzz_target!(|text: &str| {
    match text.split_once('\n') {
        Some((path, code)) if path.starts_with("src/") => source_file(path, code),
        _ => {
            black_box(PARSER.parse(text).is_ok());
        }
    }
});
