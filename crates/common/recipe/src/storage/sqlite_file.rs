//! The SQLite file that an app's environment variables name.

use std::path::{Component, Path, PathBuf};

use super::{Framework, Storage, Variables, value};

/// Symfony replaces this with the app's directory.
const PROJECT_PLACEHOLDER: &str = "%kernel.project_dir%";

pub(super) struct SqliteFile {
    pub variable: &'static str,
    /// The absolute paths that the variable may mean. There is at least one.
    pub paths: Vec<String>,
}

impl SqliteFile {
    /// `None` unless a variable that the app reads tells the file's directory.
    pub(super) fn of(storage: &Storage, variables: &Variables) -> Option<Self> {
        let is_laravel = storage.framework == Some(Framework::Laravel);
        let reads_url = storage.reads_url || storage.framework.is_none();
        let directory =
            if storage.has_rails_dockerfile { "/rails" } else { &storage.working_directory };
        let in_url = |variable| {
            let paths = paths_in(value(variables, variable)?, directory)?;
            Some(Self { variable, paths })
        };

        if is_laravel && value(variables, "DB_URL").is_some() {
            return in_url("DB_URL");
        }
        in_url("DATABASE_URL").filter(|_| reads_url).or_else(|| {
            let variable = "DB_DATABASE";
            let path = value(variables, variable).filter(|it| is_laravel && it.starts_with('/'))?;
            Some(Self { variable, paths: vec![absolute(path, directory)] })
        })
    }
}

fn paths_in(url: &str, directory: &str) -> Option<Vec<String>> {
    let (scheme, rest) = url.split('?').next()?.split_once(':')?;
    let is_in_memory = url.contains(":memory:") || url.contains("mode=memory");
    if is_in_memory || !(scheme.starts_with("sqlite") || scheme == "file") {
        return None;
    }

    let rest = rest.replace(PROJECT_PLACEHOLDER, directory);
    let path = rest.strip_prefix("//").unwrap_or(&rest);
    let (parent, name) = path.rsplit_once('/').unwrap_or(("", path));
    if name.is_empty() || parent.contains(['%', '$', '~']) {
        return None;
    }

    let mut paths = vec![absolute(path, directory)];
    // `sqlite:///a.db` is relative for Django, Doctrine and Laravel, but absolute for Rails.
    if scheme != "file" && rest.starts_with("///") && !rest.starts_with("////") {
        paths.insert(0, absolute(&path[1..], directory));
    }
    Some(paths)
}

fn absolute(path: &str, directory: &str) -> String {
    let mut normal = PathBuf::new();
    for part in Path::new(directory).join(path).components() {
        if part == Component::ParentDir {
            normal.pop();
        } else {
            normal.push(part);
        }
    }
    normal.display().to_string()
}
