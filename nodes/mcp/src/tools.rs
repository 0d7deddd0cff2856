//! The tools, and the request that each one makes.

use featureops_proto::internal::flag::start_off;
use featureops_proto::internal::names as resource_names;
use featureops_proto::v1::Flag;
use featureops_text::format::value_of_json;
use rmcp::model::{JsonObject, ToolAnnotations};
use serde_json::{Value, json};

use crate::catalogue;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    None,
    Adds,
    MovesTraffic,
}

/// How a tool runs. `calls::run` has the code for each handler.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Handler {
    /// Calls the tool's method, and returns the reply as it is.
    Call,
    /// Asks a question in English, and returns only the answer.
    Answer,
    /// Plans a change from operations or from a sentence.
    Change(Delivery),
    CreateFlag,
    /// Cancels a change request, if the agent is its author.
    Withdraw,
    /// Analyzes an experiment as a whole, or by an attribute.
    Analyze,
    AssessImpact,
    /// Returns only the flags that may be removed.
    StaleFlags,
    /// Lists change requests with their comments.
    ListChanges,
    DescribeOperations,
    /// Reads code to build a patch that removes a flag.
    RemovalTask,
    /// Reads code to see whether a flag is gone.
    CheckRemoval,
}

/// What becomes of a planned change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Delivery {
    /// Nothing is stored.
    Preview,
    /// It waits for a person's approval.
    Queue,
    /// It takes effect at once, if this server may apply changes in its environment.
    Apply,
    /// It takes effect at once in any environment, because a new flag changes nothing for users.
    Create,
}

struct Parameter {
    name: &'static str,
    /// A JSON Schema type, whose arrays hold strings; or `operations`; or `values`, which may also be numbers or objects.
    /// Some models refuse a schema with a union of types, so that of `values` names only strings.
    kind: &'static str,
    description: &'static str,
    is_required: bool,
}

const fn required(name: &'static str, kind: &'static str, description: &'static str) -> Parameter {
    Parameter {
        name,
        kind,
        description,
        is_required: true,
    }
}

const fn optional(name: &'static str, kind: &'static str, description: &'static str) -> Parameter {
    Parameter {
        name,
        kind,
        description,
        is_required: false,
    }
}

struct Arguments {
    parent: String,
    values: JsonObject,
}

impl Arguments {
    fn get(&self, name: &str) -> Option<&Value> {
        self.values.get(name)
    }

    fn text(&self, name: &str) -> &str {
        self.get(name).and_then(Value::as_str).unwrap_or_default()
    }

    /// The resource name for the argument `flag` or `experiment`.
    fn resource(&self, name: &str) -> String {
        format!("{}/{name}s/{}", self.parent, self.text(name))
    }

    /// The request of `find_experiments`. A value that is no date or no choice is passed on, so that its error names it.
    fn experiment_query(&self) -> Value {
        let choice = |name| self.get(name).map(|_| self.text(name).to_uppercase());
        let time = |name| {
            let text = self.get(name).map(|_| self.text(name))?;
            let moment = featureops_text::span::parse_moment(text);
            Some(moment.map_or_else(|_| text.to_owned(), |moment| moment.to_string()))
        };

        let has_metric = self.get("metric").or(self.get("direction")).is_some();
        let metric = json!({"metric": self.text("metric"), "direction": choice("direction")});
        let filter = json!({
            "topic": self.text("topic"),
            "start_time": time("since"),
            "end_time": time("until"),
            "moment": "ENDED",
            "author": self.text("author"),
            "metrics": Vec::from_iter(has_metric.then_some(metric)),
            "outcomes": Vec::from_iter(choice("outcome")),
            "shipped": self.get("shipped"),
        });

        json!({"parent": self.parent, "filter": filter, "order": choice("order"), "offset": self.get("offset")})
    }

    /// For a request whose fields are the arguments.
    fn with_parent(&self) -> Value {
        let mut fields = self.values.clone();
        fields.insert("parent".to_owned(), self.parent.clone().into());
        fields.into()
    }
}

pub struct Tool {
    pub name: &'static str,
    description: &'static str,
    pub effect: Effect,
    parameters: &'static [Parameter],
    pub method: &'static str,
    build: fn(&Arguments) -> Value,
    pub handler: Handler,
    /// Whether the reply leaves out its empty fields. Tools that were released with them keep them.
    pub omits_empty_fields: bool,
}

