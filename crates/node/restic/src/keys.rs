//! Opens a repository with its password, creates one, and changes its passwords.

use std::sync::Arc;

use jiff::Zoned;
use rustic_core::Id;
use rustic_core::repofile::{ConfigFile, KeyFile, MasterKey};

use crate::cipher::{Cipher, hash};
use crate::error::{Error, Reason, Result, shortened};
use crate::layout::{NESTED, NESTED_MARK};
use crate::library;
use crate::meter::Meter;
use crate::repository::{Repository, Secret};
use crate::session::Session;
use crate::storage::Listed;
use crate::store::{Kind, Store};
use crate::target::Target;

/// How many keys are tried, as in restic.
const KEYS_MAX: usize = 20;
/// Limits on N times r, which stands for 512 MiB, and on p. A key file is not authenticated.
const SCRYPT_BLOCKS_MAX: u64 = 1 << 22;
const SCRYPT_ROUNDS_MAX: u32 = 256;
/// How many files are looked at to see whether a target is empty.
const SAMPLE: usize = 100;
/// The degree of the chunker's polynomial.
const POLYNOMIAL_DEGREE: u32 = 53;
/// The content of [`NESTED_MARK`].
const NESTED_NOTE: &str = "Each directory here is a repository of restic. The password of the \
                           repository above opens all of them.\n";

pub(crate) fn open(store: &Store, meter: &Arc<Meter>, repository: &Repository) -> Result<Session> {
    let target = &repository.target;
    let Some(sealed) = store.read_config()? else {
        let advice = match target {
            Target::S3(_) => "check the address, the bucket and the prefix",
            Target::Directory(_) => "check the path, and that its disk is mounted",
        };
        let message = format!("there is no repository at {target}; {advice}");
        return Err(Error::new(Reason::NoRepository, message));
    };

    let open_with = |key: MasterKey| {
        let cipher = Cipher::of(&key)?;
        let config = checked_config(&cipher.open_file(&sealed)?, repository);
        let (store, meter) = (store.clone(), Arc::clone(meter));
        Some(config.map(|config| Session { store, meter, key, cipher, config, cache: None }))
    };
    if repository.nested.is_some() {
        let session = repository.master_key().and_then(open_with);
        return session.ok_or_else(|| Error::damaged("its config cannot be decrypted"))?;
    }

    let (mut has_keys, mut has_opened_a_key) = (false, false);
    for key in master_keys(store, &repository.password)? {
        has_keys = true;
        let Some((_, key)) = key? else { continue };
        has_opened_a_key = true;

        // The key may be left from a creation that lost against another.
        if let Some(session) = open_with(key) {
            return session;
        }
    }

    Err(match (has_keys, has_opened_a_key) {
        (false, _) => Error::damaged("it has no key"),
        (true, true) => Error::damaged("its config cannot be decrypted"),
        (true, false) => Error::new(
            Reason::WrongPassword,
            format!(
                "the password does not open the repository at {target}; give its present password"
            ),
        ),
    })
}

/// Opens the repository, or creates it. Returns whether it is new.
pub(crate) fn open_or_create(
    store: &Store,
    meter: &Arc<Meter>,
    repository: &Repository,
) -> Result<(Session, bool)> {
    match open(store, meter, repository) {
        Err(error) if error.reason == Reason::NoRepository && repository.id.is_none() => {}
        opened => return Ok((opened?, false)),
    }
    if repository.password.expose().is_empty() {
        return Err(Error::new(Reason::Invalid, "the repository's password is empty"));
    }
    store.retry(|storage| storage.prepare())?;
    require_empty(store, repository)?;
    let (mark, password) = (format!("{NESTED}/{NESTED_MARK}"), &repository.password);
    if repository.is_root {
        store.retry(|storage| storage.write(&mark, NESTED_NOTE.into()))?;
    }

    // restic tries only the first key that the password opens, so the key of an interrupted
    // creation must become the repository's.
    let left = master_keys(store, password)?.find_map(Result::transpose).transpose()?;
    let key = left.clone().map(|(_, key)| key).unwrap_or_default();
    let written = if left.is_none() { Some(write_key(store, password, &key)?) } else { None };
    let id = library::create(store, &key)?;

    let is_ours = |sealed: bytes::Bytes| {
        Cipher::of(&key).is_some_and(|cipher| cipher.open(&sealed).is_some())
    };
    if let Some(written) = written
        && store.read_config()?.is_some_and(|sealed| !is_ours(sealed))
    {
        store.remove(Kind::Key, written)?;
    }
    let session = open(store, meter, repository)?;
    let is_new = Some(*session.config.id) == id;
    Ok((session, is_new))
}

