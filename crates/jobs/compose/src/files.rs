//! The files of a project, and the paths in them.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind, Read};
use std::path::{Component, Path, PathBuf};

use pontoon_model::docker::CopiedEntries;
use pontoon_model::stack::StackName;
use pontoon_stack_types::ProjectVolume;
use pontoon_text::INVALID;

use crate::budget::Budget;
use crate::dotenv::{VariableFile, VariableFormat};
use crate::env_usage::EnvFileUse;
use crate::error::{ComposeError, ComposeResult};
use crate::listing::{DetailedListing, copied_entries};
use crate::reading::Reading;
use crate::variables::{ComposeVariables, Expander, VariableLookups};
use crate::yaml::{self, YamlNode};

pub(crate) const IS_ALONE: &str = "a pasted Compose file can't read other files or your shell's \
    environment variables";
/// The largest file. A config has a megabyte at most.
const FILE_BYTES_MAX: usize = 4 << 20;
/// The path that means the standard input.
pub(crate) const STDIN: &str = "-";
/// The default file with variables.
pub(crate) const ENV_FILE: &str = ".env";

/// Reads the files of a project.
pub trait ProjectFiles {
    /// The content of a file; `-` is the standard input.
    ///
    /// # Errors
    /// If it cannot be read.
    fn read(&self, path: &Path) -> io::Result<Vec<u8>>;

    /// A single file, or the files in a directory and below it, without `.git` and the `skipped`
    /// paths in it.
    ///
    /// # Errors
    /// If it cannot be read, is too large, or has something that cannot be copied.
    fn describe(&self, _path: &Path, _skipped: &[PathBuf]) -> io::Result<DetailedListing> {
        Err(ErrorKind::NotFound.into())
    }

    /// The same files with their directories, and with symlinks as such.
    ///
    /// # Errors
    /// If the path cannot be read.
    fn entries(&self, _path: &Path, _skipped: &[PathBuf]) -> io::Result<CopiedEntries> {
        Err(ErrorKind::NotFound.into())
    }

    /// The names in a directory, sorted. Those of directories end with `/`.
    ///
    /// # Errors
    /// If it cannot be read, or is too large.
    fn names(&self, _directory: &Path) -> io::Result<Vec<String>> {
        Err(ErrorKind::NotFound.into())
    }

    /// Set if the shell is on another computer, which is asked only for what the files use.
    fn lookups(&self) -> Option<VariableLookups> {
        None
    }
}

/// The files of this machine.
pub struct LocalFiles;

impl ProjectFiles for LocalFiles {
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        let most = u64::try_from(FILE_BYTES_MAX).unwrap_or(u64::MAX).saturating_add(1);
        let mut content = Vec::new();
        if path == Path::new(STDIN) {
            io::stdin().lock().take(most).read_to_end(&mut content)?;
        } else {
            std::fs::File::open(path)?.take(most).read_to_end(&mut content)?;
        }
        Ok(content)
    }

    fn describe(&self, path: &Path, skipped: &[PathBuf]) -> io::Result<DetailedListing> {
        pontoon_build_wire::describe_files(path, skipped)
    }

    fn entries(&self, path: &Path, skipped: &[PathBuf]) -> io::Result<CopiedEntries> {
        pontoon_build_wire::list_entries(path, skipped).map(copied_entries)
    }

    fn names(&self, directory: &Path) -> io::Result<Vec<String>> {
        pontoon_build_wire::list_names(directory).map(Vec::from_iter)
    }
}

/// Reads files with variables.
pub(crate) struct FileLoader<'l> {
    pub files: &'l dyn ProjectFiles,
    pub variables: ComposeVariables,
    /// The variables that neither a file nor the shell has set.
    pub unset: BTreeSet<String>,
    /// Whether those get a placeholder instead.
    pub fills_unset_variables: bool,
    /// Notices about files that are ignored.
    pub notices: Vec<String>,
    /// The number of included files.
    pub included: usize,
    pub budget: Budget,
    /// Whether the project is only a text, without a directory.
    pub is_pasted: bool,
    /// Set if the cluster keeps the project, and so has only the files that it reads.
    pub kept: Option<KeptProject>,
    /// The files that were read for variables or secrets.
    pub private_files: RefCell<BTreeSet<PathBuf>>,
}

