//! Which databases the stack `shop` may publish.

use pontoon_compose::DeploymentInputs;
use pontoon_model::stack::StackName;
use pontoon_stack_types::StackVersion;

use super::*;
use crate::read::needs::tests::cache_with;

/// The stack has the variables `WEAK` and `STRONG`.
fn stack(service: &str) -> DesiredStack {
    let variables = [("WEAK", "changeme"), ("STRONG", "x7Kq9fLw2Zr8")];
    let version = StackVersion {
        files: [("compose.yaml".to_owned(), format!("services: {{db: {{{service}}}}}"))].into(),
        variables: variables.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
        ..StackVersion::default()
    };
    let inputs = DeploymentInputs::default();
    DesiredStack::of(&StackName::new("default", "shop"), &version, &inputs).unwrap()
}

fn message(old: &str, new: &str) -> String {
    let old = stack(old);
    let before = old.services.iter().map(|service| (service.spec.name.as_str(), &service.spec));
    let destructive_changes = newly_published(&stack(new), &before.collect(), &cache_with(&[]));
    String::from_iter(destructive_changes.into_iter().map(|change| change.message))
}

#[test]
fn a_database_needs_a_real_password() {
    let placeholder = "is a placeholder";
    let none = "has no password";
    let disabled = "without a password";
    for (image, port, settings, expected) in [
        ("postgres:17", 5432, "environment: [POSTGRES_PASSWORD=postgres]", placeholder),
        ("postgres:17", 5432, "environment: ['POSTGRES_PASSWORD=${WEAK}']", placeholder),
        ("postgres:17", 5432, "environment: ['POSTGRES_PASSWORD=${STRONG}']", ""),
        ("postgres:17", 5432, "environment: [POSTGRES_PASSWORD_FILE=/run/secrets/a]", ""),
        ("postgres:17", 5432, "environment: [POSTGRES_HOST_AUTH_METHOD=trust]", disabled),
        ("postgres:17", 6000, "environment: [PGPORT=6000]", none),
        ("postgres:17", 9187, "environment: [POSTGRES_PASSWORD=postgres]", ""),
        ("r.test:5000/fork", 5432, "environment: [POSTGRES_PASSWORD=postgres]", placeholder),
        ("shop", 8000, "environment: [POSTGRES_PASSWORD=postgres]", ""),
        ("shop", 6379, "user: a", ""),
        ("mysql:8", 3306, "environment: [MYSQL_ALLOW_EMPTY_PASSWORD=yes]", disabled),
        (
            "mysql:8",
            3306,
            "environment: [MYSQL_ALLOW_EMPTY_PASSWORD=1, 'MYSQL_ROOT_PASSWORD=${STRONG}']",
            "",
        ),
        ("mariadb", 3306, "environment: [MARIADB_RANDOM_ROOT_PASSWORD=1]", ""),
        (
            "mariadb",
            3306,
            "environment: [MARIADB_USER=wiki1, MARIADB_PASSWORD=wiki1pass]",
            placeholder,
        ),
        ("mongo:8", 27017, "user: a", none),
        ("mongo:8", 27017, "command: --auth", ""),
        ("valkey/valkey:8", 6379, "user: a", none),
        ("redis", 6379, "environment: ['REDIS_PASSWORD=${STRONG}']", none),
        ("bitnami/redis", 6379, "environment: ['REDIS_PASSWORD=${STRONG}']", ""),
        ("redis", 6379, "command: 'redis-server --requirepass ${WEAK}'", placeholder),
        ("redis", 6379, "command: 'redis-server --requirepass ${STRONG}'", ""),
        (
            "redis",
            6379,
            "command: [sh, -c, 'a --requirepass \"$$WEAK\"'], environment: [WEAK]",
            placeholder,
        ),
        ("redis", 6379, "command: redis-server /etc/redis.conf", ""),
    ] {
        let message =
            message("image: a", &format!("image: '{image}', ports: ['7000:{port}'], {settings}"));
        assert!(message.contains(expected), "{image} {settings}: {message}");
        assert_eq!(message.is_empty(), expected.is_empty(), "{image} {settings}: {message}");
        assert!(!message.contains("changeme"), "{message}");
    }
}

#[test]
fn only_a_new_port_for_other_machines_counts() {
    let closed = "user: a";
    let open = "ports: ['6379:6379']";
    let loopback = "ports: ['127.0.0.1:6379:6379']";
    let host = "network_mode: host";
    for (old, new, is_stopped) in [
        (closed, closed, false),
        (closed, loopback, false),
        (open, open, false),
        (host, host, false),
        ("ports: ['6379']", "ports: ['6379']", false),
        (closed, open, true),
        (loopback, open, true),
        (closed, host, true),
        (closed, "ports: ['6379']", true),
        (closed, "ports: ['192.0.2.1:6379:6379']", true),
    ] {
        let message = message(&format!("image: redis, {old}"), &format!("image: redis, {new}"));
        assert_eq!(!message.is_empty(), is_stopped, "from {old} to {new}");
    }
}
