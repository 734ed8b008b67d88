//! Static assets, embedded in the binary. The page loads no external resources.

use std::sync::LazyLock;

use axum::{
    extract::Path,
    http::{HeaderMap, HeaderValue, StatusCode, header},
    response::{IntoResponse, Response},
};

struct Asset {
    name: &'static str,
    content_type: &'static str,
    text: &'static str,
}

const SCRIPT: &str = "text/javascript; charset=utf-8";

macro_rules! scripts {
    ($($name:literal),+ $(,)?) => {
        &[$(Asset { name: $name, content_type: SCRIPT, text: include_str!(concat!("../web/", $name)) }),+]
    };
}

const SCRIPTS: &[Asset] = scripts![
    "main.js",
    "address.js",
    "requests.js",
    "changes.js",
    "parts.js",
    "format.js",
    "overview.js",
    "views.js",
    "topics.js",
    "topic.js",
    "listing.js",
    "messages.js",
    "record.js",
    "groups.js",
    "queues.js",
    "lists.js",
    "schemas.js",
    "access.js",
    "audit.js",
    "administer.js",
];
const OTHERS: &[Asset] = &[
    Asset {
        name: "console.css",
        content_type: "text/css; charset=utf-8",
        text: include_str!("../web/console.css"),
    },
    Asset {
        name: "preact.mjs",
        content_type: SCRIPT,
        text: include_str!("../web/vendor/preact.mjs"),
    },
    Asset { name: "htm.mjs", content_type: SCRIPT, text: include_str!("../web/vendor/htm.mjs") },
];
const PAGE: &str = include_str!("../web/index.html");
/// Browsers find `preact` by its address only.
static HOOKS: LazyLock<String> = LazyLock::new(|| {
    include_str!("../web/vendor/hooks.mjs").replace("from\"preact\"", "from\"./preact.mjs\"")
});

/// The page may run its own scripts only, and no other site may frame it: text of records cannot become a program.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; \
                      connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

pub(crate) fn page() -> Response {
    let mut response = PAGE.into_response();
    let headers = response.headers_mut();
    put(headers, header::CONTENT_TYPE, "text/html; charset=utf-8");
    put(headers, header::CONTENT_SECURITY_POLICY, POLICY);
    put(headers, header::REFERRER_POLICY, "no-referrer");
    // The same address has text for programs that ask for none.
    put(headers, header::VARY, "accept");
    put(headers, header::CACHE_CONTROL, "no-cache");
    response
}

pub(crate) async fn serve(Path(name): Path<String>) -> Response {
    let file = SCRIPTS.iter().chain(OTHERS).find(|asset| asset.name == name);
    let (kind, text) = match file {
        Some(asset) => (asset.content_type, asset.text),
        None if name == "hooks.mjs" => (SCRIPT, HOOKS.as_str()),
        None => return (StatusCode::NOT_FOUND, "the console has no such file\n").into_response(),
    };
    let mut response = text.into_response();
    let headers = response.headers_mut();
    put(headers, header::CONTENT_TYPE, kind);
    // Another build has other files under the same names.
    put(headers, header::CACHE_CONTROL, "no-cache");
    put(headers, header::X_CONTENT_TYPE_OPTIONS, "nosniff");
    response
}

fn put(headers: &mut HeaderMap, name: header::HeaderName, value: &'static str) {
    headers.insert(name, HeaderValue::from_static(value));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_names_all_that_its_first_view_imports() {
        let mut known = 0;
        for Asset { name, text, .. } in SCRIPTS {
            let is_named = |name: &str| PAGE.contains(&format!("\"console/{name}\""));
            if !is_named(name) {
                continue;
            }
            for import in text.split("from './").skip(1) {
                let import = import.split('\'').next().unwrap();
                assert!(is_named(import), "{name} imports {import}");
                known += 1;
            }
        }
        assert!(known > 5, "{known} imports");
    }
}
