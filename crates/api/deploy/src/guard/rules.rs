//! What a person's write of a stack does to its grants. Pure.
//!
//! Whoever deploys files approves what those need, within their own grants. So a stored version
//! never needs more than the stack has, and nobody approves another's files by changing a variable.

use pontoon_model::grant::{self, ANY, Grant, GrantKind, Grants};
use pontoon_model::stack::{
    ANNOTATION_AUTHOR, ANNOTATION_CHANGED_BY, ANNOTATION_FIRST_COMMIT, ANNOTATION_LIMITED_WRITER,
    ANNOTATION_VARIABLES_SET_BY, StackName,
};
use pontoon_stack_types::{GitSource, RetainedVariables, Stack, StackControls, StackVersion};

/// In place of the name of who has set variables.
const SEVERAL_USERS: &str = "several users";

/// The person who writes.
pub(super) trait Writer {
    fn name(&self) -> &str;

    /// Whether the writer's roles give this grant.
    fn holds(&self, grant: &Grant) -> bool;
}

pub(super) fn not_held(grants: &Grants, writer: &dyn Writer) -> Grants {
    grants.iter().filter(|grant| !writer.holds(grant)).cloned().collect()
}

/// What an administrator must do to let a user hold these grants.
pub(super) fn how_to_hold(user: &str, namespace: &str, grants: &Grants) -> String {
    const HELD_BY_EDIT: [&str; 9] =
        ["config", "database", "domain", "image", "network", "port", "secret", "service", "volume"];
    let mut kinds = Vec::from_iter(grants.iter().map(|grant| grant.kind.name()));
    kinds.dedup();
    let resources = Vec::from_iter(kinds.iter().map(|kind| format!("grants/{kind}"))).join(", ");
    let role = format!(
        "a Role in the namespace {namespace} that allows `use` on {resources} (see \"Let a user \
         hold a grant\" in the docs)"
    );
    if !kinds.iter().all(|kind| HELD_BY_EDIT.contains(kind)) {
        return format!("Ask an administrator for {role}");
    }
    format!(
        "Ask an administrator for {role}, or to give you the broader `edit` role with `pontoon \
         user add {} --role edit --namespace {namespace}`",
        grant::arguments([user])
    )
}

fn holds_all_grants(writer: &dyn Writer) -> bool {
    GrantKind::ALL.iter().all(|kind| writer.holds(&kind.of(ANY)))
}

/// What a version inherits that can choose among the files and services of its author.
fn kept_choices(version: &StackVersion) -> StackVersion {
    StackVersion {
        variables: version.variables.clone(),
        environment: version.environment.clone(),
        compose_files: version.compose_files.clone(),
        env_files: version.env_files.clone(),
        profiles: version.profiles.clone(),
        ..StackVersion::default()
    }
}

/// A write by somebody who holds the grants that the stack has had.
pub(super) struct Change<'c> {
    pub name: &'c StackName,
    pub old: Option<&'c Stack>,
    /// Those of the new version.
    pub needs: &'c Grants,
    /// The variables that it has got from a removed stack.
    pub restored: Option<&'c RetainedVariables>,
}

