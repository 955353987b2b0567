//! Reads `build`: how the image of a service is made.

use std::collections::BTreeMap;
use std::path::PathBuf;

use super::ServiceContext;
use super::reach::read_hosts;
use crate::error::ComposeResult;
use crate::fields::{ComposeField, FieldReader, FieldsWithoutEffect};

const OWN_CACHE: &str = "a build only uses the cache on the node where it runs";
const WITHOUT_EFFECT: FieldsWithoutEffect = &[
    ("cache_from", OWN_CACHE),
    ("cache_to", OWN_CACHE),
    ("isolation", "only Windows has it"),
    ("platforms", "the image is built for the node's platform"),
    ("provenance", "no attestation is made"),
    ("sbom", "no attestation is made"),
];

/// How the image of a service is built.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServiceBuild {
    pub context: PathBuf,
    /// The path of the Dockerfile, unless the file has its text.
    pub dockerfile: PathBuf,
    /// Whether the file names that path. Otherwise a stack may generate a missing Dockerfile.
    pub names_dockerfile: bool,
    pub inline_dockerfile: Option<String>,
    /// What replaces the `.dockerignore` of a generated Dockerfile.
    pub ignored: Option<String>,
    /// Further names of the image.
    pub tags: Vec<String>,
    pub target: Option<String>,
    pub arguments: BTreeMap<String, String>,
    pub labels: BTreeMap<String, String>,
    /// Further contexts, by their names.
    pub contexts: BTreeMap<String, BuildSource>,
    pub secrets: BTreeMap<String, Vec<u8>>,
    pub ignores_cache: bool,
    pub pulls: bool,
    pub network: Option<String>,
    /// `NAME:ADDRESS` each.
    pub extra_hosts: Vec<String>,
    /// The fields that have no effect.
    pub notices: Vec<String>,
}

/// What the name of a context stands for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BuildSource {
    Directory(PathBuf),
    Image(String),
    /// The image of another service, by that service's name.
    Service(String),
}

pub(super) fn read(
    field: &ComposeField<'_>,
    context: &ServiceContext<'_>,
) -> ComposeResult<ServiceBuild> {
    let mut build = ServiceBuild::default();
    if field.node.map().is_none() {
        build.context = directory(field, &field.text()?, context)?;
        build.dockerfile = build.context.join("Dockerfile");
        return Ok(build);
    }

    let mut fields = field.reader()?;
    build.context = match fields.take_filled("context") {
        Some(path) => directory(&path, &path.text()?, context)?,
        None => directory(field, ".", context)?,
    };
    let mut text = |name| fields.take_filled(name).map(|field| field.text()).transpose();
    let dockerfile = text("dockerfile")?;
    build.names_dockerfile = dockerfile.is_some();
    build.dockerfile = build.context.join(dockerfile.as_deref().unwrap_or("Dockerfile"));
    (build.inline_dockerfile, build.target, build.network) =
        (text("dockerfile_inline")?, text("target")?, text("network")?);

    // An argument without a value has that of the variable, or else its default.
    let with_value = |(name, value): (String, Option<String>)| {
        let value = value.or_else(|| context.scope.loader.variables.get(&name).map(str::to_owned));
        Some((name, value?))
    };
    build.arguments = fields
        .read("args", ComposeField::pairs)?
        .into_iter()
        .flatten()
        .filter_map(with_value)
        .collect();
    build.labels = fields.read("labels", ComposeField::labels)?.unwrap_or_default();
    build.tags = fields.read("tags", ComposeField::texts)?.unwrap_or_default();
    build.ignores_cache = fields.read("no_cache", ComposeField::flag)?.unwrap_or(false);
    build.pulls = fields.read("pull", ComposeField::flag)?.unwrap_or(false);

    for line in fields.take("extra_hosts").as_ref().map(read_hosts).transpose()?.unwrap_or_default()
    {
        build
            .extra_hosts
            .extend(line.split_once(' ').map(|(address, name)| format!("{name}:{address}")));
    }
    build.contexts = read_contexts(&mut fields, context)?;
    build.secrets = read_secrets(&mut fields, context)?;
    fields.finish(WITHOUT_EFFECT, &mut build.notices).map(|()| build)
}

fn directory(
    field: &ComposeField<'_>,
    path: &str,
    context: &ServiceContext<'_>,
) -> ComposeResult<PathBuf> {
    if path.contains("://") || path.starts_with("git@") {
        return Err(field.error(
            "a URL is not supported as a build context; clone the repository, and set `context` \
             to its directory",
        ));
    }
    Ok(context.scope.loader.host_path(field.node.place.directory(), path).into())
}

fn read_contexts(
    fields: &mut FieldReader<'_>,
    context: &ServiceContext<'_>,
) -> ComposeResult<BTreeMap<String, BuildSource>> {
    let Some(field) = fields.take("additional_contexts") else { return Ok(BTreeMap::new()) };
    let source = |(name, value): (String, String)| {
        let source = match (value.strip_prefix("docker-image://"), value.strip_prefix("service:")) {
            (Some(image), _) => BuildSource::Image(image.to_owned()),
            (_, Some(service)) => BuildSource::Service(service.to_owned()),
            _ => BuildSource::Directory(directory(&field, &value, context)?),
        };
        Ok((name, source))
    };
    field.labels()?.into_iter().map(source).collect()
}

/// The content of the secrets, by the IDs under which the Dockerfile mounts them.
fn read_secrets(
    fields: &mut FieldReader<'_>,
    context: &ServiceContext<'_>,
) -> ComposeResult<BTreeMap<String, Vec<u8>>> {
    let mut secrets = BTreeMap::new();
    for item in
        fields.take("secrets").as_ref().map(ComposeField::items).transpose()?.unwrap_or_default()
    {
        let (mut name, mut id) = (item.node.text().map(str::to_owned), None);
        if name.is_none() {
            let mut fields = item.reader()?;
            (name, id) = (
                fields.read("source", ComposeField::text)?,
                fields.read("target", ComposeField::text)?,
            );
            fields.refuse_others("is not supported; set it in the Dockerfile's --mount")?;
        }

        let name = name.ok_or_else(|| item.error("needs the field `source`"))?;
        let declared = context
            .objects
            .secrets
            .get(&name)
            .ok_or_else(|| item.error("is not declared in the top-level `secrets` section"))?;
        declared.problem.clone().map_or(Ok(()), Err)?;
        let data = declared.request.as_ref().map(|secret| secret.data.clone());
        secrets.insert(
            id.unwrap_or(name),
            data.ok_or_else(|| {
                item.error("is external, but a build secret must come from a file or a variable")
            })?,
        );
    }
    Ok(secrets)
}
