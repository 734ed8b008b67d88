//! A field writer for the messages that are encoded without `kafka-protocol`.

use bytes::{BufMut, Bytes, BytesMut};

use super::{begin_response, end_response};

/// Tag of the field with the leaders' addresses, in Fetch and in Produce.
const ENDPOINTS_TAG: u8 = 0;
/// Kafka's clients refuse longer strings in every version.
pub(super) const STRING_BYTES_MAX: usize = i16::MAX as usize;

/// Where a leader is found that a partition of the response names.
#[derive(Clone, Debug)]
pub struct Endpoint {
    pub id: i32,
    pub host: String,
    pub port: u16,
    pub rack: Option<String>,
}

#[derive(Debug)]
#[non_exhaustive]
pub struct Writer {
    pub out: BytesMut,
    pub is_flexible: bool,
}

impl Writer {
    /// Appends to `out`.
    pub fn onto(out: BytesMut, is_flexible: bool) -> Self {
        Self { out, is_flexible }
    }

    /// Begins a response with its header.
    pub(super) fn new(correlation: i32, is_flexible: bool) -> Self {
        Self { out: begin_response(i16::from(is_flexible), correlation), is_flexible }
    }

    /// The length of an array or of bytes.
    pub fn count(&mut self, count: usize) {
        if self.is_flexible {
            return self.unsigned(count + 1);
        }
        self.out.put_u32(u32::try_from(count).expect("a message is far below 4 GiB"));
    }

    /// A variable integer.
    fn unsigned(&mut self, number: usize) {
        let mut left = u32::try_from(number).expect("a message is far below 4 GiB");
        while left >= 0x80 {
            self.out.put_u8(left.to_le_bytes()[0] | 0x80);
            left >>= 7;
        }
        self.out.put_u8(left.to_le_bytes()[0]);
    }

    /// Cuts a string that is too long, as a message can be that repeats a name from the request.
    pub fn string(&mut self, string: &str) {
        let string = &string[..string.floor_char_boundary(STRING_BYTES_MAX)];
        if self.is_flexible {
            self.count(string.len());
        } else {
            self.out.put_i16(i16::try_from(string.len()).expect("it was cut"));
        }
        self.out.put_slice(string.as_bytes());
    }

    pub fn nullable_string(&mut self, string: Option<&str>) {
        match string {
            Some(string) => self.string(string),
            None if self.is_flexible => self.out.put_u8(0),
            None => self.out.put_i16(-1),
        }
    }

    pub fn no_tagged_fields(&mut self) {
        if self.is_flexible {
            self.out.put_u8(0);
        }
    }

    /// Ends a partition: its only tagged field is a leader with its epoch, if there is one.
    pub(super) fn tagged_leader(&mut self, tag: u8, leader: Option<(i32, i32)>) {
        if let Some((id, epoch)) = leader.filter(|_| self.is_flexible) {
            // One tagged field of so many bytes, which has none itself.
            self.out.put_slice(&[1, tag, 9]);
            self.out.put_i32(id);
            self.out.put_i32(epoch);
        }
        self.no_tagged_fields();
    }

    /// Ends a response: its only tagged field has the endpoints, if there are any.
    pub(super) fn tagged_endpoints(&mut self, endpoints: &[Endpoint]) {
        if endpoints.is_empty() {
            return self.no_tagged_fields();
        }
        let outer = std::mem::take(&mut self.out);
        self.endpoints(endpoints);
        let field = std::mem::replace(&mut self.out, outer);
        self.out.put_slice(&[1, ENDPOINTS_TAG]);
        self.unsigned(field.len());
        self.out.put_slice(&field);
    }

    pub(super) fn endpoints(&mut self, endpoints: &[Endpoint]) {
        self.count(endpoints.len());
        for endpoint in endpoints {
            self.out.put_i32(endpoint.id);
            self.string(&endpoint.host);
            self.out.put_i32(endpoint.port.into());
            self.nullable_string(endpoint.rack.as_deref());
            self.no_tagged_fields();
        }
    }

    /// The response as a list of slices, of which `done` are those before what is written here.
    pub(super) fn finish_after(self, mut done: Vec<Bytes>) -> Result<Vec<Bytes>, String> {
        if done.is_empty() {
            return Ok(vec![self.finish()?]);
        }
        done.push(self.out.freeze());
        let mut first = BytesMut::from(done[0].as_ref());
        end_response(&mut first, done.iter().map(Bytes::len).sum())?;
        done[0] = first.freeze();
        Ok(done)
    }

    /// The response, if all of it was written here.
    pub(super) fn finish(mut self) -> Result<Bytes, String> {
        let wire_bytes = self.out.len();
        end_response(&mut self.out, wire_bytes)?;
        Ok(self.out.freeze())
    }
}
