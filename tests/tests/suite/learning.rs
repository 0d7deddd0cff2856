//! The usage, stale, impact and model commands against a running node.

use featureops_tests::line::Line;
use featureops_tests::site::Site;
use featureops_tests::{http, runtime};
use serde_json::json;

#[test]
fn usage_stale_impact_and_model_commands() {
    runtime().block_on(async {
        let site = Site::new();
        let _node = site
            .start()
            .await
            .unwrap_or_else(|ended| panic!("start: {ended}"));

        let line = Line(&site);
        let says = |code, words, command: &str| {
            line.says(code, words, &command.split(' ').collect::<Vec<_>>())
        };
        says(0, "0 safe to remove", "stale report");
        says(3, "no weekly report yet", "stale report --weekly");
        says(0, "at least 40", "model train impact");
        says(0, "a general estimate", "model show stale");
        says(
            0,
            "cart",
            "flag set cart --type boolean --variant on=true --variant off=false --default off",
        );

        says(0, "No users have been sampled", "impact assess cart");
        says(0, "seats", "impact sample --add seats");
        for user in 0..20 {
            let body =
                json!({"context": {"targetingKey": format!("u{user}"), "seats": user}}).to_string();
            let path = "/ofrep/v1/evaluate/flags/cart";
            let headers = "content-type: application/json\r\n";
            http::request(site.port, "POST", path, headers, body.as_bytes())
                .await
                .unwrap();
        }

        says(0, "off 20", "flag get cart");
        says(0, "off 20", "flag usage cart");
        says(0, " 20 ", "flag list");

        let users = line.file("users.csv", "user_id,seats\n007,3\n008,9\n");
        let assessed = line.json(
            0,
            &[
                "impact",
                "assess",
                "cart",
                "--rule",
                "seats < 5 -> on",
                "--users",
                &users,
            ],
        );

        assert_eq!(assessed["stages"][0]["affectedShare"]["estimate"], 0.25);
        assert_eq!(
            assessed["users"]["changed"],
            json!([{"targetingKey": "007", "before": "off", "after": "on"}])
        );

        says(0, "unknown risk", "impact assess cart --rule team=7->on");
        says(
            0,
            "EXPOSED (WORST CASE)",
            "impact assess cart --revenue-per-user 2",
        );

        says(
            0,
            "does not exist yet",
            "impact assess wishlist --default on",
        );

        says(8, "increasing order", "impact assess cart --stages 50,5");

        let shop = site.beside("shop");
        std::fs::create_dir(&shop).unwrap();
        std::fs::write(
            shop.join("app.py"),
            "on = client.get_boolean_value('cart', False)\n",
        )
        .unwrap();

        line.ends(0, &["stale", "scan", shop.to_str().unwrap(), "--upload"]);
        says(0, "shop: app.py:1", "stale explain cart");
        says(0, "deleted", "stale delete-scan shop");
        says(0, "90 days", "stale keep cart --reason seasonal");
        says(0, "Kept: seasonal", "stale explain cart");
        says(3, "nothing", "stale explain nothing");
    });
}
