//! Plans a `RUN`: its command, its heredocs and its mounts.

use pontoon_go_compat::size::parse_binary;

use super::{Fault, Planner, StageState, assignments};
use crate::flags::Flags;
use crate::metadata::Settings;
use crate::mode::octal;
use crate::patterns::{absolute, clean_path};
use crate::statement::Statement;
use crate::steps::{
    CacheMount, CacheSharing, FileAccess, MAIN_CONTEXT, Mount, MountKind, Network, Run,
    SCRIPT_PATH, SecretMount, Source,
};
use crate::words::json_list;

const OTHER_BUILDER: &str = "`docker buildx create` makes a builder that has it";

impl Planner<'_> {
    /// Returns the command as the history shows it, too.
    pub(super) fn run(
        &mut self,
        statement: &Statement,
        state: &StageState,
    ) -> Result<(String, Run), Fault> {
        let mut flags = Flags::of(statement);
        let mounts = flags.all(&["mount"])?;
        let network = match flags.text(&["network"])?.as_deref() {
            None | Some("default") => Network::Default,
            Some("none") => Network::None,
            Some("host") => Network::Host,
            Some(other) => {
                return Err(format!("--network={other} is not default, none or host").into());
            }
        };
        if flags.text(&["security"])?.is_some_and(|mode| mode != "sandbox") {
            return Err(format!("RUN --security is not supported; {OTHER_BUILDER}").into());
        }
        if !flags.all(&["device"])?.is_empty() {
            return Err(format!("RUN --device is not supported; {OTHER_BUILDER}").into());
        }
        flags.finish()?;

        let Settings { document, variables, .. } = &state.settings;
        let (command, script) = command(statement, &state.settings)?;
        let mut shown = assignments(&state.arguments, variables)?;
        if !shown.is_empty() {
            shown.insert(0, format!("|{}", shown.len()));
        }
        shown.extend(command.iter().cloned());

        let run = Run {
            command,
            script,
            env: variables.assignments(),
            directory: absolute("/", &document.config.working_dir),
            user: document.config.user.clone(),
            mounts: mounts.iter().map(|text| self.mount(text, state)).collect::<Result<_, _>>()?,
            network,
        };
        Ok((shown.join(" "), run))
    }

    fn mount(&mut self, text: &str, state: &StageState) -> Result<Mount, Fault> {
        let mut fields = Fields { flags: Flags::of_mount(text), settings: &state.settings };
        let kind = fields.text(&["type"])?.unwrap_or_else(|| "bind".to_owned()).to_lowercase();
        let mut target = fields.text(&["target", "dst", "destination"])?;
        let is_writable = fields.flags.switch(&["rw", "readwrite"])?;
        let is_read_only = fields.flags.switch(&["ro", "readonly"])?.or(is_writable.map(|rw| !rw));
        let is_read_only = is_read_only.unwrap_or(kind == "bind") || kind == "secret";

        let kind = match kind.as_str() {
            "bind" => {
                let context = Source::Context(MAIN_CONTEXT.to_owned());
                let (from, path) = self.mounted_files(&mut fields, state)?;
                MountKind::Bind { from: from.unwrap_or(context), path }
            }
            "cache" => {
                let (from, path) = self.mounted_files(&mut fields, state)?;
                MountKind::Cache(fields.cache(target.as_deref(), from.unwrap_or_default(), path)?)
            }
            "tmpfs" => MountKind::Tmpfs { size: fields.parsed("size", parse_binary)? },
            "secret" => MountKind::Secret(fields.secret(&mut target)?),
            "ssh" => {
                return Err(format!("mounts of type ssh are not supported; {OTHER_BUILDER}").into());
            }
            other => return Err(format!("{other:?} is not bind, cache, tmpfs or secret").into()),
        };
        fields.flags.finish()?;

        let target =
            target.map(|path| absolute(&state.settings.document.config.working_dir, &path));
        match (target, &kind) {
            (None, MountKind::Secret(_)) => Ok(Mount { target: String::new(), is_read_only, kind }),
            (Some(target), _) if target != "/" => Ok(Mount { target, is_read_only, kind }),
            _ => Err("a mount needs a target other than /".into()),
        }
    }

    /// The fields `from` and `source`.
    fn mounted_files(
        &mut self,
        fields: &mut Fields<'_>,
        state: &StageState,
    ) -> Result<(Option<Source>, String), Fault> {
        let from = fields.flags.text(&["from"])?.map(|name| self.source(&name, state));
        let path = fields.text(&["source", "src"])?.unwrap_or_default();
        Ok((from.transpose()?, clean_path(&path)))
    }
}

