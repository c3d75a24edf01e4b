package e2e

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/multipath"
	"github.com/blockhouse-san/blockhouse/scsi"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	verifier "github.com/blockhouse-san/blockhouse/test/ledger"
)

// TestRenameUnderIO renames a volume while a verifying writer uses it. The host must see neither an
// error nor another SCSI identity, even from a node that opens the volume after the rename.
func TestRenameUnderIO(t *testing.T) {
	t.Parallel()
	c, ctx := cluster.New(t, 3).Up(), t.Context()
	n1, n2, n3 := c.Nodes[0], c.Nodes[1], c.Nodes[2]
	iqn := n1.OpenTarget(ctx, "disks")
	c.CreateLUN(api.LUNCreate{Target: iqn, Volume: "v1", Size: 8 << 20, Replicas: 2, Node: "n1,n2", LUN: 1})
	was := waitVolume(ctx, t, c, n1.API(), "v1", "it is healthy", func(v *api.Volume) bool { return len(v.ISR) == 2 })
	succeeds := func(command string) {
		t.Helper()
		c.Wait(command, time.Minute, func() (bool, string) {
			out, err := n3.Command(ctx, command)
			return err == nil, out
		})
	}
	identity := func(p *path) []byte {
		t.Helper()
		standard, serial, ids := make([]byte, 36), make([]byte, 255), make([]byte, 255)
		for _, res := range []*initiator.Result{p.exec(scsi.InquiryCDB(36), nil, standard),
			p.exec(scsi.InquiryVPD(0x80, 255), nil, serial), p.exec(scsi.InquiryVPD(scsi.VPDDeviceID, 255), nil, ids)} {
			if err := res.Err(); err != nil {
				t.Fatal(err)
			}
		}
		return bytes.Join([][]byte{standard[8:], serial, lunOnly(ids)}, nil)
	}
	session := primaryPath(t, c, "v1", iqn)
	before := identity(session)

	dev, err := multipath.Open(ctx, multipath.Options{
		Paths:   []multipath.Target{{Portal: n1.IP + ":3260", IQN: iqn, LUN: 1}, {Portal: n2.IP + ":3260", IQN: iqn, LUN: 1}},
		Session: initiator.Config{InitiatorName: "iqn.2026-11.test:writer"}})
	if err != nil {
		t.Fatal(err)
	}
	defer dev.Close()
	writer := verifier.New(dev, 256)
	writer.Load(2, 1, 5*time.Millisecond)
	defer writer.Halt()
	name := "v1"
	for _, next := range []string{"a-much-longer-name", "v1", "mail", "Mail"} {
		succeeds("clusteradm volume rename " + was.UUID + " " + next)
		waitVolume(ctx, t, c, n2.API(), next, "it has the new name", func(v *api.Volume) bool { return v.UUID == was.UUID })
		cluster.NewCaller(t, n2.API()).Fails("not_found", "GET", api.PathVolumes+"/"+name, nil)
		for _, n := range []*cluster.Node{n1, n2} {
			c.Wait("the replica's label on "+n.Name+" has the new name", time.Minute, func() (bool, string) {
				var label storage.Label
				b, err := os.ReadFile(filepath.Join(n.Dir, "data", "volumes", was.UUID+storage.LabelSuffix))
				return err == nil && json.Unmarshal(b, &label) == nil && label.Name == next, fmt.Sprint(err, string(b))
			})
		}
		writer.Mark()
		c.Wait("I/O continues", time.Minute, func() (bool, string) { _, ops := writer.Since(); return ops > 20, "" })
		name = next
	}
	writer.Halt()
	if wrong := writer.Verify(); len(wrong) > 0 {
		t.Errorf("the writer found errors:\n%s", strings.Join(wrong, "\n"))
	}
	session = primaryPath(t, c, name, iqn)
	if after := identity(session); !bytes.Equal(after, before) {
		t.Errorf("the SCSI identity changed from %q to %q", before, after)
	}

	if err := errors.Join(session.s.Close(), dev.Close()); err != nil { // neither host has a path to n3
		t.Fatal(err)
	}
	succeeds("clusteradm volume replica add Mail n3")
	succeeds("clusteradm volume handover Mail --to n3 --stay")
	if after := identity(primaryPath(t, c, name, iqn)); !bytes.Equal(after, before) {
		t.Errorf("the new replica has the SCSI identity %q, want %q", after, before)
	}

	succeeds("clusteradm volume create v1 --size 1M --if-not-exists")
	for code, to := range map[string]string{"exists": "MAIL", "usage": was.UUID} {
		cluster.NewCaller(t, n2.API()).Fails(code, "POST", api.PathVolumes+"/v1/rename", api.VolumeRename{To: to})
	}
	cluster.NewCaller(t, n2.API()).Fails("usage", "POST", api.PathVolumes+"/v1/rename", api.VolumeRename{To: "my disk"})
	succeeds("clusteradm disk attach v1 --print web1")
	cluster.NewCaller(t, n2.API()).Fails("refused attached", "POST", api.PathVolumes+"/v1/rename", api.VolumeRename{To: "www"})
	succeeds("clusteradm disk detach v1 --host web1 --yes")
	succeeds("clusteradm volume rename v1 www")
	grant, err := api.Post[api.DiskGrant](ctx, n1.API(), api.PathDisks, api.DiskAttach{Volume: "www", Host: "web1"})
	if err != nil || !strings.HasSuffix(grant.Target, ".disk.www") {
		t.Errorf("the disk's target is %q (%v), want the new name in it", grant.Target, err)
	}
}
