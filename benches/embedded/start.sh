#!/usr/bin/env bash
# Measures how long a JVM test waits for three nodes and one topic, with the Maven artifact and with Spring's embedded Kafka.
# The two take turns in one JVM. PROGRAMS has tidemarkd and tidemark. Needs Maven, JDK 17 or later, and strip.
set -euo pipefail
rounds=${2-5}
[[ -d ${1-} && $rounds =~ ^[1-9][0-9]*$ ]] || { echo "usage: $0 PROGRAMS [ROUNDS]" >&2 && exit 2; }
here=$(dirname "$0")
work=$(mktemp --directory)
trap 'rm -r "$work"' EXIT

for program in tidemarkd tidemark; do
  strip --strip-debug -o "$work/$program" "$1/$program"
done
"$here/../../deploy/maven/build.sh" "$work/repository" "$(uname -m)=$work"
mvn --quiet --batch-mode --file "$here/pom.xml" dependency:build-classpath "-Dmdep.outputFile=$work/classpath"
classes=$work/classes:$(find "$work/repository" -name '*.jar' ! -name '*-sources.jar' -printf '%p:')$(< "$work/classpath")
javac -Xlint:all,-path -proc:none -Werror --class-path "$classes" -d "$work/classes" "$here/Start.java"

"$work/tidemarkd" --version
# The first JVM only fills the cache, which a user does once for each release.
for later_rounds in 0 "$rounds"; do
  env --unset TIDEMARK_BINARIES "XDG_CACHE_HOME=$work/cache" \
    java "-Djava.io.tmpdir=$work" --class-path "$classes" Start "$later_rounds"
done
