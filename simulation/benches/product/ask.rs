//! The plain-language parser's accuracy on a labelled corpus, and its speed.

use std::path::Path;

use featureops_language::{KnownFlag, Parser, corpus};
use featureops_terminal::failure::Failure;
use featureops_terminal::render::read_text;
use featureops_terminal::session::progress;
use tokio::time::Instant;

use super::report::{Figure, Target, median};

const FLAGS: usize = 10_000;

fn milliseconds<T>(work: impl Fn() -> T) -> f64 {
    median(&[(); 3].map(|()| {
        let began = Instant::now();
        std::hint::black_box(work());
        began.elapsed().as_secs_f64() * 1_000.0
    }))
}

pub fn measure(file: Option<&Path>) -> Result<Vec<Figure>, Failure> {
    let lines = file.map(read_text).transpose()?;
    let cases = corpus::read(lines.as_deref().unwrap_or(corpus::DEVELOPMENT))
        .map_err(|error| Failure::usage(format!("--corpus: {error}")))?;
    if cases.is_empty() {
        return Err(Failure::usage("--corpus: the file has no sentences"));
    }
    let mut catalog = corpus::catalog().map_err(Failure::internal)?;
    let score = corpus::score(
        &Parser::new(catalog.clone()).with_zones(featureops_values::zone::meanings),
        &cases,
    );
    score
        .missed
        .iter()
        .for_each(|line| progress(&format!("missed: {line}")));

    score
        .wrong_changes
        .iter()
        .for_each(|line| progress(&format!("wrong change: {line}")));

    let extra = (catalog.flags.len()..FLAGS).map(|number| {
        (
            format!("service{}-option{number}", number % 100),
            KnownFlag::default(),
        )
    });

    catalog.flags.extend(extra);
    let indexing =
        milliseconds(|| Parser::new(catalog.clone()).with_zones(featureops_values::zone::meanings));
    let parser = Parser::new(catalog).with_zones(featureops_values::zone::meanings);
    let times: Vec<f64> = cases
        .iter()
        .map(|case| milliseconds(|| parser.parse(&case.text)))
        .collect();

    let origin = if file.is_some() {
        ""
    } else {
        "; the parser was developed with these sentences"
    };

    Ok(vec![
        Figure::new("sentences parsed as labelled", "%", 100.0 * score.right as f64 / cases.len() as f64)
            .target(Target::AtLeast(90.0))
            .note(format!("{} of {}{origin}", score.right, cases.len())),
        Figure::new("wrong changes", "", score.wrong_changes.len() as f64).target(Target::AtMost(0.0)),
        Figure::new("slowest sentence", "ms", times.iter().copied().fold(0.0, f64::max))
            .target(Target::AtMost(5.0))
            .note(format!("{FLAGS} flags; median {:.2} ms; indexing the names takes another {indexing:.1} ms after they change", median(&times))),
    ])
}
