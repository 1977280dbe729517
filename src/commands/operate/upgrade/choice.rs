//! `--only` and `--skip`: which machines the operator wants upgraded.

use anyhow::{Result, ensure};

#[derive(clap::Args, Clone, Debug, Default)]
#[group(skip)]
pub struct Choice {
    /// Upgrade only the machines of these servers or nodes, separated by commas.
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    pub only: Vec<String>,
    /// Leave out the machines of these servers or nodes, which may be down.
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    pub skip: Vec<String>,
}

impl Choice {
    /// Fails if a flag has a name that no server or node has.
    pub fn check(&self, known: &[&str]) -> Result<()> {
        for (flag, names) in [("--only", &self.only), ("--skip", &self.skip)] {
            for name in names {
                ensure!(
                    known.contains(&name.as_str()),
                    "{flag}: no server or node is named {name:?}"
                );
            }
        }
        Ok(())
    }

    /// Whether the machine is chosen whose server and node have these names.
    pub fn includes(&self, names: &[&str]) -> bool {
        let lists = |list: &[String]| list.iter().any(|name| names.contains(&name.as_str()));
        !lists(&self.skip) && (self.only.is_empty() || lists(&self.only))
    }
}