/// How a project that the cluster keeps is read.
pub(crate) struct KeptProject {
    pub name: StackName,
    pub reading: Reading,
    /// Whether its Compose file is generated, so that all values in `environment` are variables.
    pub is_app: bool,
    /// Whether it runs beside another stack of the same files.
    pub is_preview: bool,
    /// The directory of the first Compose file.
    pub anchor: PathBuf,
    /// The paths that are volumes already.
    pub volumes: BTreeMap<String, ProjectVolume>,
    /// The names of the databases from `db add`.
    pub added_databases: BTreeSet<String>,
    /// The working directory.
    pub directory: PathBuf,
    /// The stack's own variables.
    pub variables: BTreeMap<String, String>,
    /// The missing env files for which those have stood in.
    pub replaced_files: RefCell<BTreeSet<PathBuf>>,
    /// The env files that were read, relative to the working directory.
    pub env_files: RefCell<BTreeMap<PathBuf, EnvFileUse>>,
}

impl<'l> FileLoader<'l> {
    pub(crate) fn new(files: &'l dyn ProjectFiles, mut variables: ComposeVariables) -> Self {
        variables.lookups = files.lookups();
        let (unset, notices) = (BTreeSet::new(), Vec::new());
        Self {
            files,
            variables,
            unset,
            fills_unset_variables: false,
            notices,
            included: 0,
            budget: Budget::default(),
            is_pasted: false,
            kept: None,
            private_files: RefCell::default(),
        }
    }

    /// False for the files that are read as `docker stack deploy` reads them.
    pub(crate) fn has_compose_semantics(&self) -> bool {
        self.kept.as_ref().is_some_and(|kept| !kept.reading.has_swarm_form)
    }

    /// A path for messages. The root of a kept project's paths means nothing to its user.
    pub(crate) fn shown(&self, path: &Path) -> String {
        match &self.kept {
            Some(kept) => relative(path, &kept.directory).display().to_string(),
            None => path.display().to_string(),
        }
    }

    /// Whether a file exists, even if it cannot be read.
    pub(crate) fn exists(&self, path: &Path) -> bool {
        let missing = [ErrorKind::NotFound, ErrorKind::NotADirectory, ErrorKind::IsADirectory];
        self.files.read(path).err().is_none_or(|error| !missing.contains(&error.kind()))
    }

    /// The content of a file.
    pub(crate) fn bytes(&self, path: &Path) -> ComposeResult<Vec<u8>> {
        let name = self.shown(path);
        let content = self.files.read(path);
        let content =
            content.map_err(|error| ComposeError::new(format!("read {name}: {error}")))?;
        if content.len() > FILE_BYTES_MAX {
            return Err(ComposeError::new(format!("{name} is larger than {FILE_BYTES_MAX} bytes")));
        }
        self.budget
            .spend(content.len())
            .map_err(|why| ComposeError::new(format!("{name}: {why}")))?;
        Ok(content)
    }

    /// The entries of a path that services get a copy of. A pipe has none, and neither has a
    /// project that a client of 0.6.0 has sent.
    pub(crate) fn entries(&self, path: &Path, skipped: &[PathBuf]) -> ComposeResult<CopiedEntries> {
        match self.files.entries(path, skipped) {
            Err(error) if [ErrorKind::NotFound, ErrorKind::Unsupported].contains(&error.kind()) => {
                Ok(CopiedEntries::new())
            }
            entries => entries
                .map_err(|error| ComposeError::new(format!("list {}: {error}", self.shown(path)))),
        }
    }

    /// Reads a text. Accepts a byte order mark, and CRLF or CR as line ends. What is not valid in
    /// its encoding becomes [`INVALID`].
    fn text(&self, path: &Path) -> ComposeResult<String> {
        Ok(decoded(&self.bytes(path)?))
    }