/// A tool that calls its method and returns the whole reply.
const PLAIN: Tool = Tool {
    name: "",
    description: "",
    effect: Effect::None,
    parameters: &[],
    method: "",
    build: |_| Value::Null,
    handler: Handler::Call,
    omits_empty_fields: false,
};

const FLAG: Parameter = required("flag", "string", "");
const EXPERIMENT: Parameter = required("experiment", "string", "");
const ENVIRONMENT: Parameter = optional("environment", "string", "");
const OPERATIONS: Parameter = optional("operations", "operations", "See describe_operations.");
const PATH: Parameter = optional("path", "string", "");
const PAGE: Parameter = optional("page_token", "string", "");

pub const TOOLS: &[Tool] = &[
    Tool {
        name: "find_flags",
        description: "Find flags by topic, state, team, owner or change date.",
        effect: Effect::None,
        parameters: &[optional(
            "query",
            "string",
            "Like \"about checkout\". Omit for all.",
        )],
        method: "AskService/Ask",
        build: |args| json!({"parent": args.parent, "text": format!("list flags {}", args.text("query")), "no_model": true}),
        ..PLAIN
    },
    Tool {
        name: "get_flag",
        description: "Get a flag's variants, rules and state.",
        effect: Effect::None,
        parameters: &[FLAG],
        method: "FlagService/GetFlag",
        build: |args| json!({"name": args.resource("flag")}),
        ..PLAIN
    },
    Tool {
        name: "explain_flag",
        description: "Explain what a user gets. Records no exposure.",
        effect: Effect::None,
        parameters: &[
            FLAG,
            required("context", "object", "targetingKey and attributes."),
        ],
        method: "EvaluationService/Explain",
        build: |args| json!({"environment": args.parent, "flag": args.text("flag"), "context": args.get("context")}),
        ..PLAIN
    },
    Tool {
        name: "propose_change",
        description: "Preview who a change affects. Stores nothing.",
        effect: Effect::None,
        parameters: &[
            OPERATIONS,
            optional("text", "string", "Or a simple change in English."),
        ],
        method: "AskService/Ask",
        build: ask,
        handler: Handler::Change(Delivery::Preview),
        ..PLAIN
    },
    Tool {
        name: "describe_operations",
        description: "List operations, or the fields of some. Example: \
                      {\"operation\":\"edit_flag\",\"name\":\"dark-mode\",\"turn_on\":{\"conditions\":\"plan = \\\"pro\\\"\",\"basis_points\":\"25%\"}}",
        effect: Effect::None,
        parameters: &[optional("names", "array", "Like edit_flag.")],
        method: "",
        build: |args| json!(args.get("names")),
        handler: Handler::DescribeOperations,
        ..PLAIN
    },
    Tool {
        name: "ask",
        description: "Ask about experiments, incidents, decisions, approvals, usage, segments or changes.",
        effect: Effect::None,
        parameters: &[required("text", "string", "Like \"what changed today?\".")],
        method: "AskService/Ask",
        build: ask,
        handler: Handler::Answer,
        omits_empty_fields: true,
    },
    Tool {
        name: "list_metrics",
        description: "List metrics.",
        effect: Effect::None,
        parameters: &[PAGE],
        method: "MetricService/ListMetrics",
        build: Arguments::with_parent,
        omits_empty_fields: true,
        ..PLAIN
    },
    Tool {
        name: "list_changes",
        description: "List change requests, newest first.",
        effect: Effect::None,
        parameters: &[optional("flag", "string", ""), PAGE],
        method: "ChangeService/ListChanges",
        build: |args| json!({"parent": args.parent, "flag": args.text("flag"), "page_token": args.text("page_token"), "page_size": 10}),
        handler: Handler::ListChanges,
        omits_empty_fields: true,
    },
    Tool {
        name: "get_incident",
        description: "Get an incident's findings and suspects.",
        effect: Effect::None,
        parameters: &[required("incident", "string", "")],
        method: "IncidentService/GetIncident",
        build: |args| json!({"name": args.resource("incident")}),
        omits_empty_fields: true,
        ..PLAIN
    },
    Tool {
        name: "create_flag",
        description: "Create a new flag that is off, or serves its first value.",
        effect: Effect::Adds,
        parameters: &[
            FLAG,
            optional(
                "variants",
                "values",
                "Values, default first. Omit for a boolean.",
            ),
            optional("json", "boolean", "The values are JSON."),
            optional("description", "string", ""),
            optional("owner", "string", ""),
            optional("tags", "array", ""),
            optional("everywhere", "boolean", ""),
        ],
        method: "AskService/ApplyPlan",
        build: new_flag,
        handler: Handler::CreateFlag,
        omits_empty_fields: true,
    },
    Tool {
        name: "queue_change",
        description: "Store a change until a person approves it.",
        effect: Effect::Adds,
        parameters: &[
            OPERATIONS,
            optional("text", "string", "Or a simple change in English."),
            optional("reason", "string", ""),
            optional("confirm", "boolean", ""),
        ],
        method: "AskService/Ask",
        build: ask,
        handler: Handler::Change(Delivery::Queue),
        omits_empty_fields: true,
    },
    Tool {
        name: "apply_change",
        description: "Like queue_change, but at once, where this server allows it.",
        effect: Effect::MovesTraffic,
        parameters: &[
            OPERATIONS,
            optional("text", "string", "Instead of operations."),
            optional("reason", "string", ""),
            optional("confirm", "boolean", ""),
        ],
        method: "AskService/Ask",
        build: ask,
        handler: Handler::Change(Delivery::Apply),
        omits_empty_fields: true,
    },
    Tool {
        name: "withdraw_change",
        description: "Withdraw your queued change.",
        effect: Effect::Adds,
        parameters: &[required("change", "string", "")],
        method: "ChangeService/CancelChange",
        build: |args| json!({"name": resource_names::child(&args.parent, "changes", featureops_text::format::key_of(args.text("change")))}),
        handler: Handler::Withdraw,
        omits_empty_fields: true,
    },
    Tool {
        name: "get_rollout",
        description: "Get a flag's rollout, and what it waits for.",
        effect: Effect::None,
        parameters: &[FLAG],
        method: "RolloutService/GetRollout",
        build: |args| json!({"name": resource_names::child(&args.parent, "rollouts", args.text("flag"))}),
        omits_empty_fields: true,
        ..PLAIN
    },
    Tool {
        name: "compare_environments",
        description: "List flags that differ from another environment.",
        effect: Effect::None,
        parameters: &[required("other", "string", "")],
        method: "AskService/Ask",
        build: |args| json!({"parent": args.parent, "text": format!("compare with the \"{}\" environment", args.text("other")), "no_model": true}),
        handler: Handler::Answer,
        ..PLAIN
    },
    Tool {
        name: "get_removal_task",
        description: "Get a task and patch to remove a flag from code.",
        effect: Effect::None,
        parameters: &[FLAG, PATH],
        method: "StaleFlagService/ExplainStaleFlag",
        build: |args| json!({"name": args.resource("flag")}),
        handler: Handler::RemovalTask,
        ..PLAIN
    },
    Tool {
        name: "check_removal",
        description: "Check whether a flag is gone from code.",
        effect: Effect::None,
        parameters: &[FLAG, PATH],
        method: "",
        build: |_| Value::Null,
        handler: Handler::CheckRemoval,
        ..PLAIN
    },
    Tool {
        name: "write_runbook",
        description: "Get a flag's runbook in Markdown.",
        effect: Effect::None,
        parameters: &[FLAG],
        method: "AskService/Ask",
        build: |args| json!({"parent": args.parent, "text": format!("runbook for \"{}\"", args.text("flag")), "no_model": true}),
        ..PLAIN
    },
    Tool {
        name: "find_stale_flags",
        description: "List flags that are safe to remove.",
        effect: Effect::None,
        parameters: &[PAGE],
        method: "StaleFlagService/GetStaleReport",
        build: |args| json!({"parent": args.parent, "page_token": args.text("page_token"), "page_size": 1_000}),
        handler: Handler::StaleFlags,
        ..PLAIN
    },
    Tool {
        name: "assess_impact",
        description: "Get a release's reach and risk.",
        effect: Effect::None,
        parameters: &[
            FLAG,
            optional(
                "rules",
                "array",
                "All its rules, like `plan = \"pro\" -> on`. Omit for everyone.",
            ),
        ],
        method: "ImpactService/AssessImpact",
        build: |args| {
            let draft = args
                .get("rules")
                .map(|rules| json!({"flag": {"rules": rules}, "update_mask": "rules"}));
            json!({"name": args.resource("flag"), "draft": draft})
        },
        handler: Handler::AssessImpact,
        omits_empty_fields: true,
    },
    Tool {
        name: "count_events",
        description: "Count all events ever received, by name.",
        effect: Effect::None,
        parameters: &[],
        method: "HistoryService/ListEvents",
        build: Arguments::with_parent,
        omits_empty_fields: true,
        ..PLAIN
    },
    Tool {
        name: "list_teams",
        description: "List teams.",
        effect: Effect::None,
        parameters: &[],
        method: "TeamService/ListTeams",
        build: |_| json!({}),
        omits_empty_fields: true,
        ..PLAIN
    },
    Tool {
        name: "list_environments",
        description: "List environments.",
        effect: Effect::None,
        parameters: &[],
        method: "EnvironmentService/ListEnvironments",
        build: |_| json!({"page_size": 1_000}),
        omits_empty_fields: true,
        ..PLAIN
    },
    Tool {
        name: "list_experiments",
        description: "List experiments.",
        effect: Effect::None,
        parameters: &[PAGE],
        method: "ExperimentService/ListExperiments",
        build: Arguments::with_parent,
        ..PLAIN
    },
    Tool {
        name: "find_experiments",
        description: "Count, filter and rank experiments and imported results.",
        effect: Effect::None,
        parameters: &[
            optional("topic", "string", ""),
            optional("since", "string", "Earliest end date."),
            optional("until", "string", ""),
            optional("author", "string", ""),
            optional("metric", "string", ""),
            optional(
                "direction",
                "string",
                "improved, worsened, raised or lowered",
            ),
            optional("outcome", "string", "better, worse, inconclusive or mixed"),
            optional("shipped", "boolean", ""),
            optional("order", "string", "best, worst or oldest"),
            optional("offset", "integer", ""),
        ],
        method: "SummaryService/FindExperiments",
        build: Arguments::experiment_query,
        omits_empty_fields: true,
        ..PLAIN
    },
    Tool {
        name: "analyze_experiment",
        description: "Get an experiment's `result`, valid at any time. Report the headline as it is. MIXED is no win, and EARLY and BLOCKED are no verdicts.",
        effect: Effect::None,
        parameters: &[
            EXPERIMENT,
            optional("by", "string", "An attribute, for a result per value."),
        ],
        method: "Insights/AnalyzeExperiment",
        build: |args| json!({"name": args.resource("experiment"), "segments": true}),
        handler: Handler::Analyze,
        ..PLAIN
    },
    Tool {
        name: "list_incidents",
        description: "List regressions and their likely causes.",
        effect: Effect::None,
        parameters: &[optional("flag", "string", ""), PAGE],
        method: "IncidentService/ListIncidents",
        build: Arguments::with_parent,
        ..PLAIN
    },
    Tool {
        name: "search_past_experiments",
        description: "Find past experiments like a change, and forecast its result. `reading` and `measured` are findings, unless marked `early`. `shrunken` is an estimate, never a verdict.",
        effect: Effect::None,
        parameters: &[required("query", "string", "")],
        method: "MemoryService/FindSimilarExperiments",
        build: Arguments::with_parent,
        ..PLAIN
    },
    Tool {
        name: "design_experiment",
        description: "Suggest experiments for a goal.",
        effect: Effect::None,
        parameters: &[required("goal", "string", "Like \"more orders\".")],
        method: "MemoryService/DesignExperiment",
        build: Arguments::with_parent,
        ..PLAIN
    },
    Tool {
        name: "generate_variations",
        description: "Generate variations of an element.",
        effect: Effect::None,
        parameters: &[
            required("element", "string", "Like \"checkout button\"."),
            optional("current", "string", "The current text or price."),
            optional("count", "integer", "At most 20."),
            optional("max_length", "integer", ""),
            optional("banned_words", "array", ""),
            optional("claims", "array", "Facts that it may use."),
        ],
        method: "VariationService/GenerateVariations",
        build: |args| json!({"parent": args.parent, "brief": args.values}),
        ..PLAIN
    },
    Tool {
        name: "draft_experiment",
        description: "Save an A/B test on an existing flag, for a person to start.",
        effect: Effect::Adds,
        parameters: &[
            EXPERIMENT,
            FLAG,
            required("variants", "array", "Control first."),
            required("metric", "string", ""),
            required("hypothesis", "string", ""),
            optional("even_split", "boolean", "Not 80/20."),
        ],
        method: "ExperimentService/CreateExperiment",
        build: draft,
        ..PLAIN
    },
    Tool {
        name: "raise_alarm",
        description: "Report a harmful flag. From protection autonomy A3, everyone gets its safe variant at once; A2 only proposes that. Only a person can resume it.",
        effect: Effect::MovesTraffic,
        parameters: &[FLAG, required("reason", "string", "The evidence.")],
        method: "AdministrationService/RaiseAlarm",
        build: |args| json!({"name": args.resource("flag"), "source": "mcp", "reason": args.text("reason")}),
        ..PLAIN
    },
];

