//! Value parsers for the command line, with readable error messages.

use std::net::Ipv4Addr;
use std::path::PathBuf;

pub(super) use pontoon_client::cli::values::{label, number, port_number, ssh_host, time_to_live};
use pontoon_config::{HIGHEST_MAX_PODS, HIGHEST_POD_PIDS_LIMIT, longest_prefix, parse_range};

/// The address of the cluster's ports; 0.0.0.0 stands for all.
pub(super) fn listen_address(text: &str) -> Result<Ipv4Addr, String> {
    match text.parse::<Ipv4Addr>() {
        Ok(address) if address.is_unspecified() => Ok(address),
        Ok(address) if address.is_loopback() => Err(format!(
            "pods and other nodes cannot reach the API at {address}. To keep the API private, use \
             this server's private IP address or a firewall instead"
        )),
        _ => public_address(text),
    }
}

/// The public address of a node.
pub(super) fn public_address(text: &str) -> Result<Ipv4Addr, String> {
    let address = text.parse().ok().filter(|ip| pontoon_model::load_balancer::is_unicast(*ip));
    address.ok_or_else(|| format!("{text:?} is not an IPv4 address that other hosts can reach"))
}

/// The maximum number of pods on a node.
pub(super) fn max_pods(text: &str) -> Result<u32, String> {
    let count = text.parse().ok().filter(|count| (1..=HIGHEST_MAX_PODS).contains(count));
    count.ok_or_else(|| {
        format!(
            "{text:?} is not a number from 1 to {HIGHEST_MAX_PODS} (each node has only 253 pod IP \
             addresses)"
        )
    })
}

/// The maximum number of processes and threads in a pod; -1 disables the limit.
pub(super) fn pids_limit(text: &str) -> Result<i64, String> {
    let is_limit =
        |limit: &i64| *limit == -1 || (1..=HIGHEST_POD_PIDS_LIMIT.into()).contains(limit);
    text.parse().ok().filter(is_limit).ok_or_else(|| {
        format!("{text:?} is not a number from 1 to {HIGHEST_POD_PIDS_LIMIT}, or -1 for no limit")
    })
}

/// A number of seconds, up to a day.
pub(super) fn seconds(text: &str) -> Result<u32, String> {
    let seconds = text.parse().ok().filter(|seconds| *seconds <= 86_400);
    seconds.ok_or_else(|| format!("{text:?} is not a number of seconds from 0 to 86400"))
}

/// A node's name.
pub(super) fn node_name(text: &str) -> Result<String, String> {
    pontoon_config::check_node_name(text).map(|()| text.to_owned())
}

/// A cgroup path, relative to the mount of the hierarchy.
pub(super) fn cgroup_path(text: &str) -> Result<String, String> {
    let is_name = |part: &str| {
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.:@".contains(c);
        !matches!(part, "" | "." | "..") && part.chars().all(is_allowed)
    };
    if text.len() <= 200 && text.trim_matches('/').split('/').all(is_name) {
        return Ok(text.to_owned());
    }
    Err(format!("{text:?} is not a cgroup path, such as pontoon or system/pontoon"))
}

/// A number of CPUs.
pub(super) fn cpus(text: &str) -> Result<u32, String> {
    let count = text.parse().ok().filter(|count| (1..=4096).contains(count));
    count.ok_or_else(|| format!("{text:?} is not a number of CPUs from 1 to 4096"))
}

/// A size in MB. With less, a node has no room for pods; the largest disk is that of ext4 with
/// small block numbers.
pub(super) fn megabytes(text: &str) -> Result<u32, String> {
    let size = text.parse().ok().filter(|size| (256..=16_000_000).contains(size));
    size.ok_or_else(|| format!("{text:?} is not a number of MB from 256 to 16000000"))
}

/// A size as Docker writes it, such as `512m`.
pub(super) fn size(text: &str) -> Result<u64, String> {
    let bytes =
        pontoon_go_compat::size::parse_binary(text).and_then(|bytes| u64::try_from(bytes).ok());
    bytes
        .filter(|bytes| *bytes >= 16 << 20)
        .ok_or_else(|| format!("{text:?} is not a size of 16m or more, such as 2g"))
}

/// The path of a Unix socket, unix://PATH.
pub(super) fn unix_socket(text: &str) -> Result<PathBuf, String> {
    let path = text.strip_prefix("unix://").unwrap_or(text);
    if path.starts_with('/') {
        return Ok(path.into());
    }
    Err(format!(
        "{text:?} is not of the form unix:///PATH. For a remote server, forward the socket with \
         `ssh -L /tmp/swarm.sock:/var/run/docker.sock HOST`, then use unix:///tmp/swarm.sock"
    ))
}

