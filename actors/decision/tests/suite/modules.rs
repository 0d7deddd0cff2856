//! The crate's modules import each other in one direction.

use featureops_testkit::modules::{circles, imports};

#[test]
fn no_modules_import_each_other_in_a_circle() {
    let imports = imports(env!("CARGO_MANIFEST_DIR"));
    assert!(imports["result"].contains("estimator"));
    assert_eq!(circles(imports), [].into());
}
