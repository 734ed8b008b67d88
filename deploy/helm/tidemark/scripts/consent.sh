#!/bin/bash
# Consent to changes of topics, for guard.sh and provision.sh. `tidemark apply` decides which changes need it.

# A code covers the old and new values, so it confirms no other change, although `--reuse-values` repeats it.
apply_topics() {
  tidemark apply --merge-topics --confirm "$CONFIRMED_TOPIC_CHANGES" "$@"
}

# Fails, and shows the changes, if the definitions in the file $1 need a code that the values lack.
# Definitions that cannot be planned pass, because `apply` refuses them by itself.
require_consent() {
  local plan
  plan=$(apply_topics "$1" --dry-run -o json 2> /dev/null) || true
  [[ $plan =~ \"confirmation\":\ *\"([^\"]*)\",[[:space:]]*\"needs_consent\":\ *true ]] || return 0
  apply_topics "$1" --dry-run | sed 's/; consent with --confirm .*//' || true
  echo "these changes of \`topics\` affect existing records; to apply them anyway, install or upgrade with \`--set confirmTopicChanges=${BASH_REMATCH[1]}\`"
  return 1
}
