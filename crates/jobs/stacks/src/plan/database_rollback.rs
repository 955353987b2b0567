//! Keeps the current database passwords in a rollback, because the earlier ones may have leaked. Also
//! refuses to restore a volume that a database no longer uses.

use std::collections::BTreeMap;
use std::path::Path;

use pontoon_compose::DesiredStack;
use pontoon_compose::databases::{DatabaseService, list};
use pontoon_model::stack::StackName;
use pontoon_stack_types::plan::DestructiveChange;
use pontoon_stack_types::rollback::snapshots_to_restore;
use pontoon_stack_types::{StackDeployment, StackSpec, StackVersion};

use crate::read::apps::deployed_databases;
use crate::read::history;
use crate::shared::blocking::off_runtime;

/// A user whose password differs between the running version and the target of a rollback.
struct Reverted<'r> {
    database: &'r str,
    user: &'r str,
    current: &'r str,
    earlier: &'r str,
}

fn reverted<'r>(
    current: &'r [DatabaseService],
    target: &'r [DatabaseService],
) -> Vec<Reverted<'r>> {
    let logins = |services: &'r [DatabaseService]| {
        BTreeMap::from_iter(services.iter().flat_map(|service| {
            let logins = service.users.iter().map(|user| &user.login);
            logins.map(|it| ((service.name.as_str(), it.user.as_str()), it.password.0.as_str()))
        }))
    };
    let target = logins(target);
    let differing = logins(current).into_iter().filter_map(|((database, user), current)| {
        let earlier = *target.get(&(database, user))?;
        (earlier != current).then_some(Reverted { database, user, current, earlier })
    });
    differing.collect()
}

/// If a stack asks for a rollback, gives its variables the current passwords.
pub async fn keep_passwords(name: &StackName, spec: &mut StackSpec, history: &[StackDeployment]) {
    let origin = history::origin(spec.rollback_to, &spec.version, history);
    let Some(current) = origin.and(history::current(history)) else { return };

    let name = name.clone();
    let current = current.spec.version.clone();
    let target = spec.version.clone();
    if let Ok(Some(kept)) = off_runtime(move || Ok(with_passwords(&name, &current, target))).await {
        spec.version = kept;
    }
}

/// `None` if the target has the current passwords, or if variables can't give it those.
fn with_passwords(
    name: &StackName,
    current: &StackVersion,
    mut target: StackVersion,
) -> Option<StackVersion> {
    let running = list(name, current).ok().filter(|running| !running.is_empty())?;
    let earlier = list(name, &target).ok()?;
    let changes = reverted(&running, &earlier);
    if changes.is_empty() {
        return None;
    }

    let earlier_values = values(&target);
    for (variable, value) in values(current) {
        let before = earlier_values.get(&variable).map(String::as_str);
        if !changes.iter().any(|change| change.explains(before, &value)) {
            continue;
        }
        if !current.variables.contains_key(&variable)
            || current.controls.kept_variables.contains(&variable)
        {
            target.controls.kept_variables.insert(variable.clone());
        }
        target.variables.insert(variable, value);
    }
    reverted(&running, &list(name, &target).ok()?).is_empty().then_some(target)
}

impl Reverted<'_> {
    /// Whether a variable has changed with this password, as the password itself or in a URL.
    fn explains(&self, before: Option<&str>, now: &str) -> bool {
        let Self { current, earlier, .. } = *self;
        let Some(before) = before else { return now == current };
        before != now
            && (before.replace(earlier, current) == now
                || before.replace(&format!(":{earlier}@"), &format!(":{current}@")) == now)
    }
}

/// The variables with which a version's files are read. A value in `.env` that needs a real parser
/// comes out wrong, and then matches no password.
fn values(version: &StackVersion) -> BTreeMap<String, String> {
    let is_env_file = |path: &&String| {
        let path = Path::new(path);
        path.ends_with(".env") || version.env_files.iter().any(|file| path.ends_with(file))
    };
    let files = version.files.iter().filter(|(path, _)| is_env_file(path));
    let mut values = BTreeMap::new();
    for line in files.flat_map(|(_, text)| text.lines()).map(str::trim) {
        let line = line.strip_prefix("export ").unwrap_or(line);
        if let Some((name, value)) = line.split_once('=').filter(|_| !line.starts_with('#')) {
            values
                .insert(name.trim().to_owned(), value.trim().trim_matches(['"', '\'']).to_owned());
        }
    }
    values.extend(version.environment.clone());
    values.extend(version.variables.clone());
    values
}

/// The passwords that a rollback can't keep, because they are written in the stack's files.
pub(crate) fn reverted_passwords(
    current: &StackDeployment,
    target: &DesiredStack,
) -> Vec<DestructiveChange> {
    if target.databases.is_empty() {
        return Vec::new();
    }
    let running = deployed_databases(current).unwrap_or_default();
    let destructive = |Reverted { database, user, .. }: Reverted<'_>| {
        let message = format!(
            "this rollback would set the password of {user} in {database} back to the earlier one, \
             which is written in the earlier files. To keep the current password, deploy those \
             files with it instead"
        );
        DestructiveChange::new(format!("password={database}"), message)
    };
    reverted(&running, &target.databases).into_iter().map(destructive).collect()
}

