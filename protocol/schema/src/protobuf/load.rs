//! `.proto` text or a descriptor, with its imports, to a resolved file.

use std::collections::BTreeMap;

use base64::Engine;
use prost::Message;
use prost_reflect::{
    DescriptorPool, FileDescriptor, ReflectMessage, prost_types::FileDescriptorProto,
};
use protox::file::{File, FileResolver, GoogleFileResolver};

use super::{
    Protobuf, builtin,
    guard::{self, Guard},
    print::print,
    table::Table,
    validate::Validator,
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
        let mut loader = Loader {
            pool: DescriptorPool::new(),
            tokens: Budget::new(TOKENS_MAX, TOO_MUCH),
            elements: Budget::for_elements(),
        };
        let mut imports = BTreeMap::new();
        // Clients upload whichever release of the well-known types they have.
        let is_own = |it: &&Dependency<'_>| well_known(it.name).is_none();
        for Dependency { name, text } in dependencies.iter().filter(is_own) {
            let printed = loader.add(name, text).and_then(|file| print(&file, false));
            imports.insert(name, printed.map_err(|error| error.in_dependency(name))?);
        }
        let mut given = loader.clone();
        let mut file = given.add(ROOT_NAME, text)?;
        let printed = print(&file, false)?;
        // The schema is what its stored text says, so that every node builds the same one.
        if printed != text {
            drop((file, given));
            file = loader.add(ROOT_NAME, &printed)?;
            if print(&file, false)? != printed {
                return Err(invalid_schema!("the descriptor has no equivalent as a `.proto` file"));
            }
        }
        let mut identity = printed.clone();
        for (name, text) in imports {
            put!(identity, "\0{name}\0{text}");
        }
        let (table, by_name) = Table::new(file.messages());
        let model = Self {
            normalized_text: print(&file, true)?,
            descriptor: file.encode_to_vec(),
            package: file.package_name().to_owned(),
            roots: (0..file.messages().len()).collect(),
            table,
            by_name,
        };
        Ok(Parsed { model, text: printed, identity })
    }
}

#[derive(Clone)]
struct Loader {
    pool: DescriptorPool,
    tokens: Budget,
    elements: Budget,
}

impl Loader {
    fn add(&mut self, name: &str, text: &str) -> Result<FileDescriptor, SchemaError> {
        limits::check_name(name.len())?;
        // Text that declares anything has a `;` or a brace, so it is not base64.
        let mut encoded = BASE64.decode(text.trim()).ok().filter(|bytes| !bytes.is_empty());
        let mut file = match &encoded {
            Some(bytes) => self.decode(bytes)?,
            None => self.parse(name, text)?,
        };
        Guard { elements: &mut self.elements }.file(&file)?;
        file.dependency.iter().try_for_each(|import| self.import(import))?;
        let added = if let Some(bytes) = &mut encoded {
            // Encoding `file` again would lose custom options. Of two names, the last counts.
            prost::encoding::string::encode(1, &name.to_owned(), bytes);
            self.pool.decode_file_descriptor_proto(bytes.as_slice())
        } else {
            // Rewriting the locations of options takes quadratic time.
            file.source_code_info = None;
            self.pool.add_file_descriptor_proto(file)
        };
        added.map_err(|error| invalid_schema!("{error}"))?;
        self.pool.get_file_by_name(name).ok_or_else(|| invalid_schema!("`{name}` is no file name"))
    }

    fn parse(&mut self, name: &str, text: &str) -> Result<FileDescriptorProto, SchemaError> {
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
        let mut validator = Validator { table: &table, budget };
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

fn well_known(name: &str) -> Option<File> {
    name.starts_with("google/protobuf/").then(|| GoogleFileResolver::new().open_file(name).ok())?
}
