//! Windows.

use std::fs::Metadata;
use std::path::Path;

/// A path as the cluster gets it: `C:\a` is `/C:/a`, and `\\server\a` is `/UNC/server/a`.
pub(crate) fn spell(path: &Path) -> Vec<u8> {
    let text = path.to_string_lossy().replace('\\', "/");
    let spelled = match (text.strip_prefix("//?/"), text.strip_prefix("//")) {
        (Some(verbatim), _) => format!("/{verbatim}"),
        (None, Some(share)) => format!("/UNC/{share}"),
        (None, None) if path.is_absolute() => format!("/{text}"),
        (None, None) => text,
    };
    spelled.into_bytes()
}

/// Windows has no modes. As with Docker, everything is executable, so that scripts run.
pub(crate) fn mode(_: &Metadata) -> u32 {
    0o755
}

pub(crate) fn host_name() -> String {
    std::env::var("COMPUTERNAME").unwrap_or_default()
}
