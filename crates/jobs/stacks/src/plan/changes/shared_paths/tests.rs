//! Projects below one directory, beside the running stack `downloader`.

use std::fs;

use pontoon_cache::Key;
use pontoon_compose::{DeploymentInputs, DesiredStack, LocalFiles, ProjectOptions, snapshot};
use pontoon_model::resource::STACKS;
use pontoon_stack_types::previews::Preview;
use pontoon_stack_types::{Checkout, ProjectOrigin};
use serde_json::json;
use tempfile::TempDir;

use super::*;
use crate::read::needs::tests::{cache_with, insert};
use crate::shared::workloads::present_specs;

struct Deployed {
    name: StackName,
    version: StackVersion,
}

impl Deployed {
    /// `file` is the path of its Compose file.
    fn new(root: &TempDir, name: &str, file: &str, service: &str, mounts: &str) -> Self {
        let file = root.path().join(file);
        let directory = file.parent().unwrap().to_owned();
        fs::create_dir_all(&directory).unwrap();
        fs::write(&file, format!("services: {{{service}: {{image: a, volumes: [{mounts}]}}}}"))
            .unwrap();

        let project = directory.display().to_string();
        let files = vec![file.file_name().unwrap().into()];
        let options = ProjectOptions { directory, files, ..ProjectOptions::default() };
        let earlier = StackVersion::default();
        let name = StackName::new("default", name);
        let (_, mut version) = snapshot(&name, &options, &LocalFiles, &earlier).unwrap();

        let checkout =
            Checkout { directory: project.clone(), user: "ann".to_owned(), ..Checkout::default() };
        version.origin =
            Some(ProjectOrigin { project, checkout: Some(checkout), ..ProjectOrigin::default() });
        Self { name, version }
    }

    fn origin(&mut self) -> &mut ProjectOrigin {
        self.version.origin.as_mut().unwrap()
    }

    fn checkout(&mut self) -> &mut Checkout {
        self.origin().checkout.as_mut().unwrap()
    }

    fn desired(&self) -> DesiredStack {
        let inputs = DeploymentInputs::default();
        DesiredStack::of(&self.name, &self.version, &inputs).unwrap()
    }

    /// Its plan while these stacks run.
    fn plan(&self, running: &[&Self]) -> (Vec<PlannedChange>, Vec<DestructiveChange>) {
        let stacks = Vec::from_iter(running.iter().map(|stack| stack.desired()));
        let mut cache = cache_with(&Vec::from_iter(&stacks));
        for Self { name, version } in running {
            // The cache has this stack without a version, and would ignore the same revision.
            cache.delete(Key::new(STACKS, Some(&name.namespace), &name.name), u64::MAX);
            let metadata = json!({"namespace": name.namespace, "name": name.name});
            insert(&mut cache, STACKS, json!({"metadata": metadata, "spec": {"version": version}}));
        }
        let old = running.iter().find(|stack| stack.name == self.name).map(|it| &it.version);
        let desired = &self.desired();
        let transition =
            Transition { old, new: &self.version, desired, history: &[], is_rollback: false };
        plan(&transition, &present_specs(desired, &cache), &cache)
    }

    fn is_stopped_by(&self, other: &Self) -> bool {
        !self.plan(&[other]).1.is_empty()
    }
}

const MOUNTS: &str = "../media:/media, ./logs:/logs, ../common:/etc/app:ro";

fn downloader() -> (TempDir, Deployed) {
    let root = tempfile::tempdir().unwrap();
    for file in ["media/old.mkv", "downloader/logs/access.log", "common/app.ini"] {
        let file = root.path().join(file);
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, "old").unwrap();
    }
    let downloader = Deployed::new(&root, "downloader", "downloader/compose.yaml", "app", MOUNTS);
    (root, downloader)
}

