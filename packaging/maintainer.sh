#!/bin/sh
# The maintainer scripts of the Debian package and the scriptlets of the RPM. packaging/build-package
# makes one copy for each of them, and fills in the next two lines.
format=@FORMAT@ # deb or rpm
script=@SCRIPT@ # preinstall, postinstall, preremove or postremove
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

# policy_allows applies Debian's local policy to an action that deb-systemd-invoke cannot run.
policy_allows() {
	[ $format = deb ] && [ -x /usr/sbin/policy-rc.d ] || return 0
	/usr/sbin/policy-rc.d clusterd.service "$1" || [ $? != 101 ]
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

# keep_cgroups puts an idle process into the cgroup of each service that release 0.4.0 supervises. systemd removes an
# empty cgroup when it restarts the unit, and that supervisor can then run no check or stop. The process ends with the service.
keep_cgroups() {
	for cgroup in /sys/fs/cgroup/system.slice/clusterd.service/service-* /sys/fs/cgroup/unified/system.slice/clusterd.service/service-*; do
		if [ -e "$cgroup/cgroup.kill" ] && is_clusterd "${cgroup##*-}" && [ "$(version_of "/proc/${cgroup##*-}/exe")" = 0.4.0 ]; then
			setsid sh -c 'echo $$ >"$1/cgroup.procs" || exit; sleep infinity &' sh "$cgroup" </dev/null >/dev/null 2>&1 || true
		fi
	done
}

# restart_control replaces only the control process, so the workers keep running and I/O is not
# interrupted. Without its configuration file, the new process could not start, and the node would
# lose its lease. A new default file is no remedy, because the node may need other settings.
restart_control() {
	has_systemd || return 0
	if [ ! -e $config ] && systemctl show --property=ExecStart clusterd.service | grep -qF " $config"; then
		echo "blockhouse: clusterd was not restarted, because $config is missing" >&2
		echo "next: restore that file or copy $template there, and run: systemctl restart clusterd" >&2
	elif systemctl show --property=RequiredBy clusterd.service | grep -q '\.mount' &&
		! systemctl show --property=ActiveState clusterd.service | grep -qE '=(inactive|failed)'; then
		# systemd would pass the restart on to a mount with x-systemd.requires, and stop its applications.
		policy_allows restart && systemctl --job-mode=ignore-requirements try-restart clusterd.service >/dev/null || true
		# That job mode also ignores the units that clusterd wants, and deb-systemd-invoke starts no static unit.
		policy_allows start && systemctl start clusterd-lvm.service >/dev/null || true
		echo "blockhouse: a mount requires clusterd.service, so a restart of clusterd or a downgrade would unmount it" >&2
		echo "next: in /etc/fstab, change x-systemd.requires=clusterd.service to x-systemd.after=clusterd.service," \
			"and run: systemctl daemon-reload" >&2
	else
		control restart clusterd.service
	fi
	# The units of attached disks were written by the previous version.
	clusteradm disk update-units || true
}

# is_clusterd reports whether the process $1 runs the package's clusterd. An upgrade deletes the old
# binary. A process with another root directory belongs to a container or to another installation.
is_clusterd() {
	case $(readlink "/proc/$1/exe") in
	/usr/sbin/clusterd | "/usr/sbin/clusterd (deleted)") [ "/proc/$1/root" -ef / ] ;;
	*) false ;;
	esac
}

# live_pid prints the PID in the file $1. It fails if that process has exited or its PID was reused.
live_pid() {
	# There may be no file, and a worker that is exiting may remove its own at any time.
	pid=$(sed -n 's/.*"pid": *\([0-9][0-9]*\).*/\1/p' "$1" 2>/dev/null) && is_clusterd "$pid" && echo "$pid"
}

# run_dirs prints the run_dir of each node that has a control process or a worker. In every release,
# each of these processes keeps a lock file open in that directory. An arbiter has no such file.
run_dirs() {
	for pid in $(grep -lsx clusterd /proc/[0-9]*/comm | sed 's/[^0-9]//g'); do
		if is_clusterd "$pid"; then
			QUOTING_STYLE=literal ls -l "/proc/$pid/fd" 2>/dev/null || true
		fi
	done | sed -En 's,.* -> (/.*)/(clusterd|storage|locks|services)\.lock$,\1,p' | sort -u
}

# version_of prints the version of the clusterd binary $1, or nothing if the binary does not run.
version_of() { timeout -s KILL 15 "$1" --version 2>/dev/null | sed -n 's/^clusterd version \([^ ]*\).*/\1/p'; }

is_too_old() {
	case $1 in
	0.[0-3].*) true ;;
	*) false ;;
	esac
}

# query prints the response of the node in $run_dir to a clusteradm command, or nothing after an error.
query() { timeout -s KILL 15 /usr/sbin/clusteradm --socket "$run_dir/clusterd.sock" -o json "$@" </dev/null 2>/dev/null || true; }

# nodes_with_old_workers prints the nodes with format 4 and old workers in the output of upgrade status.
nodes_with_old_workers() {
	tr -d ' \n' | tr '{' '\n' | sed -n 's/^"name":"\([^"]*\)".*"format":4,"old_workers".*/\1/p' | paste -s -d ' ' -
}

