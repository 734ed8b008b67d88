//! Properties of the source itself, checked as ordinary tests.

mod dependencies;
mod documents;
mod layers;
mod mutants;
mod source;
mod test_layout;
mod vocabulary;
