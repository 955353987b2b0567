//! What the name of an image says about its database and version.

use pontoon_image_name::ImageReference;
use pontoon_model::stack::build_namespace;

use crate::{DatabaseEngine, ENGINES, Engine};

/// These publish images with the official names, but with other variables and paths.
const OTHER_LAYOUTS: [&str; 3] = ["bitnami", "linuxserver", "chainguard"];
/// How many minor versions of PostGIS an upgrade tries. There is about one each year.
const POSTGIS_RELEASES: u32 = 10;

/// Why `pontoon db` can't use an image.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ImageError {
    #[error("{0:?} is not a valid image name")]
    InvalidImage(String),
    #[error(
        "can't tell which database {0} is; use postgres, mariadb, mysql, redis or valkey, or set \
         --engine"
    )]
    UnknownEngine(String),
    #[error("{image} is an image of {found}, not of {wanted}")]
    OtherEngine { image: String, found: DatabaseEngine, wanted: DatabaseEngine },
    #[error(
        "the tag of {0} has no major version, so an update could start a server that can't open \
         the data; use a tag such as 18"
    )]
    NoMajorVersion(String),
}

/// The repository and the tag, without a digest.
fn split(image: &str) -> (&str, Option<&str>) {
    let name = image.split('@').next().unwrap_or(image);
    match name.rsplit_once(':') {
        Some((repository, tag)) if !tag.contains('/') => (repository, Some(tag)),
        _ => (name, None),
    }
}

/// The engine of an official image, or of a well-known image that extends one.
#[must_use]
pub fn engine_of_image(image: &str) -> Option<DatabaseEngine> {
    let (repository, _) = split(image);
    // A build is named after its service.
    let is_built = build_namespace(image).is_some();
    if is_built || OTHER_LAYOUTS.iter().any(|owner| repository.contains(owner)) {
        return None;
    }
    let name = repository.rsplit('/').next()?;
    DatabaseEngine::ALL.into_iter().find(|engine| has_official_layout(engine.entry(), name))
}

fn has_official_layout(engine: &Engine, name: &str) -> bool {
    engine.name == name || engine.extensions.contains(&name)
}

/// The engine that an image's name suggests, whoever has published it and whatever its layout is.
#[must_use]
pub fn likely_engine(image: &str) -> Option<&'static Engine> {
    let name = split(image).0.rsplit('/').next()?;
    ENGINES
        .iter()
        .find(|engine| has_official_layout(engine, name) || engine.other_images.contains(&name))
}

fn leading_number(text: &str) -> Option<u32> {
    text.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok()
}

/// The position of the server's version among the parts of a tag, and its prefix. Extensions put
/// their own version first, as in `0.8.0-pg17`.
fn version_part(parts: &[&str]) -> Option<(usize, &'static str)> {
    let has_prefix = |part: &&str| part.strip_prefix("pg").and_then(leading_number).is_some();
    match parts.iter().position(has_prefix) {
        Some(position) => Some((position, "pg")),
        None => leading_number(parts.first()?).map(|_| (0, "")),
    }
}

/// The major version, and the minor version if the tag has one.
fn version(image: &str) -> Option<(u32, Option<u32>)> {
    let tag = split(image).1.filter(|_| build_namespace(image).is_none())?;
    let parts = Vec::from_iter(tag.split('-'));
    let (position, prefix) = version_part(&parts)?;
    let mut numbers = parts[position].trim_start_matches(prefix).split('.');
    let major = leading_number(numbers.next()?)?;
    // Other numbers are the version of a custom image itself, a date or a commit.
    let oldest = if engine_of_image(image).is_some() { 1 } else { 9 };
    (oldest..100).contains(&major).then(|| (major, numbers.next().and_then(leading_number)))
}

/// `None` for a tag such as `latest`, and for a stack's own build.
#[must_use]
pub fn major_version(image: &str) -> Option<u32> {
    version(image).map(|(major, _)| major)
}

/// Removes a digest that the tag can replace, so that the database still gets minor updates.
#[must_use]
pub fn without_digest(image: &str) -> &str {
    let name = image.split('@').next().unwrap_or(image);
    if major_version(name).is_some() { name } else { image }
}

