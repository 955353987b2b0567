//! `pontoon volume ls`, with `--snapshots` and `--deleted`.

use pontoon_admin_types::data::volumes::{
    DeletedEntry, DeletedList, Volume, VolumeList, VolumeSnapshot, short_name,
};
use pontoon_model::stack::StackName;
use pontoon_units::format_size;
use serde_json::Value;

use super::cells::{self, age, cell};
use super::{deleted, replicated};
use crate::cli::{OutputFormat, StackChoice};
use crate::client::{DaemonClient, Whole};
use crate::command::namespace_choice::{self, Subject};
use crate::command::namespaces::{self, Listing};
use crate::command::stack_scope;
use crate::command::transfer::with_options;
use crate::output::{self, TextTable};

/// What a list covers.
pub(super) struct ListScope<'c> {
    client: &'c DaemonClient,
    /// `None` for all.
    namespace: Option<String>,
    stack: Option<StackName>,
}

impl<'c> ListScope<'c> {
    /// `everything` is the command that lists all volumes.
    pub(super) async fn choose(
        client: &'c DaemonClient,
        choice: &StackChoice,
        all_namespaces: bool,
        everything: &str,
    ) -> anyhow::Result<Self> {
        if all_namespaces {
            return Ok(Self { client, namespace: None, stack: None });
        }
        let stack = stack_scope::for_list(client, choice, everything).await?;
        let namespace = match &stack {
            Some(stack) => stack.namespace.clone(),
            None => namespace_choice::choose(client, &choice.namespace, Subject::Listing).await?,
        };
        Ok(Self { client, namespace: Some(namespace), stack })
    }

    /// Gets the document at `path`, which has a list in `field`.
    async fn fetch(&self, path: &str, field: &str) -> anyhow::Result<Listing> {
        let fetch = async |namespace: Option<&str>| {
            let options = [("namespace", namespace.map(str::to_owned))];
            self.client.get(&with_options(path.to_owned(), &options)).await
        };
        namespaces::list(self.client, self.namespace.as_deref(), field, fetch).await
    }

    fn columns(&self, has_namespaces: bool, has_stacks: bool) -> NameColumns {
        let stack = self.stack.as_ref().map(|stack| stack.name.clone());
        NameColumns {
            has_namespaces: has_namespaces && stack.is_none(),
            has_stacks: has_stacks && stack.is_none(),
            stack,
        }
    }
}

/// The columns that identify a volume.
struct NameColumns {
    has_namespaces: bool,
    has_stacks: bool,
    /// The stack of the whole table.
    stack: Option<String>,
}

impl NameColumns {
    fn table(&self, others: &[&'static str]) -> TextTable {
        let own = [self.has_namespaces.then_some("NAMESPACE"), self.has_stacks.then_some("STACK")];
        let headings = own.into_iter().flatten().chain(["NAME"]).chain(others.iter().copied());
        TextTable::new(&Vec::from_iter(headings))
    }

    fn cells(&self, namespace: &str, stack: Option<&str>, name: &str) -> Vec<String> {
        let namespace = self.has_namespaces.then(|| namespace.to_owned());
        let of_stack = self.has_stacks.then(|| cell(stack));
        namespace
            .into_iter()
            .chain(of_stack)
            .chain([self.shorten(name, stack).to_owned()])
            .collect()
    }

    fn shorten<'n>(&self, name: &'n str, stack: Option<&str>) -> &'n str {
        let stack = self.stack.as_deref().or(stack);
        stack.and_then(|stack| short_name(name, stack)).unwrap_or(name)
    }

    fn of_volume(&self, volume: &Volume, all: &[Volume]) -> Vec<String> {
        self.cells(&volume.namespace, volume.stack.as_deref(), &name(volume, all))
    }
}

/// Keeps some entries of the list in `field`. `kept` has a verdict for each entry.
pub(in crate::command) fn retain(document: &Value, field: &str, kept: Vec<bool>) -> Value {
    let mut document = document.clone();
    if let Some(entries) = document.get_mut(field).and_then(Value::as_array_mut) {
        let mut kept = kept.into_iter();
        entries.retain(|_| kept.next().unwrap_or(true));
    }
    document
}

/// Whether a stack has created a volume, or mounts it.
pub(in crate::command) fn is_of_stack(volume: &Volume, stack: &StackName) -> bool {
    let has_prefix = match &volume.name {
        Some(name) => short_name(name, &stack.name).is_some(),
        // Only the snapshots of a deleted volume are left, and its claim has no underscores.
        None => volume.claim.strip_prefix(&stack.name).is_some_and(|rest| rest.starts_with('-')),
    };
    volume.namespace == stack.namespace
        && (has_prefix || volume.stack.as_ref() == Some(&stack.name))
}

