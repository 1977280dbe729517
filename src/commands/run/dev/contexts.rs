//! A development cluster's context, in its own kubeconfig and in the user's.
//!
//! Context, cluster and user have the same name, which no other cluster has. The user's file is
//! edited as plain YAML, so that fields which we do not know survive. As with kubectl, comments do
//! not.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use kontiki_encodings::yaml;
use rustix::fs::FallocateFlags;
use rustix::io::Errno;
use serde_json::{Value, json};

use super::{caller, control};

const LISTS: [&str; 3] = ["clusters", "users", "contexts"];
const CURRENT: &str = "current-context";
/// kubectl holds the lock for milliseconds.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);

pub fn name(cluster: &str) -> String {
    format!("kontiki-dev-{cluster}")
}

/// Adds a copy of a kubeconfig's first context under this name, and makes it current.
pub fn with_own(kubeconfig: &str, name: &str) -> Result<String> {
    let mut file: Value = yaml::from_slice(kubeconfig.as_bytes())?;
    let entries = entries_from(&file, name);
    insert(&mut file, name, entries);
    Ok(kontiki_schema::yaml::to_string(&file))
}

/// The files that kubectl reads. It writes to the first one that exists, or else to the last.
pub fn users_files() -> Result<Vec<PathBuf>> {
    let listed = std::env::var_os("KUBECONFIG").unwrap_or_default();
    let files = std::env::split_paths(&listed).filter(|file| !file.as_os_str().is_empty());
    let files: Vec<PathBuf> = files.map(std::path::absolute).collect::<Result<_, _>>()?;
    if files.is_empty() {
        Ok(vec![caller::home()?.join(".kube/config")])
    } else {
        Ok(files)
    }
}

/// Copies the context from a cluster's kubeconfig to the user's, and makes it current.
pub fn add(path: &Path, own: &Path, name: &str) -> Result<()> {
    let entries = entries_from(&yaml::from_slice(&fs::read(own)?)?, name);
    caller::create_dir(path.parent().unwrap_or(path))?;
    edit(path, |file| insert(file, name, entries))
}

pub fn remove(path: &Path, name: &str) -> Result<()> {
    // Also spares files that are read-only or broken, and none of ours.
    if !fs::read(path).is_ok_and(|text| String::from_utf8_lossy(&text).contains(name)) {
        return Ok(());
    }
    edit(path, |file| without(file, name))
}

/// One for each of [`LISTS`].
fn entries_from(own: &Value, name: &str) -> [Value; 3] {
    [
        json!({"name": name, "cluster": own["clusters"][0]["cluster"]}),
        json!({"name": name, "user": own["users"][0]["user"]}),
        json!({"name": name, "context": {"cluster": name, "user": name}}),
    ]
}

fn insert(file: &mut Value, name: &str, entries: [Value; 3]) {
    for (list, entry) in LISTS.into_iter().zip(entries) {
        let mut items = file[list].as_array().cloned().unwrap_or_default();
        match items.iter_mut().find(|item| item["name"] == name) {
            // The user may have given it a namespace.
            Some(_) if list == "contexts" => {}
            Some(item) => *item = entry,
            // First, where scripts that know only one cluster look.
            None => items.insert(0, entry),
        }
        file[list] = items.into();
    }
    file[CURRENT] = name.into();
}

fn without(file: &mut Value, name: &str) {
    for list in LISTS {
        if let Some(Value::Array(items)) = file.get_mut(list) {
            items.retain(|item| item["name"] != name);
        }
    }
    if file[CURRENT] == name {
        file[CURRENT] = "".into();
    }
}

fn edit(path: &Path, change: impl FnOnce(&mut Value)) -> Result<()> {
    let lock = lock(path)?;
    let edited = rewrite(path, change);
    let _ = fs::remove_file(lock);
    edited.with_context(|| format!("cannot change {}", path.display()))
}

/// Takes the lock file that kubectl takes.
fn lock(path: &Path) -> Result<PathBuf> {
    let lock = path.with_added_extension("lock");
    let deadline = Instant::now() + LOCK_TIMEOUT;
    loop {
        match File::create_new(&lock) {
            Ok(_) => return Ok(lock),
            Err(error) if error.kind() != ErrorKind::AlreadyExists => {
                return Err(error).with_context(|| format!("cannot create {}", lock.display()));
            }
            Err(_) if Instant::now() > deadline => bail!(
                "{} exists: remove it, unless kubectl is writing",
                lock.display()
            ),
            Err(_) => std::thread::sleep(control::POLL_INTERVAL),
        }
    }
}