/// The image with another version. A number keeps the variant, so `18` turns `postgres:17-alpine`
/// into `postgres:18-alpine`. The version can also be a whole tag, or a whole image name.
#[must_use]
pub fn retag(image: &str, version: &str) -> String {
    if version.contains([':', '/']) {
        return version.to_owned();
    }
    let (repository, tag) = split(image);
    let mut parts = Vec::from_iter(tag.unwrap_or_default().split('-'));
    let is_number = version.chars().all(|c| c.is_ascii_digit() || c == '.');
    let Some((position, prefix)) = version_part(&parts).filter(|_| is_number) else {
        return format!("{repository}:{version}");
    };
    let replacement = format!("{prefix}{version}");
    parts[position] = &replacement;
    format!("{repository}:{}", parts.join("-"))
}

/// The images that [`retag`] could mean, in the order to try them. A tag such as `17-3.5` also has
/// the version of PostGIS, and a new PostgreSQL is only published with later versions of that.
#[must_use]
pub fn upgrade_candidates(image: &str, version: &str) -> Vec<String> {
    let first = retag(image, version);
    let mut candidates = vec![first.clone()];
    let (repository, tag) = split(&first);
    let parts = Vec::from_iter(tag.unwrap_or_default().splitn(3, '-'));
    let is_number = version.chars().all(|c| c.is_ascii_digit() || c == '.');
    if let [server, postgis, variant @ ..] = &parts[..]
        && is_number
        && repository.rsplit('/').next() == Some("postgis")
        && let Some((major, minor)) = postgis.split_once('.')
        && let (Ok(major), Some(minor)) = (major.parse::<u16>(), leading_number(minor))
    {
        // The first one drops a patch version.
        let same_major = minor..minor.saturating_add(POSTGIS_RELEASES);
        let same_major = same_major.map(|minor| format!("{major}.{minor}"));
        let next_major = (0..2).map(|minor| format!("{}.{minor}", u32::from(major) + 1));
        let variant = String::from_iter(variant.iter().flat_map(|variant| ["-", variant]));
        let later = same_major.chain(next_major);
        candidates.extend(later.map(|postgis| format!("{repository}:{server}-{postgis}{variant}")));
        candidates.dedup();
    }
    candidates
}

/// The engine and the image for the argument of `db add`, such as `postgres:17` or `redis`.
///
/// # Errors
/// If the name is invalid, or doesn't show the engine or PostgreSQL's major version.
pub fn resolve_image(
    text: &str,
    engine: Option<DatabaseEngine>,
) -> Result<(DatabaseEngine, String), ImageError> {
    if text.parse::<ImageReference>().is_err() {
        return Err(ImageError::InvalidImage(text.to_owned()));
    }
    let image = match (text, split(text).0) {
        ("postgres" | "postgresql", _) => "postgres:18".to_owned(),
        ("mariadb", _) => "mariadb:11.8".to_owned(),
        ("mysql", _) => "mysql:8.4".to_owned(),
        ("redis", _) => "redis:8.2".to_owned(),
        ("valkey", _) => "valkey/valkey:8.1".to_owned(),
        (_, "postgresql") => text.replacen("postgresql", "postgres", 1),
        (_, "valkey") => format!("valkey/{text}"),
        _ => text.to_owned(),
    };

    let engine = match (engine, engine_of_image(&image)) {
        (Some(wanted), Some(found)) if wanted != found => {
            return Err(ImageError::OtherEngine { image, found, wanted });
        }
        (Some(engine), _) | (None, Some(engine)) => engine,
        (None, None) => return Err(ImageError::UnknownEngine(image)),
    };
    if engine == DatabaseEngine::Postgres && major_version(&image).is_none() {
        return Err(ImageError::NoMajorVersion(image));
    }
    Ok((engine, image))
}

/// Whether one image is MariaDB and the other MySQL. Their versions can't be compared.
fn are_forks(images: [&str; 2]) -> bool {
    let engines = images.map(engine_of_image);
    engines.contains(&Some(DatabaseEngine::Mariadb))
        && engines.contains(&Some(DatabaseEngine::Mysql))
}