/// The snapshots of deployment `number` that `--restore-data` can't use, because their database has
/// switched to another volume since. The restore would only overwrite the data of `db undo`.
pub(crate) fn outdated_snapshots(
    name: &StackName,
    target: &StackVersion,
    history: &[StackDeployment],
    number: u32,
) -> Vec<DestructiveChange> {
    let migration = history.iter().find(|deployment| deployment.spec.number == number);
    let Some(migration) = migration.filter(|_| !target.controls.databases.is_empty()) else {
        return Vec::new();
    };
    let snapshots = snapshots_to_restore(history, migration);
    let mut current = list(name, target).unwrap_or_default();
    current.retain(|database| target.controls.databases.contains_key(&database.name));

    let destructive = |DatabaseService { name: database, volume, .. }: DatabaseService| {
        let has_switched = current.iter().any(|now| now.name == database && now.volume != volume);
        let volume = volume?;
        let is_restored = snapshots.iter().any(|snapshot| snapshot.volumes.contains(&volume));
        (has_switched && is_restored).then(|| {
            let message = format!(
                "deployment {number} has a snapshot of {volume}, but {database} has switched to \
                 another volume since then. Go back with `pontoon db undo` first, or roll back \
                 without --restore-data"
            );
            DestructiveChange::conflict(format!("snapshot={volume}"), message)
        })
    };
    deployed_databases(migration).unwrap_or_default().into_iter().filter_map(destructive).collect()
}

#[cfg(test)]
mod tests {
    use pontoon_compose::databases::data_for;
    use pontoon_stack_types::DataCopy;

    use super::*;
    use crate::read::controls::release_variables;

    const FILE: &str = "services:
  db: {image: 'postgres:17', environment: {POSTGRES_PASSWORD: '${PASSWORD}'}}
  web: {image: web, environment: {URL: '${URL:-}', MODE: '${MODE:-}'}}";

    fn version(file: &str, env: &str) -> StackVersion {
        let files = [("compose.yaml", file), (".env", env)];
        let files = files.map(|(path, text)| (path.to_owned(), text.to_owned()));
        StackVersion { files: files.into(), ..StackVersion::default() }
    }

    fn settings(password: &str, mode: &str) -> [(String, String); 3] {
        let url = format!("postgres://postgres:{password}@db");
        [("PASSWORD", password), ("URL", url.as_str()), ("MODE", mode)]
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
    }

    fn kept(current: &StackVersion, target: StackVersion) -> Option<StackVersion> {
        with_passwords(&StackName::new("default", "shop"), current, target)
    }

    #[test]
    fn a_rollback_of_variables_undoes_all_but_the_password() {
        let with = |password, mode| StackVersion {
            variables: settings(password, mode).into(),
            ..version(FILE, "")
        };
        assert_eq!(
            kept(&with("fresh", "new"), with("postgres", "old")),
            Some(with("fresh", "old"))
        );
        assert_eq!(kept(&with("fresh", "new"), with("fresh", "old")), None);
    }

    #[test]
    fn a_password_from_an_env_file_is_kept_until_the_next_deploy() {
        let with = |password| {
            version(
                FILE,
                &settings(password, "a").map(|(name, it)| format!("{name}={it}\n")).concat(),
            )
        };
        let rolled_back = kept(&with("fresh"), with("leaked")).unwrap();
        assert_eq!(Vec::from_iter(rolled_back.variables.keys()), ["PASSWORD", "URL"]);

        let mut same_files = rolled_back.clone();
        release_variables(&mut same_files, &rolled_back);
        assert_eq!(same_files, rolled_back);

        let mut next = with("newest").inheriting(&rolled_back);
        release_variables(&mut next, &rolled_back);
        assert_eq!(next, with("newest"));
    }

    #[test]
    fn a_snapshot_from_before_a_switch_is_not_restored() {
        let file = "services:
  db: {image: 'postgres:17', volumes: ['data:/var/lib/postgresql/data']}
volumes: {data: {}}";
        let shop = StackName::new("default", "shop");
        for (saved, used, destructive_changes) in
            [("shop_data", "new", 1), ("shop_data", "data", 0), ("shop_files", "new", 0)]
        {
            let mut migration = StackDeployment::default();
            migration.metadata.namespace = Some(shop.namespace.clone());
            migration.spec.stack.clone_from(&shop.name);
            migration.spec.version = version(file, "");
            let snapshot = DataCopy { volumes: vec![saved.to_owned()], ..DataCopy::default() };
            migration.status.copies = Some(vec![snapshot]);
            let mut target = version(file, "");
            let record = target.controls.databases.entry("db".to_owned()).or_default();
            record.data = Some(data_for(record.engine, "postgres:17", used));

            let found = outdated_snapshots(&shop, &target, &[migration], 0);

            assert_eq!(found.len(), destructive_changes, "{saved} {used}");
        }
    }

    #[test]
    fn a_password_in_the_compose_file_cannot_be_kept() {
        let with = |password| version(&FILE.replace("${PASSWORD}", password), "");
        assert_eq!(kept(&with("fresh"), with("leaked")), None);
    }
}
