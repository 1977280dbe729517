//! Transactions of an API server in this process, as typed messages.
//!
//! They are the bulk of its calls, and gRPC's encoding and middleware would be most of what each
//! costs it. They reach the same handler as a call over gRPC, and count in the same metrics.

use futures::FutureExt as _;
use futures::future::BoxFuture;
use kontiki_api::etcdserverpb as pb;
use kontiki_api::etcdserverpb::kv_server::Kv as _;
use tonic::{Response, Status};

use super::offloading::TXN;
use super::{Edge, EdgeConfig, access};
use crate::error::WriteError;
use crate::member::{GroupCommit, Member};

/// The `Txn` of [`embedded_with_group_commit`](super::embedded_with_group_commit), without gRPC.
pub fn typed_txn(
    member: Member,
    config: EdgeConfig,
    group_commit: GroupCommit,
) -> impl Fn(pb::TxnRequest) -> BoxFuture<'static, Result<Response<pb::TxnResponse>, Status>> + Send + Sync
{
    let edge = Edge::new(member, config);
    let counting = edge.counting();

    move |txn| {
        let call = counting.start_typed(TXN, &txn);
        let request = access::embedded_request(txn, group_commit.clone());
        let edge = edge.clone();

        let answer = async move {
            if edge.member.lacks_data() {
                let caught_up = edge.member.await_data().await;
                caught_up.map_err(WriteError::NotApplied)?;
            }
            edge.txn(request).await
        };
        answer.inspect(|answer| call.finish_typed(answer)).boxed()
    }
}

#[cfg(test)]
mod tests {
    use kontiki_api::etcdserverpb::kv_client::KvClient;
    use tonic::Code;

    use super::*;
    use crate::edge::embedded;
    use crate::member::testing::{Alone, run, within};

    fn put(key: &'static str, value: Vec<u8>) -> pb::TxnRequest {
        let put = pb::PutRequest {
            key: key.into(),
            value: value.into(),
            ..Default::default()
        };
        pb::TxnRequest {
            success: vec![pb::RequestOp {
                request: Some(pb::request_op::Request::RequestPut(put)),
            }],
            ..Default::default()
        }
    }

    #[test]
    fn a_typed_transaction_is_applied_and_counted_like_one_over_grpc() {
        run(async {
            let Alone { member, .. } = &Alone::start().await;
            let mut grpc = KvClient::new(embedded(member.clone(), EdgeConfig::default()));
            let typed = typed_txn(member.clone(), EdgeConfig::default(), Default::default());
            let rpc = &member.metrics().rpc;
            let counts = || {
                [
                    rpc.handled(TXN, Code::Ok),
                    rpc.received_bytes.get(),
                    rpc.sent_bytes.get(),
                ]
            };

            let first = within(grpc.txn(put("a", vec![1]))).await.unwrap();
            let of_one = counts();
            let second = within(typed(put("b", vec![1]))).await.unwrap();

            let revisions = [first, second].map(|txn| txn.into_inner().header.unwrap().revision);
            assert_eq!(revisions, [2, 3]);
            assert_eq!(counts(), of_one.map(|count| 2 * count));
            member.shutdown().await;
        });
    }

    #[test]
    fn a_typed_transaction_above_the_size_limit_is_refused() {
        run(async {
            let Alone { member, .. } = &Alone::start().await;
            let config = EdgeConfig::default();
            let too_large = put("a", vec![0; config.max_request_bytes]);
            let typed = typed_txn(member.clone(), config, Default::default());

            let refusal = within(typed(too_large)).await.unwrap_err();

            assert_eq!(refusal.message(), "etcdserver: request is too large");
            assert_eq!(member.metrics().rpc.handled(TXN, refusal.code()), 1);
            member.shutdown().await;
        });
    }
}
