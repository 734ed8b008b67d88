//! Lists and checks definitions in bulk, for `tidemark apply` and `tidemark cluster export`.

use tidemark_controller::{
    AccessChange,
    access::{CHANGES_MAX, check_user_name},
    settings,
};
use tidemark_node::coordinators::group_settings;
use tidemark_protocol::{
    ErrorCode, Failure, is_internal_topic,
    limits::REQUEST_PARTITIONS_MAX,
    messages::{
        CheckDefinitionsRequest, CheckDefinitionsResponse, Definition, ListSettingsRequest,
        ListSettingsResponse, Operation, ResourceKind, TopicSettings,
    },
};
use tidemark_security::access::Resource;

use crate::{Guarded, pages::PageSize};

/// Serves [`ListSettingsRequest`].
pub fn list_settings(broker: &Guarded, request: &ListSettingsRequest) -> ListSettingsResponse {
    let image = broker.image();
    let mut all: Vec<(&str, &TopicSettings)> = match request.resource {
        ResourceKind::Group => image.configured_groups().collect(),
        ResourceKind::Topic => {
            let topics = image.topics().filter(|topic| !is_internal_topic(&topic.name));
            topics.map(|topic| (&*topic.name, &topic.given)).collect()
        }
        ResourceKind::Cluster | ResourceKind::TransactionalId => Vec::new(),
    };
    all.retain(|(name, _)| **name > *request.after);
    all.sort_unstable_by_key(|(name, _)| *name);
    let mut response = ListSettingsResponse::default();
    let mut size = PageSize::default();
    for (name, own) in all {
        response.has_more = size.is_full() || response.settings.len() == REQUEST_PARTITIONS_MAX;
        if response.has_more {
            break;
        }
        if broker.may(&image, Operation::DescribeConfigs, Resource::new(request.resource, name)) {
            let mut own = own.clone();
            // The brokers keep notes of their own among a group's settings.
            own.retain(|name, _| {
                request.resource == ResourceKind::Topic || group_settings::find(name).is_ok()
            });
            size.add(&(name, &own));
            response.settings.push((name.to_owned(), own));
        }
    }
    response
}

/// Serves [`CheckDefinitionsRequest`]. It needs no right, because the outcome is the same in every cluster.
pub fn check_definitions(
    request: CheckDefinitionsRequest,
) -> Result<CheckDefinitionsResponse, Failure> {
    if request.definitions.len() > CHANGES_MAX {
        let message = format!("a request can have at most {CHANGES_MAX} definitions; split it");
        return Err(Failure::new(ErrorCode::TooLarge, message));
    }
    Ok(CheckDefinitionsResponse {
        definitions: request.definitions.into_iter().map(check).collect(),
    })
}

fn check(definition: Definition) -> Result<Definition, Failure> {
    match &definition {
        Definition::TopicSetting(name, value) => {
            let setting = settings::find(name)?;
            return Ok(Definition::TopicSetting(
                setting.name.to_owned(),
                setting.canonical(value)?,
            ));
        }
        Definition::GroupSetting(name, value) => {
            let setting = group_settings::find(name)?;
            return Ok(Definition::GroupSetting(
                setting.name.to_owned(),
                setting.canonical(value)?,
            ));
        }
        Definition::User(name) => check_user_name(name)?,
        Definition::Rule(rule) => AccessChange::AddRule(rule.clone()).check()?,
        Definition::Quota(entity, quota) => {
            AccessChange::SetQuota { entity: entity.clone(), quota: *quota }.check()?;
        }
    }
    Ok(definition)
}
