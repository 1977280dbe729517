//! Framing: `length u32 | tag u8 | number u64 | body`, little endian. `length` does not include
//! itself.

use std::io;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use prometheus::IntCounter;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::mpsc;

use crate::limits::PEER_FRAME_BYTES_MAX;
use crate::metrics::PeerTraffic;

const HEADER: usize = 13;
/// Larger bodies are written directly; smaller frames are copied into one write.
const GATHER_MAX: usize = 32 << 10;
/// Size of the read buffer. Every frame taken from it keeps all of it alive, so a new one is
/// allocated only when less than [`READ_LEAST`] is left.
const READ_CHUNK: usize = 64 << 10;
const READ_LEAST: usize = 4 << 10;

/// A call or a response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Frame {
    pub(super) tag: u8,
    pub(super) number: u64,
    pub(crate) body: Bytes,
}

impl Frame {
    /// Encoded size.
    pub(super) fn wire_bytes(&self) -> u64 {
        (HEADER + self.body.len()) as u64
    }
}

/// Reads frames from a stream.
pub(crate) struct FrameReader<R> {
    stream: R,
    buffer: BytesMut,
    /// The size of the latest read, until it has been reported as a part.
    unreported_bytes: u64,
    /// Counts bytes as they arrive, which on a slow link is long before their frame is complete.
    received: IntCounter,
}

impl<R: AsyncRead + Unpin> FrameReader<R> {
    pub(crate) fn new(stream: R, traffic: &PeerTraffic) -> Self {
        Self {
            stream,
            buffer: BytesMut::new(),
            unreported_bytes: 0,
            received: traffic.received_bytes.clone(),
        }
    }

    /// The next frame, or `None` at the end of the stream. Whenever some of the frame has arrived,
    /// but not all, it calls `on_part` with the size of that read. Cancel safe.
    pub(crate) async fn next(&mut self, mut on_part: impl FnMut(u64)) -> io::Result<Option<Frame>> {
        loop {
            if let Some(frame) = take(&mut self.buffer)? {
                return Ok(Some(frame));
            }
            let bytes = std::mem::take(&mut self.unreported_bytes);
            if bytes > 0 && !self.buffer.is_empty() {
                on_part(bytes);
            }

            if self.buffer.capacity() - self.buffer.len() < READ_LEAST {
                self.buffer.reserve(READ_CHUNK);
            }
            let read = self.stream.read_buf(&mut self.buffer).await?;
            if read == 0 {
                return if self.buffer.is_empty() {
                    Ok(None)
                } else {
                    Err(io::ErrorKind::UnexpectedEof.into())
                };
            }
            self.unreported_bytes = read as u64;
            self.received.inc_by(read as u64);
        }
    }
}

fn take(buffer: &mut BytesMut) -> io::Result<Option<Frame>> {
    if buffer.len() < HEADER {
        return Ok(None);
    }

    let length = u32::from_le_bytes(buffer[..4].try_into().expect("four bytes")) as usize;
    // The length comes from the network, so it is checked before memory is reserved for it.
    if !(HEADER - 4..=PEER_FRAME_BYTES_MAX).contains(&length) {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            format!("invalid frame length {length}"),
        ));
    }

    if buffer.len() < 4 + length {
        buffer.reserve(4 + length - buffer.len());
        return Ok(None);
    }

    let mut frame = buffer.split_to(4 + length).freeze();
    frame.advance(4);
    Ok(Some(Frame {
        tag: frame.get_u8(),
        number: frame.get_u64_le(),
        body: frame,
    }))
}

/// Writes queued frames until the queue closes, coalescing those that are waiting.
pub(super) async fn write_frames<W: AsyncWrite + Unpin>(
    mut stream: W,
    mut queue: mpsc::Receiver<Frame>,
) -> io::Result<()> {
    let mut out = BytesMut::new();
    while let Some(mut frame) = queue.recv().await {
        loop {
            out.put_u32_le((HEADER - 4 + frame.body.len()) as u32);
            out.put_u8(frame.tag);
            out.put_u64_le(frame.number);

            if frame.body.len() <= GATHER_MAX {
                out.extend_from_slice(&frame.body);
            } else {
                stream.write_all(&out).await?;
                out.clear();
                stream.write_all(&frame.body).await?;
            }
            match queue.try_recv() {
                Ok(next) if out.len() < GATHER_MAX => frame = next,
                Ok(next) => {
                    stream.write_all(&out).await?;
                    out.clear();
                    frame = next;
                }
                Err(_) => break,
            }
        }

        stream.write_all(&out).await?;
        out.clear();
        // TLS keeps what the socket has no room for until the next write, which may wait for the
        // answer to this one.
        stream.flush().await?;
    }
    stream.shutdown().await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bytes_of_a_frame_never_change() {
        let bytes = b"\x0c\0\0\0\x07\x09\0\0\0\0\0\0\0put";
        let frame = Frame {
            tag: 7,
            number: 9,
            body: Bytes::from_static(b"put"),
        };
        assert_eq!(take(&mut bytes[..].into()).unwrap(), Some(frame));
    }

    #[tokio::test]
    async fn frames_of_all_sizes_round_trip_in_order() {
        let (near, far) = tokio::io::duplex(1000);
        let (queue, frames) = mpsc::channel(100);
        let sizes = [0, 1, 999, GATHER_MAX, GATHER_MAX + 1, 3, 200_000];
        let writer = tokio::spawn(write_frames(near, frames));
        for (number, size) in sizes.into_iter().enumerate() {
            let body = Bytes::from(vec![number as u8; size]);
            queue
                .send(Frame {
                    tag: 7,
                    number: number as u64,
                    body,
                })
                .await
                .unwrap();
        }
        drop(queue);
        let mut reader = FrameReader::new(far, &PeerTraffic::default());
        for (number, size) in sizes.into_iter().enumerate() {
            let frame = reader.next(drop).await.unwrap().unwrap();
            assert_eq!(
                (frame.tag, frame.number, frame.body.len()),
                (7, number as u64, size)
            );
            assert!(frame.body.iter().all(|byte| *byte == number as u8));
        }
        assert_eq!(reader.next(drop).await.unwrap(), None);
        writer.await.unwrap().unwrap();
    }

    #[tokio::test]
    async fn the_last_frame_does_not_stay_in_a_buffer() {
        let (near, far) = tokio::io::duplex(1000);
        let (queue, frames) = mpsc::channel(1);
        tokio::spawn(write_frames(tokio::io::BufWriter::new(near), frames));
        queue
            .send(Frame {
                tag: 7,
                number: 1,
                body: Bytes::new(),
            })
            .await
            .unwrap();
        let mut reader = FrameReader::new(far, &PeerTraffic::default());

        assert!(
            tokio::time::timeout(std::time::Duration::from_secs(60), reader.next(drop))
                .await
                .is_ok()
        );
    }

    #[tokio::test]
    async fn an_oversized_frame_is_rejected() {
        let bytes = u32::MAX.to_le_bytes().to_vec();
        let mut reader = FrameReader::new(
            std::io::Cursor::new([bytes, vec![0; 20]].concat()),
            &PeerTraffic::default(),
        );
        assert_eq!(
            reader.next(drop).await.unwrap_err().kind(),
            io::ErrorKind::InvalidData
        );
    }
}
