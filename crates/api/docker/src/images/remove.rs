//! `docker rmi` and `docker image prune`.

use http::{Response, StatusCode};
use pontoon_docker_types::call::DockerCall;
use pontoon_docker_types::error::{DockerError, DockerResult};
use pontoon_docker_types::filters::{Filters, is_true};
use pontoon_docker_types::respond;
use pontoon_engine::containers::check_pods_known;
use pontoon_http::Body;
use pontoon_image::{Image, ImageReference};
use serde_json::{Value, json};

use super::names::{self, NamedImage};
use super::{check_own_platform, check_wanted_platforms, created, find, known_ids, record_event};
use crate::containers::{ImageUser, image_users};
use crate::server::DockerServer;
use crate::system::record_prune;

const FILTERS: &[&str] = &["dangling", "label", "label!", "until"];
/// The digits of an id that users see.
const SHORT_ID: usize = 12;

pub(super) async fn remove(
    server: &DockerServer,
    call: &DockerCall,
    wanted: &str,
) -> DockerResult<Response<Body>> {
    let force = call.flag("force");
    let store = server.host.image_store();
    let named = names::called(&store, wanted);
    let is_named = !named.is_empty();
    let image = match find(server, wanted) {
        Err(error) if error.status == StatusCode::NOT_FOUND => {
            check_own_platform(call)?;
            return remove_elsewhere(server, wanted, error).await;
        }
        found => found?,
    };
    check_wanted_platforms(call, &image)?;
    let all = names_of(server, &image);
    let named = named.iter().filter(|other| other.id == image.id);
    let removed: Vec<ImageReference> =
        if is_named { named.map(|other| other.reference.clone()).collect() } else { all.clone() };
    let mut repositories: Vec<String> = removed.iter().map(names::repository).collect();
    repositories.dedup();
    if repositories.len() > 1 && !force {
        return Err(DockerError::conflict(format!(
            "conflict: unable to delete {} (must be forced) - image is referenced in multiple repositories",
            image.id.short()
        )));
    }
    if removed.len() == all.len() {
        let ids = known_ids(&image);
        check_pods_known(&server.engine).await?;
        let mut users = image_users(server).await;
        users.retain(|user| ids.contains(&user.image_id));
        check_users(&users, &image.id.short(), is_named.then_some(wanted), force)?;
    }
    let mut answer = Vec::new();
    remove_names(server, &image, &removed, &mut answer).await?;
    respond::json(&answer)
}

/// Removes an image that only other nodes have, if a manager knows it.
async fn remove_elsewhere(
    server: &DockerServer,
    wanted: &str,
    not_here: DockerError,
) -> DockerResult<Response<Body>> {
    let Ok(name) = names::parse(wanted) else { return Err(not_here) };
    match server.host.remove_image(&name).await {
        Err(error) if error.status == StatusCode::NOT_FOUND => Err(not_here),
        removed => {
            removed?;
            respond::json(&json!([{"Untagged": names::tagged(&name)}]))
        }
    }
}

/// All names of an image.
fn names_of(server: &DockerServer, image: &Image) -> Vec<ImageReference> {
    let images = server.host.image_store().images().into_iter();
    images.filter(|other| other.id == image.id).map(|other| other.reference.clone()).collect()
}

/// Refuses to remove an image that containers use. `name` is the one that the client wants to
/// remove, unless it has named the id.
fn check_users(
    users: &[ImageUser],
    image: &str,
    name: Option<&str>,
    force: bool,
) -> DockerResult<()> {
    // Name a running container in the error, if there is one.
    let Some(user) = users.iter().max_by_key(|user| user.is_running) else { return Ok(()) };
    if force && (name.is_some() || !user.is_running) {
        return Ok(());
    }
    let container = &user.id[..SHORT_ID.min(user.id.len())];
    let why = match (name, user.is_running) {
        (Some(name), _) => format!(
            "unable to remove repository reference \"{name}\" (must force) - container {container} is using its referenced image {image}"
        ),
        (None, true) => format!(
            "unable to delete {image} (cannot be forced) - image is being used by running container {container}"
        ),
        (None, false) => format!(
            "unable to delete {image} (must be forced) - image is being used by stopped container {container}"
        ),
    };
    Err(DockerError::conflict(format!("conflict: {why}")))
}

/// Removes names of an image, and adds what was removed to `answer`. Returns how many bytes were
/// freed.
async fn remove_names(
    server: &DockerServer,
    image: &Image,
    removed: &[ImageReference],
    answer: &mut Vec<Value>,
) -> DockerResult<u64> {
    let id = image.id.to_string();
    let mut bytes = 0;
    for name in removed {
        bytes += server.host.remove_image(name).await?.bytes;
        let untagged = names::tagged(name);
        // Two spellings of a name are one for clients.
        if !answer.iter().any(|line| line["Untagged"] == untagged) {
            record_event(server, "untag", &id, &untagged);
            answer.push(json!({"Untagged": untagged}));
        }
    }
    if names_of(server, image).is_empty() {
        record_event(server, "delete", &id, &id);
        answer.push(json!({"Deleted": id}));
    }
    Ok(bytes)
}

/// Removes images that no container of this node uses: by default those without a name. Keeps
/// images that all nodes share, because containers on other nodes may need them.
pub(super) async fn prune(
    server: &DockerServer,
    call: &DockerCall,
) -> DockerResult<Response<Body>> {
    let filters = Filters::parse(call.parameter("filters"), FILTERS)?;
    let takes_named = filters.values("dangling").any(|value| !is_true(value));
    check_pods_known(&server.engine).await?;
    let users = image_users(server).await;
    let mut deleted = Vec::new();
    let mut bytes = 0;
    for named in NamedImage::all(server.host.image_store().images()) {
        let ids = known_ids(&named.image);
        let labels = named.image.config.config.labels.clone().unwrap_or_default();
        let is_pruned = (takes_named || named.is_dangling())
            && !named.is_shared()
            && !names::is_built_in(&named.image)
            && !users.iter().any(|user| ids.contains(&user.image_id))
            && filters.prune(&labels, created(&named.image))?;
        if is_pruned {
            let names: Vec<ImageReference> = named.references().cloned().collect();
            bytes += remove_names(server, &named.image, &names, &mut deleted).await?;
        }
    }
    record_prune(server, "image", bytes);
    let deleted = if deleted.is_empty() { Value::Null } else { json!(deleted) };
    respond::json(&json!({"ImagesDeleted": deleted, "SpaceReclaimed": bytes}))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn used_images_stay_unless_forced() {
        let user = |id: &str, is_running| ImageUser {
            id: id.repeat(SHORT_ID + 1),
            image_id: String::new(),
            is_running,
        };
        let check = |is_running, name, force| {
            let users = [user("a", false), user("b", is_running)];
            check_users(&users, "466d", name, force).map_err(|error| error.message)
        };
        assert_eq!(check_users(&[], "466d", None, false), Ok(()));
        for (is_running, name, force, expected) in [
            (
                true,
                Some("app:1"),
                false,
                "reference \"app:1\" (must force) - container bbbbbbbbbbbb is",
            ),
            (true, None, false, "delete 466d (cannot be forced) - image is being used by running"),
            (true, None, true, "(cannot be forced)"),
            (false, None, false, "delete 466d (must be forced) - image is being used by stopped"),
        ] {
            let message = check(is_running, name, force).unwrap_err();
            assert!(message.starts_with("conflict: ") && message.contains(expected), "{message}");
        }
        assert_eq!(check(true, Some("app:1"), true), Ok(()));
        assert_eq!(check(false, None, true), Ok(()));
    }
}
