//! The steps that read one flag, in each language. Each program is complete, and runs as it is copied.

use serde_json::Value;
use v1::ValueType as Type;

use crate::pages::prelude::*;

pub struct Language {
    pub name: &'static str,
    /// An instruction, and the text to copy for it.
    install: Option<(&'static str, &'static str)>,
    /// `None` for code that goes into a web page.
    program: Option<Program>,
    template: &'static str,
    pub note: &'static str,
    /// The getter and its fallback for a boolean, string, number and object flag.
    getters: [(&'static str, &'static str); 4],
    /// For a flag of whole numbers, if the getter for numbers refuses them.
    integer_getter: Option<(&'static str, &'static str)>,
}

struct Program {
    file: &'static str,
    /// The token's variable goes in place of `$TOKEN `.
    command: &'static str,
}

/// What the steps are filled in with.
pub struct Values<'a> {
    pub url: &'a str,
    pub environment: &'a str,
    pub application: &'a str,
    /// `None` while authentication is off.
    pub token: Option<&'a str>,
    pub key: &'a str,
    pub flag: Option<&'a v1::Flag>,
}

pub struct Step {
    pub instruction: String,
    /// What its Copy button copies.
    pub noun: &'static str,
    pub text: String,
}

const JAVASCRIPT: [(&str, &str); 4] = [
    ("getBooleanValue", "false"),
    ("getStringValue", "\"\""),
    ("getNumberValue", "0"),
    ("getObjectValue", "{}"),
];
const FROM_CHECKOUT: &str =
    "Install the SDK in your project, with the path of your featureops checkout:";
const NPM_INSTALL: &str =
    r#"npm install "$(npm pack --silent ../featureops/nodes/sdk/typescript)""#;
const TRACKS: &str = "It prints the flag's value for one user, and sends an event for that user.";
const DOES_NOT_TRACK: &str = "It prints the flag's value for one user. This provider sends no events, so send those as shown under HTTP.";

