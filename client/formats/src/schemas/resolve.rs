//! Collects the schemas that a schema imports, directly or not, and parses it with them.

use std::{collections::BTreeSet, sync::Arc};

use futures_util::future::BoxFuture;
use tidemark_protocol::{
    ErrorCode, Failure,
    messages::{SchemaDefinition, SchemaId, StoredSchema},
};
use tidemark_schema::{
    Dependency, ErrorKind, Format, Schema,
    limits::{DEPENDENCIES_MAX, TOTAL_BYTES_MAX},
};

/// Schemas with the names that they are imported by, each after those that it imports.
pub type Dependencies = Vec<(String, Arc<StoredSchema>)>;

/// `ids` are the schemas of the definition's references. If two imports have one name, the first
/// counts. The inner error: the schema is over a limit.
pub async fn resolve<'a, E>(
    definition: &SchemaDefinition,
    ids: &[SchemaId],
    fetch: impl Fn(SchemaId) -> BoxFuture<'a, Result<Arc<StoredSchema>, E>>,
) -> Result<Result<Dependencies, Failure>, E> {
    enum Step {
        Fetch(String, SchemaId),
        Finish(String, Arc<StoredSchema>),
    }
    fn fetches(definition: &SchemaDefinition, ids: &[SchemaId]) -> Vec<Step> {
        let named = definition.references.iter().zip(ids);
        named.rev().map(|(it, id)| Step::Fetch(it.name.clone(), id.clone())).collect()
    }
    let (mut steps, mut names) = (fetches(definition, ids), BTreeSet::new());
    let (mut dependencies, mut bytes) = (Dependencies::new(), definition.bytes());
    while let Some(step) = steps.pop() {
        match step {
            Step::Finish(name, schema) => dependencies.push((name, schema)),
            Step::Fetch(name, _) if names.contains(&name) => {}
            Step::Fetch(name, id) => {
                names.insert(name.clone());
                let schema = fetch(id).await?;
                bytes += schema.definition.bytes();
                if names.len() > DEPENDENCIES_MAX || bytes > TOTAL_BYTES_MAX {
                    let message = format!(
                        "a schema can import at most {DEPENDENCIES_MAX} others, and have at most {} MiB \
                         with them",
                        TOTAL_BYTES_MAX >> 20
                    );
                    return Ok(Err(Failure::new(ErrorCode::SchemaTooLarge, message)));
                }
                let imports = fetches(&schema.definition, &schema.dependencies);
                steps.push(Step::Finish(name, schema));
                steps.extend(imports);
            }
        }
    }
    Ok(Ok(dependencies))
}

/// Can take a second, and so belongs on a blocking thread.
pub fn parse(
    definition: &SchemaDefinition,
    dependencies: &Dependencies,
) -> Result<Schema, Failure> {
    let invalid = |message: String| Failure::new(ErrorCode::InvalidSchema, message);
    let name = definition.schema_type.name();
    let format =
        Format::from_name(name).ok_or_else(|| invalid(format!("{name} is not supported")))?;
    if let Some((other, its)) =
        dependencies.iter().find(|(_, it)| it.definition.schema_type != definition.schema_type)
    {
        let its = its.definition.schema_type.name();
        return Err(invalid(format!("the schema is {name}, but its reference {other:?} is {its}")));
    }
    let texts = dependencies.iter().map(|(name, it)| Dependency::new(name, &it.definition.text));
    Schema::parse(format, &definition.text, &texts.collect::<Vec<_>>()).map_err(|error| match error
        .kind()
    {
        ErrorKind::TooLarge => Failure::new(ErrorCode::SchemaTooLarge, error.to_string()),
        _ => invalid(error.to_string()),
    })
}
