//! What a manager gets of a project.

use super::Laptop;

/// The manager shares this disk, so it would find the file by itself.
pub(super) fn a_file_outside_of_the_project_is_sent_only_if_it_is_named(laptop: &Laptop) {
    laptop.write("../blog/.git", "");
    laptop.write("../blog/compose.yaml", "services: {web: {image: 'box:1', env_file: ../a.env}}");
    laptop.write("../a.env", "AUTHOR=${USER:?}");

    let refusal = laptop.pontoon("deploy ../blog --dry-run").expect_error();
    assert!(refusal.contains("add `--allow-path"), "{refusal}");

    let planned = laptop.pontoon("deploy ../blog --dry-run --allow-path ../a.env").expect_ok();
    assert!(planned.out.contains("plan for blog, from compose.yaml, ../a.env"), "{planned:?}");
    assert!(planned.err.contains("variables of this shell: USER"), "{planned:?}");
}
