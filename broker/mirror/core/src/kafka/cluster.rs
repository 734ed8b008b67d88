//! Logging in, and the source's brokers, topics, settings and sizes.

use std::{collections::BTreeMap, ops::RangeInclusive, sync::Arc};

use bytes::{BufMut as _, Bytes};
use tidemark_protocol::{PartitionIndex, TopicId};

use super::{CLIENT_ID, Call, Fetch, Reader, ResponseError, Writer};

#[derive(Debug)]
pub struct ApiVersions;

/// The versions that a broker serves, by API key.
#[derive(Clone, Debug, Default)]
pub struct Versions {
    served: BTreeMap<i16, RangeInclusive<i16>>,
    /// Whether the broker lacks the version of `ApiVersions` that it was asked in.
    is_refusal: bool,
}

impl Versions {
    /// The highest version that both sides have.
    pub fn of<C: Call>(&self, call: &C) -> Option<i16> {
        let served = self.served.get(&C::KEY)?;
        let version = call.version_max().min(*served.end());
        (version >= *C::VERSIONS.start().max(served.start())).then_some(version)
    }

    /// After a request in version `asked`, the lower one in which the broker must be asked again.
    pub fn retry_in(&self, asked: i16) -> Option<i16> {
        // Before Kafka 2.4, a refusal does not list the versions.
        let version = self.of(&ApiVersions).filter(|it| *it < asked).unwrap_or(0);
        (self.is_refusal && asked > 0).then_some(version)
    }

    /// Says why [`Self::of`] has no version.
    pub fn lack<C: Call>(&self, call: &C) -> String {
        let range = |from: i16, to: i16| {
            if from == to { format!("version {from}") } else { format!("versions {from} to {to}") }
        };
        let needed = range(*C::VERSIONS.start(), call.version_max());
        let served = self.served.get(&C::KEY).map(|it| range(*it.start(), *it.end()));
        let served = served.unwrap_or_else(|| "no version".to_owned());
        format!("supports {served} of the request {}, and a mirror uses {needed}", C::NAME)
    }

    /// Whether the broker is Tidemark 0.2.0 or later. No Kafka has both of these versions of `Fetch`:
    /// 4.0 removed the first (KIP-896), and 4.1 added the second.
    pub fn is_tidemark(&self) -> bool {
        self.served.get(&Fetch::KEY).is_some_and(|it| it.contains(&0) && it.contains(&18))
    }

    /// Whether the client has to wait for the throttle time. Before Kafka 2.0, which added version 2 of
    /// `ApiVersions`, the broker has delayed its response by that time instead (KIP-219).
    pub fn throttles_clients(&self) -> bool {
        self.served.get(&ApiVersions::KEY).is_none_or(|it| *it.end() >= 2)
    }
}

impl Call for ApiVersions {
    const NAME: &'static str = "ApiVersions";
    const KEY: i16 = 18;
    const VERSIONS: RangeInclusive<i16> = 0..=3;
    const FLEXIBLE_FROM: i16 = 3;
    type Response = Versions;

    fn write(&self, out: &mut Writer) {
        if out.version >= 3 {
            out.string(CLIENT_ID);
            out.string(tidemark_protocol::release::VERSION);
        }
    }

    fn read(&self, response: &mut Reader) -> Result<Versions, ResponseError> {
        const UNSUPPORTED_VERSION: i16 = 35;
        let apis = |it: &mut Reader| it.array(|api| Ok((api.i16()?, api.i16()?..=api.i16()?)));
        match response.error(false) {
            Err(ResponseError::Refused(UNSUPPORTED_VERSION, _)) if response.version > 0 => {
                // A refusal is in version 0, but not every implementation keeps to that.
                response.is_flexible = false;
                let served = apis(response).unwrap_or_default().into_iter().collect();
                return Ok(Versions { served, is_refusal: true });
            }
            outcome => outcome?,
        }
        let served = apis(response)?.into_iter().collect();
        response.since(1, Reader::throttle)?;
        Ok(Versions { served, is_refusal: false })
    }
}

/// Names the SASL mechanism.
#[derive(Debug)]
pub struct SaslHandshake(pub &'static str);

impl Call for SaslHandshake {
    const NAME: &'static str = "SaslHandshake";
    const KEY: i16 = 17;
    const VERSIONS: RangeInclusive<i16> = 1..=1;
    type Response = ();

    fn write(&self, out: &mut Writer) {
        out.string(self.0);
    }

    fn read(&self, response: &mut Reader) -> Result<(), ResponseError> {
        response.error(false)
    }
}

/// One message of a SASL exchange, which may contain a password.
pub struct SaslAuthenticate(pub String);

impl std::fmt::Debug for SaslAuthenticate {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str(Self::NAME)
    }
}

