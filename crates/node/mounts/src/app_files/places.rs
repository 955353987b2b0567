//! Tells from a path in a container whether it's a place for data, or for files that can be made
//! again. Pure.

use std::path::Path;

const UPLOAD_DIRECTORIES: [&str; 4] = ["media", "mediafiles", "upload", "uploads"];
/// These make a file an upload, too, if the app has created its directory.
const UPLOAD_EXTENSIONS: [&str; 12] =
    ["docx", "gif", "heic", "jpeg", "jpg", "mp3", "mp4", "pdf", "png", "webp", "xlsx", "zip"];
const CODE_EXTENSIONS: [&str; 12] =
    ["cjs", "ex", "go", "jar", "js", "jsx", "mjs", "php", "py", "rb", "ts", "tsx"];
/// Temporary files, and the state of the system's package manager.
const SCRATCH_PATHS: [&str; 14] = [
    "/dev",
    "/etc/pki",
    "/nix",
    "/proc",
    "/run",
    "/sys",
    "/usr/lib/sysimage",
    "/var/lib/PackageKit",
    "/var/lib/apt",
    "/var/lib/command-not-found",
    "/var/lib/dnf",
    "/var/lib/rpm",
    "/var/lib/yum",
    "/var/log",
];
/// The names of directories with caches, dependencies or the state of tools.
const SCRATCH_DIRECTORIES: [&str; 31] = [
    ".bun",
    ".cargo",
    ".conda",
    ".git",
    ".gnupg",
    ".gradle",
    ".ipython",
    ".m2",
    ".mozilla",
    ".next",
    ".npm",
    ".nuxt",
    ".nx",
    ".pki",
    ".pnpm-store",
    ".svn",
    ".venv",
    ".yarn",
    "__pycache__",
    "caches",
    "framework",
    "gcloud",
    "jupyter",
    "nltk_data",
    "node_modules",
    "pnpm",
    "staticfiles",
    "temp",
    "tmp",
    "vendor",
    "venv",
];
/// How the names of databases begin that tools can make again.
const SCRATCH_DATABASES: [&str; 2] = [".coverage", "celerybeat"];
/// A directory with one of these files is a profile of Chromium or Firefox.
pub(super) const BROWSER_FILES: [&str; 3] = ["Local State", "DevToolsActivePort", "cert9.db"];
/// A start command may build images into these.
const OUTPUT_DIRECTORIES: [&str; 5] = ["assets", "build", "dist", "out", "static_root"];
/// What an app writes there is no upload, even if its working directory is `/`.
const SYSTEM_PATHS: [&str; 6] = ["/etc", "/lib", "/opt", "/root", "/usr", "/var/lib"];
/// Where most images have the whole project, even if the app runs in a subdirectory.
const PROJECT_DIRECTORY: &str = "/app";

pub(super) fn is_within(path: &str, directory: &str) -> bool {
    Path::new(path).starts_with(directory)
}

fn name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or_default()
}

fn extension(path: &str) -> String {
    name(path).rsplit_once('.').unwrap_or_default().1.to_ascii_lowercase()
}

/// Such as `cache`, `.cache` or `http_cache`, but not `geocache`.
fn is_cache(name: &str) -> bool {
    name.rsplit(['.', '_', '-']).next().is_some_and(|word| word.eq_ignore_ascii_case("cache"))
}

/// Whether a directory has no data. The parents of the app's directory may have any name.
pub(super) fn is_scratch(directory: &str, app: &str) -> bool {
    let is_above_app = directory != app && is_within(app, directory);
    let name = name(directory);
    !is_above_app
        && (SCRATCH_PATHS.contains(&directory)
            || SCRATCH_DIRECTORIES.contains(&name)
            || is_cache(name))
}

/// Whether a file is worth opening. A database is made of pages, whatever its name.
pub(super) fn may_be_database(path: &str, size: u64) -> bool {
    let name = name(path);
    let stem = name.rsplit_once('.').map_or(name, |(stem, _)| stem);
    let has_usual_name = name.contains("sqlite") || ["db", "db3"].contains(&&*extension(path));
    (has_usual_name || size.is_multiple_of(512))
        && !is_cache(stem)
        && !SCRATCH_DATABASES.iter().any(|start| name.starts_with(start))
}

/// Many upload directories have an `index.php`, which only hides their listing.
pub(super) fn is_code(name: &str) -> bool {
    name != "index.php" && CODE_EXTENSIONS.contains(&&*extension(name))
}

/// A start command may write such files to a directory of any name.
pub(super) fn is_program_file(path: &str) -> bool {
    let extension = &*extension(path);
    CODE_EXTENSIONS.contains(&extension) || ["css", "map", "pyc"].contains(&extension)
}

/// The directories between the app's own and a file, from the top.
pub(super) fn parents_in<'p>(path: &'p str, app: &str) -> Vec<&'p str> {
    let project = if is_within(app, PROJECT_DIRECTORY) { PROJECT_DIRECTORY } else { app };
    let is_of_system = |system: &&str| is_within(path, system) && !is_within(app, system);
    if !is_within(path, project) || SYSTEM_PATHS.iter().any(is_of_system) {
        return Vec::new();
    }
    let parents = path.match_indices('/').map(|(end, _)| &path[..end]);
    parents.filter(|parent| !is_within(app, parent)).collect()
}

/// The first of a file's [parents](parents_in) whose name says that it's for uploads.
pub(super) fn named_for_uploads<'p>(parents: &[&'p str]) -> Option<&'p str> {
    let position = parents.iter().position(|it| UPLOAD_DIRECTORIES.contains(&name(it)))?;
    let is_built = name(parents[position]) == "media"
        && parents[..position].iter().any(|it| OUTPUT_DIRECTORIES.contains(&name(it)));
    (!is_built).then_some(parents[position])
}

/// Whether a file with these [parents](parents_in) is of a type that people upload.
pub(super) fn looks_uploaded(path: &str, parents: &[&str]) -> bool {
    let is_generated = |name: &str| {
        OUTPUT_DIRECTORIES.contains(&name) || name == "static" || name.starts_with('.')
    };
    UPLOAD_EXTENSIONS.contains(&&*extension(path))
        && !parents.iter().any(|parent| is_generated(name(parent)))
}
