//! For the targets of readers that turn a library's panic into an error.

use std::collections::BTreeSet;
use std::panic::{set_hook, take_hook};
use std::sync::{Mutex, Once};

/// The fuzzer's hook ends the run at any panic. After this call, a library's panic ends it only if no reader catches it.
pub fn allow_in_libraries() {
    static INSTALLED: Once = Once::new();
    static PRINTED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

    INSTALLED.call_once(|| {
        let end_run = take_hook();
        set_hook(Box::new(move |panic| {
            let place = panic.location().map(ToString::to_string);
            let place = place.unwrap_or_default();
            let folders = ["nodes/", "actors/", "proto/", "tests/"];
            if folders.iter().any(|folder| place.starts_with(folder)) {
                end_run(panic);
            } else if PRINTED.lock().unwrap().insert(place) {
                eprintln!("a library {panic}");
            }
        }));
    });
}
