//! Admission of previews, and of the settings for them. A preview has variables and data of its
//! parent, so only somebody who could change the parent may create, change or enter it.

use pontoon_model::resource::STACKS;
use pontoon_model::stack::{LABEL_PREVIEW_OF, RESOURCE_BUILDS, StackName};
use pontoon_model::status::Status;
use pontoon_stack_types::{GitSource, Stack};
use pontoon_stacks::{NewPreview, labels_in_use, new_password, read_previews, running_parent};

use super::{Caller, StackGuard};

impl StackGuard {
    /// Replaces a new preview with the one that its parent gives, and keeps an old one what it is.
    pub(super) async fn admit_previews(
        &self,
        caller: &Caller<'_>,
        old: Option<&Stack>,
        new: &mut Stack,
    ) -> Result<(), Status> {
        let name = new.full_name();
        let refused = |why: String| Status::forbidden(STACKS, &name.name, &why);
        if let Some(old) = old {
            self.check_parent(caller, old).await?;
            keep_preview(old, new).map_err(refused)?;
        } else if new.preview().is_some() {
            let parent = self.check_parent(caller, new).await?;
            let parent = parent
                .ok_or_else(|| refused("the preview's parent stack was not found".to_owned()))?;
            let parent = running_parent(&self.objects, parent).await?;
            let siblings = read_previews(&self.objects, &parent.full_name()).await?;
            *new = self.new_preview(new, &parent, &siblings).map_err(refused)?;
        }

        settle_settings(old, new).map_err(refused)?;
        let before = old.and_then(|old| old.spec.previews.as_ref());
        if new.spec.previews.as_ref().is_some_and(|settings| Some(settings) != before) {
            caller.require("create", STACKS.group, RESOURCE_BUILDS, &name.name)?;
        }
        Ok(())
    }

    /// Returns the parent of a preview, and fails unless the caller could change that.
    pub(super) async fn check_parent(
        &self,
        caller: &Caller<'_>,
        stack: &Stack,
    ) -> Result<Option<Stack>, Status> {
        let Some(preview) = stack.preview() else { return Ok(None) };
        let name = StackName::new(&stack.full_name().namespace, &preview.parent);
        caller.require("update", STACKS.group, STACKS.plural, &name.name)?;

        let parent = match self.objects.get_as::<Stack>(Some(&name.namespace), &name.name).await {
            Err(status) if status.is_not_found() => return Ok(None),
            parent => parent?,
        };
        caller.check_holds(&name, &caller.grants_of(&parent)?, "use the previews of")?;
        Ok(Some(parent))
    }

    fn new_preview(
        &self,
        wanted: &Stack,
        parent: &Stack,
        siblings: &[Stack],
    ) -> Result<Stack, String> {
        let command = format!("pontoon preview enable --stack {}", parent.full_name().argument());
        let is_staying = |stack: &&Stack| stack.metadata.deletion_timestamp.is_none();
        let is_kept = is_staying(&parent) && parent.status.previews.is_some();
        let Some(settings) = parent.spec.previews.as_ref().filter(|_| is_kept) else {
            return Err(format!("previews are off; turn them on with `{command} --domain DOMAIN`"));
        };
        if siblings.iter().filter(is_staying).count() >= settings.limit() {
            return Err(format!(
                "the parent stack has reached its preview limit of {}; remove a preview, or run \
                 `{command} --limit COUNT`",
                settings.limit()
            ));
        }

        let name = wanted.preview().map_or("", |preview| preview.name.as_str());
        let taken = &labels_in_use(&settings.domain, &self.reader.view.read());
        let (is_of_branch, password) = (false, new_password());
        let stack = NewPreview { parent, settings, name, is_of_branch, taken, password }.stack();

        let own = stack.full_name();
        if own != wanted.full_name() || wanted.spec.version.has_source() {
            return Err(format!(
                "create an empty preview named {} first, then deploy your files to it",
                own.name
            ));
        }
        if !self.reader.takeover_needs(&own).is_empty() {
            return Err("services with this name already exist; remove them first".to_owned());
        }
        Ok(stack)
    }
}