fn ask(args: &Arguments) -> Value {
    json!({"parent": args.parent, "text": args.text("text"), "no_model": true})
}

/// A variant has its value as its name, unless that is an object or long.
fn new_flag(args: &Arguments) -> Value {
    let name = |(at, value): (usize, &Value)| match value {
        Value::String(text)
            if (1..=64).contains(&text.len()) && !text.contains(char::is_control) =>
        {
            text.clone()
        }
        Value::Number(number) => number.to_string(),
        Value::Bool(is_on) => if *is_on { "on" } else { "off" }.to_owned(),
        _ => format!("variant-{}", at + 1),
    };

    let values = args
        .get("variants")
        .and_then(Value::as_array)
        .filter(|all| !all.is_empty())
        .cloned();

    let mut values = values.unwrap_or_else(|| vec![false.into(), true.into()]);
    for value in values
        .iter_mut()
        .filter(|_| args.get("json").is_some_and(|argument| argument == true))
    {
        *value = value
            .as_str()
            .and_then(|text| serde_json::from_str(text).ok())
            .unwrap_or_else(|| value.clone());
    }

    let names: Vec<String> = values.iter().enumerate().map(name).collect();
    let variants: JsonObject = names.iter().cloned().zip(values).collect();
    let typed = variants
        .iter()
        .map(|(variant, value)| (variant.clone(), value_of_json(value)));
    let mut started = Flag {
        variants: typed.collect(),
        ..Flag::default()
    };
    start_off(&mut started, names.first().map_or("", String::as_str));

    let flag = json!({
        "variants": variants, "default_variant": started.default_variant, "safe_variant": started.safe_variant, "purpose": "RELEASE",
        "description": args.text("description"), "owner": args.text("owner"), "tags": args.get("tags").cloned().unwrap_or_else(|| json!([])),
    });

    json!([{"operation": "edit_flag", "name": args.text("flag"), "create": flag}])
}

