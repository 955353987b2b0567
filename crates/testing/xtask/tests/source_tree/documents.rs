//! Checks the Markdown documents: their links, the paths that they name, the index of the manual,
//! and the size of table cells.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use crate::tree::root;

/// The most visible characters in a table cell. More is a paragraph, and belongs in a list.
const MAX_CELL_CHARS: usize = 200;

#[test]
fn links_lead_to_files_and_anchors() {
    let entries = BTreeSet::from_iter(files_and_dirs(&root()));
    let pages = pages();
    let mut faults = Vec::new();
    for (name, page) in &pages {
        for link in page.links.iter().filter(|link| !is_external(link)) {
            let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
            // The empty path is the root of the repository.
            match resolve(name, path).filter(|path| path.is_empty() || entries.contains(path)) {
                None => faults.push(format!("{name}: {link}: no such file")),
                Some(path) if lacks_anchor(&pages, &path, anchor) => {
                    faults.push(format!("{name}: {link}: no such heading"));
                }
                Some(_) => {}
            }
        }
    }
    assert!(pages.values().any(|page| !page.links.is_empty()), "this test finds no links");
    assert!(faults.is_empty(), "broken links:\n{}", faults.join("\n"));
}

#[test]
fn pages_are_linked_instead_of_quoted() {
    let pages = pages();
    let mut faults = Vec::new();
    for (name, page) in &pages {
        for quoted in &page.quoted {
            let suffix = format!("/{}", quoted.split('#').next().unwrap());
            if pages.keys().any(|other| format!("/{other}").ends_with(&suffix)) {
                faults.push(format!("{name}: {quoted}"));
            }
        }
    }
    assert!(faults.is_empty(), "link to these pages:\n{}", faults.join("\n"));
}

#[test]
fn the_index_lists_every_page() {
    let (manual, decisions) = ("docs/README.md", "decisions/README.md");
    let pages = pages();
    let mut faults = Vec::new();
    for name in pages.keys().filter(|name| *name != manual && *name != decisions) {
        let index = match name.split_once('/') {
            Some(("docs", _)) => manual,
            Some(("decisions", _)) => decisions,
            _ => continue,
        };
        let links = pages.get(index).into_iter().flat_map(|page| &page.links);
        let mut listed = links.filter_map(|link| resolve(index, link.split('#').next().unwrap()));
        if !listed.any(|path| path == *name) {
            faults.push(format!("{index}: {name}"));
        }
    }
    assert!(faults.is_empty(), "missing from the index:\n{}", faults.join("\n"));
}

/// Messages, comments and packages send their readers to pages of the manual.
#[test]
fn sources_name_pages_that_exist() {
    let root = root();
    let pages = pages();
    let is_source = |path: &String| {
        path.starts_with("packaging/")
            || [".rs", ".js", ".html", ".toml", ".py"].iter().any(|end| path.ends_with(end))
    };
    let mut mention_count = 0;
    let mut faults = Vec::new();
    // This file has made-up pages as examples.
    for file in files_and_dirs(&root).into_iter().filter(|f| is_source(f) && f != file!()) {
        // Directories and binary files have no text.
        let text = fs::read_to_string(root.join(&file)).unwrap_or_default();
        for (path, anchor) in mentioned_pages(&text) {
            mention_count += 1;
            if !pages.contains_key(path) || lacks_anchor(&pages, path, anchor) {
                faults.push(format!("{file}: {path} {anchor}"));
            }
        }
    }
    assert!(mention_count > 0, "this test no longer finds the pages");
    assert!(faults.is_empty(), "no such page or heading:\n{}", faults.join("\n"));
}

#[test]
fn table_cells_hold_no_paragraph() {
    let mut faults = Vec::new();
    for (name, page) in pages() {
        if name == "README.md" || name.starts_with("docs/") {
            let too_long = page.cells.iter().filter(|cell| cell.chars().count() > MAX_CELL_CHARS);
            faults.extend(too_long.map(|cell| format!("{name}: {cell:.60}…")));
        }
    }
    assert!(faults.is_empty(), "over {MAX_CELL_CHARS} characters:\n{}", faults.join("\n"));
}

