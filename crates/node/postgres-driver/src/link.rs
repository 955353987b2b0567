//! The names and settings of a standby's connection.

use std::fmt;
use std::net::IpAddr;

use crate::error::Error;

pub(crate) const ROLE: &str = "pontoon_replication";
pub(crate) const SYNCHRONOUS_NAMES: &str = "synchronous_standby_names";
pub(crate) const CONNECTION: &str = "primary_conninfo";
pub(crate) const SLOT: &str = "primary_slot_name";
/// The condition for the slots of links, in `pg_replication_slots`.
pub(crate) const IS_LINK_SLOT: &str = "slot_name ~ '^pontoon_link_[0-9]{1,20}$'";
/// No record has this link. It stands for a setting that names none, so that it gets replaced.
pub(crate) const NO_LINK: u64 = 0;
const PREFIX: &str = "pontoon_link_";

/// How a standby reaches its primary.
#[derive(Clone, PartialEq, Eq)]
pub struct Upstream {
    pub address: IpAddr,
    pub port: u16,
    pub password: String,
}

impl fmt::Debug for Upstream {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} port {}", self.address, self.port)
    }
}

impl Upstream {
    /// Channel binding makes the server prove that it knows the password, so no CA is needed.
    pub(crate) fn connection(&self, application: &str) -> String {
        let Self { address, port, .. } = self;
        format!(
            "hostaddr={address} port={port} user={ROLE} application_name={application} \
             sslmode=require channel_binding=require gssencmode=disable connect_timeout=2 \
             keepalives_idle=2 keepalives_interval=1 keepalives_count=10"
        )
    }

    /// The WAL receiver ignores `connect_timeout`. The sender's timeout is set here, so that other
    /// senders keep theirs.
    pub(crate) fn receiver_connection(&self, link: u64, password_file: &str) -> String {
        let connection = self.connection(&name(link));
        format!(
            "{connection} passfile={password_file} tcp_user_timeout=2000 \
             options=-cwal_sender_timeout=2s"
        )
    }

    /// The line of a password file.
    pub(crate) fn password_entry(&self) -> Result<String, Error> {
        let password = checked_password(&self.password)?.replace('\\', "\\\\").replace(':', "\\:");
        Ok(format!("*:*:*:{ROLE}:{password}"))
    }
}

pub(crate) fn checked_password(password: &str) -> Result<&str, Error> {
    let is_valid = !password.is_empty() && password.bytes().all(|byte| byte.is_ascii_graphic());
    is_valid.then_some(password).ok_or(Error::BadPassword)
}

/// Names both the connection and its slot.
pub(crate) fn name(link: u64) -> String {
    format!("{PREFIX}{link}")
}

/// The link that commits wait for, by the text of `postgresql.auto.conf`.
pub(crate) fn configured(settings: &str) -> Option<u64> {
    value(settings, SYNCHRONOUS_NAMES).map(parse)
}

/// The link under which the server connects to a primary.
pub(crate) fn followed(settings: &str) -> Option<u64> {
    let mut options = value(settings, CONNECTION)?.split(' ');
    Some(options.find_map(|option| option.strip_prefix("application_name=")).map_or(NO_LINK, parse))
}

/// The last value of a setting, unless it is empty.
pub(crate) fn value<'s>(settings: &'s str, name: &str) -> Option<&'s str> {
    let mut entries = settings.lines().filter_map(|line| line.split_once('='));
    let (_, value) = entries.rfind(|(key, _)| key.trim().eq_ignore_ascii_case(name))?;
    Some(value.trim().trim_matches('\'')).filter(|value| !value.is_empty())
}

pub(crate) fn parse(text: &str) -> u64 {
    let link = text.strip_prefix(PREFIX).and_then(|number| number.parse().ok());
    link.filter(|&link| name(link) == text).unwrap_or(NO_LINK)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn upstream(password: &str) -> Upstream {
        Upstream { address: [10, 0, 0, 1].into(), port: 5432, password: password.to_owned() }
    }

    #[test]
    fn only_the_exact_name_counts_as_a_link() {
        for (text, link) in [
            ("", None),
            ("synchronous_standby_names = ''", None),
            ("#synchronous_standby_names = 'pontoon_link_7'", None),
            ("synchronous_standby_names = 'pontoon_link_7'", Some(7)),
            ("synchronous_standby_names = 'pontoon_link_07'", Some(NO_LINK)),
            ("synchronous_standby_names = 'pontoon_link_7, other'", Some(NO_LINK)),
            ("synchronous_standby_names = 'pontoon_link_7'\nSynchronous_Standby_Names=''", None),
        ] {
            assert_eq!(configured(text), link, "{text}");
        }
    }

    #[test]
    fn a_connection_names_its_link_and_has_no_password() {
        let connection = upstream("secret").receiver_connection(9, "/file");
        assert_eq!(followed(&format!("primary_conninfo = '{connection}'")), Some(9));
        assert_eq!(followed("primary_conninfo = 'host=other'"), Some(NO_LINK));
        assert!(!format!("{connection} {:?}", upstream("secret")).contains("secret"));
    }

    #[test]
    fn a_password_stays_in_its_field() {
        let entry = upstream(r"a:b\c").password_entry().unwrap();
        assert_eq!(entry, r"*:*:*:pontoon_replication:a\:b\\c");
        assert!(matches!(upstream("a\nb").password_entry(), Err(Error::BadPassword)));
    }
}
