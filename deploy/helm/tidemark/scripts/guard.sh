#!/bin/bash
# Fails if the new values would stop the brokers, lose their data or have no effect. The arguments are the brokers' settings.
# An upgrade may be the cure for a cluster that is down, so a check needs the cluster only if the values that it checks have changed.
set -euo pipefail

# The ConfigMap of the revision that is being replaced. Empty at the first install.
previous=/etc/tidemark/previous
run="kubectl exec --namespace $NAMESPACE $NAME-0 -- tidemark"

check_settings() {
  # The variables that Kubernetes sets for Services would be reported as unknown settings.
  if ! env -i PATH="$PATH" tidemarkd --check-config "$@" > /dev/null; then
    echo "the brokers would not start; correct this setting in the values"
    return 1
  fi
}

# The new `topicDefaults` that delete records with consent, as flags.
confirmed_defaults=()

check_security_transition() {
  local topics
  [[ -n ${TIDEMARK_SECURITY_DIR:-} && -f $previous/tls && $(< "$previous/tls") == false ]] || return 0
  [[ ! " $* " =~ " --security-transition="(enforce|open)" " ]] || return 0
  if ! topics=$(TIDEMARK_SECURITY_DIR='' tidemark topic list -o name) || [[ -n $topics ]]; then
    echo "to enable TLS in a cluster with topics, set \`settings.security_transition\`: \`enforce\` stops clients without ACLs at once," \
      "and \`open\` lets every client do anything until \`$run cluster enforce-access\`"
    return 1
  fi
}

check_topic_defaults() {
  local old='' pairs pair changes=() code topics
  [[ -f $previous/plan ]] || return 0
  [[ ! -f $previous/topicDefaults ]] || old=$(< "$previous/topicDefaults")
  read -r -a pairs <<< "$TOPIC_DEFAULTS"
  for pair in "${pairs[@]}"; do
    [[ " $old " == *" $pair "* || ! $pair =~ retention|cleanup|compaction|unclean ]] || changes+=("--set=$pair")
  done
  # The code confirms one change only, because `--reuse-values` and rollbacks repeat it.
  code=$(sha256sum <<< "$old > $TOPIC_DEFAULTS")
  code=delete-${code:0:8}
  [[ ${#changes[@]} != 0 ]] || return 0
  if ! topics=$(tidemark cluster defaults "${changes[@]}" --dry-run -o name); then
    [[ $CONFIRMATION != "$code" ]] || return 0
    echo "cannot check whether the new \`topicDefaults\` delete records"
  elif [[ -z $topics ]]; then
    return 0
  elif [[ $CONFIRMATION == "$code" ]]; then
    confirmed_defaults=("${changes[@]}")
    return 0
  else
    tidemark cluster defaults "${changes[@]}" --dry-run
    echo "the new \`topicDefaults\` can delete records of these topics; give them their own settings to keep the records"
  fi
  echo "to apply them anyway, install or upgrade with \`--set confirmTopicDefaults=$code\`"
  return 1
}

# provision.sh checks again before it changes a topic.
check_topics() {
  local variable definitions=()
  [[ -f $previous/plan ]] || return 0
  # Each of these variables is a line of the new plan.
  for variable in "${!topic_definition_@}"; do
    grep -qxF -e "${!variable}" "$previous/plan" || definitions+=("${!variable}")
  done
  [[ ${#definitions[@]} != 0 ]] && tidemark broker list &> /dev/null || return 0
  printf '%s\n' "${definitions[@]}" > /tmp/topics.yaml
  require_consent /tmp/topics.yaml
}

refuse_controller() {
  echo "cannot remove controller $1, which still votes; run \`$run cluster remove-controller $1 --yes\`, then try again"
  refused=1
}

check_controllers() {
  local old=0 voters id refused=0
  [[ ! -f $previous/controllers ]] || old=$(< "$previous/controllers")
  ((old > CONTROLLER_COUNT)) && voters=$(tidemark cluster quorum -o name) || return 0
  for id in $voters; do
    ((id <= CONTROLLER_COUNT || id > old)) || refuse_controller "$id"
  done
  return "$refused"
}

check_brokers() {
  local brokers voters id replicas refused=0 surplus=()
  # Kubernetes sets a variable for each existing Service. Without one for the first surplus pod, no broker is being removed.
  local service=${NAME^^}_${BROKER_COUNT}_SERVICE_HOST
  [[ -v ${service//-/_} ]] || return 0
  if ! brokers=$(tidemark broker list -o csv --no-headers) || ! voters=$(tidemark cluster quorum -o name); then
    echo "cannot scale down: the cluster is unavailable, so its replicas cannot be checked"
    return 1
  fi
  while IFS=, read -r id _ _ _ _ _ _ replicas _; do
    ((id > BROKER_COUNT)) || continue
    surplus+=("$id")
    if grep -qx "$id" <<< "$voters"; then
      refuse_controller "$id"
    elif ((replicas > 0)); then
      echo "cannot scale down: broker $id has $replicas replicas; run \`$run broker drain $id --yes\`, then try again"
      refused=1
    fi
  done <<< "$brokers"
  ((refused == 0)) || return 1
  # A draining broker gets no replicas of topics that are created before it stops.
  for id in "${surplus[@]}"; do
    tidemark broker drain "$id" --yes
  done
}

check_settings "$@"
check_security_transition "$@"
check_topic_defaults
check_topics
check_controllers
check_brokers
# The controller withholds such defaults until a command confirms them. This comes last, because a refusal must change nothing.
[[ ${#confirmed_defaults[@]} == 0 ]] || tidemark cluster defaults "${confirmed_defaults[@]}" --yes
