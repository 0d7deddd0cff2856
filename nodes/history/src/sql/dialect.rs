//! Expressions in DuckDB's and ClickHouse's SQL. All text passes through [`Dialect::literal`].

use featureops_evaluation::events::VALUE;
use featureops_evaluation::yes_or_no;
use featureops_proto::internal::value::string_of;
use featureops_proto::v1::Condition;
use featureops_proto::v1::condition::Operator;
use featureops_values::json::Json;
use prost_types::Value;
use prost_types::value::Kind;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Dialect {
    DuckDb,
    ClickHouse,
}

/// A property in a column of JSON.
#[derive(Clone, Copy)]
pub(super) struct Property<'a> {
    pub dialect: Dialect,
    pub column: &'a str,
    pub name: &'a str,
}

pub(super) fn joined(parts: impl Iterator<Item = String>, word: &str, none: &str) -> String {
    let parts: Vec<String> = parts.collect();
    if parts.is_empty() {
        none.to_owned()
    } else {
        format!("({})", parts.join(&format!(" {word} ")))
    }
}

impl Dialect {
    pub(super) fn pick<T>(self, duckdb: T, clickhouse: T) -> T {
        if self == Self::DuckDb {
            duckdb
        } else {
            clickhouse
        }
    }

    pub(super) fn literal(self, text: &str) -> String {
        match self {
            Self::DuckDb if text.contains('\0') => joined(
                text.split('\0').map(|part| self.literal(part)),
                "|| chr(0) ||",
                "",
            ),
            Self::DuckDb => format!("'{}'", text.replace('\'', "''")),
            Self::ClickHouse => {
                format!(
                    "'{}'",
                    text.replace('\\', "\\\\")
                        .replace('\'', "\\'")
                        .replace('\0', "\\0")
                )
            }
        }
    }

    pub(super) fn files(self, root: &str, table: &str) -> String {
        let pattern = self.literal(&format!(
            "{}/{table}/*/*.parquet",
            root.trim_end_matches('/')
        ));
        match self {
            Self::DuckDb => format!("read_parquet({pattern})"),
            Self::ClickHouse if root.contains("://") => format!("s3({pattern}, 'Parquet')"),
            Self::ClickHouse => format!("file({pattern}, 'Parquet')"),
        }
    }

    pub(super) fn milliseconds(self, column: &str) -> String {
        format!(
            "{}({column})",
            self.pick("epoch_ms", "toUnixTimestamp64Milli")
        )
    }

    pub(super) fn divide(self, number: &str, by: i64) -> String {
        self.pick(
            format!("({number} // {by})"),
            format!("intDiv({number}, {by})"),
        )
    }

    pub(super) fn double(self, number: &str) -> String {
        self.pick(
            format!("cast({number} as double)"),
            format!("toFloat64({number})"),
        )
    }

    /// Null if the text holds no such number.
    pub(super) fn parse(self, text: &str, is_integer: bool) -> String {
        let (duckdb, clickhouse) = if is_integer {
            ("bigint", "toInt64OrNull")
        } else {
            ("double", "toFloat64OrNull")
        };
        self.pick(
            format!("try_cast({text} as {duckdb})"),
            format!("{clickhouse}(trimBoth({text}))"),
        )
    }
}

