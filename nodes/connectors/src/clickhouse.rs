//! A client for ClickHouse's HTTP interface.

use std::time::Duration;

use futures_util::future::BoxFuture;

use crate::Result;

const TIMEOUT: Duration = Duration::from_secs(3_600);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_ANSWER_BYTES: usize = 16 << 20;
const SETTINGS: [(&str, &str); 2] = [
    ("default_format", "JSONEachRow"),
    ("output_format_json_quote_64bit_integers", "0"),
];
/// ClickHouse's default `max_query_size`. Only a statement that lists a segment's users is longer, and a
/// restricted user may not be allowed to raise the limit.
const USUAL_STATEMENT_BYTES: usize = 256 << 10;

/// What to do about ClickHouse's error.
fn remedy(error: &str) -> &'static str {
    if error.contains("(READONLY)") {
        "; give the user readonly = 2, which also forbids writes: with readonly = 1, ClickHouse reads no files"
    } else if error.contains("(DATABASE_ACCESS_DENIED)") || error.contains("(PATH_ACCESS_DENIED)") {
        "; ClickHouse reads files only below its user_files_path, so mount the history's folder there"
    } else if error.contains("(ACCESS_DENIED)") {
        "; the user needs the grants CREATE TEMPORARY TABLE, and FILE or S3; to read S3 with the server's cloud role, it \
         also needs the setting s3_allow_server_credentials_in_user_queries"
    } else {
        ""
    }
}

/// Checks an address before it is stored, where everyone who may view can read it.
pub fn check(address: &str) -> Result<url::Url> {
    let url = url::Url::parse(address)
        .ok()
        .filter(|url| matches!(url.scheme(), "http" | "https"));
    let url = url.ok_or("must be an http:// or https:// address")?;
    if url.password().is_some() || !url.username().is_empty() || url.query().is_some() {
        return Err(
            "must hold no credentials or query; set CLICKHOUSE_USER and CLICKHOUSE_PASSWORD on each node"
                .to_owned(),
        );
    }
    Ok(url)
}

/// Runs a statement, and returns one JSON object for each row.
pub fn query(address: &str, statement: String) -> BoxFuture<'_, Result<String>> {
    Box::pin(async move {
        let mut url = check(address)?;
        url.query_pairs_mut().extend_pairs(SETTINGS);
        if statement.len() >= USUAL_STATEMENT_BYTES {
            url.query_pairs_mut()
                .append_pair("max_query_size", &(statement.len() + 1).to_string());
        }

        crate::install_tls_provider();
        let client = reqwest::Client::builder()
            .timeout(TIMEOUT)
            .connect_timeout(CONNECT_TIMEOUT);
        let client = client
            .redirect(reqwest::redirect::Policy::none())
            .build()
            .map_err(|error| error.to_string())?;

        let mut request = client.post(url).body(statement);
        if let Ok(user) = std::env::var("CLICKHOUSE_USER") {
            request = request.basic_auth(user, std::env::var("CLICKHOUSE_PASSWORD").ok());
        }
        let mut response = request
            .send()
            .await
            .map_err(|error| format!("cannot reach {address} ({})", error.without_url()))?;

        let mut body = Vec::new();
        while let Some(chunk) = response
            .chunk()
            .await
            .map_err(|error| error.without_url().to_string())?
        {
            body.extend(chunk);
            if body.len() > MAX_ANSWER_BYTES {
                return Err(
                    "the answer exceeds 16 MiB; break it down by an attribute with fewer values"
                        .to_owned(),
                );
            }
        }

        let status = response.status();
        let text = String::from_utf8_lossy(&body);
        if status.is_success() {
            Ok(text.into_owned())
        } else {
            Err(format!(
                "HTTP {status}: {:.500}{}",
                text.trim(),
                remedy(&text)
            ))
        }
    })
}
