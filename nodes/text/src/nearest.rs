//! The known word nearest to a mistyped one, for errors that name the fix.

/// The known word within a third of its length in edits, if any; ties go to the first.
#[must_use]
pub fn nearest<'a>(word: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    known
        .into_iter()
        .map(|candidate| (distance(word, candidate), candidate))
        .filter(|(distance, candidate)| *distance <= candidate.chars().count().max(3) / 3)
        .min_by_key(|(distance, _)| *distance)
        .map(|(_, candidate)| candidate)
}

/// The known name of which an unknown one is a slip: it differs in letter case, in separators, or by one edit.
///
/// This is stricter than [`nearest`], because it doubts a name that may be right. Names of a series, such as `step-1` and
/// `step-2` or `plan-a` and `plan-b`, are no slips of each other.
#[must_use]
pub fn misspelt<'a>(name: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    const MIN_LETTERS: usize = 4;
    let plain = |word: &str| word.to_lowercase().replace(['-', '_', ' ', '.'], "");
    let stem = |word: &str| {
        let words = word.split(['-', '_', ' ', '.']);
        let long: String = words.filter(|word| word.len() > 1).collect();
        long.replace(|letter: char| letter.is_ascii_digit(), "")
    };

    let wanted = plain(name);
    let edits = |candidate: &'a str| {
        let other = plain(candidate);
        if other == wanted {
            return Some((0, candidate));
        }
        let is_slip = other.len().max(wanted.len()) >= MIN_LETTERS
            && distance(&wanted, &other) == 1
            && stem(name) != stem(candidate);
        is_slip.then_some((1, candidate))
    };

    let others = known.into_iter().filter(|candidate| *candidate != name);
    let best = others.filter_map(edits).min_by_key(|(edits, _)| *edits);
    best.map(|(_, candidate)| candidate)
}

/// `did you mean 'x'?` when something is near, else the list of what is known.
#[must_use]
pub fn suggestion(word: &str, known: &[&str]) -> String {
    match nearest(word, known.iter().copied()) {
        Some(near) => format!("did you mean '{near}'?"),
        None => format!("known: {}", known.join(", ")),
    }
}

/// Edits between two words, a swap of neighbours counting as one (optimal string alignment), over their first 64 characters.
#[must_use]
pub fn distance(a: &str, b: &str) -> usize {
    let [a, b] = [a, b].map(|word| word.chars().take(64).collect::<String>());
    strsim::osa_distance(&a, &b)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distance_counts_edits() {
        for (left, right, expected) in [
            ("", "abc", 3),
            ("kitten", "sitting", 3),
            ("listen", "listen", 0),
            ("lisetn", "listen", 1),
        ] {
            assert_eq!(distance(left, right), expected, "{left} to {right}");
        }
    }

    #[test]
    fn a_slip_is_told_from_a_new_name() {
        let known = ["country", "appVersion", "device", "step-1", "plan-a", "os"];
        for (slip, meant) in [
            ("contry", "country"),
            ("Country", "country"),
            ("app_version", "appVersion"),
            ("devcie", "device"),
        ] {
            assert_eq!(misspelt(slip, known), Some(meant));
        }
        for new in ["country", "service", "step-2", "plan-b", "device2", "ios"] {
            assert_eq!(misspelt(new, known), None, "{new}");
        }
    }

    #[test]
    fn the_nearest_is_found_and_nonsense_is_not_guessed() {
        let known = ["server", "environment", "principal", "request_timeout"];
        assert_eq!(nearest("sevrer", known), Some("server"));
        assert_eq!(nearest("request-timeout", known), Some("request_timeout"));
        assert_eq!(nearest("enviroment", known), Some("environment"));
        assert_eq!(nearest("zzz", known), None);
        assert_eq!(suggestion("zzz", &["a", "b"]), "known: a, b");
    }
}
