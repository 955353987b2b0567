//! The settings of a stack that a build fixes in its image.

use std::collections::BTreeMap;

use pontoon_compose::ImageBuild;

/// Frameworks copy variables with these prefixes into the code that browsers download.
const PUBLIC_PREFIXES: [&str; 8] = [
    "EXPO_PUBLIC_",
    "GATSBY_",
    "NEXT_PUBLIC_",
    "NUXT_ENV_",
    "PUBLIC_",
    "REACT_APP_",
    "VITE_",
    "VUE_APP_",
];

pub(crate) fn is_public(name: &str) -> bool {
    PUBLIC_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
}

/// The values by name. `is_generated` is also true for a generated Dockerfile that the user kept.
pub(crate) fn embedded_values(
    wanted: &ImageBuild,
    build_args: &BTreeMap<String, String>,
    is_generated: bool,
) -> BTreeMap<String, String> {
    // Any Dockerfile may get these from an env file in its context.
    let mut values = wanted.inputs.variables.clone();
    values.retain(|name, _| is_public(name));
    if is_generated {
        values.extend(wanted.inputs.arguments());
    } else {
        // Servers often read names such as PUBLIC_URL at run time.
        values.retain(|name, _| !name.starts_with("PUBLIC_"));
    }

    let build = &wanted.build;
    values.extend(build.arguments.clone());
    values.extend(build_args.clone());
    values.extend(build.target.clone().map(|target| ("--target".to_owned(), target)));
    let dockerfile = build.dockerfile.strip_prefix(&build.context).ok();
    values.extend(dockerfile.map(|path| ("--dockerfile".to_owned(), path.display().to_string())));
    values
}
