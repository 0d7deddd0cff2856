//! Reads the source files of a folder.

use std::path::Path;

use serde::Serialize;

use crate::syntax::{Grammar, Language, Tree, contains_any, listed};

const MAX_FILE_BYTES: u64 = 2 << 20;
const MAX_TOTAL_BYTES: usize = 2 << 30;
const DEPENDENCY_FOLDERS: &str = "node_modules vendor site-packages __pycache__";
/// Languages without a grammar here; they are searched for quoted keys.
const TEXT_EXTENSIONS: &str = "c cc cpp h hpp cs cshtml razor fs kt kts scala groovy clj rb erb php swift m mm dart ex exs erl lua vue svelte astro html sh";

/// Receives the number of steps done and their total.
pub type Progress<'a> = &'a dyn Fn(usize, usize);

/// Something that needs a person's attention.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Note {
    pub path: String,
    /// 0 when the note is about the whole file.
    pub line: usize,
    pub message: String,
}

impl Note {
    pub(crate) fn new(path: &str, line: usize, message: impl Into<String>) -> Self {
        Self { path: path.to_owned(), line, message: message.into() }
    }
}

impl std::fmt::Display for Note {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.line {
            0 => write!(f, "{}: {}", self.path, self.message),
            line => write!(f, "{}:{line}: {}", self.path, self.message),
        }
    }
}

#[derive(Debug, Clone)]
pub(crate) struct Source {
    pub path: String,
    pub text: String,
    /// Why the file must not be patched.
    pub read_only: Option<&'static str>,
}

impl Source {
    fn new(path: String, text: String) -> Self {
        let generated =
            text.lines().take(5).any(|line| contains_any(line, "@generated") || line.contains("DO NOT EDIT"));
        Self {
            path,
            text,
            read_only: generated.then_some("the file is generated; regenerate it without the flag"),
        }
    }

    fn read(file: &Path, path: &str) -> Result<Self, String> {
        if file.metadata().map_err(|error| error.to_string())?.len() > MAX_FILE_BYTES {
            return Err("skipped: larger than 2 MiB".into());
        }
        let bytes = std::fs::read(file).map_err(|error| error.to_string())?;
        if bytes.contains(&0) {
            return Err("skipped: binary or UTF-16 content".into());
        }
        let mut source = Self::new(path.to_owned(), String::from_utf8_lossy(&bytes).into_owned());
        if source.text.as_bytes() != bytes || file.to_str().is_none() {
            source.read_only = Some("the file or its name is not UTF-8");
        }
        Ok(source)
    }

    pub fn language(&self) -> Option<Language> {
        Grammar::of(&self.path).map(|grammar| grammar.language)
    }

    pub fn parse(&self) -> Result<Tree, String> {
        Tree::parse(&self.path, &self.text)
    }
}

pub(crate) fn is_test(path: &str) -> bool {
    path.split('/').any(|part| {
        listed("test tests __tests__ __mocks__ testdata e2e tests.rs tests.py conftest.py", part)
            || part.starts_with("test_")
            || part.ends_with("Test.java")
            || contains_any(part, "_test. .test. .spec. .cy.")
    })
}

/// Source files in memory, with paths relative to the folder that was read.
#[derive(Debug, Default)]
pub struct Repository {
    pub(crate) sources: Vec<Source>,
    pub(crate) skipped: Vec<Note>,
    /// Only one file was read, so other users of its names are unknown.
    pub(crate) single_file: bool,
}

impl Repository {
    /// Takes pairs of path and text.
    pub fn from_files<'a>(files: impl IntoIterator<Item = (&'a str, &'a str)>) -> Self {
        let sources = files.into_iter().map(|(path, text)| Source::new(path.into(), text.into())).collect();
        Self { sources, ..Self::default() }
    }

    /// Reads a folder or one file, except for ignored, hidden and excluded files and dependency folders.
    ///
    /// # Errors
    /// The path cannot be read, a glob is invalid, or there is more than 2 GiB of source code.
    pub fn read(root: &Path, exclude: &[String]) -> Result<Self, String> {
        let root = root.canonicalize().map_err(|error| format!("{}: {error}", root.display()))?;
        let mut repository = Self { single_file: !root.is_dir(), ..Self::default() };
        let base = root.parent().filter(|_| repository.single_file).unwrap_or(&root);
        let mut overrides = ignore::overrides::OverrideBuilder::new(base);
        for glob in exclude {
            overrides.add(&format!("!{glob}")).map_err(|error| error.to_string())?;
        }
        let walk = ignore::WalkBuilder::new(&root)
            .overrides(overrides.build().map_err(|error| error.to_string())?)
            .require_git(root.ancestors().any(|folder| folder.join(".git").exists()))
            .filter_entry(|entry| !listed(DEPENDENCY_FOLDERS, &entry.file_name().to_string_lossy()))
            .sort_by_file_name(Ord::cmp)
            .build();
        let mut total = 0;
        for entry in walk {
            let Ok(entry) =
                entry.map_err(|error| repository.skipped.push(Note::new(".", 0, error.to_string())))
            else {
                continue;
            };
            let file = entry.path();
            let path = file
                .strip_prefix(base)
                .unwrap_or(file)
                .to_string_lossy()
                .replace(std::path::MAIN_SEPARATOR, "/");
            let is_source = Grammar::of(&path).is_some() && !path.ends_with(".min.js")
                || path.rsplit_once('.').is_some_and(|(_, extension)| listed(TEXT_EXTENSIONS, extension));
            if entry.path_is_symlink() && (is_source || !file.is_file()) {
                repository.skipped.push(Note::new(&path, 0, "skipped: symbolic links are not followed"));
            } else if is_source && file.is_file() {
                match Source::read(file, &path) {
                    Ok(source) => {
                        total += source.text.len();
                        repository.sources.push(source);
                    }
                    Err(message) => repository.skipped.push(Note::new(&path, 0, message)),
                }
            }
            if total > MAX_TOTAL_BYTES {
                return Err("more than 2 GiB of source code; name a subfolder or use --exclude".into());
            }
        }
        Ok(repository)
    }
}
