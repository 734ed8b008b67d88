//! Protobuf for tonic, with limits: an empty record has two bytes on the wire, and takes a hundred times
//! that in memory.

use std::marker::PhantomData;

use bytes::{Buf as _, Bytes};
use prost::{Message, encoding::decode_varint};
use tonic::{
    Status,
    codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder},
};

use crate::{
    ApiError, REQUEST_BYTES_MAX,
    messages::{
        AcknowledgeRequest, AlterTopicRequest, CommitRequest, ConsumeRequest, CreateTopicRequest,
        Empty, FetchRequest, Name, ProduceRequest, ReceiveRequest, SeekGroupRequest,
        SubscribeRequest,
    },
    produce::{HEADERS_MAX, RECORDS_MAX, too_many},
};

/// The field numbers of `ProduceRequest.records` and `Record.headers`.
const RECORDS: u64 = 2;
const HEADERS: u64 = 3;

/// A request. Only one with records needs to be large.
pub(crate) trait Bounded: Message + Default + 'static {
    const BYTES_MAX: usize = 512 << 10;

    /// Looks at a message before it is decoded.
    fn check(_bytes: &[u8]) -> Result<(), ApiError> {
        Ok(())
    }
}

impl Bounded for AcknowledgeRequest {}
impl Bounded for AlterTopicRequest {}
impl Bounded for CommitRequest {}
impl Bounded for ConsumeRequest {}
impl Bounded for CreateTopicRequest {}
impl Bounded for Empty {}
impl Bounded for FetchRequest {}
impl Bounded for Name {}
impl Bounded for ReceiveRequest {}
impl Bounded for SeekGroupRequest {}
impl Bounded for SubscribeRequest {}

impl Bounded for ProduceRequest {
    const BYTES_MAX: usize = REQUEST_BYTES_MAX;

    fn check(bytes: &[u8]) -> Result<(), ApiError> {
        let (mut records, mut headers) = (0, 0);
        let is_well_formed = each_field(bytes, RECORDS, &mut |record| {
            records += 1;
            each_field(record, HEADERS, &mut |_| {
                headers += 1;
                Some(())
            })
        });
        is_well_formed.ok_or_else(|| ApiError::invalid("the message is not a ProduceRequest"))?;
        if records > RECORDS_MAX || headers > HEADERS_MAX { Err(too_many()) } else { Ok(()) }
    }
}

/// Visits the length-delimited fields with this number. `None`: the message is malformed, or has a group.
fn each_field(
    mut bytes: &[u8],
    number: u64,
    visit: &mut impl FnMut(&[u8]) -> Option<()>,
) -> Option<()> {
    while !bytes.is_empty() {
        let key = decode_varint(&mut bytes).ok()?;
        let length = match key & 7 {
            0 => decode_varint(&mut bytes).ok().map(|_| 0)?,
            1 => 8,
            2 => decode_varint(&mut bytes).ok()?.try_into().ok()?,
            5 => 4,
            _ => return None,
        };
        let value = bytes.split_off(..length)?;
        if key == number << 3 | 2 {
            visit(value)?;
        }
    }
    Some(())
}

pub(crate) fn decode<I: Bounded>(bytes: Bytes) -> Result<I, ApiError> {
    I::check(&bytes)?;
    I::decode(bytes).map_err(|error| ApiError::invalid(error.to_string()))
}

pub(super) struct Protobuf<I, O>(PhantomData<fn(O) -> I>);

impl<I, O> Default for Protobuf<I, O> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<I: Bounded, O: Message + 'static> Codec for Protobuf<I, O> {
    type Encode = O;
    type Decode = I;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self::default()
    }

    fn decoder(&mut self) -> Self {
        Self::default()
    }
}

impl<I, O: Message> Encoder for Protobuf<I, O> {
    type Item = O;
    type Error = Status;

    fn encode(&mut self, item: O, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        item.encode(buffer).map_err(|error| Status::internal(error.to_string()))
    }
}

impl<I: Bounded, O> Decoder for Protobuf<I, O> {
    type Item = I;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<I>, Status> {
        Ok(Some(decode(buffer.copy_to_bytes(buffer.remaining()))?))
    }
}
