//! Shares of three variants, of narrower audiences and of imported flags keep their users.

use super::*;

#[test]
fn a_narrower_range_takes_its_users_in_the_wider_ones_order() {
    with_flag(|_, operator| {
        operator.run("flag on f --for 'age >= 18' --share 50%");
        let split = operator.json("flag get f")["rules"][0]["split"].clone();
        operator.run("flag on f --for 'age >= 18' --share 10%");
        operator.run("flag on f --for 'age >= 21' --share 50%");
        assert_eq!(operator.json("flag get f")["rules"][0]["split"], split);
    });
}
