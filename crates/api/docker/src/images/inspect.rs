//! `GET /images/{name}/json` and `/images/{name}/history`: an image's config, and how it was built.

use http::Response;
use jiff::Timestamp;
use pontoon_docker_types::call::DockerCall;
use pontoon_docker_types::engine::time;
use pontoon_docker_types::error::DockerResult;
use pontoon_docker_types::respond;
use pontoon_http::Body;
use pontoon_image::Image;
use serde_json::{Map, Value, json};

use super::names::NamedImage;
use super::{check_wanted_platforms, created, document, find};
use crate::server::DockerServer;

/// The ID of a layer that this engine has not built, as Docker shows it.
const MISSING: &str = "<missing>";

pub(super) async fn inspect(
    server: &DockerServer,
    call: &DockerCall,
    name: &str,
) -> DockerResult<Response<Body>> {
    let image = find(server, name)?;
    check_wanted_platforms(call, &image)?;
    let document = document(server, &image).await?;
    let named = same_image(server, &image);
    let text = |field: &str| document[field].as_str().unwrap_or_default();
    let mut answer = json!({
        "Id": image.id.to_string(),
        "RepoTags": named.as_ref().map(NamedImage::tags),
        "RepoDigests": named.as_ref().map(NamedImage::digests),
        "Parent": text("parent"),
        "Comment": text("comment"),
        "Created": time(created(&image)),
        "Container": "",
        "DockerVersion": text("docker_version"),
        "Author": text("author"),
        "Config": config(&document["config"]),
        "Architecture": text("architecture"),
        "Os": text("os"),
        "Size": image.size,
        "VirtualSize": image.size,
        "GraphDriver": {"Name": "overlay2", "Data": directories(&image)},
        "RootFS": {"Type": "layers", "Layers": document["rootfs"]["diff_ids"]},
        "Metadata": {"LastTagTime": time(None)},
    });
    if let Some(variant) = document["variant"].as_str() {
        answer["Variant"] = json!(variant);
    }
    respond::json(&answer)
}

/// The image with all its names; `None` if it was removed meanwhile.
fn same_image(server: &DockerServer, image: &Image) -> Option<NamedImage> {
    let mut images = server.host.image_store().images();
    images.retain(|other| other.id == image.id);
    NamedImage::all(images).pop()
}

/// The defaults for containers, with the fields that Docker has always written.
fn config(own: &Value) -> Value {
    let mut config = json!({
        "Hostname": "", "Domainname": "", "User": "", "AttachStdin": false, "AttachStdout": false,
        "AttachStderr": false, "Tty": false, "OpenStdin": false, "StdinOnce": false, "Env": null,
        "Cmd": null, "Image": "", "Volumes": null, "WorkingDir": "", "Entrypoint": null,
        "OnBuild": null, "Labels": null,
    });
    for (name, value) in own.as_object().into_iter().flatten() {
        config[name] = value.clone();
    }
    config
}

/// The unpacked layers, as overlayfs mounts them.
fn directories(image: &Image) -> Value {
    let mut layers: Vec<String> =
        image.layers.iter().rev().map(|layer| layer.display().to_string()).collect();
    if layers.is_empty() {
        return Value::Null;
    }
    let mut data = Map::from_iter([("UpperDir".to_owned(), json!(layers.remove(0)))]);
    if !layers.is_empty() {
        data.insert("LowerDir".to_owned(), json!(layers.join(":")));
    }
    Value::Object(data)
}

pub(super) async fn history(
    server: &DockerServer,
    call: &DockerCall,
    name: &str,
) -> DockerResult<Response<Body>> {
    let image = find(server, name)?;
    check_wanted_platforms(call, &image)?;
    let document = document(server, &image).await?;
    let mut steps = steps(&document["history"], &image.layer_sizes);
    if let Some(newest) = steps.first_mut() {
        newest["Id"] = json!(image.id.to_string());
        newest["Tags"] = json!(same_image(server, &image).as_ref().map(NamedImage::tags));
    }
    respond::json(&steps)
}

/// The steps of the build, the newest first. `sizes` are those of the layers, lowest first.
fn steps(history: &Value, sizes: &[u64]) -> Vec<Value> {
    let mut sizes = sizes.iter();
    let known = history.as_array().map(Vec::as_slice).unwrap_or_default();
    let mut steps: Vec<Value> = Vec::new();
    for step in known {
        let is_empty = step["empty_layer"].as_bool().unwrap_or_default();
        let size = if is_empty { 0 } else { sizes.next().copied().unwrap_or(0) };
        steps.push(view(step, size));
    }
    // Some builders write no history.
    steps.extend(sizes.map(|size| view(&Value::Null, *size)));
    steps.reverse();
    steps
}

fn view(step: &Value, size: u64) -> Value {
    let text = |field: &str| step[field].as_str().unwrap_or_default();
    let created: Option<Timestamp> = text("created").parse().ok();
    json!({
        "Id": MISSING,
        "Created": created.map_or(0, Timestamp::as_second),
        "CreatedBy": text("created_by"),
        "Comment": text("comment"),
        "Size": size,
        "Tags": null,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_have_the_sizes_of_their_layers() {
        let history = json!([
            {"created": "2026-01-31T00:00:00Z", "created_by": "ADD"},
            {"created_by": "ENV A=b", "empty_layer": true},
            {"created_by": "RUN x", "comment": "buildkit"},
        ]);
        let steps = steps(&history, &[10, 20, 30]);
        let fields = |step: &Value| (step["CreatedBy"].clone(), step["Size"].clone());
        let fields: Vec<_> = steps.iter().map(fields).collect();
        let expected = [("", 30), ("RUN x", 20), ("ENV A=b", 0), ("ADD", 10)];
        assert_eq!(fields, expected.map(|(by, size)| (json!(by), json!(size))));
        assert_eq!(steps[3]["Created"], 1_769_817_600);
    }

    #[test]
    fn settings_of_the_image_replace_defaults() {
        let config = config(&json!({"Cmd": ["sh"], "StopSignal": "SIGINT"}));
        assert_eq!((&config["Cmd"], &config["StopSignal"]), (&json!(["sh"]), &json!("SIGINT")));
        assert_eq!((&config["Env"], &config["User"]), (&Value::Null, &json!("")));
    }
}