/// NAME=FILE.
pub(super) fn named_file(text: &str) -> Result<(String, PathBuf), String> {
    let named = text.split_once('=').filter(|(name, file)| !name.is_empty() && !file.is_empty());
    let (name, file) = named.ok_or_else(|| format!("{text:?} is not of the form NAME=FILE"))?;
    Ok((name.to_owned(), file.into()))
}

/// A manager's address, HOST[:PORT].
pub(super) fn manager_address(text: &str) -> Result<String, String> {
    let host = match text.rsplit_once(':') {
        // Other colons belong to an IPv6 address.
        Some((host, port)) if !host.contains(':') || host.ends_with(']') => {
            port_number(port)?;
            host
        }
        _ => text,
    };
    if host.is_empty() || host.contains(|c: char| c.is_whitespace() || c == '/') {
        return Err(format!("{text:?} is not of the form HOST[:PORT], such as 192.0.2.1:2377"));
    }
    Ok(text.to_owned())
}

/// The token, if there is one, and the manager's address in [TOKEN@]HOST[:PORT].
pub(super) fn join_target(text: &str) -> Result<(Option<String>, String), String> {
    match text.split_once('@') {
        Some((token, host)) => Ok((Some(token.to_owned()), manager_address(host)?)),
        None => Ok((None, manager_address(text)?)),
    }
}

/// The range of pod addresses, as CIDR.
pub(super) fn cluster_range(text: &str) -> Result<String, String> {
    parse_range(text, longest_prefix::PODS).map(|range| range.to_string())
}

/// The range of service addresses, as CIDR.
pub(super) fn service_range(text: &str) -> Result<String, String> {
    parse_range(text, longest_prefix::SERVICES).map(|range| range.to_string())
}

/// A label that a node may set itself. Managers ignore others.
pub(super) fn node_label(text: &str) -> Result<(String, String), String> {
    let (key, value) = label(text)?;
    if let Some(error) = pontoon_cluster::node_labels::validation_error(&key, &value) {
        return Err(format!("{text:?} is not a valid label: {error}"));
    }
    if !pontoon_cluster::node_labels::is_allowed(&key) {
        return Err(format!(
            "the label {key} can only be set after the node joins, with `pontoon node label NAME \
             {text}`"
        ));
    }
    Ok((key, value))
}