    /// The documents of a Compose file, before their variables are expanded. Their relative paths
    /// are below `directory`.
    pub(crate) fn raw(&self, path: &Path, directory: &Path) -> ComposeResult<Vec<YamlNode>> {
        let name = match path.to_str() {
            Some(STDIN) => "stdin".to_owned(),
            _ => self.shown(path),
        };
        let text = self.text(path)?;
        if let Some(line) = text.lines().position(|line| line.contains(INVALID)) {
            let why = "is not valid UTF-8; save the file as UTF-8";
            return Err(ComposeError::new(format!("{name}:{}: {why}", line + 1)));
        }
        let documents = yaml::documents(&name, directory, &text)?;
        let spent = self.budget.spend(documents.iter().map(YamlNode::bytes).sum());
        spent.map(|()| documents).map_err(|why| ComposeError::new(format!("{name}: {why}")))
    }

    /// Expands the variables of a Compose file.
    pub(crate) fn expand(&mut self, node: &mut YamlNode) -> ComposeResult<()> {
        let Self { variables, unset, fills_unset_variables, budget, .. } = self;
        let find = |name: &str| variables.get(name).map(str::to_owned);
        let mut expander = Expander::new(&find);
        expander.fills_unset = *fills_unset_variables;
        expander.fallbacks = &variables.fallbacks;
        node.map_texts("", &mut |text| {
            let expanded = expander.expand(text)?;
            budget.spend(expanded.len().saturating_sub(text.len()))?;
            Ok((expanded, expander.has_used_value))
        })?;
        unset.append(&mut expander.unset);
        Ok(())
    }

    /// Adds the variables of a file such as `.env` to those that are `read`. Its values can use
    /// those of the project, then the `others`.
    pub(crate) fn variable_file(
        &self,
        path: &Path,
        format: VariableFormat,
        others: &BTreeMap<String, Option<String>>,
        read: &mut VariableFile,
    ) -> ComposeResult<()> {
        self.private_files.borrow_mut().insert(normal(path));
        let other = |name: &str| others.get(name).cloned().flatten();
        let find = |name: &str| self.variables.get(name).map(str::to_owned).or_else(|| other(name));
        read.fallbacks.clone_from(&self.variables.fallbacks);
        let parsed = read.parse(&self.text(path)?, format, &find, &self.budget);
        parsed
            .map_err(|(line, why)| ComposeError::new(format!("{}:{line}: {why}", self.shown(path))))
    }

    /// Reads files with variables. Later files take precedence over earlier ones, and variables
    /// that are already set over all of them.
    pub(crate) fn read_variables(&mut self, paths: &[PathBuf]) -> ComposeResult<()> {
        let mut read = VariableFile::default();
        for path in paths {
            self.variable_file(path, VariableFormat::Usual, &BTreeMap::new(), &mut read)?;
            if let Some(kept) = &self.kept {
                kept.record_interpolated(path);
            }
        }
        self.unset.append(&mut read.unset);
        self.variables.extend(read.variables);
        Ok(())
    }

    /// Refuses a path of the nodes that depends on a directory, if the project has none.
    pub(crate) fn check_node_path(&self, text: &str) -> Result<(), String> {
        if self.is_pasted && !text.starts_with('/') {
            return Err(format!("{IS_ALONE}; use a volume or an absolute path instead of {text}"));
        }
        let is_in_home = text.starts_with('~') && self.has_compose_semantics();
        if self.kept.is_some() && !text.starts_with('/') && !is_in_home {
            return Err(format!(
                "the nodes do not have {text}; copy it into the image, use a volume for data, or \
                 mount an absolute path that exists on the nodes"
            ));
        }
        Ok(())
    }

    /// Resolves a host path: it can be absolute, below the home directory, or relative to
    /// `directory`.
    pub(crate) fn host_path(&self, directory: &Path, text: &str) -> String {
        let path = match text.strip_prefix('~') {
            Some(rest) if rest.is_empty() || rest.starts_with('/') => {
                let home = self.variables.get("HOME").unwrap_or("/root");
                PathBuf::from(format!("{home}{rest}"))
            }
            _ => directory.join(text),
        };
        normal(&path).to_string_lossy().into_owned()
    }
}

/// Decodes a file, marks its invalid bytes, and turns CRLF and CR into LF.
pub(crate) fn decoded(content: &[u8]) -> String {
    pontoon_text::decode_marked(content).replace("\r\n", "\n").replace('\r', "\n")
}

