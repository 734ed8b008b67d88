//! Avro's JSON to the table of types. It accepts what Java's parser does, but names must be
//! defined before they are used.

use std::collections::{BTreeMap, BTreeSet};

use super::{Avro, Field, Kind, Logical, Named, Properties, Type, TypeId, split_name};
use crate::{
    Dependency, Parsed, SchemaError,
    budget::Budget,
    error::invalid_schema,
    json::Json,
    limits::{self, ELEMENTS_MAX, JSON_VALUES_MAX, TOTAL_BYTES_MAX},
};

const TYPE_KEYS: &[&str] = &[
    "type",
    "name",
    "namespace",
    "doc",
    "aliases",
    "fields",
    "items",
    "values",
    "size",
    "symbols",
];
const FIELD_KEYS: &[&str] = &["name", "type", "doc", "default", "order", "aliases"];

impl Avro {
    pub(crate) fn parse(
        text: &str,
        dependencies: &[Dependency<'_>],
    ) -> Result<Parsed<Self>, SchemaError> {
        let mut parser = Parser {
            types: Vec::new(),
            names: BTreeMap::new(),
            first_own: 0,
            values_left: JSON_VALUES_MAX,
            elements: Budget::for_elements(),
            name_bytes: Budget::new(TOTAL_BYTES_MAX, "the full names are too long; shorten them"),
        };
        for dependency in dependencies {
            let parsed = parser.document(dependency.text);
            parsed.map_err(|error| error.in_dependency(dependency.name))?;
        }
        let root = parser.document(text)?;
        let memory_bytes = (ELEMENTS_MAX - parser.elements.left()) * 200
            + (JSON_VALUES_MAX - parser.values_left) * 48
            + (TOTAL_BYTES_MAX - parser.name_bytes.left())
            + dependencies.iter().fold(text.len(), |sum, it| sum + it.text.len());
        let model = Self { types: parser.types, root, first_own: parser.first_own, memory_bytes };
        Ok(Parsed { text: model.text(), identity: model.identity(), model })
    }
}

struct Parser {
    types: Vec<Type>,
    names: BTreeMap<String, TypeId>,
    first_own: TypeId,
    values_left: usize,
    elements: Budget,
    /// One long namespace can be inherited by many short names.
    name_bytes: Budget,
}

impl Parser {
    fn document(&mut self, text: &str) -> Result<TypeId, SchemaError> {
        self.first_own = self.types.len();
        let json = Json::parse_schema(text, &mut self.values_left)?;
        self.parse_type(&json, "", 0)
    }

    fn parse_type(
        &mut self,
        json: &Json,
        space: &str,
        depth: usize,
    ) -> Result<TypeId, SchemaError> {
        limits::check_nesting(depth)?;
        let keyword = match json {
            Json::String(name) => name,
            Json::Array(branches) => return self.union(branches, space, depth),
            Json::Object(_) => required_text(json, "type")?,
            _ => return Err(invalid_schema!("{json} is no type; use a name, object or array")),
        };
        let kind = match (json, keyword) {
            (Json::Object(_), "record" | "error" | "enum" | "fixed") => {
                return self.named(json, keyword, space, depth);
            }
            (Json::Object(_), "array") => {
                Kind::Array(self.parse_type(required(json, "items")?, space, depth + 1)?)
            }
            (Json::Object(_), "map") => {
                Kind::Map(self.parse_type(required(json, "values")?, space, depth + 1)?)
            }
            _ => match Kind::primitive(keyword) {
                Some(kind) => kind,
                None => return self.resolve(keyword, space),
            },
        };
        self.add(kind, None, json)
    }

    fn add(
        &mut self,
        kind: Kind,
        named: Option<Named>,
        json: &Json,
    ) -> Result<TypeId, SchemaError> {
        self.elements.spend(1)?;
        let mut properties = properties(json, TYPE_KEYS);
        if matches!(kind, Kind::Enum { .. }) {
            properties.retain(|(key, _)| key != "default");
        }
        let logical = Logical::of(&kind, json);
        self.types.push(Type { kind, named: named.map(Box::new), logical, properties });
        Ok(self.types.len() - 1)
    }

