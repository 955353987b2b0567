//! Finds the services whose replicas would run several database servers on the same files.

use std::path::Path;

use pontoon_database_engines::images::likely_engine;
use pontoon_docker_types::app::AppService;
use pontoon_docker_types::spec::TaskMount;
use pontoon_model::autoscale_label::AutoscaleLabel;

/// Where database images keep their files. Replicas may share settings, scripts and sockets.
const DATA_DIRECTORIES: [&str; 4] = ["/var/lib", "/var/opt", "/data", "/bitnami"];

/// The mount that replicas would share, unless they did `before`.
#[must_use]
pub fn newly_shared<'s>(
    spec: &'s AppService,
    before: Option<&AppService>,
) -> Option<&'s TaskMount> {
    let was_shared = |mount: &TaskMount| {
        before.is_some_and(|old| shared(old).any(|other| other.source == mount.source))
    };
    shared(spec).find(|mount| !was_shared(mount))
}

/// Says what would happen, and how to avoid it.
#[must_use]
pub fn explain(spec: &AppService, mount: &TaskMount) -> String {
    format!(
        "several replicas of {} would write to {}, which corrupts a database; run it with one \
         replica",
        spec.name, mount.source
    )
}

fn shared(spec: &AppService) -> impl Iterator<Item = &TaskMount> {
    let autoscale = spec.options.autoscale.as_deref().and_then(|it| AutoscaleLabel::parse(it).ok());
    let has_several = spec.mode.tasks_at_once().is_some_and(|replicas| replicas > 1)
        || autoscale.is_some_and(|label| label.max > 1);
    let databases = spec.configs().filter(|config| likely_engine(&config.image).is_some());
    let mounts = databases.flat_map(|config| &config.mounts);
    mounts.filter(move |mount| has_several && has_data(mount) && is_one_copy(spec, mount))
}

fn has_data(mount: &TaskMount) -> bool {
    let target = Path::new(&mount.target);
    !mount.read_only
        && (target.ends_with("data") || DATA_DIRECTORIES.iter().any(|it| target.starts_with(it)))
}

/// Replicas on separate nodes have separate local volumes and host paths.
fn is_one_copy(spec: &AppService, mount: &TaskMount) -> bool {
    let is_per_replica = mount.source.is_empty() || mount.source.contains("{{");
    !is_per_replica && (mount.storage_class().is_some() || spec.fits_one_node())
}
