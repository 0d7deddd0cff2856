//! The segment `browser`, from the user agent that OpenTelemetry's HTTP instrumentation records.

/// The name of the segment.
pub const SEGMENT: &str = "browser";
/// The attributes that hold a user agent, today and in older conventions.
pub const USER_AGENT: [&str; 2] = ["user_agent.original", "http.user_agent"];

/// Most browsers also name those that they descend from, so the order matters.
const FAMILIES: [(&str, &[&str]); 7] = [
    ("bot", &["bot/", "Bot/", "spider", "crawler", "Headless"]),
    ("edge", &["Edg/", "Edge/", "EdgA/", "EdgiOS/"]),
    ("opera", &["OPR/", "Opera"]),
    ("samsung", &["SamsungBrowser/"]),
    ("firefox", &["Firefox/", "FxiOS/"]),
    ("chrome", &["Chrome/", "CriOS/"]),
    ("safari", &["Safari/"]),
];

/// One of a few fixed names, so that user agents cannot use up the room for segments.
pub fn family(user_agent: &str) -> &'static str {
    FAMILIES
        .iter()
        .find(|(_, marks)| marks.iter().any(|mark| user_agent.contains(mark)))
        .map_or("other", |(name, _)| name)
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_browser_is_not_taken_for_its_ancestors() {
        let chrome = "Mozilla/5.0 (X11; Linux x86_64) AppleWebKit/537.36 (KHTML, like Gecko) Chrome/126.0.0.0 Safari/537.36";
        let safari = "Mozilla/5.0 (iPhone) AppleWebKit/605.1.15 (KHTML, like Gecko) Version/17.5 Mobile/15E148 Safari/604.1";
        assert_eq!(super::family(chrome), "chrome");
        assert_eq!(super::family(&format!("{chrome} Edg/126.0.0.0")), "edge");
        assert_eq!(super::family(&format!("{chrome} Googlebot/2.1")), "bot");
        assert_eq!(super::family(safari), "safari");
        assert_eq!(super::family("curl/8.5.0"), "other");
    }
}
