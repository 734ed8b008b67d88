//! Finds the target of a `$ref` among the schema and its dependencies, and nowhere else.

use std::{collections::BTreeMap, rc::Rc};

use percent_encoding::percent_decode_str;
use url::Url;

use crate::{SchemaError, budget::Budget, error::invalid_schema, json::Json, limits};

/// The base of a document without an `$id`.
const DEFAULT_BASE: &str = "schema://registry/root/";
const STEPS_MAX: usize = 20_000_000;

#[derive(Clone, Copy, PartialEq, PartialOrd)]
pub(super) enum Draft {
    Four,
    /// And six.
    Seven,
    Of2019,
    Of2020,
}

/// A subschema, with what it inherits from those around it.
#[derive(Clone)]
pub(super) struct Place<'a> {
    pub(super) json: &'a Json,
    pub(super) draft: Draft,
    base: Rc<Url>,
}

pub(super) struct Resolver<'a> {
    /// By URL. That of an anchor has a fragment.
    resources: BTreeMap<Url, Place<'a>>,
    dependencies: BTreeMap<&'a str, Place<'a>>,
    pub(super) dynamic_anchors: usize,
    identifiers: Budget,
    budget: Budget,
}

impl<'a> Resolver<'a> {
    pub(super) fn new() -> Self {
        Self {
            resources: BTreeMap::new(),
            dependencies: BTreeMap::new(),
            dynamic_anchors: 0,
            identifiers: Budget::for_elements(),
            budget: Budget::new(STEPS_MAX, "the schema's `$ref`s are too complex; simplify them"),
        }
    }

    /// The schema itself has the empty name.
    pub(super) fn add(&mut self, name: &'a str, json: &'a Json) -> Result<Place<'a>, SchemaError> {
        let default = Url::parse(DEFAULT_BASE).expect("the constant is a URL");
        let mut base = join(&default, name)?;
        base.set_fragment(None);
        let outside = Place { json, draft: Draft::Seven, base: Rc::new(base.clone()) };
        let root = outside.enter(json)?;
        self.resources.insert(base, root.clone());
        self.dependencies.insert(name, root.clone());
        self.register(&root, 0)?;
        Ok(root)
    }

    fn register(&mut self, place: &Place<'a>, depth: usize) -> Result<(), SchemaError> {
        limits::check_nesting(depth)?;
        let text = |key| place.json.get(key).and_then(Json::as_str);
        let id = place.id().map(|id| id.split_once('#').unwrap_or((id, "")));
        let is_resource = id.is_some_and(|(url, _)| !url.is_empty());
        let anchor = id.map(|(_, anchor)| anchor).filter(|anchor| !anchor.is_empty());
        let anchors = [anchor, text("$anchor"), text("$dynamicAnchor")].into_iter().flatten();
        for fragment in anchors.map(Some).chain(is_resource.then_some(None)) {
            self.identifiers.spend(1)?;
            let mut url = Url::clone(&place.base);
            url.set_fragment(fragment);
            self.resources.insert(url, place.clone());
        }
        self.dynamic_anchors += usize::from(
            text("$dynamicAnchor").is_some()
                || place.json.get("$recursiveAnchor") == Some(&Json::Bool(true)),
        );
        for (key, value) in place.json.members() {
            let subschemas: Vec<_> = match (key.as_str(), value) {
                ("enum" | "const" | "default" | "examples", _) => continue,
                (
                    "properties" | "patternProperties" | "definitions" | "$defs" | "dependencies"
                    | "dependentSchemas",
                    _,
                ) => value.members().iter().map(|(_, member)| member).collect(),
                (_, Json::Array(items)) => items.iter().collect(),
                _ => vec![value],
            };
            for json in subschemas.into_iter().filter(|json| !json.members().is_empty()) {
                self.register(&place.enter(json)?, depth + 1)?;
            }
        }
        Ok(())
    }

    /// `None` for a meta-schema, which is known without being a dependency.
    pub(super) fn resolve(
        &mut self,
        from: &Place<'a>,
        reference: &str,
    ) -> Result<Option<Place<'a>>, SchemaError> {
        let (name, fragment) = reference.split_once('#').unwrap_or((reference, ""));
        let url = if name.is_empty() { Ok(Url::clone(&from.base)) } else { join(&from.base, name) };
        let by_url = url.as_ref().ok().and_then(|url| self.resources.get(url));
        let by_name = || {
            let names = [name, reference, name.trim_start_matches("./")];
            names.into_iter().filter(|it| !it.is_empty()).find_map(|it| self.dependencies.get(it))
        };
        let Some(document) = by_url.or_else(by_name).cloned() else {
            if url.is_ok_and(|url| url.host_str() == Some("json-schema.org")) {
                return Ok(None);
            }
            return Err(invalid_schema!(
                "`{name}` is unknown, and a `$ref` is never fetched; add a reference with that name"
            ));
        };
        let target = if fragment.is_empty() || fragment.starts_with('/') {
            self.follow_pointer(document, &percent_decode_str(fragment).decode_utf8_lossy())?
        } else {
            let mut url = Url::clone(&document.base);
            url.set_fragment(Some(fragment));
            self.resources.get(&url).cloned()
        };
        target.map(Some).ok_or_else(|| invalid_schema!("`{reference}` leads nowhere; correct it"))
    }

    fn follow_pointer(
        &mut self,
        mut place: Place<'a>,
        pointer: &str,
    ) -> Result<Option<Place<'a>>, SchemaError> {
        for token in pointer.split('/').skip(1) {
            let token = token.replace("~1", "/").replace("~0", "~");
            let next = match place.json {
                Json::Array(items) => token.parse().ok().and_then(|index: usize| items.get(index)),
                object => object.get(&token),
            };
            let Some(next) = next else { return Ok(None) };
            // Objects are searched linearly.
            self.budget.spend((place.json.members().len() + next.members().len()) / 4)?;
            place = place.enter(next)?;
        }
        Ok(Some(place))
    }
}

