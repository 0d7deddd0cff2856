//! The code that reads one flag, in each language.

use serde_json::Value;
use v1::ValueType as Type;

use crate::pages::prelude::*;

pub struct Language {
    pub name: &'static str,
    pub setup: &'static str,
    template: &'static str,
    /// The getter and its fallback for a boolean, string, number and object flag.
    getters: [(&'static str, &'static str); 4],
    /// For a flag of whole numbers, if the getter for numbers refuses them.
    integer_getter: Option<(&'static str, &'static str)>,
}

const JAVASCRIPT: [(&str, &str); 4] = [
    ("getBooleanValue", "false"),
    ("getStringValue", "\"\""),
    ("getNumberValue", "0"),
    ("getObjectValue", "{}"),
];

pub const LANGUAGES: [Language; 6] = [
    Language {
        name: "Python",
        setup: "Install the SDK from the featureops repository with `pip install ./nodes/sdk/python`.",
        template: r#"import os

from featureops import FeatureOpsProvider
from openfeature import api
from openfeature.evaluation_context import EvaluationContext

token = os.environ.get("FEATUREOPS_TOKEN")
api.set_provider_and_wait(FeatureOpsProvider($URL, token=token, environment=$ENVIRONMENT))
client, user = api.get_client(), EvaluationContext("user-1", {"country": "US"})
print(client.$GETTER($FLAG, $FALLBACK, user))
client.track("purchase", user)"#,
        getters: [
            ("get_boolean_value", "False"),
            ("get_string_value", "\"\""),
            ("get_float_value", "0.0"),
            ("get_object_value", "{}"),
        ],
        integer_getter: None,
    },
    Language {
        name: "Node.js",
        setup: "Run `npm install && npm pack` in `nodes/sdk/typescript` of the featureops repository, and install the tarball with `@openfeature/server-sdk`.",
        template: r#"import { OpenFeature } from "@openfeature/server-sdk";
import { FeatureOpsProvider } from "featureops/node";

const token = process.env.FEATUREOPS_TOKEN;
await OpenFeature.setProviderAndWait(new FeatureOpsProvider({ url: $URL, token, environment: $ENVIRONMENT }));
const [client, user] = [OpenFeature.getClient(), { targetingKey: "user-1", country: "US" }];
console.log(await client.$GETTER($FLAG, $FALLBACK, user));
client.track("purchase", user);"#,
        getters: JAVASCRIPT,
        integer_getter: None,
    },
    Language {
        name: "Browser",
        setup: "Install the same package as for Node.js, with `@openfeature/web-sdk`. An operator must allow your site in the setting `cors_origins`.",
        template: r#"import { OpenFeature } from "@openfeature/web-sdk";
import { FeatureOpsProvider } from "featureops/web";

const provider = new FeatureOpsProvider({ url: $URL, token: "YOUR_BROWSER_TOKEN", environment: $ENVIRONMENT });
await OpenFeature.setProviderAndWait(provider, { targetingKey: "user-1", country: "US" });
console.log(OpenFeature.getClient().$GETTER($FLAG, $FALLBACK));
OpenFeature.getClient().track("purchase");"#,
        getters: JAVASCRIPT,
        integer_getter: None,
    },
    Language {
        name: "Go",
        setup: "Use `github.com/open-feature/go-sdk` with its OFREP provider. It ignores `Track`, so send events as shown under HTTP.",
        template: r#"provider := ofrep.NewProvider($URL, ofrep.WithBearerToken(os.Getenv("FEATUREOPS_TOKEN")),
	ofrep.WithHeaderProvider(func() (string, string) { return "Flagd-Selector", $SELECTOR }))
if err := openfeature.SetProviderAndWait(provider); err != nil {
	log.Fatal(err)
}
user := openfeature.NewEvaluationContext("user-1", map[string]any{"country": "US"})
value, err := openfeature.NewClient("app").$GETTER(ctx, $FLAG, $FALLBACK, user)"#,
        getters: [
            ("BooleanValue", "false"),
            ("StringValue", "\"\""),
            ("FloatValue", "0"),
            ("ObjectValue", "nil"),
        ],
        integer_getter: None,
    },
    Language {
        name: "Java",
        setup: "Use `dev.openfeature:sdk` with its OFREP provider. It ignores `track`, so send events as shown under HTTP.",
        template: r#"var options = OfrepProviderOptions.builder()
    .baseUrl($URL)
    .headers(ImmutableMap.of(
        "Authorization", ImmutableList.of("Bearer " + System.getenv("FEATUREOPS_TOKEN")),
        "Flagd-Selector", ImmutableList.of($SELECTOR)))
    .build();
OpenFeatureAPI.getInstance().setProviderAndWait(OfrepProvider.constructProvider(options));
var value = OpenFeatureAPI.getInstance().getClient().$GETTER($FLAG, $FALLBACK, new MutableContext("user-1"));"#,
        getters: [
            ("getBooleanValue", "false"),
            ("getStringValue", "\"\""),
            ("getDoubleValue", "0.0"),
            ("getObjectValue", "new Value()"),
        ],
        integer_getter: Some(("getIntegerValue", "0")),
    },
    Language {
        name: "HTTP",
        setup: "The first request evaluates the flag, and the second sends an event. Give each event request a new `batchId`, and repeat the id if you retry the request.",
        template: r#"url=$URL flag=$FLAG auth="Authorization: Bearer $FEATUREOPS_TOKEN"
curl "$url/ofrep/v1/evaluate/flags/$flag" -H "$auth" -H "Flagd-Selector: "$SELECTOR \
  --json '{"context": {"targetingKey": "user-1", "country": "US"}}'
curl "$url/featureops.v1.TrackingService/ReportActivity" -H "$auth" \
  --json '{"environment": $ENVIRONMENT, "batchId": "order-2026-000001",
           "outcomes": [{"metric": "purchase", "unit": "user-1", "value": 1}]}'"#,
        getters: [("", ""); 4],
        integer_getter: None,
    },
];

/// Whether a node sends the flag's numbers as floats, such as `20.0`, and not as integers.
fn has_fractions(flag: &v1::Flag) -> bool {
    flag.float_variants
        || flag
            .variants
            .values()
            .any(|value| featureops_evaluation::as_integer(value).is_none())
}

impl Language {
    pub fn code(&self, cx: &Context, key: &str, flag: Option<&v1::Flag>) -> String {
        let [boolean, string, number, object] = self.getters;
        let (getter, fallback) = match flag.map_or(Type::Boolean, v1::Flag::r#type) {
            Type::Boolean | Type::Unspecified => boolean,
            Type::String => string,
            Type::Number if flag.is_some_and(has_fractions) => number,
            Type::Number => self.integer_getter.unwrap_or(number),
            Type::Object => object,
        };

        // The key comes from a link, and the code may be pasted into a shell.
        let quoted = |text: &str| {
            Value::from(text.replace(
                |character: char| {
                    !character.is_ascii_alphanumeric() && !"._-:/=[]".contains(character)
                },
                "",
            ))
            .to_string()
        };

        let texts = [
            ("$URL", cx.origin.as_str()),
            ("$FLAG", key),
            ("$ENVIRONMENT", &cx.environment),
            ("$SELECTOR", &format!("source={}", cx.environment)),
        ];

        let code = self
            .template
            .replace("$GETTER", getter)
            .replace("$FALLBACK", fallback);

        texts
            .into_iter()
            .fold(code, |code, (name, text)| code.replace(name, &quoted(text)))
    }
}
