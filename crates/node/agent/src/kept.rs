//! The persistent data of a `docker run` container, which outlives its pods: its image, its
//! writable layer and its log. Each run is a new pod.

use std::collections::HashSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::Pod;
use pontoon_image::Image;
use pontoon_logs::LogOrigin;
use pontoon_model::docker::{ContainerSettings, annotation};
use pontoon_model::names::{
    ANNOTATION_CONTAINER, DOCKER_CONTAINERS_DIRECTORY, LABEL_DOCKER_CONTAINER, NAMESPACE_DEFAULT,
};

use crate::docker_root::{DockerRoot, is_container_id, or_missing};
use crate::images::{LocalImage, local_image};
use crate::mount_points;

/// The name of the container in its pod.
const CONTAINER: &str = "main";
const IMAGE: &str = "image.json";
/// The file with the name of the pod that is the current run.
const POD: &str = "pod";
/// The file with the container's `--cgroup-parent`.
const CGROUP_PARENT: &str = "cgroup-parent";
/// The file with the variables of a build's command that have secrets, and where their values are.
const SECRET_VARIABLES: &str = "secret-variables.json";

/// The directory of one container below the node's data directory. Docker's API has a file there,
/// too.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ContainerDirectory(PathBuf);

impl ContainerDirectory {
    /// The file in which Docker's API has its record of the container.
    pub const RECORD: &'static str = "container.json";

    /// The directories of all containers, whether they run or not.
    pub(crate) fn all(data_dir: &Path) -> impl Iterator<Item = Self> + use<> {
        let entries = fs::read_dir(data_dir.join(DOCKER_CONTAINERS_DIRECTORY));
        entries.into_iter().flatten().flatten().map(|entry| Self(entry.path()))
    }

    /// The directory of the container with this id; `None` if the text is not an id.
    #[must_use]
    pub fn new(data_dir: &Path, id: &str) -> Option<Self> {
        is_container_id(id).then(|| Self(data_dir.join(DOCKER_CONTAINERS_DIRECTORY).join(id)))
    }

    /// The directory of the container whose present run is this pod; `None` for all other pods,
    /// whatever their annotations say.
    pub(crate) fn of_pod(data_dir: &Path, pod: &Pod) -> Option<Self> {
        let meta = &pod.metadata;
        meta.labels.as_ref()?.get(LABEL_DOCKER_CONTAINER)?;
        let settings: ContainerSettings =
            annotation(meta.annotations.as_ref(), ANNOTATION_CONTAINER)?;
        let directory = Self::new(data_dir, settings.id.as_deref()?)?;
        // Another namespace can have a pod with the same name.
        let is_run = meta.namespace.as_deref() == Some(NAMESPACE_DEFAULT)
            && directory.pod()? == *meta.name.as_ref()?;
        is_run.then_some(directory)
    }

    /// The id of the container.
    pub(crate) fn id(&self) -> Option<&str> {
        self.0.file_name()?.to_str()
    }

    #[must_use]
    pub fn path(&self) -> &Path {
        &self.0
    }

    /// The writable layer, see [`pontoon_container::ContainerSpec::writable_layer`].
    #[must_use]
    pub fn layer(&self) -> PathBuf {
        self.0.join("layer")
    }

    /// The log of all runs.
    #[must_use]
    pub fn log(&self) -> PathBuf {
        self.root().log(self.id().unwrap_or_default())
    }

    /// Whose log it is. `None` if the container has not run yet, or is being removed.
    pub(crate) fn log_origin(&self) -> Option<LogOrigin> {
        #[derive(serde::Deserialize)]
        struct Record {
            name: String,
        }

        let record = fs::read(self.0.join(Self::RECORD)).ok()?;
        let Record { name } = serde_json::from_slice(&record).ok()?;
        LogOrigin::new(NAMESPACE_DEFAULT, &name, &self.pod()?, CONTAINER)
    }

    fn root(&self) -> DockerRoot {
        DockerRoot::new(self.0.ancestors().nth(2).unwrap_or(&self.0))
    }

    /// Removes what the container has in Docker's root directory.
    ///
    /// # Errors
    /// If something cannot be removed.
    pub fn remove_log(&self) -> io::Result<()> {
        self.id().map_or(Ok(()), |id| self.root().remove_container(id))
    }

