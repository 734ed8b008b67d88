#!/usr/bin/env bash
# The release command. It builds the packages of this checkout into target/packages, with their checksums in SHA256SUMS:
# for each architecture an archive, a Debian package, a wheel and an npm package; and the Maven artifact with the programs of
# all architectures, the Helm chart and the client's crates.
#
#   sudo apt-get install debhelper default-jdk-headless maven npm python3-venv qemu-user libc6-arm64-cross binutils-aarch64-linux-gnu
#   DEBFULLNAME='Your Name' DEBEMAIL=you@example.com deploy/packages.sh [--programs DIR] [ARCH...]
#
# ARCH is x86_64 or aarch64. The default is both, or only this machine's if qemu-user is not installed to check the other.
# `--programs` builds no programs: it packages the tidemarkd and tidemark in DIR, for one ARCH, and runs its tidemark-contents.
#
# The programs must report the commit of the checkout, or TIDEMARK_COMMIT if that is set. With uncommitted changes, the commit
# ends in `-dirty`. CARGO_TARGET_DIR counts, as for cargo.
set -euo pipefail
umask 022

# The oldest that Rust supports, and that of the manylinux2014 wheels.
readonly GLIBC=2.17
declare -rA DEBIAN_ARCH=([x86_64]=amd64 [aarch64]=arm64)
host=$(uname -m)

refuse() {
  echo "packages.sh: $*" >&2
  exit 2
}

can_run() {
  [[ $1 == "$host" ]] || { command -v "qemu-$1" > /dev/null && [[ -e /usr/$1-linux-gnu/lib/libc.so.6 ]]; }
}

# Prints the command that runs a program of architecture $1, one word on each line.
emulator() {
  [[ $1 == "$host" ]] || printf '%s\n' "qemu-$1" -L "/usr/$1-linux-gnu"
}

# Prints the glibc version that these programs need.
glibc_of() {
  readelf --version-info "$@" | sed -n 's/.*Name: GLIBC_\([0-9][0-9.]*\).*/\1/p' | sort --version-sort | tail -n 1
}

# Prints the Debian packages that these programs need. dpkg-shlibdeps knows only this machine's architecture and glibc.
libraries_of() {
  local library libraries
  libraries="libc6 (>= $(glibc_of "$@"))"
  for library in $(readelf --dynamic "$@" | sed -n 's/.*(NEEDED).*\[\(.*\)\]/\1/p' | sort --unique); do
    case $library in
      libc.so.6 | libm.so.6 | libdl.so.2 | libpthread.so.0 | librt.so.1 | libutil.so.1 | ld-linux-*) ;;
      libgcc_s.so.1) libraries+=", libgcc-s1" ;;
      *) refuse "the programs need $library, which not every Linux has; link it statically" ;;
    esac
  done
  echo "$libraries"
}

# Copies the program $1 of architecture $3 to $2 without debug information. Backtraces need its symbols. Rust's objcopy would
# reorder their names, which makes each package almost 1 MB larger.
strip_debug() {
  "$3-linux-gnu-objcopy" --strip-debug "$1" "$2"
  chmod 0755 "$2"
  [[ $(readelf --section-headers "$2") == *.symtab* ]] || warnings+=("$1 has no symbols, so its backtraces name no functions")
}

