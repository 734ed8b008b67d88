//! Brokers on file systems that lack something.