impl Property<'_> {
    fn call(self, duckdb: &str, clickhouse: &str) -> String {
        let pointer = format!("/{}", self.name.replace('~', "~0").replace('/', "~1"));
        let name = self.dialect.literal(self.dialect.pick(&pointer, self.name));
        format!(
            "{}({}, {name})",
            self.dialect.pick(duckdb, clickhouse),
            self.column
        )
    }

    fn is(self, duckdb: &str, clickhouse: &str) -> String {
        format!(
            "{} in ({})",
            self.call("json_type", "JSONType"),
            self.dialect.pick(duckdb, clickhouse)
        )
    }

    /// Each of these is null for a value of another type.
    pub fn text(self) -> String {
        format!(
            "case when {} then {} end",
            self.is("'VARCHAR'", "'String'"),
            self.call("json_extract_string", "JSONExtractString")
        )
    }

    fn raw(self) -> String {
        self.call("json_extract_string", "JSONExtractRaw")
    }

    fn number(self) -> String {
        let event_value_case = if self.name == VALUE && self.column.ends_with("properties") {
            format!(" when not {} then e.value", self.exists())
        } else {
            String::new()
        };
        format!(
            "case when {} then {}{event_value_case} end",
            self.is(
                "'BIGINT', 'UBIGINT', 'DOUBLE'",
                "'Int64', 'UInt64', 'Double'"
            ),
            self.dialect.parse(&self.raw(), false)
        )
    }

    fn boolean(self) -> String {
        format!(
            "case when {} then {} end",
            self.is("'BOOLEAN'", "'Bool'"),
            self.raw()
        )
    }

    fn exists(self) -> String {
        format!(
            "(coalesce({}, {null}) <> {null})",
            self.call("json_type", "JSONType"),
            null = self.dialect.pick("'NULL'", "'Null'")
        )
    }

    /// A number, or text that holds a finite one.
    fn numeric(self) -> String {
        let parsed = self.dialect.parse(&self.text(), false);
        let is_finite = self.dialect.pick("isfinite", "isFinite");
        format!(
            "coalesce({}, case when {is_finite}({parsed}) then {parsed} end)",
            self.number()
        )
    }

    /// Whether it is the boolean or the number that stands for yes, or for no.
    fn is_typed_as(self, is_yes: bool) -> String {
        format!(
            "{} = '{is_yes}' or {} = {}",
            self.boolean(),
            self.number(),
            u8::from(is_yes)
        )
    }

    /// Whether it stands for yes, or for no, in any type and spelling.
    fn means(self, is_yes: bool) -> String {
        let words = yes_or_no::spellings(is_yes).join("', '");

        format!(
            "{} or lower({}) in ('{words}')",
            self.is_typed_as(is_yes),
            self.text()
        )
    }

    /// As a metric's value, which may also be yes or no.
    pub fn as_value(self) -> String {
        let boolean = format!(
            "case when {} then 1 when {} then 0 end",
            self.means(true),
            self.means(false)
        );
        format!(
            "coalesce({}, {})",
            self.numeric(),
            self.dialect.double(&boolean)
        )
    }

    /// As a segment's label.
    pub fn as_label(self) -> String {
        let number = self.is(
            "'BIGINT', 'UBIGINT', 'DOUBLE', 'BOOLEAN'",
            "'Int64', 'UInt64', 'Double', 'Bool'",
        );
        format!(
            "coalesce(nullif({}, ''), case when {number} then {} end)",
            self.text(),
            self.raw()
        )
    }

    fn equals(self, value: &Value) -> String {
        let exactly = self.equals_exactly(value);

        match (yes_or_no::of_value(value), string_of(value)) {
            (None, _) => exactly,
            (Some(is_yes), Some(_)) => format!("({exactly} or {})", self.is_typed_as(is_yes)),
            (Some(is_yes), None) => format!("({exactly} or {})", self.means(is_yes)),
        }
    }

    fn equals_exactly(self, value: &Value) -> String {
        match &value.kind {
            Some(Kind::StringValue(text)) => {
                let number = text
                    .parse::<f64>()
                    .ok()
                    .filter(|number| number.is_finite() && number.to_string() == *text);

                let or_number = number
                    .map(|number| format!(" or {} = {number:e}", self.number()))
                    .unwrap_or_default();
                format!(
                    "({} = {}{or_number})",
                    self.text(),
                    self.dialect.literal(text)
                )
            }
            Some(Kind::NumberValue(number)) => format!("{} = {number:e}", self.numeric()),
            Some(Kind::BoolValue(value)) => format!("{} = '{value}'", self.boolean()),
            _ => "false".to_owned(),
        }
    }

    fn in_list(self, value: &Value) -> String {
        let dialect = self.dialect;
        let element = dialect.literal(&serde_json::to_string(&Json(value)).unwrap_or_default());
        let list = self.call("json_extract", "JSONExtractArrayRaw");
        let in_list = dialect.pick(
            format!("json_contains({list}, {element})"),
            format!("has({list}, {element})"),
        );
        format!("({} and {in_list})", self.is("'ARRAY'", "'Array'"))
    }

    /// `whole`, or for a name with a dot also `of_items` if the value is a list.
    fn or_items(self, whole: String, of_items: impl FnOnce() -> String) -> String {
        if !self.name.contains('.') {
            return whole;
        }
        format!(
            "(coalesce({whole}, false) or ({} and {}))",
            self.is("'ARRAY'", "'Array'"),
            of_items()
        )
    }

    /// The largest or the smallest number in a list.
    fn extreme(self, is_largest: bool) -> String {
        let (duckdb, clickhouse) = if is_largest {
            ("list_max", "arrayMax")
        } else {
            ("list_min", "arrayMin")
        };
        let list = self.call("json_extract", "JSONExtractArrayRaw");
        self.dialect.pick(
            format!("{duckdb}(try_cast({list} as double[]))"),
            format!("{clickhouse}(arrayMap(x -> toFloat64OrNull(x), {list}))"),
        )
    }

    /// Whether a text in a list starts or ends with a part. In compact JSON, only an item's own quote follows a bracket or comma.
    fn has_item_with(self, part: &str, is_start: bool) -> String {
        let quoted = serde_json::to_string(part).unwrap_or_default();
        let needles = match is_start {
            true => ["[", ","]
                .map(|before| format!("{before}{}", quoted.strip_suffix('"').unwrap_or_default())),
            false => ["]", ","]
                .map(|after| format!("{}{after}", quoted.strip_prefix('"').unwrap_or_default())),
        };
        let find = self.dialect.pick("strpos", "position");
        let raw = self.raw();
        joined(
            needles
                .iter()
                .map(|needle| format!("{find}({raw}, {}) > 0", self.dialect.literal(needle))),
            "or",
            "",
        )
    }

    fn contains(self, value: &Value) -> String {
        let dialect = self.dialect;
        let in_list = self.in_list(value);
        match &value.kind {
            Some(Kind::StringValue(text)) => {
                format!(
                    "{in_list} or {}({}, {}) > 0",
                    dialect.pick("strpos", "position"),
                    self.text(),
                    dialect.literal(text)
                )
            }
            _ => in_list,
        }
    }

    /// Never null, so that a negation holds for a missing value as it does in a flag's rule.
    pub fn condition(self, condition: &Condition) -> String {
        let dialect = self.dialect;
        let first = condition
            .values
            .first()
            .and_then(|value| value.kind.as_ref());

        let compare = |sign: &str| match first {
            Some(Kind::NumberValue(number)) => self
                .or_items(format!("{} {sign} {number:e}", self.numeric()), || {
                    format!("{} {sign} {number:e}", self.extreme(sign.starts_with('>')))
                }),
            _ => "false".to_owned(),
        };

        let affix = |duckdb: &str, clickhouse: &str, is_start: bool| {
            let texts = condition.values.iter().filter_map(string_of);
            let tests = texts.map(|text| {
                let whole = format!(
                    "{}({}, {})",
                    dialect.pick(duckdb, clickhouse),
                    self.text(),
                    dialect.literal(text)
                );

                self.or_items(whole, || self.has_item_with(text, is_start))
            });

            joined(tests, "or", "false")
        };

        let operator = condition.operator();
        let holds = match operator {
            Operator::Equals | Operator::NotEquals | Operator::In | Operator::NotIn => joined(
                condition
                    .values
                    .iter()
                    .map(|value| self.or_items(self.equals(value), || self.in_list(value))),
                "or",
                "false",
            ),
            Operator::Less => compare("<"),
            Operator::LessOrEqual => compare("<="),
            Operator::Greater => compare(">"),
            Operator::GreaterOrEqual => compare(">="),
            Operator::StartsWith => affix("starts_with", "startsWith", true),
            Operator::EndsWith => affix("ends_with", "endsWith", false),
            Operator::Contains => joined(
                condition.values.iter().map(|value| self.contains(value)),
                "or",
                "false",
            ),
            Operator::Exists | Operator::NotExists => {
                format!("{} or {} is not null", self.exists(), self.number())
            }
            Operator::InSegment
            | Operator::NotInSegment
            | Operator::Unspecified
            | Operator::Matches
            | Operator::InNetwork
            | Operator::InBuckets => "false".to_owned(),
        };

        let negation = if matches!(
            operator,
            Operator::NotEquals | Operator::NotIn | Operator::NotExists
        ) {
            "not "
        } else {
            ""
        };

        format!("({negation}coalesce({holds}, false))")
    }
}
