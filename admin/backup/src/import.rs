//! `kontiki import SNAPSHOT`: makes this machine the server of a former kubeadm cluster, with that
//! cluster's keys, settings and objects.
//!
//! The source is only read. Every object is converted once for the report, and nothing is written
//! until the operator has accepted by name what would be lost. The rest is a restore of the
//! converted snapshot.

mod add_ons;
mod definitions;
mod flags;
mod in_tree;
mod keys;
mod kubeadm;
mod objects;
mod report;
mod snapshot;
mod survey;

use std::fmt;
use std::fs::{self, File};
use std::io::ErrorKind;
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use kontiki_admin::confirm::Confirm;
use kontiki_admin::layout::{PEER_PORT, SERVER_DIR};
use kontiki_admin::{local, machine, net};
use kontiki_control::storage::encryption;
use kontiki_data_dir::{durable, format};
use kontiki_store::bolt::Db;
use kontiki_store::bolt::rewrite::LiveKeys;
use kontiki_store::member::Peer;

use self::flags::Settings;
use self::keys::Keys;
use self::kubeadm::ControlPlane;
use self::objects::Converter;
use self::report::Report;
use self::survey::Survey;
use crate::restore::NewServer;
use crate::source::Input;
use crate::{Progress, swap};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(clap::Args, Clone, Debug)]
#[group(id = "kubeadm", multiple = true)]
pub struct Options {
    /// kubeadm's directory, or a copy of it.
    #[arg(long, value_name = "DIR", default_value = kubeadm::DIRECTORY)]
    kubernetes_dir: PathBuf,
    /// Directory with the static pods of the control plane [default: manifests in
    /// --kubernetes-dir].
    #[arg(long, value_name = "DIR")]
    manifests: Option<PathBuf>,
    /// Name of the server [default: the host name].
    #[arg(long)]
    name: Option<String>,
    /// Data directory of the server.
    #[arg(long, value_name = "DIR", default_value = SERVER_DIR)]
    data_dir: PathBuf,
    /// The server's configuration file, which is written.
    #[arg(long, value_name = "FILE", default_value = "/etc/kontiki/config.yaml")]
    config: PathBuf,
}

/// Marks a failure of the `check` in [`Options::run`] that the pod or service network causes. No
/// `--accept` helps with that.
#[derive(Debug)]
pub struct NetworkError(pub anyhow::Error);

impl fmt::Display for NetworkError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:#}", self.0)
    }
}

impl std::error::Error for NetworkError {}

/// An import that has been checked, and has changed nothing yet.
struct Plan {
    settings: Settings,
    keys: Keys,
    converter: Converter,
    report: Report,
}

impl Options {
    /// Prints the report, and imports once the operator agrees. Without `confirm` it is a dry run.
    /// `check` fails unless a server would start with a configuration file.
    pub fn run(
        &self,
        snapshot: &Path,
        accepted: &[String],
        confirm: Option<Confirm>,
        check: &dyn Fn(&Path) -> Result<()>,
    ) -> Result<()> {
        let source = snapshot::open(snapshot)?;
        let db = Db::open(&source.file)?;
        let live = LiveKeys::of(&db)?;
        let mut plan = self.plan(&live, accepted, check)?;
        if !source.has_checksum {
            plan.report.warn(snapshot::NO_CHECKSUM.to_owned());
        }

        let text = plan.report.text(&plan.settings.text(), &self.config);
        let unaccepted = plan.report.unaccepted().join(",");
        let Some(confirm) = confirm.filter(|_| unaccepted.is_empty()) else {
            print!("{text}");
            ensure!(
                unaccepted.is_empty(),
                "nothing was changed. To go on with these losses, pass --accept {unaccepted}"
            );
            println!("This was a dry run: nothing was changed.");
            return Ok(());
        };

        confirm.ask(&text)?;
        self.install(&plan, &live)?;

        println!("Imported. Stop the old control plane and its etcd if they still run. Then start");
        println!("`kontiki server`, such as with `systemctl enable --now kontiki-server`.");
        println!("Keep the snapshot: going back restores it, as docs/guide/move.md describes.");
        Ok(())
    }

    fn plan(
        &self,
        live: &LiveKeys<'_, File>,
        accepted: &[String],
        check: &dyn Fn(&Path) -> Result<()>,
    ) -> Result<Plan> {
        let default = self.kubernetes_dir.join("manifests");
        let manifests = self.manifests.as_ref().unwrap_or(&default);
        let control_plane = ControlPlane::read(manifests, &self.kubernetes_dir)?;

        let mut report = Report::accepting(accepted);
        let mut settings = flags::translate(&control_plane, &mut report)?;
        let keys = Keys::read(&control_plane, &mut settings, &mut report)?;

        let prefix = control_plane.api_server.flag("etcd-prefix");
        let converter = Converter::new(prefix, keys.encryption.clone());
        let survey = Survey::take(live, &converter)?;
        keys.compare_with(&survey, &mut report)?;
        survey.conclude(&control_plane, &mut settings, &mut report)?;

        self.add_own_flags(&mut settings)?;

        let draft = tempfile::NamedTempFile::new().context("cannot create a temporary file")?;
        fs::write(&draft, settings.text())?;
        check(draft.path()).map_err(|error| {
            // The operator has never seen the draft.
            let why =
                format!("{error:#}").replace(&*draft.path().to_string_lossy(), "the old settings");
            let advice = if error.is::<NetworkError>() {
                ""
            } else {
                ". --accept leaves out a flag's file"
            };
            anyhow!("a server would not start: {why}{advice}")
        })?;

        // This flag comes after the check, because its file is not written yet.
        if keys.unmanaged_encryption().is_some() {
            settings.set(encryption::FLAG, self.encryption_file()?.to_string_lossy());
        }
        self.ensure_replaceable(&settings)?;
        self.examine_machine(&settings, &mut report);
        Ok(Plan {
            settings,
            keys,
            converter,
            report,
        })
    }

