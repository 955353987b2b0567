//! `GET /images/json`, which `docker images` prints.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use http::Response;
use jiff::Timestamp;
use pontoon_docker_types::call::{ApiVersion, DockerCall};
use pontoon_docker_types::error::{DockerError, DockerResult};
use pontoon_docker_types::filters::{Filters, is_true};
use pontoon_docker_types::respond;
use pontoon_http::Body;
use regex::Regex;
use serde_json::json;

use super::names::{NamedImage, is_built_in};
use super::{created, find, known_ids};
use crate::containers::image_users;
use crate::server::DockerServer;

const FILTERS: &[&str] = &["before", "dangling", "label", "reference", "since", "until"];
/// From this version on, the list always says how many containers use an image.
const COUNTS_CONTAINERS: ApiVersion = ApiVersion(1, 51);

pub(super) async fn list(server: &DockerServer, call: &DockerCall) -> DockerResult<Response<Body>> {
    let filters = Filters::parse(call.parameter("filters"), FILTERS)?;
    let patterns: Vec<Regex> =
        filters.values("reference").map(pattern).collect::<DockerResult<_>>()?;
    let time_of = |filter: &str| -> DockerResult<Option<Timestamp>> {
        let named = filters.values(filter).next().map(|name| find(server, name)).transpose()?;
        Ok(named.and_then(|image| created(&image)))
    };
    let [before, since] = [time_of("before")?, time_of("since")?];
    let mut images = server.host.image_store().images();
    // Built-in images are listed only for those who ask by name.
    images.retain(|image| !is_built_in(image) || !patterns.is_empty());
    let images = NamedImage::all(images);
    // `docker system df` requests both sizes together.
    let sizes = call.flag("shared-size").then(|| SharedLayers::of(&images));
    let counts_users = sizes.is_some() || call.version >= COUNTS_CONTAINERS;
    let users = if counts_users { image_users(server).await } else { Vec::new() };
    let mut entries = Vec::new();
    for named in &images {
        let image = &named.image;
        let labels = image.config.config.labels.clone().unwrap_or_default();
        let at = created(image);
        let is_wanted = filters.prune(&labels, at)?
            && before.is_none_or(|before| at < Some(before))
            && since.is_none_or(|since| at > Some(since))
            && filters.any("dangling", |dangling| is_true(dangling) == named.is_dangling());
        let mut tags = named.tags();
        if !patterns.is_empty() {
            tags.retain(|tag| patterns.iter().any(|pattern| matches(pattern, tag)));
        }
        if !is_wanted || (!patterns.is_empty() && tags.is_empty()) {
            continue;
        }
        let ids = known_ids(image);
        let containers = users.iter().filter(|user| ids.contains(&user.image_id)).count();
        let shared = sizes.as_ref().map(|sizes| sizes.size(named));
        entries.push(json!({
            "Id": image.id.to_string(),
            "ParentId": "",
            "RepoTags": tags,
            "RepoDigests": named.digests(),
            "Created": at.map_or(0, Timestamp::as_second),
            "Size": image.size,
            "VirtualSize": image.size,
            "SharedSize": shared.map_or(json!(-1), |size| json!(size)),
            "Containers": if counts_users { json!(containers) } else { json!(-1) },
            "Labels": image.config.config.labels,
        }));
    }
    respond::json(&entries)
}

/// Compiles a glob for names, in which `*` and `?` do not match slashes.
fn pattern(text: &str) -> DockerResult<Regex> {
    let expression = text.chars().map(|character| match character {
        '*' => "[^/]*".to_owned(),
        '?' => "[^/]".to_owned(),
        other => regex::escape(other.encode_utf8(&mut [0; 4])),
    });
    Regex::new(&format!("^{}$", expression.collect::<String>()))
        .map_err(|_| DockerError::bad_request(format!("Invalid filter 'reference={text}'")))
}

/// Whether the name matches, with its tag or without.
fn matches(pattern: &Regex, tagged: &str) -> bool {
    let name = tagged.rsplit_once(':').map_or(tagged, |(name, _)| name);
    pattern.is_match(tagged) || pattern.is_match(name)
}

/// The layers that several images have.
struct SharedLayers<'i>(BTreeSet<&'i Path>);

impl<'i> SharedLayers<'i> {
    fn of(images: &'i [NamedImage]) -> Self {
        let mut counts: BTreeMap<&Path, usize> = BTreeMap::new();
        for layer in images.iter().flat_map(|named| &named.image.layers) {
            *counts.entry(layer.as_path()).or_default() += 1;
        }
        Self(counts.into_iter().filter(|(_, count)| *count > 1).map(|(layer, _)| layer).collect())
    }

    fn size(&self, named: &NamedImage) -> u64 {
        let layers = named.image.layers.iter().zip(&named.image.layer_sizes);
        layers.filter(|(layer, _)| self.0.contains(layer.as_path())).map(|(_, size)| size).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stars_do_not_match_slashes() {
        for (text, name, is_match) in [
            ("nginx", "nginx:1", true),
            ("ngin?:*", "nginx:1", true),
            ("*", "team/app:1", false),
            ("*/app", "team/app:1", true),
            ("*/bb:1", "10.99.0.1:5000/bb:1", true),
            ("a.c", "abc:1", false),
        ] {
            assert_eq!(matches(&pattern(text).unwrap(), name), is_match, "{text} {name}");
        }
    }
}
