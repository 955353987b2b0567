//! Merges Compose files, and a service with the one that it extends. Mappings are merged, lists are
//! concatenated, and everything else is replaced, with the exceptions below.

use std::collections::BTreeSet;

use crate::short::{mount_target, pair};
use crate::yaml::{Merging, YamlMap, YamlNode, YamlValue};

/// How a field is merged.
#[derive(Clone, Copy)]
enum MergeRule {
    Usual,
    Replace,
    /// A mapping that can also be written as a list of `NAME=VALUE`, or of names.
    Pairs,
    /// A list that can also be written as a single string.
    Texts,
    /// A list of `NAME=ADDRESS` that can also be written as a mapping. A name can be repeated.
    Hosts,
    /// A list of items with keys. Of those with the same key, the last one is used.
    Keyed(fn(&YamlNode) -> String),
}

/// The rule for a field, by its path in the file.
fn rule(path: &[&str]) -> MergeRule {
    match path {
        ["services", _, "command" | "entrypoint"] | ["services", _, "healthcheck", "test"] => {
            MergeRule::Replace
        }
        [
            "services",
            _,
            "annotations" | "depends_on" | "environment" | "labels" | "networks" | "sysctls",
        ]
        | ["services", _, "deploy", "labels"]
        | ["networks" | "volumes" | "secrets" | "configs", _, "labels"] => MergeRule::Pairs,
        ["services", _, "dns" | "dns_opt" | "dns_search" | "env_file" | "label_file" | "tmpfs"] => {
            MergeRule::Texts
        }
        ["services", _, "extra_hosts"] => MergeRule::Hosts,
        ["services", _, "volumes" | "devices"] => {
            MergeRule::Keyed(|node| target(node, mount_target))
        }
        ["networks", _, "ipam", "config"] => MergeRule::Keyed(|node| {
            node.map().and_then(|range| range.get("subnet")).map(plain).unwrap_or_default().concat()
        }),
        ["services", _, "secrets" | "configs"] => {
            MergeRule::Keyed(|node| target(node, |text| Some(text.to_owned())))
        }
        ["services", _, _] => MergeRule::Keyed(|node| format!("{:?}", plain(node))),
        _ => MergeRule::Usual,
    }
}

/// Merges the node of a later file into that of an earlier one. `path` is the path of both.
pub(crate) fn merge(base: YamlNode, over: YamlNode, path: &mut Vec<String>) -> YamlNode {
    // Two files can include the same one.
    if over.merging != Merging::Usual || base.merging == Merging::Reset || base == over {
        return over;
    }
    let names: Vec<&str> = path.iter().map(String::as_str).collect();
    // Here, null means that the variable's value is that of the shell.
    let is_variable = matches!(names.as_slice(), ["services", _, "environment", _]);
    let rule = rule(&names);
    if matches!(rule, MergeRule::Replace) || has_other_driver(&names, &base, &over) {
        return over;
    }
    if over.value == YamlValue::Null && !is_variable {
        return base;
    }
    let (base, over) = match rule {
        MergeRule::Pairs => (as_map(base), as_map(over)),
        MergeRule::Texts => (as_list(base), as_list(over)),
        MergeRule::Hosts => (as_hosts(base), as_hosts(over)),
        _ => (base, over),
    };
    // Such a list is invalid: its reader refuses it.
    if matches!((rule, &base.value), (MergeRule::Pairs, YamlValue::List(_))) {
        return base;
    }
    let place = over.place;
    let value = match (base.value, over.value) {
        (YamlValue::Map(base), YamlValue::Map(over)) => {
            YamlValue::Map(merge_maps(base, over, path))
        }
        (YamlValue::List(mut items), YamlValue::List(over)) => {
            items.extend(over);
            match rule {
                MergeRule::Keyed(key) => keep_last(&mut items, key),
                MergeRule::Texts => keep_last(&mut items, |node| plain(node).concat()),
                _ => {}
            }
            YamlValue::List(items)
        }
        (_, over) => over,
    };
    YamlNode { place, value, merging: Merging::Usual }
}

fn merge_maps(mut base: YamlMap, over: YamlMap, path: &mut Vec<String>) -> YamlMap {
    for (name, node) in over {
        let merged = match base.remove(&name) {
            Some(before) => {
                path.push(name.clone());
                let merged = merge(before, node, path);
                path.pop();
                merged
            }
            None => node,
        };
        base.insert(name, merged);
    }
    base
}

/// Removes the fields with the tag `!reset`, after all files are merged.
pub(crate) fn remove_reset(node: &mut YamlNode) {
    match &mut node.value {
        YamlValue::Map(map) => {
            map.retain(|_, node| node.merging != Merging::Reset);
            map.values_mut().for_each(remove_reset);
        }
        YamlValue::List(items) => {
            items.retain(|node| node.merging != Merging::Reset);
            items.iter_mut().for_each(remove_reset);
        }
        YamlValue::Null | YamlValue::Text(_) => {}
    }
}

/// Whether these are options of different log drivers.
fn has_other_driver(path: &[&str], base: &YamlNode, over: &YamlNode) -> bool {
    let driver = |node: &YamlNode| {
        let driver = node.map().and_then(|map| map.get("driver"));
        driver.and_then(YamlNode::text).map(str::to_owned)
    };
    let drivers = driver(base).zip(driver(over));
    matches!(path, ["services", _, "logging"]) && drivers.is_some_and(|(base, over)| base != over)
}

