//! Settings that a client has stated, though they are the defaults. Clients such as Ansible compare
//! them with what they read. They are not in the pod template, because they replace no tasks.

use pontoon_model::names::ANNOTATION_DOCKER_DEFAULTS;
use pontoon_model::object::Meta;

use super::container::DockerContainerSpec;

const GRACE_PERIOD: &str = "StopGracePeriod";
const NO_SELINUX: &str = "SELinuxContext.Disable";
const SECCOMP: &str = "Seccomp.Mode";
const APP_ARMOR: &str = "AppArmor.Mode";

const DEFAULT_GRACE_PERIOD: u64 = 10_000_000_000;
const DEFAULT_MODE: &str = "default";

/// The value of the workload's annotation: the names of the stated defaults.
pub(super) fn write(spec: &DockerContainerSpec) -> Option<String> {
    let all = [
        (GRACE_PERIOD, spec.stop_grace_period == Some(DEFAULT_GRACE_PERIOD)),
        (NO_SELINUX, spec.privileges.selinux.disable),
        (SECCOMP, spec.privileges.seccomp.mode == DEFAULT_MODE),
        (APP_ARMOR, spec.privileges.app_armor.mode == DEFAULT_MODE),
    ];
    let names: Vec<&str> =
        all.iter().filter(|(_, is_stated)| *is_stated).map(|one| one.0).collect();
    (!names.is_empty()).then(|| names.join(","))
}

/// Adds the stated defaults to what was read from the template, unless that has other values.
pub(super) fn read(workload: &Meta, spec: &mut DockerContainerSpec) {
    let Some(names) = workload.annotations.get(ANNOTATION_DOCKER_DEFAULTS) else { return };
    let is_stated = |name: &str| names.split(',').any(|other| other == name);
    if is_stated(GRACE_PERIOD) {
        spec.stop_grace_period.get_or_insert(DEFAULT_GRACE_PERIOD);
    }
    let privileges = &mut spec.privileges;
    privileges.selinux.disable = is_stated(NO_SELINUX);
    for (name, module) in
        [(SECCOMP, &mut privileges.seccomp), (APP_ARMOR, &mut privileges.app_armor)]
    {
        if is_stated(name) && module.mode.is_empty() {
            DEFAULT_MODE.clone_into(&mut module.mode);
        }
    }
}