    fn full_name(&mut self, name: &str, space: &str) -> Result<String, SchemaError> {
        let (space, name) = name.rsplit_once('.').unwrap_or((space, name));
        limits::check_name(space.len() + name.len())?;
        self.name_bytes.spend(space.len() + name.len())?;
        Ok(if space.is_empty() { name.to_owned() } else { format!("{space}.{name}") })
    }

    fn resolve(&mut self, name: &str, space: &str) -> Result<TypeId, SchemaError> {
        let full_name = self.full_name(name, space)?;
        self.names.get(&full_name).or_else(|| self.names.get(name)).copied().ok_or_else(|| {
            invalid_schema!("the type `{name}` is unknown; define it earlier, or add a reference")
        })
    }

    fn union(&mut self, json: &[Json], space: &str, depth: usize) -> Result<TypeId, SchemaError> {
        let (mut branches, mut seen) = (Vec::new(), BTreeSet::new());
        for branch in json {
            if matches!(branch, Json::Array(_)) {
                return Err(invalid_schema!("a union contains a union; merge them"));
            }
            let id = self.parse_type(branch, space, depth + 1)?;
            let name = self.types[id].name();
            if !seen.insert(name.to_owned()) {
                return Err(invalid_schema!("a union contains `{name}` twice; remove one"));
            }
            branches.push(id);
        }
        self.add(Kind::Union(branches), None, &Json::Null)
    }

    fn named(
        &mut self,
        json: &Json,
        keyword: &str,
        space: &str,
        depth: usize,
    ) -> Result<TypeId, SchemaError> {
        let space = json.get("namespace").and_then(Json::as_str).unwrap_or(space);
        let full_name = self.full_name(required_text(json, "name")?, space)?;
        let (space, name) = split_name(&full_name);
        check_identifier(name)?;
        // Two dependencies may each contain the same type, so only this document counts.
        let is_taken = self.names.get(&full_name).is_some_and(|id| *id >= self.first_own);
        if is_taken || Kind::primitive(&full_name).is_some() {
            return Err(invalid_schema!("`{full_name}` is already defined; refer to it by name"));
        }
        let aliases = texts(json, "aliases")?.into_iter().map(|it| self.full_name(&it, space));
        let aliases = distinct(aliases.collect::<Result<_, _>>()?);
        let kind = match keyword {
            "enum" => enumeration(json),
            "fixed" => fixed(json),
            _ => Ok(Kind::Null),
        };
        let kind = kind.map_err(|error| error.inside(name))?;
        let named = Named { full_name: full_name.clone(), aliases, doc: text(json, "doc") };
        let id = self.add(kind, Some(named), json)?;
        // A record is named before its fields are parsed, because they may refer to it.
        self.names.insert(full_name.clone(), id);
        if matches!(keyword, "record" | "error") {
            let record = self.record(json, keyword == "error", space, depth);
            self.types[id].kind = record.map_err(|error| error.inside(name))?;
        }
        Ok(id)
    }

    fn record(
        &mut self,
        json: &Json,
        is_error: bool,
        space: &str,
        depth: usize,
    ) -> Result<Kind, SchemaError> {
        let list = required(json, "fields")?.as_array();
        let mut fields = Vec::new();
        for field in list.ok_or_else(|| invalid_schema!("`fields` must be an array"))? {
            let name = required_text(field, "name")?;
            fields.push(self.field(field, name, space, depth).map_err(|error| error.inside(name))?);
        }
        let index = index(fields.iter().map(|field| &field.name))?;
        Ok(Kind::Record { fields, index, is_error })
    }

