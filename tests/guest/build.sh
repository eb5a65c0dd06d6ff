#!/usr/bin/env bash
# Builds the guest's disk, build/guest/root.img: Debian 13 with the working tree's Stretto, installed as docs/how-to/deploy.md says.
# A later run only installs Stretto again. Delete build/guest to start over.
set -euo pipefail
cd "$(dirname "$0")/../.."
build=$PWD/build/guest
root=$build/root

if [ "$(id -u)" != 0 ] || ! hash mmdebstrap linux.uml mke2fs micromamba; then
    echo "the guest needs root on Debian for x86-64, 3 GB of memory, 8 GB of disk, micromamba, and these packages:" >&2
    echo "apt install mmdebstrap user-mode-linux e2fsprogs" >&2
    exit 2
fi

if [ ! -d "$root" ]; then
    mkdir -p "$build"
    rm -rf --one-file-system "$root.unfinished"
    mmdebstrap --variant=apt --dpkgopt=force-unsafe-io \
        --include=systemd-sysv,dbus,kmod,iproute2,e2fsprogs,xfsprogs,gcc,libc6-dev \
        --include=containerd,containernetworking-plugins,openssl,nfs-kernel-server \
        trixie "$root.unfinished"
    micromamba create --quiet --yes --prefix "$root.unfinished/opt/python" --relocate-prefix /opt/python --channel conda-forge python=3.15
    # docs/how-to/kubernetes.md names these versions.
    micromamba create --quiet --yes --prefix "$root.unfinished/opt/kubernetes" --channel conda-forge \
        kubernetes-helm=4.2 kubernetes-server=1.34 kubernetes-client=1.34 etcd coredns
    mv "$root.unfinished" "$root"
fi

echo "installing Stretto in the guest"
rm -rf "$root/source"
mkdir "$root/source"
git ls-files -z --cached --others --exclude-standard | tar -c --null --ignore-failed-read --files-from - | tar -xC "$root/source"
.venv/bin/python -m pip download --quiet --disable-pip-version-check --constraint constraints.txt --dest "$root/wheels" \
    --only-binary :all: setuptools msgspec click rich cryptography aiohttp
cp -r /usr/lib/uml/modules "$root/usr/lib/"
cp tests/guest/job.service deploy/stretto@.service "$root/etc/systemd/system/"
env -i PATH=/usr/sbin:/usr/bin chroot "$root" sh -e <<'END'
[ -x /opt/stretto/bin/pip ] || /opt/python/bin/python3 -m venv /opt/stretto
/opt/stretto/bin/pip install --quiet --no-index --find-links /wheels "/source[gateway]"
/source/tests/guest/container_image.sh
systemd-sysusers --inline 'u stretto'
install -d -o stretto /etc/stretto
echo guest >/etc/hostname
echo "127.0.0.1 localhost guest" >/etc/hosts
: >/etc/resolv.conf
# These only make a boot longer.
systemctl --quiet mask ldconfig modprobe@ systemd-firstboot systemd-journal-catalog-update systemd-journal-flush systemd-sysusers timers.target
systemctl --quiet mask nfs-client.target nfs-server nfs-blkmap fsidd rpcbind rpcbind.socket
END

rm -f "$build/root.img"
mke2fs -q -t ext4 -d "$root" "$build/root.img" 16G
