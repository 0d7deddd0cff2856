//! `flag test`: a table of contexts and what is expected, compared with what is answered.
//!
//! It asks the server, or evaluates the definitions in a file. Neither counts as usage or as an exposure. The exit code is 1 if
//! a case does not get what it expects.

use std::path::PathBuf;

use clap::Args;
use featureops_evaluation::{Context, accept_numeric_key, evaluate};
use featureops_proto::internal::cut::{Cut, more_text};
use featureops_proto::v1;
use featureops_terminal::failure::{Exit, Failure};
use featureops_terminal::page::{Page, Tone};
use featureops_terminal::session::Session;
use featureops_terminal::surroundings;
use featureops_text::format::{key_of, value_text};
use featureops_tools::context_table as table;
use featureops_tools::context_table::Case;
use serde_json::json;

use super::definitions::{Definitions, DefinitionsArgs, KEY};

/// Failures that a table shows; `-o json` has all.
const SHOWN: usize = 50;

#[derive(Debug, Args)]
#[command(after_help = "The table is JSON or YAML, a list of cases:
  - {flag: checkout, unit: user-1, context: {country: DE}, variant: on, reason: TARGETING_MATCH}
  - {flag: checkout, variant: null, reason: DISABLED}          # null: the caller's code default
  - {flag: nothing, error: FLAG_NOT_FOUND}
or CSV, where further columns are attributes and an empty cell is not compared:
  flag,unit,country,variant,value,reason
  checkout,user-1,DE,on,true,TARGETING_MATCH

Experiments and splits: name the unit, its bucket does not change.")]
pub struct TestArgs {
    /// The table; `-` reads standard input.
    #[arg(long, value_name = "FILE")]
    file: PathBuf,
    #[command(flatten)]
    definitions: DefinitionsArgs,
}

/// A case and what it got.
struct Run {
    case: Case,
    answer: v1::EvaluateResponse,
    /// Empty: it passed.
    faults: Vec<String>,
}

pub async fn run(session: &Session, args: TestArgs) -> Result<(), Failure> {
    let cases = table::read(&args.file)?;
    let answers = match &args.definitions.read(&session.settings.environment)? {
        Some(definitions) => answers_of_file(session, &args.definitions, definitions, &cases)?,
        None => answers_of_server(session, &cases).await?,
    };

    let runs: Vec<Run> = cases
        .into_iter()
        .zip(answers)
        .map(|(case, answer)| Run {
            faults: faults(&case, &answer),
            case,
            answer,
        })
        .collect();

    let failed = runs.iter().filter(|run| !run.faults.is_empty()).count();
    let passed = runs.len() - failed;
    session.show_value(&json(&runs, passed, failed), |page| {
        tell(page, &runs, passed, failed)
    })?;
    if failed > 0 {
        return Err(Failure::found(format!(
            "{failed} of {} cases got another answer",
            runs.len()
        ))
        .note(
            "see the steps of one with: featureops flag explain FLAG --unit UNIT -a NAME=VALUE",
        ));
    }

    Ok(())
}

async fn answers_of_server(
    session: &Session,
    cases: &[Case],
) -> Result<Vec<v1::EvaluateResponse>, Failure> {
    let mut answers = Vec::with_capacity(cases.len());
    for case in cases {
        let answer = answer_of_server(session, case).await;
        answers.push(answer.map_err(|failure| failure.note(format!("at {}", case.name)))?);
    }

    Ok(answers)
}

/// Asks for an explanation, because an evaluation would count as an application's use of the flag.
async fn answer_of_server(session: &Session, case: &Case) -> Result<v1::EvaluateResponse, Failure> {
    let request = v1::ExplainRequest {
        environment: session.parent(),
        flag: case.flag.clone(),
        context: Some(case.context.clone()),
    };

    match session.read(request.clone()).await {
        Ok(explained) => Ok(explained.evaluation.unwrap_or_default()),
        Err(failure) if failure.exit == Exit::Unavailable => Err(failure),
        // A relay explains nothing, and neither does a node for a browser token.
        Err(_) => {
            let evaluation = v1::EvaluateRequest {
                environment: request.environment,
                flag: request.flag,
                context: request.context,
                no_exposure: true,
                ..v1::EvaluateRequest::default()
            };
            session.read(evaluation).await
        }
    }
}

