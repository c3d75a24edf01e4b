package features

import (
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster/inprocess"
)

// TestImportedIdentity follows the WWID and the serial number of a LUN from LIO to a host, a clone and a
// restored backup.
func TestImportedIdentity(t *testing.T) {
	t.Parallel()
	const naa, serial = "60014050a1b2c3d4e5f4a6b8c7d9e0f1", "0a1b2c3d-4e5f-4a6b-8c7d-9e0f1a2b3c4d"
	c := inprocess.New(t, 1).Up()
	n := c.Leader()
	iqn, p := n.OpenTarget(t.Context(), "vms"), cluster.NewCaller(t, n.API())
	q := api.LUNCreate{Target: iqn, Volume: "sr", Size: 1 << 20, WWID: "naa." + naa, Serial: serial, IfNotExists: true}
	for range 2 {
		var l api.LUN
		if p.OK("POST", api.PathLUNs, q, &l); l.WWID != "3"+naa {
			t.Fatalf("the LUN is %+v", l)
		}
	}
	host := c.OpenLUN(iqn, 0)
	if err := host.Close(); err != nil || host.ID() != "naa."+naa {
		t.Errorf("a host sees %s (%v)", host.ID(), err)
	}

	run := func(command, want string) {
		t.Helper()
		if out, _ := n.Command(t.Context(), "clusteradm "+command); !strings.Contains(out, want) {
			t.Fatalf("%s prints no %q:\n%s", command, want, out)
		}
	}
	run("volume create other --size 1M --wwid 0x"+naa, "volume sr already has the WWID")
	run("volume create other --size 1M --serial "+serial, "volume sr already has the serial number")
	run("volume create other --size 1M --wwid 1IET_00010001", "invalid WWID")
	run("volume create sr --size 1M --if-not-exists --serial beaf11", "the serial number is")
	run("lun create sr --target vms --serial beaf11", "only to a new volume")
	run("volume clone sr twin --wait", "twin")
	identityOf := func(volume string) string {
		var v api.Volume
		p.OK("GET", api.PathVolumes+"/"+volume, nil, &v)
		return v.WWID + v.Serial
	}
	if got := identityOf("twin"); got != "" {
		t.Errorf("the clone has the identity %s", got)
	}

	run("backup repository add nas "+t.TempDir(), "nas")
	run("backup create nas sr", "sr")
	listed, _ := n.Command(t.Context(), "clusteradm backup list nas")
	backup := regexp.MustCompile(`\d{8}-\d{6}-[0-9a-f]{12}`).FindString(listed)
	run("backup restore nas "+backup+" beside", "already has the WWID 3"+naa+"; to keep the original ones")
	run("lun delete sr --yes", "deleted")
	run("volume delete sr --now --yes", "sr")
	c.Wait("the volume is erased", time.Minute, func() (bool, string) {
		return p.Try("GET", api.PathVolumes+"/sr", nil, nil) != nil, "it exists"
	})
	run("backup restore nas "+backup+" instead", "of the original")
	if beside, instead := identityOf("beside"), identityOf("instead"); beside != "" || instead != "3"+naa+serial {
		t.Errorf("the restored volumes have the identities %q and %q", beside, instead)
	}
}
