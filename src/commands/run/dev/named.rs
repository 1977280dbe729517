//! Clusters with a name: `kontiki dev start`, `list`, `stop` and `delete`.
//!
//! Each is a directory in the user's state directory. A lock beside it makes these commands take
//! turns, and each of them finishes what an interrupted one has left.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use kontiki_admin::text::{print, titled_table};
use kontiki_rules::names;
use serde::Serialize;

use super::control::{self, Request};
use super::ready::{Output, Ready, say};
use super::shape::{Record, Shape};
use super::supervisor::{self, Launch, Mode};
use super::{caller, contexts, directory, load, rootless};

const DEFAULT: &str = "default";
/// Names the cluster for the commands that act on a running one.
pub const VARIABLE: &str = kontiki_admin::kubeconfig::DEV_VARIABLE;
/// This link in a cluster's directory leads to the kubeconfig that has got the cluster's context.
const USERS_KUBECONFIG: &str = "users-kubeconfig.link";

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
pub struct Name {
    /// The cluster's name.
    #[arg(default_value = DEFAULT, value_parser = label)]
    name: String,
}

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
pub struct Chosen {
    /// The cluster's name, or its directory [default: the only one that runs, else `default`].
    #[arg(long, value_name = "NAME", env = VARIABLE, hide_env_values = true)]
    cluster: Option<String>,
}

#[derive(Serialize)]
struct Listed {
    name: String,
    /// `running`, `starting` or `stopped`.
    state: &'static str,
    servers: Option<u16>,
    agents: Option<u16>,
    /// Such as `node-1 paused`.
    faults: Vec<String>,
    directory: PathBuf,
}

fn label(text: &str) -> Result<String, String> {
    names::dns1123_label(text).map_or_else(|| Ok(text.to_owned()), Err)
}

fn state_dir() -> Result<PathBuf> {
    let given = std::env::var_os("XDG_STATE_HOME")
        .map(PathBuf::from)
        .filter(|dir| dir.is_absolute());
    let state = given.map_or_else(|| caller::home().map(|home| home.join(".local/state")), Ok)?;
    Ok(state.join("kontiki/dev"))
}

/// The names and directories of the named clusters, and of the temporary ones that run.
fn all() -> Result<Vec<(String, PathBuf)>> {
    let entries = |dir: PathBuf| {
        let entries = fs::read_dir(dir).into_iter().flatten().flatten();
        entries.filter_map(|entry| Some((entry.file_name().into_string().ok()?, entry.path())))
    };
    let named = entries(state_dir()?).filter(|(name, root)| label(name).is_ok() && root.is_dir());
    let temporary = entries(std::env::temp_dir()).filter(|(name, root)| {
        name.starts_with(directory::TEMPORARY_PREFIX)
            && directory::is_ours(root)
            && control::is_running(root)
    });

    let mut all: Vec<_> = named.chain(temporary).collect();
    all.sort();
    Ok(all)
}

/// The directory of the cluster with this name or path.
pub fn find(given: Option<&str>) -> Result<PathBuf> {
    if let Some(path) = given.filter(|given| given.contains('/')) {
        return Ok(std::path::absolute(path)?);
    }

    let all = all()?;
    let running: Vec<_> = all
        .iter()
        .filter(|(_, root)| control::is_running(root))
        .collect();
    let wanted = match (given, running.as_slice()) {
        (Some(name), _) => name,
        (None, [(only, _)]) => only,
        (None, _) => DEFAULT,
    };

    match all.iter().find(|(name, _)| name == wanted) {
        Some((_, root)) => Ok(root.clone()),
        None if all.is_empty() => bail!("there is no cluster: `kontiki dev start` makes one"),
        None => bail!(
            "there is no cluster {wanted:?}: name one of {}",
            all.iter()
                .map(|(name, _)| name.as_str())
                .collect::<Vec<_>>()
                .join(", ")
        ),
    }
}

/// The cluster that [`find`] finds, which must be running.
pub fn describe(given: Option<&str>) -> Result<Ready> {
    control::ask(&find(given)?, &Request::Describe)
}

/// The running cluster that a kubeconfig's context belongs to.
pub fn describe_context(context: &str) -> Option<Ready> {
    let all = all().ok()?;
    let mut running = all
        .iter()
        .filter_map(|(_, root)| control::describe_if_ready(root));
    running.find(|ready| ready.context == context)
}

impl Chosen {
    pub fn find(&self) -> Result<PathBuf> {
        find(self.cluster.as_deref())
    }
}

impl Name {
    /// Waits for its turn. Returns the cluster's directory, and the lock.
    fn lock(&self) -> Result<(PathBuf, File)> {
        let dir = state_dir()?;
        caller::create_dir(&dir)?;

        let path = dir.join(format!(".{}.lock", self.name));
        let lock =
            File::create(&path).with_context(|| format!("cannot create {}", path.display()))?;
        caller::give(&path)?;
        lock.lock()
            .with_context(|| format!("cannot lock {}", path.display()))?;
        Ok((dir.join(&self.name), lock))
    }
}

