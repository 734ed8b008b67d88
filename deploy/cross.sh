#!/usr/bin/env bash
# Runs cargo for another target, with Zig as the C compiler and linker. Zig can link against any version of glibc, and compiles
# C for macOS without Apple's SDK. The first run installs the tools into target/cross, with pip and rustup.
#
#   deploy/cross.sh build aarch64-unknown-linux-gnu.2.17 --release
#   deploy/cross.sh check aarch64-apple-darwin -p tidemark-broker
#
# The arguments are `build`, `check` or `clippy`; a Rust target, optionally followed by a glibc version; and options for cargo.
set -euo pipefail
if (($# < 2)); then
  echo "usage: $0 build|check|clippy TARGET [CARGO_OPTION...]" >&2
  exit 2
fi
command=$1 target=$2
shift 2

zig=0.15.2 zigbuild=0.24.0
tools=$(realpath --canonicalize-missing "$(dirname "$0")/../target/cross/$zig-$zigbuild")
if [[ ! -x $tools/bin/cargo-zigbuild ]]; then
  python3 -m venv "$tools"
  "$tools/bin/pip" install --quiet --disable-pip-version-check --no-compile --only-binary=:all: "ziglang==$zig" "cargo-zigbuild==$zigbuild"
fi
triple=${target%%.*}
[[ -d $(rustc --print target-libdir --target "$triple") ]] || rustup target add "$triple"

if [[ $command == build ]]; then
  command=zigbuild
  # Zig would lower -O3 to -O2 and keep frame pointers. With these flags it compiles zstd and ring as a native build does.
  export "CFLAGS_${triple//-/_}=-Xclang -O3 -fomit-frame-pointer"
fi
PATH=$tools/bin:$PATH exec cargo-zigbuild "$command" --target "$target" "$@"
