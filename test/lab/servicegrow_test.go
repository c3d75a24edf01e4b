package lab

import (
	"strconv"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// A volume that was resized while its service was stopped has a larger filesystem when the next
// resource starts.
func TestServiceFilesystemGrowsBeforeTheStart(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	testproc.Need(t, "iscsid", "iscsiadm", "multipath", "multipathd", "udevadm", "mkfs.ext4", "blkid", "resize2fs")
	l := New(t)
	br := l.Bridge("10.99.0.1/24")
	one := l.hosts(t, twoPortals(t, l, br), br, 1, 1, Config{Modules: multipathModules, Lifetime: 3 * DefaultLifetime})[0]
	one.StartMultipath()
	one.MustRun(`cat >/run/app <<'END'
#!/bin/sh
case $1 in
start) stat -f -c %b /srv/db >>/run/sizes; touch /run/app.up ;;
stop) rm -f /run/app.up ;;
status) test -e /run/app.up || exit 3 ;;
esac
END
chmod +x /run/app
clusteradm service add files --timeout 5m --volume db --mkfs ext4 --fs /srv/db --script /run/app --nodes ` + one.Name() + `
clusteradm service stop files --timeout 5m
clusteradm volume resize db --size 1G
clusteradm service start files --timeout 5m`)
	out := one.MustRun("cat /run/sizes")
	first, second, _ := strings.Cut(strings.TrimSpace(out), "\n")
	before, _ := strconv.Atoi(first)
	if after, err := strconv.Atoi(second); err != nil || before == 0 || after <= before {
		t.Errorf("the blocks of the filesystem at each start:\n%s", out)
	}
}