fn draft(args: &Arguments) -> Value {
    let variants = args
        .get("variants")
        .and_then(Value::as_array)
        .map_or(&[][..], Vec::as_slice);
    let is_even = args
        .get("even_split")
        .is_some_and(|argument| argument == true);
    json!({"experiment": {
        "name": args.resource("experiment"),
        "flag": args.text("flag"),
        "arms": variants.iter().map(|variant| json!({"variant": variant, "established": is_even})).collect::<Vec<_>>(),
        "primary_metric": args.text("metric"),
        "hypothesis": args.text("hypothesis"),
        "policy": "FIXED",
    }})
}

impl Tool {
    /// Its name, its arguments and the first sentence about it, for a prompt.
    pub fn signature(&self) -> String {
        let summary = self.description.split(". ").next().unwrap_or_default();
        format!("{}: {summary}", self.call_form())
    }

    /// Its name and its arguments, as in `get_flag(flag)`.
    pub fn call_form(&self) -> String {
        let argument = |parameter: &Parameter| {
            let kind = match parameter.kind {
                "object" => "{}",
                "array" | "operations" => "[]",
                _ => "",
            };

            format!(
                "{}{kind}{}",
                parameter.name,
                if parameter.is_required { "" } else { "?" }
            )
        };

        let arguments = self
            .parameters
            .iter()
            .filter(|parameter| parameter.name != PAGE.name)
            .map(argument);

        format!("{}({})", self.name, Vec::from_iter(arguments).join(", "))
    }

