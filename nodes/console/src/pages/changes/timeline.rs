//! Who gets a flag now, and after each of its pending steps.

use crate::pages::prelude::*;

/// `controls` gives what goes beside a step.
pub fn show(steps: &[v1::TimelineStep], controls: impl Fn(&v1::TimelineStep) -> Html) -> Html {
    let flags: Vec<&[v1::TimelineStep]> =
        steps.chunk_by(|one, next| one.flag == next.flag).collect();
    html! {
        @for steps in &flags {
            ol.timeline {
                @for step in *steps {
                    li {
                        div.heading {
                            div {
                                strong { (step.title) }
                                @if flags.len() > 1 && step.time.is_none() {
                                    " " (ui::chip(&step.flag))
                                }
                                small { (text::moment(step.time)) }
                            }
                            (controls(step))
                        }
                        @if step.failure.is_empty() {
                            div {
                                @for served in &step.audiences {
                                    p {
                                        span.muted { (served.audience) ": " }
                                        (words::shares(&served.shares))
                                    }
                                }
                                @if step.omitted_audiences > 0 {
                                    p.muted { "Audiences that are not shown: " (step.omitted_audiences) }
                                }
                            }
                        } @else {
                            p.banner.warning {
                                span { "This step will fail: " (ui::prose(&step.failure)) "." }
                            }
                        }
                    }
                }
            }
        }
    }
}
