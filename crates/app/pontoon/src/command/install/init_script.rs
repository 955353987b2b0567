//! The OpenRC service script. It uses only commands that older versions have too, so that it still
//! works after a rollback.

use std::path::Path;

use pontoon_client::service_manager::LOG_FILE;

use super::units::{MARK, SETTINGS};
use crate::logging::file::LOG_FILE_VARIABLE;

/// The name of the service.
pub(super) const NAME: &str = "pontoon";
pub(super) const DIRECTORY: &str = "/etc/init.d";

/// Whether `pontoon install` wrote this script, and not the user.
pub(super) fn is_generated(script: &str) -> bool {
    script.lines().any(|line| line.starts_with(MARK))
}

/// The binary that a generated script starts.
pub(super) fn binary(script: &str) -> Option<&Path> {
    let path = script.lines().find_map(|line| line.strip_prefix("binary='")?.strip_suffix('\''));
    path.filter(|_| is_generated(script)).map(Path::new)
}

/// The text of `/etc/init.d/pontoon`.
pub(super) fn text(binary: &Path) -> String {
    format!(
        r#"#!/sbin/openrc-run
{MARK} Changes belong in {SETTINGS} or /etc/conf.d/{NAME}.

description="Pontoon, which runs containers on this server as part of a cluster"
binary='{binary}'

supervisor=supervise-daemon
# A shell of its own splits the options, because OpenRC would expand wildcards in them.
command=/bin/sh
command_args='-c "exec \"\$0\" daemon $PONTOON_OPTIONS" "$binary"'
respawn_delay=1
respawn_max=0
retry=TERM/90/KILL/5
output_log={LOG_FILE}
error_log={LOG_FILE}
# Pods keep running while the daemon restarts.
rc_cgroup_cleanup=no

depend() {{
    use net dns
    # DNS and SSH servers of the host get their ports first.
    after cgroups localmount netmount firewall iptables nftables ssh sshd
}}

load_settings() {{
    set -a
    [ ! -e {SETTINGS} ] || . {SETTINGS}
    set +a
}}

start_pre() {{
    load_settings
    # The daemon rotates this file.
    export {LOG_FILE_VARIABLE}={LOG_FILE}
    checkpath --quiet --file --mode 0600 {LOG_FILE} || return
    # This is not a dependency, because that service would mount over a container's own cgroups.
    grep -Eq '^[^ ]+ [^ ]+ cgroup2? ' /proc/mounts || rc-service cgroups start
    # An unprivileged container can't raise its limit.
    ulimit -n 1048576 2> /dev/null
    # Older versions of OpenRC run the service in the cgroup `pontoon`. That is the parent of all
    # pods, which can't have processes of its own.
    if [ -e /sys/fs/cgroup/cgroup.controllers ]; then
        mkdir -p /sys/fs/cgroup/openrc.{NAME} && echo 0 > /sys/fs/cgroup/openrc.{NAME}/cgroup.procs
    fi
    return 0
}}

stop_pre() {{
    if yesno "$RC_GOINGDOWN" || [ "$RC_RUNLEVEL" = shutdown ]; then
        load_settings
        # The daemon limits the time: see --shutdown-grace-period.
        "$binary" stop-pods
    fi
    return 0
}}
"#,
        binary = binary.display(),
    )
}
