//! Measures the path to one machine, and its clock, through a TLS port of any release.
//!
//! Firewalls drop pings, and a handshake needs large packets itself. So a probe is an unfinished TLS
//! record of a chosen size, and then the end of the stream. The other side closes the connection
//! once it has read that end, which TCP delivers only after everything before it.

use std::io;
use std::time::Duration;

use anyhow::{Context as _, Result};
use k8s_openapi::jiff::Timestamp;
use k8s_openapi::jiff::fmt::rfc2822::DateTimeParser;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;

use crate::commands::inspect::status::survey::{client, connect};

const PACKET_BYTES_MIN: usize = 576;
/// Common MTUs. TCP splits a probe that is larger than the MTU that it knows of.
const PACKET_BYTES: [usize; 10] = [
    1000,
    1200,
    1280,
    1300,
    1360,
    1400,
    1420,
    1450,
    1500,
    PACKET_BYTES_MAX,
];
const PACKET_BYTES_MAX: usize = 9216;
/// The header of a handshake record of 16 KiB, which no probe fills.
const RECORD_HEADER: [u8; 5] = [22, 3, 1, 0x40, 0];
/// The size of the header with the timestamp option.
const TCP_HEADER_BYTES: usize = 32;
/// Below the time after which servers close a connection without a handshake.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
const CLOCK_TIMEOUT: Duration = Duration::from_secs(5);

pub struct Probed {
    pub name: String,
    pub path: Path,
}

pub enum Path {
    /// Not even small packets get an answer.
    Closed(io::Error),
    BlackHole {
        passing_bytes: usize,
    },
    /// The path is open. The number has the seconds by which the machine's clock is certainly
    /// ahead, or behind if negative.
    Open {
        ahead_s: Result<i64>,
    },
}

pub async fn probe(name: String, config: kube::Config) -> Probed {
    let path = match find_black_hole(&config.cluster_url.to_string()).await {
        Err(error) => Path::Closed(error),
        Ok(Some(passing_bytes)) => Path::BlackHole { passing_bytes },
        Ok(None) => Path::Open {
            ahead_s: compare_clock(config).await,
        },
    };
    Probed { name, path }
}

/// The largest size that passes, if a larger one does not.
async fn find_black_hole(url: &str) -> io::Result<Option<usize>> {
    if passes(url, PACKET_BYTES_MAX).await? {
        return Ok(None);
    }

    let mut passing = PACKET_BYTES_MIN;
    for bytes in PACKET_BYTES {
        if !passes(url, bytes).await? {
            // The size is to blame only if a smaller one still passes.
            return if passes(url, passing).await? {
                Ok(Some(passing))
            } else {
                Err(io::Error::other(
                    "it accepts connections, but reads nothing",
                ))
            };
        }
        passing = bytes;
    }
    Ok(None)
}

async fn passes(url: &str, packet_bytes: usize) -> io::Result<bool> {
    let mut stream = connect(url).await?;
    let ip_header_bytes = if stream.peer_addr()?.is_ipv4() {
        20
    } else {
        40
    };
    let mut record = RECORD_HEADER.to_vec();
    record.resize(packet_bytes - ip_header_bytes - TCP_HEADER_BYTES, 0);

    let exchange = async {
        stream.write_all(&record).await?;
        stream.shutdown().await?;
        stream.read(&mut [0]).await
    };
    match timeout(PROBE_TIMEOUT, exchange).await {
        Ok(answered) => answered.map(|_| true),
        Err(_) => Ok(false),
    }
}

async fn compare_clock(config: kube::Config) -> Result<i64> {
    let client = client(config)?;
    let request = http::Request::get("/version").body(Vec::new().into())?;

    let before_s = Timestamp::now().as_second();
    let response = timeout(CLOCK_TIMEOUT, client.send(request)).await.ok();
    let after_s = Timestamp::now().as_second();

    let response = response.context("no answer, as if large packets from there were lost")??;
    let date = response
        .headers()
        .get(http::header::DATE)
        .context("its answer has no date")?;
    let there_s = DateTimeParser::new()
        .parse_timestamp(date.as_bytes())
        .ok()
        .context("its answer has an invalid date")?
        .as_second();

    // The date was written between the two readings, so only its distance from them is skew.
    Ok(there_s - there_s.max(before_s).min(after_s))
}
