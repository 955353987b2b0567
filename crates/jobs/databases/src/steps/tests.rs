//! Runs the steps against a model of a database, to check that no write is lost.

use std::collections::BTreeMap;

use super::*;
use crate::operation::DatabaseName;

const ID: &str = "0123456789";
const ORIGINAL: &str = "db-data";

#[derive(Clone, Debug, Default)]
struct Volume {
    rows: u32,
    is_fenced: bool,
}

/// A database whose app writes a row after every step.
#[derive(Clone, Debug)]
struct Model {
    record: StackDatabase,
    volumes: BTreeMap<String, Volume>,
    acknowledged: u32,
}

fn data(volume: &str) -> DatabaseData {
    DatabaseData { volume: volume.to_owned(), ..DatabaseData::default() }
}

fn fill(source: DataSource) -> DataChange {
    DataChange::Fill { source, replaces: None }
}

fn upgrade() -> DataChange {
    fill(DataSource::Upgrade { image: "postgres:18".to_owned() })
}

fn restore() -> DataChange {
    fill(DataSource::Restore { time: None })
}

fn origin_of(change: &DataChange) -> CopyOrigin {
    match change {
        DataChange::Fill { source: DataSource::Upgrade { .. }, .. } => CopyOrigin::Upgrade,
        DataChange::Fill { source: DataSource::Import, .. } => CopyOrigin::Import,
        _ => CopyOrigin::Restore(Timestamp::UNIX_EPOCH),
    }
}

impl Model {
    fn new() -> Self {
        Self {
            record: StackDatabase { data: Some(data(ORIGINAL)), ..StackDatabase::default() },
            volumes: [(ORIGINAL.to_owned(), Volume { rows: 1, is_fenced: false })].into(),
            acknowledged: 1,
        }
    }

    fn progress<'p>(&'p self, id: &'p str, change: &'p DataChange) -> Progress<'p> {
        Progress { id, service: "db", change, record: &self.record }
    }

    fn served(&mut self) -> &mut Volume {
        self.volumes.get_mut(&self.record.data.as_ref().unwrap().volume).unwrap()
    }

    fn copy(&mut self) -> &mut Volume {
        self.volumes.get_mut(&self.record.copy.as_ref().unwrap().data.volume).unwrap()
    }

    fn write(&mut self) {
        if !self.served().is_fenced {
            self.served().rows += 1;
            self.acknowledged += 1;
        }
    }

    fn apply(&mut self, id: &str, change: &DataChange, step: Step) {
        let current = self.record.data.clone().unwrap();
        match step {
            Step::CreateCopy => {
                assert_eq!(self.record.copy, None);
                let volume = new_volume("db", id);
                self.record.copy = Some(DatabaseCopy {
                    data: data(&volume),
                    origin: origin_of(change),
                    operation: id.to_owned(),
                    ..DatabaseCopy::default()
                });
                self.volumes.insert(volume, Volume::default());
            }
            Step::Seed | Step::Transfer | Step::Recover | Step::Convert => {
                let rows = self.served().rows;
                *self.copy() = Volume { rows, is_fenced: step == Step::Convert };
            }
            Step::Fence => self.served().is_fenced = true,
            Step::Unfence => self.served().is_fenced = false,
            Step::Complete => self.record.copy.as_mut().unwrap().is_complete = true,
            Step::Switch => switch(&mut self.record, current, Timestamp::UNIX_EPOCH),
            Step::Undo => undo(&mut self.record, None),
            Step::RemoveCopy => self.record.copy = None,
            Step::Check | Step::CheckLoaded | Step::CopyAccounts | Step::Analyze => {}
        }
        self.write();
    }

    /// Runs up to `limit` of the remaining steps.
    fn run(&mut self, id: &str, change: &DataChange, limit: usize) {
        for step in self.progress(id, change).remaining().unwrap().into_iter().take(limit) {
            self.apply(id, change, step);
        }
    }

    fn after(id: &str, change: &DataChange, limit: usize) -> Self {
        let mut model = Self::new();
        model.run(id, change, limit);
        model
    }

    fn assert_has_every_write(&mut self) {
        let served = self.served().clone();
        assert_eq!(served.rows, self.acknowledged, "{self:?}");
        assert!(!served.is_fenced && self.record.copy.is_none(), "{self:?}");
    }
}

/// More than any operation has steps.
const ALL: usize = 12;

#[test]
fn an_upgrade_keeps_every_write_wherever_it_is_interrupted_twice() {
    for first in 0..ALL {
        for second in 0..ALL {
            let mut model = Model::after(ID, &upgrade(), first);
            model.run(ID, &upgrade(), second);
            model.run(ID, &upgrade(), ALL);

            model.assert_has_every_write();
            assert_eq!(model.record.data, Some(data(&new_volume("db", ID))));
            assert_eq!(model.record.previous.unwrap().data, Some(data(ORIGINAL)));
        }
    }
}

#[test]
fn an_upgrade_that_is_cancelled_at_any_step_leaves_a_writable_database() {
    for done in 0..ALL {
        let mut cancelled = Model::after(ID, &upgrade(), done);
        if !cancelled.progress(ID, &upgrade()).has_switched() {
            cancelled.run("rm", &DataChange::RemoveCopy { copy: ID.to_owned() }, ALL);
            cancelled.assert_has_every_write();
        }
    }
}

