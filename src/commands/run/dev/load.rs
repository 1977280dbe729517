//! `kontiki dev load`, and `--image`: gives an image to every node.
//!
//! The supervisor imports it, because only there do a rootless cluster's files get their owners.

use std::cell::RefCell;
use std::fs::File;
use std::io::IsTerminal as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, anyhow, bail, ensure};
use futures::future::join_all;
use kontiki_admin::text::print;
use kontiki_node_agent::image::import::{check_format, import_with_warnings};
use kontiki_node_agent::image::reference::Reference;
use kontiki_rules::text::escaped;

use super::control::{self, Request};
use super::named::Chosen;
use super::ready::say;
use super::shape::ImageFile;
use crate::commands::operate::image;

/// Asked for an image in this order.
const ENGINES: [&str; 2] = ["docker", "podman"];

/// Begins the lines of the supervisor's answer that are no images.
const WARNING: &str = "warning: ";

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
pub struct Arguments {
    /// An archive, the directory of an OCI layout, or the name or ID of an image in Docker or
    /// Podman; may be repeated. `-` or none reads standard input.
    source: Vec<PathBuf>,
    /// An archive, as for `docker load`.
    #[arg(short, long, value_name = "FILE", conflicts_with = "source")]
    input: Option<PathBuf>,
    /// Name of the image; required for a root filesystem.
    #[arg(long)]
    name: Option<String>,
    #[command(flatten)]
    cluster: Chosen,
}

enum Source<'a> {
    StandardInput,
    /// An archive, a layout or a pipe.
    Path(&'a Path),
    /// An image in Docker or Podman.
    Engine {
        name: &'a str,
        /// Why the name was not taken for a path.
        as_path: String,
    },
}

pub fn run(arguments: &Arguments) -> Result<()> {
    let sources = arguments.sources()?;
    let root = arguments.cluster.find()?;
    ensure!(
        control::is_running(&root),
        "the cluster in {} is not running",
        root.display()
    );

    for source in sources {
        for line in load(&root, &source, arguments.name.clone())? {
            print(format_args!("{line}\n"));
        }
    }
    Ok(())
}

impl Arguments {
    fn sources(&self) -> Result<Vec<Source<'_>>> {
        ensure!(
            self.name.is_none() || self.source.len() <= 1,
            "several images cannot share one --name"
        );

        match &self.input {
            Some(path) if path == "-" => Ok(vec![Source::StandardInput]),
            Some(path) => Ok(vec![Source::Path(path)]),
            None if self.source.is_empty() => {
                ensure!(
                    !std::io::stdin().is_terminal(),
                    "name an image or an archive, or pipe one in"
                );
                Ok(vec![Source::StandardInput])
            }
            None => self.source.iter().map(|word| Source::of(word)).collect(),
        }
    }
}

impl<'a> Source<'a> {
    /// An image is often named like the directory or the program that it is built from. So a path
    /// only wins if it can be imported.
    fn of(word: &'a Path) -> Result<Self> {
        if word == "-" {
            return Ok(Self::StandardInput);
        }

        let importable = word.metadata().and_then(|found| {
            // A pipe can be read only once.
            let is_pipe = !found.is_file() && !found.is_dir();
            if is_pipe { Ok(()) } else { check_format(word) }
        });
        let Err(error) = importable else {
            return Ok(Self::Path(word));
        };

        let as_path = format!("as a path: {error}");
        let name = word.to_str().filter(|name| Reference::parse(name).is_ok());
        match name {
            Some(name) => Ok(Self::Engine { name, as_path }),
            None => bail!(
                "{} is no archive, layout or name of an image\n{as_path}",
                word.display()
            ),
        }
    }
}

/// Returns a line for each image.
fn load(root: &Path, source: &Source<'_>, mut name: Option<String>) -> Result<Vec<String>> {
    // `/dev/stdin` is another file for the supervisor, even where it is a regular one.
    if let Source::Path(path) = source
        && let Ok(path) = path.canonicalize()
        && (path.is_file() || path.is_dir())
    {
        return ask(root, ImageFile { name, path });
    }

    let mut copy = tempfile::NamedTempFile::with_prefix_in("image-", root)?;
    let given = match source {
        Source::StandardInput => {
            std::io::copy(&mut std::io::stdin(), &mut copy)
                .context("cannot read standard input")?;
            "standard input".to_owned()
        }
        Source::Path(path) => {
            File::open(path)
                .and_then(|mut pipe| std::io::copy(&mut pipe, &mut copy))
                .with_context(|| format!("cannot read {}", path.display()))?;
            path.display().to_string()
        }
        Source::Engine { name: own, as_path } => {
            save(own, as_path, copy.as_file())?;
            // Podman would put `localhost/` before it. A digest cannot be given, only proved.
            name = name.or_else(|| (!own.contains('@')).then(|| (*own).to_owned()));
            (*own).to_owned()
        }
    };

    // Errors name what the user has given, not the temporary copy.
    let path = copy.path().to_owned();
    let hidden = path.display().to_string();
    ask(root, ImageFile { name, path })
        .map_err(|error| anyhow!(format!("{error:#}").replace(&hidden, &given)))
}

