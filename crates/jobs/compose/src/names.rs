//! The names of a project's objects in the cluster. Compose allows dots and any length, and Swarm's
//! API does not.

/// The label of a service with its name in the file, if its own name does not show that.
pub(crate) const SERVICE_LABEL: &str = "com.docker.compose.service";
/// The longest name of a service or network; those of secrets and configs have one more character.
const NAME_MAX: usize = 63;
const HASH_DIGITS: usize = 6;

/// The name of a service or network.
pub(crate) fn dns_name(wanted: &str) -> String {
    allowed(wanted, NAME_MAX, "-_")
}

/// The name of a secret or config.
pub(crate) fn content_name(wanted: &str) -> String {
    allowed(wanted, NAME_MAX + 1, "-_.")
}

/// The wanted name if the API takes it. Otherwise one that is derived from it and has a hash, so
/// that `a.b` and `a-b` differ. It must never change: it finds the object at the next deployment.
fn allowed(wanted: &str, most: usize, signs: &str) -> String {
    let is_edge = |c: char| c.is_ascii_alphanumeric();
    let is_allowed = |c: char| is_edge(c) || signs.contains(c);
    let has_edges = wanted.starts_with(is_edge) && wanted.ends_with(is_edge);
    if wanted.len() <= most && has_edges && wanted.chars().all(is_allowed) {
        return wanted.to_owned();
    }
    let characters = wanted.chars().skip_while(|c| !is_edge(*c)).take(most - HASH_DIGITS - 1);
    let kept: String = characters.map(|c| if is_allowed(c) { c } else { '-' }).collect();
    // FNV-1a.
    let step = |hash: u32, byte: u8| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
    let hash = wanted.bytes().fold(0x811c_9dc5, step);
    let hash = (hash ^ (hash >> 24)) & 0x00ff_ffff;
    format!("{kept}-{hash:0HASH_DIGITS$x}").trim_start_matches('-').to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_that_the_api_refuses_are_changed() {
        assert_eq!([dns_name("p_a-B"), content_name("p_a.b")], ["p_a-B", "p_a.b"]);
        assert_eq!(dns_name("p_shop.web"), "p_shop-web-59fbab");
        let long = "a".repeat(70);
        let wanted = ["a.b", "a-b", "a_", "_a", "é", ".", &long, &format!("{long}b")];
        let names = std::collections::BTreeSet::from(wanted.map(dns_name));
        assert_eq!(names.len(), wanted.len());
        assert!(names.iter().all(|name| dns_name(name) == *name), "{names:?}");
    }
}