    pub fn describe(&self) -> rmcp::model::Tool {
        let property = |Parameter {
                            name,
                            kind,
                            description,
                            ..
                        }: &Parameter| {
            let schema = match *kind {
                "array" if description.is_empty() => {
                    json!({"type": kind, "items": {"type": "string"}})
                }
                _ if description.is_empty() => json!({"type": kind}),
                "operations" => {
                    let operation =
                        json!({"operation": {"type": "string", "enum": catalogue::names()}});
                    let items = json!({"type": "object", "properties": operation, "required": ["operation"], "additionalProperties": true});
                    json!({"type": "array", "description": description, "items": items})
                }
                "array" | "values" => {
                    json!({"type": "array", "description": description, "items": {"type": "string"}})
                }
                _ => json!({"type": kind, "description": description}),
            };

            ((*name).to_owned(), schema)
        };

        let properties: JsonObject = self
            .parameters
            .iter()
            .chain([&ENVIRONMENT])
            .map(property)
            .collect();

        let required: Vec<&str> = self
            .parameters
            .iter()
            .filter(|parameter| parameter.is_required)
            .map(|parameter| parameter.name)
            .collect();

        let schema = json!({"type": "object", "properties": properties, "required": required, "additionalProperties": false});
        let hints = ToolAnnotations::new()
            .read_only(self.effect == Effect::None)
            .destructive(self.effect == Effect::MovesTraffic)
            .open_world(false);

        rmcp::model::Tool::new(self.name, self.description, rmcp::model::object(schema))
            .with_annotations(hints)
    }

