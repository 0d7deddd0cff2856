//! Text with a button that copies it.

use maud::{Html, html};

/// A block of code. `noun` tells the page's buttons apart, as in "Copy code".
pub fn copyable(noun: &str, text: &str) -> Html {
    let block = html! { pre { code { (text) } } };
    html! { div.copyable { (block) (button(noun)) } }
}

/// A token or a link, which one click selects.
pub fn secret(noun: &str, text: &str) -> Html {
    html! { div.copyable { pre.secret { (text) } (button(noun)) } }
}

fn button(noun: &str) -> Html {
    html! {
        button type="button" data-copy data-needs-script hidden {
            span aria-live="polite" { "Copy" }
            span.hidden { " " (noun) }
        }
    }
}
