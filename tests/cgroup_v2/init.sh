#!/busybox sh
# shellcheck shell=dash
# PID 1 of the virtual machine. It makes the host's files its read-only root, and runs /command there. The kernel logs
# to the first serial port, the command writes to the second, and its exit code goes to the third.
set -eu
export PATH=/bin
/busybox mkdir /bin /host
/busybox --install -s /bin
for module in /modules/*; do insmod "$module"; done

mount -t 9p -o ro,cache=loose,msize=512000 host /host
mount -t 9p results "/host$(cat /results-path)"
mount -t proc proc /host/proc
mount -t sysfs sysfs /host/sys
mount -t cgroup2 -o nsdelegate,memory_recursiveprot cgroup2 /host/sys/fs/cgroup
mount -t devtmpfs devtmpfs /host/dev
mount -t tmpfs tmpfs /host/run
mkdir /host/run/node
mount -t ext4 /host/dev/vda /host/run/node

ip link set lo up mtu 1500
# As the kubelet sets it.
echo 1 >/host/proc/sys/vm/overcommit_memory
# The default depends on the machine's memory. This is that of a node with 16 GiB.
echo 190000 253000 380000 >/host/proc/sys/net/ipv4/tcp_mem

cp /busybox /command /host/run
exec /busybox switch_root /host /run/busybox sh -c '
  /bin/sh /run/command >/dev/ttyS1 2>&1
  echo $? >/dev/ttyS2
  /run/busybox poweroff -f'
