//! Reduces log lines to templates and finds the templates that became more frequent.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::contrast::deviance;

const WILDCARD: &str = "<*>";
const MAX_TEMPLATE_BYTES: usize = 200;
/// The value of a field whose name ends in one of these is masked.
const SECRET_NAMES: [&str; 16] = [
    "password",
    "passwd",
    "pwd",
    "pass",
    "passphrase",
    "secret",
    "token",
    "key",
    "credential",
    "credentials",
    "signature",
    "session",
    "auth",
    "user",
    "username",
    "email",
];
/// The share of equal words from which Drain merges two templates.
const SIMILARITY: f64 = 0.7;
/// The accepted probability of reporting any template when none grew.
const ALPHA: f64 = 0.01;
/// Smaller growth is not reported, however significant.
const MIN_RATIO: f64 = 1.5;

/// The first line, with numbers, identifiers, addresses and secrets masked, in at most 200 bytes.
/// It keeps no state, so every node gives the same template.
pub fn template(line: &str) -> String {
    let in_word = |each: char| {
        each.is_ascii_alphanumeric()
            || each.is_lowercase()
            || each.is_uppercase()
            || "._-+@%".contains(each)
    };

    let mut rest = line.trim_start().lines().next().unwrap_or_default();
    let mut masked = String::new();
    while masked.len() < MAX_TEMPLATE_BYTES
        && let Some(first) = rest.chars().next()
    {
        let length = rest
            .find(|each| !in_word(each))
            .unwrap_or(rest.len())
            .max(first.len_utf8());

        let (word, tail) = rest.split_at(length);
        rest = tail;
        if is_variable(word) {
            masked.push_str(WILDCARD);
        } else if !first.is_whitespace() && !first.is_control() {
            masked.push_str(word);
        } else if !masked.ends_with(' ') {
            masked.push(' ');
        }

        if let Some((separator, tail)) = secret_after(word, rest) {
            masked.extend([separator, WILDCARD]);
            rest = tail;
        }
    }

    let end = (0..=MAX_TEMPLATE_BYTES)
        .rfind(|end| masked.is_char_boundary(*end))
        .unwrap_or(0);
    masked.truncate(end);
    masked.trim().to_owned()
}

/// If `word` names a secret or a person and a value follows: the text before the value, and the text after it.
fn secret_after<'a>(word: &str, rest: &'a str) -> Option<(&'a str, &'a str)> {
    let name: String = word
        .chars()
        .filter(char::is_ascii_alphabetic)
        .map(|each| each.to_ascii_lowercase())
        .collect();

    if word == ":" && rest.starts_with("//") {
        // The user and password of a URL.
        let authority = rest
            .get(2..)?
            .split(|each: char| each == '/' || each.is_whitespace())
            .next()?;

        return Some(("//", rest.get(2 + authority.rfind('@')?..)?));
    }

    let is_scheme = matches!(word, "Bearer" | "bearer" | "Basic");
    let is_header = ["authorization", "cookie"]
        .iter()
        .any(|header| name.ends_with(header));
    if !is_scheme && !is_header && !SECRET_NAMES.iter().any(|secret| name.ends_with(secret)) {
        return None;
    }
    let value = rest.trim_start_matches([' ', '=', ':', '>', '"', '\'', '\\']);
    let separator = rest.get(..rest.len() - value.len())?;
    if value.is_empty() || !(separator.contains(['=', ':']) || is_scheme || word.starts_with("--"))
    {
        return None;
    }

    let end = match separator.chars().last() {
        Some(quote @ ('"' | '\'')) => value.find(quote),
        _ if is_header => None,
        _ => value.find(char::is_whitespace),
    };

    Some((separator, value.get(end.unwrap_or(value.len())..)?))
}