pub static LANGUAGES: [Language; 6] = [
    Language {
        name: "Node.js",
        install: Some((FROM_CHECKOUT, NPM_INSTALL)),
        program: Some(Program {
            file: "app.mjs",
            command: "$TOKEN node app.mjs",
        }),
        template: r#"import { OpenFeature } from "@openfeature/server-sdk";
import { FeatureOpsProvider } from "featureops/node";

await OpenFeature.setProviderAndWait(new FeatureOpsProvider({
  url: $URL,
  token: process.env.FEATUREOPS_TOKEN,
  environment: $ENVIRONMENT,
  appName: $APPLICATION,
}));

const client = OpenFeature.getClient();
const user = { targetingKey: "user-1", country: "US" };
console.log(await client.$GETTER($FLAG, $FALLBACK, user));
client.track("purchase", user);
await OpenFeature.close();"#,
        note: TRACKS,
        getters: JAVASCRIPT,
        integer_getter: None,
    },
    Language {
        name: "Python",
        install: Some((FROM_CHECKOUT, "pip install ../featureops/nodes/sdk/python")),
        program: Some(Program {
            file: "app.py",
            command: "$TOKEN python app.py",
        }),
        template: r#"import os

from featureops import FeatureOpsProvider
from openfeature import api
from openfeature.evaluation_context import EvaluationContext

api.set_provider_and_wait(FeatureOpsProvider(
    $URL,
    token=os.environ.get("FEATUREOPS_TOKEN"),
    environment=$ENVIRONMENT,
    app_name=$APPLICATION,
))

client = api.get_client()
user = EvaluationContext("user-1", {"country": "US"})
print(client.$GETTER($FLAG, $FALLBACK, user))
client.track("purchase", user)
api.shutdown()"#,
        note: TRACKS,
        getters: [
            ("get_boolean_value", "False"),
            ("get_string_value", "\"\""),
            ("get_float_value", "0.0"),
            ("get_object_value", "{}"),
        ],
        integer_getter: None,
    },
    Language {
        name: "Browser",
        install: Some((FROM_CHECKOUT, NPM_INSTALL)),
        program: None,
        template: r#"import { OpenFeature } from "@openfeature/web-sdk";
import { FeatureOpsProvider } from "featureops/web";

const provider = new FeatureOpsProvider({
  url: $URL,
  token: $SECRET,
  environment: $ENVIRONMENT,
  appName: $APPLICATION,
});
await OpenFeature.setProviderAndWait(provider, { targetingKey: "user-1", country: "US" });

const client = OpenFeature.getClient();
console.log(client.$GETTER($FLAG, $FALLBACK));
client.track("purchase");"#,
        note: "Every visitor can read this token, so it sees only the flags for browsers and apps.",
        getters: JAVASCRIPT,
        integer_getter: None,
    },
    Language {
        name: "Go",
        install: Some((
            "Add OpenFeature's SDK and its OFREP provider to your module:",
            "go get github.com/open-feature/go-sdk/openfeature github.com/open-feature/go-sdk-contrib/providers/ofrep",
        )),
        program: Some(Program {
            file: "main.go",
            command: "$TOKEN go run main.go",
        }),
        template: r#"package main

import (
	"context"
	"fmt"
	"log"
	"os"

	"github.com/open-feature/go-sdk-contrib/providers/ofrep"
	"github.com/open-feature/go-sdk/openfeature"
)

func main() {
	provider := ofrep.NewProvider($URL,
		ofrep.WithBearerToken(os.Getenv("FEATUREOPS_TOKEN")),
		ofrep.WithHeaderProvider(func() (string, string) { return "Flagd-Selector", $SELECTOR }),
		ofrep.WithHeaderProvider(func() (string, string) { return "X-User-Agent", "go " + $AGENT }))
	if err := openfeature.SetProviderAndWait(provider); err != nil {
		log.Fatal(err)
	}

	user := openfeature.NewEvaluationContext("user-1", map[string]any{"country": "US"})
	value, err := openfeature.NewClient("app").$GETTER(context.Background(), $FLAG, $FALLBACK, user)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(value)
}"#,
        note: DOES_NOT_TRACK,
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
        install: Some((
            "Add OpenFeature's SDK and its OFREP provider to the dependencies in `pom.xml`:",
            "<dependency>
  <groupId>dev.openfeature</groupId>
  <artifactId>sdk</artifactId>
  <version>1.20.2</version>
</dependency>
<dependency>
  <groupId>dev.openfeature.contrib.providers</groupId>
  <artifactId>ofrep</artifactId>
  <version>0.0.2</version>
</dependency>",
        )),
        program: Some(Program {
            file: "App.java",
            command: "mvn -q dependency:copy-dependencies\n$TOKEN java -cp 'target/dependency/*' App.java",
        }),
        template: r#"import com.google.common.collect.*;
import dev.openfeature.contrib.providers.ofrep.*;
import dev.openfeature.sdk.*;

public class App {
    public static void main(String[] arguments) {
        var token = System.getenv().getOrDefault("FEATUREOPS_TOKEN", "");
        var options = OfrepProviderOptions.builder()
            .baseUrl($URL)
            .headers(ImmutableMap.of(
                "Authorization", ImmutableList.of("Bearer " + token),
                "Flagd-Selector", ImmutableList.of($SELECTOR),
                "X-User-Agent", ImmutableList.of("java " + $AGENT)))
            .build();
        var api = OpenFeatureAPI.getInstance();
        api.setProviderAndWait(OfrepProvider.constructProvider(options));

        var user = new MutableContext("user-1").add("country", "US");
        System.out.println(api.getClient().$GETTER($FLAG, $FALLBACK, user));
        api.shutdown();
    }
}"#,
        note: DOES_NOT_TRACK,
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
        install: None,
        program: Some(Program {
            file: "app.sh",
            command: "$TOKEN sh app.sh",
        }),
        template: r#"url=$URL flag=$FLAG
auth="Authorization: Bearer $FEATUREOPS_TOKEN" agent="curl "$AGENT

curl "$url/ofrep/v1/evaluate/flags/$flag" -H "$auth" -A "$agent" -H "Flagd-Selector: "$SELECTOR \
  --json '{"context": {"targetingKey": "user-1", "country": "US"}}'
curl "$url/featureops.v1.TrackingService/ReportActivity" -H "$auth" -A "$agent" \
  --json '{"environment": $ENVIRONMENT, "batchId": "order-2026-000001",
           "outcomes": [{"metric": "purchase", "unit": "user-1", "value": 1}]}'"#,
        note: "The first request evaluates the flag, and the second sends an event. Give each batch of events a new id, and repeat the id if you retry.",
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

/// The key comes from a link, and the code may be pasted into a shell.
fn quoted(text: &str) -> String {
    let is_unsafe =
        |character: char| !character.is_ascii_alphanumeric() && !"._-:/=[]".contains(character);
    Value::from(text.replace(is_unsafe, "")).to_string()
}

impl Language {
    pub const fn is_for_browsers(&self) -> bool {
        self.program.is_none()
    }

    pub fn steps(&self, values: &Values<'_>) -> Vec<Step> {
        let step = |instruction: &str, noun: &'static str, text: &str| Step {
            instruction: instruction.to_owned(),
            noun,
            text: text.to_owned(),
        };
        let install = self
            .install
            .map(|(instruction, text)| step(instruction, "installation", text));
        let mut steps = Vec::from_iter(install);
        let code = self.code(values);

        let Some(Program { file, command }) = self.program else {
            steps.push(step("Add this to your page's script:", "code", &code));
            steps.push(step(
                "Have whoever operates featureops start the nodes with your site's address:",
                "command",
                "featureops serve --cors-origin https://shop.example",
            ));
            return steps;
        };

        let variable = values
            .token
            .map(|token| format!("FEATUREOPS_TOKEN={token} "));
        let run = command.replace("$TOKEN ", &variable.unwrap_or_default());
        steps.push(step(&format!("Save this as `{file}`:"), "code", &code));
        steps.push(step("Run it:", "command", &run));
        steps
    }

    fn code(&self, values: &Values<'_>) -> String {
        let [boolean, string, number, object] = self.getters;
        let (getter, fallback) = match values.flag.map_or(Type::Boolean, v1::Flag::r#type) {
            Type::Boolean | Type::Unspecified => boolean,
            Type::String => string,
            Type::Number if values.flag.is_some_and(has_fractions) => number,
            Type::Number => self.integer_getter.unwrap_or(number),
            Type::Object => object,
        };

        let replacements = [
            ("$GETTER", getter.to_owned()),
            ("$FALLBACK", fallback.to_owned()),
            ("$URL", quoted(values.url)),
            ("$FLAG", quoted(values.key)),
            ("$ENVIRONMENT", quoted(values.environment)),
            (
                "$SELECTOR",
                quoted(&format!("source={}", values.environment)),
            ),
            ("$APPLICATION", quoted(values.application)),
            ("$AGENT", quoted(&format!("app/{}", values.application))),
            (
                "$SECRET",
                values.token.map_or_else(|| "undefined".to_owned(), quoted),
            ),
        ];
        replacements
            .into_iter()
            .fold(self.template.to_owned(), |code, (name, text)| {
                code.replace(name, &text)
            })
    }
}