/// The image in the stack's files if that can open the data, and otherwise the recorded one.
#[must_use]
pub fn choose<'i>(engine: DatabaseEngine, declared: &'i str, recorded: &'i str) -> &'i str {
    let Some((major, minor)) = version(recorded) else { return declared };
    let fits = version(declared).is_some_and(|(own_major, own_minor)| match engine {
        DatabaseEngine::Postgres => own_major == major,
        // The other engines open older files, but not newer ones.
        _ => (own_major, own_minor.unwrap_or(u32::MAX)) >= (major, minor.unwrap_or(u32::MAX)),
    });
    if fits && !are_forks([declared, recorded]) { declared } else { recorded }
}

/// Says why a service doesn't run the image in the stack's files.
#[must_use]
pub fn explain_choice(service: &str, declared: &str, running: &str) -> String {
    let advice = match major_version(declared) {
        Some(major) if Some(major) > major_version(running) && !are_forks([declared, running]) => {
            format!("to upgrade, run `pontoon db upgrade {major} {service}`")
        }
        _ => format!("change the image to {running}"),
    };
    format!(
        "the image {declared} is ignored, because the database's data is for {running}; {advice}"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tag_shows_the_major_version() {
        for (image, expected) in [
            ("postgres:17", Some(17)),
            ("registry.test:5000/postgres:17.5-alpine@sha256:00", Some(17)),
            ("postgres:18beta1", Some(18)),
            ("pgvector/pgvector:0.8.0-pg16", Some(16)),
            ("postgis/postgis:17-3.5", Some(17)),
            ("postgres:alpine", None),
            ("shop/database:2.0", None),
            ("registry.test:5000/postgres", None),
            ("stack.local/shop/postgres:17ab", None),
        ] {
            assert_eq!(major_version(image), expected, "{image}");
        }
    }

    #[test]
    fn a_new_version_keeps_the_variant() {
        for (image, version, expected) in [
            ("postgres:17.5-alpine@sha256:00", "18", "postgres:18-alpine"),
            ("pgvector/pgvector:0.8.0-pg17", "18", "pgvector/pgvector:0.8.0-pg18"),
            ("postgres:17-alpine", "18-trixie", "postgres:18-trixie"),
            ("postgres", "18", "postgres:18"),
            ("postgres:17", "postgis/postgis:18-3.6", "postgis/postgis:18-3.6"),
        ] {
            assert_eq!(retag(image, version), expected);
        }
    }

    #[test]
    fn only_postgis_has_later_candidates() {
        let candidates = upgrade_candidates("postgis/postgis:17-3.5-alpine@sha256:00", "18");
        let tags = Vec::from_iter(candidates.iter().map(|image| split(image).1.unwrap()));
        assert_eq!(tags[..2], ["18-3.5-alpine", "18-3.6-alpine"]);
        assert!(tags.contains(&"18-4.0-alpine"));
        assert_eq!(upgrade_candidates("a/postgis:17-3.5.2", "18")[1], "a/postgis:18-3.5");

        for (image, version) in [
            ("postgis/postgis:17-3.5", "18-3.5"),
            ("postgis/postgis:17-master", "18"),
            ("postgres:17-3.5", "18"),
        ] {
            assert_eq!(upgrade_candidates(image, version), [retag(image, version)]);
        }
    }

    #[test]
    fn an_added_image_needs_an_engine_and_a_major_version() {
        let resolved = |text| resolve_image(text, None).map_err(|error| error.to_string());
        assert_eq!(resolved("valkey:9").unwrap().1, "valkey/valkey:9");
        assert_eq!(resolved("postgres").unwrap().1, "postgres:18");
        assert_eq!(resolved("mysql").unwrap(), (DatabaseEngine::Mysql, "mysql:8.4".to_owned()));
        for (text, expected) in [
            ("postgres:latest", "no major version"),
            ("bitnami/redis:8", "--engine"),
            ("a b", "not a valid image"),
        ] {
            assert!(resolved(text).unwrap_err().contains(expected), "{text}");
        }
    }

    #[test]
    fn an_older_mariadb_never_opens_newer_files() {
        let chosen = |declared| choose(DatabaseEngine::Mariadb, declared, "mariadb:11.8");
        assert_eq!(chosen("mariadb:11.4"), "mariadb:11.8");
        assert_eq!(chosen("mariadb:12"), "mariadb:12");
        assert_eq!(chosen("mysql:26.10"), "mariadb:11.8");
    }
}
