//! `kontiki backup list`. It reads only the headers, so it needs no passphrase.

use std::path::Path;

use anyhow::Result;
use kontiki_admin::text::{size, titled_table};
use serde::Serialize;

use super::catalog::{self, Catalog, Entry};
use super::name::timestamp;
use super::settings::{Destination, Record};

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
pub(crate) struct Arguments {
    /// Output format.
    #[arg(short, long, default_value = "table")]
    output: Format,
    #[command(flatten)]
    destination: Destination,
}

#[derive(clap::ValueEnum, Clone, Copy, Debug)]
enum Format {
    Table,
    Json,
}

#[derive(Serialize)]
struct Row {
    name: String,
    /// A path or a URL that `restore` accepts.
    location: String,
    /// RFC 3339.
    time: String,
    bytes: u64,
    member: String,
    /// The UID of the cluster.
    cluster: Option<String>,
    revision: Option<i64>,
    release: Option<String>,
    encrypted: Option<bool>,
    /// Why the header cannot be read.
    error: Option<String>,
}

impl Arguments {
    pub(crate) async fn run(&self, data_dir: &Path) -> Result<()> {
        let destination = self.destination.or(&Record::load(data_dir)?.destination);
        let directory = destination.directory(data_dir);
        let mut entries = catalog::in_directory(&directory, |_| true)?;
        // The local ones are shown even if S3 fails.
        let outcome = remote(&destination).await.map(|it| entries.extend(it));
        entries.sort_by_key(Entry::unix_s);
        let rows: Vec<Row> = entries.into_iter().map(Row::of).collect();

        match self.output {
            Format::Json => println!("{}", serde_json::to_string_pretty(&rows)?),
            Format::Table if rows.is_empty() => {
                eprintln!("No backups in {}.", directory.display())
            }
            Format::Table => print!("{}", table(&rows)),
        }
        outcome
    }
}

async fn remote(destination: &Destination) -> Result<Vec<Entry>> {
    match destination.bucket()? {
        Some(bucket) => Catalog::Bucket(bucket.into()).entries(|_| true).await,
        None => Ok(Vec::new()),
    }
}

impl Row {
    fn of(entry: Entry) -> Self {
        let manifest = entry.manifest();
        let named = entry.name.as_ref().map(|name| &name.member);
        let member = manifest.map(|it| &it.member).or(named);
        let time = entry.unix_s().map(|unix_s| timestamp(unix_s).to_string());

        Self {
            time: time.unwrap_or_default(),
            bytes: entry.bytes,
            member: member.cloned().unwrap_or_default(),
            cluster: entry.cluster().map(|cluster| cluster.uid),
            revision: entry.revision(),
            release: manifest.map(|it| it.release.clone()),
            encrypted: manifest.map(|it| it.encryption.is_some()),
            error: entry.header.as_ref().err().map(ToString::to_string),
            name: entry.file,
            location: entry.location,
        }
    }
}

fn table(rows: &[Row]) -> String {
    let cells = |row: &Row| {
        let revision = row
            .revision
            .map_or("-".to_owned(), |revision| revision.to_string());
        let encrypted = row
            .encrypted
            .map_or("-", |encrypted| if encrypted { "yes" } else { "no" });
        let error = row
            .error
            .as_ref()
            .map(|error| format!(" ({error})"))
            .unwrap_or_default();
        [
            row.time.clone(),
            size(row.bytes),
            revision,
            encrypted.to_owned(),
            format!("{}{error}", row.location),
        ]
    };
    titled_table(
        ["TIME", "SIZE", "REVISION", "ENCRYPTED", "BACKUP"],
        rows.iter().map(cells),
    )
}
