//! Partitions that the Java layout declares in `partitionCount`, and that have no stream yet.

use alloc::vec::Vec;

use super::{Broker, PartitionReport, words};
use crate::driver::client::Error;
use crate::key;
use crate::op::OpError;
use crate::topic::MAX_PARTITIONS;

impl Broker {
    /// Adds an empty report for each declared partition that `found` lacks, and keeps `found` sorted.
    pub(super) async fn add_declared(&self, topic: &str, found: &mut Vec<PartitionReport>) -> Result<(), Error> {
        let command = words(["HGET", key::meta(topic).as_str(), "partitionCount"]);
        let declared = match self.read(command, |reply| Some(reply.view().as_int())).await {
            // A meta key of another type must not hide all topics.
            Err(Error::Op(OpError::Refused(_))) => None,
            other => other?,
        };
        let declared = declared.and_then(|count| u32::try_from(count).ok()).unwrap_or(0);
        for partition in 0..declared.min(MAX_PARTITIONS) {
            if let Err(at) = found.binary_search_by_key(&partition, |report| report.partition) {
                found.insert(at, PartitionReport { partition, length: 0, groups: Vec::new() });
            }
        }
        Ok(())
    }
}
