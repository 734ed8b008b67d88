//! `.proto` text or a descriptor, with its imports, to a resolved file.

use std::collections::BTreeMap;

use base64::Engine;
use prost::Message;
use prost_reflect::{
    DescriptorPool, FileDescriptor, MessageDescriptor, ReflectMessage,
    prost_types::FileDescriptorProto,
};
use protox::file::{File, FileResolver, GoogleFileResolver};
use sha2::{Digest, Sha256};

use super::{
    Counting, Protobuf, builtin,
    guard::{self, Guard},
    indexes::stands_for,
    lenient::{self, Leniency},
    print::{Style, print},
    table::Table,
    validate::{Validator, take_tag, take_value},
};
use crate::{
    Dependency, ErrorKind, Parsed, SchemaError,
    budget::Budget,
    error::invalid_schema,
    json::put,
    limits::{self, ELEMENTS_MAX},
    scalar::BASE64,
};

/// What clients call a file that they fetched by its id.
const ROOT_NAME: &str = "default";
const TOKENS_MAX: usize = 6 * ELEMENTS_MAX;
const TOO_MUCH: &str = "the schema and its references declare too much; split them";

impl Protobuf {
    pub(crate) fn parse(
        text: &str,
        dependencies: &[Dependency<'_>],
    ) -> Result<Parsed<Self>, SchemaError> {
        let load = |leniency| Self::load(text, dependencies, leniency);
        let retry = |error: SchemaError, leniency| match error.kind() {
            ErrorKind::InvalidSchema => load(leniency),
            _ => Err(error),
        };
        load(Leniency::Strict)
            .or_else(|error| retry(error, Leniency::ImpliedImports))
            .or_else(|error| retry(error.clone(), Leniency::NoCustomOptions).or(Err(error)))
    }

    fn load(
        text: &str,
        dependencies: &[Dependency<'_>],
        leniency: Leniency,
    ) -> Result<Parsed<Self>, SchemaError> {
        let mut loader = Loader::new(leniency);
        let imports = loader.add_dependencies(dependencies)?;
        let file = loader.root(text)?;
        let has_placeholders = file.messages().any(|it| has_placeholder(&it));
        let in_place = print(&file, Style::InPlace)?;
        // Placeholders can take a schema that is stored already over a limit.
        let is_valid = |it: &String| *it == in_place || loader.add(ROOT_NAME, it).is_ok();
        let stored = print(&file, Style::Stored).ok().filter(is_valid);
        let mut stored = stored.unwrap_or_else(|| in_place.clone());
        let is_shifted = stored != in_place;
        let mut normalized_text = print(&file, Style::Normalized)?;
        let mut identity = in_place;
        // Printing would lose what was skipped.
        let is_partial = leniency == Leniency::NoCustomOptions && descriptor_bytes(text).is_none();
        if is_partial {
            text.trim_start_matches('\u{feff}').clone_into(&mut stored);
            normalized_text.clone_from(&stored);
            identity.clone_from(&stored);
        }
        identity.push_str(&imports);
        let counting = if !is_shifted {
            Counting::Immaterial
        } else if has_placeholders || descriptor_bytes(text).is_some() {
            Counting::Entries
        } else if text.contains("map_entry") {
            Counting::DeclaredEntries
        } else {
            Counting::Unknown
        };
        let (table, by_name) = Table::new(file.messages());
        let model = Self {
            normalized_text,
            descriptor: file.encode_to_vec(),
            package: file.package_name().to_owned(),
            roots: (0..file.messages().len()).collect(),
            table,
            by_name,
            loose_digest: Sha256::digest(print(&file, Style::Loose)?).into(),
            counting,
            is_partial,
        };
        Ok(Parsed { model, text: stored, identity })
    }
}

/// Text that declares anything has a `;` or a brace, so it is not base64.
fn descriptor_bytes(text: &str) -> Option<Vec<u8>> {
    BASE64.decode(text.trim()).ok().filter(|bytes| !bytes.is_empty())
}

fn has_placeholder(message: &MessageDescriptor) -> bool {
    stands_for(message).is_some() || message.child_messages().any(|it| has_placeholder(&it))
}

#[derive(Clone)]
struct Loader {
    leniency: Leniency,
    pool: DescriptorPool,
    tokens: Budget,
    elements: Budget,
    /// For a file, the work of following the chains of `import public` that start at it.
    public_paths: BTreeMap<String, usize>,
}

impl Loader {
    fn new(leniency: Leniency) -> Self {
        Self {
            leniency,
            pool: DescriptorPool::new(),
            tokens: Budget::new(TOKENS_MAX, TOO_MUCH),
            elements: Budget::for_elements(),
            public_paths: BTreeMap::new(),
        }
    }

    /// Returns their part of the schema's identity.
    fn add_dependencies(&mut self, dependencies: &[Dependency<'_>]) -> Result<String, SchemaError> {
        let mut imports = BTreeMap::new();
        // Clients upload whichever release of the well-known types they have.
        let is_own = |it: &&Dependency<'_>| well_known(it.name).is_none();
        for Dependency { name, text } in dependencies.iter().filter(is_own) {
            let printed = self.add(name, text).and_then(|file| print(&file, Style::InPlace));
            imports.insert(name, printed.map_err(|error| error.in_dependency(name))?);
        }
        if imports.contains_key(&ROOT_NAME) {
            return Err(invalid_schema!("a reference cannot be named `{ROOT_NAME}`; rename it"));
        }
        let mut identity = String::new();
        for (name, text) in imports {
            put!(identity, "\0{name}\0{text}");
        }
        Ok(identity)
    }

    /// The schema as its printed text says, so that every node builds the same one. It gets no
    /// placeholders unless it has some: the records of a stored schema depend on its indexes.
    fn root(&self, text: &str) -> Result<FileDescriptor, SchemaError> {
        let file = self.clone().add(ROOT_NAME, text)?;
        let has_placeholders = file.messages().any(|it| has_placeholder(&it));
        let style = if has_placeholders { Style::Stored } else { Style::InPlace };
        let printed = print(&file, style)?;
        if printed == text {
            return Ok(file);
        }
        drop(file);
        let file = self.clone().add(ROOT_NAME, &printed)?;
        if print(&file, style)? != printed {
            return Err(invalid_schema!("the descriptor has no equivalent as a `.proto` file"));
        }
        Ok(file)
    }

    fn add(&mut self, name: &str, text: &str) -> Result<FileDescriptor, SchemaError> {
        limits::check_name(name.len())?;
        let encoded = descriptor_bytes(text);
        let mut file = match &encoded {
            Some(bytes) => self.decode(bytes)?,
            None => self.parse(name, text)?,
        };
        Guard { elements: &mut self.elements }.file(&file)?;
        let leniency = if encoded.is_some() { Leniency::Strict } else { self.leniency };
        if leniency == Leniency::NoCustomOptions {
            lenient::strip_custom_options(&mut file);
            let is_known =
                |it: &str| builtin::exists(it) || self.pool.get_file_by_name(it).is_some();
            lenient::retain_imports(&mut file, is_known);
        }
        file.dependency.iter().try_for_each(|import| self.import(import))?;
        if leniency >= Leniency::ImpliedImports {
            for import in lenient::implied_imports(text, &self.pool) {
                if import != name && !file.dependency.contains(&import) {
                    self.import(&import)?;
                    file.dependency.push(import);
                }
            }
        }
        self.count_imports(name, &file)?;
        // Source locations are dropped: rewriting those of options takes quadratic time.
        let added = if let Some(bytes) = encoded {
            // Encoding `file` again would lose custom options.
            self.pool.decode_file_descriptor_proto(renamed(&bytes, name)?.as_slice())
        } else {
            file.source_code_info = None;
            self.pool.add_file_descriptor_proto(file)
        };
        added.map_err(|error| invalid_schema!("{error}"))?;
        self.pool.get_file_by_name(name).ok_or_else(|| invalid_schema!("`{name}` is no file name"))
    }

    /// `prost-reflect` follows every chain of public imports, and their number can be exponential.
    fn count_imports(&mut self, name: &str, file: &FileDescriptorProto) -> Result<(), SchemaError> {
        let paths = |import: &String| 1 + self.public_paths.get(import).unwrap_or(&0);
        // Each visit to a file compares all its imports with all its public ones.
        let mut public = file.dependency.len() * (1 + file.public_dependency.len()) / 16;
        for index in &file.public_dependency {
            let import = usize::try_from(*index).ok().and_then(|index| file.dependency.get(index));
            let count = paths(import.ok_or_else(|| invalid_schema!("there is no import {index}"))?);
            self.tokens.spend(count)?;
            public += count;
        }
        file.dependency.iter().try_for_each(|import| self.tokens.spend(paths(import)))?;
        self.public_paths.entry(name.to_owned()).or_insert(public);
        Ok(())
    }

    fn parse(&mut self, name: &str, text: &str) -> Result<FileDescriptorProto, SchemaError> {
        let text = text.trim_start_matches('\u{feff}');
        guard::check_text(text, &mut self.tokens)?;
        File::from_source(name, text).map(Into::into).map_err(|error| {
            if text.lines().any(|line| line.trim_start().starts_with("edition")) {
                return guard::editions();
            }
            // Only the debug form has the place, as `name:line:column: message`.
            let described = format!("{error:?}");
            match described.strip_prefix(name).and_then(|rest| rest.strip_prefix(':')) {
                Some(rest) => invalid_schema!("line {rest}"),
                None => invalid_schema!("{described}"),
            }
        })
    }

    fn decode(&mut self, bytes: &[u8]) -> Result<FileDescriptorProto, SchemaError> {
        let invalid = || invalid_schema!("the schema is neither `.proto` text nor a descriptor");
        // Two bytes on the wire become hundreds in memory, so count the fields first.
        let (mut table, names) = Table::new([FileDescriptorProto::default().descriptor()]);
        // Such options hold text, which would be parsed without a bound on its nesting. No field
        // has the number 0, so requiring it refuses them.
        if let Some(id) = names.get("google.protobuf.UninterpretedOption") {
            table.messages[*id].required = vec![0];
        }
        let budget = Budget::new(self.tokens.left().min(2 * ELEMENTS_MAX), TOO_MUCH);
        let mut validator = Validator::new(&table, budget);
        let before = validator.budget.left();
        validator.payload(&table.messages[0], bytes).map_err(|error| match error.kind() {
            ErrorKind::TooLarge => error,
            _ => invalid(),
        })?;
        self.tokens.spend(before - validator.budget.left())?;
        FileDescriptorProto::decode(bytes).map_err(|_| invalid())
    }

    /// Only built-in files are loaded here, so the recursion is shallow.
    fn import(&mut self, name: &str) -> Result<(), SchemaError> {
        if self.pool.get_file_by_name(name).is_some() {
            return Ok(());
        }
        let file =
            well_known(name).or_else(|| File::from_source(name, &builtin::source(name)?).ok());
        let mut file = FileDescriptorProto::from(file.ok_or_else(|| {
            invalid_schema!("the import `{name}` is unknown; add a reference with that name")
        })?);
        file.source_code_info = None;
        file.dependency.iter().try_for_each(|import| self.import(import))?;
        self.pool.add_file_descriptor_proto(file).map_err(|error| invalid_schema!("{error}"))
    }
}

/// An encoded `FileDescriptorProto` with another name, and without source locations.
fn renamed(mut input: &[u8], name: &str) -> Result<Vec<u8>, SchemaError> {
    const NAME: u32 = 1;
    const SOURCE_CODE_INFO: u32 = 9;
    let mut output = Vec::new();
    prost::encoding::string::encode(NAME, &name.to_owned(), &mut output);
    while !input.is_empty() {
        let start = input;
        let (number, wire_type) = take_tag(&mut input)?;
        take_value(&mut input, number, wire_type, 0)?;
        if ![NAME, SOURCE_CODE_INFO].contains(&number) {
            output.extend(&start[..start.len() - input.len()]);
        }
    }
    Ok(output)
}

fn well_known(name: &str) -> Option<File> {
    name.starts_with("google/protobuf/").then(|| GoogleFileResolver::new().open_file(name).ok())?
}
