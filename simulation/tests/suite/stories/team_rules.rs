//! Approval, teams and freezes also bind a write's later effects.

use featureops_simulation::story::Story;

use super::assert_says;

#[test]
fn one_person_cannot_keep_an_experiments_autopilot() {
    Story::play(1, |story| {
        let admin = story.operator().invite("admin", "--role admin");
        let author = admin.invite("author", "--role edit --role operate");
        author.run("flag create cart");
        author.run("experiment run cart --metric purchase --autopilot");
        admin.run("change policy --require-approval");

        for level in ["autopilot", "bounded"] {
            let kept = author.attempt(&format!("autonomy set cart --growth {level}"));
            assert_says(&kept.stderr, "requires approval");
        }
        author.run("autonomy set cart --protection recommend");
        assert_says(&author.run("autonomy get cart"), "growth A5");

        author.run("experiment stop cart-test");
        assert_says(&author.run("autonomy get cart"), "growth A2");
    });
}
