#!/usr/bin/env bash
# Checks the macOS port as far as Linux can: `tests/portability.sh [type_check|disk|cluster]...` runs the named steps, or else all.
# The cargo feature `portable` selects on Linux the code that other operating systems use.
# shellcheck disable=SC2317  # Steps are called by name.
set -euo pipefail
cd "$(dirname "$0")/.."
packages=(--package tidemark-broker --package tidemark-cli)

type_check() {
  deploy/cross.sh clippy aarch64-apple-darwin --locked "${packages[@]}" -- --deny warnings
}

# The tests of a full disk are skipped, because they require `fallocate`.
disk() {
  local run=(cargo test --locked --package tidemark-storage --features portable --lib --test storage -- --skip full_disk::)
  local filters=(disk:: data_dir:: log::tests:: conformance:: real) listed filter
  # Cargo accepts a filter that matches nothing.
  listed=$("${run[@]}" --list "${filters[@]}")
  for filter in "${filters[@]}"; do
    grep --quiet "$filter.*: test$" <<< "$listed" || { echo "no test matches '$filter'" >&2 && return 1; }
  done
  "${run[@]}" "${filters[@]}"
}

# Runs a command until it succeeds, for up to a minute.
eventually() {
  local deadline=$((SECONDS + 60))
  until "$@"; do
    ((SECONDS < deadline)) || { echo "still fails after a minute: $*" >&2 && return 1; }
    sleep 0.1
  done
}

# Prints a Python expression of the JSON value `it` on standard input.
query() {
  python3 -c "import json, sys; it = json.load(sys.stdin); print($1)"
}

# The body is a subshell, whose exit stops the cluster.
cluster() (
  cargo build --locked "${packages[@]}" --bins --features tidemark-broker/portable
  scratch=$(mktemp --directory)
  # Other builds replace the programs in the target directory.
  cp "${CARGO_TARGET_DIR:-target}"/debug/{tidemark,tidemarkd} "$scratch"
  cd "$scratch"
  ./tidemark up --nodes 3 --port 0 --http-port 0 --dir data --output json > up.json 2> log &
  up=$!
  trap '(($? == 0)) || tail -n 50 log; kill "$up" || true; wait "$up" || true; rm -rf "$scratch"' EXIT
  eventually grep --quiet '^}' up.json
  grep --quiet 'for development only' log
  brokers=$(query '",".join(node["address"] for node in it["nodes"])' < up.json)
  tidemark() { ./tidemark --brokers "$brokers" --timeout 1m "$@"; }

  # The records fill several segments, and the responses are large enough for `sendfile` on Linux.
  tidemark topic create Orders --partitions 1 --replication-factor 3 --set segment.bytes=1048576
  seq --format '%0200g' 20000 > before
  seq --format '%0200g' 20001 40000 > after
  tidemark produce Orders before
  leader=$(tidemark topic describe Orders --output json | query 'it["topics"][0]["partitions"][0]["leader"]')
  kill -KILL "$(query "next(node['pid'] for node in it['nodes'] if node['id'] == $leader)" < up.json)"
  tidemark produce Orders after
  tidemark consume Orders --exit-at-end | cmp - <(cat before after)

  # Portable builds assume a file system that ignores case, where these topics would have the same directory.
  # The second is created, but the command reports that its log cannot be opened.
  if tidemark topic create orders --partitions 1 --replication-factor 2; then
    echo "the conflict of Orders and orders was not reported" >&2
    exit 1
  fi
  eventually grep --quiet 'the file system ignores case' log
  tidemark topic delete Orders --yes
  tidemark produce orders --value only
  [[ $(tidemark consume orders --exit-at-end) == only ]]
)

steps=(type_check disk cluster)
(($# > 0)) || set -- "${steps[@]}"
for step; do
  [[ " ${steps[*]} " == *" $step "* ]] || { echo "unknown step '$step'; the steps are: ${steps[*]}" >&2 && exit 2; }
done
for step; do
  "$step"
  echo "portability: $step passed"
done
