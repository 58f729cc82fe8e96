#!/usr/bin/env bash
# Builds a repository from the package in the current directory, with the script that the argument
# names, and prints what apt makes of it. All state of apt and gpg stays in that directory.
set -eu

build=$1 top=$PWD
export GNUPGHOME=$PWD/gnupg
mkdir -m 700 gnupg
mkdir -p state/lists/partial cache/archives/partial parts
trap 'gpgconf --kill gpg-agent' EXIT
gpg --batch --quiet --passphrase '' --quick-generate-key test ed25519 sign never
gpg --export-secret-keys >key
"$build" key repository nube_*.deb
echo "deb [signed-by=$PWD/repository/nube.asc] copy:$PWD/repository stable main" >sources.list
apt() {
    apt-get -o Dir::State="$top/state" -o Dir::Cache="$top/cache" -o APT::Sandbox::User="$(id -un)" \
        -o Dir::Etc::SourceList="$top/sources.list" -o Dir::Etc::SourceParts="$top/parts" "$@"
}
mkdir downloads && cd downloads
apt update --error-on=any && apt download nube && cmp nube_*.deb ../nube_*.deb && echo 'intact: accepted'
rm nube_*.deb
printf x | dd of="$(echo ../repository/pool/main/*.deb)" bs=1 seek=5000 conv=notrunc status=none
apt download nube 2>&1 | grep -q 'Hash Sum mismatch' && echo 'changed package: refused'
"$build" ../key ../repository ../nube_*.deb 2>&1 | grep -q 'raise the version' && echo 'other bytes: refused'
sed -i s/Label:.Nube/Label:.Other/ ../repository/dists/stable/InRelease && rm ../state/lists/*Release
apt update 2>&1 | grep -q 'not signed' && echo 'changed index: refused'
