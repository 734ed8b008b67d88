#!/bin/bash
# Fails if scaling down to $BROKER_COUNT brokers would remove a controller, or a broker that has replicas.
set -euo pipefail

# Kubernetes sets a variable for each existing Service. Without one for the first surplus pod, no broker is being removed,
# and the upgrade must proceed even if the cluster is down.
service=${NAME^^}_${BROKER_COUNT}_SERVICE_HOST
if [[ ! -v ${service//-/_} ]]; then
  echo "no broker is being removed"
  exit
fi

if ! brokers=$(tidemark broker list -o csv --no-headers) || ! controllers=$(tidemark cluster quorum -o name); then
  echo "cannot scale down: the cluster is unavailable, so its replicas cannot be checked"
  exit 1
fi

run="kubectl exec --namespace $NAMESPACE $NAME-0 -- tidemark"
refused=0
surplus=()
while IFS=, read -r id _ _ _ _ _ _ replicas _; do
  ((id > BROKER_COUNT)) || continue
  surplus+=("$id")
  if grep -qx "$id" <<< "$controllers"; then
    echo "cannot scale down: broker $id is a controller; keep at least $id replicas"
    refused=1
  elif ((replicas > 0)); then
    echo "cannot scale down: broker $id has $replicas replicas; run \`$run broker drain $id --yes\`, then try again"
    refused=1
  fi
done <<< "$brokers"
((refused == 0)) || exit 1

# A draining broker gets no replicas of topics that are created before it stops.
for id in "${surplus[@]}"; do
  tidemark broker drain "$id" --yes
done
