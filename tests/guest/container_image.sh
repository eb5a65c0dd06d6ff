#!/usr/bin/env bash
# Runs in the guest's root directory, and packs its Python and Stretto into /image.tar, in the format of `docker save`.
# This stands in for deploy/Containerfile, whose base image is in a registry. The entry point makes it the pods' sandbox image too.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -r "$work"' EXIT
cd "$work"

find /opt/python/lib/python3.15 /opt/stretto -type f -name '*.so' -exec ldd /opt/python/bin/python3 {} + |
    awk '$3 ~ /^\// { print $3 }' | xargs realpath --no-symlinks | sort -u >libraries
tar -cf layer.tar --dereference --exclude pip --exclude /opt/stretto/lib64 --exclude 'config-3.*' --absolute-names --transform 's,^/,,' \
    /usr/bin/sleep /opt/python/{bin/python3,lib/python3.15} /opt/stretto /lib64/ld-linux-x86-64.so.2 --files-from libraries

# The images example.com/shop have a user's service. Both edits change what a method stores.
shop=opt/stretto/lib/python3.15/site-packages/shop.py
mkdir -p "$(dirname "$shop")"
pack_shop() {
    sed "$2" /source/tests/guest/inside/shop.py >"$shop"
    tar -cf "shop-$1.tar" --mode a+rX "$shop"
}
fee='s/^FEE = 0$/FEE = 5/'
new_field='/^    name: /a\    city: str = ""'
upgrade='s/^    version = 1$/    version = 2\n\n    def upgrade(self, old: int) -> None:\n        self.cents.value += BONUS/'
pack_shop v1 ''
pack_shop v2 "$fee; $upgrade; $new_field"
pack_shop v3 "$fee; /^    note: /d"

# Prints the configuration of an image with these layers.
config() {
    cat <<END
{
  "architecture": "amd64",
  "os": "linux",
  "config": { "User": "1000", "Env": ["PATH=/opt/stretto/bin:/usr/bin"], "Entrypoint": ["sleep", "infinity"] },
  "rootfs": { "type": "layers", "diff_ids": [$(sha256sum "$@" | sed -E 's/(\w+).*/"sha256:\1"/' | paste -sd ,)] }
}
END
}
config layer.tar >config.json
config layer.tar shop-v1.tar >shop-v1.json
config layer.tar shop-v2.tar >shop-v2.json
config layer.tar shop-v3.tar >shop-v3.json
cat >manifest.json <<END
[
  { "Config": "config.json", "RepoTags": ["example.com/orders:v1", "example.com/orders:v2"], "Layers": ["layer.tar"] },
  { "Config": "shop-v1.json", "RepoTags": ["example.com/shop:v1"], "Layers": ["layer.tar", "shop-v1.tar"] },
  { "Config": "shop-v2.json", "RepoTags": ["example.com/shop:v2"], "Layers": ["layer.tar", "shop-v2.tar"] },
  { "Config": "shop-v3.json", "RepoTags": ["example.com/shop:v3"], "Layers": ["layer.tar", "shop-v3.tar"] }
]
END
tar -cf /image.tar manifest.json config.json shop-v?.json layer.tar shop-v?.tar
