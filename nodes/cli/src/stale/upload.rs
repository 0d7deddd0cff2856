//! `stale scan` with the server's keys. `--upload` sends it a summary of the code references.

use featureops_coderefs::{Keys, Survey};
use featureops_proto::v1;
use featureops_terminal::failure::{Exit, Failure};
use featureops_terminal::session::{Session, WriteArgs, progress};
use featureops_text::format::key_of;

use super::code::{self, ScanArgs};
use super::live::scan_name;
use super::project::Project;

const MAX_LOCATIONS: usize = 3;

/// A token with the role `scan` cannot list flags, so it learns their keys from a dry run of its upload.
async fn flag_keys(session: &Session, scan_name: &str) -> Result<Keys, Failure> {
    match crate::flag::fetch_all(session, true).await {
        Ok(listed) => {
            Ok(code::keys_of(listed.flags.iter().map(|flag| {
                (key_of(&flag.name).to_owned(), flag.archived)
            })))
        }
        Err(failure) if failure.exit == Exit::NotPermitted => {
            let request = v1::UploadCodeScanRequest {
                name: scan_name.to_owned(),
                scan: Some(v1::CodeScan::default()),
                ..Default::default()
            };

            let dry_run = WriteArgs {
                dry_run: true,
                request: Default::default(),
            };
            let answer = session.writer(&dry_run)?.write(request).await?;
            Ok(Keys {
                live: answer.flag_keys,
                archived: answer.archived_keys,
            })
        }
        Err(failure) => Err(failure),
    }
}

pub async fn run(session: &Session, args: &ScanArgs) -> Result<(), Failure> {
    let project = Project::open(&args.path)?;
    let repository = args
        .repository
        .clone()
        .unwrap_or_else(|| project.scan_name(&args.path));

    featureops_proto::check_id(&repository).map_err(|error| {
        Failure::usage(format!(
            "invalid repository name: {error}; set --repository"
        ))
    })?;

    let name = scan_name(session, &repository);
    let keys = flag_keys(session, &name).await?;
    let live_keys = keys.live.clone();
    let report = code::scan(session, args, keys)?;
    let outcome = report.outcome();
    if args.upload {
        upload(session, &repository, live_keys, report.survey).await?;
    }
    outcome
}

async fn upload(
    session: &Session,
    repository: &str,
    keys: Vec<String>,
    survey: Survey,
) -> Result<(), Failure> {
    let found = survey.scan;
    if found.files == 0 {
        return Err(Failure::usage(
            "no source files were found, so nothing was uploaded; check the path",
        ));
    }

    let mut scan = v1::CodeScan {
        dynamic_keys: found.dynamic.len() as u32,
        dynamic_patterns: survey.dynamic_patterns,
        searched_keys: keys,
        unread_files: survey.unread,
        ..v1::CodeScan::default()
    };

    for reference in found
        .references
        .into_iter()
        .filter(|reference| !reference.test)
    {
        let all = scan.references.entry(reference.key).or_default();
        all.count += 1;
        if all.locations.len() < MAX_LOCATIONS {
            all.locations
                .push(format!("{}:{}", reference.path, reference.line));
        }
    }

    session
        .write(v1::UploadCodeScanRequest {
            name: scan_name(session, repository),
            scan: Some(scan),
            ..Default::default()
        })
        .await?;

    progress(&format!(
        "Uploaded the scan of {repository} to {}",
        session.parent()
    ));

    Ok(())
}
