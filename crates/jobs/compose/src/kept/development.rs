//! Recognizes a Compose file that only provides an app's development services, such as a database
//! and a mail catcher. Deploying such a file would run no app.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use pontoon_stack_types::StackVersion;

use super::project_kind::{DOCKERFILES, had_compose_file, names_compose_file};
use crate::files::ProjectFiles;
use crate::project::{self, DEFAULT_FILES, ProjectOptions};
use crate::yaml::YamlNode;

/// Words in the names of images that support an app: databases and their admin tools, caches,
/// queues, search engines, mail catchers, cloud emulators, login servers and tracing tools.
const IMAGE_WORDS: &str = "postgres postgresql postgis pgvector timescaledb pgautoupgrade pgbouncer \
    mysql mariadb percona mssql sql mongo mongodb cockroach clickhouse cassandra scylla couchdb \
    couchbase neo4j influxdb surrealdb libsql edgedb neon wsproxy \
    adminer pgadmin pgadmin4 pgweb phpmyadmin redisinsight cloudbeaver \
    redis valkey keydb dragonfly memcached etcd \
    rabbitmq kafka redpanda redpandadata zookeeper nats mosquitto activemq elasticmq temporalio \
    inngest \
    elasticsearch opensearch kibana meilisearch typesense solr qdrant weaviate chroma \
    mailhog mailpit mailcatcher maildev mailcrab inbucket smtp4dev greenmail \
    minio localstack azurite dynamodb s3mock s3rver gcs emulator emulators stripe wiremock \
    keycloak dex jaeger jaegertracing zipkin otel selenium browserless gotenberg busybox \
    toxiproxy";

/// How many services the notice names.
const NAMED_SERVICES_MAX: usize = 5;

/// If a stack that deploys an app should ignore the project's Compose file, returns a line that
/// says so. Once a stack has ignored the file, it does so whatever the file contains.
#[must_use]
pub fn ignored_compose_file(
    options: &ProjectOptions,
    files: &dyn ProjectFiles,
    earlier: &StackVersion,
) -> Option<String> {
    let app = earlier.app.as_ref().filter(|app| !app.names_source())?;
    if names_compose_file(options) || had_compose_file(earlier) {
        return None;
    }

    let exists = |name: &&str| files.read(&options.directory.join(name)).is_ok();
    let file = DEFAULT_FILES.into_iter().find(exists)?;
    let advice = format!("to deploy that file instead, pass --file {file}");
    if app.ignores_compose_file {
        return Some(format!("ignoring {file}, which is for development; {advice}"));
    }

    // The top directory of a commit has no name that the project could take.
    let named = ProjectOptions { name: Some("app".to_owned()), ..options.clone() };
    let roots = project::parsed_files(&named, files).ok()?;
    let mut services = development_services(&roots, !options.profiles.is_empty())?;
    services.truncate(NAMED_SERVICES_MAX);
    let names = services.join(", ");
    has_app(&options.directory, files).then(|| {
        format!("ignoring {file}, which only has development services ({names}); {advice}")
    })
}

fn has_app(directory: &Path, files: &dyn ProjectFiles) -> bool {
    DOCKERFILES.iter().any(|name| files.read(&directory.join(name)).is_ok())
        || files.names(directory).is_ok_and(|names| pontoon_recipe::is_project(&names))
}

/// The names of the services, if all of them are for development. The files aren't interpolated,
/// because they often require variables that only a developer has.
fn development_services(roots: &[YamlNode], has_profiles: bool) -> Option<Vec<&str>> {
    let mut images = BTreeMap::new();
    let mut own = BTreeSet::new();
    let mut optional = BTreeSet::new();
    for root in roots {
        let root = root.map()?;
        if root.get("include").is_some() || root.get("x-context").is_some() {
            return None;
        }

        for (name, service) in root.get("services").and_then(YamlNode::map).into_iter().flatten() {
            let name = name.as_str();
            let service = service.map()?;
            let image: &mut &str = images.entry(name).or_default();
            *image = service.get("image").and_then(YamlNode::text).unwrap_or(*image);
            if ["build", "extends", "x-ports"].into_iter().any(|key| service.get(key).is_some()) {
                own.insert(name);
            }
            if service.get("profiles").is_some() && !has_profiles {
                optional.insert(name);
            }
        }
    }

    images.retain(|name, _| !optional.contains(name));
    let is_for_development = !images.is_empty()
        && images.iter().all(|(name, image)| !own.contains(name) && is_supporting_image(image));
    is_for_development.then(|| images.into_keys().collect())
}

