//! What a user's build may name and read.

use std::collections::BTreeMap;
use std::sync::Arc;

use http::Uri;
use pontoon_build_wire::BUILDS_PATH;
use pontoon_builder::{BuildGuest, BuildOrder};
use pontoon_http::UrlQuery;
use pontoon_model::image_namespace::registry_namespace;
use pontoon_model::names::NAMESPACE_DEFAULT;
use pontoon_model::resource::STACKS;
use pontoon_model::stack::{RESOURCE_BUILDS, RESOURCE_IMAGES, build_namespace, build_prefix};
use pontoon_model::validate::name::dns_label;
use pontoon_rbac::AccessRequest;

/// What a build is for.
#[derive(Debug)]
pub(crate) struct BuildTarget {
    pub namespace: String,
    /// Empty if it is for no stack.
    pub stack: String,
}

impl BuildTarget {
    pub(super) fn of(uri: &Uri) -> Result<Self, String> {
        let path = uri.path();
        let stack = path.strip_prefix(BUILDS_PATH).unwrap_or(path).trim_start_matches('/');
        let query: UrlQuery =
            UrlQuery::parse(uri.query().unwrap_or_default()).ok_or("the query is malformed")?;

        let namespace = query.first("namespace").map_or(NAMESPACE_DEFAULT, String::as_str);
        if !dns_label(namespace).is_empty() {
            return Err(format!("{namespace:?} is not a valid namespace name"));
        }
        Ok(Self { namespace: namespace.to_owned(), stack: stack.to_owned() })
    }
}

