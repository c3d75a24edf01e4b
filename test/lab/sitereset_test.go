package lab

import (
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// TestSiteStartOver follows the README, starts over with the manual's commands, and follows the README
// again on the same machines. The second cluster must have none of the first one's data.
func TestSiteStartOver(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	r := newReader(t, 0)
	r.followReadme()
	r.host.MustRun("dd if=/dev/urandom of=" + r.disk + " bs=64K count=1 oflag=direct conv=fsync")
	r.nodes[0].MustRun("echo first >/srv/shared/old; sync /srv/shared/old")

	out, err := r.nodes[1].Run("clusterd reset mycluster --erase vm1,shared,db")
	if err == nil || !strings.Contains(out, "disk shared is attached") {
		t.Fatalf("the reset of a node with a mount must be refused: %v\n%s", err, out)
	}
	r.host.MustRun("iscsiadm -m node -p 192.0.2.60 --logout")
	r.typesSection("docs/manual/install.md", "Starting over")
	r.onEach(`left=$(find /var/lib/blockhouse/volumes /etc/blockhouse -type f ! -name clusterd.toml
find /var/lib/blockhouse -name 'reset-*'; find /etc/systemd/system /etc/multipath/conf.d /etc/iscsi -iname '*blockhouse*'
ip -o address | grep -E ' 192\.0\.2\.[56]0/' || true)
echo "$left"; test -z "$left"`)

	r.followReadme() // it creates the database's account again, which fails in the old database
	r.host.MustRun("cmp -n 64K " + r.disk + " /dev/zero")
	r.onEach("test ! -e /srv/shared/old")
	r.startWriters()
	r.verify()
}
