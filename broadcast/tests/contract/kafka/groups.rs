//! What Kafka's own tools show of subscribers.

use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer};
use rdkafka::{Offset, TopicPartitionList};

use super::{Kafka, open_patiently};
use crate::recorder::Recorder;
use crate::rig::{Rig, blocking, unique_name};

/// The node is shared, so this also covers the subscribers of the tests that ran before.
#[tokio::test(flavor = "multi_thread")]
async fn kafkas_tools_show_no_group_and_no_committed_offset() {
    let (rig, name) = (Kafka::start().await, unique_name());
    let channel = open_patiently(&rig.direct_url().unwrap(), &name).await;
    let (mut stopped, mut live) = (Recorder::subscribe(&channel).await, Recorder::subscribe(&channel).await);
    channel.publish("a").await.unwrap();
    stopped.expect(["a"]).await;
    live.expect(["a"]).await;

    // One commit by another client proves that the tools show commits.
    let control: BaseConsumer = rig.foreign_client().set("group.id", "control").create().unwrap();
    let mut offsets = TopicPartitionList::new();
    offsets.add_partition_offset(&name, 0, Offset::Offset(1)).unwrap();
    blocking(|| control.commit(&offsets, CommitMode::Sync)).unwrap();
    stopped.subscription.stop().await;

    assert_eq!(rig.tool("consumer.group.ConsumerGroupCommand", "--list"), "control\n");
    assert_eq!(rig.tool("GetOffsetShell", "--topic __consumer_offsets"), "__consumer_offsets:0:1\n");
}