fn answers_of_file(
    session: &Session,
    files: &DefinitionsArgs,
    definitions: &Definitions,
    cases: &[Case],
) -> Result<Vec<v1::EvaluateResponse>, Failure> {
    let environment = &session.settings.environment;
    let now_ms = surroundings::now_ms();
    let snapshot = definitions.snapshot(now_ms)?;
    let flags: std::collections::BTreeSet<&str> =
        cases.iter().map(|case| key_of(&case.flag)).collect();
    flags
        .into_iter()
        .try_for_each(|key| files.check_lists(definitions, key))?;
    let answer = |case: &Case| {
        let mut attributes = case.context.clone();
        accept_numeric_key(&mut attributes);
        let context = Context::new(&attributes).with_unit_key(&KEY);
        v1::EvaluateResponse::from(&evaluate(
            &snapshot,
            environment,
            key_of(&case.flag),
            &context,
            now_ms,
        ))
    };

    Ok(cases.iter().map(answer).collect())
}

/// What a case expected and did not get.
fn faults(case: &Case, answer: &v1::EvaluateResponse) -> Vec<String> {
    let mut faults = Vec::new();
    let mut differs = |what: &str, expected: String, got: String| {
        faults.push(format!("{what}: expected {expected}, got {got}"));
    };
    let named = |variant: Option<&String>| {
        variant.map_or_else(|| "the fallback value".to_owned(), Clone::clone)
    };
    if let Some(expected) = &case.variant
        && *expected != answer.variant
    {
        differs(
            "variant",
            named(expected.as_ref()),
            named(answer.variant.as_ref()),
        );
    }

    if let Some(expected) = &case.value
        && Some(expected) != answer.value.as_ref()
    {
        let got = answer
            .value
            .as_ref()
            .map_or_else(|| "no value".to_owned(), value_text);

        differs("value", value_text(expected), got);
    }

    if let Some(expected) = case.reason.filter(|expected| *expected != answer.reason()) {
        differs(
            "reason",
            expected.as_str_name().to_owned(),
            answer.reason().as_str_name().to_owned(),
        );
    }

    // A flag that is not there serves the code default as well: an error that nobody expects is one.
    let is_expected = case.reason == Some(v1::Reason::Error);
    let expected = case
        .error
        .or((!is_expected).then_some(v1::EvaluationError::Unspecified));
    if let Some(expected) = expected.filter(|expected| *expected != answer.error()) {
        differs(
            "error",
            error_word(expected).to_owned(),
            error_word(answer.error()).to_owned(),
        );
    }

    faults
}

fn error_word(error: v1::EvaluationError) -> &'static str {
    match error {
        v1::EvaluationError::Unspecified => "none",
        error => error.as_str_name(),
    }
}

fn json(runs: &[Run], passed: usize, failed: usize) -> serde_json::Value {
    let cases: Vec<_> = runs
        .iter()
        .map(|run| {
            let value = run.answer.value.as_ref().map(value_text);
            let value =
                value.and_then(|text| serde_json::from_str::<serde_json::Value>(&text).ok());
            json!({
                "case": run.case.name,
                "flag": run.case.flag,
                "passed": run.faults.is_empty(),
                "faults": run.faults,
                "got": {
                    "variant": run.answer.variant,
                    "value": value,
                    "reason": run.answer.reason().as_str_name(),
                    "error": error_word(run.answer.error()),
                },
            })
        })
        .collect();

    json!({ "passed": passed, "failed": failed, "cases": cases })
}

fn tell(page: &mut Page, runs: &[Run], passed: usize, failed: usize) {
    let failures = runs.iter().filter(|run| !run.faults.is_empty());
    let (shown, left_out) = Cut::new(failures, SHOWN).into_parts();
    for run in shown {
        page.line(
            Tone::Bad,
            format!(
                "{}, flag {}: {}",
                run.case.name,
                run.case.flag,
                run.faults.join("; ")
            ),
        );
    }

    if let Some(more) = more_text(left_out) {
        page.line(Tone::Faint, format!("{more}; -o json has all"));
    }

    let tone = if failed == 0 { Tone::Good } else { Tone::Bad };
    page.line(tone, format!("{passed} passed, {failed} failed"));
}
