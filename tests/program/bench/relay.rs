//! A relay in front of a member that slows the requests of loads, where no metric shows it.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, mpsc};
use std::thread;
use std::time::{Duration, Instant};

/// The keys of all loads begin like this.
const LOAD_KEY: &[u8] = b"bench/";

#[derive(Default)]
struct Link {
    /// Each connection that carries a load takes the next of these, in a circle.
    delays_ms: Vec<u64>,
    loads: usize,
    /// All connections share the bandwidth.
    time_per_byte: Duration,
    busy_until: Option<Instant>,
}

/// Returns the URL at which each run of a single client has the next of these delays.
pub fn delayed(url: &str, delays_ms: &[u64]) -> String {
    let delays_ms = delays_ms.to_vec();
    listen(
        url,
        Link {
            delays_ms,
            ..Link::default()
        },
    )
}

/// Returns the URL at which the loads can send only so many bytes a second.
pub fn throttled(url: &str, bytes_per_s: u32) -> String {
    let link = Link {
        delays_ms: vec![0],
        time_per_byte: Duration::from_secs(1) / bytes_per_s,
        ..Link::default()
    };
    listen(url, link)
}

/// The threads end with the test's process.
fn listen(url: &str, link: Link) -> String {
    let target = url.trim_start_matches("http://").to_owned();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();

    let link = Arc::new(Mutex::new(link));
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            if let Ok(server) = TcpStream::connect(&target) {
                relay(client, server, link.clone());
            }
        }
    });
    format!("http://{address}")
}

fn relay(mut client: TcpStream, mut server: TcpStream, link: Arc<Mutex<Link>>) {
    client.set_nodelay(true).unwrap();
    server.set_nodelay(true).unwrap();

    let mut from_server = server.try_clone().unwrap();
    let mut to_client = client.try_clone().unwrap();
    thread::spawn(move || std::io::copy(&mut from_server, &mut to_client));

    let (under_way, arrivals) = mpsc::channel::<(Instant, Vec<u8>)>();
    thread::spawn(move || {
        for (arrival, bytes) in arrivals {
            thread::sleep(arrival.saturating_duration_since(Instant::now()));
            let _ = server.write_all(&bytes);
        }
        server.shutdown(Shutdown::Both)
    });

    thread::spawn(move || {
        let mut delay = None;
        let mut buffer = [0; 16 << 10];
        while let Ok(size @ 1..) = client.read(&mut buffer) {
            let bytes = buffer[..size].to_vec();
            let mut link = link.lock().unwrap();
            if delay.is_none() && bytes.windows(LOAD_KEY.len()).any(|it| it == LOAD_KEY) {
                delay = Some(link.next_delay());
            }

            let arrival = delay.map_or_else(Instant::now, |delay| link.send(size) + delay);
            let _ = under_way.send((arrival, bytes));
        }
    });
}

impl Link {
    fn next_delay(&mut self) -> Duration {
        self.loads += 1;
        Duration::from_millis(self.delays_ms[(self.loads - 1) % self.delays_ms.len()])
    }

    /// Returns when the last of the bytes has left.
    fn send(&mut self, bytes: usize) -> Instant {
        let now = Instant::now();
        let start = self.busy_until.map_or(now, |busy| busy.max(now));
        *self
            .busy_until
            .insert(start + self.time_per_byte * bytes as u32)
    }
}
