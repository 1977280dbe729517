//! Timeouts, eviction and buffer limits of real connections.

use std::task::Waker;

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};

use super::*;
use crate::limits::PIECE_SIZE;
use crate::time::paused;
use crate::{NoMemory, ResponseBody};

const LIMITS: Limits = Limits {
    open_max: 2,
    per_source_max: 2,
    spare: 0,
    buffered_max: 1 << 20,
};
const SECOND: Duration = Duration::from_secs(1);
const TIMEOUTS: Timeouts = Timeouts {
    first_request: SECOND,
    idle: Some(SECOND),
    unread: Some(SECOND),
};

async fn ends(permit: &Arc<Permit>, within: Duration) -> bool {
    tokio::time::timeout(within, permit.clone().must_close(TIMEOUTS))
        .await
        .is_ok()
}

#[tokio::test]
async fn idle_connections_time_out_and_busy_ones_do_not() {
    let gate = Gate::new(LIMITS);
    let (silent, busy) = (gate.enter(None).unwrap(), gate.enter(None).unwrap());
    let request = busy.request();
    assert!(ends(&silent, 20 * SECOND).await);
    assert!(!ends(&busy, 2 * SECOND).await);
    drop(request);
    assert!(ends(&busy, 20 * SECOND).await);
}

#[tokio::test]
async fn a_new_connection_replaces_an_idle_one() {
    let gate = Gate::new(LIMITS);
    let (idle, busy) = (gate.enter(None).unwrap(), gate.enter(None).unwrap());
    let _request = busy.request();
    let forever = Timeouts {
        first_request: 100 * SECOND,
        ..TIMEOUTS
    };
    let mut evicted = std::pin::pin!(idle.clone().must_close(forever));
    let reconnect = async {
        loop {
            assert!(gate.enter(None).is_none(), "both sockets are still open");
            if tokio::time::timeout(SECOND / 100, &mut evicted)
                .await
                .is_ok()
            {
                return;
            }
        }
    };
    tokio::time::timeout(20 * SECOND, reconnect)
        .await
        .expect("the idle connection is evicted");
    drop(idle);

    assert!(gate.enter(None).unwrap().may_work());
}

/// A response body of one frame, as tonic and axum produce it.
struct Whole(Option<Bytes>);

impl Body for Whole {
    type Data = Bytes;
    type Error = std::convert::Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        Poll::Ready(self.0.take().map(|bytes| Ok(Frame::data(bytes))))
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.0.as_ref().map_or(0, Bytes::len) as u64)
    }
}

fn response(permit: &Arc<Permit>, size: usize) -> Result<ResponseBody<Whole>, NoMemory> {
    let mut context = Context::from_waker(Waker::noop());
    ResponseBody::new(
        Whole(Some(vec![7; size].into())),
        permit.request(),
        &mut context,
    )
}

fn read(response: &mut ResponseBody<Whole>) -> Option<Bytes> {
    let mut context = Context::from_waker(Waker::noop());
    match Pin::new(response).poll_frame(&mut context) {
        Poll::Ready(frame) => frame.map(|frame| frame.unwrap().into_data().unwrap()),
        Poll::Pending => panic!("the body is complete"),
    }
}

#[tokio::test]
async fn large_responses_are_split_and_arrive_unchanged() {
    let permit = Gate::new(LIMITS).enter(None).unwrap();
    for size in [0, 10, PIECE_SIZE, 3 * PIECE_SIZE + 5] {
        let mut response = response(&permit, size).unwrap();
        assert_eq!(response.size_hint().exact(), Some(size as u64));
        let mut got = 0;
        while !response.is_end_stream() {
            let Some(piece) = read(&mut response) else {
                break;
            };
            assert!(piece.len() <= PIECE_SIZE && piece.iter().all(|byte| *byte == 7));
            got += piece.len();
        }
        assert_eq!(got, size);
        assert!(read(&mut response).is_none());
    }
    assert_eq!(permit.buffers().total(), 0);
}

#[test]
fn unread_large_responses_are_limited_and_small_ones_are_not() {
    paused::run(async {
        let gate = Gate::new(LIMITS);
        let (slow, other) = (gate.enter(None).unwrap(), gate.enter(None).unwrap());
        let one = response(&slow, 4 << 20).expect("a single response of any size is allowed");
        assert_eq!(response(&slow, PIECE_SIZE + 1).err(), Some(NoMemory));
        assert!(response(&slow, PIECE_SIZE).is_ok());
        drop(one);
        assert!(response(&other, 1 << 20).is_ok());
        // A client that does not read at all is disconnected.
        let _unread = response(&slow, 1 << 20).unwrap();
        assert!(ends(&slow, 20 * SECOND).await);
    });
}

#[test]
fn a_large_response_is_served_at_the_expense_of_the_connection_that_holds_most() {
    paused::run(async {
        let gate = Gate::new(LIMITS);
        let (slow, other) = (gate.enter(None).unwrap(), gate.enter(None).unwrap());
        let _unread = response(&slow, 4 << 20).unwrap();

        assert!(response(&other, PIECE_SIZE + 1).is_ok());
        assert!(ends(&slow, Duration::ZERO).await);
    });
}
