//! Lists that the server hands out page by page.

use featureops_proto::internal::ListRpc;
use featureops_proto::v1;
use featureops_terminal::failure::Failure;
use featureops_terminal::page::{Page, Tone};
use featureops_terminal::session::Session;
use featureops_text::internal::pages::{self, Listing};

/// Most items a listing fetches: beyond it one asks for less, or pages over the API.
pub const MAX_LISTED: usize = 100_000;

/// How many are to be listed.
///
/// # Errors
/// It is no number, or none at all: a list of nothing looks as if there were nothing.
pub fn parse_limit(text: &str) -> Result<usize, String> {
    match text.parse() {
        Ok(limit) if (1..=MAX_LISTED).contains(&limit) => Ok(limit),
        _ => Err(format!(
            "expected a number from 1 to {MAX_LISTED}; use the API to page through more"
        )),
    }
}

/// The first `limit` items that `filters` selects in the session's environment. If there are more, the token says where they begin.
pub async fn read_pages<R: ListRpc<Response: Listing>>(
    session: &Session,
    limit: usize,
    page_max: i32,
    mut filters: R,
) -> Result<R::Response, Failure> {
    filters.set_parent(session.parent());
    let limit = limit.min(MAX_LISTED);
    pages::first(filters, limit, page_max, |page| session.read(page)).await
}

/// Ends a list that `--limit` has cut, which then has a token for the rest.
pub fn note_older(page: &mut Page, next_page_token: &str, items: &str) {
    if !next_page_token.is_empty() {
        page.line(
            Tone::Plain,
            format!("Older {items} are not shown. Raise --limit to see them."),
        );
    }
}

/// Ends a list of change requests that `--limit` has cut, or whose oldest the cluster may have dropped.
pub fn note_older_changes(page: &mut Page, list: &v1::ListChangesResponse) {
    note_older(page, &list.next_page_token, "changes");
    if let Some(note) = pages::dropped_changes_note(list) {
        page.line(Tone::Plain, note);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A server of `count` flags that hands out three at most.
    async fn list(count: usize, limit: usize, asked: &mut Vec<i32>) -> v1::ListFlagsResponse {
        let fetch = |request: v1::ListFlagsRequest| {
            let size = request.page_size;
            asked.push(size);
            let first = request.page_token.parse().unwrap_or(0);
            let end = count.min(first + usize::try_from(size).unwrap().min(3));
            let flags = (first..end)
                .map(|number| v1::Flag {
                    name: number.to_string(),
                    ..v1::Flag::default()
                })
                .collect();

            let next_page_token = if end < count {
                end.to_string()
            } else {
                String::new()
            };

            std::future::ready(Ok::<_, Failure>(v1::ListFlagsResponse {
                flags,
                next_page_token,
            }))
        };

        let request = v1::ListFlagsRequest::default();
        pages::first(request, limit, 4, fetch).await.unwrap()
    }

    #[tokio::test]
    async fn pages_are_put_together_up_to_the_limit() {
        let mut asked = Vec::new();
        let all = list(8, MAX_LISTED, &mut asked).await;
        assert_eq!(
            (
                all.flags.len(),
                all.next_page_token.as_str(),
                asked.as_slice()
            ),
            (8, "", [4, 4, 4].as_slice())
        );

        assert_eq!(all.flags[7].name, "7");
        asked.clear();
        let some = list(8, 5, &mut asked).await;
        assert_eq!(
            (
                some.flags.len(),
                some.next_page_token.as_str(),
                asked.as_slice()
            ),
            (5, "5", [4, 2].as_slice())
        );

        assert_eq!(list(0, 5, &mut Vec::new()).await.flags, []);
    }
}

#[cfg(test)]
mod limits {
    use super::*;

    #[test]
    fn a_limit_has_both_ends() {
        assert_eq!(
            (parse_limit("1"), parse_limit("100000")),
            (Ok(1), Ok(MAX_LISTED))
        );
        for text in ["0", "100001", "-1", "x", "99999999999999999999"] {
            assert!(
                parse_limit(text).unwrap_err().contains("from 1 to 100000"),
                "{text}"
            );
        }
    }
}
