//! Segments and uplift rest on the result's own users, and their effects are plain differences in the table.

mod files;
mod loaded;
mod team;
mod trial;

use featureops_simulation::story::Story;
use serde_json::Value;

pub use self::team::plan_of;

/// A user as the table has them.
#[derive(Debug, Clone, Copy)]
struct User {
    is_treated: bool,
    plan: &'static str,
    value: f64,
}

/// What stands beside a result.
struct Beside {
    is_early: bool,
    /// The attributes of the segments that the result names.
    notable: Vec<Value>,
    /// Null if there are too few users for a model.
    uplift: Value,
}

/// JSON leaves out zeros, and writes large integers as text.
fn number(value: &Value) -> f64 {
    let text = value.as_str().map(|text| text.parse().unwrap());
    text.or(value.as_f64()).unwrap_or(0.0)
}

fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn difference(users: &[User], is_chosen: impl Fn(&User) -> bool) -> f64 {
    let mean = |is_treated: bool| {
        let chosen = users
            .iter()
            .filter(|user| user.is_treated == is_treated && is_chosen(user));
        let values: Vec<f64> = chosen.map(|user| user.value).collect();
        values.iter().sum::<f64>() / values.len() as f64
    };

    mean(true) - mean(false)
}

fn check_equal(what: &str, shown: &Value, expected: f64) -> Result<(), String> {
    if (number(shown) - expected).abs() < 1e-6 {
        Ok(())
    } else {
        Err(format!("{what} is {shown}, and {expected} in the table"))
    }
}

/// A result counts each variant's oldest users.
fn counted_users(enrolled: &[User], row: &Value) -> Result<Vec<User>, String> {
    let mut counted = Vec::new();
    for (cell, is_treated) in items(&row["cells"]).iter().zip([false, true]) {
        let in_variant = enrolled.iter().filter(|user| user.is_treated == is_treated);
        let oldest: Vec<User> = in_variant
            .take(number(&cell["users"]) as usize)
            .copied()
            .collect();
        let total = oldest.iter().map(|user| user.value).sum();

        check_equal("the result's total", &cell["total"], total)?;
        counted.extend(oldest);
    }

    Ok(counted)
}

fn check_segment(
    counted: &[User],
    plan: &Value,
    [inside, outside]: [&Value; 2],
) -> Result<(), String> {
    let in_plan = difference(counted, |user| plan == user.plan);
    let in_others = difference(counted, |user| plan != user.plan);

    check_equal("a segment's effect", inside, in_plan)?;
    check_equal("the effect outside a segment", outside, in_others)
}

/// Compares the segments and the uplift report of `test` with the table. `enrolled` has the oldest users first.
///
/// After a change of the split, both leave users out to even it. Then only their number of users is checked.
fn compare(story: &Story, enrolled: &[User], is_split_steady: bool) -> Result<Beside, String> {
    let operator = story.operator();
    let plain = operator.json("experiment analyze test");
    let analysis = operator.json("experiment analyze test --segments");
    // A result from the live counts names segments only on request.
    let is_from_history = plain["result"]["source"] == "HISTORY";
    let named = &(if is_from_history { &plain } else { &analysis })["result"]["segments"];
    let row = &analysis["result"]["metrics"][0];
    let search = &analysis["segments"];
    let counted = counted_users(enrolled, row)?;

    let training = operator.attempt("-o json experiment uplift test");
    let is_small = training.stderr.contains("uplift needs 30 users");
    if training.exit_code != 0 && !is_small {
        return Err(format!("there is no uplift report: {}", training.stderr));
    }
    let uplift =
        serde_json::from_str::<Value>(&training.stdout).unwrap_or(Value::Null)["report"].clone();

    let beside = Beside {
        is_early: row["early"] == true,
        notable: items(named)
            .iter()
            .map(|segment| segment["attributes"].clone())
            .collect(),
        uplift,
    };
    let uplift = &beside.uplift;

    let warns = uplift["notes"].to_string().contains("act sooner");
    if (!is_small && warns != beside.is_early) || (beside.is_early && !beside.notable.is_empty()) {
        return Err(format!(
            "early: {}; uplift warns: {warns}; segments: {:?}",
            beside.is_early, beside.notable
        ));
    }
    if number(&search["units"]).max(number(&uplift["users"])) > counted.len() as f64 {
        return Err(format!(
            "the result has {} users, segments {} and uplift {}",
            counted.len(),
            search["units"],
            uplift["users"]
        ));
    }
    if !is_split_steady || is_small {
        return Ok(beside);
    }

    let users = counted.len() as f64;
    check_equal("the number of users in segments", &search["units"], users)?;
    check_equal("the number of users in uplift", &uplift["users"], users)?;
    check_equal(
        "uplift's average effect",
        &uplift["averageEffect"]["estimate"],
        difference(&counted, |_| true),
    )?;

    for finding in items(&search["findings"]) {
        let effects = [&finding["effect"], &finding["othersEffect"]];
        check_segment(&counted, &finding["conditions"][0]["value"], effects)?;
    }
    for segment in items(named) {
        let effects = [&segment["difference"], &segment["othersDifference"]];
        check_segment(&counted, &segment["attributes"]["plan"], effects)?;
    }

    Ok(beside)
}
