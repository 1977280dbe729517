//! Finds and reads the kubeconfig of a command.
//!
//! The choice is kubectl's. Only where kubectl has no cluster at all does a server on this machine
//! stand in, or else a running cluster of `kontiki dev`.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use anyhow::{Context, Result, bail, ensure};
use kontiki_rules::text::escaped;
use kube::config::{Cluster, KubeConfigOptions, Kubeconfig};

use crate::layout::SERVER_DIR;
use crate::retries;

/// Names a cluster of `kontiki dev`, like `--cluster`.
pub const DEV_VARIABLE: &str = "KONTIKI_DEV_CLUSTER";

/// Returns the kubeconfig of the running development cluster with this name, or of the only one.
pub type FindDev = fn(Option<&str>) -> Result<PathBuf>;

static FIND_DEV: OnceLock<FindDev> = OnceLock::new();

/// Lets every [`Source`] find the clusters of `kontiki dev`, which only the program knows.
pub fn find_dev_with(find: FindDev) {
    FIND_DEV.get_or_init(|| find);
}

/// The flags that choose a cluster.
#[derive(clap::Args, Clone, Debug, Default)]
#[group(skip)]
pub struct Source {
    /// The kubeconfig [default: KUBECONFIG, else ~/.kube/config, else that of a server on this
    /// machine, else that of a running `kontiki dev`].
    #[arg(long, global = true, value_name = "FILE")]
    kubeconfig: Option<PathBuf>,
    /// The kubeconfig's context [default: its current one].
    #[arg(long, global = true, value_name = "NAME")]
    context: Option<String>,
    /// A cluster of `kontiki dev`, by its name or directory.
    #[arg(long, global = true, value_name = "NAME", conflicts_with_all = ["kubeconfig", "context"])]
    cluster: Option<String>,
    /// What precedes `kubeconfig` and `context` in the flags that errors name.
    #[arg(skip)]
    flag_prefix: &'static str,
}

/// A kubeconfig whose current context is the chosen one. It displays as the name of its cluster.
pub struct Chosen {
    pub file: Kubeconfig,
    /// Where it is from.
    origin: String,
}

/// Where a kubeconfig may be, other than in a flag.
struct SearchPaths {
    /// The files that are listed in `KUBECONFIG`.
    listed: Vec<PathBuf>,
    /// The name that is given in [`DEV_VARIABLE`].
    dev_name: Option<String>,
    home: Option<PathBuf>,
    server: PathBuf,
    find_dev: FindDev,
}

impl Source {
    /// Whether a flag chooses the cluster.
    pub fn is_given(&self) -> bool {
        self.kubeconfig.is_some() || self.context.is_some() || self.cluster.is_some()
    }

    /// The value of `--cluster`.
    pub fn dev_name(&self) -> Option<&str> {
        self.cluster.as_deref()
    }

    pub async fn load(&self) -> Result<kube::Config> {
        self.choose()?.config().await
    }

    /// The file, with the chosen context as its current one.
    pub fn read(&self) -> Result<Kubeconfig> {
        Ok(self.select(&SearchPaths::of_process())?.file)
    }

    /// A command that connects several times chooses once: the current context may be switched
    /// while it waits for an answer.
    pub fn choose(&self) -> Result<Chosen> {
        self.choose_among(&SearchPaths::of_process())
    }

    fn choose_among(&self, search: &SearchPaths) -> Result<Chosen> {
        let chosen = self.select(search)?;
        ensure!(
            chosen.file.current_context.is_some(),
            "{} has no current context: pass {}, or {} with one of [{}]",
            chosen.origin,
            self.flag("kubeconfig"),
            self.flag("context"),
            context_names(&chosen.file)
        );
        Ok(chosen)
    }

    fn select(&self, search: &SearchPaths) -> Result<Chosen> {
        let Chosen { mut file, origin } = self.find(search)?;
        ensure!(
            self.has_context(&file),
            "{}: the kubeconfig has no such context, only: {}",
            self.flag("context"),
            context_names(&file)
        );

        file.current_context = self.context.clone().or(file.current_context);
        Ok(Chosen { file, origin })
    }