pub(super) async fn volumes(
    scope: &ListScope<'_>,
    output: OutputFormat,
    lists_snapshots: bool,
) -> anyhow::Result<()> {
    let Listing { document, has_namespaces } =
        scope.fetch("/pontoon/v1/volumes", "volumes").await?;
    let mut list = Whole::<VolumeList>::new(document)?;
    if let Some(stack) = &scope.stack {
        let kept = list.known.volumes.iter().map(|volume| is_of_stack(volume, stack)).collect();
        list = Whole::new(retain(list.document(), "volumes", kept))?;
    }

    let volumes = &list.known.volumes;
    let columns = scope.columns(has_namespaces, volumes.iter().any(|it| it.stack.is_some()));
    let table = if lists_snapshots { snapshots_table } else { volumes_table };
    output::print(output, list.document(), |_| table(volumes, &columns))?;
    notes(output, volumes).iter().for_each(|note| output::note(note));
    Ok(())
}

pub(super) async fn deleted(scope: &ListScope<'_>, output: OutputFormat) -> anyhow::Result<()> {
    let Listing { document, has_namespaces } = scope.fetch(deleted::PATH, "deleted").await?;
    let mut list = Whole::<DeletedList>::new(document)?;
    if let Some(stack) = &scope.stack {
        let is_own = |volume: &DeletedEntry| {
            volume.namespace == stack.namespace && short_name(&volume.name, &stack.name).is_some()
        };
        let kept = list.known.deleted.iter().map(is_own).collect();
        list = Whole::new(retain(list.document(), "deleted", kept))?;
    }

    let volumes = &list.known.deleted;
    let columns = scope.columns(has_namespaces, volumes.iter().any(|it| it.stack.is_some()));
    output::print(output, list.document(), |_| {
        let mut table = columns.table(&["ID", "NODE", "KIND", "SIZE", "DELETED", "EXPIRES"]);
        for volume in volumes {
            let mut row = columns.cells(&volume.namespace, volume.stack.as_deref(), &volume.name);
            row.extend([&volume.id, &volume.node, &volume.kind].map(String::clone));
            let deleted = age(volume.deleted) + " ago";
            row.extend([format_size(volume.bytes), deleted, expiry(volume.expires)]);
            table.row(row);
        }
        table
    })?;

    output::print_warning(list.document());
    let is_table = matches!(output, OutputFormat::Table | OutputFormat::Wide);
    if is_table && !has_namespaces && volumes.is_empty() {
        output::note("no deleted volumes found; use -A to list volumes in all namespaces");
    }
    Ok(())
}

/// What a table has no room for: the problems of volumes, or why it is empty.
fn notes(output: OutputFormat, volumes: &[Volume]) -> Vec<String> {
    if !matches!(output, OutputFormat::Table | OutputFormat::Wide) {
        return Vec::new();
    }
    if volumes.is_empty() {
        return vec!["no volumes found; use -A to list volumes in all namespaces".to_owned()];
    }

    let problem =
        |volume: &Volume| Some(format!("{}: {}", name(volume, volumes), volume.problem.as_ref()?));
    volumes.iter().filter_map(problem).collect()
}

/// The name by which the other commands find a volume: Docker's, with its node if others have the
/// name, too.
fn name(volume: &Volume, all: &[Volume]) -> String {
    let Some(name) = &volume.name else { return volume.claim.clone() };
    let is_namesake =
        |other: &&Volume| other.name == volume.name && other.namespace == volume.namespace;
    match volume.docker && all.iter().filter(is_namesake).count() > 1 {
        true => format!("{name}@{}", cell(volume.node.get())),
        false => name.clone(),
    }
}

/// The first services, containers and pods that use a volume.
fn users(volume: &Volume, columns: &NameColumns) -> String {
    let shorten = |user: &str| columns.shorten(user, volume.stack.as_deref()).to_owned();
    match volume.users.as_deref().unwrap_or_default() {
        [] => "-".to_owned(),
        [only] => shorten(only),
        [first, others @ ..] => format!("{} +{}", shorten(first), others.len()),
    }
}