    pub fn request(&self, environment: &str, mut values: JsonObject) -> Result<Value, String> {
        values.retain(|_, value| !value.is_null());
        let names: Vec<&str> = self
            .parameters
            .iter()
            .map(|parameter| parameter.name)
            .collect();

        if values.keys().any(|name| !names.contains(&name.as_str())) {
            return Err(format!(
                "unknown argument; {} takes {}",
                self.name,
                names.join(", ")
            ));
        }

        for Parameter {
            name,
            kind,
            is_required,
            ..
        } in self.parameters
        {
            match (values.get(*name), *kind) {
                (None, _) if !is_required => {}
                (Some(Value::String(_)), "string")
                | (Some(Value::Bool(_)), "boolean")
                | (Some(Value::Number(_)), "integer")
                | (Some(Value::Array(_)), "array" | "values" | "operations")
                | (Some(Value::Object(_)), "object") => {}
                _ => {
                    return Err(format!(
                        "{} needs the argument {name}, of type {kind}",
                        self.name
                    ));
                }
            }
        }

        Ok((self.build)(&Arguments {
            parent: resource_names::environment(environment),
            values,
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_tool_builds_a_valid_request_and_declares_whether_it_writes() {
        let examples = json!({"string": "a", "integer": 1, "boolean": true, "array": ["a", "b"], "object": {"a": 1}, "operations": []});
        for tool in TOOLS.iter().filter(|tool| {
            ![
                "describe_operations",
                "create_flag",
                "check_removal",
                "assess_impact",
                "find_experiments",
            ]
            .contains(&tool.name)
        }) {
            let values = tool
                .parameters
                .iter()
                .map(|parameter| (parameter.name.to_owned(), examples[parameter.kind].clone()));

            let input = crate::rpc::method(tool.method).unwrap().input();
            assert_eq!(
                input.get_field_by_name("request_id").is_some()
                    || matches!(
                        tool.handler,
                        Handler::Change(Delivery::Queue | Delivery::Apply)
                    ),
                tool.effect != Effect::None,
                "{}",
                tool.name
            );

            prost_reflect::DynamicMessage::deserialize(
                input,
                tool.request("test", values.collect()).unwrap(),
            )
            .unwrap();

            assert!(
                tool.request(
                    "test",
                    rmcp::model::object(json!({"parent": "environments/other"}))
                )
                .is_err()
            );
        }
    }
}