/// No write turns a preview into an ordinary stack, or the other way round.
fn keep_preview(old: &Stack, new: &mut Stack) -> Result<(), String> {
    let Some(preview) = old.preview() else {
        return new.preview().map_or(Ok(()), |_| Err("it cannot become a preview".to_owned()));
    };
    new.spec.version.preview = Some(preview.clone());
    new.metadata.owner_references.clone_from(&old.metadata.owner_references);
    let labels = new.metadata.labels.get_or_insert_default();
    labels.insert(LABEL_PREVIEW_OF.to_owned(), preview.parent.clone());

    let source = |stack: &Stack| {
        stack.spec.git.clone().map(|git| GitSource { request: String::new(), ..git })
    };
    let changes = [
        ("repository", source(old) != source(new)),
        ("grants", new.spec.grants.is_some() && new.spec.grants != old.spec.grants),
        ("previews", new.spec.previews.is_some()),
    ];
    match changes.into_iter().find(|(_, is_changed)| *is_changed) {
        Some((what, _)) => Err(format!(
            "this stack is a preview of {}, so it can't have any {what} of its own",
            preview.parent
        )),
        None => Ok(()),
    }
}

/// A client may leave the settings out, so only an empty domain turns previews off.
fn settle_settings(old: Option<&Stack>, new: &mut Stack) -> Result<(), String> {
    let (spec, before) = (&mut new.spec, old.and_then(|old| old.spec.previews.as_ref()));
    let settings = spec.previews.take().or_else(|| before.cloned());
    spec.previews = settings.filter(|settings| !settings.domain.is_empty());
    let (Some(settings), before) = (&spec.previews, before.cloned().unwrap_or_default()) else {
        return Ok(());
    };

    if spec.git.is_none() && !settings.branches.is_empty() && settings.branches != before.branches {
        let advice = "deploy the stack with --git, or create a preview manually with `pontoon \
            deploy --preview NAME`";
        return Err(format!(
            "branch previews require a stack that deploys from a Git repository; {advice}"
        ));
    }
    let sources = [&spec.version.variables, &spec.version.environment, &spec.version.build_args];
    let mut added = settings.inherit.difference(&before.inherit);
    match added.find(|name| !sources.iter().any(|source| source.contains_key(*name))) {
        Some(name) => Err(format!(
            "the stack has no variable {name} for previews to inherit. Variables in files such \
             as .env can't be inherited; use --env {name}=VALUE instead"
        )),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn stack(spec: &Value) -> Stack {
        serde_json::from_value(json!({"metadata": {}, "spec": spec})).unwrap()
    }

    #[test]
    fn a_preview_stays_what_it_is() {
        let old = stack(&json!({"version": {"preview": {"parent": "shop"}}, "grants": []}));
        for spec in [json!({}), json!({"version": {"preview": {"parent": "bank"}}})] {
            let mut new = stack(&spec);
            keep_preview(&old, &mut new).unwrap();
            assert_eq!(new.preview(), old.preview());
        }

        for spec in [json!({"grants": ["port=1"]}), json!({"git": {}}), json!({"previews": {}})] {
            assert!(keep_preview(&old, &mut stack(&spec)).unwrap_err().contains("of its own"));
        }
        assert!(keep_preview(&Stack::default(), &mut old.clone()).is_err());
    }

    #[test]
    fn only_an_empty_domain_turns_previews_off() {
        let old = stack(&json!({"previews": {"domain": "p.test"}}));
        let settle = |settings: Value| {
            let mut new = stack(&json!({"previews": settings}));
            settle_settings(Some(&old), &mut new).map(|()| new.spec.previews)
        };

        assert_eq!(settle(Value::Null).unwrap(), old.spec.previews);
        assert_eq!(settle(json!({"domain": ""})), Ok(None));
        let error = settle(json!({"domain": "p.test", "inherit": ["TYPO"]})).unwrap_err();
        assert!(error.contains("no variable TYPO"), "{error}");
    }
}
