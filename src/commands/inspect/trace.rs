//! `kontiki trace`: draws where the time of a pod's start went.

use anyhow::Result;
use kontiki_admin::api::Access;
use kontiki_admin::net;
use kontiki_admin::trace::{Stage, stages};
use kontiki_rules::text::escaped;
use kontiki_scheduler::io::read_pod;

use super::why;

const CHART_WIDTH: f64 = 40.0;

#[derive(clap::Subcommand, Clone, Debug)]
pub enum Arguments {
    /// The stages of a pod's start.
    Pod {
        /// Name of the pod.
        pod: String,
        #[command(flatten)]
        access: Access,
    },
}

pub fn run(Arguments::Pod { pod, access }: &Arguments) -> Result<()> {
    net::current_thread()?.block_on(async {
        let (client, namespace) = access.connect().await?;
        let pod = read_pod(&client, &namespace, pod)
            .await
            .map_err(why::plain)?;
        println!("{}", draw(&stages(&client, &pod).await?));
        Ok(())
    })
}

/// A line for each stage, with a bar for the time since the previous one.
fn draw(stages: &[Stage]) -> String {
    let ms = |index: usize| stages[index].1.duration_since(stages[0].1).as_millis_f64();
    let column = |index| (ms(index) / ms(stages.len() - 1) * CHART_WIDTH).min(CHART_WIDTH) as usize;
    let width = stages
        .iter()
        .map(|(stage, _)| stage.len())
        .max()
        .unwrap_or(0);

    let line = |index: usize| {
        let start = column(index.saturating_sub(1));
        let bar = "█".repeat(column(index).saturating_sub(start));
        format!(
            "{:width$} {:>9.1} ms {:start$}{bar}▏",
            escaped(&stages[index].0),
            ms(index),
            ""
        )
    };
    (0..stages.len()).map(line).collect::<Vec<_>>().join("\n")
}
