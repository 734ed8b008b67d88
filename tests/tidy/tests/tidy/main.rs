//! Properties of the source itself, checked as ordinary tests.

mod dependencies;
mod documents;
mod features;
mod layers;
mod mutants;
mod single;
mod source;
mod test_layout;
mod vocabulary;
