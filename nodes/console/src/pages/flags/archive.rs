//! The buttons that open the review of archiving a flag, and of bringing it back.

use super::bulk;
use crate::pages::prelude::*;

pub fn button(cx: &Context, flag: &v1::Flag, style: &str) -> Html {
    html! {
        @if !flag.archived {
            (link(cx, flag, "archive", "Archive flag", style))
        }
    }
}

pub fn restore_button(cx: &Context, flag: &v1::Flag) -> Html {
    link(cx, flag, "restore", "Restore", "primary")
}

/// For a row of the list.
pub fn restore_link(cx: &Context, flag: &v1::Flag) -> Html {
    link(cx, flag, "restore", "Restore", "quiet")
}

/// For an editor, whose input would be lost if its page were left.
pub fn restore_in_new_tab(cx: &Context) -> Html {
    html! {
        a.button.primary target="_blank" href=(bulk::url(cx, "restore", cx.key())) { "Restore in a new tab" }
    }
}

fn link(cx: &Context, flag: &v1::Flag, action: &str, label: &str, style: &str) -> Html {
    html! {
        @if cx.may_request(&cx.environment) {
            a.button.(style) data-sheet href=(bulk::url(cx, action, key_of(&flag.name))) { (label) }
        }
    }
}
