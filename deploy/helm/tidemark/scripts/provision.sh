#!/bin/bash
# Brings brokers, topics and users in line with the chart's values. Every step can be repeated.
set -euo pipefail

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

# topic NAME PARTITIONS REPLICATION_FACTOR [--set=NAME=VALUE...]; the numbers may be empty.
topic() {
  local name=$1 partitions=$2 factor=$3 output
  shift 3
  tidemark topic create "$name" --if-not-exists ${partitions:+"--partitions=$partitions"} ${factor:+"--replication-factor=$factor"} "$@"
  if [[ -n $partitions ]]; then
    # Exit code 4: the topic has enough partitions.
    output=$(tidemark topic add-partitions "$name" --total "$partitions" 2>&1) || (($? == 4)) || { echo "$output"; return 1; }
  fi
  (($# == 0)) || tidemark topic alter "$name" "$@"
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
  if ! grep -qxF "$name" <<< "$users"; then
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

former_user() {
  if grep -qxF "$1" <<< "$users"; then
    tidemark user delete "$1" --yes
  fi
}

shopt -s nullglob
echo "waiting for $BROKER_COUNT brokers"
until brokers_are_settled; do sleep 1; done
update_brokers
users=$(tidemark user list -o name)
# Calls of `topic`, `user` and `former_user`, rendered from the values.
# shellcheck source=/dev/null
source /etc/tidemark/provisioning/plan