impl Change<'_> {
    /// Completes the grants of the new stack, and sets its annotations.
    pub(super) fn admit(&self, new: &mut Stack, writer: &dyn Writer) -> Result<(), String> {
        let before = self.old.map(|old| old.spec.granted()).unwrap_or_default();
        // A client may leave them out.
        if new.spec.grants.is_none() {
            new.spec.grants =
                Some(self.old.and_then(|old| old.spec.grants.clone()).unwrap_or_default());
        }
        let given = not_held(&(&new.spec.granted() - &before), writer);
        if !given.is_empty() {
            let (user, given) = (writer.name(), grant::arguments(&given));
            return Err(format!(
                "{user} does not hold the grants {given}; you cannot give a stack permissions \
                 that you don't have yourself"
            ));
        }

        let author = self.author(new, writer);
        let mut needs = self.needs.clone();
        needs.extend(self.needs_of_options(new));
        let missing = grant::missing(&needs, &new.spec.granted());
        let setter = self.setter(new, writer);
        let other_setter = setter.as_deref().filter(|setter| *setter != writer.name());
        let is_author = author == writer.name() && other_setter.is_none();
        self.check_approval(&missing, &before, is_author, writer).map_err(|why| {
            let hint = other_setter.map(|setter| {
                format!(
                    "; first review this stack's options and environment variables, which were \
                     set by {setter}"
                )
            });
            why + &hint.unwrap_or_default()
        })?;
        new.spec.grants.get_or_insert_default().extend(grant::texts(&missing));

        let is_unchanged = self.old.is_some_and(|old| old.spec == new.spec);
        let changed_by = self.annotation(ANNOTATION_CHANGED_BY).filter(|_| is_unchanged);
        let first_commit = self.first_commit(new, other_setter.is_none(), writer);
        let limited_writer = match is_unchanged || holds_all_grants(writer) {
            true => (self.old.and_then(Stack::limited_writer))
                .or_else(|| self.restored?.limited_writer.as_deref()),
            false => Some(writer.name()),
        };
        let annotations = new.metadata.annotations.get_or_insert_default();
        annotations.insert(
            ANNOTATION_CHANGED_BY.to_owned(),
            changed_by.unwrap_or(writer.name()).to_owned(),
        );
        annotations.insert(ANNOTATION_AUTHOR.to_owned(), author);
        for (name, value) in [
            (ANNOTATION_FIRST_COMMIT, first_commit),
            (ANNOTATION_VARIABLES_SET_BY, setter),
            (ANNOTATION_LIMITED_WRITER, limited_writer.map(str::to_owned)),
        ] {
            annotations.remove(name);
            annotations.extend(value.map(|value| (name.to_owned(), value)));
        }
        Ok(())
    }

    /// Fails unless the write approves the missing grants.
    fn check_approval(
        &self,
        missing: &Grants,
        before: &Grants,
        is_author: bool,
        writer: &dyn Writer,
    ) -> Result<(), String> {
        let is_approved =
            |need: &&Grant| writer.holds(need) && (is_author || need.kind.is_held_by_writers());
        let revoked = Vec::from_iter(missing.difference(&grant::missing(missing, before)).cloned());
        if !revoked.is_empty() {
            let revoked = grant::arguments(revoked);
            return Err(format!(
                "the stack still uses {revoked}; first deploy a version that doesn't need this \
                 access, then revoke the grant"
            ));
        }

        let refused = grant::arguments(missing.iter().filter(|need| !is_approved(need)));
        if refused.is_empty() {
            return Ok(());
        }
        let command = match self.old {
            Some(_) => format!("`pontoon stack grant {} {refused}`", self.name.argument()),
            None => format!(
                "`pontoon deploy --name {}` in the project, or `pontoon stack grant` once the \
                 stack exists",
                self.name.argument()
            ),
        };
        Err(format!(
            "the stack needs the grants {refused}; ask a user who has these permissions to run \
             {command}"
        ))
    }

    fn annotation(&self, name: &str) -> Option<&str> {
        self.old?.metadata.annotations.as_ref()?.get(name).map(String::as_str)
    }

    fn author(&self, new: &Stack, writer: &dyn Writer) -> String {
        let source = |version: &StackVersion| StackVersion {
            variables: [].into(),
            domains: [].into(),
            stopped: false,
            controls: StackControls::default(),
            ..version.clone()
        };
        let is_same =
            self.old.is_some_and(|old| source(&old.spec.version) == source(&new.spec.version));
        let earlier =
            self.annotation(ANNOTATION_AUTHOR).or_else(|| self.annotation(ANNOTATION_CHANGED_BY));
        earlier.filter(|_| is_same).unwrap_or(writer.name()).to_owned()
    }

    /// Who has set variables of the new stack without holding all grants. That includes all
    /// choices that later versions keep.
    fn setter(&self, new: &Stack, writer: &dyn Writer) -> Option<String> {
        let choices = kept_choices(&new.spec.version);
        let restored = self.restored.and_then(|restored| restored.set_by.as_deref());
        let earlier = match (self.annotation(ANNOTATION_VARIABLES_SET_BY), restored) {
            (Some(own), Some(restored)) if own != restored => Some(SEVERAL_USERS),
            (own, restored) => own.or(restored),
        };
        let is_same = self.old.is_some_and(|old| kept_choices(&old.spec.version) == choices);

        let setter = match earlier {
            _ if choices == StackVersion::default() => None,
            _ if is_same || holds_all_grants(writer) => earlier,
            Some(earlier) if earlier != writer.name() => Some(SEVERAL_USERS),
            _ => Some(writer.name()),
        };
        setter.map(str::to_owned)
    }

    /// The options for a repository are the person's own, though a commit brings them into effect.
    fn needs_of_options(&self, new: &Stack) -> Grants {
        let Some(git) = &new.spec.git else { return Grants::new() };
        let hosts =
            git.app.iter().flat_map(|app| &app.hosts).chain(new.spec.version.domains.keys());
        let port = git.app.as_ref().and_then(|app| app.published_port);

        let hosts = hosts.map(|host| GrantKind::Domain.of(host.to_ascii_lowercase()));
        hosts.chain(port.map(|port| GrantKind::Port.of(port.to_string()))).collect()
    }

    /// The kinds of grants that the next commit may take; never more than the last writer holds.
    fn first_commit(&self, new: &Stack, is_author: bool, writer: &dyn Writer) -> Option<String> {
        let source = |git: &GitSource| (git.url.clone(), git.branch.clone(), git.directory.clone());
        let followed = self.old.and_then(|old| old.spec.git.as_ref()).map(source);
        let is_new = followed != Some(source(new.spec.git.as_ref()?));
        let earlier = if is_new { None } else { Some(self.annotation(ANNOTATION_FIRST_COMMIT)?) };

        let is_allowed = |kind: &GrantKind| {
            writer.holds(&kind.of(ANY))
                && (is_author || kind.is_held_by_writers())
                && earlier.is_none_or(|all| all.split(',').any(|name| name == kind.name()))
        };
        Some(
            Vec::from_iter(GrantKind::ALL.into_iter().filter(is_allowed).map(GrantKind::name))
                .join(","),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_edit_role_is_only_suggested_if_it_is_enough() {
        let mut grants = Grants::from_iter([GrantKind::Network.of("db_default")]);
        let advice = how_to_hold("ann", "shop", &grants);
        assert!(advice.contains("`pontoon user add ann --role edit --namespace shop`"), "{advice}");

        grants.extend([GrantKind::HostPath.of("/srv")]);
        let advice = how_to_hold("ann", "shop", &grants);
        assert!(advice.contains("grants/host-path") && !advice.contains("edit"), "{advice}");
    }

    /// Only `root` holds more than domains and ports.
    impl Writer for &str {
        fn name(&self) -> &str {
            self
        }

        fn holds(&self, grant: &Grant) -> bool {
            *self == "root" || grant.kind.is_held_by_writers()
        }
    }

    fn write(
        user: &str,
        old: Option<&Stack>,
        needs: &[&str],
        edit: impl Fn(&mut Stack),
    ) -> Result<Stack, String> {
        let needs = needs.iter().map(|text| text.parse().unwrap()).collect();
        let mut new = old.cloned().unwrap_or_default();
        edit(&mut new);
        let name = &StackName::new("default", "shop");
        let change = Change { name, old, needs: &needs, restored: None };
        change.admit(&mut new, &user).map(|()| new)
    }

    #[test]
    fn a_removal_does_not_make_anothers_variables_trusted() {
        let deploy = |setter: Option<&str>, needs: &[&str]| {
            let restored = RetainedVariables {
                variables: [("DATA".to_owned(), "/".to_owned())].into(),
                set_by: setter.map(str::to_owned),
                limited_writer: setter.map(str::to_owned),
                ..RetainedVariables::default()
            };
            let mut new = Stack::default();
            restored.add_variables(&mut new.spec.version);
            let needs = &needs.iter().map(|text| text.parse().unwrap()).collect();
            let name = &StackName::new("default", "shop");
            let change = Change { name, old: None, needs, restored: Some(&restored) };
            change.admit(&mut new, &"root").map(|()| new)
        };

        assert!(deploy(None, &["host-path=/"]).is_ok());
        let refusal = deploy(Some("ci"), &["host-path=/"]).unwrap_err();
        assert!(refusal.contains("which were set by ci"), "{refusal}");
        assert_eq!(deploy(Some("ci"), &[]).unwrap().limited_writer(), Some("ci"));
    }

    fn files(text: &'static str) -> impl Fn(&mut Stack) {
        move |stack| {
            stack.spec.version.files = [("compose.yaml".to_owned(), text.to_owned())].into()
        }
    }

    fn follow(stack: &mut Stack) {
        stack.spec.git =
            Some(GitSource { url: "https://git.test/shop".to_owned(), ..GitSource::default() });
    }

    fn first_commit(stack: &Stack) -> Option<&str> {
        stack.metadata.annotations.as_ref()?.get(ANNOTATION_FIRST_COMMIT).map(String::as_str)
    }

    #[test]
    fn files_get_what_their_author_holds() {
        let needs = ["port=80", "host-path=/srv"];
        assert_eq!(write("root", None, &needs, files("a")).unwrap().spec.grants.unwrap(), needs);
        assert_eq!(
            write("ci", None, &needs[..1], files("a")).unwrap().spec.grants.unwrap(),
            needs[..1]
        );
        assert!(
            write("ci", None, &needs, files("a"))
                .unwrap_err()
                .contains("needs the grants host-path=/srv;")
        );

        let forged = |stack: &mut Stack| stack.spec.grants = Some(vec!["volume=*".to_owned()]);
        assert!(write("ci", None, &[], forged).unwrap_err().contains("cannot give"));
    }

    #[test]
    fn a_variable_approves_only_its_setters_own_files() {
        let set = |stack: &mut Stack| {
            drop(stack.spec.version.variables.insert("A".to_owned(), "/".to_owned()))
        };
        for (author, is_approved) in [("root", true), ("ci", false)] {
            let old = write(author, None, &[], files("a")).unwrap();
            let old =
                write("root", Some(&old), &[], |stack| stack.spec.request = "again".to_owned())
                    .unwrap();

            assert_eq!(write("root", Some(&old), &["host-path=/"], set).is_ok(), is_approved);
            assert!(write("root", Some(&old), &["domain=a.test"], set).is_ok());
        }
    }

    #[test]
    fn files_approve_nothing_that_anothers_variables_may_name() {
        let set = |stack: &mut Stack| {
            stack.spec.version.variables = [("DATA".to_owned(), "/".to_owned())].into();
        };
        let old = write("ci", None, &[], set).unwrap();
        let refusal = write("root", Some(&old), &["host-path=/"], files("b")).unwrap_err();
        assert!(refusal.contains("which were set by ci"), "{refusal}");
        let following = write("root", Some(&old), &[], follow).unwrap();
        assert_eq!(first_commit(&following), Some("domain,port"));

        let unset = |stack: &mut Stack| stack.spec.version.variables.clear();
        let old = write("root", Some(&old), &[], unset).unwrap();
        assert!(write("root", Some(&old), &["host-path=/"], files("b")).is_ok());
    }

    #[test]
    fn grants_stay_until_they_are_revoked_and_not_needed() {
        let old = write("root", None, &["host-path=/srv"], files("a")).unwrap();
        let omitted = write("root", Some(&old), &[], |stack| stack.spec.grants = None).unwrap();
        assert_eq!(omitted.spec.grants, old.spec.grants);

        let revoke = |stack: &mut Stack| stack.spec.grants = Some(Vec::new());
        assert!(
            write("root", Some(&old), &["host-path=/srv"], revoke)
                .unwrap_err()
                .contains("then revoke")
        );
        assert_eq!(write("root", Some(&old), &[], revoke).unwrap().spec.granted(), Grants::new());
    }

    #[test]
    fn the_first_commit_gets_no_more_than_any_writer_holds() {
        let of_root = write("root", None, &[], follow).unwrap();
        assert!(first_commit(&of_root).unwrap().contains("host-path"));
        let changed = write("ci", Some(&of_root), &[], |_| ()).unwrap();
        assert_eq!(first_commit(&changed), Some("domain,port"));

        let mut used = changed.clone();
        used.metadata.annotations.as_mut().unwrap().remove(ANNOTATION_FIRST_COMMIT);
        let forged = |stack: &mut Stack| {
            stack.metadata.annotations.clone_from(&of_root.metadata.annotations)
        };
        assert_eq!(first_commit(&write("root", Some(&used), &[], forged).unwrap()), None);
    }

    #[test]
    fn a_limited_writer_is_recorded_and_cannot_be_erased() {
        let of_root = write("root", None, &[], files("a")).unwrap();
        assert_eq!(of_root.limited_writer(), None);

        let changed = write("ci", Some(&of_root), &[], files("b")).unwrap();
        let erased = write("ci", Some(&changed), &[], |stack| stack.metadata.annotations = None);
        let redeployed = write("root", Some(&erased.unwrap()), &[], files("a")).unwrap();
        assert_eq!(redeployed.limited_writer(), Some("ci"));
    }
}
