#!/usr/bin/env bash
# Runs in the guest's root directory, and packs its Python and Stretto into /image.tar, in the format of `docker save`.
# This stands in for deploy/Containerfile, whose base image is in a registry. The entry point makes it the pods' sandbox image too.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -r "$work"' EXIT
cd "$work"

find /usr/lib/python3.13 /opt/stretto -type f -name '*.so' -exec ldd /usr/bin/python3 {} + | awk '$3 ~ /^\// { print $3 }' | sort -u >libraries
tar -cf layer.tar --dereference --exclude pip --exclude /opt/stretto/lib64 --exclude 'config-3.*' --absolute-names --transform 's,^/,,' \
    /usr/bin/{python3,sleep} /usr/lib/python3.13 /opt/stretto /lib64/ld-linux-x86-64.so.2 --files-from libraries

cat >config.json <<END
{
  "architecture": "amd64",
  "os": "linux",
  "config": { "User": "1000", "Env": ["PATH=/opt/stretto/bin:/usr/bin"], "Entrypoint": ["sleep", "infinity"] },
  "rootfs": { "type": "layers", "diff_ids": ["sha256:$(sha256sum layer.tar | cut -d ' ' -f 1)"] }
}
END
echo '[{ "Config": "config.json", "RepoTags": ["example.com/orders:v1", "example.com/orders:v2"], "Layers": ["layer.tar"] }]' >manifest.json
tar -cf /image.tar manifest.json config.json layer.tar
