//! What a member does about its size without being asked.

use kontiki_api::etcdserverpb as pb;

use super::{Cluster, run, until, within};
use crate::command::Command;
use crate::ids::MemberId;
use crate::member::Member;

const ID: MemberId = MemberId(1);

/// Puts a MiB that does not compress.
async fn put_large(member: &Member, key: &'static str) {
    let mut value = vec![0; 1 << 20];
    aws_lc_rs::rand::fill(&mut value).unwrap();
    let put = pb::PutRequest {
        key: key.into(),
        value: value.into(),
        ..Default::default()
    };
    within(member.propose(Command::Put(put))).await.unwrap();
}

#[test]
fn a_few_large_records_leave_the_disk_after_a_compaction() {
    run(async {
        let cluster = Cluster::start(1).await;
        let member = cluster.any();
        for _ in 0..12 {
            put_large(member, "k").await;
        }

        let dir = cluster.config(ID).data_dir.join("member/state/db.1");
        let tables_mib = || {
            let files = std::fs::read_dir(&dir).unwrap().flatten();
            files
                .filter_map(|file| Some(file.metadata().ok()?.len()))
                .sum::<u64>()
                >> 20
        };
        until(async || tables_mib() >= 6).await;

        let request = pb::CompactionRequest {
            revision: member.reader().revision().0,
            physical: false,
        };
        within(member.propose(Command::Compact(request)))
            .await
            .unwrap();
        until(async || tables_mib() <= 1).await;
        member.shutdown().await;
    });
}

#[test]
fn growth_and_prefixes_include_past_revisions() {
    run(async {
        let cluster = Cluster::start(1).await;
        let member = cluster.any();
        for key in ["b/1", "b/1", "a/1"] {
            put_large(member, key).await;
        }

        until(async || member.usage().prefixes.len() == 2).await;
        let usage = member.overview().usage;
        let sizes = usage
            .prefixes
            .iter()
            .map(|it| (it.name.as_str(), it.bytes >> 20));
        assert_eq!(Vec::from_iter(sizes), [("b/", 2), ("a/", 1)]);
        assert_eq!(usage.growth_bytes >> 20, 3);
        member.shutdown().await;
    });
}
