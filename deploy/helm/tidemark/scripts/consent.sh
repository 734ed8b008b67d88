#!/bin/bash
# Consent to changes of topics, for guard.sh and provision.sh. The command line decides which changes need it.

# Prints the code that confirms `tidemark topic ARGUMENT...`, or nothing if that needs no consent. Fails as the command would.
# A code covers the old and new values, so it confirms no other change, although `--reuse-values` repeats it.
consent_code() {
  local preview digest
  preview=$(tidemark topic "$@" --dry-run -o json) || return
  [[ $preview =~ \"needs_consent\":\ *true ]] || return 0
  digest=$(sha256sum <<< "$preview")
  echo "delete-${digest:0:8}"
}

# The codes of all changes that need consent, joined by `+`, and whether one is not confirmed.
codes=''
lacks_consent=0

# is_confirmed CODE ARGUMENT...: succeeds if the values have the code. Otherwise shows the change.
is_confirmed() {
  local code=$1
  shift
  codes+=${codes:++}$code
  [[ $CONFIRMED_TOPIC_CHANGES != *"$code"* ]] || return 0
  lacks_consent=1
  echo "not confirmed: tidemark topic $*"
  tidemark topic "$@" --dry-run
  return 1
}

require_consent() {
  ((lacks_consent)) || return 0
  echo "these changes of \`topics\` affect existing records; to apply them anyway, install or upgrade with \`--set confirmTopicChanges=$codes\`"
  return 1
}
