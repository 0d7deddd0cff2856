//! The flags that some users have and others lack, while nothing under way changes that.

use featureops_evaluation::lint::{Qualifier, Serving};
use featureops_text::internal::serving;
use v1::flag_status::Kind;
use v1::list_flag_matches_request::{Filter, Order};

use super::{ITEMS_MAX, feed};
use crate::pages::flags;
use crate::pages::prelude::*;

/// A longer description of who gets a flag is cut to one line.
const WRAPPED_BYTES_MAX: usize = 160;

pub async fn show(cx: &Context) -> Result<Option<Html>> {
    let request = v1::ListFlagMatchesRequest {
        parent: cx.parent(),
        filter: Filter::PartlyReleased.into(),
        order: Order::RecentlyChanged.into(),
        page_size: ITEMS_MAX as i32,
        ..Default::default()
    };
    let filter = request.filter.to_string();
    let order = request.order.to_string();
    let found = cx.read(request).await?;

    let items: Vec<Html> = found.flags.iter().map(|flag| entry(cx, flag)).collect();
    let all = cx.url_with(
        "flags",
        &[("filter", &filter), ("sort", &order), ("team", "*")],
    );
    let more = html! {
        @if found.total > items.len() as u64 {
            small {
                "These " (items.len()) " changed last. "
                a href=(all) { "See all " (text::count(found.total)) } "."
            }
        }
    };
    Ok(feed(&items, more))
}

fn entry(cx: &Context, flag: &v1::Flag) -> Html {
    let status = Serving::of(flag, cx.now_ms).status();
    let is_share = status.kind() == Kind::Share;
    let reach = if !is_share {
        flags::badge(&status)
    } else if flag.r#type() == v1::ValueType::Boolean {
        let label = format!("{} of users", text::share(status.basis_points));
        chart::meter(f64::from(status.basis_points) / 10_000.0, &label)
    } else {
        flags::list::serving(cx, flag)
    };

    let audiences = audiences(cx, flag);
    let is_long = audiences.len() > WRAPPED_BYTES_MAX;

    html! {
        li {
            div {
                a.key href=(cx.url_of("flags", &flag.name)) { (names::of_flag(flag)) }
                @if is_share {
                    small { "Changed " (cx.time(flag.update_time)) }
                } @else {
                    small.clipped[is_long] { (audiences) }
                }
            }
            div { (reach) }
        }
    }
}

/// Who gets what, with the texts of generated variants in place of their keys.
fn audiences(cx: &Context, flag: &v1::Flag) -> String {
    let served = Serving::of(flag, cx.now_ms);
    let name = |variant: &str| names::of_variant(flag, variant);
    match (served.qualifiers.as_slice(), served.audiences().as_slice()) {
        ([Qualifier::Overrides(users)], [(_, rest)]) => format!(
            "{}; everyone else: {}",
            text::plural(*users as u64, "named user"),
            serving::named_shares(flag, rest, &name)
        ),
        _ => serving::named_line(flag, cx.now_ms, &name),
    }
}