    fn find(&self, search: &SearchPaths) -> Result<Chosen> {
        if let Some(path) = &self.kubeconfig {
            return Chosen::merged([path]).context(self.flag("kubeconfig"));
        }
        if let Some(name) = &self.cluster {
            return search.dev(Some(name)).context("--cluster");
        }
        if !search.listed.is_empty() {
            // kubectl skips those that are missing.
            let mut present: Vec<&PathBuf> =
                search.listed.iter().filter(|path| path.exists()).collect();
            if present.is_empty() {
                present.extend(&search.listed);
            }
            return Chosen::merged(present).context("KUBECONFIG");
        }
        if let Some(name) = search
            .dev_name
            .as_deref()
            .filter(|_| self.context.is_none())
        {
            return search.dev(Some(name)).context(DEV_VARIABLE);
        }

        let home = search.home.as_ref().filter(|home| home.exists());
        let home = home.map(|home| Chosen::merged([home])).transpose()?;
        let own = Chosen::merged([&search.server]);
        match home.filter(|home| !home.file.contexts.is_empty()) {
            Some(home) if self.has_context(&home.file) => Ok(home),
            Some(home) => Ok(own
                .ok()
                .filter(|own| self.has_context(&own.file))
                .unwrap_or(home)),
            None => own.or_else(|error| search.dev(None).map_err(|_| error)).context(
                "no cluster in ~/.kube/config or on this machine; set --kubeconfig or KUBECONFIG, \
                 or start one with `kontiki dev start`",
            ),
        }
    }

    fn has_context(&self, file: &Kubeconfig) -> bool {
        let has = |name: &String| file.contexts.iter().any(|context| context.name == *name);
        self.context.as_ref().is_none_or(has)
    }

    pub fn at(path: Option<&Path>) -> Self {
        Self {
            kubeconfig: path.map(Path::to_owned),
            ..Self::default()
        }
    }

    /// `None` stands for the kubeconfig's current context.
    #[must_use]
    pub fn in_context(self, context: Option<String>) -> Self {
        Self { context, ..self }
    }

    /// Makes errors name other flags, such as `--from-context` for the prefix `from-`.
    #[must_use]
    pub fn with_flag_prefix(self, flag_prefix: &'static str) -> Self {
        Self {
            flag_prefix,
            ..self
        }
    }

    fn flag(&self, name: &str) -> String {
        format!("--{}{name}", self.flag_prefix)
    }
}

impl SearchPaths {
    fn of_process() -> Self {
        let listed = std::env::var_os("KUBECONFIG").unwrap_or_default();
        Self {
            listed: std::env::split_paths(&listed)
                .filter(|path| !path.as_os_str().is_empty())
                .collect(),
            dev_name: std::env::var(DEV_VARIABLE)
                .ok()
                .filter(|name| !name.is_empty()),
            home: std::env::home_dir().map(|home| home.join(".kube/config")),
            server: Path::new(SERVER_DIR).join("admin.kubeconfig"),
            find_dev: FIND_DEV.get().copied().unwrap_or(no_dev),
        }
    }

    fn dev(&self, name: Option<&str>) -> Result<Chosen> {
        Chosen::merged([&(self.find_dev)(name)?])
    }
}

fn no_dev(_name: Option<&str>) -> Result<PathBuf> {
    bail!("this program knows no clusters of `kontiki dev`")
}

impl Chosen {
    fn merged<'a>(paths: impl IntoIterator<Item = &'a PathBuf>) -> Result<Self> {
        let mut file = Kubeconfig::default();
        let mut origins = Vec::new();
        for path in paths {
            let mut next = kontiki_kubeconfig::read(path)
                .with_context(|| format!("cannot read {}", path.display()))?;
            // kubectl writes an empty one for none, and takes that of the next file.
            next.current_context.take_if(|name| name.is_empty());
            file = file.merge(next)?;
            origins.push(path.display().to_string());
        }
        Ok(Self {
            file,
            origin: origins.join(":"),
        })
    }

    pub async fn config(&self) -> Result<kube::Config> {
        kontiki_kubeconfig::direct(self.file.clone(), &KubeConfigOptions::default())
            .await
            .context("invalid kubeconfig")
    }

    pub async fn client(&self) -> Result<kube::Client> {
        retries::client(self.config().await?)
    }

    /// Names the cluster that a command is about to change.
    pub fn announce(&self) {
        announce(format_args!("{self} in {}", self.origin));
    }

    /// Whether a server with this kubeconfig belongs to the cluster. Copies that were made before
    /// a rotation have another CA, and those for other machines another URL.
    pub(crate) fn has_server(&self, own: &Kubeconfig) -> bool {
        let Some(chosen) = self.cluster() else {
            return false;
        };
        let mut own = own
            .clusters
            .iter()
            .filter_map(|named| named.cluster.as_ref());
        own.any(|own| {
            own.server == chosen.server
                || authority(own).is_some_and(|own| Some(own) == authority(chosen))
        })
    }

    fn cluster(&self) -> Option<&Cluster> {
        let current = self.file.current_context.as_ref()?;
        let context = self
            .file
            .contexts
            .iter()
            .find(|named| named.name == *current)?;
        let name = &context.context.as_ref()?.cluster;
        self.file
            .clusters
            .iter()
            .find(|named| named.name == *name)?
            .cluster
            .as_ref()
    }
}