impl Call for SaslAuthenticate {
    const NAME: &'static str = "SaslAuthenticate";
    const KEY: i16 = 36;
    const VERSIONS: RangeInclusive<i16> = 1..=1;
    type Response = Bytes;

    fn write(&self, out: &mut Writer) {
        out.length(Some(self.0.len()));
        out.put_slice(self.0.as_bytes());
    }

    fn read(&self, response: &mut Reader) -> Result<Bytes, ResponseError> {
        response.error(true)?;
        response.bytes()
    }
}

/// Asks for the brokers, and perhaps for all topics that the user may describe. It creates none.
#[derive(Clone, Copy, Debug)]
pub struct Metadata {
    with_topics: bool,
}

impl Metadata {
    pub const ALL: Self = Self { with_topics: true };
    pub const BROKERS: Self = Self { with_topics: false };
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SourceCluster {
    pub id: String,
    /// Host and port.
    pub brokers: BTreeMap<i32, (String, u16)>,
    pub topics: BTreeMap<Arc<str>, SourceTopic>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SourceTopic {
    /// `None` before Kafka 2.8.
    pub id: Option<TopicId>,
    pub is_internal: bool,
    /// By index.
    pub partitions: Vec<SourcePartition>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SourcePartition {
    /// Negative if there is none.
    pub leader: i32,
    /// Negative before Kafka 2.1.
    pub leader_epoch: i32,
}

impl Call for Metadata {
    const NAME: &'static str = "Metadata";
    const KEY: i16 = 3;
    const VERSIONS: RangeInclusive<i16> = 4..=12;
    const FLEXIBLE_FROM: i16 = 9;
    type Response = SourceCluster;

    fn write(&self, out: &mut Writer) {
        out.length((!self.with_topics).then_some(0));
        // No automatic creation, and no authorized operations.
        let flags = match out.version {
            ..=7 => 1,
            8..=10 => 3,
            _ => 2,
        };
        out.put_bytes(0, flags);
    }

    fn read(&self, response: &mut Reader) -> Result<SourceCluster, ResponseError> {
        response.throttle()?;
        let brokers = response.array(|broker| {
            let (id, host, port) = (broker.i32()?, broker.string()?, broker.i32()?);
            let _rack = broker.string()?;
            Ok((id, (host, port.try_into().unwrap_or(0))))
        })?;
        let (id, _controller) = (response.string()?, response.i32()?);
        let topics = response.array(topic)?.into_iter().flatten().collect();
        Ok(SourceCluster { id, brokers: brokers.into_iter().collect(), topics })
    }
}

/// `None` for a topic with an error, such as one that is being created.
fn topic(topic: &mut Reader) -> Result<Option<(Arc<str>, SourceTopic)>, ResponseError> {
    let (error, name) = (topic.i16()?, topic.string()?);
    let id = topic.since(10, Reader::id)?;
    let is_internal = topic.u8()? != 0;
    let mut partitions = topic.array(|partition| {
        let (_error, index) = (partition.i16()?, partition.index()?);
        let (leader, leader_epoch) = (partition.i32()?, partition.since(7, Reader::i32)?);
        // The replicas, the ISR, and the offline replicas.
        (0..2).try_for_each(|_| partition.skip_ids())?;
        partition.since(5, Reader::skip_ids)?;
        Ok((index, SourcePartition { leader, leader_epoch: leader_epoch.unwrap_or(-1) }))
    })?;
    let _operations = topic.since(8, Reader::i32)?;
    partitions.sort_by_key(|(index, _)| *index);
    let is_whole = partitions.iter().zip(0..).all(|((index, _), expected)| *index == expected);
    let is_usable = error == 0 && is_whole && !partitions.is_empty();
    let partitions = partitions.into_iter().map(|(_, state)| state).collect();
    let id = id.filter(|id| *id != TopicId::ZERO);
    Ok(is_usable.then(|| (name.into(), SourceTopic { id, is_internal, partitions })))
}

/// A request that a broker forwards to its active controller. The response is only its error code.
#[derive(Debug)]
pub struct DescribeQuorum;

impl Call for DescribeQuorum {
    const NAME: &'static str = "DescribeQuorum";
    const KEY: i16 = 55;
    const VERSIONS: RangeInclusive<i16> = 0..=1;
    const FLEXIBLE_FROM: i16 = 0;
    type Response = i16;

    fn write(&self, out: &mut Writer) {
        out.array(&["__cluster_metadata"], |out, topic| {
            out.string(topic);
            out.array(&[0], |out, partition| out.put_i32(*partition));
        });
    }

    fn read(&self, response: &mut Reader) -> Result<i16, ResponseError> {
        response.i16()
    }
}

/// Asks for the settings of topics, or of the broker that it is sent to.
#[derive(Debug)]
pub enum DescribeConfigs<'a> {
    Topics(&'a [Arc<str>]),
    Broker(i32),
}

/// An effective setting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    pub name: String,
    /// `None` if it is secret or unset.
    pub value: Option<String>,
    /// Whether it is set nowhere.
    pub is_default: bool,
    /// Whether a topic takes it from the settings of its broker or cluster.
    pub is_inherited: bool,
}

impl Call for DescribeConfigs<'_> {
    const NAME: &'static str = "DescribeConfigs";
    const KEY: i16 = 32;
    const VERSIONS: RangeInclusive<i16> = 0..=4;
    const FLEXIBLE_FROM: i16 = 4;
    /// By the resource's name: its settings, or an error code.
    type Response = Vec<(String, Result<Vec<Config>, i16>)>;

    fn write(&self, out: &mut Writer) {
        let resource = |out: &mut Writer, kind: u8, name: &str| {
            out.put_u8(kind);
            out.string(name);
            out.length(None);
        };
        match self {
            Self::Topics(names) => out.array(names, |out, name| resource(out, 2, name)),
            Self::Broker(id) => out.array(&[id], |out, id| resource(out, 4, &id.to_string())),
        }
        // No synonyms, and no documentation.
        let flags = usize::from(out.version >= 1) + usize::from(out.version >= 3);
        out.put_bytes(0, flags);
    }

    fn read(&self, response: &mut Reader) -> Result<Self::Response, ResponseError> {
        const OF_BROKERS: RangeInclusive<u8> = 2..=4;
        const DEFAULT_CONFIG: u8 = 5;
        response.throttle()?;
        response.array(|resource| {
            let (error, _message, _kind) = (resource.i16()?, resource.string()?, resource.u8()?);
            let name = resource.string()?;
            let configs = resource.array(|config| {
                let (name, value) = (config.string()?, config.nullable_string()?);
                let (_read_only, source, _sensitive) = (config.u8()?, config.u8()?, config.u8()?);
                let synonym = |it: &mut Reader| Ok((it.string()?, it.string()?, it.u8()?));
                config.since(1, |it| it.array(synonym))?;
                let _type_and_documentation = config.since(3, |it| Ok((it.u8()?, it.string()?)))?;
                // Version 0 has a flag in the place of the source.
                let is_default = source == if config.version == 0 { 1 } else { DEFAULT_CONFIG };
                let is_inherited = OF_BROKERS.contains(&source);
                Ok(Config { name, value, is_default, is_inherited })
            })?;
            Ok((name, if error == 0 { Ok(configs) } else { Err(error) }))
        })
    }
}

/// Asks a broker for the sizes of its replicas.
#[derive(Debug)]
pub struct DescribeLogDirs;

impl Call for DescribeLogDirs {
    const NAME: &'static str = "DescribeLogDirs";
    const KEY: i16 = 35;
    const VERSIONS: RangeInclusive<i16> = 0..=4;
    const FLEXIBLE_FROM: i16 = 2;
    /// Empty without the permission to describe the cluster.
    type Response = Vec<(String, Vec<(PartitionIndex, u64)>)>;

    fn write(&self, out: &mut Writer) {
        out.length(None);
    }

    fn read(&self, response: &mut Reader) -> Result<Self::Response, ResponseError> {
        response.throttle()?;
        let _error = response.since(3, Reader::i16)?;
        let partition = |partition: &mut Reader| {
            let size = (partition.index()?, partition.unsigned()?.unwrap_or(0));
            // Its lag, and whether it is a future replica.
            partition.skip(9).map(|()| size)
        };
        let dirs = response.array(|dir| {
            let (_error, _path) = (dir.i16()?, dir.string()?);
            let topics = dir.array(|topic| Ok((topic.string()?, topic.array(partition)?)))?;
            // The total and the usable bytes.
            dir.since(4, |it| it.skip(16)).map(|_| topics)
        })?;
        Ok(dirs.into_iter().flatten().collect())
    }
}
