//! Brings the containers of `docker run` and `docker compose up` back on the node that takes the
//! place of theirs. Each is created anew from its record, with a new writable layer, and only when
//! all of its data is there.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use futures::FutureExt;
use pontoon_backup_types::moment::short_id;
use pontoon_cluster::rpc::{RpcError, error_chain};
use pontoon_data_wire::backup::containers::{ContainersAnswer, ContainersRequest};
use pontoon_data_wire::backup_layout::{NODE_IMAGES_DIRECTORY, node_path};
use pontoon_distribution::Images;
use pontoon_engine::Engine;
use pontoon_engine::containers::{self, ContainerRecord, DockerRun};
use pontoon_engine::networks::{BridgeNetwork, DEFAULT_ID, create_bridge};
use pontoon_image::{Image, ImageReference, ImageSource, Keychain};
use pontoon_local_volumes::LocalVolumes;
use pontoon_model::mounted_paths::normal_path;
use pontoon_model::names::{DOCKER_CONTAINERS_DIRECTORY, DOCKER_NETWORKS_DIRECTORY};
use pontoon_mounts::NamedVolumes;
use pontoon_restic::Restore;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use pontoon_data_wire::backup::images;
use pontoon_data_wire::backup::staging::Staging;

/// How long a node may take to make a restored directory Docker's volume, and how often that is
/// checked.
const VOLUME_TIMEOUT: Duration = Duration::from_secs(60);
const VOLUME_INTERVAL: Duration = Duration::from_millis(50);

/// Serves the request to its end, even if the manager disconnects. It can be repeated.
///
/// # Errors
/// When the backup cannot be read. What is wrong with single containers is in the answer.
pub async fn serve(
    engine: Engine,
    images: Images,
    volumes: &LocalVolumes,
    request: ContainersRequest,
) -> Result<ContainersAnswer, RpcError> {
    static ONE_AT_A_TIME: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

    let client = volumes.backup_client(request.repository.clone());
    let work = async move {
        let _turn = ONE_AT_A_TIME.lock().await;
        let data_dir = engine.data_dir();
        let files =
            Staging::create(&data_dir).map_err(|it| io_error("write in", &data_dir, &it))?;
        let saved = files.path().join("node");

        let (snapshot, path) = (request.snapshot.clone(), node_path(&request.former_node));
        let restore = Restore { snapshot, path, destination: saved.clone() };
        let restored = client.skip_damaged(true).restore(&restore).await;
        let left_out = restored.map_err(|error| RpcError::unavailable(error.message))?.left_out;
        let missing =
            images::load(&images.store, &saved.join(NODE_IMAGES_DIRECTORY)).await?.missing;
        if request.only_images {
            return Ok(ContainersAnswer::default());
        }

        let losses = describe_losses(&request.former_node, &left_out, &missing);
        let mut answer = Heir { engine, images, request, saved }.restore().await?;
        answer.problems.extend(losses);
        Ok(answer)
    };
    tokio::spawn(work.boxed()).await.map_err(|error| RpcError::internal(&error))?
}

/// A line for each damaged file and image in a node's backup. Blobs count as their images.
fn describe_losses(node: &str, files: &[String], images: &[ImageReference]) -> Vec<String> {
    let blobs = format!("{NODE_IMAGES_DIRECTORY}/blobs/");
    let files = files.iter().filter(|path| !path.starts_with(&blobs)).cloned();
    let lost = files.chain(images.iter().map(|image| format!("the image {image}")));
    lost.map(|what| format!("the backup of node {node} has no intact copy of {what}")).collect()
}

struct Heir {
    engine: Engine,
    images: Images,
    request: ContainersRequest,
    /// Has the files of the former node's data directory.
    saved: PathBuf,
}

/// Why a container is not back.
enum Hindrance {
    /// Its volume is on the way.
    Waits(String),
    Fails(String),
}

