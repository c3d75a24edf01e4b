# Turns a guest's view of the host into a Debian machine of its own, before its first boot with systemd.
# $1 is the machine's name, and $2 is its address with the prefix length.

# Remove the host's identity, the signs of a container, and the services that the host would start.
rm -f /.dockerenv /usr/sbin/policy-rc.d /etc/rc?.d/S* /etc/multipath.conf /etc/fstab
rm -rf /etc/systemd/system /etc/multipath /etc/iscsi/nodes /etc/blockhouse
tr -d - </proc/sys/kernel/random/uuid >/etc/machine-id
echo "$1" >/etc/hostname
echo "InitiatorName=iqn.1993-08.org.debian:01:$1" >/etc/iscsi/initiatorname.iscsi
# dpkg starts with an empty database, because it reads the host's very slowly.
mkdir -p /var/lib/dpkg/{info,updates} /etc/systemd/system /etc/systemd/journald.conf.d
touch /var/lib/dpkg/status

# The console is kept on the host, so the journal survives a power cut there.
printf '[Journal]\nStorage=volatile\nForwardToConsole=yes\n' >/etc/systemd/journald.conf.d/lab.conf
# The watchdog of user-mode Linux would kill a slow shutdown after one minute.
echo RebootWatchdogSec=off >>/etc/systemd/system.conf

# Like ifupdown, this unit takes the network down at a shutdown.
cat >/etc/systemd/system/lab-network.service <<END
[Unit]
DefaultDependencies=no
Wants=network.target
Before=network.target network-online.target shutdown.target
Conflicts=shutdown.target
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=ip addr add $2 dev eth0
ExecStart=ip link set eth0 up
ExecStop=ip link set eth0 down
[Install]
WantedBy=multi-user.target network-online.target
END
cat >/etc/systemd/system/lab-agent.service <<'END'
[Unit]
After=lab-network.service
[Service]
Environment=HOME=/root
ExecStart=/lab/bin/labagent
[Install]
WantedBy=multi-user.target
END

# The storage units are enabled as their packages enable them. The masked ones only cost time.
export SYSTEMCTL_SKIP_SYSV=1
systemctl -q enable lab-network lab-agent remote-fs.target iscsid.socket open-iscsi multipathd.socket multipathd blk-availability
systemctl -q mask getty.target systemd-logind systemd-{binfmt,sysusers,hwdb-update,journal-catalog-update,update-utmp,update-utmp-runlevel} \
	systemd-{firstboot,random-seed,tmpfiles-setup} systemd-tmpfiles-clean.timer ldconfig dev-{hugepages,mqueue}.mount \
	proc-sys-fs-binfmt_misc.automount sys-fs-fuse-connections.mount sys-kernel-{debug,tracing}.mount
touch /etc/lab-machine
sync
