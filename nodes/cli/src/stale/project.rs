//! The project around a scanned folder: its settings file, its name, and a check of its patched copy.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};
use std::process::{Command, Stdio};

use featureops_coderefs::{Removal, Repository, Wrapper};
use featureops_terminal::failure::Failure;
use featureops_terminal::render::read_text;
use featureops_terminal::session::progress;
use serde::Deserialize;

use super::pull_request::{git, parse_remote};

pub const SETTINGS_FILE: &str = ".featureops-code.toml";

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Settings {
    repository: Option<String>,
    wrappers: Vec<String>,
    exclude: Vec<String>,
    /// Further names of each key.
    aliases: BTreeMap<String, Vec<String>>,
}

pub struct Project {
    /// The scanned folder, or the folder of the scanned file.
    folder: PathBuf,
    /// The top of the Git working tree, or else the folder.
    root: PathBuf,
    settings: Settings,
    /// The folder that has the settings file.
    settings_folder: Option<PathBuf>,
}

fn below<'p>(path: &'p Path, top: &Path) -> &'p Path {
    path.strip_prefix(top).unwrap_or(Path::new(""))
}

impl Project {
    /// Takes the nearest settings file between the path and the top of its Git working tree.
    pub fn open(path: &Path) -> Result<Self, Failure> {
        let mut folder = path
            .canonicalize()
            .map_err(|error| Failure::usage(format!("{}: {error}", path.display())))?;
        if !folder.is_dir() {
            folder.pop();
        }
        let root = folder
            .ancestors()
            .find(|ancestor| ancestor.join(".git").exists())
            .unwrap_or(&folder)
            .to_owned();

        let mut folders = folder
            .ancestors()
            .take_while(|ancestor| ancestor.starts_with(&root));
        let settings_folder = folders
            .find(|ancestor| ancestor.join(SETTINGS_FILE).is_file())
            .map(Path::to_owned);
        let settings = match settings_folder
            .as_ref()
            .map(|folder| folder.join(SETTINGS_FILE))
        {
            Some(file) => toml::from_str(&read_text(&file)?)
                .map_err(|error| Failure::usage(format!("{}: {error}", file.display())))?,
            None => Settings::default(),
        };

        Ok(Self {
            folder,
            root,
            settings,
            settings_folder,
        })
    }

    pub fn wrappers(&self) -> Result<Vec<Wrapper>, Failure> {
        let parse = |text: &String| {
            text.parse().map_err(|error| {
                Failure::usage(format!("{SETTINGS_FILE}: wrapper '{text}': {error}"))
            })
        };
        self.settings.wrappers.iter().map(parse).collect()
    }

    /// Reads the files, except for the settings and the list of known flags, which would mention every key.
    pub fn read(
        &self,
        path: &Path,
        exclude: &[String],
        flag_list: Option<&Path>,
    ) -> Result<Repository, Failure> {
        let prefix = self
            .settings_folder
            .as_ref()
            .map(|top| below(&self.folder, top).to_string_lossy())
            .unwrap_or_default();

        // A pattern with a slash inside is relative to the settings file.
        let rebased = self.settings.exclude.iter().filter_map(|glob| {
            if prefix.is_empty()
                || glob.starts_with("**/")
                || !glob.trim_end_matches('/').contains('/')
            {
                return Some(glob.clone());
            }

            glob.trim_start_matches('/')
                .strip_prefix(&*prefix)
                .filter(|rest| rest.starts_with('/'))
                .map(str::to_owned)
        });

        let exclude: Vec<_> = rebased
            .chain(exclude.iter().cloned())
            .chain([SETTINGS_FILE.to_owned()])
            .collect();

        let mut repository = Repository::read(path, &exclude).map_err(Failure::usage)?;
        if let Some(list) = flag_list.and_then(|file| file.canonicalize().ok()) {
            repository.ignore(below(&list, &self.folder));
        }
        for (key, names) in &self.settings.aliases {
            names
                .iter()
                .for_each(|name| repository.add_alias(key, name));
        }

        Ok(repository)
    }

    /// The repository's name followed by the path within it, so that scans of different folders do not replace each other.
    pub fn scan_name(&self, typed: &Path) -> String {
        let remote = || {
            let url = git(&self.root, None, &["remote", "get-url", "origin"]).ok()?;
            Some(parse_remote(&url)?.1.rsplit('/').next()?.to_owned())
        };

        let folder_name = || {
            self.root
                .file_name()
                .unwrap_or_default()
                .to_string_lossy()
                .into_owned()
        };

        let name = match (&self.settings.repository, &self.settings_folder) {
            (Some(name), Some(top)) => Path::new(name).join(below(&self.folder, top)),
            _ if self.root.join(".git").exists() => {
                Path::new(&remote().unwrap_or_else(folder_name))
                    .join(below(&self.folder, &self.root))
            }
            _ => {
                let is_plain = typed
                    .components()
                    .all(|part| matches!(part, Component::Normal(_) | Component::CurDir));
                let name = if is_plain && typed.file_name().is_some() {
                    typed.to_owned()
                } else {
                    folder_name().into()
                };

                progress(
                    "warning: this is no Git repository, so the scan is named after its folder and replaces any other of that name; set --repository",
                );
                name
            }
        };

        let parts = name
            .iter()
            .map(|part| part.to_string_lossy())
            .filter(|part| part != ".");

        parts.collect::<Vec<_>>().join("-").replace(' ', "-")
    }

    /// Runs a shell command in a patched copy of the project. Its output goes to standard error.
    pub fn verify(&self, command: &str, removal: &Removal) -> Result<(), Failure> {
        let failed = |error: std::io::Error| {
            Failure::refused(format!(
                "cannot run --verify on a copy of the project: {error}"
            ))
        };

        let copy = tempfile::tempdir().map_err(failed)?;
        let subfolder = below(&self.folder, &self.root);
        let mut python_path =
            featureops_coderefs::write_patched_copy(&self.root, subfolder, removal, copy.path())
                .map_err(failed)?;
        let mut shell = Command::new("sh");
        shell
            .args(["-c", command])
            .current_dir(copy.path().join(subfolder))
            .env_remove("GITHUB_TOKEN");

        python_path.extend(
            std::env::var_os("PYTHONPATH")
                .iter()
                .flat_map(std::env::split_paths),
        );

        shell.envs(
            std::env::join_paths(python_path)
                .ok()
                .filter(|path| !path.is_empty())
                .map(|path| ("PYTHONPATH", path)),
        );

        let status = shell
            .stdin(Stdio::null())
            .stdout(std::io::stderr())
            .status()
            .map_err(failed)?;

        if status.success() {
            return Ok(());
        }
        Err(Failure::refused(format!(
            "`{command}` fails on the patched copy ({status}), so no patch was published"
        ))
        .note("without --verify and --pr, the patch is printed for you to finish"))
    }
}
