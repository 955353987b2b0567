//! Reads a commit's `.gitmodules` and `.lfsconfig`. They name no path that is written to: a
//! submodule's place is that of its entry in the tree.

use std::collections::HashMap;
use std::path::PathBuf;

use gix::ObjectId;
use gix::config::File;
use gix::config::file::Metadata;
use gix::objs::Kind;

use crate::Failure;
use crate::error::GitError;
use crate::objects::Objects;

/// The URLs of the submodules that are to be fetched, by their paths.
pub(crate) fn submodule_urls(
    objects: &Objects,
    gitmodules: Option<ObjectId>,
) -> Result<HashMap<PathBuf, String>, Failure> {
    let Some(id) = gitmodules else { return Ok(HashMap::new()) };
    let file = parse(objects, id).map_err(|error| GitError::during("read .gitmodules", &error))?;

    let sections = file.sections_by_name("submodule").into_iter().flatten();
    let urls = sections.filter_map(|section| {
        let name = section.header().subsection_name()?;
        let value = |key: &str| Some(file.string_by("submodule", Some(name), key)?.to_string());
        let is_wanted = value("update").is_none_or(|update| update != "none");
        Some((value("path")?.into(), value("url").filter(|_| is_wanted)?))
    });
    Ok(urls.collect())
}

/// The URL of the server for Git LFS, if it is not the repository's.
pub(crate) fn lfs_url(
    objects: &Objects,
    lfsconfig: Option<ObjectId>,
) -> Result<Option<String>, Failure> {
    let Some(id) = lfsconfig else { return Ok(None) };
    let file = parse(objects, id).map_err(|error| GitError::during("read .lfsconfig", &error))?;
    let url = file.string("lfs.url").or_else(|| file.string("remote.origin.lfsurl"));
    Ok(url.map(|url| url.to_string()))
}

fn parse(objects: &Objects, id: ObjectId) -> Result<File, Failure> {
    let text = objects.load(id, Kind::Blob)?;
    Ok(File::from_bytes_no_includes(&text, Metadata::api(), Default::default())?)
}