/// Whether the user's roles allow a request in a namespace. An empty one is the whole cluster.
type Allows = dyn Fn(&str, &AccessRequest<'_>) -> bool + Send + Sync;

/// The rights of one build.
pub(super) struct BuildAccess {
    pub user: String,
    pub allows: Box<Allows>,
    pub target: BuildTarget,
    /// The port in the names of the images of the cluster's registry.
    pub api_port: u16,
}

impl BuildAccess {
    pub(super) fn check_build(&self) -> Result<(), String> {
        let BuildTarget { namespace, stack } = &self.target;
        self.authorize(namespace, ["create", RESOURCE_BUILDS, stack], "pontoon:deployer")
    }

    pub(super) fn into_guest(self) -> BuildGuest {
        let (scope, for_names) = (self.scope(), Arc::new(self));
        let for_images = Arc::clone(&for_names);
        BuildGuest {
            scope,
            check_names: Box::new(move |order| for_names.check_names(order)),
            check_image: Box::new(move |image| for_images.check_image(&image.name())),
            kept_bases: BTreeMap::new(),
        }
    }

    /// A cache mount must not carry what one namespace's build has read to that of another.
    fn scope(&self) -> String {
        match self.target.namespace.as_str() {
            NAMESPACE_DEFAULT => format!("user {}", self.user),
            namespace => format!("namespace {namespace} user {}", self.user),
        }
    }

    /// A name of the user's choice replaces that image on all nodes, so it needs a permission for
    /// the whole cluster. A stack's builds are named by their content.
    fn check_names(&self, order: &BuildOrder) -> Result<(), String> {
        let BuildTarget { namespace, stack } = &self.target;
        let is_own =
            |name: &String| !stack.is_empty() && name.starts_with(&build_prefix(namespace, stack));
        if !order.repository.as_ref().map_or(!order.names.is_empty(), is_own) {
            return Err(
                "specify an image name, or a repository that belongs to the stack".to_owned()
            );
        }
        order.names.iter().try_for_each(|name| {
            self.authorize("", ["update", RESOURCE_IMAGES, &name.name()], "pontoon:image-pusher")
        })
    }

    /// `image` has its registry, and no tag. Roles name an image of the cluster's registry without
    /// its host, as for a pull.
    fn check_image(&self, image: &str) -> Result<(), String> {
        let repository = image.split_once('/').map_or(image, |(_, repository)| repository);
        let pushed = registry_namespace(image, self.api_port).map(|owner| (owner, repository));
        let owned = pushed.or_else(|| Some((build_namespace(image)?, image)));

        match owned.filter(|(owner, _)| *owner != self.target.namespace) {
            Some((owner, name)) => self
                .authorize(owner, ["get", RESOURCE_IMAGES, name], "pontoon:image-puller")
                .map_err(|why| {
                    format!(
                        "you need permission to pull {image}, because the image belongs to \
                         another namespace: {why}"
                    )
                }),
            None => Ok(()),
        }
    }

    fn authorize(
        &self,
        namespace: &str,
        [verb, resource, name]: [&str; 3],
        role: &str,
    ) -> Result<(), String> {
        let group = STACKS.group;
        let request = AccessRequest::Resource { verb, group, resource, subresource: "", name };
        if (self.allows)(namespace, &request) {
            return Ok(());
        }
        let place = match namespace {
            "" => "the whole cluster".to_owned(),
            _ => format!("the namespace {namespace}"),
        };
        Err(format!(
            "{} cannot {verb} {resource}.{group} {name:?}; the role {role} in {place} allows that",
            self.user
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `rights` are `NAMESPACE VERB RESOURCE NAME` each.
    fn access(uri: &str, rights: &'static [&'static str]) -> BuildAccess {
        let allows = move |namespace: &str, request: &AccessRequest<'_>| {
            let AccessRequest::Resource { verb, resource, name, .. } = request else {
                return false;
            };
            let wanted = format!("{namespace} {verb} {resource} {name}");
            rights.iter().any(|right| *right == wanted)
        };
        let target = BuildTarget::of(&uri.parse().unwrap()).unwrap();
        BuildAccess { user: "eve".to_owned(), allows: Box::new(allows), target, api_port: 6443 }
    }

    #[test]
    fn a_build_needs_the_right_in_its_namespace() {
        let rights = &["shop create builds web"];
        access("/builds/web?namespace=shop", rights).check_build().unwrap();
        for (uri, namespace) in [("/builds/web", "default"), ("/builds/web?namespace=b", "b")] {
            let why = access(uri, rights).check_build().unwrap_err();
            assert!(why.ends_with(&format!("in the namespace {namespace} allows that")), "{why}");
        }
        for uri in ["/builds/web?namespace=", "/builds/web?namespace=a.b", "/builds?namespace=a/b"]
        {
            let why = BuildTarget::of(&uri.parse().unwrap()).unwrap_err();
            assert!(why.ends_with("is not a valid namespace name"), "{why}");
        }
    }

    #[test]
    fn a_build_is_named_below_its_stack_in_its_namespace() {
        for (uri, repository, is_allowed) in [
            ("/builds/web", "stack.local/web/app", true),
            ("/builds/web", "shop.stack.local/web/app", false),
            ("/builds/web?namespace=shop", "shop.stack.local/web/app", true),
            ("/builds/web?namespace=shop", "shop.stack.local/web2/app", false),
            ("/builds/web?namespace=shop", "stack.local/web/app", false),
            ("/builds?namespace=shop", "shop.stack.local//app", false),
        ] {
            let repository = Some(repository.to_owned());
            let order = BuildOrder { repository, ..BuildOrder::default() };
            let expected =
                "specify an image name, or a repository that belongs to the stack".to_owned();
            let refusal = access(uri, &[]).check_names(&order).err();
            assert_eq!(refusal, (!is_allowed).then_some(expected), "{uri} {order:?}");
        }
    }

    #[test]
    fn an_image_of_another_namespace_needs_the_right_to_get_it() {
        let uri = "/builds/web?namespace=shop";
        let check = |rights: &'static [&'static str], image: &str| {
            (access(uri, rights).into_guest().check_image)(&image.parse().unwrap())
        };
        for image in ["n1:6443/shop/a:1", "shop.stack.local/db/a:1", "r.example/bank/a:1"] {
            check(&[], image).unwrap();
        }

        let foreign: [(&str, &'static [&'static str]); 4] = [
            ("n1:6443/bank/a", &["bank get images bank/a"]),
            ("n1:6443/a", &["default get images a"]),
            ("bank.stack.local/web/a", &["bank get images bank.stack.local/web/a"]),
            ("stack.local/web/a", &["default get images stack.local/web/a"]),
        ];
        for (image, rights) in foreign {
            let why = check(&[], image).unwrap_err();
            assert!(why.starts_with(&format!("you need permission to pull {image},")), "{why}");
            assert!(why.contains("the role pontoon:image-puller in the namespace"), "{why}");
            check(rights, image).unwrap();
        }
    }

    #[test]
    fn a_user_has_a_cache_in_each_namespace() {
        assert_eq!(access("/builds/web", &[]).scope(), "user eve");
        assert_eq!(access("/builds/web?namespace=shop", &[]).scope(), "namespace shop user eve");
    }
}
