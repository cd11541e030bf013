//! Many puts over one stream, as a program with many callers sends them. Each behaves like a single put.

use futures::future::join_all;
use quorate_proto::error::ErrorCode;
use quorate_proto::kv_client::KvClient;
use quorate_proto::put_client::PutClient;
use quorate_proto::{PutRequest, RequestId, WriteOptions};
use quorate_transport::{ClusterSecret, SecretInterceptor};
use tonic::transport::Endpoint;

use crate::cluster::rig::Cluster;

async fn putter(cluster: &Cluster, at: usize) -> PutClient {
    let secret = std::fs::read_to_string(cluster.data(at).join("secret")).unwrap();
    let address = format!("http://127.0.0.1:{}", cluster.members[at].grpc);
    let channel = Endpoint::from_shared(address).unwrap().connect().await.unwrap();
    let secret = SecretInterceptor::new(ClusterSecret::new(&secret).unwrap());
    PutClient::open(&mut KvClient::with_interceptor(channel, secret)).await.unwrap()
}

fn put(key: &str, value: &str) -> PutRequest {
    PutRequest { key: key.to_owned().into(), value: value.to_owned().into(), ..PutRequest::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn puts_of_one_stream_are_decided_each_on_its_own_whichever_node_takes_them() {
    let mut cluster = Cluster::formed(3);
    let leader = cluster.leader(0).unwrap();
    for at in [leader, (leader + 1) % 3] {
        let putter = putter(&cluster, at).await;
        let key = |n: usize| format!("{at}/{n}");
        let done = join_all((0..300).map(|n| {
            let putter = putter.clone();
            let key = key(n);
            async move { putter.put(put(&key, &format!("value {n}"))).await }
        }));
        assert!(done.await.iter().all(Result::is_ok));
        for n in [0, 150, 299] {
            assert_eq!(cluster.get((at + 1) % 3, &key(n)), format!("value {n}"));
        }

        // A refused put does not affect the puts before and after it.
        let only_new = PutRequest { if_revision: Some(0), ..put(&key(0), "never") };
        let (before, refused, after) = tokio::join!(
            putter.put(put(&key(1), "before")),
            putter.put(only_new),
            putter.put(put(&key(2), "after"))
        );
        assert_eq!(refused.unwrap_err().code, ErrorCode::StaleRevision);
        assert!(before.is_ok() && after.is_ok());
        assert_eq!(cluster.get(at, &key(0)), "value 0");

        // A put that is repeated with the same request id gets the first response, and is not applied again.
        let request = RequestId { client: format!("a-test-{at}"), sequence: 1, settled: 0 };
        let options = Some(WriteOptions { request: Some(request), ..WriteOptions::default() });
        let first = PutRequest { options, ..put(&key(3), "once") };
        let revision = putter.put(first.clone()).await.unwrap();
        putter.put(put(&key(3), "later")).await.unwrap();
        assert_eq!(putter.put(first).await, Ok(revision));
        assert_eq!(cluster.get(at, &key(3)), "later");
    }

    let putter = putter(&cluster, leader).await;
    cluster.kill(leader);
    assert_eq!(putter.put(put("dead", "?")).await.unwrap_err().code, ErrorCode::Unknown);
}
