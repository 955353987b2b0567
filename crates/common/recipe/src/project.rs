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
}

/// The error tells the user why the project gets no Dockerfile.
pub(crate) type RecipeResult<T> = Result<T, String>;

pub(crate) struct Project<'p> {
    files: &'p dyn ProjectDirectory,
    /// The names in the top directory.
    pub names: Vec<String>,
}

impl<'p> Project<'p> {
    pub(crate) fn open(files: &'p dyn ProjectDirectory) -> RecipeResult<Self> {
        let names = files.names("").map_err(|error| format!("list the directory: {error}"))?;
        Ok(Self { files, names })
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

        match self.files.names(directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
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
        if !self.has(path.split_inclusive('/').next().unwrap_or(path)) {
            return Ok(String::new());
        }
        match self.files.read(path) {
            Ok(bytes) => Ok(decode(&bytes)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
            Err(error) => Err(format!("read {path}: {error}")),
        }
    }
}

/// The name that matches the earliest pattern. A pattern may have one `*`.
pub(crate) fn find<'n>(names: &'n [String], patterns: &[&str]) -> Option<&'n str> {
    patterns.iter().find_map(|pattern| {
        names.iter().map(String::as_str).find(|name| match pattern.split_once('*') {
            Some((start, end)) => name.starts_with(start) && name.ends_with(end),
            None => name == pattern,
        })
    })
}

/// PowerShell's `pip freeze > requirements.txt` writes UTF-16.
fn decode(bytes: &[u8]) -> String {
    let Some(wide) = bytes.strip_prefix(b"\xff\xfe") else {
        return String::from_utf8_lossy(bytes).trim_start_matches('\u{feff}').to_owned();
    };
    let units = wide.as_chunks().0.iter().map(|pair| u16::from_le_bytes(*pair));
    String::from_utf16_lossy(&Vec::from_iter(units))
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
