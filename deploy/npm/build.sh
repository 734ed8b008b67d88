#!/usr/bin/env bash
# Builds the npm package from the Linux programs in BINARIES. ARCH is x86_64 or aarch64. Needs npm and readelf.
# A file THIRD-PARTY in BINARIES, with the licences of the linked crates, is packed too.
# Each platform has one self-contained tarball, so that installing it never fetches a package by name.
set -euo pipefail
(($# == 4)) || { echo "usage: $0 BINARIES VERSION ARCH OUTPUT" >&2 && exit 2; }
binaries=$1 version=$2 arch=$3 output=$4
here=$(dirname "$0")
case $arch in
  x86_64) cpu=x64 ;;
  aarch64) cpu=arm64 ;;
  *) echo "unknown architecture '$arch': use x86_64 or aarch64" >&2 && exit 2 ;;
esac

stage=$(mktemp --directory)
trap 'rm -r "$stage"' EXIT
install --mode 0644 --target-directory "$stage" "$here"/{*.js,types.d.ts,package.json,README.md,../../LICENSE}
install -D --target-directory "$stage/bin" "$binaries"/{tidemarkd,tidemark}
[[ ! -f $binaries/THIRD-PARTY ]] || cp "$binaries/THIRD-PARTY" "$stage/LICENSE-THIRD-PARTY"

# Static programs name no symbol of glibc, and run with any C library.
symbols=$(readelf --version-info "$stage"/bin/*)
libc=('libc[]=glibc')
[[ $symbols == *GLIBC_* ]] || libc+=('libc[]=musl')

(
  cd "$stage"
  npm pkg set "version=$version" 'os[]=linux' "cpu[]=$cpu" "${libc[@]}" bin.tidemarkd=bin/tidemarkd bin.tidemark=bin/tidemark
  npm pack --loglevel warn > /dev/null
)
install -D --mode 0644 "$stage/tidemark-$version.tgz" "$output/tidemark-$version-linux-$cpu.tgz"
