//! The evaluation methods of the flag SDKs, and the names that teams give their own.

use crate::spelling::{is_one_of, subwords};
use crate::syntax::{Call, Language, Node, contains_any, listed, words};

/// A function that returns a flag's value and has no other effect, written `[RECEIVER.]NAME[:POSITION]`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Wrapper {
    pub(crate) receiver: Option<String>,
    pub(crate) name: String,
    /// Of the key among the arguments, from 0.
    pub(crate) position: usize,
}

impl std::str::FromStr for Wrapper {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let invalid = || {
            "expected a function name and optionally the key's position from 0, as in isOn or flags.Enabled:1"
                .to_owned()
        };
        let text = text.replace("::", ".");
        let (path, position) = text.split_once(':').unwrap_or((&text, "0"));
        if !path.split('.').all(|part| words(part).eq([part])) {
            return Err(invalid());
        }
        let mut parts = path.rsplit('.').map(str::to_owned);
        Ok(Self {
            name: parts.next().ok_or_else(invalid)?,
            receiver: parts.next(),
            position: position.parse().map_err(|_| invalid())?,
        })
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Type {
    Boolean,
    String,
    Integer,
    Long,
    Float,
    Object,
    #[default]
    Any,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Method {
    /// Of the key among the arguments.
    pub position: usize,
    pub value: Type,
    /// The call returns an object that has the value in this field.
    pub field: Option<&'static str>,
    /// Returns `(value, error)` in Go or a `Result` in Rust.
    pub fallible: bool,
    /// Returns a promise in the JavaScript server SDKs, and a plain value in the browser SDKs.
    pub promise_on_server: bool,
    pub asynchronous: bool,
    /// Returns the opposite of the flag's value.
    pub negated: bool,
    /// Only a name suggests that it reads a flag.
    pub guessed: bool,
}

pub const FLAG_WORDS: &str =
    "flag feature toggle unleash launchdarkly ldclient growthbook statsig posthog flipt flipper";

fn value_type(name: &str) -> Option<Type> {
    Some(match name {
        "bool" | "boolean" => Type::Boolean,
        "str" | "string" => Type::String,
        "int" | "integer" => Type::Integer,
        "number" | "float" | "float64" | "double" => Type::Float,
        "object" | "struct" | "json" | "jsonvalue" => Type::Object,
        _ => return None,
    })
}

/// Whether the name or the declaration of a receiver contains one of the hints.
pub fn suggests(node: Node<'_>, hints: &str) -> bool {
    let name = node
        .call()
        .map(|call| call.name)
        .or(node.member().map(|(_, name)| name))
        .unwrap_or(node);

    contains_any(name.text(), hints)
        || node
            .call()
            .and_then(|call| call.receiver)
            .is_some_and(|receiver| contains_any(receiver.text(), hints))
        || name
            .declaration()
            .is_some_and(|declaration| match declaration.import() {
                Some((module, _)) => contains_any(module, hints),
                None => {
                    let holder = declaration
                        .declarator()
                        .or_parent("field_declaration local_variable_declaration");
                    holder
                        .text()
                        .split(['(', '{'])
                        .next()
                        .is_some_and(|head| contains_any(head, hints))
                }
            })
}

/// Recognizes an SDK call. Names that other libraries use too need a receiver that looks like a flag client.
pub fn method(call: &Call<'_>) -> Option<Method> {
    let tree = call.name.tree;
    let count = call.arguments.len();
    let go = tree.language == Language::Go;
    let rust = tree.language == Language::Rust;
    let spelled = call.name.text().replace('_', "").to_ascii_lowercase();
    let name = spelled.trim_end_matches("async");
    let plain = Method {
        asynchronous: name != spelled,
        ..Method::default()
    };

    let on_client = || {
        let subject = call.receiver.unwrap_or(call.name);
        suggests(subject, FLAG_WORDS)
            || suggests(subject, "client")
            || words(subject.text()).any(|word| listed("ld ff", word))
    };

    if let Some(method) = vendor_method(call, name, plain) {
        return Some(method);
    }
    match name {
        "isenabled" | "isenabledstr" => {
            return on_client().then_some(Method {
                value: Type::Boolean,
                ..plain
            });
        }
        "getvariant" | "getvariantstr" | "usevariant" => {
            return on_client().then_some(Method {
                value: Type::String,
                field: Some("name"),
                ..plain
            });
        }
        "useflag" | "usesuspenseflag" if count > 1 => {
            return Some(Method {
                field: Some("value"),
                ..plain
            });
        }
        "useflag" => {
            return Some(Method {
                value: Type::Boolean,
                ..plain
            });
        }
        _ => {}
    }

    let field = name.contains("detail").then_some("value");
    let promise_on_server = tree.language == Language::Script && !name.starts_with("use");
    if let Some((prefix, suffix)) = name.split_once("variation") {
        if !matches!(suffix, "" | "detail" | "ctx" | "detailctx") {
            return None;
        }
        let value = if prefix.is_empty() && on_client() {
            Type::Any
        } else {
            value_type(prefix.trim_start_matches("use"))?
        };

        let position = usize::from(rust && count > 2 || suffix.ends_with("ctx"));
        return Some(Method {
            position,
            value,
            field,
            fallible: go,
            promise_on_server,
            ..plain
        });
    }

    let stem = name.trim_end_matches("details").trim_end_matches("value");
    let widened = |value| {
        if value == Type::Integer && (go || rust) {
            Type::Long
        } else {
            value
        }
    };

    if go {
        let value = widened(value_type(stem)?);
        let matches = count >= 3
            && call.arguments.first()?.string().is_none()
            && (on_client() || stem != name && count > 3)
            && (stem != name || count > 3);

        return matches.then_some(Method {
            position: 1,
            value,
            field,
            fallible: stem != name,
            ..plain
        });
    }

    let provider = stem.strip_prefix("resolve").filter(|_| rust);
    let kind = provider
        .or(stem.strip_prefix("get"))
        .or_else(|| stem.strip_prefix("use")?.strip_suffix("flag"))?;
    let value = widened(value_type(kind)?);
    let field = field.or(provider.map(|_| "value"));
    let matches = stem != name
        && count >= 2
        && (on_client()
            || call.receiver.is_some_and(|receiver| {
                !suggests(receiver, "config json pref setting propert")
                    && (value == Type::Boolean
                        || contains_any(&tree.text, "openfeature open_feature"))
            }));

    matches.then_some(Method {
        value,
        field,
        fallible: rust,
        promise_on_server,
        ..plain
    })
}

/// GrowthBook, Flipt, Statsig, Split and PostHog.
fn vendor_method(call: &Call<'_>, name: &str, plain: Method) -> Option<Method> {
    let is_on = |hints| suggests(call.receiver.unwrap_or(call.name), hints);
    let boolean = Method {
        value: Type::Boolean,
        ..plain
    };

    let go = call.name.language() == Language::Go;

    // The server SDKs take the user first.
    let after_user = usize::from(
        call.arguments
            .get(1)
            .is_some_and(|second| !second.is("object dictionary")),
    );

    Some(match name {
        "ison" | "isoff" if is_on("growthbook gb") => Method {
            negated: name == "isoff",
            ..boolean
        },
        "usefeatureison" | "usefeatureflagenabled" | "usegatevalue" | "usefliptboolean" => boolean,
        // Flagsmith's method of this name takes no default, and reads a value that is imported as a flag of its own.
        "getfeaturevalue" if call.arguments.len() > 1 || is_on("growthbook gb") => plain,
        "usefeaturevalue" => plain,
        "evalfeature" => Method {
            position: usize::from(go),
            field: Some("value"),
            ..plain
        },
        "checkgate" | "checkgatesync" => Method {
            position: after_user,
            promise_on_server: name == "checkgate",
            ..boolean
        },
        "usegate" | "usefeaturegate" | "getfeaturegate" if is_on("statsig") => Method {
            position: after_user,
            field: Some("value"),
            ..boolean
        },
        "gettreatment" | "treatment" if name != "treatment" || go && is_on("split") => Method {
            position: after_user,
            value: Type::String,
            ..plain
        },
        "isfeatureenabled" | "featureenabled" | "getfeatureflag" if is_on("posthog") => Method {
            value: if name == "getfeatureflag" {
                Type::Any
            } else {
                Type::Boolean
            },
            fallible: go,
            asynchronous: call.name.language() == Language::Script && after_user == 1,
            ..plain
        },
        "usefeatureflagvariantkey" | "usefliptvariant" => Method {
            value: Type::String,
            ..plain
        },
        "evaluateboolean" | "boolean" if is_on("flipt") || name != "boolean" && is_on("client") => {
            Method {
                position: usize::from(go),
                field: Some("enabled"),
                ..boolean
            }
        }
        "evaluatevariant" | "variant" if is_on("flipt") || name != "variant" && is_on("client") => {
            Method {
                position: usize::from(go),
                value: Type::String,
                field: Some("variantKey"),
                ..plain
            }
        }
        _ => return None,
    })
}

/// Whether a call reads a Flagsmith flag's value, which is separate from whether the flag is enabled.
pub fn reads_flagsmith_value(call: &Call<'_>) -> bool {
    let name = call.name.text().replace('_', "").to_ascii_lowercase();
    matches!(name.as_str(), "getfeaturevalue" | "getvalue")
        && contains_any(&call.name.tree.text, "flagsmith")
        || name == "getfeaturevalue" && call.arguments.len() == 1
}

/// Recognizes a function that reads a flag by its name, such as `isFeatureEnabled`, `has_feature` or `flags.Bool`.
pub fn conventional(call: &Call<'_>) -> Option<Method> {
    conventional_for(call, &|| false)
}

/// With a known key among its arguments, `isEnabled` needs no further sign.
pub fn conventional_for(call: &Call<'_>, names_known_key: &dyn Fn() -> bool) -> Option<Method> {
    const ANSWERS: &str = "is has enabled active on bool boolean disabled off";
    const OTHERS: &str = "use get check lookup feature features flag flags flagged toggle toggled switch gate experiment value \
        for by in current cached async sync variation ld user org organization team account tenant project workspace";
    let name = call.name.text();
    let has = |list| subwords(name).any(|word| is_one_of(list, word));

    // One word of the team's own may qualify it, as in `useUiFlag`.
    let own_words = subwords(name)
        .filter(|word| !is_one_of(ANSWERS, word) && !is_one_of(OTHERS, word))
        .count();
    let is_named = own_words == 0
        || own_words == 1
            && name.starts_with("use")
            && (name.ends_with("Flag") || name.ends_with("Toggle"));

    let is_setter = name.starts_with("toggle") && !has("enabled is");
    if !is_named
        || is_setter
        || name.contains('$')
        || call.arguments.is_empty() && call.receiver.is_none()
    {
        return None;
    }

    let is_about_flags = has("feature flag toggle switch gate experiment")
        || call
            .receiver
            .is_some_and(|receiver| suggests(receiver, FLAG_WORDS))
        || call.arguments.iter().any(|key| {
            key.member()
                .is_some_and(|(owner, _)| contains_any(owner.text(), FLAG_WORDS))
        });

    (is_about_flags || has("enabled") && names_known_key()).then(|| Method {
        value: if has(ANSWERS) && name != "has" {
            Type::Boolean
        } else {
            Type::Any
        },
        negated: has("disabled off"),
        asynchronous: has("async"),
        guessed: true,
        ..Method::default()
    })
}

/// The argument that holds the key, given by position or by one of the keywords.
pub fn key_argument<'t>(call: &Call<'t>, position: usize, keywords: &str) -> Option<Node<'t>> {
    let mut named = call
        .arguments
        .iter()
        .filter(|node| node.is("keyword_argument"));

    match named.find(|node| {
        node.first()
            .is_some_and(|name| listed(keywords, name.text()))
    }) {
        Some(argument) => argument.field("value"),
        None => {
            let argument = call
                .arguments
                .get(position)
                .copied()
                .filter(|node| !node.is("keyword_argument"))?;

            // Flipt and PostHog's Go SDK take a request object.
            let request = if argument.is("unary_expression") {
                argument.first()?
            } else {
                argument
            };

            let fields = request.token("literal_value").unwrap_or(request).children();
            let field = fields
                .filter(|field| field.is("pair keyed_element"))
                .find(|field| {
                    field
                        .first()
                        .is_some_and(|name| listed("flagKey FlagKey flag_key Key", name.text()))
                });

            let value = field.and_then(|field| field.field("value"));
            Some(value.map_or(argument, |value| {
                value
                    .first()
                    .filter(|_| value.is("literal_element"))
                    .unwrap_or(value)
            }))
        }
    }
}

pub const KEY_KEYWORDS: &str = "key flag flag_key flag_name feature feature_name name";
