//! The crate's modules import each other in one direction.

use featureops_testkit::modules::{circles, imports_with_groups};

#[test]
fn no_modules_import_each_other_in_a_circle() {
    let groups = ["actions", "checks", "data", "report"];
    let mut imports = imports_with_groups(env!("CARGO_MANIFEST_DIR"), &groups);
    imports.remove("tests");
    assert_eq!(circles(imports), [].into());
}
