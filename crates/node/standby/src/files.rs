//! `standbys/PAIR_UID.json`: a server's membership in a pair, and the node's note. It is outside
//! the volume, so no copy or backup has it. All functions block.

use std::path::{Path, PathBuf};
use std::{fs, io};

use pontoon_files::{is_safe_file_name, sync_dir, write_private};
use pontoon_model::postgres_pair::{Note, PairSpec};
use serde::{Deserialize, Serialize};
use tracing::warn;

use crate::members::SeatId;

/// The directory of these files, in the node's data directory.
pub const DIRECTORY: &str = "standbys";

/// While this is on the disk, the seat's server starts read-only.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Membership {
    pub seat: SeatId,
    /// These two are those of the pair's seat.
    pub volume: String,
    pub claim: Option<String>,
    pub port: u16,
    /// The pair's name and UID.
    pub pair: String,
    pub uid: String,
    /// A pair that forms again keeps its UID, but begins with a higher epoch.
    pub first_epoch: u64,
    pub note: Option<Note>,
    /// The pair as the node joined it, for a store that has forgotten it.
    pub spec: PairSpec,
}

impl Membership {
    /// What to tell the managers about a pair that is gone without a release. `None` if this node
    /// knows that the database's own volume has the newest data.
    pub(crate) fn unsettled_pair(&self) -> Option<PairSpec> {
        let record = &self.note.as_ref()?.record;
        let is_alone = record.standby.is_none() && record.primary.node == self.spec.home.node;
        (!is_alone).then(|| PairSpec {
            first_epoch: self.first_epoch,
            forgotten_uid: Some(self.uid.clone()),
            ..self.spec.clone()
        })
    }

    pub(crate) fn load_all(data_dir: &Path) -> Vec<Self> {
        let read = |path: PathBuf| {
            let parse = |bytes: Vec<u8>| Ok(serde_json::from_slice::<Self>(&bytes)?);
            let complain = |error: &io::Error| {
                warn!(file = %path.display(), %error, "cannot read the note about a standby");
            };
            fs::read(&path).and_then(parse).inspect_err(complain).ok()
        };
        let entries = fs::read_dir(data_dir.join(DIRECTORY)).into_iter().flatten().flatten();
        let paths = entries.map(|entry| entry.path());
        paths
            .filter(|path| path.extension().is_some_and(|it| it == "json"))
            .filter_map(read)
            .collect()
    }

    /// Durable when it returns.
    pub(crate) fn save(&self, data_dir: &Path) -> io::Result<()> {
        let directory = data_dir.join(DIRECTORY);
        if !directory.exists() {
            fs::create_dir_all(&directory)?;
            sync_dir(data_dir)?;
        }
        write_private(&self.path(data_dir)?, &serde_json::to_vec(self)?)
    }

    /// Durable when it returns.
    pub(crate) fn remove(&self, data_dir: &Path) -> io::Result<()> {
        match fs::remove_file(self.path(data_dir)?) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed.and_then(|()| sync_dir(&data_dir.join(DIRECTORY))),
        }
    }

    fn path(&self, data_dir: &Path) -> io::Result<PathBuf> {
        match is_safe_file_name(&self.uid) {
            true => Ok(data_dir.join(DIRECTORY).join(format!("{}.json", self.uid))),
            false => Err(io::ErrorKind::InvalidInput.into()),
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use pontoon_model::postgres_pair::Record;

    use super::*;

    pub(crate) fn membership() -> Membership {
        let record = Record::new(5, "a".to_owned(), 1, "b".to_owned());
        Membership {
            seat: SeatId { namespace: "shop".to_owned(), service: "db".to_owned() },
            volume: "data".to_owned(),
            claim: None,
            port: 5432,
            pair: "db".to_owned(),
            uid: "u".to_owned(),
            first_epoch: 5,
            note: Some(Note { record, mark: None }),
            spec: PairSpec::default(),
        }
    }

    #[test]
    fn only_a_home_seat_that_has_dropped_its_standby_knows_that_it_is_current() {
        for (home, has_standby, is_settled) in
            [("a", true, false), ("a", false, true), ("b", false, false)]
        {
            let mut saved = membership();
            home.clone_into(&mut saved.spec.home.node);
            saved.note.as_mut().unwrap().record.standby.take_if(|_| !has_standby);
            assert_eq!(saved.unsettled_pair().is_none(), is_settled);
        }
        assert_eq!(Membership { note: None, ..membership() }.unsettled_pair(), None);
    }

    #[test]
    fn a_membership_lasts_until_it_is_removed() {
        let directory = tempfile::tempdir().unwrap();
        let data_dir = directory.path();
        assert_eq!(Membership::load_all(data_dir), []);

        membership().save(data_dir).unwrap();
        fs::write(data_dir.join(DIRECTORY).join("damaged.json"), "{").unwrap();
        assert_eq!(Membership::load_all(data_dir), [membership()]);

        for _ in 0..2 {
            membership().remove(data_dir).unwrap();
        }
        assert_eq!(Membership::load_all(data_dir), []);
    }

    #[test]
    fn a_uid_cannot_name_another_directory() {
        let directory = tempfile::tempdir().unwrap();
        let membership = Membership { uid: "../u".to_owned(), ..membership() };
        let error = membership.save(directory.path()).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidInput);
    }
}
