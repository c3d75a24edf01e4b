#!/bin/sh
# The maintainer scripts of the Debian package and the scriptlets of the RPM. packaging/build-package
# makes one copy for each of them, and fills in the next two lines.
format=@FORMAT@ # deb or rpm
script=@SCRIPT@ # postinstall, preremove or postremove
set -e

# The configuration file belongs to neither package. dpkg would otherwise stop an upgrade with a
# question whenever both the administrator and the package have changed the file.
config=/etc/blockhouse/clusterd.toml
template=/usr/share/blockhouse/clusterd.toml

has_systemd() { [ -d /run/systemd/system ]; }

reload_systemd() {
	if has_systemd; then
		systemctl --system daemon-reload >/dev/null || true
	fi
}

# control starts or stops units. On Debian, the local policy may forbid that.
control() {
	has_systemd || return 0
	case $format:$1 in
	deb:*) deb-systemd-invoke "$@" ;;
	rpm:restart) systemctl try-restart "$2" ;; # a node that the administrator has stopped stays stopped
	rpm:*) systemctl "$@" ;;
	esac >/dev/null || true
}

# The web console runs under this account, which owns no files. A purge keeps it. The console also
# works without the account, so a failure must not keep the daemon from being started or upgraded.
create_account() {
	getent passwd blockhouse-web >/dev/null && return
	groupadd --system --force blockhouse-web &&
		useradd --system --gid blockhouse-web --no-create-home --home-dir /nonexistent --shell /usr/sbin/nologin \
			--comment "Blockhouse web console" blockhouse-web ||
		echo "blockhouse: cannot create the account blockhouse-web, so the web console will run as nobody" >&2
}

create_config() {
	if [ ! -e $config ] && [ ! -L $config ]; then
		cp $template $config.new
		chmod 644 $config.new
		mv $config.new $config
	fi
}

# enable_unit enables clusterd at the first installation. An upgrade keeps the administrator's choice.
enable_unit() {
	if [ $format = rpm ]; then
		[ "$1" = upgrade ] || systemctl --no-reload enable clusterd.service >/dev/null || true
	elif command -v deb-systemd-helper >/dev/null; then
		deb-systemd-helper unmask clusterd.service >/dev/null || true
		if deb-systemd-helper --quiet was-enabled clusterd.service; then
			deb-systemd-helper enable clusterd.service >/dev/null || true
		else
			deb-systemd-helper update-state clusterd.service >/dev/null || true
		fi
	fi
}

# restart_control replaces only the control process, so the workers keep running and I/O is not
# interrupted. Without its configuration file, the new process could not start, and the node would
# lose its lease. A new default file is no remedy, because the node may need other settings.
restart_control() {
	has_systemd || return 0
	if [ ! -e $config ] && systemctl show --property=ExecStart clusterd.service | grep -qF " $config"; then
		echo "blockhouse: clusterd was not restarted, because $config is missing" >&2
		echo "next: restore that file or copy $template there, and run: systemctl restart clusterd" >&2
	else
		control restart clusterd.service
	fi
	# The units of attached disks were written by the previous version.
	clusteradm disk update-units || true
}

# stop_workers stops the workers that have outlived the service (KillMode=process). SIGTERM drains them.
stop_workers() {
	for file in /run/blockhouse/*.pid; do
		# There may be no file, and a worker that is exiting may remove its own at any time.
		pid=$(sed -n 's/.*"pid": *\([0-9][0-9]*\).*/\1/p' "$file" 2>/dev/null) || continue
		case "$pid/$(readlink "/proc/$pid/exe" || true)" in
		[0-9]*//usr/sbin/clusterd | [0-9]*"//usr/sbin/clusterd (deleted)") ;; # an upgrade deletes the old binary
		*) continue ;;                                                         # the process has exited, or its PID was reused
		esac
		kill -TERM "$pid" || true
		n=0
		while [ -e "/proc/$pid/exe" ] && [ $n -lt 30 ]; do
			sleep 1
			n=$((n + 1))
		done
	done
}

# firewalld does not load a zone that names an unknown service, which can cut the machine off.
keep_firewalld_service() {
	kept=/etc/firewalld/services/blockhouse.xml
	if [ ! -e $kept ] && grep -qs 'name=.blockhouse["'\'] /etc/firewalld/*/*.xml; then
		mkdir -p ${kept%/*} && cp /usr/lib/firewalld/services/blockhouse.xml $kept &&
			echo "blockhouse: firewalld still uses the service blockhouse, so its definition was saved as $kept" >&2 || true
	fi
}

# dpkg passes an action and the version that was last configured. rpm passes the number of versions
# that will remain installed. During an upgrade, both also run the old version's removal scripts,
# which must not stop anything. rpm runs those after the new version's postinstall.
case $format:$script:$1:${2:-} in
deb:postinstall:configure: | rpm:postinstall:1:)
	create_account
	create_config
	enable_unit install
	reload_systemd
	control start clusterd.service
	;;
deb:postinstall:configure:* | rpm:postinstall:*)
	create_account
	enable_unit upgrade
	reload_systemd
	restart_control
	;;
deb:preremove:remove:* | rpm:preremove:0:)
	# The services move away first, and the node stops before its binary is removed.
	control stop clusterd-services.service clusterd.service
	stop_workers
	keep_firewalld_service
	[ $format = deb ] || systemctl --no-reload disable clusterd.service >/dev/null || true
	;;
deb:postremove:purge:*)
	rm -f $config
	if command -v deb-systemd-helper >/dev/null; then
		deb-systemd-helper purge clusterd.service >/dev/null || true
		deb-systemd-helper unmask clusterd.service >/dev/null || true
	fi
	reload_systemd
	if [ -d /var/lib/blockhouse ]; then
		echo "blockhouse: /var/lib/blockhouse was not removed, because it may contain the only replica of a volume" >&2
	fi
	;;
*:postremove:*)
	reload_systemd
	;;
esac
exit 0
