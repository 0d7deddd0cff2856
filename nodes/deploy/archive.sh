#!/usr/bin/env bash
# Usage: nodes/deploy/archive.sh [BINARY]. Writes a release archive and its checksum to target/dist, and prints its path.
# Without BINARY it first builds one, with its own copy of OpenSSL.
set -euo pipefail
root=$(cd "$(dirname "$0")/../.." && pwd)
target=${CARGO_TARGET_DIR:-$root/target}
[ $# -gt 0 ] || cargo build --release --locked --manifest-path "$root/Cargo.toml" -p featureops --features vendored-openssl
binary=${1:-$target/release/featureops}
name=featureops-$("$binary" --version | awk 'NR == 1 { print $2 }')-$(rustc --print host-tuple)
stage=$(mktemp -d)
trap 'rm -rf "$stage"' EXIT

top=$stage/$name
mkdir -p "$target/dist" "$top"/{bin,lib/{systemd/system,sysusers.d,tmpfiles.d}} \
  "$top"/share/{doc/featureops,bash-completion/completions,zsh/site-functions,fish/vendor_completions.d}
install -s "$binary" "$top/bin/featureops"
"$binary" completions bash >"$top/share/bash-completion/completions/featureops"
"$binary" completions zsh >"$top/share/zsh/site-functions/_featureops"
"$binary" completions fish >"$top/share/fish/vendor_completions.d/featureops.fish"
"$binary" reference --man "$top/share/man/man1"
cp "$root"/nodes/deploy/systemd/*.{service,timer} "$top/lib/systemd/system"
cp "$root/nodes/deploy/systemd/featureops.sysusers" "$top/lib/sysusers.d/featureops.conf"
cp "$root/nodes/deploy/systemd/featureops.tmpfiles" "$top/lib/tmpfiles.d/featureops.conf"
manual=$top/share/doc/featureops
cp -R "$root"/{README.md,LICENSE,docs} "$manual"
mkdir "$manual/nodes"
cp -R "$root/nodes/deploy" "$manual/nodes"
# Links to files that the archive lacks become plain text.
find "$manual" -name '*.md' -execdir perl -0pi -e \
  's{\[([^][]*)\]\(((?!\w+:)[^)#]+)[^)]*\)}{-e $2 ? $& : "$1 (in the source repository)"}ge' {} +

tar --owner=0 --group=0 -czf "$target/dist/$name.tar.gz" -C "$stage" "$name"
cd "$target/dist"
sha256sum "$name.tar.gz" >"$name.tar.gz.sha256"
echo "$PWD/$name.tar.gz"