impl<'a> Place<'a> {
    /// The place of a value inside this one.
    pub(super) fn enter(&self, json: &'a Json) -> Result<Self, SchemaError> {
        let draft = match json.get("$schema").and_then(Json::as_str) {
            Some(url) if url.len() > limits::NAME_BYTES_MAX => self.draft,
            Some(url) if url.contains("draft-04") => Draft::Four,
            Some(url) if url.contains("draft-06") || url.contains("draft-07") => Draft::Seven,
            Some(url) if url.contains("2019-09") => Draft::Of2019,
            Some(url) if url.contains("2020-12") => Draft::Of2020,
            _ => self.draft,
        };
        let mut place = Self { json, draft, base: Rc::clone(&self.base) };
        if let Some(id) = place.id().filter(|id| !id.starts_with('#')) {
            let mut base = join(&self.base, id)?;
            base.set_fragment(None);
            place.base = Rc::new(base);
        }
        Ok(place)
    }

    /// Before 2019, everything beside a `$ref` is ignored.
    pub(super) fn is_only_reference(&self) -> bool {
        self.draft < Draft::Of2019 && self.json.get("$ref").and_then(Json::as_str).is_some()
    }

    fn id(&self) -> Option<&'a str> {
        let id = self.json.get(if self.draft == Draft::Four { "id" } else { "$id" })?.as_str();
        id.filter(|_| !self.is_only_reference())
    }
}

fn join(base: &Url, reference: &str) -> Result<Url, SchemaError> {
    limits::check_name(reference.len())?;
    let url = base.join(reference);
    let url = url.map_err(|error| invalid_schema!("`{reference}` is no valid URL: {error}"))?;
    limits::check_name(url.as_str().len()).map(|()| url)
}