/// A key and value of a node's metadata: KEY=VALUE, or KEY:VALUE as in Consul's own command.
pub(super) fn node_meta(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once(['=', ':']).unwrap_or((text, ""));
    pontoon_config::node_meta::check(key, value)
        .map_err(|error| format!("{text:?} is not valid metadata: {error}"))?;
    Ok((key.to_owned(), value.to_owned()))
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory, Parser};

    use crate::cli::Cli;

    #[test]
    fn labels_that_a_node_cannot_set_itself_are_refused() {
        let start = |label: &str| Cli::try_parse_from(["pontoon", "daemon", "--label", label]);
        for invalid in ["a b=c", "disk=very fast", "/x=1", "disk=-"] {
            let error = start(invalid).err().map(|e| e.to_string()).unwrap_or_default();
            assert!(error.contains("is not a valid label"), "{invalid}: {error}");
        }
        assert!(start("disk=ssd").is_ok() && start("topology.kubernetes.io/zone=a").is_ok());
        for label in
            ["node-role.kubernetes.io/control-plane=", "node-restriction.kubernetes.io/a=b"]
        {
            let error = start(label).err().map(|e| e.to_string()).unwrap_or_default();
            assert!(error.contains("pontoon node label NAME"), "{error}");
        }
    }

    #[test]
    fn node_metadata_follows_consuls_rules() {
        for valid in ["rack=r1", "rack:r1", "url=http://a:1/", "flag"] {
            assert!(super::node_meta(valid).is_ok(), "{valid}");
        }
        assert_eq!(super::node_meta("a=b:c=d"), Ok(("a".into(), "b:c=d".into())));
        for invalid in ["=x", "a b=c", "consul-x=1", &format!("a={}", "x".repeat(513))] {
            assert!(super::node_meta(invalid).is_err(), "{invalid}");
        }
    }

    /// Collects arguments without a help text.
    fn without_help(command: &clap::Command, missing: &mut Vec<String>) {
        for arg in command.get_arguments().filter(|arg| arg.get_help().is_none()) {
            missing.push(format!("{} {}", command.get_name(), arg.get_id()));
        }
        command.get_subcommands().for_each(|subcommand| without_help(subcommand, missing));
    }

    #[test]
    fn every_argument_has_help() {
        let mut missing = Vec::new();
        without_help(&Cli::command(), &mut missing);
        assert!(missing.is_empty(), "no help: {missing:?}");
    }

    #[test]
    fn numbers_and_names_are_bounded() {
        let parse = |command_line: &str| {
            Cli::try_parse_from(command_line.split(' ')).map(drop).map_err(|e| e.to_string())
        };
        for (command_line, expected) in [
            ("pontoon deploy --replicas=-1", "not a whole number from 0 to 2147483647"),
            ("pontoon deploy --replicas 3000000000", "not a whole number from 0 to 2147483647"),
            ("pontoon logs a --tail -1", "not a whole number"),
            ("pontoon daemon --node-name A_B", "is not a valid node name"),
            ("pontoon daemon --cgroup-parent ../x", "not a cgroup path"),
            ("pontoon daemon --max-pods 251", "from 1 to 250"),
            ("pontoon daemon --pod-pids-limit 0", "from 1 to 4194304"),
            ("pontoon daemon --forward-from 10.0.0.1/8", "do you mean 10.0.0.0/8?"),
            ("pontoon daemon --shutdown-grace-period 30s", "number of seconds"),
            ("pontoon image import f Box:1", "Box:1"),
            ("pontoon volume move a b --rate 1", "not a number of bytes a second"),
            ("pontoon join-token worker --rotate --ttl 24", "from 0 to 3650d"),
            ("pontoon join-token worker --rotate --ttl 9999999999d", "from 0 to 3650d"),
        ] {
            let error = parse(command_line).unwrap_err();
            assert!(error.contains(expected) && !error.contains("tip:"), "{error}");
        }
        for command_line in [
            "pontoon daemon --cgroup-parent /system/pontoon",
            "pontoon daemon --pod-pids-limit -1",
            "pontoon deploy --replicas 0",
            "pontoon join-token worker --rotate --ttl 0",
            "pontoon join-token worker --rotate --ttl 3650d",
        ] {
            parse(command_line).unwrap();
        }
    }

    #[test]
    fn errors_for_missing_arguments_name_the_choices() {
        for (command_line, choices) in
            [("pontoon join-token", "<worker|manager>"), ("pontoon machine rm", "<NAME|--all>")]
        {
            let error = Cli::try_parse_from(command_line.split(' ')).map(drop).unwrap_err();
            let error = error.to_string();
            let (missing, _usage) = error.split_once("Usage:").unwrap();
            assert!(missing.contains(choices), "{error}");
        }
        assert!(Cli::try_parse_from(["pontoon", "machine", "rm", "a", "b"]).is_ok());
        assert!(Cli::try_parse_from(["pontoon", "machine", "rm", "--all"]).is_ok());
    }

    /// Collects commands whose help has no example.
    fn without_example(command: &clap::Command, path: &str, missing: &mut Vec<String>) {
        let path = format!("{path} {}", command.get_name());
        let help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
        if !help.contains("Example") {
            missing.push(path.clone());
        }
        for subcommand in command.get_subcommands().filter(|c| !c.is_hide_set()) {
            without_example(subcommand, &path, missing);
        }
    }

    #[test]
    fn every_command_has_help_with_an_example() {
        let command = Cli::command();
        command.clone().debug_assert();
        let mut missing = Vec::new();
        without_example(&command, "", &mut missing);
        assert!(missing.is_empty(), "no example: {missing:?}");
    }

    #[test]
    fn error_messages_do_not_quote_rusts_parsers() {
        for arguments in [
            "deploy --publish 70000",
            "deploy --replicas many",
            "logs a --tail x",
            "hello --port 99999",
            "hello get http://a --times 1.5",
            "join --token t host:port",
            "join --token t host:",
            "up --join host:port",
            "up --token-file f",
            "join --token t --token-file f host",
            "up --join token@host:0x1",
            "init --cluster-cidr hello",
            "init --service-cidr 10.96.0.0/31",
            "machine stop",
            "machine rm",
            "machine rm a --all",
            "service rm",
            "service rm a --project b",
        ] {
            let command_line = std::iter::once("pontoon").chain(arguments.split(' '));
            let Err(error) = Cli::try_parse_from(command_line) else {
                panic!("{arguments} is accepted")
            };
            assert_eq!(error.exit_code(), 2, "{arguments}");
            let message = error.to_string();
            for word in ["digit", "parse", "too large", "ParseIntError"] {
                assert!(!message.contains(word), "{arguments}: {message}");
            }
        }
    }

    #[test]
    fn help_does_not_show_values_of_the_environment() {
        /// Collects arguments whose help shows the variable's present value.
        fn with_shown_value(command: &clap::Command, arguments: &mut Vec<String>) {
            let own_arguments = command.get_arguments();
            let with_value =
                own_arguments.filter(|a| a.get_env().is_some() && !a.is_hide_env_values_set());
            arguments.extend(with_value.map(|a| format!("{} {}", command.get_name(), a.get_id())));
            for command in command.get_subcommands() {
                with_shown_value(command, arguments);
            }
        }
        let mut arguments = Vec::new();
        with_shown_value(&Cli::command(), &mut arguments);
        assert!(arguments.is_empty(), "{arguments:?}");
    }
}
