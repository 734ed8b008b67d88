//! The settings of Confluent's schema registry client.

use super::{properties::Properties, ssl};
use crate::{
    Endpoint, Password,
    endpoint::{basic, bearer},
    files::Files,
};

const PREFIX: &str = "schema.registry.";
const URL: &str = "schema.registry.url";
const ROLE: &str = "the schema registry";

pub(super) fn read(
    file: &Properties,
    login: Option<&Password>,
    files: &mut Files<'_>,
) -> Result<Option<Endpoint>, String> {
    let urls = file.list(URL);
    if urls.is_empty() {
        return Ok(None);
    }
    let mut endpoint = Endpoint::new(ROLE, URL, urls, || ssl::read(file, PREFIX, ROLE, files))?;
    let get = |key: &str| file.get(&format!("{PREFIX}{key}")).or(file.get(key));
    let user_info = get("basic.auth.user.info");
    match get("basic.auth.credentials.source").map(str::to_ascii_uppercase).as_deref() {
        None | Some("URL") if user_info.is_none() || endpoint.authorization.is_some() => {}
        None | Some("URL" | "USER_INFO") => {
            let both = user_info.and_then(|it| it.split_once(':'));
            let (user, password) = both.ok_or("`basic.auth.user.info` must be USER:PASSWORD")?;
            endpoint.authorization = Some(basic(user, password));
        }
        Some("SASL_INHERIT") => {
            let login = login.ok_or("SASL_INHERIT needs a SASL password; use USER_INFO instead")?;
            endpoint.authorization = Some(basic(&login.user, &login.password));
        }
        Some(_) => {
            return Err(
                "`basic.auth.credentials.source` must be USER_INFO, URL or SASL_INHERIT".to_owned()
            );
        }
    }
    if get("bearer.auth.credentials.source").is_some_and(|it| it != "STATIC_TOKEN") {
        return Err("`bearer.auth.credentials.source` must be STATIC_TOKEN; use that or \
                    `basic.auth.user.info`, or remove the registry's settings"
            .to_owned());
    }
    if let Some(token) = get("bearer.auth.token") {
        endpoint.authorization = Some(bearer("bearer.auth.token", token)?);
    }
    Ok(Some(endpoint))
}
