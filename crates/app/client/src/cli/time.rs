//! A point in time on the command line. Every option that takes one uses [`PastTime`], or one of
//! the two types here that add `latest` to it.

mod parse;
#[cfg(test)]
mod tests;

use std::str::FromStr;

use anyhow::ensure;
use jiff::tz::{Offset, TimeZone};
use jiff::{SignedDuration, Timestamp};
use pontoon_backup_types::moment::Moment;
use pontoon_units::format_span;

use self::parse::Clock;
pub use self::parse::TimeError;
use super::Confirm;
use crate::output;

/// A time such as `1h`, `yesterday 10:00` or `2027-01-03 14:02 UTC`. It's local unless it has a
/// zone. It can be in the future, since that is harmless as the end of a period.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PastTime {
    text: String,
    time: Timestamp,
    /// The last second of the day, if the user gave only a date.
    day_end: Option<Timestamp>,
    spelling: Spelling,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Spelling {
    Ago(SignedDuration),
    Local,
    WithZone,
}

impl FromStr for PastTime {
    type Err = TimeError;

    fn from_str(text: &str) -> Result<Self, TimeError> {
        parse::past_time(text, &Clock::system())
    }
}

impl PastTime {
    /// Returns the time, and prints how a local time was read. `option` is a name like `--since`.
    #[must_use]
    pub fn resolve(&self, option: &str) -> Timestamp {
        if self.spelling == Spelling::Local {
            output::note(&format!("{option} is {}", Self::format(self.time)));
        }
        self.time
    }

    /// How long ago the time is. `1h` is exactly an hour, however long the command has run.
    #[must_use]
    pub fn age(&self) -> SignedDuration {
        match self.spelling {
            Spelling::Ago(age) => age,
            Spelling::Local | Spelling::WithZone => Timestamp::now().duration_since(self.time),
        }
    }

    /// Formats a time for people: local, with its offset, and valid as the value of an option.
    #[must_use]
    pub fn format(time: Timestamp) -> String {
        format_in(whole_seconds(time), &TimeZone::system())
    }

    /// The fraction of a relative time comes from the clock, not from the user.
    fn restore_point(&self) -> Timestamp {
        match self.spelling {
            Spelling::Ago(_) => whole_seconds(self.time),
            Spelling::Local | Spelling::WithZone => self.time,
        }
    }

    /// A date alone includes the backups of that day.
    fn backup_limit(&self) -> Timestamp {
        self.day_end.unwrap_or_else(|| self.restore_point())
    }

    /// Explains the two readings of a local time, if it isn't the same time in UTC.
    fn utc_doubt(&self, zone: &TimeZone) -> Option<String> {
        let limit = self.backup_limit();
        let offset = zone.to_offset(limit);
        (self.spelling == Spelling::Local && offset != Offset::UTC).then(|| {
            format!(
                "{text:?} has no time zone, and this computer isn't on UTC. Write '{text} UTC', \
                 or '{local}' for local time.",
                text = self.text,
                local = format_in(limit, zone)
            )
        })
    }
}

fn whole_seconds(time: Timestamp) -> Timestamp {
    Timestamp::from_second(time.as_second()).unwrap_or(time)
}

fn format_in(time: Timestamp, zone: &TimeZone) -> String {
    time.to_zoned(zone.clone()).strftime("%F %T%.f%:z").to_string()
}

/// A wrong day or time zone is easy to miss, so a restore always shows its time.
fn note_restore(action: &str, time: Timestamp) {
    let age = Timestamp::now().as_second() - time.as_second();
    let ago = if age < 0 { String::new() } else { format!(", {} ago", format_span(age)) };
    output::note(&format!("{action} {}{ago}", format_in(time, &TimeZone::system())));
}

/// The time that a database is restored to: `latest`, or a [`PastTime`] that isn't in the future.
#[derive(Clone, Debug)]
pub struct RestoreTime(Option<PastTime>);

impl FromStr for RestoreTime {
    type Err = TimeError;

    fn from_str(text: &str) -> Result<Self, TimeError> {
        if text == "latest" {
            return Ok(Self(None));
        }
        let time: PastTime = text.parse()?;
        if time.age().is_negative() {
            return Err(TimeError::Future { now: PastTime::format(Timestamp::now()) });
        }
        Ok(Self(Some(time)))
    }
}

impl RestoreTime {
    /// Prints and returns the time. `None` is the latest time that can be recovered.
    #[must_use]
    pub fn resolve(&self) -> Option<Timestamp> {
        let time = self.0.as_ref()?.restore_point();
        note_restore("restoring to", time);
        Some(time)
    }
}

/// A backup: `latest`, an ID, or the last backup up to a [`PastTime`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum BackupTime {
    #[default]
    Latest,
    Id(String),
    Until(PastTime),
}

impl FromStr for BackupTime {
    type Err = TimeError;

    fn from_str(text: &str) -> Result<Self, TimeError> {
        match text.parse() {
            Ok(Moment::Newest) => Ok(Self::Latest),
            Ok(Moment::Snapshot(id)) => Ok(Self::Id(id)),
            // The API reads a time without a zone as UTC.
            Ok(Moment::Until(_)) | Err(_) => match text.parse() {
                Err(TimeError::Unknown) => Err(TimeError::UnknownBackup),
                time => time.map(Self::Until),
            },
        }
    }
}

impl BackupTime {
    /// Prints how a time was read, and returns the backup as the API names it. Call this once.
    ///
    /// Runbooks have times in UTC without a zone, and must never restore another hour. So where
    /// that differs from local time, this asks, and `--yes` is no answer.
    ///
    /// # Errors
    /// When the user declines, or a script has to add a zone.
    pub fn resolve(&self) -> anyhow::Result<Moment> {
        let time = match self {
            Self::Latest => return Ok(Moment::Newest),
            Self::Id(id) => return Ok(Moment::Snapshot(id.clone())),
            Self::Until(time) => time,
        };
        if let Some(doubt) = time.utc_doubt(&TimeZone::system()) {
            ensure!(Confirm::can_ask(), "{doubt}");
            output::note(&doubt);
            Confirm::require("Use local time?")?;
        }
        note_restore("using the last backup up to", time.backup_limit());
        Ok(Moment::Until(time.backup_limit()))
    }
}