impl Heir {
    async fn restore(&self) -> Result<ContainersAnswer, RpcError> {
        let mut answer = ContainersAnswer::default();
        self.restore_volumes_with_options()?;
        for network in self.read::<BridgeNetwork>(DOCKER_NETWORKS_DIRECTORY, None) {
            answer.problems.extend(self.restore_network(network.1).await.err());
        }

        let mut records =
            self.read::<ContainerRecord>(DOCKER_CONTAINERS_DIRECTORY, Some("container.json"));
        // A container with `--rm` was a part of somebody's command.
        records.retain(|(id, record)| {
            !self.request.done.contains(short_id(id)) && !record.request.host().auto_remove
        });
        // Compose creates containers after those that they depend on.
        records.sort_by_key(|(_, record)| record.created);

        for (id, record) in records {
            let (name, was_running) = (record.name.clone(), was_running(&record));
            let note = match self.restore_container(&id, record).await {
                Ok(note) => note,
                Err(Hindrance::Fails(why)) if !was_running => {
                    format!("warning: left out the stopped container {name}: {why}")
                }
                Err(Hindrance::Waits(why) | Hindrance::Fails(why)) => {
                    answer.problems.push(format!("the container {name} is not restored: {why}"));
                    continue;
                }
            };
            answer.notes.push(note);
            answer.done.push(short_id(&id).to_owned());
        }
        Ok(answer)
    }

    /// The records in a directory with their names: its files, or `file` in its subdirectories.
    fn read<T: DeserializeOwned>(&self, directory: &str, file: Option<&str>) -> Vec<(String, T)> {
        let read = |entry: fs::DirEntry| {
            let path = file.map_or_else(|| entry.path(), |file| entry.path().join(file));
            let record = serde_json::from_slice(&fs::read(path).ok()?).ok()?;
            Some((entry.file_name().into_string().ok()?, record))
        };
        let entries = fs::read_dir(self.saved.join(directory)).into_iter().flatten().flatten();
        entries.filter_map(read).collect()
    }

    /// Such a volume is all in its description: its data is on a server, or in memory.
    fn restore_volumes_with_options(&self) -> Result<(), RpcError> {
        let directory = pontoon_model::names::DOCKER_VOLUMES_DIRECTORY;
        let named = NamedVolumes::new(&self.engine.data_dir());
        for (name, Description { options, labels }) in self.read(directory, Some("volume.json")) {
            if !options.is_empty() {
                let created = named.ensure(&name, &options, &labels);
                created.map_err(|it| io_error("create the volume", Path::new(&name), &it))?;
            }
        }
        Ok(())
    }

    async fn restore_network(&self, saved: BridgeNetwork) -> Result<(), String> {
        let is_known = |key: &String| self.engine.bridges.get(key).is_some();
        if saved.id == DEFAULT_ID || is_known(&saved.id) || is_known(&saved.name) {
            return Ok(());
        }
        if create_bridge(&self.engine, Some(saved.subnet()), |_| Ok(saved.clone())).await.is_ok() {
            return Ok(());
        }

        // This server, or a network of another former node, has the subnet.
        let elsewhere = |subnet| {
            let address = BridgeNetwork::new(saved.id.clone(), &saved.name, subnet).bridge.address;
            let mut network = saved.clone();
            (network.bridge.address, network.ip_range) = (address, None);
            network.reserved.clear();
            Ok(network)
        };
        let created = create_bridge(&self.engine, None, elsewhere).await;
        created.map(drop).map_err(|it| format!("the network {} is not restored: {it}", saved.name))
    }

    /// Returns what to tell the user.
    async fn restore_container(
        &self,
        id: &str,
        saved: ContainerRecord,
    ) -> Result<String, Hindrance> {
        let (name, node) = (saved.name.clone(), self.engine.node_name());
        let (must_start, mut note) =
            (was_running(&saved), format!("restored the container {name} on node {node}"));
        let existing = self.engine.containers.get(id);
        if existing.is_none() && self.engine.containers.get(&name).is_some() {
            return Ok(format!(
                "warning: skipped the container {name}: node {node} already has a container with \
                 that name"
            ));
        }
        self.check_mounts(&saved).await?;

        let container = match existing {
            Some(container) => container,
            None => {
                let image = self.image_of(&saved).await.map_err(Hindrance::Fails)?;
                if image.id.to_string() != saved.image_id {
                    note += &format!(
                        "; {} has changed to a different image since the backup",
                        saved.image
                    );
                }
                // Until it has started here, no restart policy applies.
                let run = match must_start {
                    true => DockerRun::default(),
                    false => DockerRun { pod: None, ..saved.run.clone() },
                };
                let record = ContainerRecord { image_id: image.id.to_string(), run, ..saved };
                let added = containers::add(&self.engine, id, Some(name), record, image).await;
                added.map_err(|error| Hindrance::Fails(error.message))?
            }
        };

        if must_start {
            let started = containers::start(&self.engine, &container).await;
            started.map_err(|error| Hindrance::Fails(error.message))?;
        }
        Ok(note)
    }

