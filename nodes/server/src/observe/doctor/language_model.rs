//! Checks that the configured language model can be used. It calls the provider, so only `doctor` runs it, and no scrape.

use featureops_proto::v1::node_health::Check;
use featureops_serving::host::Host;

use super::Finding;

const REMEDY: &str = "correct the node's llm settings and restart it; until then, 'ask' and new ideas work without the model";

pub async fn check(host: &Host) -> Option<Check> {
    if !host.llm.has_chat() {
        return None;
    }
    let checked = host.llm.check().await;
    let fault = checked.as_ref().err().map(ToString::to_string);
    let detail =
        checked.map(|model| format!("the endpoint of {model} answers; no prompt was sent"));
    Some(Finding::advice("language model", fault, detail.unwrap_or_default(), REMEDY).check())
}
