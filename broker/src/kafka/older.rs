//! Answers in versions whose fields mean something else than in later ones.

use tidemark_protocol::kafka::messages::{DescribeConfigsRequest, DescribeConfigsResponse};

use super::{Context, admin::configs};

/// The first version that names the source of a setting. Before it the same byte says whether the
/// value is the default.
const WITH_SOURCES: i16 = 1;

pub(super) fn describe_configs(
    context: &Context,
    request: DescribeConfigsRequest,
) -> DescribeConfigsResponse {
    let version = context.version;
    let mut response = configs::describe_configs(context, request);
    if version < WITH_SOURCES {
        for setting in response.results.iter_mut().flat_map(|result| &mut result.configs) {
            setting.config_source = i8::from(setting.config_source == configs::BY_DEFAULT);
        }
    }
    response
}
