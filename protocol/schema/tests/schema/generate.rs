//! Seeded Avro schemas, in pairs that differ a little, and data for them.

use std::collections::BTreeMap;

use serde_json::{Value, json};

const PRIMITIVES: [&str; 8] =
    ["null", "boolean", "int", "long", "float", "double", "bytes", "string"];

/// The generator `SplitMix64`.
pub(crate) struct Random(pub(crate) u64);

impl Random {
    pub(crate) fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ self.0 >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        usize::try_from((mixed ^ mixed >> 31) % bound as u64).unwrap()
    }

    pub(crate) fn pick<'a, T>(&mut self, choices: &'a [T]) -> &'a T {
        &choices[self.below(choices.len())]
    }
}

/// Two schemas with the same shape, in which some choices are made differently.
pub(crate) fn pair(seed: u64) -> [Value; 2] {
    [1, 2].map(|side| {
        let mut generator = Generator { noise: Random(seed * 3 + side), names: Vec::new() };
        generator.record(&mut Random(seed), 0)
    })
}

struct Generator {
    noise: Random,
    names: Vec<String>,
}

impl Generator {
    fn choose(&mut self, shape: &mut Random, bound: usize) -> usize {
        let common = shape.below(bound);
        if self.noise.below(14) == 0 { self.noise.below(bound) } else { common }
    }

    /// Each subtree has its own seed, so that a difference in one leaves the others alike.
    fn schema(&mut self, parent: &mut Random, depth: usize) -> Value {
        let shape = &mut Random(parent.below(usize::MAX) as u64);
        if self.choose(shape, 4) > 0 {
            return self.single(shape, depth);
        }
        let mut branches = BTreeMap::new();
        for _ in 0..=self.choose(shape, 4) {
            let known = self.names.len();
            let branch = self.single(&mut Random(shape.below(usize::MAX) as u64), depth);
            let name = branch.as_str().or(branch["type"].as_str()).unwrap().to_owned();
            let key = if branch["name"].is_string() { self.names[known].clone() } else { name };
            if branches.contains_key(&key) {
                self.names.truncate(known);
            } else {
                branches.insert(key, (branches.len(), branch));
            }
        }
        branches.into_values().collect::<BTreeMap<_, _>>().into_values().collect()
    }

    fn single(&mut self, shape: &mut Random, depth: usize) -> Value {
        match shape.below(if depth < 3 { 10 } else { 7 }) {
            0..=2 => json!(PRIMITIVES[self.choose(shape, 8)]),
            3 => self.decorate(json!({ "type": shape.pick(&PRIMITIVES) })),
            4 => json!(shape.pick(&self.names)),
            5 => {
                let mut schema = self.named(shape, "enum");
                schema["symbols"] = json!(["A", "B", "C"][..=self.choose(shape, 3)]);
                if self.choose(shape, 3) == 0 {
                    schema["default"] = json!("A");
                }
                schema
            }
            6 => {
                let mut schema = self.named(shape, "fixed");
                schema["size"] = json!(self.choose(shape, 3));
                schema
            }
            7 => json!({ "type": "array", "items": self.schema(shape, depth + 1) }),
            8 => json!({ "type": "map", "values": self.schema(shape, depth + 1) }),
            _ => self.record(shape, depth + 1),
        }
    }

    fn named(&mut self, shape: &mut Random, keyword: &str) -> Value {
        let (number, spaces) = (shape.below(1000), ["a", "a.b", "c"]);
        let space = spaces[self.choose(shape, 3)];
        let mut name = format!("{}{number}", ["N", "M"][self.choose(shape, 6) / 5]);
        while self.names.contains(&format!("{space}.{name}")) {
            name.push('_');
        }
        self.names.push(format!("{space}.{name}"));
        let mut schema = match self.noise.below(2) {
            0 => json!({ "type": keyword, "name": name, "namespace": space }),
            _ => json!({ "type": keyword, "name": format!("{space}.{name}") }),
        };
        if self.noise.below(2) == 0 {
            let other = self.noise.pick(&spaces);
            schema["aliases"] = json!([format!("{other}.M{number}"), format!("N{number}")]);
        }
        self.decorate(schema)
    }

