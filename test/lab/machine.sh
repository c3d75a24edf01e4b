# Turns a guest's view of the host into a Debian machine of its own, before its first boot with systemd.
# $1 is the machine's name. /lab/$1.network has its files for systemd-networkd. A machine that is booted by hand may
# lack that directory, and then has only the address $2, with its prefix length, on eth0.

# Remove the host's identity, the signs of a container, and the services that the host would start.
rm -f /.dockerenv /usr/sbin/policy-rc.d /etc/multipath.conf /etc/fstab
find /etc/rc?.d -name 'S*' ! -name '*mariadb' -delete # systemctl disable needs these links, and they start nothing
rm -rf /etc/systemd/system /etc/multipath /etc/iscsi/nodes /etc/blockhouse /etc/systemd/network
tr -d - </proc/sys/kernel/random/uuid >/etc/machine-id
echo "$1" >/etc/hostname
if [ -d "/lab/$1.network" ]; then
	cp -r "/lab/$1.network" /etc/systemd/network
else
	mkdir /etc/systemd/network
	printf '[Match]\nName=eth0\n[Network]\nAddress=%s\nLinkLocalAddressing=no\n' "$2" >/etc/systemd/network/eth0.network
fi
echo "InitiatorName=iqn.1993-08.org.debian:01:$1" >/etc/iscsi/initiatorname.iscsi
# dpkg starts with an empty database, because it reads the host's very slowly.
mkdir -p /var/lib/dpkg/{info,updates} /etc/systemd/system /etc/systemd/journald.conf.d
# apt has no network here. The files of these packages come from the host, so they are recorded as installed.
for package in open-iscsi multipath-tools mariadb-server; do
	printf '%s\n' "Package: $package" 'Status: install ok installed' 'Version: 1' 'Architecture: all' 'Maintainer: lab' \
		'Description: from the host' ''
	: >/var/lib/dpkg/info/$package.list
done >/var/lib/dpkg/status
rm -rf /etc/apt/{apt.conf.d,sources.list.d}/* /etc/apt/sources.list /var/lib/apt/extended_states /var/cache/apt/*.bin

# The console is kept on the host, so the journal survives a power cut there.
printf '[Journal]\nStorage=volatile\nForwardToConsole=yes\n' >/etc/systemd/journald.conf.d/lab.conf
# The watchdog of user-mode Linux would kill a slow shutdown after one minute.
echo RebootWatchdogSec=off >>/etc/systemd/system.conf

# systemd-networkd leaves the links up at a shutdown. ifupdown does not, and a node must stop in order with both.
cat >/etc/systemd/system/lab-network.service <<'END'
[Unit]
DefaultDependencies=no
Wants=network.target
Before=network.target systemd-networkd.service shutdown.target
Conflicts=shutdown.target
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStop=sh -c 'cd /sys/class/net; for link in eth*; do ip link set $$link down; done'
[Install]
WantedBy=multi-user.target
END
cat >/etc/systemd/system/lab-agent.service <<'END'
[Unit]
Wants=network-online.target
After=network-online.target
[Service]
Environment=HOME=/root
ExecStart=/lab/bin/labagent
[Install]
WantedBy=multi-user.target
END

# The storage units are enabled as their packages enable them. The masked ones only cost time.
export SYSTEMCTL_SKIP_SYSV=1
systemctl -q enable systemd-networkd lab-network lab-agent remote-fs.target iscsid.socket open-iscsi \
	multipathd.socket multipathd blk-availability
systemctl -q mask getty.target systemd-logind systemd-{binfmt,sysusers,hwdb-update,journal-catalog-update,update-utmp,update-utmp-runlevel} \
	systemd-{firstboot,random-seed,tmpfiles-setup} systemd-tmpfiles-clean.timer ldconfig dev-{hugepages,mqueue}.mount \
	proc-sys-fs-binfmt_misc.automount sys-fs-fuse-connections.mount sys-kernel-{debug,tracing}.mount
touch /etc/lab-machine
sync
