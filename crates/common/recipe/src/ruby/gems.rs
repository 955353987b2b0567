//! Reads `Gemfile` and `Gemfile.lock`. A `Gemfile` is code, so only its usual forms are understood.

use std::collections::{BTreeMap, BTreeSet};

use crate::draft::{Draft, by_driver};
use crate::project::{Project, RecipeResult, literal};
use crate::version::{Language, numbers};

const RUBY: Language = Language {
    name: "Ruby",
    series: &["3.4", "4.0", "3.3", "3.2", "3.1"],
    files: &[".ruby-version"],
    tools: &["ruby"],
    aliases: &[("3", ""), ("latest", "")],
};
/// Older Rails releases need libraries that Ruby 3.4 no longer loads by default.
const RUBY_FOR_OLD_RAILS: &str = "3.3";
/// The first release of each series whose image has Debian 12. On older ones, `apt-get update` fails.
const FIRST_BUILDABLE: [[u32; 3]; 2] = [[3, 1, 4], [3, 2, 2]];
/// Signs that a `Gemfile` reads other files of the project.
const READS_FILES: [&str; 8] =
    ["path:", ":path", "gemspec", "eval", "File.", "Dir", "require_relative", "load "];

/// The tag of an exact release.
fn buildable_release(release: [u32; 3]) -> RecipeResult<String> {
    let text = |[major, minor, patch]: [u32; 3]| format!("{major}.{minor}.{patch}");
    let is_newer = |first: &[u32; 3]| first[..2] == release[..2] && *first > release;
    match FIRST_BUILDABLE.into_iter().find(is_newer) {
        Some(first) => Err(format!(
            "the Gemfile requires Ruby {}, whose image has a Debian release that can no longer \
             install packages; require Ruby {} or later",
            text(release),
            text(first)
        )),
        None => Ok(text(release)),
    }
}

pub(super) struct Gems {
    /// The lines of the `Gemfile`, without comments and indentation.
    lines: Vec<String>,
    /// The gems that the `Gemfile` names outside its development and test groups.
    production: BTreeSet<String>,
    /// All gems in the lockfile, with their versions.
    locked: BTreeMap<String, Vec<u32>>,
    locked_ruby: String,
    needs_source: bool,
}

/// A database driver that is added if the stack needs it.
pub(super) struct Driver {
    /// As the build's argument names it.
    pub name: &'static str,
    pub gem: &'static str,
    /// The Debian package that it needs at run time.
    pub package: &'static str,
}

pub(super) struct RubyVersion {
    pub series: String,
    /// The image's tag. Bundler refuses to run on another release than the `Gemfile` names.
    pub tag: String,
}

impl Gems {
    pub(super) fn read(project: &Project<'_>) -> RecipeResult<Self> {
        let gemfile = project.text("Gemfile")?;
        let lines = gemfile.lines().filter_map(|line| line.split('#').next());
        let lines = Vec::from_iter(lines.map(|line| line.trim().to_owned()));

        let lockfile = project.beginning("Gemfile.lock")?;
        let locked = lockfile.lines().filter_map(|line| {
            let (name, version) = line.strip_prefix("    ")?.split_once(" (")?;
            let version = numbers(version.trim_end().trim_end_matches(')'));
            (!name.starts_with(' ')).then(|| (name.to_owned(), version))
        });
        let ruby = lockfile.split_once("RUBY VERSION").map(|(_, rest)| rest.trim_start());
        let ruby = ruby.and_then(|rest| rest.strip_prefix("ruby ")?.lines().next());

        let needs_source = lockfile.is_empty()
            || lines.iter().any(|line| READS_FILES.iter().any(|sign| line.contains(sign)))
            || project.names_in("vendor")?.iter().any(|name| name == "cache/");
        Ok(Self {
            production: production_gems(&lines),
            locked: locked.collect(),
            locked_ruby: ruby.unwrap_or_default().to_owned(),
            lines,
            needs_source,
        })
    }

    /// Whether production may load the gem, directly or through another gem.
    pub(super) fn has(&self, gem: &str) -> bool {
        let is_named = self.lines.iter().any(|line| gem_name(line) == Some(gem));
        self.has_in_production(gem) || !is_named && self.locked.contains_key(gem)
    }

