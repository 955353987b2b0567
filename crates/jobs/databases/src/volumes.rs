//! Which volumes an operation locks and deletes. Pure.

use pontoon_compose::databases::{DatabaseService, volume_name};
use pontoon_stack_types::StackDatabase;

use crate::operation::{Change, DataChange, StandbyChange};
use crate::replace::superseded_volume;
use crate::standby::generated_volume;

/// The volumes of the data, of the copy, of the standby, and for `db undo`.
pub(crate) fn recorded(record: &StackDatabase) -> Vec<String> {
    let copy = record.copy.iter().map(|copy| &copy.data);
    let previous = record.previous.iter().flat_map(|previous| &previous.data);
    let volumes = record.data.iter().chain(copy).chain(previous).map(|data| &data.volume);
    volumes.chain(record.standby.iter().map(|standby| &standby.volume)).cloned().collect()
}

/// The full names of the volumes that a database runs on or can switch to. An unfinished copy isn't
/// among them, because `stack rm` deletes it.
pub(crate) fn locked(
    stack: &str,
    database: &DatabaseService,
    record: &StackDatabase,
) -> Vec<String> {
    let copy = record.copy.iter().filter(|copy| copy.is_complete).map(|copy| &copy.data);
    let previous = record.previous.as_ref();
    let previous =
        previous.and_then(|previous| previous.data.as_ref().or(database.declared.as_ref()));
    let others = copy.chain(previous).filter(|data| !data.volume.is_empty());
    let others = others.map(|data| volume_name(stack, &data.volume));
    database.volume.iter().cloned().chain(others).collect()
}

/// The volumes that a change may take out of the record, and then deletes.
pub(crate) fn discarded_by(
    change: &Change,
    database: &DatabaseService,
    record: &StackDatabase,
) -> Vec<String> {
    let copy = record.copy.as_ref().map(|copy| copy.data.volume.clone());
    let superseded = superseded_volume(database, record).map(str::to_owned);
    let standby = record.standby.as_ref().map(|standby| standby.volume.clone());
    match change {
        Change::Remove => recorded(record),
        Change::Standby(StandbyChange::Remove) => {
            standby.into_iter().chain(generated_volume(database).map(str::to_owned)).collect()
        }
        Change::Data(DataChange::Fill { .. } | DataChange::FinishImport { .. }) => {
            copy.into_iter().chain(superseded).chain(standby).collect()
        }
        Change::Data(DataChange::Switch { .. }) => superseded.into_iter().chain(standby).collect(),
        Change::Data(DataChange::RemoveCopy { .. }) => Vec::from_iter(copy),
        _ => Vec::new(),
    }
}

/// The discarded volumes that have left the record.
pub(crate) fn released(discards: &[String], record: &StackDatabase) -> Vec<String> {
    let kept = recorded(record);
    discards.iter().filter(|volume| !kept.contains(volume)).cloned().collect()
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;
    use pontoon_stack_types::{DatabaseCopy, DatabaseData, PreviousData};

    use super::*;
    use crate::steps;

    fn data(volume: &str) -> DatabaseData {
        DatabaseData { volume: volume.to_owned(), ..DatabaseData::default() }
    }

    fn record() -> StackDatabase {
        StackDatabase {
            data: Some(data("db-data-now")),
            copy: Some(DatabaseCopy { data: data("db-data-copy"), ..DatabaseCopy::default() }),
            previous: Some(PreviousData { data: Some(data("db-data-old")), ..Default::default() }),
            ..StackDatabase::default()
        }
    }

    fn discards(change: &Change) -> Vec<String> {
        let database = DatabaseService { name: "db".to_owned(), ..DatabaseService::default() };
        discarded_by(change, &database, &record())
    }

    #[test]
    fn a_switch_releases_only_the_oldest_volume_and_only_afterward() {
        let discards = discards(&Change::Data(DataChange::FinishImport { copy: String::new() }));
        let mut record = record();
        assert!(released(&discards, &record).is_empty());

        steps::switch(&mut record, data("db-data-now"), Timestamp::UNIX_EPOCH);

        assert_eq!(released(&discards, &record), ["db-data-old"]);
    }

    #[test]
    fn every_volume_that_a_switch_or_an_undo_can_use_is_locked() {
        let database = DatabaseService {
            volume: Some("shop_db-data-now".to_owned()),
            declared: Some(data("own")),
            ..DatabaseService::default()
        };
        let mut record = record();
        assert_eq!(locked("shop", &database, &record), ["shop_db-data-now", "shop_db-data-old"]);

        record.copy.as_mut().unwrap().is_complete = true;
        record.previous = Some(PreviousData::default());
        let expected = ["shop_db-data-now", "shop_db-data-copy", "shop_own"];
        assert_eq!(locked("shop", &database, &record), expected);
    }

    #[test]
    fn a_removal_discards_every_volume_and_an_undo_none() {
        assert_eq!(discards(&Change::Remove), ["db-data-now", "db-data-copy", "db-data-old"]);

        let undo = DataChange::Undo { switched_at: Timestamp::UNIX_EPOCH };
        assert!(discards(&Change::Data(undo)).is_empty());
    }
}
