//! State of the source that a mirror does not copy, and names for the operator.

use std::ops::RangeInclusive;

use bytes::BufMut as _;

use super::{Call, Reader, ResponseError, Writer};

/// Asks for the names of the users with SCRAM credentials. Kafka serves it since 2.7.
#[derive(Debug, Default)]
pub struct ListUsers;

impl Call for ListUsers {
    const NAME: &'static str = "DescribeUserScramCredentials";
    const KEY: i16 = 50;
    const VERSIONS: RangeInclusive<i16> = 0..=0;
    const FLEXIBLE_FROM: i16 = 0;
    type Response = Vec<String>;

    fn write(&self, out: &mut Writer) {
        out.length(None);
    }

    fn read(&self, response: &mut Reader) -> Result<Self::Response, ResponseError> {
        response.throttle()?;
        response.error(true)?;
        response.array(|user| {
            let (name, _error, _message) = (user.string()?, user.i16()?, user.string()?);
            // The mechanism and the iterations of each credential.
            user.array(|credential| credential.skip(5))?;
            Ok(name)
        })
    }
}

/// Asks for the names of the groups with settings of their own. Kafka serves it since 4.1.
#[derive(Debug, Default)]
pub struct ListConfiguredGroups;

impl Call for ListConfiguredGroups {
    const NAME: &'static str = "ListConfigResources";
    const KEY: i16 = 74;
    const VERSIONS: RangeInclusive<i16> = 1..=1;
    const FLEXIBLE_FROM: i16 = 0;
    type Response = Vec<String>;

    fn write(&self, out: &mut Writer) {
        const GROUP: u8 = 32;
        out.length(Some(1));
        out.put_u8(GROUP);
    }

    fn read(&self, response: &mut Reader) -> Result<Self::Response, ResponseError> {
        response.throttle()?;
        response.error(false)?;
        response.array(|resource| {
            let (name, _kind) = (resource.string()?, resource.u8()?);
            Ok(name)
        })
    }
}