/// Checks the paths in backquotes in all `.md` files. They may omit leading directories, as in
/// `daemon/src/lib.rs`.
#[test]
fn documents_name_files_that_exist() {
    let root = root();
    let entries = files_and_dirs(&root);
    let top_level: BTreeSet<_> = entries.iter().filter(|path| !path.contains('/')).collect();
    let mut path_count = 0;
    let mut faults = Vec::new();
    for document in entries.iter().filter(|path| path.ends_with(".md")) {
        let text = fs::read_to_string(root.join(document)).unwrap();
        // Of the parts of a line between its backquotes, every second one is quoted.
        let quoted = text.lines().flat_map(|line| line.split('`').skip(1).step_by(2));
        for path in quoted.filter_map(|quoted| quoted.split_whitespace().next()) {
            let first_part = path.split_once('/').map(|(first_part, _)| first_part.to_owned());
            let is_path_in_tree = path.contains("/src/")
                || path.ends_with(".rs")
                || path.ends_with(".md")
                || first_part.is_some_and(|dir| top_level.contains(&dir));
            // Skip absolute paths, and quoted commands, names of items and so on.
            if path.starts_with('/') || !is_path_in_tree {
                continue;
            }
            path_count += 1;
            // `NAME` and `*` stand for any file of the directory.
            let fixed_part = path.split("NAME").next().unwrap().split('*').next().unwrap();
            let suffix = format!("/{}", fixed_part.trim_end_matches('/'));
            if !entries.iter().any(|entry| format!("/{entry}").ends_with(&suffix)) {
                faults.push(format!("{document}: {path}"));
            }
        }
    }
    assert!(path_count > 0, "this test no longer finds the paths");
    assert!(faults.is_empty(), "no such file:\n{}", faults.join("\n"));
}

/// The paths of all files and directories below `root`, relative to it, without build output,
/// installed packages and git's data.
fn files_and_dirs(root: &Path) -> Vec<String> {
    let mut entries = Vec::new();
    let mut queue = vec![root.to_owned()];
    while let Some(dir) = queue.pop() {
        for entry in fs::read_dir(dir).unwrap().map(Result::unwrap) {
            if ["target", "node_modules", ".git"].iter().any(|name| entry.file_name() == *name) {
                continue;
            }
            entries.push(entry.path().strip_prefix(root).unwrap().to_str().unwrap().to_owned());
            if entry.file_type().unwrap().is_dir() {
                queue.push(entry.path());
            }
        }
    }
    entries
}

/// All Markdown files, by their path in the repository.
fn pages() -> BTreeMap<String, Page> {
    let root = root();
    let paths = files_and_dirs(&root).into_iter().filter(|path| path.ends_with(".md"));
    let read = |path: &str| Page::parse(&fs::read_to_string(root.join(path)).unwrap());
    paths.map(|path| (path.clone(), read(&path))).collect()
}

/// Whether a link has a scheme, such as `https:` or `mailto:`.
fn is_external(link: &str) -> bool {
    link.split(['/', '#']).next().unwrap().contains(':')
}

/// Whether `path` is a page without this anchor. Other files have anchors for their lines.
fn lacks_anchor(pages: &BTreeMap<String, Page>, path: &str, anchor: &str) -> bool {
    !anchor.is_empty() && pages.get(path).is_some_and(|page| !page.anchors.contains(anchor))
}

/// The path in the repository to which a link of a page leads, unless it leaves the repository.
fn resolve(page: &str, link: &str) -> Option<String> {
    if link.is_empty() {
        return Some(page.to_owned());
    }
    let mut parts = if link.starts_with('/') { Vec::new() } else { page.split('/').collect() };
    parts.pop();
    for part in link.split('/') {
        match part {
            "" | "." => {}
            ".." => _ = parts.pop()?,
            name => parts.push(name),
        }
    }
    Some(parts.join("/"))
}