/// The arguments of the program, and the script if the command is a heredoc with `#!`.
fn command(
    statement: &Statement,
    settings: &Settings,
) -> Result<(Vec<String>, Option<String>), Fault> {
    let in_shell = |command| settings.document.config.in_shell(command);
    match (json_list(&statement.arguments)?, &statement.heredocs[..]) {
        (Some(list), _) if list.is_empty() => Err("RUN requires a command".into()),
        (Some(list), _) => Ok((list, None)),
        (None, [only]) if only.marker == statement.arguments => match only.text() {
            script if script.starts_with("#!") => Ok((in_shell(SCRIPT_PATH.into()), Some(script))),
            commands => Ok((in_shell(commands), None)),
        },
        (None, _) => Ok((in_shell(statement.with_heredocs()), None)),
    }
}

/// The fields of a mount, whose values have variables.
struct Fields<'a> {
    flags: Flags,
    settings: &'a Settings,
}

impl Fields<'_> {
    fn text(&mut self, names: &[&str]) -> Result<Option<String>, String> {
        let text = self.flags.text(names)?.map(|text| self.settings.expand(&text)).transpose()?;
        Ok(text.filter(|text| !text.is_empty()))
    }

    fn parsed<T>(&mut self, name: &str, parse: fn(&str) -> Option<T>) -> Result<Option<T>, String> {
        let parse = |text: String| parse(&text).ok_or_else(|| format!("{name}={text} is invalid"));
        self.text(&[name])?.map(parse).transpose()
    }

    fn access(&mut self, default_mode: u32) -> Result<FileAccess, String> {
        let number = |text: &str| text.parse().ok().filter(|id| *id != u32::MAX);
        Ok(FileAccess {
            uid: self.parsed("uid", number)?.unwrap_or(0),
            gid: self.parsed("gid", number)?.unwrap_or(0),
            mode: self.parsed("mode", octal)?.unwrap_or(default_mode),
        })
    }

    fn cache(
        &mut self,
        target: Option<&str>,
        from: Source,
        path: String,
    ) -> Result<CacheMount, String> {
        let sharing = self.parsed("sharing", |text| match text.to_lowercase().as_str() {
            "shared" => Some(CacheSharing::Shared),
            "private" => Some(CacheSharing::Private),
            "locked" => Some(CacheSharing::Locked),
            _ => None,
        })?;
        let id = self.text(&["id"])?.unwrap_or_else(|| absolute("/", target.unwrap_or_default()));

        let sharing = sharing.unwrap_or(CacheSharing::Shared);
        Ok(CacheMount { id, sharing, access: self.access(0o755)?, from, path })
    }

    /// Sets the default target, too.
    fn secret(&mut self, target: &mut Option<String>) -> Result<SecretMount, String> {
        let last_part = |path: &str| path.rsplit('/').next().unwrap_or_default().to_owned();
        let id = self.text(&["id", "source", "src"])?.or_else(|| target.as_deref().map(last_part));
        let id = id.ok_or("the mount of a secret needs an id or a target")?;

        let variable = self.text(&["env"])?;
        if variable.is_none() {
            target.get_or_insert_with(|| format!("/run/secrets/{}", last_part(&id)));
        }
        let is_required = self.flags.switch(&["required"])?.unwrap_or(false);
        Ok(SecretMount { id, is_required, variable, access: self.access(0o400)? })
    }
}