fn is_supporting_image(image: &str) -> bool {
    // An app's tag can name its database, as in `umami:postgresql-latest`.
    let image = image.split('@').next().unwrap_or_default().replace(":-", " ");
    let name_start = image.rfind('/').unwrap_or(0);
    let name_end = image[name_start..].find(':').map_or(image.len(), |end| name_start + end);

    let mut words = image[..name_end].split(|c: char| !c.is_ascii_alphanumeric());
    words.any(|word| IMAGE_WORDS.split_whitespace().any(|known| known == word))
}

#[cfg(test)]
mod tests {
    use pontoon_stack_types::AppSettings;

    use super::*;
    use crate::files::tests::FilesInMemory;
    use crate::kept::project_kind::is_app;

    const DATABASE: &str =
        "services: {db: {image: 'postgres:${V:?}'}, mail: {image: axllent/mailpit}}";

    fn options() -> ProjectOptions {
        ProjectOptions { directory: "/shop".into(), ..ProjectOptions::default() }
    }

    fn app() -> StackVersion {
        StackVersion { app: Some(AppSettings::default()), ..StackVersion::default() }
    }

    fn project(file: &str) -> FilesInMemory {
        FilesInMemory::new(&[("/shop/compose.yaml", file), ("/shop/Dockerfile", "FROM a")])
    }

    #[test]
    fn a_file_is_for_development_if_all_its_services_are() {
        for (service, expected) in [
            ("{image: 'registry.test:5000/bitnami/redis:7'}", true),
            ("{image: '${CACHE:-valkey/valkey:8}'}", true),
            ("{build: ., profiles: [full]}", true),
            ("{build: ., image: postgres}", false),
            ("{image: 'ghcr.io/umami-software/umami:postgresql-latest'}", false),
            ("{image: 'minio/minio', x-ports: ['files.test:9000']}", false),
            ("{extends: {file: other.yaml, service: web}}", false),
        ] {
            let file = format!("services: {{db: {{image: postgres}}, other: {service}}}");
            let notice = ignored_compose_file(&options(), &project(&file), &app());
            assert_eq!(notice.is_some(), expected, "{service}");
        }
    }

    #[test]
    fn only_an_app_ignores_its_file() {
        let files = project(DATABASE);
        let notice = ignored_compose_file(&options(), &files, &app()).unwrap();
        assert!(notice.contains("compose.yaml, which only has development services (db, mail)"));

        let named = ProjectOptions { files: vec!["compose.yaml".into()], ..options() };
        assert_eq!(ignored_compose_file(&named, &files, &app()), None);
        assert_eq!(ignored_compose_file(&options(), &files, &StackVersion::default()), None);

        let mut compose_stack = app();
        compose_stack.files.insert("compose.yaml".to_owned(), DATABASE.to_owned());
        assert_eq!(ignored_compose_file(&options(), &files, &compose_stack), None);

        let without_app = FilesInMemory::new(&[("/shop/compose.yaml", DATABASE)]);
        assert_eq!(ignored_compose_file(&options(), &without_app, &app()), None);
    }

    #[test]
    fn a_file_at_the_top_of_a_commit_is_ignored() {
        let files = FilesInMemory::new(&[("/compose.yaml", DATABASE), ("/Dockerfile", "FROM a")]);
        let options = ProjectOptions { directory: "/".into(), ..ProjectOptions::default() };
        assert!(ignored_compose_file(&options, &files, &app()).is_some());
    }

    #[test]
    fn a_stack_ignores_the_file_until_it_is_named() {
        let files = project("services: {tool: {image: unknown}}");
        let app = AppSettings { ignores_compose_file: true, ..AppSettings::default() };
        let earlier = StackVersion { app: Some(app), ..StackVersion::default() };
        assert!(ignored_compose_file(&options(), &files, &earlier).is_some());
        assert!(is_app(&options(), &files, &earlier).unwrap());

        let named = ProjectOptions { files: vec!["compose.yaml".into()], ..options() };
        assert!(!is_app(&named, &files, &earlier).unwrap());
    }
}
