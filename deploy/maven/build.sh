#!/usr/bin/env bash
# Builds tidemark:tidemark-test into the Maven repository in the directory REPOSITORY. Needs Maven and JDK 17 or later.
# Each ARCH=BINARIES adds a jar with the Linux programs in BINARIES, on which the artifact depends. ARCH is x86_64 or aarch64.
# A file THIRD-PARTY in BINARIES, with the licences of the linked crates, is packed too. The compiler's warnings are errors.
set -euo pipefail

refuse() {
  echo "build.sh: $*" >&2
  exit 2
}

(($# >= 1)) || refuse "usage: $0 REPOSITORY [ARCH=BINARIES...]"
repository=$1
shift
here=$(dirname "$0")
version=$(sed -n 's/^pub const VERSION: &str = "\(.*\)";$/\1/p' "$here/../../protocol/src/release.rs")
for platform; do
  [[ $platform == x86_64=* || $platform == aarch64=* ]] || refuse "'$platform' is neither x86_64=BINARIES nor aarch64=BINARIES"
  [[ -f ${platform#*=}/tidemarkd && -f ${platform#*=}/tidemark ]] || refuse "${platform#*=} lacks tidemarkd or tidemark"
done

stage=$(mktemp -d)
trap 'rm -r "$stage"' EXIT
# These JVMs run too briefly to gain from the optimizing compiler.
brief=-XX:TieredStopAtLevel=1
dated=()
[[ -z ${SOURCE_DATE_EPOCH-} ]] || dated=("--date=$(date --utc --iso-8601=seconds --date "@$SOURCE_DATE_EPOCH")")

# Copies standard input into the repository, as the file of artifact $1 whose name ends in $2. Maven warns without a checksum.
publish() {
  local directory=$repository/tidemark/$1/$version
  local file=$directory/$1-$version$2
  mkdir -p "$directory"
  cat > "$file"
  sha1sum < "$file" | cut -d ' ' -f 1 > "$file.sha1"
}

# Publishes the directory $3 as a jar, which $1 and $2 name as for `publish`.
publish_jar() {
  mkdir -p "$3/META-INF"
  cp "$here/../../LICENSE" "$3/META-INF"
  echo "Automatic-Module-Name: ${1//-/.}" > "$stage/manifest"
  jar "-J$brief" --create --file "$stage/packed.jar" --manifest "$stage/manifest" ${dated[@]+"${dated[@]}"} -C "$3" .
  publish "$1" "$2" < "$stage/packed.jar"
}

MAVEN_OPTS="$brief ${MAVEN_OPTS-}" mvn --quiet --batch-mode --file "$here/pom.xml" \
  org.apache.maven.plugins:maven-dependency-plugin:3.11.0:build-classpath "-Dmdep.outputFile=$stage/classpath"
cp -R "$here/src/main/resources" "$stage/classes"
# Spring's classes name annotations that are not among its dependencies, which `classfile` would report.
javac "-J$brief" --release 17 -encoding UTF-8 -g -parameters -proc:none -Xlint:all,-classfile -Xdoclint:all,-missing -Werror \
  --class-path "$(< "$stage/classpath")" -d "$stage/classes" "$here"/src/main/java/tidemark/test/*.java
publish_jar tidemark-test .jar "$stage/classes"
cp -R "$here/src/main/java" "$stage/sources"
publish_jar tidemark-test -sources.jar "$stage/sources"

: > "$stage/dependencies"
for platform; do
  name=linux-${platform%%=*} binaries=${platform#*=}
  programs=$stage/$name/tidemark/programs/$name
  mkdir -p "$programs" "$stage/$name/META-INF"
  cp "$binaries"/{tidemarkd,tidemark} "$programs"
  [[ ! -f $binaries/THIRD-PARTY ]] || cp "$binaries/THIRD-PARTY" "$stage/$name/META-INF/LICENSE-THIRD-PARTY"
  # It names the directory into which the programs are extracted.
  cat "$programs"/{tidemarkd,tidemark} | sha256sum | cut -d ' ' -f 1 > "$programs/sha256"
  publish_jar "tidemark-programs-$name" .jar "$stage/$name"
  coordinates="<groupId>tidemark</groupId><artifactId>tidemark-programs-$name</artifactId><version>$version</version>"
  publish "tidemark-programs-$name" .pom <<< "<project><modelVersion>4.0.0</modelVersion>$coordinates</project>"
  echo "    <dependency>$coordinates<scope>runtime</scope></dependency>" >> "$stage/dependencies"
done
# Gradle ignores profiles that select by platform, so the artifact depends on the programs of all of them.
sed -e "s|^  <version>0<|  <version>$version<|" -e "/The programs of each platform/r $stage/dependencies" "$here/pom.xml" |
  publish tidemark-test .pom