    /// Stores [`pontoon_container::SandboxSpec::cgroup_parent`] for the next run.
    ///
    /// # Errors
    /// If the directory is missing or cannot be written.
    pub fn set_cgroup_parent(&self, parent: &str) -> io::Result<()> {
        let path = self.0.join(CGROUP_PARENT);
        if parent.is_empty() { or_missing(fs::remove_file(path)) } else { fs::write(path, parent) }
    }

    pub(crate) fn cgroup_parent(&self) -> Option<String> {
        fs::read_to_string(self.0.join(CGROUP_PARENT)).ok()
    }

    /// Gives the next run these variables with the content of these files, so that no record on the
    /// disk has their values.
    ///
    /// # Errors
    /// If the directory is missing or cannot be written.
    pub fn set_secret_variables(&self, files: &[(String, PathBuf)]) -> io::Result<()> {
        if files.is_empty() {
            return Ok(());
        }
        fs::write(self.0.join(SECRET_VARIABLES), serde_json::to_vec(files)?)
    }

    /// Sets those variables in an environment.
    pub(crate) fn add_secret_variables(&self, env: &mut Vec<(String, String)>) -> io::Result<()> {
        let list = match fs::read(self.0.join(SECRET_VARIABLES)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            list => list?,
        };

        for (name, file) in serde_json::from_slice::<Vec<(String, PathBuf)>>(&list)? {
            env.retain(|(known, _)| *known != name);
            env.push((name, fs::read_to_string(file)?));
        }
        Ok(())
    }

    /// Stores the container's image, which stays the same if the image's name refers to another one
    /// later.
    ///
    /// # Errors
    /// If the directory is missing or cannot be written.
    pub fn set_image(&self, image: &Image) -> io::Result<()> {
        fs::write(self.0.join(IMAGE), serde_json::to_vec(&local_image(image))?)
    }

    /// Like [`Self::set_image`], for layers without an image configuration.
    ///
    /// # Errors
    /// If the directory is missing or cannot be written.
    pub fn set_layers(&self, name: &str, layers: Vec<PathBuf>) -> io::Result<()> {
        let image = LocalImage { id: name.to_owned(), layers, ..LocalImage::default() };
        fs::write(self.0.join(IMAGE), serde_json::to_vec(&image)?)
    }

    /// Stores the name of the pod that is the next run. It is durable after [`Self::sync_pod`].
    ///
    /// # Errors
    /// If the directory is missing or cannot be written.
    pub fn set_pod(&self, name: &str) -> io::Result<()> {
        fs::write(self.0.join(POD), name)
    }

    /// Syncs the name of the newest run to the disk. Without it, the pod would get another writable
    /// layer after a power failure. Blocking.
    ///
    /// # Errors
    /// If it cannot be written.
    pub fn sync_pod(&self) -> io::Result<()> {
        match fs::File::open(self.0.join(POD)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            file => file?.sync_all(),
        }
    }

    /// The name of the pod that is the newest run; `None` if the container has not run yet.
    #[must_use]
    pub fn pod(&self) -> Option<String> {
        fs::read_to_string(self.0.join(POD)).ok()
    }

    /// The layers of the image, lowest first; empty if it is not known.
    #[must_use]
    pub fn image_layers(&self) -> Vec<PathBuf> {
        self.image().map(|image| image.layers).unwrap_or_default()
    }

    /// The layers below the writable one: those of the image, and the shared one with mount points.
    #[must_use]
    pub fn lower_layers(&self) -> Vec<PathBuf> {
        let image = self.image_layers();
        match self.0.parent().and_then(Path::parent) {
            Some(data_dir) => mount_points::add_below_docker(data_dir, image),
            None => image,
        }
    }

    /// `None` if it was lost in a power failure. Then the image is looked up by its name.
    pub(crate) fn image(&self) -> Option<LocalImage> {
        self.read_image().ok().flatten()
    }

    fn read_image(&self) -> io::Result<Option<LocalImage>> {
        let missing = [io::ErrorKind::NotFound, io::ErrorKind::NotADirectory];
        match fs::read(self.0.join(IMAGE)) {
            Err(error) if missing.contains(&error.kind()) => Ok(None),
            bytes => Ok(serde_json::from_slice(&bytes?).ok()),
        }
    }
}