fn require_empty(store: &Store, repository: &Repository) -> Result<()> {
    // Consoles of S3 make empty objects to show folders.
    let is_foreign = |file: &&Listed| {
        let is_mark = file.path.split_once('/') == Some((NESTED, NESTED_MARK));
        file.size > 0
            && !is_mark
            && !file.path.starts_with("keys/")
            && !file.path.starts_with("tmp/")
    };
    let files = store.retry(|storage| storage.list("", SAMPLE))?;
    match files.iter().find(is_foreign) {
        // Another node may have created the repository just now.
        Some(file) if store.read_config()?.is_none() => {
            let (target, name) = (&repository.target, shortened(&file.path));
            let message = format!(
                "{target} holds files such as {name}, but no repository; choose an empty \
                 directory or prefix"
            );
            Err(Error::new(Reason::Foreign, message))
        }
        _ => Ok(()),
    }
}

/// Lets a password open the repository that has this master key, unless it does.
pub(crate) fn add_password(store: &Store, key: &MasterKey, password: &Secret) -> Result<()> {
    for found in master_keys(store, password)? {
        if found?.is_some_and(|(_, found)| found.encrypt == key.encrypt) {
            return Ok(());
        }
    }
    if store.list(Kind::Key)?.len() >= KEYS_MAX {
        let message = format!("the repository has {KEYS_MAX} keys; see `restic key remove`");
        return Err(Error::new(Reason::Invalid, message));
    }
    write_key(store, password, key).map(drop)
}

/// Removes the key files of a former password, once the present one opens the repository.
pub(crate) fn remove_password(session: &Session, former: &Secret, present: &Secret) -> Result<()> {
    if former == present {
        return Ok(());
    }
    add_password(&session.store, &session.key, present)?;
    let mut files = master_keys(&session.store, former)?.filter_map(Result::transpose);
    files.try_for_each(|file| session.store.remove(Kind::Key, file?.0))
}

/// For each key file, its id and the master key in it if the password opens it.
fn master_keys<'a>(
    store: &'a Store,
    password: &'a Secret,
) -> Result<impl Iterator<Item = Result<Option<(Id, MasterKey)>>> + 'a> {
    let unlock = move |content: bytes::Bytes| {
        let file: KeyFile = serde_json::from_slice(&content).ok()?;
        let json = password_cipher(&file, password)?.open(&file.data)?;
        serde_json::from_slice::<MasterKey>(&json).ok()
    };
    let files = store.list(Kind::Key)?.into_iter().take(KEYS_MAX);
    Ok(files
        .map(move |(id, _)| Ok(store.read(Kind::Key, id)?.and_then(unlock).map(|key| (id, key)))))
}

fn password_cipher(file: &KeyFile, password: &Secret) -> Option<Cipher> {
    let blocks = u64::from(file.n) * u64::from(file.r);
    if !file.n.is_power_of_two() || blocks > SCRYPT_BLOCKS_MAX || file.p > SCRYPT_ROUNDS_MAX {
        return None;
    }
    let (encrypt, k, r) = file.kdf_key(&password.expose()).ok()?.to_keys();
    Cipher::new(&encrypt, &k, &r)
}

/// Writes a key file. One of `rustic_core` would take 128 MiB to open, in every job.
fn write_key(store: &Store, password: &Secret, key: &MasterKey) -> Result<Id> {
    let mut file = KeyFile {
        hostname: None,
        username: None,
        created: Some(Zoned::now()),
        kdf: "scrypt".to_owned(),
        n: store.settings.key_cost,
        r: 8,
        p: 3,
        data: Vec::new(),
        salt: rand::random::<[u8; 64]>().to_vec(),
    };
    let cipher = password_cipher(&file, password).ok_or_else(|| Error::crashed("scrypt failed"))?;
    file.data = cipher.seal(serde_json::to_vec(key).map_err(Error::crashed)?)?;

    let content = serde_json::to_vec(&file).map_err(Error::crashed)?;
    let id = hash(&content);
    store.write(Kind::Key, id, &content.into())?;
    Ok(id)
}

fn checked_config(json: &[u8], repository: &Repository) -> Result<ConfigFile> {
    let config: ConfigFile = serde_json::from_slice(json)
        .map_err(|why| Error::damaged(format!("its config is malformed: {why}")))?;

    let (target, id) = (&repository.target, config.id.to_hex());
    if repository.id.as_ref().is_some_and(|expected| expected != id.as_str()) {
        let message = format!(
            "{target} now holds another repository, {}; bring the earlier one back, or set \
             backups up again to use this one",
            config.id
        );
        return Err(Error::new(Reason::Foreign, message));
    }

    let degree = config.poly().ok().and_then(u64::checked_ilog2);
    let is_known = matches!(config.version, 1 | 2) && degree == Some(POLYNOMIAL_DEGREE);
    if !is_known || config.is_hot == Some(true) {
        let message = format!("the repository at {target} has an unknown format; choose another");
        return Err(Error::new(Reason::Foreign, message));
    }
    Ok(config)
}
