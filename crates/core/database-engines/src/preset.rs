//! The dumps that backups can make of official images, without commands from the user.

use crate::{DatabaseEngine, ENGINES};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DumpPreset {
    /// The value of the annotation, which is also the name of the official image.
    pub name: &'static str,
    /// The engine whose scripts it uses.
    pub(crate) scripts: DatabaseEngine,
    pub data_directory: &'static str,
    /// The environment variable that overrides the data directory.
    pub directory_variable: Option<&'static str>,
    /// The environment variables with which the preset can't work, and what they take away.
    pub conflicts: &'static [&'static str],
    pub needs: &'static str,
}

impl DumpPreset {
    pub const POSTGRES: Self = Self {
        name: "postgres",
        scripts: DatabaseEngine::Postgres,
        data_directory: "/var/lib/postgresql/data",
        directory_variable: Some("PGDATA"),
        conflicts: &["POSTGRES_INITDB_WALDIR"],
        needs: "the log in the data directory",
    };
    pub(crate) const MARIADB: Self = Self {
        name: "mariadb",
        scripts: DatabaseEngine::Mariadb,
        data_directory: "/var/lib/mysql",
        directory_variable: None,
        conflicts: &[
            "MARIADB_RANDOM_ROOT_PASSWORD",
            "MARIADB_ROOT_PASSWORD_HASH",
            "MYSQL_RANDOM_ROOT_PASSWORD",
        ],
        needs: "the password of root",
    };

    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        ENGINES.iter().filter_map(|engine| engine.preset).find(|preset| preset.name == name)
    }

    /// The preset of an official image, which may come from a mirror.
    #[must_use]
    pub fn of_image(image: &str) -> Option<Self> {
        let (owner, name) = image.rsplit_once('/').unwrap_or(("library", image));
        let is_official = matches!(owner.rsplit('/').next(), Some("library" | "docker.io"));
        Self::named(name.split([':', '@']).next()?).filter(|_| is_official)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_official_images_have_a_preset() {
        for image in ["mysql", "mysql:8@sha256:0", "docker.io/mysql", "mirror:5000/library/mysql:8"]
        {
            assert_eq!(DumpPreset::of_image(image).unwrap().name, "mysql", "{image}");
        }
        for image in ["bitnami/mysql:8", "mysql-router", "redis"] {
            assert_eq!(DumpPreset::of_image(image), None, "{image}");
        }
    }
}
