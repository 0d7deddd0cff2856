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

#[test]
fn a_rollout_that_comes_down_from_everyone_keeps_another_products_buckets() {
    with_flag(|_, operator| {
        operator.run(
            r#"flag set f --update --rule 'always -> split off=80%,on=20% hashed unleash "f"'"#,
        );
        operator.run("rollout start f --by-time --stages 45,100");
        let first_stage = crowd(operator);
        operator.run("rollout advance f");
        operator.run("trip f --reason test");
        operator.run("resume f --reason test");
        assert_eq!(crowd(operator), first_stage);
    });
}