    fn field(
        &mut self,
        json: &Json,
        name: &str,
        space: &str,
        depth: usize,
    ) -> Result<Field, SchemaError> {
        self.elements.spend(1)?;
        let type_id = self.parse_type(required(json, "type")?, space, depth + 1)?;
        let order = json.get("order").map(|it| it.as_str().unwrap_or("").to_ascii_lowercase());
        let order = match order.as_deref() {
            None | Some("ascending") => None,
            Some("descending") => Some("descending"),
            Some("ignore") => Some("ignore"),
            _ => return Err(invalid_schema!("`order` must be ascending, descending or ignore")),
        };
        let is_float = matches!(self.types[type_id].kind, Kind::Float | Kind::Double);
        let default = json.get("default").map(|default| match default {
            Json::String(text) if is_float => {
                text.parse().map_or_else(|_| default.clone(), java_double)
            }
            _ => with_java_numbers(default),
        });
        Ok(Field {
            name: name.to_owned(),
            type_id,
            doc: text(json, "doc"),
            default,
            order,
            aliases: distinct(texts(json, "aliases")?),
            properties: properties(json, FIELD_KEYS),
        })
    }
}

fn enumeration(json: &Json) -> Result<Kind, SchemaError> {
    required(json, "symbols")?;
    let (symbols, default) = (texts(json, "symbols")?, text(json, "default"));
    let index = index(symbols.iter())?;
    if let Some(default) = default.as_ref().filter(|default| !index.contains_key(*default)) {
        return Err(invalid_schema!("the default `{default}` is no symbol; add it to `symbols`"));
    }
    Ok(Kind::Enum { symbols, index, default })
}

fn fixed(json: &Json) -> Result<Kind, SchemaError> {
    let size = match required(json, "size")? {
        Json::Number(digits) => digits.parse::<i32>().ok().and_then(|size| size.try_into().ok()),
        _ => None,
    };
    size.map(Kind::Fixed).ok_or_else(|| invalid_schema!("`size` must be a number of bytes"))
}

fn index<'a>(
    names: impl Iterator<Item = &'a String>,
) -> Result<BTreeMap<String, usize>, SchemaError> {
    let mut index = BTreeMap::new();
    for (position, name) in names.enumerate() {
        check_identifier(name)?;
        if index.insert(name.clone(), position).is_some() {
            return Err(invalid_schema!("`{name}` appears twice; rename one"));
        }
    }
    Ok(index)
}

fn check_identifier(name: &str) -> Result<(), SchemaError> {
    limits::check_name(name.len())?;
    let starts_well = name.starts_with(|first: char| first.is_alphabetic() || first == '_');
    if !starts_well || !name.chars().all(|next| next.is_alphanumeric() || next == '_') {
        return Err(invalid_schema!(
            "`{name}` is no valid name; use letters, digits and `_`, and no digit first"
        ));
    }
    Ok(())
}

fn required<'a>(json: &'a Json, key: &str) -> Result<&'a Json, SchemaError> {
    json.get(key).ok_or_else(|| invalid_schema!("`{key}` is missing; add it"))
}

fn required_text<'a>(json: &'a Json, key: &str) -> Result<&'a str, SchemaError> {
    required(json, key)?.as_str().ok_or_else(|| invalid_schema!("`{key}` must be a string"))
}

fn text(json: &Json, key: &str) -> Option<String> {
    json.get(key)?.as_str().map(str::to_owned)
}

fn texts(json: &Json, key: &str) -> Result<Vec<String>, SchemaError> {
    let items = json.get(key).map_or(Some(&[][..]), Json::as_array);
    let texts = items.and_then(|all| all.iter().map(|it| it.as_str().map(str::to_owned)).collect());
    texts.ok_or_else(|| invalid_schema!("`{key}` must be an array of strings"))
}

fn distinct(mut names: Vec<String>) -> Vec<String> {
    let mut seen = BTreeSet::new();
    names.retain(|name| seen.insert(name.clone()));
    names
}

fn properties(json: &Json, reserved: &[&str]) -> Properties {
    let custom = json.members().iter().filter(|(key, _)| !reserved.contains(&key.as_str()));
    custom.map(|(key, value)| (key.clone(), with_java_numbers(value))).collect()
}

/// Java reads a number with a fraction or an exponent as a double, and prints that.
fn with_java_numbers(json: &Json) -> Json {
    match json {
        Json::Number(digits) if digits == "-0" => Json::Number("0".to_owned()),
        Json::Number(digits) if digits.contains(['.', 'e', 'E']) => {
            digits.parse().map_or_else(|_| json.clone(), java_double)
        }
        Json::Array(items) => Json::Array(items.iter().map(with_java_numbers).collect()),
        Json::Object(_) => Json::Object(properties(json, &[])),
        _ => json.clone(),
    }
}

fn java_double(value: f64) -> Json {
    if !value.is_finite() {
        return Json::String(value.to_string().replace("inf", "Infinity"));
    }
    if value == 0.0 || (1e-3..1e7).contains(&value.abs()) {
        return Json::Number(format!("{value:?}"));
    }
    let digits = format!("{value:E}");
    Json::Number(if digits.contains('.') { digits } else { digits.replace('E', ".0E") })
}