#[test]
fn the_cleanup_of_a_failed_upgrade_can_be_interrupted_too() {
    let change = upgrade();
    let all = Model::new().progress(ID, &change).remaining().unwrap();
    for done in 0..=all.iter().position(|step| *step == Step::Switch).unwrap() {
        for cleaned in 0..=2 {
            let mut model = Model::after(ID, &change, done);
            for step in model.progress(ID, &change).cleanup().into_iter().take(cleaned) {
                model.apply(ID, &change, step);
            }
            if cleaned == 2 {
                model.assert_has_every_write();
            }

            model.run(ID, &change, ALL);
            model.assert_has_every_write();
        }
    }
}

#[test]
fn the_checks_and_the_seed_come_before_the_fence_and_the_statistics_after_it() {
    let steps = Model::new().progress(ID, &upgrade()).remaining().unwrap();
    let position = |step| steps.iter().position(|other| *other == step).unwrap();

    assert!(position(Step::Check) < position(Step::Seed));
    assert_eq!(
        steps[position(Step::Fence)..=position(Step::Unfence)],
        [Step::Fence, Step::Convert, Step::Switch, Step::Unfence]
    );
    assert!(position(Step::Unfence) < position(Step::Analyze));
}

#[test]
fn an_undo_returns_to_a_writable_server_once() {
    let change = DataChange::Undo { switched_at: Timestamp::UNIX_EPOCH };
    for done in 0..ALL {
        let mut model = Model::after(ID, &upgrade(), ALL);
        model.run("undo", &change, done);
        model.run("undo", &change, ALL);

        assert_eq!(model.record, Model::new().record);
        assert!(!model.served().is_fenced);
    }
}

#[test]
fn a_restore_stops_before_the_switch_and_a_switch_needs_a_complete_copy() {
    let change = DataChange::Switch { copy: ID.to_owned() };
    for done in 0..ALL {
        let mut model = Model::after(ID, &restore(), done);
        assert_eq!(model.progress("switch", &change).remaining().is_ok(), done >= 3);

        model.run(ID, &restore(), ALL);
        assert_eq!(model.record.data, Some(data(ORIGINAL)));
        assert_eq!(model.progress(ID, &restore()).remaining(), Ok(Vec::new()));

        model.run("switch", &change, ALL);
        model.run("switch", &change, ALL);
        assert_eq!(model.record.previous.unwrap().data, Some(data(ORIGINAL)));
    }
}

#[test]
fn a_clone_and_an_import_switch_once() {
    let clone = fill(DataSource::Clone(DatabaseName::new("production", "db")));
    let finish = DataChange::FinishImport { copy: ID.to_owned() };
    for done in 0..ALL {
        let mut cloned = Model::after(ID, &clone, done);
        cloned.run(ID, &clone, ALL);

        let mut imported = Model::after(ID, &fill(DataSource::Import), ALL);
        imported.run("finish", &finish, done);
        imported.run("finish", &finish, ALL);

        for model in [cloned, imported] {
            assert_eq!(model.record.data, Some(data(&new_volume("db", ID))));
            assert_eq!(model.record.previous.unwrap().data, Some(data(ORIGINAL)));
        }
    }
}

#[test]
fn a_copy_that_may_have_taken_writes_is_kept_and_not_filled_again() {
    let clone = fill(DataSource::Clone(DatabaseName::new("production", "db")));
    let finish = DataChange::FinishImport { copy: ID.to_owned() };
    let imported = Model::after(ID, &fill(DataSource::Import), ALL);

    for (mut model, id, change) in [(Model::new(), ID, &clone), (imported, "finish", &finish)] {
        let steps = model.progress(id, change).remaining().unwrap();
        model.run(id, change, steps.len() - 2);
        assert_eq!(model.progress(id, change).cleanup(), [Step::RemoveCopy]);

        // A switch that was rolled back leaves this record, too.
        model.apply(id, change, steps[steps.len() - 2]);

        let progress = model.progress(id, change);
        assert_eq!(progress.cleanup(), []);
        assert_eq!(progress.remaining(), Ok(vec![Step::Switch]));
    }
}

#[test]
fn a_copy_is_replaced_only_by_consent() {
    let mut model = Model::after("older", &restore(), ALL);
    assert_eq!(model.progress(ID, &restore()).remaining(), Err(Outdated));
    assert_eq!(model.progress(ID, &restore()).cleanup(), []);

    let source = DataSource::Restore { time: None };
    model.run(ID, &DataChange::Fill { source, replaces: Some("older".to_owned()) }, ALL);

    assert_eq!(model.record.copy.unwrap().operation, ID);
}

#[test]
fn an_undo_keeps_the_old_image_if_the_files_have_moved_on() {
    let old = DatabaseData { image: "postgres:17".to_owned(), ..DatabaseData::default() };
    let edited = DatabaseData { image: "postgres:18".to_owned(), ..DatabaseData::default() };
    for (declared, expected) in [(&old, None), (&edited, Some(old.clone()))] {
        let previous = PreviousData { data: Some(old.clone()), ..PreviousData::default() };
        let mut record = StackDatabase { previous: Some(previous), ..StackDatabase::default() };

        undo(&mut record, Some(declared));

        assert_eq!(record.data, expected);
    }
}
