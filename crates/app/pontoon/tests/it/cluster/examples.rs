//! The applications in `examples/`, in each of their forms: data is written, the node that has it
//! loses power, the application is upgraded, and the data is still there. The images are the
//! stand-ins of `tests/images`.

mod blog;
mod cache;
mod feeds;
mod installation;
mod previews;
mod templates;

use std::path::PathBuf;

use self::installation::{Form, Installation};
use crate::harness::{require, skip};
use crate::world::{World, machines, wait_until};

/// An example, and how to use it.
struct Application {
    /// The name of its directory, and of its project or release.
    name: &'static str,
    parts: &'static [Part],
    /// A line in its settings, and what an upgrade changes it to.
    settings: [&'static str; 2],
    /// Writes data, as soon as the application answers.
    write: fn(&Installation),
    /// Reads the data, and returns which of the settings is in effect. `None` if the application
    /// does not answer, or without the data.
    read: fn(&Installation) -> Option<String>,
}

/// One of the servers of an application.
struct Part {
    /// The name of its service in the Compose file.
    service: &'static str,
    /// What `kubectl exec` calls it.
    workload: &'static str,
    image: &'static str,
}

impl Part {
    /// The name of the image without its tag.
    fn repository(&self) -> &'static str {
        self.image.split_once(':').unwrap().0
    }
}

/// The manager a and the worker b, which is labelled for data, with the images of an application.
fn cluster_for(application: &Application) -> Option<World> {
    let Some(archives) = std::env::var_os("PONTOON_IMAGES").map(PathBuf::from) else {
        skip("the images are missing: `cargo xtask test` makes them, or PONTOON_IMAGES names them")
    };
    for program in ["curl", "docker", "kubectl"] {
        require(program);
    }
    let world = machines(&["a", "b"])?;
    world.pontoon("a", &["init"]).expect_ok();
    world.join("b", "a", "worker").expect_ok();
    let mut repositories: Vec<_> = application.parts.iter().map(Part::repository).collect();
    repositories.dedup();
    for repository in repositories {
        let archive = archives.join(repository.rsplit('/').next().unwrap()).with_extension("tar");
        world.pontoon("a", &["image", "load", archive.to_str().unwrap()]).expect_ok();
    }
    world.wait_for_nodes("a", 2);
    installation::docker(&world, "a", "node update --label-add data=true b").expect_ok();
    Some(world)
}

/// Installs an application, and takes it through its life. It still runs afterwards.
fn keeps_its_data<'w>(
    world: &'w World,
    application: &'static Application,
    form: Form,
) -> Installation<'w> {
    let installation = Installation::new(world, application, form);
    let wait_for_data = |when: &str, setting: &str| {
        wait_until(&format!("the data is there {when}, with `{setting}`"), || {
            (application.read)(&installation).filter(|in_effect| in_effect == setting)
        });
    };
    let [old_setting, new_setting] = application.settings;

    installation.up();
    (application.write)(&installation);
    wait_for_data("at first", old_setting);

    for node in installation.nodes_with_data() {
        world.kill(&node);
        world.start(&node);
    }
    wait_for_data("after a power loss", old_setting);

    world.wait_for_nodes("a", 2);
    installation.edit(old_setting, new_setting);
    for part in application.parts {
        installation.edit(part.image, &format!("{}:next", part.repository()));
    }
    installation.up();
    for part in application.parts {
        wait_until(&format!("{} runs the new image", part.service), || {
            installation.exec(part, "echo $IMAGE_TAG").filter(|tag| tag == "next\n")
        });
    }
    wait_for_data("after an upgrade", new_setting);
    installation
}
