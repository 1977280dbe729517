//! `kontiki dev load`, and `--image`: gives an image to every node.
//!
//! The supervisor imports it, because only there do a rootless cluster's files get their owners.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, anyhow, bail, ensure};
use futures::future::join_all;
use kontiki_admin::text::print;
use kontiki_node_agent::image::import::import;
use kontiki_node_agent::image::reference::Reference;

use super::control::{self, Request};
use super::named::Chosen;
use super::shape::ImageFile;
use crate::commands::operate::image;

/// Asked for an image in this order.
const ENGINES: [&str; 2] = ["docker", "podman"];

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
pub struct Arguments {
    /// An archive, the directory of an OCI layout, `-` for standard input, or the name of an image
    /// in Docker or Podman.
    source: PathBuf,
    /// Name of the image; required for a root filesystem.
    #[arg(long)]
    name: Option<String>,
    #[command(flatten)]
    cluster: Chosen,
}

pub fn run(
    Arguments {
        source,
        name,
        cluster,
    }: &Arguments,
) -> Result<()> {
    let root = cluster.find()?;
    ensure!(
        control::is_running(&root),
        "the cluster in {} is not running",
        root.display()
    );

    // `/dev/stdin` is another file for the supervisor, even where it is a regular one.
    let file = source
        .canonicalize()
        .ok()
        .filter(|path| source != "-" && (path.is_file() || path.is_dir()));
    let loaded = match file {
        Some(path) => ask(
            &root,
            ImageFile {
                name: name.clone(),
                path,
            },
        )?,
        None => {
            let copy = tempfile::NamedTempFile::with_prefix_in("image-", &root)?;
            let saved_as = copy_to(source, copy.as_file())?;

            let path = copy.path().to_owned();
            let as_given = |error| {
                anyhow!(format!("{error:#}").replace(
                    &copy.path().display().to_string(),
                    &source.display().to_string()
                ))
            };
            ask(
                &root,
                ImageFile {
                    name: name.clone().or(saved_as),
                    path,
                },
            )
            .map_err(as_given)?
        }
    };
    loaded
        .iter()
        .for_each(|line| print(format_args!("{line}\n")));
    Ok(())
}

/// Returns a line for each image in the file.
pub fn ask(root: &Path, image: ImageFile) -> Result<Vec<String>> {
    control::ask(root, &Request::Load(image))
}

/// Copies a pipe, or saves an engine's image. Returns the name of the latter: Podman would put
/// `localhost/` before it.
fn copy_to(source: &Path, mut copy: &File) -> Result<Option<String>> {
    let unreadable = || format!("cannot read {}", source.display());
    if source == "-" {
        std::io::copy(&mut std::io::stdin(), &mut copy).context("cannot read standard input")?;
        return Ok(None);
    }
    if source.exists() {
        File::open(source)
            .and_then(|mut pipe| std::io::copy(&mut pipe, &mut copy))
            .with_context(unreadable)?;
        return Ok(None);
    }

    let name = source
        .to_str()
        .filter(|name| !name.starts_with('-') && Reference::parse(name).is_ok());
    let name = name.with_context(|| {
        format!(
            "{} is neither a file nor the name of an image",
            source.display()
        )
    })?;
    let mut refusals = Vec::new();
    for engine in ENGINES {
        copy.set_len(0)
            .and_then(|()| std::io::Seek::rewind(&mut copy))?;
        let saved = Command::new(engine)
            .args(["save", name])
            .stdin(Stdio::null())
            .stdout(copy.try_clone()?)
            .output();
        match saved {
            Ok(saved) if saved.status.success() => return Ok(Some(name.to_owned())),
            Ok(saved) => refusals.push(format!(
                "{engine}: {}",
                String::from_utf8_lossy(&saved.stderr).trim()
            )),
            Err(error) => refusals.push(format!("{engine}: {error}")),
        }
    }
    bail!(
        "{name} is no file, and neither Docker nor Podman has such an image\n{}",
        refusals.join("\n")
    )
}

/// Imports the images of `--image`. Returns notes for the user.
pub async fn at_start(agent_dirs: Vec<PathBuf>, images: Vec<ImageFile>) -> Result<Vec<String>> {
    let mut notes = Vec::new();
    for file in images.into_iter().filter(|_| !agent_dirs.is_empty()) {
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
        into_all(agent_dirs.clone(), file)
            .await
            .context("--image")?;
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

/// Returns a line for each image in the file.
pub async fn into_all(agent_dirs: Vec<PathBuf>, file: ImageFile) -> Result<Vec<String>> {
    let imports = agent_dirs.into_iter().map(|dir| {
        let ImageFile { name, path } = file.clone();
        let importing = tokio::task::spawn_blocking(move || {
            // Its message has its source already.
            let images = import(&image::open(&dir)?, &path, name.as_deref())
                .map_err(|error| anyhow!("{error}"))?;
            anyhow::Ok(Vec::from_iter(images.iter().map(|image| {
                format!("{} {}", image.repo_tags.join(","), image.id)
            })))
        });
        async { importing.await? }
    });
    // All of them end first, so that none writes to a directory that is being removed.
    let mut imported: Vec<_> = join_all(imports).await.into_iter().collect::<Result<_>>()?;
    imported.pop().context("the cluster has no nodes")
}
