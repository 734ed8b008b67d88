#!/bin/bash
# Starts the broker with the settings that depend on its pod. The arguments are passed on to tidemarkd.
set -euo pipefail

ordinal=${POD_NAME##*-}
export TIDEMARK_NODE_ID=$((ordinal + 1))

if [[ -v EXTERNAL_PORT ]]; then
  read -r -a hosts <<< "$EXTERNAL_HOSTS"
  host=${hosts[ordinal]:-${EXTERNAL_DOMAIN:+$POD_NAME.$EXTERNAL_DOMAIN}}
  host=${host:-$HOST_IP}
  [[ $host != *:* ]] || host="[$host]"
  port=$EXTERNAL_PORT
  [[ $EXTERNAL_TYPE != NodePort ]] || port=$((port + TIDEMARK_NODE_ID))
  export TIDEMARK_ADVERTISED_LISTENERS=external=$host:$port
fi

# The rack is the pod's own label, or else the label that its machine had at the last `helm upgrade`. On a machine that
# was added since, it is the rack of the previous start, because volumes usually stay in their zone.
if [[ -v RACK ]]; then
  previous=/var/lib/tidemark/rack
  while [[ -z $RACK ]] && read -r machine rack; do
    [[ $machine != "$NODE_NAME" ]] || RACK=$rack
  done < /etc/tidemark/racks/machines
  if [[ -n $RACK ]]; then
    # A full disk must not prevent the start.
    echo "$RACK" > "$previous" || true
  elif [[ -s $previous ]]; then
    read -r RACK < "$previous"
  fi
  export TIDEMARK_RACK=$RACK
fi

# The log goes to standard error. Standard output has only a banner for interactive use.
exec tidemarkd "$@" > /dev/null
