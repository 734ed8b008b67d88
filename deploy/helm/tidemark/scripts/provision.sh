#!/bin/bash
# Brings controllers, brokers, topics and users in line with the chart's values. Every step can be repeated.
set -euo pipefail

provisioning=/etc/tidemark/provisioning

# Whether the ConfigMap has the values that this Job was made for.
is_current() {
  [[ $(< "$provisioning/checksum") == "$CHECKSUM" ]]
}

# Repeats a command until it succeeds. Unlike Helm, `kubectl apply` does not stop the Job of the previous values.
await() {
  until "$@"; do
    is_current || { echo "stopping, because newer values have been applied"; exit 2; }
    sleep 1
  done
}

# Succeeds once all controllers vote. New ones join by themselves, but not one that has been removed before.
controllers_vote() {
  local voters controller
  voters=$(tidemark cluster quorum -o csv --no-headers | grep -v ",catching up,") || return
  for controller in ${CONTROLLERS//,/ }; do
    grep -q "^${controller%@*}," <<< "$voters" || tidemark cluster add-controller "${controller%@*}" "${controller#*@}" || return
  done
}

# Succeeds once new brokers have started, so that topics get all their replicas, and surplus brokers have stopped.
brokers_are_settled() {
  local id state replicas present=0
  brokers=$(tidemark broker list -o csv --no-headers) || return
  while IFS=, read -r id _ _ _ state _ _ replicas _; do
    if ((id > BROKER_COUNT)); then
      [[ $state == fenced ]] || return
    elif [[ $state != fenced ]] || ((replicas > 0)); then
      present=$((present + 1))
    fi
  done <<< "$brokers"
  ((present == BROKER_COUNT))
}

update_brokers() {
  local id state replicas has_empty=0 has_replicas=0
  while IFS=, read -r id _ _ _ state _ _ replicas _; do
    if ((id > BROKER_COUNT)); then
      tidemark broker remove "$id" --yes
    elif ((replicas > 0)); then
      has_replicas=1
    elif [[ $state == active ]]; then
      has_empty=1
    fi
  done <<< "$brokers"
  if [[ $BALANCE == true ]] && ((has_empty && has_replicas)); then
    # A balanced cluster is not a precondition of anything below.
    tidemark partition balance --yes --no-wait || echo "could not balance the partitions; run \`tidemark partition balance\` later"
  fi
}

# Succeeds if user $1 can authenticate with the password in the file $2.
password_is_current() {
  local password
  password=$(sed 's/[\\"]/\\&/g' "$2")
  {
    printf 'brokers = ["%s"]\nuser = "%s"\npassword = "%s"\nca = """\n' "${TIDEMARK_BROKERS//,/\",\"}" "$1" "$password"
    sed -sn '/BEGIN CERTIFICATE/,/END CERTIFICATE/p' "$TIDEMARK_SECURITY_DIR"/{cluster.pem,*.crt}
    printf '\n"""\n'
  } > /tmp/login.toml
  tidemark --login /tmp/login.toml broker list &> /dev/null
}

# `tidemark apply` leaves the passwords of existing users alone.
update_passwords() {
  local name password existing
  existing=$(tidemark user list -o name)
  for name in $USERS; do
    password=/etc/tidemark/passwords/$name
    if [[ ! -f $password ]]; then
      echo "the Secret of user $name has been deleted; run \`helm upgrade\` to generate a new password"
      status=2
    elif grep -qxF "$name" <<< "$existing" && ! password_is_current "$name" "$password"; then
      # Only if it changed, because this disconnects the user's clients.
      tidemark user password "$name" --password < "$password" || { status=$? && echo "cannot set the password from the Secret of user $name"; }
    fi
  done
}

# apply_users FILE NAME...: gives these users exactly what the file defines for them.
apply_users() {
  local file=$1
  shift
  (($# == 0)) || echo "scope: {users: [$(printf '"%s",' "$@")]}" | tidemark apply "$file" - --prune --yes
}

# This is a step of its own, so that no refusal of the values keeps their access alive.
delete_former_users() {
  local name managed='' former=()
  [[ ! -f $provisioning/managed ]] || managed=$(< "$provisioning/managed")
  for name in $managed; do
    [[ " $USERS " == *" $name "* ]] || former+=("$name")
  done
  apply_users <(echo '{}') "${former[@]}"
}

shopt -s nullglob
until is_current; do sleep 1; done
echo "waiting for $BROKER_COUNT brokers"
await brokers_are_settled
echo "waiting for the votes of the controllers"
await controllers_vote
update_brokers
status=0
if require_consent "$provisioning/plan"; then
  apply_topics "$provisioning/plan" || status=$?
else
  status=2
fi
delete_former_users
# shellcheck disable=SC2086 # The names have no blanks or wildcards.
apply_users "$provisioning/access" $USERS || status=$?
update_passwords
# A retry cannot cure a conflict, whose exit code is 4.
((status == 0)) || exit $((status == 4 ? 2 : status))