# refuse fails the installation. $1 is the reason, and $2 is the step that keeps the cluster running.
refuse() {
	echo "blockhouse: cannot upgrade the running node in $run_dir: $1" >&2
	echo "next: $2, and install this package again" >&2
	echo "or: stop clusterd on all nodes of the cluster, and then install this package on each node" >&2
	exit 1
}

# check_node refuses the upgrade unless the new control process can take over the node in $run_dir.
# That needs cluster format 4 and workers of release 0.4.0 or later. If the format is unknown, the
# upgrade is refused too, because a refusal changes nothing and a wrong guess takes the node down.
check_node() {
	binary=/usr/sbin/clusterd progress=
	if control_pid=$(live_pid "$run_dir/clusterd.pid"); then
		binary=/proc/$control_pid/exe
		progress=$(query upgrade status) # unlike status, this command never returns the leader's response
		if [ -z "$progress" ] && query status | grep -q '^  "health": "uninitialised"'; then
			return 0
		fi
	fi
	version=$(version_of "$binary")
	active=$(echo "$progress" | sed -n 's/^    "in_force": \([0-9]*\).*/\1/p')
	known=$(echo "$progress" | sed -n 's/^    "known": \([0-9]*\).*/\1/p')
	workers= old_workers= reinstalled=
	for kind in storage locks services; do
		pid=$(live_pid "$run_dir/$kind.pid") || continue
		workers="$workers $pid"
		if is_too_old "$(version_of "/proc/$pid/exe")"; then
			old_workers="${old_workers:+$old_workers, }$kind"
		elif ! [ "/proc/$pid/exe" -ef "$binary" ]; then
			reinstalled=yes
		fi
	done

	if [ "${known:-0}" -ge 5 ] || [ -z "$control_pid$workers" ]; then
		return 0 # the daemon is already new and may be waiting for its migration, or the node has just stopped
	elif [ -z "$active" ] && ! is_too_old "$version" && [ "${version:-0.4.0}" != 0.4.0 ]; then
		return 0 # a later version must remain replaceable when it hangs or does not start
	elif [ -z "$control_pid" ]; then
		refuse "its workers run without a control process, so the cluster format is unknown" \
			"start clusterd or stop the workers (kill$workers)"
	elif is_too_old "$version"; then
		refuse "the node runs release $version, and a running cluster can be upgraded only from release 0.4.0" \
			"install release 0.4.0 on all nodes, run clusteradm upgrade run and clusteradm upgrade restart-workers"
	elif [ -z "$active" ]; then
		refuse "clusterd does not respond, so the cluster format is unknown" "restart or stop clusterd on this node"
	elif [ "$active" -lt 4 ] && echo "$progress" | grep -q '^  "stale": true'; then
		# A format never decreases, so only an outdated format below 4 is in doubt.
		refuse "the node has no quorum, so the cluster format is unknown" "restore the quorum or stop clusterd on this node"
	elif [ "$active" -lt 4 ]; then
		refuse "the cluster uses format $active, and a running cluster needs format 4" \
			"with release 0.4.0 on all nodes, run clusteradm upgrade run and clusteradm upgrade restart-workers"
	elif [ -n "$old_workers" ]; then
		refuse "the node has workers that are older than release 0.4.0 ($old_workers)" \
			"run clusteradm upgrade restart-workers or drain and reboot this node"
	elif peers=$(echo "$progress" | nodes_with_old_workers) && [ -n "$peers" ] && [ -z "$reinstalled" ]; then
		# This node may become the leader of those workers. Their version is unknown here, but after a
		# downgrade, which also leaves workers on this node, it is not older than 0.4.0.
		refuse "other nodes have old workers ($peers), which may be older than release 0.4.0" \
			"run clusteradm upgrade restart-workers or drain and reboot those nodes"
	fi
}

# stop_workers stops the workers that have outlived the service (KillMode=process). SIGTERM drains them.
stop_workers() {
	for file in /run/blockhouse/*.pid; do
		pid=$(live_pid "$file") || continue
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
# If preinstall fails, rpm runs nothing else. dpkg runs the new postremove and the old postinstall with
# the action abort-upgrade, for which no release starts or stops anything.
case $format:$script:$1:${2:-} in
rpm:preinstall:1:) ;;
deb:preinstall:upgrade:* | rpm:preinstall:*)
	run_dirs | while IFS= read -r run_dir; do check_node; done
	;;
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
	keep_cgroups
	restart_control
	;;
deb:preremove:upgrade:0.4.0)
	# No script of this package runs after dpkg has deleted the file.
	echo "blockhouse: release 0.4.0 has no /usr/sbin/mount.gfs2, so GFS2 would be mounted without the cluster's checks" >&2
	echo "next: on a host that mounts GFS2 from /etc/fstab, run after the downgrade: ln -s clusteradm /usr/sbin/mount.gfs2" >&2
	;;
deb:preremove:remove:* | rpm:preremove:0:)
	# The services move away first, and the node stops before its binary is removed.
	control stop clusterd-services.service clusterd-lvm.service clusterd.service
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