/// The pages of the manual that a source file names, each with its anchor. URLs are left out.
fn mentioned_pages(text: &str) -> Vec<(&str, &str)> {
    let words = text.split(|c: char| !c.is_alphanumeric() && !"/.-_#:".contains(c));
    let paths = words.filter(|word| !word.contains("://"));
    let mentions = paths.filter_map(|word| word.find("docs/").map(|start| &word[start..]));
    mentions
        .map(|mention| mention.trim_end_matches(['.', ':']))
        .map(|mention| mention.split_once('#').unwrap_or((mention, "")))
        .filter(|(path, _)| path.ends_with(".md"))
        .collect()
}

/// What the checks need of a Markdown file. Fenced code is left out.
#[derive(Default)]
struct Page {
    /// The targets of links and images.
    links: Vec<String>,
    /// What is in backquotes, except in the text of a link.
    quoted: Vec<String>,
    anchors: BTreeSet<String>,
    /// The visible text of each table cell.
    cells: Vec<String>,
}

impl Page {
    fn parse(text: &str) -> Self {
        let mut page = Self::default();
        let prose = without_fenced_code(text);
        // A link or a code span can continue on the next line of its paragraph.
        for paragraph in prose.split("\n\n") {
            let inline = Inline::parse(paragraph);
            page.links.extend(inline.links);
            page.quoted.extend(inline.quoted);
            page.anchors.extend(inline.anchors);
        }
        for line in prose.lines().map(str::trim) {
            let title = line.trim_start_matches('#');
            if line.starts_with('#') && title.starts_with(' ') {
                page.add_heading(Inline::parse(title).text.trim());
            } else if line.starts_with('|') {
                let row = line.trim_matches('|').replace("\\|", "¦");
                page.cells.extend(row.split('|').map(|cell| Inline::parse(cell.trim()).text));
            } else if let Some((_, target)) = line.split_once("]: ") {
                // The definition of a reference link: `[name]: target`.
                let is_definition = line.starts_with('[') && line.matches(']').count() == 1;
                let target = target.split_whitespace().next().filter(|_| is_definition);
                page.links.extend(target.map(str::to_owned));
            }
        }
        page
    }

    /// Adds the anchor that GitHub gives a heading: in lower case, without punctuation, with a
    /// hyphen for each space, and with a number if an earlier heading has the same one.
    fn add_heading(&mut self, title: &str) {
        let mut slug = title.to_lowercase().replace(' ', "-");
        slug.retain(|c| c.is_alphanumeric() || c == '-' || c == '_');
        let (mut anchor, mut number) = (slug.clone(), 0);
        while !self.anchors.insert(anchor) {
            number += 1;
            anchor = format!("{slug}-{number}");
        }
    }
}

/// The text with empty lines in place of its fenced code blocks.
fn without_fenced_code(text: &str) -> String {
    let mut open_fence = None;
    let mut prose = String::new();
    for line in text.lines() {
        let code = line.trim();
        let fence = &code[..code.len() - code.trim_start_matches(['`', '~']).len()];
        match open_fence {
            Some(open) if code == fence && fence.starts_with(open) => open_fence = None,
            Some(_) => {}
            None if fence.len() >= 3 => open_fence = Some(fence),
            None => prose.push_str(line.trim_end()),
        }
        prose.push('\n');
    }
    prose
}

/// The parts of a paragraph, a heading or a table cell.
#[derive(Default)]
struct Inline {
    /// What a reader sees.
    text: String,
    links: Vec<String>,
    quoted: Vec<String>,
    /// The anchors of HTML tags.
    anchors: Vec<String>,
}

impl Inline {
    fn parse(mut rest: &str) -> Self {
        let mut inline = Self::default();
        // For each open `[`: where it is in the text, and how many code spans precede it.
        let mut brackets = Vec::new();
        while let Some(c) = rest.chars().next() {
            let after = &rest[c.len_utf8()..];
            rest = if let Some((code, after)) = code_span(rest) {
                inline.text.push_str(code);
                inline.quoted.push(code.to_owned());
                after
            } else if let Some((tag, after)) = html_tag(rest) {
                inline.links.extend(attributes(tag, &["href", "src", "srcset"]));
                inline.anchors.extend(attributes(tag, &["id", "name"]));
                after
            } else if let Some((target, after)) = link_target(rest) {
                if let Some((start, quoted_before)) = brackets.pop() {
                    inline.text.remove(start);
                    inline.quoted.truncate(quoted_before);
                }
                inline.links.push(target.to_owned());
                after
            } else if c == '\\' && after.starts_with(|c: char| c.is_ascii_punctuation()) {
                inline.text.push_str(&after[..1]);
                &after[1..]
            } else {
                match c {
                    '[' => brackets.push((inline.text.len(), inline.quoted.len())),
                    ']' => _ = brackets.pop(),
                    _ => {}
                }
                inline.text.extend(Some(c).filter(|c| *c != '*'));
                after
            };
        }
        inline
    }
}