    /// Fails if the container would get an empty directory in the place of its data.
    async fn check_mounts(&self, record: &ContainerRecord) -> Result<(), Hindrance> {
        let named = NamedVolumes::new(&self.engine.data_dir());
        for mount in &record.mounts {
            let source = &mount.source;
            let lacks = match mount.r#type.as_str() {
                "bind" if self.request.awaited.contains(&normal_path(source)) => {
                    return Err(Hindrance::Waits(format!(
                        "its directory {source} has not been restored yet"
                    )));
                }
                "bind" if !Path::new(source).exists() => {
                    format!(
                        "it mounts {source}, which was not backed up; copy that path to this node"
                    )
                }
                "volume" if self.request.awaited.contains(source) => {
                    return Err(Hindrance::Waits(format!(
                        "its volume {source} has not been restored yet"
                    )));
                }
                "volume" if self.request.present.contains_key(source) => {
                    self.wait_for_volume(&named, source).await?;
                    continue;
                }
                "volume" if !matches!(named.get(source), Ok(Some(_))) => {
                    format!(
                        "its volume at {} has no backup; create the volume {source} on this node",
                        mount.target
                    )
                }
                _ => continue,
            };
            if !self.request.allow_empty {
                let advice = "and run the command again, or add --allow-empty";
                return Err(Hindrance::Fails(format!("{lacks} {advice}")));
            }
        }
        Ok(())
    }

    /// Waits until Docker's volume has the data that its record names.
    async fn wait_for_volume(&self, named: &NamedVolumes, name: &str) -> Result<(), Hindrance> {
        let is_in_place = || {
            let mark = named.mark(name).ok().flatten();
            let mark = mark.filter(|mark| self.request.present.get(name) == Some(&mark.directory));
            mark.is_some_and(|mark| named.record_path(&mark).is_symlink())
        };
        let waiting = async {
            while !is_in_place() {
                tokio::time::sleep(VOLUME_INTERVAL).await;
            }
        };
        tokio::time::timeout(VOLUME_TIMEOUT, waiting).await.map_err(|_| {
            Hindrance::Waits(format!("its volume {name} is not ready; see `pontoon volume ls`"))
        })
    }

    /// The very image if this node has it, and else the one that has its name now.
    async fn image_of(&self, record: &ContainerRecord) -> Result<Arc<Image>, String> {
        let is_same =
            |image: &Arc<Image>| image.runs_here && image.id.to_string() == record.image_id;
        if let Some(image) = self.images.store.images().into_iter().find(is_same) {
            return Ok(image);
        }

        let missing = |why: String| {
            format!("{why}; pull or load {} on this node, and run the command again", record.image)
        };
        let reference =
            record.image.parse::<ImageReference>().map_err(|it| missing(it.to_string()))?;
        let fetched = self.images.fetch(&reference, false, &Keychain::default()).await;
        fetched.map_err(|error| missing(error_chain(&error)))
    }
}

/// The `volume.json` of one of Docker's volumes.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Description {
    options: BTreeMap<String, String>,
    labels: BTreeMap<String, String>,
}

fn was_running(record: &ContainerRecord) -> bool {
    let run = &record.run;
    run.waits_for_volume || (run.is_active() && !run.stopped_by_user)
}

fn io_error(action: &str, path: &Path, error: &io::Error) -> RpcError {
    RpcError::unavailable(format!("{action} {}: {error}", path.display()))
}
