//! `kontiki dev envtest`: a directory in which controller-runtime's envtest finds Kontiki.
//!
//! envtest runs `etcd` and `kube-apiserver` from KUBEBUILDER_ASSETS. Under these names, this program
//! takes their flags.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use kontiki_admin::text::print;

use super::ready::say;
use crate::commands::run::kube_apiserver;

pub fn prepare(dir: &Path) -> Result<()> {
    let program = std::env::current_exe().context("cannot locate this program's executable")?;
    let mut links = vec![("etcd", program.clone()), (kube_apiserver::NAME, program)];

    let dir = std::path::absolute(dir)?;
    let path = std::env::var_os("PATH").unwrap_or_default();
    let elsewhere =
        std::env::split_paths(&path).filter(|listed| listed.is_absolute() && *listed != dir);
    match elsewhere
        .map(|listed| listed.join("kubectl"))
        .find(|kubectl| kubectl.is_file())
    {
        Some(kubectl) if !dir.join("kubectl").exists() => links.push(("kubectl", kubectl)),
        Some(_) => {}
        None => say("kubectl is not on PATH: only suites that call it need it"),
    }

    for (name, _) in &links {
        let link = dir.join(name);
        ensure!(
            link.is_symlink() || !link.exists(),
            "{} exists: choose a directory of its own",
            link.display()
        );
    }

    std::fs::create_dir_all(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
    for (name, target) in links {
        // Another suite may be starting from the same directory.
        let next = dir.join(format!(".{name}.{}", std::process::id()));
        std::os::unix::fs::symlink(target, &next)
            .and_then(|()| std::fs::rename(&next, dir.join(name)))
            .with_context(|| format!("cannot create {}", dir.join(name).display()))?;
    }

    print(format_args!("{}\n", dir.display()));
    Ok(())
}
