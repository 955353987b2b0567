//! Reads a Rails app's `config/database.yml`, and completes it when the app starts.

use crate::draft::Draft;
use crate::storage::Sqlite;

/// Rails only gives `DATABASE_URL` to the primary database. The file is a template, so only the
/// running app knows which of the other databases the user has configured.
const COMPLETION: &str = r##"module PontoonDatabase
  def database_configuration
    all = super
    own = all[Rails.env.to_s]
    return all unless own.is_a?(Hash) && !own.empty?

    has_names = own.values.all?(Hash)
    entries = PontoonDatabase.complete(has_names ? own : { "primary" => own })
    all.merge(Rails.env.to_s => has_names ? entries : entries["primary"])
  end

  class << self
    def complete(entries)
      entries.to_h do |name, entry|
        is_configured = entry.key?("url") || ENV["#{name.upcase}_DATABASE_URL"]
        changes = if is_configured || !entries.key?("primary") then {}
        elsif entry["adapter"] == "sqlite3" then for_sqlite(name, entry, entries)
        else for_server(name, entry, entries)
        end
        [name, entry.merge(changes)]
      end
    end

    private

    def mode = ENV["PONTOON_DATABASE"]
    def url = ENV["DATABASE_URL"].to_s
    def family(text) = text.to_s.sub("trilogy", "mysql")[/\A(postgres|mysql)/]

    def mounted?(path) = path.exist? && path.stat.dev != Rails.root.stat.dev

    def for_sqlite(name, entry, entries)
      if mode == "server" && entries.values.all? { |other| other["adapter"] == "sqlite3" }
        raise "PONTOON_DATABASE is server, but DATABASE_URL has no database" unless family(url)
        return on_server(name, entry, entries)
      end
      return {} unless mode == "sqlite" || mode == "temporary"

      default = name == "primary" ? "production" : "production_#{name}"
      file = (entry["database"] || "db/#{default}.sqlite3").to_s
      file = file.sub(%r{\Adb/}, "storage/") unless mounted?(Rails.root.join(file).dirname)
      # An entry with a URL ignores DATABASE_URL.
      mode == "sqlite" && family(url) ? { "url" => "sqlite3:#{file}" } : { "database" => file }
    end

    def for_server(name, entry, entries)
      # The generated file for MySQL names the local host.
      unset = mode == "server" ? [nil, "", "localhost", "127.0.0.1"] : [nil, ""]
      hosts = [entry["host"], ENV["PGHOST"], ENV["PGSERVICE"], entry["service"]]
      hosts << entry["socket"] unless mode == "server"
      is_open = family(url) && family(url) == family(entry["adapter"]) && (hosts - unset).empty?
      is_open ? on_server(name, entry, entries) : {}
    end

    def on_server(name, entry, entries)
      # Entries that name the same database, such as a replica, keep sharing it.
      same = entries.select { |_, other| entry["database"] && other["database"] == entry["database"] }
      owner = same.key?("primary") ? "primary" : same.keys.first || name
      suffix = owner == "primary" ? "" : "_#{owner}"
      has_trilogy = entry["adapter"] != "mysql2" && Gem.loaded_specs.key?("trilogy")
      address = url.sub(/\Amysql:/, has_trilogy ? "trilogy:" : "mysql2:")
      { "url" => address.sub(/(?=\?)|\z/, suffix), "socket" => nil }
    end
  end
end
Rails::Application::Configuration.prepend(PontoonDatabase)
"##;

/// The production databases, as far as the text of the file shows them.
pub(super) struct Databases {
    /// The indented lines below `production:`.
    section: String,
    /// That of the first entry in the file, which the others usually inherit.
    first_adapter: String,
}

impl Databases {
    /// `text` has no comments. `None` if it has no production section.
    pub(super) fn read(text: &str) -> Option<Self> {
        let mut lines = text.lines().skip_while(|line| !line.starts_with("production:"));
        lines.next()?;
        let section = lines.take_while(|line| !line.starts_with(char::is_alphabetic));
        Some(Self {
            section: Vec::from_iter(section).join("\n"),
            first_adapter: values(text, "adapter").next().unwrap_or_default().to_owned(),
        })
    }

    pub(super) fn sqlite(&self) -> Sqlite {
        let adapters = Vec::from_iter(values(&self.section, "adapter"));
        let has_url = values(&self.section, "url").any(|url| !url.contains("sqlite"));
        let has_server = has_url || adapters.iter().any(|adapter| *adapter != "sqlite3");
        let inherits_sqlite = self.first_adapter == "sqlite3" && !has_server;
        if !inherits_sqlite && !self.section.contains("sqlite") {
            return Sqlite::Unused;
        }

        let is_mixed = has_server || !["", "sqlite3"].contains(&&*self.first_adapter);
        let mut files = values(&self.section, "database")
            .filter(|name| !is_mixed || name.contains(".sqlite"))
            .chain(values(&self.section, "url").filter(|url| url.contains("sqlite")));
        match files.all(|file| file.starts_with("storage/") || file.starts_with("db/")) {
            false => Sqlite::Elsewhere,
            true if is_mixed => Sqlite::Configured,
            true => Sqlite::Default,
        }
    }

    /// The variables that would configure the databases other than the primary one.
    pub(super) fn other_variables(&self) -> Vec<String> {
        let name = |line: &str| {
            let (name, rest) = line.strip_prefix("  ")?.split_once(':')?;
            let is_entry = rest.trim().is_empty() || rest.trim().starts_with('&');
            let is_name = name.chars().all(|c| c.is_ascii_lowercase() || c == '_');
            (is_entry && is_name).then(|| name.to_uppercase())
        };
        let mut names = Vec::from_iter(self.section.lines().filter_map(name));
        if !names.iter().any(|name| name == "PRIMARY") {
            return Vec::new();
        }
        names.retain(|name| name != "PRIMARY");
        names.iter().map(|name| format!("{name}_DATABASE_URL")).collect()
    }
}

/// The values of a key at any depth, without quotes.
fn values<'t>(text: &'t str, key: &'t str) -> impl Iterator<Item = &'t str> {
    let rests = text.lines().filter_map(move |line| line.trim_start().strip_prefix(key));
    let values = rests.filter_map(|rest| rest.strip_prefix(':')?.split(" #").next());
    values.map(|value| value.trim().trim_matches(['"', '\'']))
}

/// The steps that let every command that loads the app complete its databases.
pub(super) fn completion() -> [String; 2] {
    let require =
        r#"RUN printf '\nrequire_relative "pontoon_database"\n' >> config/application.rb"#;
    [format!("COPY <<'END' config/pontoon_database.rb\n{COMPLETION}END"), require.to_owned()]
}

pub(super) fn add_completion(draft: &mut Draft) {
    completion().into_iter().for_each(|step| draft.add(step));
}
