//! The setting `topic_defaults`: this broker's values for the cluster-wide defaults of topic settings.

use tidemark_controller::TopicDefaults;
use tidemark_protocol::messages::TopicSettings;

use super::value::Kind;

/// Topic settings with their values: `retention_ms=3d,cleanup_policy=compact,delete`.
#[derive(Debug)]
pub struct TopicValues;

impl Kind for TopicValues {
    type Value = TopicSettings;
    const PLACEHOLDER: &'static str = "NAME=VALUE,...";

    fn parse(text: &str) -> Result<TopicSettings, String> {
        let mut pairs: Vec<(&str, String)> = Vec::new();
        for part in text.split(',').map(str::trim).filter(|part| !part.is_empty()) {
            match (part.split_once('='), pairs.last_mut()) {
                (Some((name, value)), _) => pairs.push((name.trim(), value.to_owned())),
                // The value is a list.
                (None, Some((_, value))) => value.extend([",", part]),
                (None, None) => {
                    return Err(format!("must list settings as in retention_ms=3d, not `{part}`"));
                }
            }
        }
        TopicDefaults::canonical(pairs.iter().map(|(name, value)| (*name, value.as_str())))
            .map_err(|failure| format!("is invalid: {}", failure.message))
    }

    fn render(value: &TopicSettings) -> String {
        let all: Vec<_> = value.iter().map(|(name, value)| format!("{name}={value}")).collect();
        all.join(",")
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn all_three_kinds_of_names_and_lists_are_read() {
        let text = "log.retention.ms = 3d, cleanup.policy=compact,delete,max_batch_bytes=16MiB,";
        assert_eq!(
            TopicValues::render(&TopicValues::parse(text).unwrap()),
            "cleanup_policy=compact,delete,max_batch_bytes=16777216,retention_ms=259200000"
        );
    }

    #[test]
    fn what_would_have_no_effect_is_refused() {
        for (text, why) in [
            ("retention_ms", "must list settings"),
            ("retention_ms=3d,segment_ms", "retention_ms cannot be"),
            ("retention_ms=1d,log.retention.ms=2d", "given twice"),
            ("log.retention.hours=1", "unknown topic default"),
            ("value_schema=id", "set it on each topic"),
        ] {
            assert!(TopicValues::parse(text).unwrap_err().contains(why), "{text}");
        }
    }

    proptest! {
        #[test]
        fn what_is_accepted_reads_back(
            text in "((retention_ms|cleanup.policy|flush.ms)?=?(-1|7d|compact|delete|none|\\PC)?,){0,4}",
        ) {
            if let Ok(value) = TopicValues::parse(&text) {
                prop_assert_eq!(TopicValues::parse(&TopicValues::render(&value)), Ok(value));
            }
        }
    }
}
