package lab

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testnet"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// A host with the default settings of open-iscsi and multipath-tools runs the commands that
// lun create prints, and keeps its disk when the serving node is killed.
func TestCommandsOfLUNCreate(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	testproc.Need(t, "iscsid", "iscsiadm", "multipath", "multipathd", "udevadm")
	for name, flags := range map[string]string{"floating": " --address 10.99.0.60/24", "multipath": ""} {
		t.Run(name, func(t *testing.T) {
			const initiator = "iqn.1993-08.org.debian:01:abc"
			l := New(t)
			br := l.Bridge("10.99.0.254/24")
			var ports []*testnet.Port
			for i := 1; i <= 3; i++ {
				ports = append(ports, br.Attach(l.Net.Node(fmt.Sprintf("n%d", i)), fmt.Sprintf("10.99.0.%d/24", i)))
			}
			c := cluster.New(t, 3, cluster.Apart(ports...), slow("10s")).Up()
			h := l.guests(t, br, 1, 1, Config{Modules: multipathModules, Lifetime: 3 * DefaultLifetime})[0]
			h.StartInitiator(initiator)
			h.StartMultipath()

			mustAdminister(t, c, "target create disks"+flags)
			mustAdminister(t, c, "acl add disks "+initiator)
			out := mustAdminister(t, c, "lun create vm1 --target disks --size 16M --replicas 3")
			if flags == "" {
				h.MustRun("mkdir -p /etc/multipath/conf.d; cat >/etc/multipath/conf.d/blockhouse.conf <<'END'\n" +
					mustAdminister(t, c, "multipath conf multipath") + "\nEND")
			}
			h.MustRun(strings.Join(regexp.MustCompile(`(?m)^  .*`).FindAllString(out, -1), "\n"))
			device := regexp.MustCompile(`/dev/disk/\S+`).FindString(out)
			h.MustRun(eventually + "eventually test -b " + device + "\nhead -c 64K /dev/urandom >/tmp/data\n" +
				"dd if=/tmp/data of=" + device + " bs=64K oflag=direct conv=fsync")

			c.Node(inSync(c, 3).Primary).Kill()
			h.MustRun("dd if=" + device + " bs=64K count=1 iflag=direct | cmp - /tmp/data")
		})
	}
}