pub fn start(named: &Name, mut shape: Shape, output: Output) -> Result<()> {
    let name = &named.name;
    let (root, _lock) = named.lock()?;

    // An interrupted start goes on by itself, and so does an interrupted stop.
    let running: Option<Ready> = control::ask(&root, &Request::Describe).ok();
    if running.is_none() {
        control::stop(&root);
    }

    shape.working_dir = std::env::current_dir().ok();
    let kept = Record::read(&root)?
        .map(|record| record.shape)
        .unwrap_or_default();
    let shape = shape.or(&kept);

    let ready = match running {
        Some(ready) => {
            // Other images need no restart: they are loaded below.
            let Shape {
                image, working_dir, ..
            } = &kept;
            let is_same = Shape {
                image: image.clone(),
                working_dir: working_dir.clone(),
                ..shape.clone()
            } == kept;
            ensure!(
                is_same,
                "{name} is running with other flags: stop it first, with `kontiki dev stop {name}`"
            );

            shape
                .image
                .into_iter()
                .try_for_each(|image| load::ask(&root, image).map(drop))?;
            ready
        }
        None => {
            supervisor::spawn(&Launch {
                mode: Mode::Named(name.clone()),
                root: root.clone(),
                is_temporary: false,
                shape,
            })?
            .1
        }
    };

    let kubectl = match share_context(&root, &ready) {
        Ok(()) => "kubectl".to_owned(),
        Err(error) => {
            say(format_args!(
                "the cluster runs, but has no context in your kubeconfig: {error:#}"
            ));
            format!("kubectl --kubeconfig {}", ready.kubeconfig.display())
        }
    };

    let last = format!(
        "`kontiki dev stop {name}` stops the cluster, and `kontiki dev delete {name}` removes it."
    );
    ready.print(output, &kubectl, &last);
    Ok(())
}

fn share_context(root: &Path, ready: &Ready) -> Result<()> {
    let files = contexts::users_files()?;
    let file = files
        .iter()
        .find(|file| file.exists())
        .or(files.last())
        .context("no kubeconfig")?;

    let link = root.join(USERS_KUBECONFIG);
    let _ = fs::remove_file(&link);
    std::os::unix::fs::symlink(file, link)?;
    contexts::add(file, &ready.kubeconfig, &ready.context)
}

pub fn stop(named: &Name) -> Result<()> {
    let root = find(Some(&named.name))?;
    // Without the lock, so that it also ends a start that takes too long.
    control::stop(&root);
    Ok(())
}

pub fn delete(named: &Name) -> Result<()> {
    let name = &named.name;
    let root = state_dir()?.join(name);
    let has_root = rustix::process::geteuid().is_root();
    if !has_root
        && Record::read(&root).is_ok_and(|record| record.is_some_and(|record| record.has_root))
    {
        bail!("{name} was made with root: run `sudo kontiki dev delete {name}`");
    }

    // The first stop ends a start that holds the lock. The second ends one that has got it in
    // between.
    control::stop(&root);
    let _lock = named.lock()?;
    control::stop(&root);
    await_orphans(&root);

    let files = contexts::users_files()?
        .into_iter()
        .chain(fs::read_link(root.join(USERS_KUBECONFIG)));
    files
        .into_iter()
        .try_for_each(|file| contexts::remove(&file, &contexts::name(name)))?;

    // After the rename it is gone, even if this command is interrupted.
    let remains = root.with_added_extension("deleted");
    if root.exists() {
        let target = remains.join(std::process::id().to_string());
        caller::create_dir(&remains)?;
        fs::rename(&root, target).with_context(|| format!("cannot move {}", root.display()))?;
    } else if !remains.exists() {
        say(format_args!("there is no cluster {name:?}"));
    }

    // Files of subordinate ids can be removed only inside a user namespace.
    directory::remove(&remains).or_else(|error| rootless::remove(&remains).map_err(|_| error))
}

/// After `kill -9` of a supervisor, its servers and agents stop by themselves. Each locks its
/// directory.
fn await_orphans(root: &Path) {
    for entry in fs::read_dir(root)
        .into_iter()
        .flatten()
        .flatten()
        .filter(|entry| entry.path().is_dir())
    {
        let _ = File::open(entry.path()).and_then(|dir| dir.lock_shared());
    }
}

pub fn list(output: Output) -> Result<()> {
    let listed: Vec<_> = all()?
        .into_iter()
        .map(|(name, root)| Listed::of(name, root))
        .collect();
    if output == Output::Json {
        print(format_args!("{}\n", serde_json::json!(listed)));
        return Ok(());
    }

    let count =
        |count: Option<u16>| count.map_or_else(|| "-".to_owned(), |count| count.to_string());
    let rows = listed.iter().map(|cluster| {
        [
            cluster.name.clone(),
            cluster.state.to_owned(),
            count(cluster.servers),
            count(cluster.agents),
            cluster.faults.join(", "),
        ]
    });
    print(titled_table(
        ["NAME", "STATE", "SERVERS", "AGENTS", "FAULTS"],
        rows,
    ));
    Ok(())
}

impl Listed {
    fn of(name: String, root: PathBuf) -> Self {
        let shape = Record::read(&root)
            .ok()
            .flatten()
            .map(|record| record.shape)
            .unwrap_or_default();
        let ready = control::describe_if_ready(&root);
        let state = match ready {
            Some(_) => "running",
            None if control::is_running(&root) => "starting",
            None => "stopped",
        };

        let faults = ready.iter().flat_map(Ready::faults).collect();
        Self {
            name,
            state,
            servers: shape.servers,
            agents: shape.agents,
            faults,
            directory: root,
        }
    }
}
