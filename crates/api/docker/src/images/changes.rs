//! The instructions of `docker import --change`, as in a Dockerfile.

use pontoon_docker_types::error::{DockerError, DockerResult};
use pontoon_dockerfile::{ImageDocument, change};
use pontoon_image::ImportChanges;

/// Converts the instructions to the config of the imported image. An item can have several lines,
/// each with an instruction.
pub(super) fn parse<'t>(
    instructions: impl IntoIterator<Item = &'t str>,
) -> DockerResult<ImportChanges> {
    let mut document = ImageDocument::default();
    let instructions: Vec<&str> = instructions.into_iter().collect();
    change(&mut document, &instructions.join("\n")).map_err(DockerError::bad_request)?;

    let config = document.config;
    let refused =
        [("HEALTHCHECK", config.healthcheck.is_empty()), ("ONBUILD", config.on_build.is_empty())];
    if let Some((name, _)) = refused.into_iter().find(|(_, is_unset)| !is_unset) {
        return Err(DockerError::unsupported(format!(
            "{name} is not supported when importing; add it with `docker build`"
        )));
    }

    let set = |text: String| Some(text).filter(|text| !text.is_empty());
    Ok(ImportChanges {
        entrypoint: config.entrypoint,
        cmd: config.cmd,
        env: config.env,
        working_dir: set(config.working_dir),
        user: set(config.user),
        exposed_ports: config.exposed_ports.into_keys().collect(),
        volumes: config.volumes.into_keys().collect(),
        labels: config.labels,
        stop_signal: set(config.stop_signal),
        ..ImportChanges::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn instructions_set_the_configuration() {
        let changes = parse([
            r#"CMD ["serve", "-v"]"#,
            "entrypoint run this",
            r#"ENV A="b c" D='e' F=g\ h"#,
            "ENV NAME a value",
            "LABEL x=y",
            "EXPOSE 80 53/udp",
            r#"VOLUME ["/data"]"#,
            "VOLUME /a /b",
            "USER app\n\nWORKDIR /srv",
            "STOPSIGNAL SIGINT",
        ]);
        let changes = changes.unwrap();
        assert_eq!(changes.cmd, ["serve", "-v"]);
        assert_eq!(changes.entrypoint, ["/bin/sh", "-c", "run this"]);
        assert_eq!(changes.env, ["A=b c", "D=e", "F=g h", "NAME=a value"]);
        assert_eq!(changes.labels["x"], "y");
        assert_eq!(changes.exposed_ports, ["53/udp", "80/tcp"]);
        assert_eq!(changes.volumes, ["/a", "/b", "/data"]);
        let [user, dir, signal] = [changes.user, changes.working_dir, changes.stop_signal];
        assert_eq!([user.unwrap(), dir.unwrap(), signal.unwrap()], ["app", "/srv", "SIGINT"]);
    }

    #[test]
    fn others_are_refused() {
        for (instruction, status, text) in [
            ("NONSENSE x", 400, "nonsense is not a valid change command"),
            ("CMD", 400, "CMD requires an argument"),
            ("ENV A=b C", 400, "can't find = in \"C\""),
            ("ENV A='b", 400, "a quote is not closed"),
            ("HEALTHCHECK NONE", 501, "HEALTHCHECK is not supported"),
        ] {
            let error = parse([instruction]).unwrap_err();
            assert_eq!(error.status.as_u16(), status, "{instruction}");
            assert!(error.message.contains(text), "{}", error.message);
        }
    }
}
