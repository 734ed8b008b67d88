//! The source's ACLs and quotas, and their counterparts here.

use std::ops::RangeInclusive;

use bytes::BufMut as _;
use tidemark_protocol::messages::{Permission, Quota, QuotaEntity, Rule};

use super::{Call, Reader, ResponseError, Writer, code};

/// Asks for all ACLs. A source without an authorizer has none.
#[derive(Debug)]
pub struct DescribeAcls;

/// An ACL with Kafka's codes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Acl {
    pub resource: u8,
    pub name: String,
    pub pattern: u8,
    pub principal: String,
    pub host: String,
    pub operation: u8,
    pub permission: u8,
}

impl Acl {
    pub fn is_allowing(&self) -> bool {
        self.permission == u8::from(Permission::Allow)
    }

    /// `None` for a principal, a resource or an operation that Tidemark does not have.
    pub fn rule(&self) -> Option<Rule> {
        Some(Rule {
            resource: self.resource.try_into().ok()?,
            pattern: self.pattern.try_into().ok()?,
            name: self.name.clone(),
            user: self.principal.strip_prefix("User:")?.to_owned(),
            host: self.host.clone(),
            operation: self.operation.try_into().ok()?,
            permission: self.permission.try_into().ok()?,
        })
    }
}

impl Call for DescribeAcls {
    const NAME: &'static str = "DescribeAcls";
    const KEY: i16 = 29;
    const VERSIONS: RangeInclusive<i16> = 0..=3;
    const FLEXIBLE_FROM: i16 = 2;
    type Response = Vec<Acl>;

    fn write(&self, out: &mut Writer) {
        // Any type and name, any pattern, principal and host, any operation and permission.
        out.put_u8(1);
        out.null_string();
        if out.version >= 1 {
            out.put_u8(1);
        }
        out.null_string();
        out.null_string();
        out.put_slice(&[1, 1]);
    }

    fn read(&self, response: &mut Reader) -> Result<Self::Response, ResponseError> {
        /// Each ACL repeats the name of its resource.
        const NAME_BYTES_MAX: usize = 64 << 20;
        const LITERAL: u8 = 3;
        response.throttle()?;
        match response.error(true) {
            Err(ResponseError::Refused(code::SECURITY_DISABLED, _)) => return Ok(Vec::new()),
            outcome => outcome?,
        }
        let mut name_bytes = 0;
        let resources = response.array(|it| {
            let (resource, name) = (it.u8()?, it.string()?);
            let pattern = it.since(1, Reader::u8)?.unwrap_or(LITERAL);
            it.array(|acl| {
                name_bytes += name.len();
                if name_bytes > NAME_BYTES_MAX {
                    return Err(ResponseError::Malformed("its ACLs are too large"));
                }
                let (name, principal, host) = (name.clone(), acl.string()?, acl.string()?);
                let (operation, permission) = (acl.u8()?, acl.u8()?);
                Ok(Acl { resource, name, pattern, principal, host, operation, permission })
            })
        })?;
        Ok(resources.into_iter().flatten().collect())
    }
}

/// Asks for all client quotas.
#[derive(Debug)]
pub struct DescribeQuotas;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SourceQuota {
    pub entity: QuotaEntity,
    pub quota: Quota,
    /// The names of the limits that Tidemark does not have.
    pub unsupported: Vec<String>,
}

impl Call for DescribeQuotas {
    const NAME: &'static str = "DescribeClientQuotas";
    const KEY: i16 = 48;
    const VERSIONS: RangeInclusive<i16> = 0..=1;
    const FLEXIBLE_FROM: i16 = 1;
    type Response = Vec<SourceQuota>;

    fn write(&self, out: &mut Writer) {
        // No filter, and not strict.
        out.length(Some(0));
        out.put_u8(0);
    }

    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "the conversion saturates, and a quota is at least 1"
    )]
    fn read(&self, response: &mut Reader) -> Result<Self::Response, ResponseError> {
        response.throttle()?;
        response.error(true)?;
        response.array(|entry| {
            let mut one = SourceQuota::default();
            // A null name stands for the default, which is an empty one here.
            for (kind, name) in entry.array(|part| Ok((part.string()?, part.string()?)))? {
                match kind.as_str() {
                    "user" => one.entity.user = Some(name),
                    "client-id" => one.entity.client_id = Some(name),
                    _ => one.entity.ip = Some(name),
                }
            }
            for (name, value) in entry.array(|limit| Ok((limit.string()?, limit.f64()?)))? {
                let rate = Some((value as u64).max(1));
                match name.as_str() {
                    "producer_byte_rate" => one.quota.producer_byte_rate = rate,
                    "consumer_byte_rate" => one.quota.consumer_byte_rate = rate,
                    "connection_creation_rate" => one.quota.connection_creation_rate = rate,
                    _ => one.unsupported.push(name),
                }
            }
            Ok(one)
        })
    }
}
