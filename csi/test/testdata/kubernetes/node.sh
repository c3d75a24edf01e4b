# Turns a lab machine into a Kubernetes node. $1 is its address, and $2 is the subnet of its pods.
# The node has no name server and no default route, so it cannot pull an image.
: >/etc/resolv.conf
printf '127.0.0.1 localhost\n%s %s\n' "$1" "$HOSTNAME" >/etc/hosts
cp -d /lab/lib/*.so.* /usr/lib/
mkdir -p /var/lib/{containerd,kubelet,cni} /etc/{containerd,dropbear,cni/net.d,modules-load.d}
printf '%s\n' loop veth sd_mod iscsi_tcp dm_multipath dm_service_time >/etc/modules-load.d/kubernetes.conf

# Starting a process is slow here. The kernel would start one for each event, and the rules of sg3-utils
# would start eight for each event of a path. Without them, udev identifies the paths with scsi_id.
echo 'kernel.hotplug =' >/etc/sysctl.d/lab.conf
echo >/proc/sys/kernel/hotplug
echo children_max=2 >/etc/udev/udev.conf
rm -f /lib/udev/rules.d/{5?-scsi-sg3_*,[78]?-*}
udevadm control --reload --children-max=2

# These programs start often, and hostfs would read them again each time.
for name in containerd-shim-runc-v2 crun ptp host-local loopback; do
	install /lab/bin/$name /usr/local/bin/
done

# The root is an overlay, on which containerd cannot build its own. cAdvisor needs a clock speed,
# which user-mode Linux does not report. The addresses of the pods must not survive a power loss.
printf 'processor\t: 0\nvendor_id\t: UML\ncpu MHz\t\t: 2000.000\nphysical id\t: 0\ncore id\t\t: 0\n' >/etc/cpuinfo
cat >/etc/fstab <<END
/dev/ubdb /var/lib/containerd ext4 defaults 0 0
/dev/ubdc /var/lib/kubelet ext4 defaults 0 0
tmpfs /var/lib/cni tmpfs defaults 0 0
END

# crun starts a container much faster than runc does in user-mode Linux, where page faults are slow.
# GOGC saves page faults too.
cat >/etc/containerd/config.toml <<END
version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost/pause:lab"
disable_apparmor = true
cni = {bin_dir = "/usr/local/bin", conf_dir = "/etc/cni/net.d"}
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
runtime_type = "io.containerd.runc.v2"
options = {BinaryName = "/usr/local/bin/crun", SystemdCgroup = true}
END
cat >/etc/cni/net.d/lab.conflist <<END
{"cniVersion": "1.0.0", "name": "lab", "plugins": [{"type": "ptp",
 "ipam": {"type": "host-local", "subnet": "$2", "routes": [{"dst": "${1%.*}.0/24"}]}}]}
END
cat >/etc/kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
cgroupDriver: systemd
containerRuntimeEndpoint: unix:///run/containerd/containerd.sock
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
makeIPTablesUtilChains: false
imageGCHighThresholdPercent: 100
evictionHard: {memory.available: 20Mi}
runtimeRequestTimeout: 10m
syncFrequency: 20s
END

cat >/etc/systemd/system/containerd.service <<END
[Unit]
After=network.target local-fs.target dbus.service systemd-modules-load.service
Wants=dbus.service
[Service]
Type=notify
TimeoutStartSec=10min
Environment=PATH=/usr/local/bin:$PATH GOGC=400
ExecStart=/lab/bin/containerd --log-level warn
Delegate=yes
KillMode=process
[Install]
WantedBy=multi-user.target
END
cat >/etc/systemd/system/kubelet.service <<END
[Unit]
After=network-online.target containerd.service
[Service]
Environment=GOGC=400
ExecStartPre=sh -c 'grep -q MHz /proc/cpuinfo || mount --bind /etc/cpuinfo /proc/cpuinfo'
ExecStart=/lab/bin/kubelet --config /etc/kubelet.yaml --kubeconfig /lab/$HOSTNAME.conf --node-ip $1 --housekeeping-interval 1m
Restart=always
RestartSec=5
[Install]
WantedBy=multi-user.target
END
# This kernel has RT_GROUP_SCHED, so a real-time process would keep the kubelet from using the CPU controller.
mkdir /etc/systemd/system/multipathd.service.d
printf '[Service]\nCapabilityBoundingSet=~CAP_SYS_NICE\n' >/etc/systemd/system/multipathd.service.d/lab.conf
# The storage suite stops and starts the kubelet through SSH.
cat >/etc/systemd/system/dropbear.service <<END
[Service]
ExecStartPre=install -D -m 600 /lab/id_ed25519.pub /root/.ssh/authorized_keys
ExecStartPre=chmod 700 /root
ExecStart=/lab/bin/dropbear -F -R -s
[Install]
WantedBy=multi-user.target
END

systemctl -q enable containerd kubelet dropbear
systemctl restart dropbear multipathd
systemctl restart systemd-modules-load
mount -a
systemctl start containerd

# The driver's archive calls its image "latest", and the kubelet would always pull that tag.
ctr -n k8s.io images import /lab/images.tar
ctr -n k8s.io images import --base-name localhost/blockhouse-csi /lab/driver.tar
ctr -n k8s.io images tag localhost/blockhouse-csi:latest localhost/blockhouse-csi:lab
sync
systemctl start kubelet
