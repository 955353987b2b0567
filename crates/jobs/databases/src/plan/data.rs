//! Plans the commands that give a database other data. Pure.

use jiff::Timestamp;
use pontoon_cluster::rpc::RpcError;
use pontoon_compose::databases::{DatabaseService, copy_name};
use pontoon_database_engines::images::{major_version, resolve_image, retag};
use pontoon_stack_types::{CopyOrigin, DatabaseEngine};

use super::settings::invalid;
use super::{Plan, Planner, refuse};
use crate::operation::{Change, DataChange, DataSource, DatabaseName};
use crate::replace::superseded_volume;
use crate::text;

impl<'p> Planner<'p> {
    pub(super) fn postgres(&self, feature: &str) -> Result<&'p DatabaseService, RpcError> {
        let is_postgres = |database: &DatabaseService| database.engine == DatabaseEngine::Postgres;
        let database = self.state.choose(self.name, "PostgreSQL database", is_postgres)?;
        if !is_postgres(database) {
            let DatabaseService { name, engine, .. } = database;
            return refuse(format!("{feature} needs PostgreSQL, but {name} runs {engine}"));
        }
        Ok(database)
    }

    /// `loss` is empty if the command needs no confirmation by itself.
    fn fill(
        &self,
        database: &DatabaseService,
        source: DataSource,
        mut loss: String,
    ) -> Result<Plan, RpcError> {
        self.state.check_running()?;
        let name = &database.name;
        if let Some(obstacle) = &database.obstacle {
            return refuse(obstacle.as_str());
        }
        if database.data.path.is_empty() {
            return refuse(format!(
                "{name} has no volume at its data directory, so a restart would lose its data; \
                 see `pontoon db export` to save the data, then add a volume"
            ));
        }

        let copy = self.state.record(database).copy;
        if let Some(copy) = &copy {
            let origin = text::origin(&copy.origin);
            let copy = copy_name(name);
            loss = format!("{loss} This deletes the existing copy {copy} ({origin}).");
        }
        let replaces = copy.map(|copy| copy.operation);
        let plan = self.change_own(database, Change::Data(DataChange::Fill { source, replaces }));
        Ok(if loss.is_empty() { plan } else { plan.losing(loss.trim_start().to_owned()) })
    }

    /// What happens to the data that a switch replaces.
    fn undo_note(&self, database: &DatabaseService) -> String {
        let note = "The current data is kept for `pontoon db undo`.";
        let record = self.state.record(database);
        match (superseded_volume(database, &record), &record.previous) {
            (Some(_), Some(previous)) => format!(
                "{note} The older data ({}) is deleted.",
                text::previous(previous, database)
            ),
            _ => note.to_owned(),
        }
    }

    pub(super) fn upgrade(&self, version: &str) -> Result<Plan, RpcError> {
        // Without a name, it means the stack's PostgreSQL database if there is one.
        let is_postgres = |database: &DatabaseService| database.engine == DatabaseEngine::Postgres;
        let has_postgres = self.state.databases.iter().any(is_postgres);
        let fits = |database: &DatabaseService| !has_postgres || is_postgres(database);
        let database = self.state.choose(self.name, "database", fits)?;
        if !is_postgres(database) {
            return self.change_image(database, version);
        }
        let name = &database.name;
        let current = &database.data.image;
        let wanted = retag(current, version);
        let (_, image) = resolve_image(&wanted, Some(database.engine)).map_err(invalid)?;
        if image == *current {
            return refuse(format!("{name} already runs {image}"));
        }
        if major_version(&image) < database.major_version() {
            return refuse(format!(
                "{name} runs {current}, which is newer than {image}; to revert an upgrade, use \
                 `pontoon db undo`"
            ));
        }

        let loss = format!(
            "This upgrades {name} from {current} to {image}. The database restarts twice, and is \
             read-only in between: briefly with pg_upgrade, or else while its data is dumped. {}",
            self.undo_note(database)
        );
        self.fill(database, DataSource::Upgrade { image }, loss)
    }

    pub(super) fn restore(&self, time: Option<Timestamp>) -> Result<Plan, RpcError> {
        let database = self.postgres("point-in-time recovery")?;
        self.fill(database, DataSource::Restore { time }, String::new())
    }

    pub(super) fn clone_data(&self, source_name: Option<&str>) -> Result<Plan, RpcError> {
        let has_engine = |databases: &[DatabaseService], wanted: &DatabaseService| {
            databases.iter().any(|database| database.engine == wanted.engine)
        };
        let candidates = match self.name {
            Some(name) => std::slice::from_ref(self.state.database(name)?),
            None => &self.state.databases[..],
        };
        let source = self.source.choose(source_name, "database of this kind", |source| {
            has_engine(candidates, source)
        })?;
        let kind = format!("{} database", source.engine);
        let database = self.state.choose(self.name, &kind, |own| own.engine == source.engine)?;

        let source_name = DatabaseName::new(&self.source.name.name, &source.name);
        let name = &database.name;
        if source_name == DatabaseName::new(&self.state.name.name, name) {
            return refuse(format!("can't clone {source_name} into itself"));
        }
        if source.engine != database.engine {
            return refuse(format!(
                "{source_name} runs {}, but {name} runs {}",
                source.engine, database.engine
            ));
        }
        self.source.check_running()?;

        let loss = format!(
            "This replaces all data in {}/{name} with that of {source_name}. {}",
            self.state.name.name,
            self.undo_note(database)
        );
        self.fill(database, DataSource::Clone(source_name), loss)
    }

    pub(super) fn begin_import(&self) -> Result<Plan, RpcError> {
        let database = self.state.choose(self.name, "database", |_| true)?;
        let loss = format!(
            "This replaces all data in {}/{} with the dump. {}",
            self.state.name.name,
            database.name,
            self.undo_note(database)
        );
        self.fill(database, DataSource::Import, loss)
    }

    pub(super) fn finish_import(&self, operation: &str) -> Result<Plan, RpcError> {
        let has_import = |database: &&DatabaseService| {
            let copy = self.state.record(database).copy;
            copy.is_some_and(|copy| {
                copy.operation == operation && copy.origin == CopyOrigin::Import
            })
        };
        let Some(database) = self.state.databases.iter().find(has_import) else {
            return refuse("another command has removed the import's copy; run the import again");
        };
        self.state.check_running()?;
        let change = DataChange::FinishImport { copy: operation.to_owned() };
        Ok(self.change_own(database, Change::Data(change)))
    }

    pub(super) fn switch(&self) -> Result<Plan, RpcError> {
        let database = match self.state.owner_of_copy(self.name) {
            Some(database) => database,
            None => self.state.choose(self.name, "copy", |database| database.copy.is_some())?,
        };
        let name = &database.name;
        let copy_name = copy_name(name);
        let Some(copy) = self.state.record(database).copy else {
            return refuse(format!("{name} has no copy; create one with `pontoon db restore`"));
        };
        if !copy.is_complete {
            return refuse(format!("{copy_name} doesn't have all of its data yet"));
        }
        self.state.check_running()?;

        let (current, image) = (&database.data.image, &copy.data.image);
        let image_note = if current == image {
            String::new()
        } else {
            format!(" It also changes the image from {current} to {image}.")
        };
        let loss = format!(
            "This restarts {name} with the data of {copy_name} ({}), so the app no longer sees \
             any later write.{image_note} {}",
            text::origin(&copy.origin),
            self.undo_note(database)
        );
        let change = DataChange::Switch { copy: copy.operation };
        Ok(self.change_own(database, Change::Data(change)).losing(loss))
    }

    pub(super) fn undo(&self) -> Result<Plan, RpcError> {
        let can_undo = |database: &DatabaseService| self.state.record(database).previous.is_some();
        let database = self.state.choose(self.name, "change to undo", can_undo)?;
        let name = &database.name;
        let Some(previous) = self.state.record(database).previous else {
            return refuse(format!("{name} has no upgrade, restore, import or clone to undo"));
        };
        self.state.check_running()?;

        let switched_at = previous.switched_at;
        let loss = format!(
            "This returns {name} to its earlier data ({}). The app loses every write since \
             {switched_at:.0}.",
            text::previous(&previous, database)
        );
        Ok(self.change_own(database, Change::Data(DataChange::Undo { switched_at })).losing(loss))
    }

    /// Chooses among the records, because a service that has left the stack's files keeps its undo.
    pub(super) fn discard_undo(&self) -> Result<Plan, RpcError> {
        let stack = &self.state.name.name;
        let records = self.state.version.controls.databases.iter();
        let chosen = records.filter(|(name, _)| self.name.is_none_or(|wanted| wanted == *name));
        let undos = chosen.filter_map(|(name, record)| Some((name, record.previous.as_ref()?)));
        let (name, switched_at) = match Vec::from_iter(undos)[..] {
            [(name, previous)] => (name, previous.switched_at),
            [] => return refuse(format!("{} has no undo to discard", self.name.unwrap_or(stack))),
            _ => return refuse(format!("several databases of {stack} have an undo; name one")),
        };

        let loss = format!(
            "{name} keeps its current data, but can no longer return to its data from before \
             {switched_at:.0}."
        );
        let change = Change::DiscardUndo { switched_at };
        Ok(self.change(DatabaseName::new(stack, name), change).losing(loss))
    }

    /// A failed import removes `NAME-copy@OPERATION`, because a newer command may have the name now.
    pub(super) fn remove_copy_of(&self, name: &str, operation: &str) -> Result<Plan, RpcError> {
        let owner = self.state.owner_of_copy(Some(name)).filter(|database| {
            self.state.record(database).copy.is_some_and(|copy| copy.operation == operation)
        });
        match owner {
            Some(database) => self.remove_copy(database),
            None => refuse(format!("another command has already removed or replaced {name}")),
        }
    }

    pub(super) fn remove_copy(&self, database: &DatabaseService) -> Result<Plan, RpcError> {
        let name = &database.name;
        let Some(copy) = self.state.record(database).copy else {
            return refuse(format!("{name} has no copy"));
        };
        let action = if copy.is_complete { "deletes" } else { "stops filling and deletes" };
        let loss = format!(
            "This {action} {} ({}). {name} keeps its data.",
            copy_name(name),
            text::origin(&copy.origin)
        );
        let change = DataChange::RemoveCopy { copy: copy.operation };
        Ok(self.change_own(database, Change::Data(change)).losing(loss))
    }
}