fn volumes_table(volumes: &[Volume], columns: &NameColumns) -> TextTable {
    let has_mirrors = volumes.iter().any(|volume| volume.replicas.is_some());
    let mut headings = vec!["NODE", "CAPACITY", "USED", "USED BY"];
    headings.extend(has_mirrors.then_some("MIRROR"));
    headings.extend(["SNAPSHOTS", "LAST SNAPSHOT", "SCHEDULE", "CLAIM", "VOLUME"]);
    let mut table = columns.table(&headings).with_wide_columns(2);
    for volume in volumes {
        // Their names begin with the time. Former data was replaced on purpose.
        let wanted = volume.copies.iter().filter(|copy| copy.purpose != "former");
        let last = wanted.max_by_key(|copy| &copy.name);

        let mut row = columns.of_volume(volume, volumes);
        row.extend([
            cell(volume.node.get()),
            cell(volume.capacity.get()),
            cells::size(volume.used_bytes.get().copied()),
            users(volume, columns),
        ]);
        row.extend(has_mirrors.then(|| cell(replicated::mirror(volume))));
        row.extend([
            volume.copies.len().to_string(),
            age(last.map(|copy| copy.created)),
            schedule(volume),
            volume.claim.clone(),
            cell(volume.volume.get()),
        ]);
        table.row(row);
    }
    table
}

/// A volume's snapshot schedule, and whether it is invalid.
fn schedule(volume: &Volume) -> String {
    let is_invalid = volume.schedule_problem.is_some();
    cell(volume.schedule.get()) + if is_invalid { " (invalid)" } else { "" }
}

fn snapshots_table(volumes: &[Volume], columns: &NameColumns) -> TextTable {
    let headings = ["SNAPSHOT", "NODE", "AGE", "SIZE", "PURPOSE", "CONSISTENT", "EXPIRES"];
    let mut table = columns.table(&headings).with_wide_columns(1);
    for volume in volumes {
        let mut copies = Vec::from_iter(&volume.copies);
        copies.sort_by_key(|copy| copy.created);
        for copy in copies {
            let mut row = columns.of_volume(volume, volumes);
            row.extend([
                copy.name.clone(),
                copy.node.clone(),
                age(copy.created),
                size(copy),
                copy.purpose.clone(),
                copy.consistent.to_string(),
                expiry(copy.expires),
            ]);
            table.row(row);
        }
    }
    table
}

/// When a snapshot or a deleted volume will be deleted, to the second.
fn expiry(expires: Option<jiff::Timestamp>) -> String {
    expires.map_or_else(|| "-".to_owned(), |at| format!("{at:.0}"))
}

/// The size of a snapshot, without holes. Nobody has counted what was a volume.
fn size(copy: &VolumeSnapshot) -> String {
    match copy.purpose.as_str() {
        "former" => "-".to_owned(),
        _ => format_size(copy.totals.bytes),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_table_has_short_names_and_says_their_stack() {
        let across = NameColumns { has_namespaces: false, has_stacks: true, stack: None };
        assert_eq!(across.cells("default", Some("shop"), "shop_data@a"), ["shop", "data@a"]);
        assert_eq!(across.cells("default", Some("shop"), "photos"), ["shop", "photos"]);
        assert_eq!(across.cells("default", None, "chat_db"), ["-", "chat_db"]);

        let within = NameColumns { has_stacks: false, stack: Some("shop".to_owned()), ..across };
        assert_eq!(within.cells("default", None, "shop_data"), ["data"]);
    }

    #[test]
    fn notes_explain_an_empty_table_and_name_volumes_as_users_type_them() {
        assert!(notes(OutputFormat::Table, &[])[0].contains("no volumes"));
        assert!(notes(OutputFormat::Json, &[]).is_empty());

        let on = |node: &str| json!({ "name": "a_db", "docker": true, "node": node });
        let volumes = json!([on("a"), on("b"), { "claim": "deleted" }]);
        let mut volumes: Vec<Volume> = serde_json::from_value(volumes).unwrap();
        assert!(notes(OutputFormat::Table, &volumes).is_empty());
        volumes[1].problem = Some("it is missing".to_owned());
        assert_eq!(notes(OutputFormat::Table, &volumes), ["a_db@b: it is missing"]);
    }

    #[test]
    fn an_invalid_schedule_is_marked() {
        let mut volume =
            Volume { schedule: Some("every=1".to_owned()).into(), ..Volume::default() };
        assert_eq!(schedule(&volume), "every=1");
        volume.schedule_problem = Some("every=1 is not a duration".to_owned());
        assert_eq!(schedule(&volume), "every=1 (invalid)");
        assert_eq!(schedule(&Volume::default()), "-");
    }
}
