#!/bin/sh
# Process 1 of the host that arm64.sh emulates. It gives that script a shell on a port of their private network.
set -eu
/bin/busybox --install -s /bin
mkdir -p /dev /proc /sys /tmp /data
mount -t devtmpfs dev /dev
mount -t proc proc /proc
mount -t sysfs sys /sys
depmod
modprobe -a virtio_mmio virtio_net virtio_blk
mount -t ext4 /dev/vda /data
ip link set lo up
ip address add 10.0.0.2/24 dev eth0
ip link set eth0 up
cd /data
exec nc -ll -p 23 -e /bin/sh
