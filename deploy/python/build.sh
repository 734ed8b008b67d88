#!/usr/bin/env bash
# Builds the wheel from the Linux programs in BINARIES. ARCH is x86_64 or aarch64. Needs pip and readelf.
# A file THIRD-PARTY in BINARIES, with the licences of the linked crates, is packed too.
set -euo pipefail
(($# == 4)) || { echo "usage: $0 BINARIES VERSION ARCH OUTPUT" >&2 && exit 2; }
binaries=$1 version=$2 arch=$3 output=$4
here=$(dirname "$0")

stage=$(mktemp --directory)
trap 'rm -r "$stage"' EXIT
cp -r "$here"/{src,README.md,hatch_build.py,../../LICENSE} "$stage"
sed "s/^version = .*/version = \"$version\"/" "$here/pyproject.toml" > "$stage/pyproject.toml"
install -D --target-directory "$stage/bin" "$binaries"/{tidemarkd,tidemark}
[[ ! -f $binaries/THIRD-PARTY ]] || cp "$binaries/THIRD-PARTY" "$stage/LICENSE-THIRD-PARTY"

# The wheel needs the newest glibc that a symbol names. Static programs name none, and run with any C library.
glibc=$(readelf --version-info "$stage"/bin/* | sed -n 's/.*Name: GLIBC_2\.\([0-9]*\).*/\1/p' | sort -n | tail -1)
platform=manylinux_2_$((glibc > 17 ? glibc : 17))_$arch
[[ -n $glibc ]] || platform+=.musllinux_1_1_$arch

WHEEL_PLATFORM=$platform python3 -m pip wheel --quiet --disable-pip-version-check --no-deps --wheel-dir "$output" "$stage"