impl fmt::Display for Chosen {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let url = self.cluster().and_then(|cluster| cluster.server.as_deref());
        let context = self.file.current_context.as_deref().unwrap_or_default();
        write!(f, "{}, context {context}", url.unwrap_or("none"))
    }
}

fn context_names(file: &Kubeconfig) -> String {
    let names: Vec<&str> = file
        .contexts
        .iter()
        .map(|context| context.name.as_str())
        .collect();
    names.join(", ")
}

/// Returns the cluster's certificate authority in base64.
fn authority(cluster: &Cluster) -> Option<String> {
    let from_file = || std::fs::read(cluster.certificate_authority.as_ref()?).ok();
    let data = cluster.certificate_authority_data.clone();
    data.or_else(|| Some(kontiki_encodings::bytes::encode(&from_file()?)))
}

/// Names the cluster that a command is about to change. Standard output stays as programs know it.
pub fn announce(cluster: impl fmt::Display) {
    eprintln!("Cluster: {}", escaped(&cluster.to_string()));
}

/// The current context of the file that [`read`] finds.
pub async fn load(path: Option<&Path>) -> Result<kube::Config> {
    Source::at(path).load().await
}

/// Reads `path`, or else the kubeconfig in the usual places.
pub fn read(path: Option<&Path>) -> Result<Kubeconfig> {
    Source::at(path).read()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `files` are the variable's, the user's and the server's: each a context, then the current one.
    fn chosen(files: [&str; 3], context: Option<&str>) -> String {
        let dir = tempfile::tempdir().unwrap();
        let write = |place: &str, file: &str| {
            let path = dir.path().join(place);
            let text = match file.split_once(':') {
                Some((name, current)) => {
                    format!("{{contexts: [{{name: {name}}}], current-context: '{current}'}}")
                }
                None => file.to_owned(),
            };
            if file != "missing" {
                std::fs::write(&path, text).unwrap();
            }
            path
        };
        let search = SearchPaths {
            listed: files[0]
                .split_whitespace()
                .enumerate()
                .map(|(at, file)| write(&at.to_string(), file))
                .collect(),
            dev_name: None,
            home: Some(write("home", files[1])),
            server: write("server", files[2]),
            find_dev: no_dev,
        };

        let source = Source {
            context: context.map(str::to_owned),
            ..Source::default()
        };
        let chosen = source.choose_among(&search);
        chosen.map_or_else(
            |error| format!("{error:#}"),
            |chosen| chosen.file.current_context.unwrap(),
        )
    }

    #[test]
    fn a_servers_kubeconfig_is_used_only_where_kubectl_has_no_cluster() {
        for (files, context, expected) in [
            (["", "dev:dev", "real:real"], None, "dev"),
            (["", "missing", "real:real"], None, "real"),
            (["", "{}", "real:real"], None, "real"),
            (["", "dev:dev", "real:real"], Some("real"), "real"),
            (["missing a: b:b", "dev:dev", "real:real"], None, "b"),
        ] {
            assert_eq!(chosen(files, context), expected, "{files:?}");
        }
    }

    #[test]
    fn an_unclear_choice_is_refused_and_a_broken_file_is_not_quoted() {
        for (files, expected) in [
            (["", "dev:", "real:real"], "has no current context"),
            (
                ["missing", "missing", "real:real"],
                "KUBECONFIG: cannot read",
            ),
            (["", "[horse", "real:real"], "invalid kubeconfig in line 1"),
        ] {
            let error = chosen(files, None);
            assert!(
                error.contains(expected) && !error.contains("horse"),
                "{error}"
            );
        }
    }
}
