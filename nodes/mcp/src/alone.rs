//! What an agent may do without a person: apply edits where no approval is required, withdraw its request, and read code.

use featureops_proto::internal::names;
use serde_json::{Value, json};

use crate::calls::field;
use crate::rpc::Node;
use crate::{Permissions, rpc};

/// Operations that leave guardrails, metrics, autonomy and trips as they are, without their underscores.
const ALLOWED: &str = "setflag editflag archiveflag revertflag createschedule cancelschedule setsegment deletesegment \
    updatesegmentunits createexperiment startexperiment pauseexperiment stopexperiment setallocation closeenrollment \
    startrollout changerollout announce";

/// Refuses steps that a person must see first.
pub async fn check_may_apply(
    permissions: &Permissions,
    server: &Node,
    steps: &[Value],
) -> Result<(), String> {
    let refuse = |reason: String| {
        Err(format!(
            "nothing was applied, because {reason}; use queue_change"
        ))
    };

    if !permissions.applies_in.contains(&server.environment) {
        return refuse(format!(
            "this server applies changes only in {}",
            permissions.applies_in.join(", ")
        ));
    }

    let request = json!({"parent": names::environment(&server.environment)});
    if field(
        &rpc::call(server, "ChangeService/GetChangePolicy", request).await?,
        "/requireApproval",
    ) != false
    {
        return refuse(format!("{} requires approval", server.environment));
    }

    for (name, request) in steps
        .iter()
        .filter_map(Value::as_object)
        .flatten()
        .filter(|(name, _)| *name != "description")
    {
        let name = name.replace('_', "").to_lowercase();
        let skips_guardrails = name == "changerollout"
            && !matches!(
                field(request, "/action").as_str(),
                Some("PAUSE" | "RESUME" | "CANCEL")
            );

        let sets_autonomy = !matches!(
            field(request, "/autonomy").as_str(),
            Some("AUTONOMY_LEVEL_UNSPECIFIED")
        ) && request.get("autonomy").is_some();

        if skips_guardrails
            || sets_autonomy
            || !ALLOWED
                .split_whitespace()
                .any(|allowed_name| allowed_name == name)
        {
            return refuse(
                "a person must approve a change to guardrails, metrics, autonomy, settings or a trip"
                    .to_owned(),
            );
        }
    }

    Ok(())
}

/// A person's token could cancel other people's requests too.
pub async fn check_is_author(server: &Node, name: &Value) -> Result<(), String> {
    let change = rpc::call(server, "ChangeService/GetChange", json!({"name": name})).await?;
    let caller = field(
        &rpc::call(server, "OverviewService/GetCaller", json!({})).await?,
        "/id",
    );

    let me = caller
        .as_str()
        .filter(|id| !id.is_empty())
        .unwrap_or(&server.agent);

    match field(&change, "/author/id")
        .as_str()
        .is_some_and(|id| id.strip_prefix("agent:").unwrap_or(id) == me)
    {
        true => Ok(()),
        false => Err(
            "that request is someone else's; only its author or a person can withdraw it"
                .to_owned(),
        ),
    }
}

pub async fn read_code(
    permissions: &Permissions,
    folder: String,
    flag: String,
    assessment: Option<Value>,
) -> Result<Value, String> {
    let (top, reader) = permissions
        .code
        .clone()
        .ok_or("this server reads no code")?;

    let work = move || {
        let found = |path: std::path::PathBuf| {
            path.canonicalize()
                .map_err(|error| format!("{}: {error}", path.display()))
        };

        let path = found(top.join(folder))?;
        let top = found(top)?;
        match path.starts_with(&top) {
            true => reader(&path, &flag, assessment),
            false => Err(format!(
                "this server reads code only below {}; start it with --code FOLDER",
                top.display()
            )),
        }
    };

    tokio::task::spawn_blocking(work)
        .await
        .map_err(|error| error.to_string())?
}
