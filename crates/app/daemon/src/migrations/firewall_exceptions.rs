//! Releases that didn't apply the host's firewall to published ports and containers wrote no file
//! with exceptions. On such a node, the agent has to record what is in use before it applies any.
//! It has to do so again after a rollback, during which further ports may have come into use.

use std::io;
use std::path::Path;

use pontoon_agent_network::Exceptions;
use pontoon_config::membership_in;
use pontoon_model::names::DOCKER_CONTAINERS_DIRECTORY;

use super::{Migration, last_binary};

pub(super) const MIGRATION: Migration = Migration { action: "create the firewall exceptions", run };

fn run(data_dir: &Path) -> io::Result<()> {
    if data_dir.join(Exceptions::FILE).try_exists()? {
        if !last_binary::was_older(data_dir) {
            return Ok(());
        }
        return Exceptions { awaits_capture: true, ..Exceptions::load(data_dir) }.write(data_dir);
    }
    let containers = data_dir.join(DOCKER_CONTAINERS_DIRECTORY).read_dir();
    let has_containers = containers.is_ok_and(|mut entries| entries.next().is_some());
    let awaits_capture = has_containers || membership_in(data_dir).try_exists()?;
    Exceptions { awaits_capture, ..Exceptions::default() }.write(data_dir)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn awaits_capture(data_dir: &Path) -> bool {
        run(data_dir).unwrap();
        let bytes = fs::read(data_dir.join(Exceptions::FILE)).unwrap();
        serde_json::from_slice::<Exceptions>(&bytes).unwrap().awaits_capture
    }

    #[test]
    fn only_a_node_that_was_in_use_gets_exceptions() {
        let [new, member, standalone] = [(); 3].map(|()| tempfile::tempdir().unwrap());
        assert!(!awaits_capture(new.path()));
        for dir in [&new, &member] {
            fs::write(membership_in(dir.path()), "{}").unwrap();
        }
        fs::create_dir_all(standalone.path().join(DOCKER_CONTAINERS_DIRECTORY).join("id")).unwrap();

        assert!(!awaits_capture(new.path()), "it has joined a cluster since");
        assert!(awaits_capture(member.path()));
        assert!(awaits_capture(standalone.path()));
    }

    #[test]
    fn a_node_records_its_ports_again_after_a_rollback() {
        let dir = tempfile::tempdir().unwrap();
        assert!(!awaits_capture(dir.path()));
        fs::create_dir(dir.path().join("images")).unwrap();
        for (last, expected) in
            [(r#"{"version": "1.0.0"}"#, false), ("damaged", false), ("{}", true)]
        {
            fs::write(dir.path().join(last_binary::FILE), last).unwrap();
            assert_eq!(awaits_capture(dir.path()), expected, "{last}");
        }
    }
}