/// Splits a code span off the start of a text. It ends with as many backquotes as it begins with.
fn code_span(text: &str) -> Option<(&str, &str)> {
    let body = text.strip_prefix('`')?.trim_start_matches('`');
    let (code, rest) = body.split_once(&text[..text.len() - body.len()])?;
    Some((code.trim(), rest))
}

/// Splits an HTML tag or comment off the start of a text.
fn html_tag(text: &str) -> Option<(&str, &str)> {
    let starts_tag = |c: char| c.is_ascii_alphabetic() || c == '/' || c == '!';
    text.strip_prefix('<').filter(|tag| tag.starts_with(starts_tag))?.split_once('>')
}

/// The values of those attributes of an HTML tag that have one of these names.
fn attributes(tag: &str, names: &[&str]) -> Vec<String> {
    let words = tag.split_whitespace().filter_map(|word| word.split_once("=\""));
    let values = words.filter(|(name, _)| names.contains(name)).map(|(_, value)| value);
    values.map(|value| value.split('"').next().unwrap().to_owned()).collect()
}

/// Splits `](TARGET)` or `](TARGET "title")` off the start of a text.
fn link_target(text: &str) -> Option<(&str, &str)> {
    let (inside, rest) = text.strip_prefix("](")?.split_once(')')?;
    Some((inside.split_whitespace().next().unwrap_or_default(), rest))
}

#[test]
fn the_parser_finds_links_anchors_and_cells() {
    let page = Page::parse(
        "# The `pontoon` [CLI](a.md): what's new?\n\
         \n\
         See [`b.md` and\nmore](b.md#x \"title\"), ![a picture](c.png) and `d.md`.\n\
         Not \\[a link\\], nor ``[`e`](e.md)``. <img alt=\"a b\" src=\"f.svg\"> <a id=\"own\"></a>\n\
         \n\
         ````md\n```\n# Code [g](g.md)\n```\n````\n\
         ## Again\n## Again\n#hashtag\n\
         | **bold** [text](h.md) | `a\\|b` |\n\
         \n\
         [name]: i.md\n",
    );
    assert_eq!(page.links, ["a.md", "b.md#x", "c.png", "f.svg", "h.md", "i.md"]);
    assert_eq!(page.quoted, ["pontoon", "d.md", "[`e`](e.md)", "a\\|b"]);
    let anchors = Vec::from_iter(page.anchors);
    assert_eq!(anchors, ["again", "again-1", "own", "the-pontoon-cli-whats-new"]);
    assert_eq!(page.cells, ["bold text", "a¦b"]);
}

#[test]
fn links_resolve_from_their_page() {
    let resolved = |link| resolve("docs/guides/a.md", link);
    assert_eq!(resolved("").unwrap(), "docs/guides/a.md");
    assert_eq!(resolved("./b.md").unwrap(), "docs/guides/b.md");
    assert_eq!(resolved("../../examples/").unwrap(), "examples");
    assert_eq!(resolved("/LICENSE").unwrap(), "LICENSE");
    assert_eq!(resolved("../../../outside.md"), None);
    assert!(is_external("https://example.com/a.md") && !is_external("a.md#b:c"));
}

#[test]
fn pages_are_found_in_sources() {
    let source = "see docs/a.md. (`../docs/b.md#c`) https://example.com/docs/d.md, docs/e";
    assert_eq!(mentioned_pages(source), [("docs/a.md", ""), ("docs/b.md", "c")]);
}
