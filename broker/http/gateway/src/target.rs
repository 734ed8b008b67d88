//! The path and query of a request.

use std::{collections::BTreeMap, str::FromStr};

use axum::http::Uri;
use percent_encoding::percent_decode_str;

use crate::ApiError;

#[derive(Debug)]
pub struct Target {
    segments: Vec<String>,
    /// Those that have not been taken yet.
    parameters: BTreeMap<String, String>,
}

impl Target {
    /// Splits the path before it decodes it, because names can contain `/`.
    pub fn parse(uri: &Uri) -> Result<Self, ApiError> {
        let segments = uri.path().split('/').filter(|segment| !segment.is_empty());
        let decoded = segments.map(|it| percent_decode_str(it).decode_utf8().map(String::from));
        let segments = decoded.collect::<Result<_, _>>();
        let segments =
            segments.map_err(|_| ApiError::invalid("the path is not percent-encoded UTF-8"))?;
        let query = url::form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes());
        Ok(Self { segments, parameters: query.into_owned().collect() })
    }

    pub fn take_segments(&mut self) -> Vec<String> {
        std::mem::take(&mut self.segments)
    }

    /// All values of a parameter that can be repeated.
    pub fn repeated(uri: &Uri, name: &str) -> Vec<String> {
        let query = url::form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes());
        query.filter(|(its, _)| its == name).map(|(_, value)| value.into_owned()).collect()
    }

    /// The value of a parameter; empty if it is missing.
    pub fn text(&mut self, name: &str) -> String {
        self.parameters.remove(name).unwrap_or_default()
    }

    /// Like [`Self::text`], but leaves the parameter.
    pub fn peek(&self, name: &str) -> &str {
        self.parameters.get(name).map_or("", String::as_str)
    }

    /// A parameter without a value is true.
    pub fn flag(&mut self, name: &str) -> Result<bool, ApiError> {
        match self.parameters.remove(name).map(|it| it.to_ascii_lowercase()).as_deref() {
            None | Some("false" | "0") => Ok(false),
            Some("" | "true" | "1") => Ok(true),
            Some(_) => Err(ApiError::invalid(format!("`{name}` must be true or false"))),
        }
    }

    pub fn number<N: FromStr>(&mut self, name: &str) -> Result<Option<N>, ApiError> {
        let text = Some(self.text(name)).filter(|text| !text.is_empty());
        text.map(|text| parse_number(name, &text)).transpose()
    }

    /// Numbers that are separated by commas.
    pub(crate) fn numbers<N: FromStr>(&mut self, name: &str) -> Result<Vec<N>, ApiError> {
        let text = self.text(name);
        text.split(',').filter(|it| !it.is_empty()).map(|it| parse_number(name, it)).collect()
    }

    /// Refuses parameters that the route takes only for another kind of request.
    pub(crate) fn refuse(&self, names: &[&str], kind: &str) -> Result<(), ApiError> {
        let given = names.iter().find(|name| self.parameters.contains_key(**name));
        given.map_or(Ok(()), |name| {
            Err(ApiError::invalid(format!("`{name}` applies only to {kind}")))
        })
    }

    /// Refuses parameters that have not been taken: a misspelt one would silently change the request.
    pub(crate) fn finish(&self) -> Result<(), ApiError> {
        self.parameters.keys().next().map_or(Ok(()), |name| {
            Err(ApiError::invalid(format!(
                "unknown parameter {name:?}; /v1/openapi.json lists them"
            )))
        })
    }
}

fn parse_number<N: FromStr>(name: &str, text: &str) -> Result<N, ApiError> {
    text.trim()
        .parse()
        .map_err(|_| ApiError::invalid(format!("`{name}` must be a whole number in range")))
}
