//! The engines that `pontoon db` manages, as stacks store them.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::engines::{Engine, MARIADB, MYSQL, POSTGRES, REDIS, VALKEY};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DatabaseEngine {
    #[default]
    Postgres,
    Mariadb,
    /// Managers before protocol version 11 can't read this.
    Mysql,
    Redis,
    Valkey,
}

impl DatabaseEngine {
    pub const ALL: [Self; 5] =
        [Self::Postgres, Self::Mariadb, Self::Mysql, Self::Redis, Self::Valkey];

    /// Its entry in [the list](crate::ENGINES).
    #[must_use]
    pub fn entry(self) -> &'static Engine {
        match self {
            Self::Postgres => &POSTGRES,
            Self::Mariadb => &MARIADB,
            Self::Mysql => &MYSQL,
            Self::Redis => &REDIS,
            Self::Valkey => &VALKEY,
        }
    }

    /// The name that users type.
    #[must_use]
    pub fn name(self) -> &'static str {
        self.entry().name
    }

    #[must_use]
    pub fn port(self) -> u16 {
        self.entry().ports[0]
    }
}

/// Shows the product's name.
impl fmt::Display for DatabaseEngine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.entry().title)
    }
}
