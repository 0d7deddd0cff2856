//! `stale scan --upload`: sends a summary of the code references to the server.

use featureops_api::rpc::stale_flag_service_client::StaleFlagServiceClient as Client;
use featureops_proto::v1;

use super::code::{self, ScanArgs};
use super::live::scan_name;
use crate::client::new_request_id;
use crate::failure::Failure;
use crate::render::key_of;
use crate::session::{Session, progress};

const MAX_LOCATIONS: usize = 3;

pub async fn run(session: &Session, args: &ScanArgs) -> Result<(), Failure> {
    let folder = || Some(args.path.canonicalize().ok()?.file_name()?.to_str()?.to_owned());
    let repository = args.repository.clone().or_else(folder).unwrap_or_default();
    let flags = crate::flag::fetch_all(session, false).await?.flags;
    let keys: Vec<_> = flags.iter().map(|flag| key_of(&flag.name).to_owned()).collect();
    let found = code::scan(session, args, &keys)?;
    if found.files == 0 {
        return Err(Failure::usage("no source files were found, so nothing was uploaded; check the path"));
    }
    featureops_proto::check_id(&repository)
        .map_err(|error| Failure::usage(format!("invalid repository name: {error}; set --repository")))?;
    // Like a dynamic key, a skipped file may refer to any flag.
    let dynamic_keys = (found.dynamic.len() + found.skipped.len()) as u32;
    let mut scan = v1::CodeScan { dynamic_keys, ..v1::CodeScan::default() };
    for reference in found.references.into_iter().filter(|reference| !reference.test) {
        let all = scan.references.entry(reference.key).or_default();
        all.count += 1;
        if all.locations.len() < MAX_LOCATIONS {
            all.locations.push(format!("{}:{}", reference.path, reference.line));
        }
    }
    let (id, name) = (new_request_id()?, scan_name(session, &repository));
    let request =
        v1::UploadCodeScanRequest { name, scan: Some(scan), request_id: id.clone(), validate_only: false };
    let call = |channel, request| async move { Client::new(channel).upload_code_scan(request).await };
    session.client.write(&id, request, call).await?;
    progress(&format!("Uploaded the scan of {repository} to {}", session.parent()));
    Ok(())
}