/// The image layers that the containers need, whether they run or not.
///
/// # Errors
/// If a directory or an image cannot be read.
pub(crate) fn layers(data_dir: &Path) -> io::Result<HashSet<PathBuf>> {
    let entries = match fs::read_dir(data_dir.join(DOCKER_CONTAINERS_DIRECTORY)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(HashSet::new()),
        entries => entries?,
    };
    let mut layers = HashSet::new();
    for entry in entries {
        let image = ContainerDirectory(entry?.path()).read_image()?;
        layers.extend(image.into_iter().flat_map(|image| image.layers));
    }
    Ok(layers)
}

#[cfg(test)]
mod tests {
    use futures::StreamExt;
    use pontoon_logs::{LogOptions, read_log};
    use serde_json::json;

    use super::*;

    fn pod(name: &str, id: &str) -> Pod {
        let settings = json!({"id": id}).to_string();
        let metadata = json!({
            "name": name,
            "namespace": "default",
            "labels": {LABEL_DOCKER_CONTAINER: "true"},
            "annotations": {ANNOTATION_CONTAINER: settings},
        });
        serde_json::from_value(json!({ "metadata": metadata })).unwrap()
    }

    #[test]
    fn only_the_present_run_gets_the_files() {
        let dir = tempfile::tempdir().unwrap();
        let id = "0a".repeat(32);
        let directory = ContainerDirectory::new(dir.path(), &id).unwrap();
        let of_pod = |name: &str, id: &str| ContainerDirectory::of_pod(dir.path(), &pod(name, id));
        assert_eq!(of_pod("web-1", &id), None);
        fs::create_dir_all(directory.path()).unwrap();
        directory.set_pod("web-1").unwrap();
        assert_eq!(of_pod("web-1", &id), Some(directory));
        let mut other = pod("web-1", &id);
        other.metadata.namespace = Some("other".to_owned());
        assert_eq!(ContainerDirectory::of_pod(dir.path(), &other), None);
        assert_eq!(of_pod("web-2", &id), None, "another pod has copied the annotation");
        for wrong in ["", "../../etc", &"0A".repeat(32), &"0a".repeat(31)] {
            assert_eq!(of_pod("web-1", wrong), None, "{wrong}");
        }
    }

    #[tokio::test]
    async fn a_log_can_have_files_in_both_formats() {
        let dir = tempfile::tempdir().unwrap();
        let log = ContainerDirectory::new(dir.path(), &"0a".repeat(32)).unwrap().log();
        fs::create_dir_all(log.parent().unwrap()).unwrap();
        fs::write(log.with_added_extension("2"), "t stdout F one\n").unwrap();
        fs::write(log.with_added_extension("1"), "t stdout F two\n").unwrap();
        let read = async |tail| {
            let options = LogOptions { tail, ..LogOptions::default() };
            let pieces = read_log(log.clone(), options, || false);
            pieces
                .map(|piece| String::from_utf8(piece.unwrap().into()).unwrap())
                .collect::<String>()
                .await
        };
        assert_eq!(read(None).await, "one\ntwo\n");

        let long = "x".repeat(16 << 10);
        let entries = ["a P b\n", &long, "end\n"];
        let entries =
            entries.map(|log| json!({"log": log, "stream": "stdout", "time": "t"}).to_string());
        fs::write(&log, entries.join("\n") + "\n").unwrap();
        assert_eq!(read(None).await, format!("one\ntwo\na P b\n{long}end\n"));
        assert_eq!(read(Some(1)).await, format!("{long}end\n"));
        assert_eq!(read(Some(3)).await, format!("two\na P b\n{long}end\n"));
    }

    #[test]
    fn layers_of_kept_images_are_in_use() {
        let dir = tempfile::tempdir().unwrap();
        assert!(layers(dir.path()).unwrap().is_empty());
        let directory = ContainerDirectory::new(dir.path(), &"0a".repeat(32)).unwrap();
        fs::create_dir_all(directory.path()).unwrap();
        let image = LocalImage { layers: vec!["/l/1".into()], ..LocalImage::default() };
        fs::write(directory.path().join(IMAGE), json!(image).to_string()).unwrap();
        assert_eq!(layers(dir.path()).unwrap(), HashSet::from(["/l/1".into()]));
        // Garbage collection must not delete the layers of an image that cannot be read.
        fs::remove_file(directory.path().join(IMAGE)).unwrap();
        fs::create_dir(directory.path().join(IMAGE)).unwrap();
        assert!(layers(dir.path()).is_err());
    }
}