# Packages the directory $2 for architecture $1.
debian_package() {
  local arch=$1 contents=$2 source=$work/debian-$1 libraries
  local maintainer="${DEBFULLNAME:-Tidemark} <${DEBEMAIL:-root@localhost}>"
  libraries=$(libraries_of "$contents"/bin/*)
  mkdir "$source"
  cp -r deploy/debian "$source/debian"
  cp deploy/tidemarkd.service "$source/debian/tidemark.tidemarkd.service"
  ln -s "$contents" "$source/contents"
  local control
  control=$(< deploy/debian/control)
  control=${control/@MAINTAINER@/"$maintainer"}
  echo "${control/@LIBRARIES@/"$libraries"}" > "$source/debian/control"
  cat > "$source/debian/changelog" << CHANGES
tidemark ($version-1) unstable; urgency=medium

  * Built from commit $commit. See changelog.gz beside this file.

 -- $maintainer  $(date --utc --rfc-email --date "@$SOURCE_DATE_EPOCH")
CHANGES
  # Nothing is compiled or tested here, so the other architecture's tools are not needed.
  DEB_BUILD_OPTIONS="nocheck ${DEB_BUILD_OPTIONS-}" env --chdir "$source" \
    dpkg-buildpackage --build=binary --no-sign --no-check-builddeps --host-arch "${DEBIAN_ARCH[$arch]}"
  mv "$work"/tidemark_*.deb "$packages"
}

# Packs the directory $3 below $2 into the file $1.
archive() {
  tar --create --gzip --dereference --file "$packages/$1" --directory "$2" \
    --sort=name --owner=0 --group=0 --numeric-owner --mode=go=rX --mtime="@$SOURCE_DATE_EPOCH" "$3"
}

# Checks the programs of architecture $1 in the directory $2, and builds their four packages.
package_programs() {
  local arch=$1 programs=$2 name=tidemark-$version-$1-linux program run glibc
  local contents=$work/$name
  mapfile -t run < <(emulator "$arch")

  # What the packages hold, as it lies below /usr or /usr/local.
  mkdir -p "$contents/bin"
  for program in tidemarkd tidemark; do
    strip_debug "$programs/$program" "$contents/bin/$program" "$arch"
  done
  deploy/check-programs.sh "$contents/bin" "$arch" "$version ($commit)" "${run[@]}"
  glibc=$(glibc_of "$contents"/bin/*)
  [[ -n $glibc ]] || refuse "the programs for $arch name no version of glibc, so it is unknown where they run"
  if ! printf '%s\n' "$glibc" "$GLIBC" | sort --version-sort --check=quiet; then
    [[ -n $prebuilt ]] || refuse "the programs for $arch need glibc $glibc instead of $GLIBC; find the symbol with readelf --dyn-syms"
    warnings+=("these programs need glibc $glibc, while a release needs only $GLIBC")
  fi
  "${run[@]}" "$programs/tidemark-contents" "$contents"
  install --mode 0644 --target-directory "$contents/share/doc/tidemark" \
    LICENSE CHANGELOG.md deploy/tidemark.toml deploy/tidemarkd.service

  archive "$name.tar.gz" "$work" "$name"
  debian_package "$arch" "$contents"
  # These two packages and the Maven artifact take their files from one directory.
  cp "$contents/share/doc/tidemark/THIRD-PARTY" "$contents/bin"
  deploy/python/build.sh "$contents/bin" "$version" "$arch" "$packages"
  deploy/npm/build.sh "$contents/bin" "$version" "$arch" "$packages"
  maven_programs+=("$arch=$contents/bin")
}

prebuilt="" architectures=() maven_programs=() warnings=()
while (($#)); do
  case $1 in
    x86_64 | aarch64) [[ " ${architectures[*]} " == *" $1 "* ]] || architectures+=("$1") ;;
    --programs)
      [[ -d ${2-} ]] || refuse "--programs needs a directory"
      prebuilt=$(realpath "$2")
      shift
      ;;
    -h | --help) exec sed -n '2,/^set /s/^# \?//p' "$0" ;;
    *) refuse "unknown argument '$1'; usage: $0 [--programs DIR] [x86_64] [aarch64]" ;;
  esac
  shift
done
cd "$(dirname "$0")/.."
target=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}")
packages=$target/packages
work=$packages/build

if [[ -n $prebuilt ]]; then
  ((${#architectures[@]})) || architectures=("$host")
  ((${#architectures[@]} == 1)) || refuse "--programs takes one architecture"
  [[ $prebuilt/ != "$packages"/* ]] || refuse "$packages is emptied first; move the programs elsewhere"
  for program in tidemarkd tidemark tidemark-contents; do
    [[ -f $prebuilt/$program ]] || refuse "$prebuilt has no $program; build tidemark-broker, tidemark-cli and tidemark-contents"
  done
elif ((${#architectures[@]} == 0)); then
  for arch in x86_64 aarch64; do
    if can_run "$arch"; then
      architectures+=("$arch")
    else
      warnings+=("nothing was built for $arch; install qemu-user and libc6-${DEBIAN_ARCH[$arch]}-cross")
    fi
  done
fi
# A missing tool should not be discovered after the build.
for arch in "${architectures[@]}"; do
  can_run "$arch" || refuse "cannot check programs for $arch; install qemu-user and libc6-${DEBIAN_ARCH[$arch]}-cross"
  command -v "$arch-linux-gnu-objcopy" > /dev/null || refuse "cannot strip programs for $arch; install binutils-${arch/_/-}-linux-gnu"
done
for tool in dh javac mvn npm python3 readelf; do
  command -v "$tool" > /dev/null || refuse "$tool is not installed; see --help"
done

version=$(sed -n 's/^pub const VERSION: &str = "\(.*\)";$/\1/p' protocol/src/release.rs)
commit=${TIDEMARK_COMMIT:-$(git describe --always --abbrev=8 --exclude '*')}
if [[ -n $(git status --porcelain) ]]; then
  [[ -n $prebuilt ]] || commit=${commit%-dirty}-dirty
  warnings+=("the checkout has uncommitted changes, so do not publish these packages")
fi

[[ -n ${DEBEMAIL-} ]] || warnings+=("DEBEMAIL is not set, so the Debian package names root@localhost as its maintainer")

if [[ -z $prebuilt ]]; then
  # Asked to strip debug information, Zig's linker would drop the symbols too.
  unstripped=(--config=profile.release.package.tidemark-{broker,cli}.strip=false)
  for arch in "${architectures[@]}"; do
    TIDEMARK_COMMIT=$commit deploy/cross.sh build "$arch-unknown-linux-gnu.$GLIBC" "${unstripped[@]}" \
      --release --locked -p tidemark-broker -p tidemark-cli -p tidemark-contents
  done
fi
# Not before: with another date, cargo compiles all C code again, and whatever uses it.
SOURCE_DATE_EPOCH=$(git log -1 --format=%ct)
export SOURCE_DATE_EPOCH

rm -rf "$packages"
mkdir -p "$work"
for arch in "${architectures[@]}"; do
  package_programs "$arch" "${prebuilt:-$target/$arch-unknown-linux-gnu/release}"
done
deploy/maven/build.sh "$work/maven" "${maven_programs[@]}"
archive "tidemark-$version-maven.tar.gz" "$work/maven" tidemark
archive "tidemark-$version-chart.tgz" deploy/helm tidemark

cargo package --locked --allow-dirty --target-dir "$work/crates" -p tidemark-protocol -p tidemark-text -p tidemark-tls -p tidemark-client
mv "$work"/crates/package/*.crate "$packages"

rm -r "$work"
(cd "$packages" && sha256sum -- * > SHA256SUMS)
ls -l "$packages"
echo "Tidemark $version ($commit) for ${architectures[*]} is in $packages"
for warning in "${warnings[@]}"; do
  echo "WARNING: $warning" >&2
done
