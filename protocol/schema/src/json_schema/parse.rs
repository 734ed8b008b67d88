//! JSON Schema documents to the graph of the subschemas that the root can reach.

use std::{collections::BTreeMap, sync::OnceLock};

use super::{
    ANYTHING, Children, JsonSchema, NOTHING, Node, NodeId, keywords,
    resolve::{Draft, Place, Resolver},
    weight,
};
use crate::{
    Dependency, Parsed, SchemaError,
    budget::Budget,
    error::invalid_schema,
    json::{Json, put},
    limits::JSON_VALUES_MAX,
};

const GRAPH_BYTES_MAX: usize = 32 << 20;
const NODE_BYTES: usize = 1000;
const PATTERN_BYTES: usize = 32 << 10;

impl JsonSchema {
    pub(crate) fn parse(
        text: &str,
        dependencies: &[Dependency<'_>],
    ) -> Result<Parsed<Self>, SchemaError> {
        let (mut documents, mut values_left) = (BTreeMap::new(), JSON_VALUES_MAX);
        for Dependency { name, text } in dependencies {
            let json = Json::parse_schema(text, &mut values_left);
            documents.insert(*name, json.map_err(|error| error.in_dependency(name))?);
        }
        let mut json = Json::parse_schema(text, &mut values_left)?;
        let text = json.to_string();
        let mut identity = text.clone();
        let mut builder = Builder::new();
        for (name, json) in &documents {
            builder.resolver.add(name, json).map_err(|error| error.in_dependency(name))?;
            put!(identity, "\0{name}\0{json}");
        }
        let root = builder.resolver.add("", &json)?;
        let root = builder.id(root)?;
        let nodes = builder.build()?;
        let patterns = nodes.iter().flat_map(Node::patterns).count();
        let memory_bytes =
            text.len() + 2 * (GRAPH_BYTES_MAX - builder.bytes.left()) + patterns * PATTERN_BYTES;
        let inexact = builder.inexact;
        json.sort_keys();
        let (normalized_text, validator) = (json.to_string(), OnceLock::new());
        let model = Self { normalized_text, nodes, root, inexact, validator, memory_bytes };
        Ok(Parsed { model, text, identity })
    }
}

struct Builder<'a> {
    resolver: Resolver<'a>,
    /// The subschemas that have an id, after the two constant ones.
    places: Vec<Place<'a>>,
    /// By the address of the subschema.
    ids: BTreeMap<*const Json, NodeId>,
    bytes: Budget,
    inexact: Option<&'static str>,
}

impl<'a> Builder<'a> {
    fn new() -> Self {
        Self {
            resolver: Resolver::new(),
            places: Vec::new(),
            ids: BTreeMap::new(),
            bytes: Budget::new(GRAPH_BYTES_MAX, "the schema has too many subschemas; split it"),
            inexact: None,
        }
    }

    fn build(&mut self) -> Result<Vec<Node>, SchemaError> {
        let children = BTreeMap::from([("not", Children::One(ANYTHING))]);
        let mut nodes = vec![Node::default(), Node { children, ..Node::default() }];
        while let Some(place) = self.places.get(nodes.len() - 2).cloned() {
            nodes.push(self.node(&place).map_err(|error| locate(error, &self.places[0], &place))?);
        }
        Ok(nodes)
    }

    fn id(&mut self, place: Place<'a>) -> Result<NodeId, SchemaError> {
        match place.json {
            Json::Bool(true) => return Ok(ANYTHING),
            Json::Bool(false) => return Ok(NOTHING),
            Json::Object(_) => {}
            other => return Err(invalid_schema!("{other} is no schema; use an object")),
        }
        let next = self.places.len() + 2;
        let id = *self.ids.entry(place.json).or_insert(next);
        if id == next {
            self.bytes.spend(NODE_BYTES)?;
            self.places.push(place);
        }
        Ok(id)
    }