#[test]
fn a_directory_that_either_project_writes_to_stops_the_plan() {
    let (root, downloader) = downloader();
    for (mount, is_split) in [
        ("../media:/a", true),
        ("../media/films:/a", true),
        ("../downloader/logs:/a:ro", true),
        ("../downloader:/a:ro", true),
        ("../common:/a", true),
        ("../common:/a:ro", false),
        ("../media2:/a", false),
        ("./logs:/a", false),
    ] {
        let player = Deployed::new(&root, "player", "player/compose.yaml", "app", mount);
        assert_eq!(player.is_stopped_by(&downloader), is_split, "{mount}");
        assert_eq!(downloader.is_stopped_by(&player), is_split, "{mount}, deployed first");
    }
}

#[test]
fn a_split_stops_one_deploy_and_stays_in_later_plans() {
    let (root, downloader) = downloader();
    let player = |mounts| Deployed::new(&root, "player", "player/compose.yaml", "app", mounts);
    let first = player("../media:/a");
    let message = &first.plan(&[&downloader]).1[0].message;
    assert!(
        message.starts_with("the stack downloader also mounts files in ../media,"),
        "{message}"
    );
    assert!(message.contains("external volume downloader_media-"), "{message}");

    let (lines, destructive_changes) = first.plan(&[&downloader, &first]);
    assert_eq!(destructive_changes, []);
    assert_eq!(lines[0].name, "../media");
    assert_eq!(lines[0].detail, "not shared with the stack downloader");

    let second = player("../media:/a, ../downloader/logs:/b:ro");
    let message = &second.plan(&[&downloader, &first]).1[0].message;
    assert!(message.contains("files in ../downloader/logs,"), "{message}");
}

#[test]
fn staging_and_previews_keep_their_own_data() {
    let (root, mut downloader) = downloader();
    let from = |file, service| Deployed::new(&root, "second", file, service, MOUNTS);
    assert!(!from("downloader/compose.yaml", "renamed").is_stopped_by(&downloader));
    assert!(!from("downloader/staging.yaml", "app").is_stopped_by(&downloader));
    assert!(from("downloader/player.yaml", "player").is_stopped_by(&downloader));

    let mut clone = from("clone/compose.yaml", "app");
    assert!(clone.is_stopped_by(&downloader));
    clone.version.preview = Some(Preview::default());
    assert!(!clone.is_stopped_by(&downloader) && !downloader.is_stopped_by(&clone));

    clone.version.preview = None;
    for stack in [&mut clone, &mut downloader] {
        stack.origin().project = "git.test/me/downloader".to_owned();
    }
    assert!(!clone.is_stopped_by(&downloader));
}

#[test]
fn a_directory_is_recognized_in_a_repository_and_behind_a_symlink() {
    let (root, mut downloader) = downloader();
    let player = |mount| Deployed::new(&root, "player", "player/compose.yaml", "app", mount);

    let mut linked = player("./films:/a");
    let path = |name| root.path().join(name).display().to_string();
    linked.checkout().symlinks.insert(path("player/films"), path("media"));
    assert!(linked.is_stopped_by(&downloader));

    downloader.origin().project = "git.test/me/apps/downloader".to_owned();
    let mut beside = player("../media:/a");
    assert!(beside.is_stopped_by(&downloader));

    // Each CI job has its own /workspace.
    let mut in_ci = player("./logs:/a");
    in_ci.version.compose_files.clear();
    in_ci.checkout().directory = path("downloader");
    assert!(!in_ci.is_stopped_by(&downloader));

    beside.origin().checkout = None;
    for (project, is_split) in [("git.test/me/apps/player", true), ("git.test/me/b/player", false)]
    {
        beside.origin().project = project.to_owned();
        assert_eq!(beside.is_stopped_by(&downloader), is_split, "{project}");
    }
}

#[test]
fn another_namespace_counts_only_for_the_same_user() {
    let (root, downloader) = downloader();
    let mut player = Deployed::new(&root, "player", "player/compose.yaml", "app", "../media:/a");
    player.name.namespace = "other".to_owned();
    assert!(player.is_stopped_by(&downloader));
    player.checkout().user = "bob".to_owned();
    assert!(!player.is_stopped_by(&downloader));
}
