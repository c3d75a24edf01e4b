package lab

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// TestSystemdUnit checks that a systemd unit that a service runs through our agent stops together
// with the service. This must hold even if the service's processes are killed, and regardless of
// the unit's signal and restart settings.
func TestSystemdUnit(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	t.Parallel()
	testproc.Need(t, "systemd-run", "nsenter")
	l := New(t)
	agent, err := os.ReadFile("../../packaging/ocf/systemd")
	if err == nil {
		err = os.WriteFile(filepath.Join(l.Share, "agent"), agent, 0o755)
	}
	if err != nil {
		t.Fatal(err)
	}
	g := l.Boot(Config{Name: "host1"})[0]
	g.MustRun(unitHost)
	g.MustRun(`
act() { nsenter -t "$(cat /run/init.pid)" -m -p -r -w env OCF_RESKEY_unit=sleeper /lab/agent "$1" || return; }
is() { want=$1; shift; got=0; "$@" || got=$?; [ "$got" = "$want" ] || { echo "$*: exit $got, want $want"; exit 1; }; }
sys() { nsenter -t "$(cat /run/init.pid)" -m -p -r -w systemctl "$@"; }
is 7 act monitor
sys enable sleeper
is 6 act start 2>&1 | grep 'run systemctl disable sleeper.service'
sys disable sleeper
is 0 act start
is 0 act monitor
is 1 act start

# The service is killed: its node has no lease any more.
tether=$(sed -n 's/^BindsTo=blockhouse-sleeper-\([0-9]*\).service/\1/p' /run/systemd/system/sleeper.service.d/50-blockhouse.conf)
nsenter -t "$(cat /run/init.pid)" -m -p -r -w kill -9 "$tether"
for _ in $(seq 50); do sleep 0.1; got=0; act monitor || got=$?; [ $got != 7 ] || break; done
is 7 act monitor

is 0 act start
is 0 act stop
is 7 act monitor
[ ! -e /run/systemd/system/sleeper.service.d ]
`)
}

// unitHost starts systemd in a guest, as in a container, with one unit that ignores SIGTERM and
// always restarts.
const unitHost = `
mount -t cgroup2 cgroup2 /sys/fs/cgroup
for d in /usr/lib/systemd/system/sysinit.target.wants /usr/lib/systemd/system/sockets.target.wants /usr/lib/systemd/system-generators /etc/systemd/system/sysinit.target.wants /etc/systemd/system/sockets.target.wants; do
	[ ! -d $d ] || mount -t tmpfs tmpfs $d
done
cat >/etc/systemd/system/sleeper.service <<'END'
[Service]
ExecStart=/bin/sh -c 'trap "" TERM; while :; do sleep 1; done'
Restart=always
TimeoutStopSec=1
[Install]
WantedBy=multi-user.target
END
printf '[Unit]\nDefaultDependencies=no\n' >/etc/systemd/system/quiet.target
echo "$(date +%T) begin"
container=lab setsid unshare -fpm --mount-proc /lib/systemd/systemd --unit=quiet.target </dev/null >/run/systemd.log 2>&1 &
parent=$!
until [ -S /run/systemd/private ]; do sleep 0.5; done
echo "$(date +%T) socket"
pgrep -P $parent >/run/init.pid
nsenter -t "$(cat /run/init.pid)" -m -p -r -w systemctl is-system-running || true
echo "$(date +%T) answers"
`
