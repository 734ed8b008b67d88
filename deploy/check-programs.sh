#!/usr/bin/env bash
# Checks the programs that deploy/packages.sh is about to package: their architecture and version, and that a broker returns
# what was produced. TLS and zstd are on, because they are the C and assembly code that another compiler has built.
#
#   deploy/check-programs.sh DIR x86_64 '0.6.0 (5e227ddc)'
#   deploy/check-programs.sh DIR aarch64 '0.6.0 (5e227ddc)' qemu-aarch64 -L /usr/aarch64-linux-gnu
set -euo pipefail
(($# >= 3)) || { echo "usage: $0 DIR ARCH VERSION [EMULATOR...]" >&2 && exit 2; }
programs=$(realpath "$1") arch=$2 version=$3
shift 3

work=$(mktemp --directory)
broker=""
trap '[[ -z $broker ]] || kill -KILL "$broker" 2> /dev/null || true; rm -rf "$work"' EXIT
cd "$work"
# Without the user's profiles and settings.
run=(env -i "PATH=$PATH" "HOME=$work" "TIDEMARK_SECURITY_DIR=$work/security" "$@")

fail() {
  [[ ! -f broker.log ]] || cat broker.log >&2
  echo "check-programs.sh: $*" >&2
  exit 1
}

for program in tidemarkd tidemark; do
  machine=$(readelf --file-header "$programs/$program" | sed -n 's/^ *Machine: *//p')
  [[ ${machine,,} == *"${arch/_/-}" ]] || fail "$program is built for $machine, not for $arch"
  reported=$("${run[@]}" "$programs/$program" --version)
  [[ $reported == "$program $version" ]] ||
    fail "expected '$program $version', but it reports '$reported'; build it from this commit, or set TIDEMARK_COMMIT"
done

"${run[@]}" "$programs/tidemark" cluster secure security > /dev/null
exec {banner}< <(exec "${run[@]}" "$programs/tidemarkd" --listen 127.0.0.1:0 --http-listen 127.0.0.1:0 --data-dir data \
  --disk-reserve-bytes 0 2> broker.log)
broker=$!
address=
while [[ -z $address ]]; do
  read -r -t 120 -u "$banner" line || fail "the broker for $arch did not start"
  [[ ! $line =~ 127\.0\.0\.1:[0-9]+ ]] || address=${BASH_REMATCH[0]}
done

tidemark() {
  timeout 120 "${run[@]}" "$programs/tidemark" --brokers "$address" --timeout 1m "$@" || fail "tidemark $* failed on $arch"
}
seq 20000 > produced
tidemark topic create check --partitions 1 > /dev/null
tidemark produce check --compression zstd < produced
tidemark consume check --exit-at-end > consumed
cmp produced consumed || fail "the broker for $arch returned other records"
kill "$broker"
wait "$broker" || fail "the broker for $arch did not shut down cleanly"
broker=""
echo "checked Tidemark $version for $arch"
