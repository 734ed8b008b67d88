#!/usr/bin/env bash
# Builds the packages of this checkout into target/packages: an archive for any Linux, a Debian package, and the crates that
# programs are written with. They have the version of the workspace. CARGO_TARGET_DIR counts, as for cargo.
#
#   sudo apt-get install debhelper
#   DEBFULLNAME='Your Name' DEBEMAIL=you@example.com deploy/packages.sh
#
# The programs need the C library of the system that they are built on, or a newer one: build on the oldest that is to run them.
set -euo pipefail
cd "$(dirname "$0")/.."
target=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}")
packages=$target/packages

cargo build --release --locked --no-default-features -p tidemark-broker -p tidemark-cli -p tidemark-contents
# Not before: with another date, cargo compiles all C code again, and whatever uses it.
SOURCE_DATE_EPOCH=$(git log -1 --format=%ct)
export SOURCE_DATE_EPOCH
version=$("$target"/release/tidemark version --output name)
name=tidemark-$version-$(uname -m)-linux

# What both packages hold, as it lies below /usr or /usr/local.
rm -rf "$packages"
contents=$packages/build/$name
install -D --target-directory "$contents/bin" "$target"/release/{tidemarkd,tidemark}
"$target"/release/tidemark-contents "$contents"
install --mode 0644 --target-directory "$contents/share/doc/tidemark" \
  LICENSE CHANGELOG.md deploy/tidemark.toml deploy/tidemarkd.service

tar --create --gzip --file "$packages/$name.tar.gz" --directory "$packages/build" \
  --sort=name --owner=0 --group=0 --numeric-owner --mtime="@$SOURCE_DATE_EPOCH" "$name"

debian=$packages/build/debian-package
mkdir "$debian"
cp -r deploy/debian "$debian/debian"
cp deploy/tidemarkd.service "$debian/debian/tidemark.tidemarkd.service"
ln -s "$contents" "$debian/contents"
maintainer="${DEBFULLNAME:-Tidemark} <${DEBEMAIL:-root@localhost}>"
sed -i "s|@MAINTAINER@|$maintainer|" "$debian/debian/control"
cat > "$debian/debian/changelog" <<CHANGES
tidemark ($version-1) unstable; urgency=medium

  * See changelog.gz beside this file.

 -- $maintainer  $(date --utc --rfc-email --date "@$SOURCE_DATE_EPOCH")
CHANGES
(cd "$debian" && dpkg-buildpackage --build=binary --no-sign)
mv "$packages"/build/tidemark_*.deb "$packages"

cargo package --locked --allow-dirty --target-dir "$packages/build/crates" -p tidemark-protocol -p tidemark-tls -p tidemark-client
mv "$packages"/build/crates/package/*.crate "$packages"

rm -r "$packages/build"
(cd "$packages" && sha256sum -- * > SHA256SUMS)
ls -l "$packages"