    fn record(&mut self, shape: &mut Random, depth: usize) -> Value {
        let (mut schema, mut fields) = (self.named(shape, "record"), Vec::new());
        for index in 0..=self.choose(shape, 4) {
            let name = format!("{}{index}", ["f", "g"][self.choose(shape, 4) / 3]);
            let mut field = json!({ "name": name, "type": self.schema(shape, depth) });
            match self.noise.below(12) {
                0..=4 => field["default"] = Value::Null,
                5..=7 => field["aliases"] = json!([format!("g{index}"), "h"]),
                8 if self.noise.below(20) == 0 => field["aliases"] = json!(["f0"]),
                9 => {
                    field["order"] = json!(self.noise.pick(&["ascending", "descending", "ignore"]));
                }
                _ => {}
            }
            if field["aliases"].get(0) == Some(&field["name"]) {
                field["aliases"] = json!([format!("f{index}")]);
            }
            fields.push(self.decorate(field));
        }
        schema["fields"] = fields.into();
        schema
    }

    fn decorate(&mut self, mut object: Value) -> Value {
        match self.noise.below(10) {
            0 => object["doc"] = json!("é \"\u{1f}\u{7f}\n/"),
            1 => {
                object["connect.name"] =
                    json!({ "b": [1.5e10, 0.001, 1e-4, 100.0], "a": i64::MAX });
            }
            2 => object["avro.java.string"] = json!("String"),
            _ => {}
        }
        object
    }
}

/// Writes a random datum of a schema in Avro's binary encoding.
pub(crate) struct Writer<'a> {
    pub(crate) random: Random,
    pub(crate) definitions: BTreeMap<String, &'a Value>,
    pub(crate) bytes: Vec<u8>,
}

impl<'a> Writer<'a> {
    pub(crate) fn define(&mut self, schema: &'a Value) {
        if let (Some(name), Some("record" | "enum" | "fixed")) =
            (schema["name"].as_str(), schema["type"].as_str())
        {
            let space = schema["namespace"].as_str().map_or(String::new(), |it| format!("{it}."));
            self.definitions.insert(space + name, schema);
        }
        let members = schema.as_object().into_iter().flat_map(|members| members.values());
        schema.as_array().into_iter().flatten().chain(members).for_each(|it| self.define(it));
    }

    /// `None` if the schema recurses too often.
    pub(crate) fn datum(&mut self, schema: &'a Value, depth: usize) -> Option<()> {
        let depth = depth.checked_sub(1)?;
        if let Some(branches) = schema.as_array() {
            let index = self.count(branches.len());
            return self.datum(&branches[index], depth);
        }
        match schema.as_str().or(schema["type"].as_str()).unwrap() {
            "null" => {}
            "boolean" => self.bytes.push(*self.random.pick(&[0, 1])),
            "int" | "long" => drop(self.count(60)),
            "float" => self.bytes.extend(0.1_f32.to_le_bytes()),
            "double" => self.bytes.extend(0.1_f64.to_le_bytes()),
            "bytes" | "string" => self.bytes.extend(b"\x04a?"),
            "enum" => drop(self.count(schema["symbols"].as_array().unwrap().len())),
            "fixed" => self.bytes.extend((0..schema["size"].as_u64().unwrap()).map(|_| 0xff)),
            "record" => {
                let mut fields = schema["fields"].as_array().unwrap().iter();
                fields.try_for_each(|field| self.datum(&field["type"], depth))?;
            }
            keyword @ ("array" | "map") => {
                if self.count(2) == 1 {
                    self.bytes.extend(if keyword == "map" { &b"\x02k"[..] } else { b"" });
                    self.datum(schema.get("items").unwrap_or(&schema["values"]), depth)?;
                    self.bytes.push(0);
                }
            }
            name => self.datum(self.definitions[name], depth)?,
        }
        Some(())
    }

    fn count(&mut self, bound: usize) -> usize {
        let count = self.random.below(bound);
        self.bytes.push(u8::try_from(2 * count).unwrap());
        count
    }
}
