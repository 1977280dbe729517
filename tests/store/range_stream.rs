//! Sorted streams, for which etcd is no oracle: it refuses them, or sorts each part by itself.

use futures::TryStreamExt;
use kontiki_api::etcdserverpb as pb;
use kontiki_api::etcdserverpb::kv_client::KvClient;
use prost::Message;

use crate::support::store::StoreCluster;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_parts_of_a_stream_add_up_to_the_range_in_every_order() {
    let cluster = StoreCluster::start_with(1, &["--max-request-bytes=1000"]).await;
    let mut client = KvClient::new(cluster.channel(0));
    for number in 0..50_u32 {
        let put = pb::PutRequest {
            key: format!("k{}", number * 7 % 31).into(),
            value: format!("{:300}", number * 11 % 17).into(),
            ..Default::default()
        };
        client.put(put).await.unwrap();
    }

    let sorts = (0..3).flat_map(|order| (0..5).map(move |target| (order, target)));
    for (sort_order, sort_target) in sorts {
        for limit in [0, 20] {
            let request = pb::RangeRequest {
                key: "k".into(),
                range_end: "l".into(),
                sort_order,
                sort_target,
                limit,
                ..Default::default()
            };
            let whole = client.range(request.clone()).await.unwrap().into_inner();
            let parts = client.range_stream(request.clone()).await.unwrap();
            let parts: Vec<_> = parts.into_inner().try_collect().await.unwrap();

            // Decoding concatenated messages merges them.
            let bytes: Vec<u8> = parts.iter().flat_map(Message::encode_to_vec).collect();
            let merged = pb::RangeStreamResponse::decode(&bytes[..]).unwrap();
            assert_eq!(merged.range_response, Some(whole), "{request:?}");
            assert!(parts.len() > 1, "{request:?}");
        }
    }
}
