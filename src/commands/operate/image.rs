//! `kontiki image`: manages the images of a node agent, which may be running.

pub mod registries;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use kontiki_admin::text::titled_table;
use kontiki_node_agent::image::export::export;
use kontiki_node_agent::image::import::import_with_warnings;
use kontiki_node_agent::image::pull::PullingStore;
use kontiki_node_agent::image::reference::Reference;
use kontiki_node_agent::image::store::ImageStore;
use kontiki_node_agent::image::{Image, Origin, pinned_images, pull_with_progress};
use kontiki_node_agent::pod::pull_secrets;
use serde_json::json;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
pub struct Arguments {
    #[command(subcommand)]
    action: Action,
    /// The node agent's data directory.
    #[arg(long, default_value = kontiki_admin::layout::AGENT_DIR, global = true)]
    data_dir: PathBuf,
}

#[derive(clap::Subcommand, Clone, Debug)]
enum Action {
    /// Pull an image from its registry, before a pod needs it.
    Pull {
        name: String,
        /// Credentials, as `docker login` writes them to ~/.docker/config.json.
        #[arg(long, value_name = "FILE")]
        docker_config: Option<PathBuf>,
        #[command(flatten)]
        registries: registries::Arguments,
    },
    /// Import an OCI layout, a docker archive or a root filesystem as a tar file.
    Import {
        /// The archive, `-` for standard input, or the directory of an OCI layout.
        path: PathBuf,
        /// Name of the image; required for a root filesystem.
        #[arg(long)]
        name: Option<String>,
    },
    /// Write an image to a tar file that `import`, `docker load` and skopeo read. Its digests
    /// change.
    Export { name: String, path: PathBuf },
    /// List images.
    List {
        /// Output format.
        #[arg(long, default_value = "text", value_parser = ["text", "json"])]
        output: String,
    },
    /// Remove an image by name, and the layers that no other image or pod uses.
    Remove { name: String },
    /// Remove the pulled images that no pod uses.
    Prune {
        /// Also remove imported images, which no registry may have.
        #[arg(long)]
        all: bool,
    },
}

/// The image store of an agent with this data directory.
pub fn store_dir(data_dir: &Path) -> PathBuf {
    data_dir.join("images")
}

pub fn open(data_dir: &Path) -> Result<ImageStore> {
    // This command may run before the agent does.
    kontiki_admin::local::open_agent_dir(data_dir)?;
    let dir = store_dir(data_dir);
    ImageStore::open(&dir).with_context(|| format!("cannot open the image store {}", dir.display()))
}

/// Imports `NAME=PATH`, unless an image of that name exists.
pub fn import_argument(data_dir: &Path, argument: &str) -> Result<()> {
    let (name, path) = argument
        .split_once('=')
        .with_context(|| format!("--image: {argument:?} is not NAME=PATH"))?;
    let reference = parse(name).context("--image")?;
    let store = open(data_dir)?;
    if store.find(&reference)?.is_none() {
        let warn = |warning| tracing::warn!("--image: {warning}");
        import_with_warnings(&store, Path::new(path), Some(name), &warn).context("--image")?;
    }
    Ok(())
}

fn pull(images: &PullingStore, name: &str, docker_config: Option<&Path>) -> Result<Image> {
    let credentials = match docker_config {
        Some(path) => {
            let text = std::fs::read(path)
                .with_context(|| format!("--docker-config {}", path.display()))?;
            let credentials =
                pull_secrets::of_docker_config(&kontiki_encodings::text::unmarked(text));
            if credentials.is_empty() {
                eprintln!(
                    "warning: {} has no passwords in `auths`; credential helpers are not run",
                    path.display()
                );
            }
            credentials
        }
        None => Vec::new(),
    };

    let report = |progress| eprintln!("pulling {name}: {progress}");
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    Ok(runtime.block_on(pull_with_progress(
        images,
        name,
        &credentials,
        PROGRESS_INTERVAL,
        report,
    ))?)
}

fn parse(name: &str) -> Result<Reference> {
    Reference::parse(name).map_err(|what| anyhow::anyhow!("{name:?}: {what}"))
}

/// Replaces a regular file only once the export is complete. Writes directly to others, such as
/// `/dev/stdout`.
fn export_to(store: &ImageStore, name: &Reference, path: &Path) -> Result<()> {
    if path.symlink_metadata().is_ok_and(|found| !found.is_file()) {
        return Ok(export(store, name, std::fs::File::create(path)?)?);
    }
    let file = tempfile::NamedTempFile::new_in(path.parent().context("not a file name")?)?;
    export(store, name, &file)?;
    file.persist(path)?;
    Ok(())
}

pub fn run(arguments: &Arguments) -> Result<()> {
    let store = open(&arguments.data_dir)?;
    let pinned = || {
        pinned_images::list(&arguments.data_dir).context("cannot find out which images pods use")
    };

    match &arguments.action {
        Action::Pull {
            name,
            docker_config,
            registries,
        } => {
            let image = pull(
                &registries.read()?.open_store(&arguments.data_dir)?,
                name,
                docker_config.as_deref(),
            )?;
            println!("{} {}", image.repo_tags.join(","), image.id);
        }
        Action::Import { path, name } => {
            let path = if path == "-" {
                Path::new("/dev/stdin")
            } else {
                path
            };
            let warn =
                |warning: String| eprintln!("warning: {}", kontiki_rules::text::escaped(&warning));
            for image in import_with_warnings(&store, path, name.as_deref(), &warn)? {
                println!("{} {}", image.repo_tags.join(","), image.id);
            }

            let is_default = arguments.data_dir == Path::new(kontiki_admin::layout::AGENT_DIR);
            if is_default
                && !arguments
                    .data_dir
                    .join(kontiki_admin::layout::FOOTPRINT)
                    .exists()
            {
                eprintln!(
                    "warning: no node agent has run with {} yet; the nodes of `kontiki dev` get images by `kontiki dev load`",
                    arguments.data_dir.display()
                );
            }
        }
        Action::Export { name, path } => {
            export_to(&store, &parse(name)?, path)
                .with_context(|| format!("cannot export to {}", path.display()))?;
        }
        Action::List { output } => {
            let images = store.list()?;
            if output == "json" {
                let rows = images.iter().map(|image| {
                    json!({"id": image.id, "names": image.repo_tags, "digests": image.repo_digests, "size_bytes": image.size_bytes})
                });
                println!("{}", serde_json::Value::Array(rows.collect()));
                return Ok(());
            }

            let rows = images.iter().map(|image| {
                let id = image
                    .id
                    .trim_start_matches("sha256:")
                    .chars()
                    .take(12)
                    .collect();
                [
                    image.repo_tags.join(","),
                    id,
                    format!("{:.1} MB", image.size_bytes as f64 / 1e6),
                ]
            });
            print!("{}", titled_table(["NAME", "ID", "SIZE"], rows));
        }
        Action::Remove { name } => {
            let reference = parse(name)?;
            anyhow::ensure!(
                store.remove(&reference, &pinned()?)?,
                "no image named {reference}"
            );
        }
        Action::Prune { all } => {
            let mut images = store.list()?;
            let pinned = pinned()?;
            images.retain(|image| {
                (*all || image.origin == Origin::Pulled) && !pinned.contains(&image.id)
            });
            store.remove_images(
                &images
                    .iter()
                    .map(|image| image.id.clone())
                    .collect::<Vec<_>>(),
            )?;
            images
                .iter()
                .for_each(|image| println!("removed {} {}", image.repo_tags.join(","), image.id));
        }
    }
    Ok(())
}