/// Prints the warnings, and returns a line for each image in the file.
pub fn ask(root: &Path, image: ImageFile) -> Result<Vec<String>> {
    let lines: Vec<String> = control::ask(root, &Request::Load(image))?;
    let (warnings, images): (Vec<_>, _) = lines.into_iter().partition(|line| is_warning(line));
    warnings.into_iter().for_each(say);
    Ok(images)
}

fn is_warning(line: &str) -> bool {
    line.starts_with(WARNING)
}

/// Writes the image of the first engine that has it.
fn save(name: &str, as_path: &str, mut copy: &File) -> Result<()> {
    let mut refusals = vec![as_path.to_owned()];
    for engine in ENGINES {
        for spelling in spellings(name) {
            // A failed attempt may have left output behind.
            copy.set_len(0)
                .and_then(|()| std::io::Seek::rewind(&mut copy))?;
            let saved = Command::new(engine)
                .args(["save", &spelling])
                .stdin(Stdio::null())
                .stdout(copy.try_clone()?)
                .output();

            let refusal = match saved {
                Ok(saved) if saved.status.success() => return Ok(()),
                Ok(saved) => String::from_utf8_lossy(&saved.stderr).trim().to_owned(),
                Err(error) => error.to_string(),
            };
            refusals.push(format!("{engine}: {refusal}"));
        }
    }

    refusals.dedup();
    bail!(
        "{name} is no archive or layout, and neither Docker nor Podman has the image {}\n{}",
        spellings(name)[0],
        refusals.join("\n")
    )
}

/// What `docker run` takes the name for, in its order. `docker save` differs: without a tag, it writes
/// all images of the repository.
fn spellings(name: &str) -> Vec<String> {
    let last_part = name.rsplit('/').next().unwrap_or(name);
    if last_part.contains(':') {
        return vec![name.to_owned()];
    }

    let mut spellings = vec![format!("{name}:latest")];
    if name.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        spellings.push(format!("sha256:{name}"));
    }
    spellings
}

/// Imports the images of `--image`. Returns notes for the user.
pub async fn at_start(agent_dirs: Vec<PathBuf>, images: Vec<ImageFile>) -> Result<Vec<String>> {
    if agent_dirs.is_empty() {
        return Ok(Vec::new());
    }

    let mut notes = Vec::new();
    for file in images {
        // A kept cluster is often started with the same command line, long after its first start.
        if let Some(name) = file
            .name
            .as_deref()
            .filter(|name| !file.path.exists() && have(&agent_dirs, name))
        {
            notes.push(format!(
                "{} is missing: the nodes keep their image {name}",
                file.path.display()
            ));
            continue;
        }

        let lines = into_all(agent_dirs.clone(), file)
            .await
            .context("--image")?;
        notes.extend(lines.into_iter().filter(|line| is_warning(line)));
    }
    Ok(notes)
}

fn have(agent_dirs: &[PathBuf], name: &str) -> bool {
    let has = |dir: &PathBuf| {
        image::open(dir)
            .ok()?
            .find(&Reference::parse(name).ok()?)
            .ok()?
    };
    agent_dirs.iter().all(|dir| has(dir).is_some())
}

/// Returns a line for each warning, and for each image in the file.
pub async fn into_all(agent_dirs: Vec<PathBuf>, file: ImageFile) -> Result<Vec<String>> {
    let imports = agent_dirs.into_iter().map(|dir| {
        let ImageFile { name, path } = file.clone();
        let importing = tokio::task::spawn_blocking(move || {
            let lines = RefCell::new(Vec::new());
            let warn = |text: String| {
                lines
                    .borrow_mut()
                    .push(format!("{WARNING}{}", escaped(&text)))
            };
            // Its message has its source already.
            let images = import_with_warnings(&image::open(&dir)?, &path, name.as_deref(), &warn)
                .map_err(|error| anyhow!("{error}"))?;

            let mut lines = lines.into_inner();
            for image in images {
                lines.push(format!("{} {}", image.repo_tags.join(","), image.id));
            }
            anyhow::Ok(lines)
        });
        async { importing.await? }
    });

    // All of them end first, so that none writes to a directory that is being removed.
    let mut imported: Vec<_> = join_all(imports).await.into_iter().collect::<Result<_>>()?;
    imported.pop().context("the cluster has no nodes")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_without_a_tag_means_latest_or_else_an_id() {
        for (name, expected) in [
            ("shop", "shop:latest"),
            ("shop:1", "shop:1"),
            ("localhost:5000/shop", "localhost:5000/shop:latest"),
            ("shop@sha256:12", "shop@sha256:12"),
            ("cafe", "cafe:latest sha256:cafe"),
            ("sha256:cafe", "sha256:cafe"),
        ] {
            assert_eq!(spellings(name).join(" "), expected);
        }
    }
}