fn is_variable(word: &str) -> bool {
    word.bytes()
        .any(|byte| byte.is_ascii_digit() || byte == b'@')
        || (word.len() >= 8 && word.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

/// Lines in the control arm or an earlier period, and in the arm or period in question.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct TemplateCount {
    pub template: String,
    pub baseline: f64,
    pub current: f64,
}

#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Growth {
    pub template: String,
    pub baseline: f64,
    pub current: f64,
    /// Of the two rates. An empty baseline counts as half a line.
    pub ratio: f64,
    /// One-sided G-test, Bonferroni-adjusted.
    pub p_value: f64,
}

/// The templates whose rate grew significantly, strongest first. Exposures are requests, users or minutes.
pub fn grown(
    counts: &[TemplateCount],
    baseline_exposure: f64,
    current_exposure: f64,
) -> Vec<Growth> {
    if !(baseline_exposure > 0.0 && current_exposure > 0.0) {
        return Vec::new();
    }
    let mut totals = BTreeMap::<&str, (f64, f64)>::new();
    for count in counts
        .iter()
        .filter(|count| count.baseline >= 0.0 && count.current >= 0.0)
    {
        let total = totals.entry(&count.template).or_default();
        *total = (total.0 + count.baseline, total.1 + count.current);
    }

    // Each template is tested alone and at most once more in a group.
    let tests = 2.0 * totals.len() as f64;
    let test = |template: &str, (baseline, current): (f64, f64)| {
        let statistic = deviance((baseline, baseline_exposure), (current, current_exposure));
        let ratio = current / current_exposure * baseline_exposure / baseline.max(0.5);
        let p_value = tests * libm::erfc((statistic / 2.0).sqrt()) / 2.0;
        (ratio >= MIN_RATIO && p_value <= ALPHA).then(|| {
            (
                statistic,
                Growth {
                    template: template.to_owned(),
                    baseline,
                    current,
                    ratio,
                    p_value,
                },
            )
        })
    };

    // Testing before merging keeps "request failed" from disappearing into "request <*>".
    let mut found = Vec::new();
    totals.retain(|template, total| {
        test(template, *total)
            .map(|growth| found.push(growth))
            .is_none()
    });

    found.extend(
        merge(&totals)
            .iter()
            .filter_map(|(template, total)| test(template, *total)),
    );

    found.sort_by(|left, right| right.0.total_cmp(&left.0));
    found.into_iter().map(|(_, growth)| growth).collect()
}

/// Groups templates that differ in a few words, such as names, with Drain.
fn merge(totals: &BTreeMap<&str, (f64, f64)>) -> Vec<(String, (f64, f64))> {
    // Drain's eviction is turned off: the input is already bounded.
    let builder = logdrain::Miner::builder()
        .sim_threshold(SIMILARITY)
        .max_clusters_per_leaf(totals.len() + 1);
    let Ok(miner) = builder.build() else {
        return Vec::new();
    };
    let mut groups = BTreeMap::<_, (f64, f64)>::new();
    for (template, (baseline, current)) in totals {
        let total = groups.entry(miner.add(template).cluster_id).or_default();
        *total = (total.0 + baseline, total.1 + current);
    }
    groups
        .into_iter()
        .filter_map(|(id, total)| Some((miner.cluster(id)?.template().to_owned(), total)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_masked_and_the_words_around_them_stay() {
        for (line, expected) in [
            (
                "sign-in refused password=open!sesame retry",
                "sign-in refused password=<*> retry",
            ),
            (
                r#"body {"api_key": "two words", "plan": "pro"}"#,
                r#"body {"api_key": "<*>", "plan": "pro"}"#,
            ),
            ("Authorization: Bearer abc.def sent", "Authorization: <*>"),
            (
                "cannot reach postgres://app:p#ss@db/shop",
                "cannot reach postgres://<*><*>/shop",
            ),
            ("ran with --token hush now", "ran with --token <*> now"),
            ("the token has expired", "the token has expired"),
        ] {
            assert_eq!(template(line), expected);
        }
    }
}