    pub(super) fn has_in_production(&self, gem: &str) -> bool {
        self.production.contains(gem)
    }

    pub(super) fn ruby_version(
        &self,
        project: &Project<'_>,
        remembered: &str,
    ) -> RecipeResult<RubyVersion> {
        let mut directives = self.lines.iter().filter_map(|line| line.strip_prefix("ruby"));
        let directive = directives.find(|rest| rest.starts_with([' ', '(']));
        let arguments = directive.unwrap_or_default().trim_start_matches([' ', '(']).split(',');
        let range = Vec::from_iter(arguments.map_while(literal)).join(" ").replace("~>", "~=");

        let has_old_rails = self.locked.get("railties").is_some_and(|it| it[..] < [7, 1][..]);
        let preferred = match (remembered, &*self.locked_ruby) {
            ("", "") if has_old_rails => RUBY_FOR_OLD_RAILS,
            ("", locked) => locked,
            (remembered, _) => remembered,
        };
        let series = RUBY.choose(project, &range, preferred)?;

        // A directive without a string reads the version from a file.
        let exact = match directive.is_some() && range.is_empty() {
            true => RUBY.pin(project)?.map(|(_, pin)| pin).unwrap_or_default(),
            false => range,
        };
        let tag = match numbers(exact.trim_start_matches(['=', ' ']))[..] {
            [major, minor, patch] => buildable_release([major, minor, patch])?,
            _ => series.clone(),
        };
        Ok(RubyVersion { series, tag })
    }

    pub(super) fn install(&self, draft: &mut Draft, needs_puma: bool, drivers: &[Driver]) {
        if self.locked.is_empty() {
            draft.warn(
                "without Gemfile.lock, builds may get different gems; `bundle install` makes one",
            );
        }

        let mut install = "bundle install && rm -rf /usr/local/bundle/cache".to_owned();
        if !drivers.is_empty() {
            let commands = drivers.iter().map(|driver| (driver.name, add_gem(driver.gem)));
            install = format!("{} && {install}", by_driver(commands));
            draft.ask_for_driver();
        }
        if needs_puma && !self.has_in_production("puma") {
            draft.add("COPY . ./");
            draft.add("# The Gemfile has no Puma for production.");
            draft.add(format!("RUN {}", add_gem("puma")));
            draft.run_with_variables(&install);
        } else if self.needs_source {
            draft.install(None, &install);
        } else {
            let manifests = "Gemfile Gemfile.lock .ruby-version* .tool-versions* mise.toml*";
            draft.install(Some(manifests), &format!("{install} && cp Gemfile Gemfile.lock /tmp/"));
            draft.add("# The installation may have added a driver, or this platform.");
            draft.add("RUN mv /tmp/Gemfile /tmp/Gemfile.lock .");
        }
    }
}

/// A shell command that adds a gem to the `Gemfile`, and removes it from any group.
pub(super) fn add_gem(gem: &str) -> String {
    let remove = format!(r"sed -i '/^\s*gem[ (]*.{gem}[^-_a-z]/d' Gemfile");
    format!(r#"{remove} && printf '\ngem "{gem}"\n' >> Gemfile"#)
}

fn gem_name(line: &str) -> Option<&str> {
    literal(line.strip_prefix("gem")?.trim_start_matches('('))
}

fn production_gems(lines: &[String]) -> BTreeSet<String> {
    let is_development = |code: &str| {
        let groups = code.split_once("group").map_or("", |(_, groups)| groups);
        (groups.contains("development") || groups.contains("test"))
            && !groups.contains("production")
    };

    let mut gems = BTreeSet::new();
    // For each open block, whether it is a group that production leaves out.
    let mut blocks = Vec::new();
    for line in lines {
        let opens = line.ends_with(" do")
            || line.contains(" do |")
            || ["if ", "unless ", "case ", "begin"].iter().any(|word| line.starts_with(word));
        if opens {
            blocks.push(is_development(line));
        } else if line == "end" {
            blocks.pop();
        } else if !blocks.contains(&true) && !is_development(line) {
            gems.extend(gem_name(line).map(str::to_owned));
        }
    }
    gems
}
