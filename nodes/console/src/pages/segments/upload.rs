//! A segment's long list, from pasted text or an uploaded table.

use featureops_values::pasted::{self, Pasted};

use crate::pages::conditions::values::left_out;
use crate::pages::prelude::*;

const KEYS_MAX: usize = 100_000;

/// Says how a list was read. `None` if it is empty.
pub fn describe(list: &Pasted, verb: &str) -> Option<String> {
    let first = list.ids.first()?;
    let users = text::plural(list.ids.len() as u64, "user");
    let mut sentences = vec![format!("{users} to {verb}, starting with `{first}`.")];
    sentences.extend(left_out(list));
    if list.skipped > 0 {
        let rows = text::plural(list.skipped as u64, "row");
        sentences.push(format!("Empty or repeated: {rows}."));
    }
    if list.ids.iter().any(|key| key.contains('@')) {
        sentences.push(
            "These look like email addresses. They match only if your application sends the address as the user's key. \
             If it sends an attribute such as `email`, add a condition on that attribute instead."
                .to_owned(),
        );
    }
    Some(sentences.join(" "))
}

pub fn read(cx: &Context, field: &str) -> Result<Pasted> {
    let list = pasted::ids(cx.form.raw(field), &cx.form.text("column"))
        .map_err(|problem| invalid(field, problem))?;
    if list.ids.len() > KEYS_MAX {
        let most = text::count(KEYS_MAX as u64);
        let problem = format!("One change takes at most {most} users. Upload the list in parts.");
        return Err(invalid(field, problem));
    }
    Ok(list)
}
