//! OOM score adjustments and process limits of shims and containers.

use std::io;

use pontoon_files::id_map::in_user_namespace;
use rustix::io::Errno;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::error::Refusal;
use crate::spec::ProcessLimit;

const OOM_SCORE_ADJ: &str = "/proc/self/oom_score_adj";
/// Containers get -997 at the lowest and the daemon has -999, so the OOM killer takes containers
/// first, then shims.
const SHIM_SCORE: i32 = -998;
/// Programs expect a low soft limit: many use `select`, or close every possible descriptor.
const OPEN_FILES: Rlimit = Rlimit { current: Some(1024), maximum: Some(524_288) };
/// The limits by their names in Docker.
const LIMITS: [(&str, Resource); 15] = [
    ("core", Resource::Core),
    ("cpu", Resource::Cpu),
    ("data", Resource::Data),
    ("fsize", Resource::Fsize),
    ("locks", Resource::Locks),
    ("memlock", Resource::Memlock),
    ("msgqueue", Resource::Msgqueue),
    ("nice", Resource::Nice),
    ("nofile", Resource::Nofile),
    ("nproc", Resource::Nproc),
    ("rss", Resource::Rss),
    ("rtprio", Resource::Rtprio),
    ("rttime", Resource::Rttime),
    ("sigpending", Resource::Sigpending),
    ("stack", Resource::Stack),
];

/// Protects this shim from the OOM killer, as far as the machine permits.
pub(super) fn protect_shim() {
    // Only the host's root can lower the score, so a failure is normal in a user namespace.
    if let Err(error) = std::fs::write(OOM_SCORE_ADJ, SHIM_SCORE.to_string())
        && !in_user_namespace()
    {
        super::log_error(&format!("cannot set the shim's OOM score adjustment: {error}"));
    }
}

/// Replaces the limits inherited from the shim and the daemon by those of a container. Needs
/// CAP_SYS_RESOURCE, so that the program cannot raise them again.
pub(super) fn apply(oom_score_adj: i32) -> io::Result<()> {
    match std::fs::write(OOM_SCORE_ADJ, oom_score_adj.to_string()) {
        // Lower than this machine permits: the inherited score is the lowest possible.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {}
        result => result?,
    }
    // Without CAP_SYS_RESOURCE the hard limit cannot be raised, so the inherited one stays.
    let inherited = getrlimit(Resource::Nofile).maximum;
    Ok(setrlimit(Resource::Nofile, OPEN_FILES).or_else(|_| {
        // The soft limit cannot be higher than that. `None` is unlimited.
        let current = OPEN_FILES.current.min(inherited.or(OPEN_FILES.current));
        setrlimit(Resource::Nofile, Rlimit { current, maximum: inherited })
    })?)
}

/// Finds the limits of a specification by their names.
pub(super) fn parse(limits: &[ProcessLimit]) -> Result<Vec<(Resource, Rlimit)>, Refusal> {
    let parse = |limit: &ProcessLimit| {
        let ProcessLimit { name, soft, hard } = limit;
        let Some((_, resource)) = LIMITS.iter().find(|(known, _)| known == name) else {
            return Err(Refusal::InvalidSpec(format!("invalid ulimit type: {name}")));
        };
        if hard.is_some_and(|hard| soft.is_none_or(|soft| soft > hard)) {
            let text = format!("the soft limit of {name} is above its hard limit");
            return Err(Refusal::InvalidSpec(text));
        }
        Ok((*resource, Rlimit { current: *soft, maximum: *hard }))
    };
    limits.iter().map(parse).collect()
}

/// Sets these limits. Raising them needs CAP_SYS_RESOURCE.
pub(super) fn set(limits: &[(Resource, Rlimit)]) -> io::Result<()> {
    for (resource, limit) in limits {
        let name = LIMITS.iter().find(|(_, known)| known == resource).map_or("", |(name, _)| *name);
        setrlimit(*resource, *limit).map_err(|error| {
            let reason = match getrlimit(*resource).maximum {
                Some(maximum) if error == Errno::PERM && in_user_namespace() => format!(
                    "this node runs in a user namespace (such as an unprivileged LXC container), \
                     which can't raise it above {maximum}. Lower the ulimit, or raise \
                     lxc.prlimit.{name} for the container"
                ),
                _ => error.to_string(),
            };
            io::Error::other(format!("cannot set the ulimit {name}: {reason}"))
        })?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_have_dockers_names() {
        let limit = |name: &str, soft, hard| ProcessLimit { name: name.to_owned(), soft, hard };
        let unlimited = Rlimit { current: None, maximum: None };
        assert_eq!(
            parse(&[limit("memlock", None, None)]),
            Ok(vec![(Resource::Memlock, unlimited)])
        );
        for wrong in [
            limit("as", None, None),
            limit("nofile", Some(2), Some(1)),
            limit("nofile", None, Some(1)),
        ] {
            let refusal = parse(std::slice::from_ref(&wrong)).unwrap_err().to_string();
            assert!(refusal.contains(&wrong.name), "{refusal}");
        }
    }
}