    fn node(&mut self, place: &Place<'a>) -> Result<Node, SchemaError> {
        let mut node = Node { has_default: place.json.get("default").is_some(), ..Node::default() };
        if !place.is_only_reference() {
            let is_modern = place.draft >= Draft::Of2019;
            node.assertions = keywords::assertions(place.json, is_modern, &mut self.bytes)?;
            node.weight = node.assertions.values().map(weight).sum();
            for (key, value) in place.json.members() {
                node.children.extend(self.children(place, key, value)?);
            }
            // An empty `enum` allows nothing, but not every draft allows an empty `enum`.
            if node.array("enum").is_some_and(<[_]>::is_empty) {
                node.assertions.remove("enum");
                node.children.insert("not", Children::One(ANYTHING));
            }
        }
        for keyword in ["$ref", "$recursiveRef", "$dynamicRef"] {
            let Some(reference) = place.json.get(keyword) else { continue };
            let reference = reference.as_str();
            let reference =
                reference.ok_or_else(|| invalid_schema!("`{keyword}` must be a string"))?;
            if keyword != "$ref" && self.resolver.dynamic_anchors > 1 {
                self.inexact = Some("a dynamic reference has several possible targets");
            }
            let Some(target) = self.resolver.resolve(place, reference)? else {
                self.inexact = Some("it refers to a meta-schema");
                continue;
            };
            let all = [node.list("allOf"), &[self.id(target)?]].concat();
            node.children.insert("allOf", Children::List(all));
        }
        Ok(node)
    }

    fn children(
        &mut self,
        place: &Place<'a>,
        key: &str,
        value: &'a Json,
    ) -> Result<Option<(&'static str, Children)>, SchemaError> {
        let Some(keyword) = applicator(place, key, value) else { return Ok(None) };
        let mut id = |json| self.id(place.enter(json)?);
        let children = match (keyword, value) {
            ("prefixItems", Json::Array(items)) if items.is_empty() => return Ok(None),
            ("allOf" | "anyOf" | "oneOf" | "prefixItems", _) => {
                let items = value.as_array().filter(|items| !items.is_empty());
                let items = items.ok_or_else(|| invalid_schema!("`{key}` must list schemas"))?;
                Children::List(items.iter().map(id).collect::<Result<_, _>>()?)
            }
            ("properties" | "patternProperties" | "dependentSchemas", Json::Object(members)) => {
                let mut ids = BTreeMap::new();
                for (name, json) in members {
                    if key != "dependencies" || json.as_array().is_none() {
                        ids.insert(
                            name.clone(),
                            id(json).map_err(|it| it.inside(name).inside(key))?,
                        );
                    }
                }
                self.bytes.spend(ids.keys().map(|name| name.len() + 64).sum())?;
                Children::Named(ids)
            }
            ("properties" | "patternProperties" | "dependentSchemas", _) => {
                return Err(invalid_schema!("`{key}` must be an object"));
            }
            _ => Children::One(id(value).map_err(|error| error.inside(key))?),
        };
        Ok(Some((keyword, children)))
    }
}

/// What draft 2020-12 calls a key, if it holds subschemas in the place's draft.
fn applicator(place: &Place<'_>, key: &str, value: &Json) -> Option<&'static str> {
    const SINCE: [(Draft, &[&str]); 4] = [
        (
            Draft::Four,
            &[
                "allOf",
                "anyOf",
                "oneOf",
                "not",
                "items",
                "properties",
                "patternProperties",
                "additionalProperties",
            ],
        ),
        (Draft::Seven, &["contains", "propertyNames", "if", "then", "else"]),
        (Draft::Of2019, &["dependentSchemas", "unevaluatedItems", "unevaluatedProperties"]),
        (Draft::Of2020, &["prefixItems"]),
    ];
    match key {
        "items" if value.as_array().is_some() => Some("prefixItems"),
        "additionalItems" => place.json.get("items")?.as_array().map(|_| "items"),
        "dependencies" => Some("dependentSchemas"),
        _ => {
            let known = SINCE.into_iter().filter(|(draft, _)| *draft <= place.draft);
            known.flat_map(|(_, keywords)| keywords).find(|keyword| **keyword == key).copied()
        }
    }
}

/// Gives an error the path of its subschema, if that is in the root document.
fn locate(error: SchemaError, root: &Place<'_>, place: &Place<'_>) -> SchemaError {
    /// The innermost segment is first.
    fn path(json: &Json, target: &Json) -> Option<Vec<String>> {
        let below = |segment: &dyn ToString, json| {
            path(json, target).map(|path| [path, vec![segment.to_string()]].concat())
        };
        match json {
            _ if std::ptr::eq(json, target) => Some(Vec::new()),
            Json::Array(items) => items.iter().enumerate().find_map(|(at, it)| below(&at, it)),
            _ => json.members().iter().find_map(|(key, value)| below(key, value)),
        }
    }
    path(root.json, place.json).into_iter().flatten().fold(error, SchemaError::inside)
}
