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

# Runs `tidemark topic ARGUMENT...`, unless that needs a consent which the values lack.
change_topic() {
  local code
  code=$(consent_code "$@") || return
  if [[ -z $code ]]; then
    tidemark topic "$@"
  elif is_confirmed "$code" "$@"; then
    tidemark topic "$@" --yes
  fi
}

# topic NAME PARTITIONS REPLICATION_FACTOR [--set=NAME=VALUE...]; the numbers may be empty.
topic() {
  local name=$1 partitions=$2 factor=$3 output
  shift 3
  tidemark topic create "$name" --if-not-exists ${partitions:+"--partitions=$partitions"} ${factor:+"--replication-factor=$factor"} "$@"
  if [[ -n $partitions ]]; then
    if output=$(tidemark topic add-partitions "$name" --total "$partitions" --dry-run 2>&1); then
      change_topic add-partitions "$name" --total "$partitions"
    else
      # Exit code 4: the topic has enough partitions.
      (($? == 4)) || { echo "$output"; return 1; }
    fi
  fi
  (($# == 0)) || change_topic alter "$name" "$@"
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

# user NAME ACL...
user() {
  local name=$1 password=/etc/tidemark/passwords/$1 acl acls
  shift
  listed[$name]=1
  if [[ ! -f $password ]]; then
    echo "the Secret of user $name has been deleted; run \`helm upgrade\` to generate a new password"
    exit 2
  elif ! grep -qxF "$name" <<< "$users"; then
    tidemark user create "$name" --password < "$password"
  elif ! password_is_current "$name" "$password"; then
    # Only if it changed, because this disconnects the user's clients.
    tidemark user password "$name" --password < "$password"
  fi
  acls=$(tidemark user grant "$name" -o name "${@/#/--allow=}")
  while read -r acl; do
    acl=${acl/% cluster kafka-cluster/ cluster}
    if ! grep -qxF "$acl" <<< "$(printf '%s\n' "$@")"; then
      tidemark user revoke "$name" --allow "$acl" > /dev/null
      echo "revoked '$acl' from user $name"
    fi
  done <<< "$acls"
}

delete_former_users() {
  local name output managed=''
  [[ ! -f $provisioning/managed ]] || managed=$(< "$provisioning/managed")
  for name in $managed; do
    [[ -z ${listed[$name]:-} ]] || continue
    # Also without a password, since a restore can bring back its ACLs alone. Exit code 3: nothing is left of it.
    output=$(tidemark user delete "$name" --yes 2>&1) || (($? == 3)) || { echo "$output"; return 1; }
  done
}

shopt -s nullglob
until is_current; do sleep 1; done
echo "waiting for $BROKER_COUNT brokers"
await brokers_are_settled
echo "waiting for the votes of the controllers"
await controllers_vote
update_brokers
users=$(tidemark user list -o name)
declare -A listed
# Calls of `topic` and `user`, rendered from the values.
# shellcheck source=/dev/null
source "$provisioning/plan"
delete_former_users
require_consent || exit 2
