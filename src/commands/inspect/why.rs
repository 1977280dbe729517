//! `kontiki why`: explains where the scheduler can place a pod.

use anyhow::{Result, anyhow};
use k8s_openapi::api::core::v1::Pod;
use kontiki_admin::api::Access;
use kontiki_admin::net;
use kontiki_rules::text::escaped;
use kontiki_scheduler::explain::explain;
use kontiki_scheduler::io::{read_cluster, read_pod};

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
pub struct Arguments {
    /// Name of the pod.
    pod: String,
    #[command(flatten)]
    access: Access,
}

impl Arguments {
    pub async fn fetch(&self) -> Result<(kube::Client, Pod)> {
        let (client, namespace) = self.access.connect().await?;
        let pod = read_pod(&client, &namespace, &self.pod)
            .await
            .map_err(plain)?;
        Ok((client, pod))
    }
}

pub fn run(arguments: &Arguments) -> Result<()> {
    net::current_thread()?.block_on(async {
        let (client, pod) = arguments.fetch().await?;
        let mut cluster = read_cluster(&client).await.map_err(plain)?;
        println!("{}", explain(&mut cluster, &pod));
        Ok(())
    })
}

/// Only the API server's message, without the whole Status.
pub fn plain(error: kube::Error) -> anyhow::Error {
    match error {
        kube::Error::Api(status) => anyhow!(escaped(&status.message).into_owned()),
        other => other.into(),
    }
}
