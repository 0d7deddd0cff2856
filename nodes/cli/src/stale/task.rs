//! A flag's removal as a task for a coding agent, and the check of its result. The command line and MCP give the same.

use std::path::Path;

use featureops_coderefs::{Note, Reference, affected_tests, leftovers};
use featureops_proto::v1::StaleAssessment;
use featureops_proto::v1::stale_assessment::Category;
use featureops_terminal::failure::Failure;
use featureops_terminal::page::{Page, Tone};
use featureops_terminal::render;
use serde_json::{Value, json};

use super::code::SourceArgs;

fn lines(found: &[Reference]) -> Vec<String> {
    found
        .iter()
        .map(|reference| format!("{}:{}: {}", reference.path, reference.line, reference.code))
        .collect()
}

fn notes(all: &[Note]) -> Vec<String> {
    all.iter().map(Note::to_string).collect()
}

/// `typed` is a value that a person chose. Without it there is no patch, unless the flag always serves one value.
pub fn task(
    path: &Path,
    source: &SourceArgs,
    key: &str,
    flag: Option<&StaleAssessment>,
    typed: Option<&str>,
) -> Result<Value, Failure> {
    let served = flag
        .and_then(|flag| flag.fixed_value.as_ref())
        .map(super::served::as_option);
    let mut objections = flag.map(|flag| flag.objections.clone()).unwrap_or_default();
    match flag {
        None => objections.push("no server said what it serves".to_owned()),
        Some(_) if served.is_none() => objections
            .push("it can serve several values, in one environment or between them".to_owned()),
        Some(flag) if flag.category() == Category::Exempt && objections.is_empty() => {
            objections.push("it is marked as a flag that stays".to_owned());
        }
        Some(_) => {}
    }

    let value = typed
        .map(str::to_owned)
        .or(served.filter(|_| objections.is_empty()));
    let (found, removal) = source.analyze(path, None, |code, wrappers, progress| {
        let removal = value
            .as_ref()
            .map(|value| featureops_coderefs::remove(code, wrappers, key, value, progress));
        (
            leftovers(code, wrappers, key, progress),
            removal.map(|removal| (affected_tests(code, &removal), removal)),
        )
    })?;

    let (tests, removal) = removal.unwrap_or_default();
    let steps = match &value {
        None => vec![format!("Do not remove {key}. Show the objections to a person, who decides which value stays.")],
        Some(value) => vec![
            format!("Make the code behave as if {key} were always {value}. Start with the patch, if there is one: git apply."),
            "Change every reference that the patch leaves, and delete the code that only the other values reach.".to_owned(),
            "Run the project's tests. Update or delete those of the dropped branch, which may not name the flag.".to_owned(),
            format!("Check the result with the tool check_removal, or: featureops stale remove PATH --flag {key} --check"),
            "Do not archive the flag. A person does that once the change is deployed in every repository.".to_owned(),
        ],
    };

    Ok(json!({
        "flag": key,
        "valueToKeep": value,
        "objections": objections,
        "steps": steps,
        "references": lines(&found.uses),
        "inProse": lines(&found.in_prose),
        "doubts": notes(&[found.doubts, removal.dynamic.clone()].concat()),
        "uploadedReferences": flag.and_then(|flag| flag.code.as_ref()).map(|code| code.locations.clone()).unwrap_or_default(),
        "patch": removal.diff(),
        "leftByPatch": notes(&removal.remaining),
        "testsToReview": notes(&tests),
    }))
}

/// Its `verdict` is gone, not gone or cannot tell.
pub fn check(path: &Path, source: &SourceArgs, key: &str) -> Result<Value, Failure> {
    let found = source.analyze(path, None, |code, wrappers, progress| {
        leftovers(code, wrappers, key, progress)
    })?;
    let verdict = match (found.uses.is_empty(), found.doubts.is_empty()) {
        (false, _) => "not gone",
        (true, false) => "cannot tell",
        (true, true) => "gone",
    };
    Ok(json!({
        "flag": key,
        "verdict": verdict,
        "references": lines(&found.uses),
        "doubts": notes(&found.doubts),
        "toReview": notes(&found.to_review),
        "inProse": lines(&found.in_prose),
        "lookalikes": lines(&found.lookalikes),
        "notChecked": "other repositories, and whether the code builds and keeps the right branch",
    }))
}

/// The error that makes a check's exit code.
pub fn outcome(report: &Value, key: &str) -> Result<(), Failure> {
    match report.get("verdict").and_then(Value::as_str) {
        Some("not gone") => Err(Failure::refused(format!("the code still uses {key}"))),
        Some("cannot tell") => Err(Failure::refused(format!(
            "no use of {key} was found, but one may be hidden"
        ))),
        _ => Ok(()),
    }
}

pub fn describe(page: &mut Page, report: &Value) {
    let text = |name: &str| {
        report
            .get(name)
            .and_then(Value::as_str)
            .unwrap_or_default()
            .to_owned()
    };

    page.facts([
        ("flag", text("flag")),
        ("value to keep", text("valueToKeep")),
        ("verdict", text("verdict")),
        ("not checked", text("notChecked")),
    ]);

    for (name, heading) in [
        ("objections", "Objections"),
        ("steps", "Steps"),
        ("references", "References"),
        ("leftByPatch", "What the patch leaves"),
        ("testsToReview", "Tests to review"),
        ("doubts", "What may hide a reference"),
        ("toReview", "To check by hand, whatever the verdict"),
        ("inProse", "In comments and documents"),
        ("lookalikes", "Similar names, which do not count"),
        (
            "uploadedReferences",
            "References in the uploaded scans of all repositories",
        ),
    ] {
        let all = report
            .get(name)
            .and_then(Value::as_array)
            .into_iter()
            .flatten();

        page.section(heading, Tone::Plain, all.filter_map(Value::as_str));
    }
}

/// Runs one of the MCP tools that read code. `assessment` is the node's, and absent for a check.
pub fn for_agent(path: &Path, key: &str, assessment: Option<Value>) -> Result<Value, String> {
    let source = &SourceArgs::default();
    match assessment
        .map(render::message_of::<StaleAssessment>)
        .transpose()?
    {
        Some(flag) => task(path, source, key, Some(&flag), None),
        None => check(path, source, key),
    }
    .map_err(|failure| failure.message)
}
