//! The arithmetic and wording of the figures that the benchmark `product` reports.

#[path = "../../benches/product/report.rs"]
#[allow(dead_code, reason = "only the benchmark prints every kind of figure")]
mod report;

use featureops_terminal::page::Page;
use report::{Figure, Target, median, table};

#[test]
fn the_ratio_is_that_of_the_rounds() {
    // The machine halves its speed in the middle of the run: the ratio does not care.
    let figure = Figure::beside(
        "evaluate",
        "/s",
        &[90.0, 45.0, 44.0],
        "echo",
        &[100.0, 50.0, 50.0],
    )
    .target(Target::Share(0.85));

    assert_eq!((figure.measured, figure.ratio), (45.0, Some(0.9)));
    assert_eq!(figure.reached(), Some(true));
    assert_eq!(
        figure.clone().target(Target::Share(0.91)).reached(),
        Some(false)
    );

    assert_eq!(
        figure.clone().target(Target::AtMost(44.9)).reached(),
        Some(false)
    );

    assert_eq!(figure.target(Target::AtLeast(45.0)).reached(), Some(true));
}

#[test]
fn the_median_of_any_number_of_values() {
    assert_eq!(median(&[]), 0.0);
    assert_eq!(median(&[3.0]), 3.0);
    assert_eq!(median(&[9.0, 1.0, 2.0]), 2.0);
    assert_eq!(median(&[4.0, 1.0, 2.0, 9.0]), 3.0);
}

#[test]
fn a_short_figure_says_so() {
    let mut page = Page::new(false);
    table(
        &mut page,
        &[Figure::new("lag", "ms", 2_500.0)
            .target(Target::AtMost(2_000.0))
            .note("of 10")],
    );
    let text = page.into_text();
    assert!(
        text.contains("2,500") && text.contains("≤ 2,000") && text.contains("missed"),
        "{text}"
    );
    assert!(text.contains("lag: of 10"), "{text}");
}
