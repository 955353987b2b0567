//! Reads a project. Each read may cross a network, so only files that are listed are asked for.

use std::io;

const FILE_BYTES_MAX: usize = 4 << 20;

/// The files of a project. Paths are relative to its directory, which is the empty path.
pub trait ProjectDirectory {
    /// The content of a file, which may be cut off beyond 4 MiB.
    ///
    /// # Errors
    /// If it cannot be read.
    fn read(&self, path: &str) -> io::Result<Vec<u8>>;

    /// The names in a directory. Those of directories end with `/`.
    ///
    /// # Errors
    /// If it cannot be read.
    fn names(&self, directory: &str) -> io::Result<Vec<String>>;

    /// The directory that is some levels above the project, which may be the root of its workspace.
    fn ancestor(&self, _levels: usize) -> Option<Ancestor<'_>> {
        None
    }
}

/// A directory above a project.
pub struct Ancestor<'a> {
    pub files: Box<dyn ProjectDirectory + 'a>,
    /// The path from there to the project, such as `apps/web`.
    pub path: String,
}

/// The error tells the user why the project gets no Dockerfile.
pub(crate) type RecipeResult<T> = Result<T, String>;

#[derive(Clone)]
pub(crate) struct Project<'p> {
    files: &'p dyn ProjectDirectory,
    /// The path of this directory in `files`. It is empty, or ends with `/`.
    prefix: String,
    /// The names in the top directory.
    pub names: Vec<String>,
}

impl<'p> Project<'p> {
    pub(crate) fn open(files: &'p dyn ProjectDirectory) -> RecipeResult<Self> {
        let names = files.names("").map_err(|error| format!("list the directory: {error}"))?;
        Ok(Self { files, prefix: String::new(), names })
    }

    /// A subdirectory as a project. It is empty if the directory is missing.
    pub(crate) fn inside(&self, directory: &str) -> RecipeResult<Self> {
        let prefix = match directory {
            "" => self.prefix.clone(),
            directory => format!("{}{directory}/", self.prefix),
        };
        Ok(Self { files: self.files, prefix, names: self.names_in(directory)? })
    }

    pub(crate) fn ancestor(&self, levels: usize) -> Option<Ancestor<'p>> {
        self.files.ancestor(levels)
    }

    pub(crate) fn is_repository(&self) -> bool {
        self.find(&[".git", ".git/"]).is_some()
    }

    pub(crate) fn has(&self, pattern: &str) -> bool {
        self.find(&[pattern]).is_some()
    }

    pub(crate) fn find(&self, patterns: &[&str]) -> Option<&str> {
        find(&self.names, patterns)
    }

    /// Empty if the directory is missing.
    pub(crate) fn names_in(&self, directory: &str) -> RecipeResult<Vec<String>> {
        if directory.is_empty() {
            return Ok(self.names.clone());
        }
        let top = directory.split('/').next().unwrap_or(directory);
        if !self.has(&format!("{top}/")) {
            return Ok(Vec::new());
        }

        match self.files.names(&format!("{}{directory}", self.prefix)) {
            Err(error) if is_missing(&error) => Ok(Vec::new()),
            names => names.map_err(|error| format!("list {directory}: {error}")),
        }
    }

    /// Empty if the file is missing.
    pub(crate) fn text(&self, path: &str) -> RecipeResult<String> {
        let text = self.beginning(path)?;
        if text.len() > FILE_BYTES_MAX {
            return Err(format!("{path} is larger than {} MiB", FILE_BYTES_MAX >> 20));
        }
        Ok(text)
    }

    /// Like [`Self::text`], for a lockfile, which may be cut off.
    pub(crate) fn beginning(&self, path: &str) -> RecipeResult<String> {
        Ok(pontoon_text::decode_lossy(&self.bytes(path)?).into_owned())
    }

    /// Like [`Self::text`], for a file with commands that end up in the image.
    pub(crate) fn commands(&self, path: &str) -> RecipeResult<String> {
        let bytes = self.bytes(path)?;
        if bytes.len() > FILE_BYTES_MAX {
            return Err(format!("{path} is larger than {} MiB", FILE_BYTES_MAX >> 20));
        }
        pontoon_text::decode_commented(&bytes).map_err(|error| format!("read {path}: {error}"))
    }

    fn bytes(&self, path: &str) -> RecipeResult<Vec<u8>> {
        if !self.has(path.split_inclusive('/').next().unwrap_or(path)) {
            return Ok(Vec::new());
        }
        match self.files.read(&format!("{}{path}", self.prefix)) {
            Err(error) if is_missing(&error) => Ok(Vec::new()),
            bytes => bytes.map_err(|error| format!("read {path}: {error}")),
        }
    }
}

fn is_missing(error: &io::Error) -> bool {
    use io::ErrorKind::{IsADirectory, NotADirectory, NotFound};
    matches!(error.kind(), NotFound | NotADirectory | IsADirectory)
}

/// The name that matches the earliest pattern.
pub(crate) fn find<'n>(names: &'n [String], patterns: &[&str]) -> Option<&'n str> {
    let mut patterns = patterns.iter();
    patterns
        .find_map(|pattern| names.iter().map(String::as_str).find(|name| matches(pattern, name)))
}

/// A pattern may have one `*`.
pub(crate) fn matches(pattern: &str, name: &str) -> bool {
    match pattern.split_once('*') {
        Some((start, end)) => name.starts_with(start) && name.ends_with(end),
        None => name == pattern,
    }
}

/// Checks that a path, module or version needs no quotes in a Dockerfile, and stays in the project.
pub(crate) fn plain(word: &str) -> RecipeResult<&str> {
    let is_plain = word.chars().all(|c| c.is_ascii_alphanumeric() || "._-/:".contains(c));
    if !is_plain || word.is_empty() || word.starts_with(['-', '/']) || word.contains("..") {
        return Err(format!("{word:?} is not a plain name inside the project"));
    }
    Ok(word)
}

/// The content of the string literal with which some source code begins.
pub(crate) fn literal(code: &str) -> Option<&str> {
    let code = code.trim_start();
    let quote = code.chars().next().filter(|quote| matches!(quote, '"' | '\''))?;
    code[1..].split_once(quote).map(|(content, _)| content)
}