    fn add_own_flags(&self, settings: &mut Settings) -> Result<()> {
        if let Some(name) = &self.name {
            settings.set("name", name.as_str());
        }
        if self.data_dir != Path::new(SERVER_DIR) {
            let data_dir = std::path::absolute(&self.data_dir)?;
            settings.set("data-dir", data_dir.to_string_lossy());
        }
        Ok(())
    }

    /// Returns the path for a copy of the encryption keys. `kubeadm reset` may delete the original.
    fn encryption_file(&self) -> Result<PathBuf> {
        let config = std::path::absolute(&self.config)?;
        Ok(config.with_file_name("encryption-provider-config.yaml"))
    }

    /// Fails if the configuration file has the operator's settings. An earlier import may have
    /// written the file that this import would write.
    fn ensure_replaceable(&self, settings: &Settings) -> Result<()> {
        let name = self.config.display();
        match fs::read(&self.config) {
            Ok(text) if text.is_empty() || text == settings.text().as_bytes() => Ok(()),
            Ok(_) => bail!("{name} has other settings: move it away, or pass --config"),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            Err(error) => Err(error).with_context(|| format!("cannot read {name}")),
        }
    }

    /// Warns of what on this machine would make the new server fail, or lose changes.
    fn examine_machine(&self, settings: &Settings, report: &mut Report) {
        let api = settings.api_address;
        if !machine::is_own(api.ip()) {
            let address = api.ip();
            report.warn(format!(
                "This machine lacks the cluster's address {address}. The server needs it to start."
            ));
        }

        if TcpStream::connect_timeout(&api, CONNECT_TIMEOUT).is_ok() {
            report.warn(format!(
                "The old API server still answers at {api}. Changes since the snapshot are lost: \
                 stop it on all machines, and then save the snapshot that you import."
            ));
        }

        if self.data_dir.join("member").exists() {
            let data_dir = self.data_dir.display();
            report.warn(format!(
                "The data in {data_dir} is moved aside, not deleted."
            ));
        }
    }

    fn install(&self, plan: &Plan, live: &LiveKeys<'_, File>) -> Result<()> {
        let data_dir = &self.data_dir;
        format::check(data_dir)?;
        durable::create_dir(data_dir)
            .with_context(|| format!("cannot create {}", data_dir.display()))?;
        let _held = local::lock(data_dir)?;
        swap::ensure_possible(data_dir)?;

        let input = Input {
            snapshot: Box::new(convert(live, &plan.converter, data_dir)?),
            keys: Some(plan.keys.files.clone()),
            manifest: None,
            title: "the converted snapshot".to_owned(),
        };
        let revision = input.verify()?;

        // A server must find neither the data without its authorizers and audit policy, nor the
        // settings without data. It refuses to start between the build and the commit.
        let write_settings = || {
            if let Some(text) = plan.keys.unmanaged_encryption() {
                write(&self.encryption_file()?, text)?;
            }
            write(&self.config, &plan.settings.text())
        };

        let server = self.new_server(plan)?;
        eprintln!("Writing the store");
        server.install_with(&input, revision, data_dir, &write_settings)
    }

    /// Describes the only member of the new store, at the old API server's address.
    fn new_server(&self, plan: &Plan) -> Result<NewServer> {
        let name = self.name.clone().map_or_else(net::host_name, Ok)?;
        let address = plan.settings.api_address.ip();
        let peer = Peer {
            name: name.clone(),
            peer_urls: vec![format!("https://{}", SocketAddr::new(address, PEER_PORT))],
        };

        Ok(NewServer {
            name,
            peers: vec![peer],
            address,
            data_format: match plan.keys.encryption {
                Some(_) => encryption::FORMAT,
                None => format::INITIAL,
            },
        })
    }
}

/// Writes the converted snapshot into the data directory, because `/tmp` may be too small. The file
/// has no name, so it never outlives the process.
fn convert(live: &LiveKeys<'_, File>, converter: &Converter, data_dir: &Path) -> Result<File> {
    let converted = tempfile::tempfile_in(data_dir)
        .with_context(|| format!("cannot write to {}", data_dir.display()))?;

    let mut done = 0;
    let mut progress = Progress::shown();
    let written = live.rewrite(&converted, &mut |kv| {
        done += 1;
        progress.count("Converted", done, live.count());
        converter.convert(kv)
    });
    written.with_context(|| format!("cannot convert the snapshot in {}", data_dir.display()))?;
    Ok(converted)
}

fn write(file: &Path, text: &str) -> Result<()> {
    let file = std::path::absolute(file)?;
    file.parent()
        .map_or(Ok(()), fs::create_dir_all)
        .and_then(|()| durable::write(&file, text.as_bytes()))
        .with_context(|| format!("cannot write {}", file.display()))
}
