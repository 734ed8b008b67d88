//! `SaslAuthenticate` with the lifetime of the session (KIP-368).

use std::{ops::RangeInclusive, time::Duration};

use bytes::Bytes;

use super::{Call, Reader, ResponseError, SaslAuthenticate, Writer};

/// One message of a SASL exchange. The last response says for how long the login is valid.
#[derive(Debug)]
pub struct SaslStep(SaslAuthenticate);

impl SaslStep {
    pub fn new(message: String) -> Self {
        Self(SaslAuthenticate(message))
    }
}

impl Call for SaslStep {
    const NAME: &'static str = SaslAuthenticate::NAME;
    const KEY: i16 = SaslAuthenticate::KEY;
    const VERSIONS: RangeInclusive<i16> = 0..=1;
    type Response = (Bytes, Option<Duration>);

    fn write(&self, out: &mut Writer) {
        self.0.write(out);
    }

    fn read(&self, response: &mut Reader) -> Result<Self::Response, ResponseError> {
        let message = self.0.read(response)?;
        let lifetime_ms = if response.version >= 1 { response.i64()? } else { 0 };
        let lifetime_ms = u64::try_from(lifetime_ms).ok().filter(|it| *it > 0);
        Ok((message, lifetime_ms.map(Duration::from_millis)))
    }
}
