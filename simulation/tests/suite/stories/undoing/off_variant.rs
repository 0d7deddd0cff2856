//! A flag can name the variant that means off, whatever its variants are called.

use featureops_simulation::story::{Person, Story};

use super::{SPAIN, crowd};
use crate::stories::assert_says;

const LAYOUTS: &str = "--type string --variant classic=classic --variant modern=modern --default modern --safe modern";

fn count_classic(operator: &Person<'_>) -> usize {
    let served = crowd(operator);
    served
        .iter()
        .filter(|user| user.variant == "classic")
        .count()
}

#[test]
fn exclusions_and_the_switch_serve_the_named_off_variant_and_the_kill_switch_the_safe_one() {
    Story::play(1, |story| {
        let operator = story.operator();
        operator.run(&format!("flag set f {LAYOUTS} --off-variant classic"));
        assert_eq!(count_classic(&operator), 0);

        operator.run(&format!("flag off f --for {SPAIN}"));
        assert_eq!(count_classic(&operator), 60);
        operator.run("flag off f");
        assert_eq!(count_classic(&operator), 120);
        operator.run("trip f --reason Errors");
        assert_eq!(count_classic(&operator), 0);
    });
}

#[test]
fn the_off_variant_stays_until_it_is_cleared_and_must_be_a_variant() {
    Story::play(1, |story| {
        let operator = story.operator();
        operator.run(&format!("flag set f {LAYOUTS} --off-variant classic"));
        operator.run(&format!("flag set f {LAYOUTS} --owner web"));
        assert_eq!(operator.json("flag get f")["offVariant"], "classic");

        let misspelt = operator.attempt("flag set f --update --off-variant clasic");
        assert_says(&misspelt.stderr, "clasic");
        assert_eq!(operator.json("flag get f")["offVariant"], "classic");

        operator.run("flag set f --update --off-variant ''");
        assert!(operator.json("flag get f")["offVariant"].is_null());
    });
}
