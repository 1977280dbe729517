//! The same rules over HTTP/1.1, for responses that send each frame as one chunk.

use http::HeaderMap;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::io::{BufReader, DuplexStream};

use super::*;
use crate::WholeChunks;

/// One connection, and the source of its current response.
struct Client {
    permit: Arc<Permit>,
    socket: BufReader<DuplexStream>,
    calls: mpsc::UnboundedSender<Frames>,
    server: mpsc::UnboundedSender<Bytes>,
}

impl Client {
    /// The socket holds `capacity` bytes.
    async fn connect(gate: &Arc<Gate>, capacity: usize) -> Self {
        let (near, far) = tokio::io::duplex(capacity);
        let permit = gate.enter(None).unwrap();
        let (calls, called) = mpsc::unbounded_channel();
        serve(far, permit.clone(), called);

        let mut client = Self {
            permit,
            socket: BufReader::new(near),
            calls,
            server: Frames::new().0,
        };
        client.request().await;
        client
    }

    async fn request(&mut self) {
        let (server, frames) = Frames::new();
        self.server = server;
        self.calls.send(frames).unwrap();

        let request = b"GET / HTTP/1.1\r\nhost: port\r\n\r\n";
        self.socket.write_all(request).await.unwrap();
        while self.line().await != "\r\n" {}
    }

    fn send(&self, size: usize) {
        self.server.send(vec![7; size].into()).unwrap();
    }

    async fn line(&mut self) -> String {
        let mut line = String::new();
        let read = timeout(DEADLINE, self.socket.read_line(&mut line));
        assert_ne!(read.await.unwrap().unwrap(), 0, "the connection has ended");
        line
    }

    /// Reads a chunk with a pause after each piece, and returns its size. `None` if the connection
    /// ends within it.
    async fn chunk(&mut self, pause: Duration) -> Option<usize> {
        let size = usize::from_str_radix(self.line().await.trim_end(), 16).unwrap();

        let mut data = vec![0; size];
        for piece in data.chunks_mut(PROGRESS_SIZE) {
            let read = timeout(DEADLINE, self.socket.read_exact(piece));
            read.await.unwrap().ok()?;
            sleep(pause).await;
        }
        assert!(data.iter().all(|byte| *byte == 7));
        assert_eq!(self.line().await, "\r\n");
        Some(size)
    }
}

fn serve(io: DuplexStream, permit: Arc<Permit>, called: mpsc::UnboundedReceiver<Frames>) {
    let chunks = WholeChunks::default();
    let io = chunks.below_http(io);

    let called = parking_lot::Mutex::new(called);
    let serving = permit.clone();
    let service = service_fn(move |_: Request<Incoming>| {
        let frames = called.lock().try_recv().unwrap();
        let context = &mut Context::from_waker(Waker::noop());
        let body = Call::List.body(frames, &serving, context).unwrap();
        let body = body.in_whole_chunks(chunks.clone(), &HeaderMap::new());
        std::future::ready(Ok::<_, Infallible>(Response::new(body)))
    });

    let connection = Connection::new(&crate::http_server(), io, service);
    let shut_down = Connection::graceful_shutdown;
    let never = CancellationToken::new();
    tokio::spawn(permit.drive_by(connection, shut_down, NEVER, never, DEADLINE));
}

/// Fills the budget with responses that nobody reads.
async fn stall(gate: &Arc<Gate>, count: usize) -> Vec<Client> {
    let mut clients = Vec::new();
    for _ in 0..count {
        let client = Client::connect(gate, PIECE_SIZE).await;
        client.send(MESSAGE);
        sleep(STALL_TIME_MIN / 4).await;
        clients.push(client);
    }
    clients
}

#[test]
fn frames_of_any_size_are_one_chunk_each_and_keep_their_order() {
    paused::run(async {
        let large = PIECE_SIZE + 1;
        let sizes = [1, large, 2 * PIECE_SIZE, PIECE_SIZE, 9, large];

        // The smallest socket takes even the line with the size in parts.
        for capacity in [3, PROGRESS_SIZE, MESSAGE] {
            let mut client = Client::connect(&gate(), capacity).await;
            for _ in 0..2 {
                sizes.into_iter().for_each(|size| client.send(size));
                // Ends the response.
                client.server = Frames::new().0;

                for size in sizes.into_iter().chain([0]) {
                    assert_eq!(client.chunk(Duration::ZERO).await, Some(size));
                }
                assert_eq!(client.permit.buffers().total(), 0);
                client.request().await;
            }
        }
    });
}

#[test]
fn an_unread_chunk_is_counted_and_its_eviction_ends_the_connection_within_it() {
    paused::run(async {
        let gate = gate();
        let mut first = stall(&gate, 1).await.remove(0);
        assert_eq!(first.permit.buffers().total(), MESSAGE);

        let _others = stall(&gate, CROWD).await;
        assert!(first.server.is_closed(), "it is freed before it is read");
        assert!(first.permit.buffers().total() <= BUDGET);
        assert_eq!(first.chunk(Duration::ZERO).await, None);
    });
}

#[test]
fn a_chunk_that_is_read_slowly_outlasts_stalled_ones() {
    paused::run(async {
        let gate = gate();
        let mut slow = Client::connect(&gate, PIECE_SIZE).await;
        slow.send(MESSAGE);

        let (size, stalled) = tokio::join!(slow.chunk(STALL_TIME_MIN / 4), stall(&gate, CROWD));
        assert_eq!(size, Some(MESSAGE));
        assert!(stalled[0].server.is_closed());
    });
}