fn rewrite(path: &Path, change: impl FnOnce(&mut Value)) -> Result<()> {
    let found = fs::metadata(path).ok();
    let documents: Vec<(usize, Value)> = match &found {
        Some(found) if !found.is_file() => bail!("it is not a regular file"),
        Some(_) => yaml::documents(&fs::read(path)?)?,
        None => Vec::new(),
    };

    let mut documents = documents
        .into_iter()
        .map(|(_, document)| document)
        .filter(|document| !document.is_null());
    let mut file = documents
        .next()
        .unwrap_or_else(|| json!({"apiVersion": "v1", "kind": "Config"}));
    let are_lists = LISTS
        .iter()
        .all(|list| file[list].is_null() || file[list].is_array());
    if !file.is_object() || !are_lists || documents.next().is_some() {
        bail!("it is not a kubeconfig");
    }
    change(&mut file);

    overwrite(path, kontiki_schema::yaml::to_string(&file).into_bytes())?;
    match found {
        Some(_) => Ok(()),
        None => caller::give(&fs::canonicalize(path)?),
    }
}

/// Writes in place, as kubectl does. A rename would fail on a mount point, and would cut the file off
/// from its links and from the containers that have mounted it.
fn overwrite(path: &Path, mut text: Vec<u8>) -> io::Result<()> {
    let mut file = File::options()
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(path)?;
    let length = text.len() as u64;

    // Neither a full disk nor an interruption may cost the user's other contexts. So the space comes
    // first, and blank lines cover the end of a longer file until it is cut off.
    let reserved = rustix::fs::fallocate(&file, FallocateFlags::KEEP_SIZE, 0, length);
    if let Err(full @ (Errno::NOSPC | Errno::DQUOT)) = reserved {
        return Err(full.into());
    }
    text.resize(length.max(file.metadata()?.len()) as usize, b'\n');

    file.write_all(&text)?;
    file.set_len(length)?;
    file.sync_all()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    const OWN: &str =
        "{clusters: [{cluster: {server: 'https://127.0.0.1:1'}}], users: [{user: {token: t}}]}";

    fn read(path: &Path) -> Value {
        yaml::from_slice(&fs::read(path).unwrap()).unwrap()
    }

    #[test]
    fn a_context_comes_and_goes_and_the_rest_stays() {
        let dir = tempfile::tempdir().unwrap();
        let [own, real, link] = ["own", "real", "link"].map(|name| dir.path().join(name));
        let users = "\u{feff}kind: Config\r\nclusters: []\r\ncontexts: [{name: work}]\r\ncurrent-context: ''\r\n\
                     users: [{name: work, user: {token: '0123', exec: {future: 'no'}}}]\r\n---\r\n";
        fs::write(&own, OWN).unwrap();
        fs::write(&real, users).unwrap();
        std::os::unix::fs::symlink(&real, &link).unwrap();
        let before = yaml::documents::<Value>(users.as_bytes())
            .unwrap()
            .remove(0)
            .1;

        for _ in 0..2 {
            add(&link, &own, "ours").unwrap();
            let file = read(&real);
            assert_eq!(file[CURRENT], "ours");
            assert_eq!(
                file["users"],
                json!([{"name": "ours", "user": {"token": "t"}}, before["users"][0]])
            );
        }

        remove(&link, "ours").unwrap();
        assert_eq!(read(&real), before);
        assert!(link.is_symlink());
    }

    #[test]
    fn a_file_is_written_in_place_also_behind_a_link_without_a_target() {
        let dir = tempfile::tempdir().unwrap();
        let [own, real, link, same] =
            ["own", "real", "link", "same"].map(|name| dir.path().join(name));
        fs::write(&own, OWN).unwrap();
        std::os::unix::fs::symlink("real", &link).unwrap();

        add(&link, &own, "first").unwrap();
        assert!(link.is_symlink());
        assert_eq!(fs::metadata(&real).unwrap().mode() & 0o777, 0o600);

        // Like a bind mount, a hard link sticks to the inode.
        fs::hard_link(&real, &same).unwrap();
        add(&link, &own, "second").unwrap();
        assert_eq!(read(&same)[CURRENT], "second");
    }

    #[test]
    fn a_file_that_is_no_kubeconfig_is_left_alone() {
        let dir = tempfile::tempdir().unwrap();
        let [own, file] = ["own", "config"].map(|name| dir.path().join(name));
        fs::write(&own, OWN).unwrap();

        for text in [
            "users: [",
            "a text",
            "users: 1",
            "kind: Config\n---\nkind: Config",
        ] {
            fs::write(&file, text).unwrap();
            let error = add(&file, &own, "ours").unwrap_err().to_string();
            assert_eq!(error, format!("cannot change {}", file.display()));
            assert_eq!(fs::read_to_string(&file).unwrap(), text);
            assert!(!file.with_added_extension("lock").exists());
        }
    }
}