/// Turns a list of `NAME=VALUE` into a mapping, unless an item is not a string.
pub(crate) fn as_map(node: YamlNode) -> YamlNode {
    let YamlValue::List(items) = &node.value else { return node };
    let entries = items.iter().map(|item| {
        let (name, value) = pair(item.text()?);
        let value = value.map_or(YamlValue::Null, |value| YamlValue::Text(value.to_owned()));
        Some((name.to_owned(), item.instead(value)))
    });
    match entries.collect() {
        Some(map) => node.instead(YamlValue::Map(map)),
        None => node,
    }
}

/// Turns a mapping of names to one or more addresses into a list of `NAME=ADDRESS`.
pub(crate) fn as_hosts(node: YamlNode) -> YamlNode {
    let Some(map) = node.map() else { return node };
    let items = map.iter().flat_map(|(name, addresses)| {
        let item = move |address| addresses.instead(YamlValue::Text(format!("{name}={address}")));
        plain(addresses).into_iter().map(item)
    });
    node.instead(YamlValue::List(items.collect()))
}

/// Turns a single string into a list.
fn as_list(node: YamlNode) -> YamlNode {
    match node.value {
        YamlValue::Text(_) => node.instead(YamlValue::List(vec![node.clone()])),
        _ => node,
    }
}

/// Removes all items but the last with the same key.
pub(crate) fn keep_last<T>(items: &mut Vec<T>, key: fn(&T) -> String) {
    let mut seen = BTreeSet::new();
    items.reverse();
    items.retain(|item| seen.insert(key(item)));
    items.reverse();
}

/// The path in the container: the field `target` of the long form, or a part of the short form.
fn target(node: &YamlNode, of_text: fn(&str) -> Option<String>) -> String {
    let field = |name: &str| node.map().and_then(|map| map.get(name)).and_then(YamlNode::text);
    let target = field("target").or_else(|| field("source")).map(str::to_owned);
    target.or_else(|| of_text(node.text()?)).unwrap_or_default()
}

/// The strings in a node, without their positions in the file, for comparisons.
fn plain(node: &YamlNode) -> Vec<String> {
    match &node.value {
        YamlValue::Null => Vec::new(),
        YamlValue::Text(text) => vec![text.clone()],
        YamlValue::List(items) => items.iter().flat_map(plain).collect(),
        YamlValue::Map(map) => {
            let entries = map.iter();
            entries.flat_map(|(name, node)| [vec![name.clone()], plain(node)].concat()).collect()
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::yaml::parse;

    /// The texts of a file, with the names of their fields.
    fn merged(files: [&str; 2]) -> Vec<String> {
        let [base, over] = files.map(|text| parse("f.yaml", Path::new("/"), text).unwrap());
        let mut node = merge(base, over, &mut Vec::new());
        remove_reset(&mut node);
        plain(&node)
    }

    /// Compares the merged fields of the service `a` with what they should be.
    fn check(base: &str, over: &str, expected: &str) {
        let file = |fields: &str| format!("services: {{a: {{{fields}}}}}");
        let expected = plain(&parse("f.yaml", Path::new("/"), &file(expected)).unwrap());
        assert_eq!(merged([&file(base), &file(over)]), expected, "{base} + {over}");
    }

    #[test]
    fn later_files_change_earlier_ones_as_in_compose() {
        check("image: a, tty: 'true'", "image: b", "image: b, tty: 'true'");
        check("command: [a, b]", "command: [c]", "command: [c]");
        check(
            "healthcheck: {test: [a], retries: 1}",
            "healthcheck: {test: [b]}",
            "healthcheck: {test: [b], retries: 1}",
        );
        check(
            "environment: [A=1, B=2]",
            "environment: {B: 3, C: }",
            "environment: {A: 1, B: 3, C: }",
        );
        check("extra_hosts: ['a=1']", "extra_hosts: {a: [2, 3]}", "extra_hosts: [a=1, a=2, a=3]");
        check("labels: {a: 1}", "labels: [a=2, b]", "labels: {a: 2, b: }");
        check("labels: [{a: 1}]", "labels: [a=2]", "labels: [{a: 1}]");
        check("ports: ['80:80']", "ports: ['80:80', '81:80']", "ports: ['80:80', '81:80']");
        check("volumes: ['a:/x:ro', 'b:/y']", "volumes: ['c:/x']", "volumes: ['b:/y', 'c:/x']");
        check(
            "volumes: ['a:/x']",
            "volumes: [{source: b, target: /x}]",
            "volumes: [{source: b, target: /x}]",
        );
        check(
            "secrets: [a, b]",
            "secrets: [{source: a, mode: 256}]",
            "secrets: [b, {source: a, mode: 256}]",
        );
        check(
            "networks: [a]",
            "networks: {b: {aliases: [c]}}",
            "networks: {a: , b: {aliases: [c]}}",
        );
        check(
            "deploy: {replicas: 1, labels: [a=1]}",
            "deploy: {labels: {b: 2}}",
            "deploy: {replicas: 1, labels: {a: 1, b: 2}}",
        );
        check(
            "logging: {driver: a, options: {b: c}}",
            "logging: {driver: d}",
            "logging: {driver: d}",
        );
        check(
            "logging: {options: {b: c}}",
            "logging: {driver: a}",
            "logging: {driver: a, options: {b: c}}",
        );
        check(
            "logging: {options: {b: c}}",
            "logging: {options: {d: e}}",
            "logging: {options: {b: c, d: e}}",
        );
    }

    #[test]
    fn tags_replace_and_remove() {
        check("ports: ['80:80']", "ports: !override ['81:80']", "ports: ['81:80']");
        check("ports: ['80:80'], image: a", "ports: !reset []", "image: a");
        check("environment: {A: 1, B: 2}", "environment: {A: !reset null}", "environment: {B: 2}");
    }
}