/// A path without `.` and `..`.
pub(crate) fn normal(path: &Path) -> PathBuf {
    let mut normal = PathBuf::new();
    for component in path.components() {
        match component {
            Component::CurDir => {}
            Component::ParentDir => {
                normal.pop();
            }
            other => normal.push(other),
        }
    }
    normal
}

/// The way from a directory to a path.
pub(crate) fn relative(path: &Path, directory: &Path) -> PathBuf {
    let (path, directory) = (normal(path), normal(directory));
    let shared = path.iter().zip(&directory).take_while(|(left, right)| left == right).count();
    let up = directory.components().skip(shared).map(|_| Component::ParentDir);
    up.chain(path.components().skip(shared)).collect()
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Files in memory.
    pub(crate) struct FilesInMemory(BTreeMap<PathBuf, Vec<u8>>);

    impl FilesInMemory {
        pub(crate) fn new(files: &[(&str, &str)]) -> Self {
            let file =
                |(path, text): &(&str, &str)| (PathBuf::from(path), text.as_bytes().to_vec());
            Self(files.iter().map(file).collect())
        }
    }

    impl ProjectFiles for FilesInMemory {
        fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
            self.0.get(path).cloned().ok_or_else(|| ErrorKind::NotFound.into())
        }

        /// Scripts are executable.
        fn describe(&self, path: &Path, skipped: &[PathBuf]) -> io::Result<DetailedListing> {
            let mut listing = DetailedListing::new();
            for (file, content) in &self.0 {
                let Ok(inside) = file.strip_prefix(path) else { continue };
                let mode = if content.starts_with(b"#!") { 0o755 } else { 0o644 };
                let size = content.len() as u64;
                if !skipped.iter().any(|other| inside.starts_with(other)) {
                    let details = crate::listing::FileDetails { size, mode, uid: 0, gid: 0 };
                    listing.insert(inside.display().to_string(), details);
                }
            }
            Ok(listing)
        }
    }

    fn loader(files: &dyn ProjectFiles) -> FileLoader<'_> {
        let home = BTreeMap::from([("HOME".to_owned(), "/home/u".to_owned())]);
        FileLoader::new(files, ComposeVariables::new(home))
    }

    #[test]
    fn text_of_any_editor_is_read() {
        let text = "\u{feff}a: ü\r\nb: |\r\n  x\r  y\r\n";
        let little_endian = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let big_endian = text.encode_utf16().flat_map(u16::to_be_bytes).collect();
        for content in [text.as_bytes().to_vec(), little_endian, big_endian] {
            let files = FilesInMemory(BTreeMap::from([("/a".into(), content)]));
            assert_eq!(loader(&files).text(Path::new("/a")).unwrap(), "a: ü\nb: |\n  x\n  y\n");
        }
        for wrong in [&b"\xfc"[..], b"\xff\xfea", b"\xff\xfe\0\xd8"] {
            let files = FilesInMemory(BTreeMap::from([("/a".into(), wrong.to_vec())]));
            let error = loader(&files).raw(Path::new("/a"), Path::new("/")).unwrap_err();
            assert_eq!(error.to_string(), "/a:1: is not valid UTF-8; save the file as UTF-8");
        }
    }

    #[test]
    fn comments_among_variables_can_be_in_any_encoding() {
        let content = b"# gr\xfc\xdfe\r\nA=1 # \xe4\r\n".to_vec();
        let files = FilesInMemory(BTreeMap::from([("/.env".into(), content)]));
        let mut loader = loader(&files);
        loader.read_variables(&["/.env".into()]).unwrap();
        assert_eq!(loader.variables.get("A"), Some("1"));
    }

    #[test]
    fn paths_are_below_the_project() {
        let files = FilesInMemory::new(&[]);
        for (text, path) in [
            ("./html", "/srv/shop/html"),
            ("../x/./y", "/srv/x/y"),
            ("/a/../b", "/b"),
            ("~/x", "/home/u/x"),
            ("~x", "/srv/shop/~x"),
            ("../../../../x", "/x"),
        ] {
            assert_eq!(loader(&files).host_path(Path::new("/srv/shop"), text), path, "{text}");
        }
    }
}
