package recovery

import (
	"fmt"
	"slices"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/scsi"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// designators returns the designators of VPD page 83 by which a host identifies volume v and its target.
func (w *world) designators() (found []byte) {
	w.t.Helper()
	page := make([]byte, 255)
	w.eventually("a host reads the identity", func() error {
		n, err := w.primary("v")
		if err != nil {
			return err
		}
		s, err := initiator.Login(w.t.Context(), n.IP+":3260", w.iqn, initiator.Config{InitiatorName: "iqn.2026-01.test:id"})
		if err != nil {
			return err
		}
		defer s.Close()
		cdb := scsi.InquiryVPD(scsi.VPDDeviceID, 255)
		res, err := s.Exec(w.t.Context(), lunOf["v"], cdb.Bytes(), scsi.DirIn, nil, page)
		if err != nil {
			return err
		}
		return res.Err()
	})
	for b := page[4:]; len(b) >= 4 && len(b) >= 4+int(b[3]); b = b[4+int(b[3]):] {
		if b[1]>>4&3 != 1 { // the designators of the ports differ between nodes
			found = append(found, b[:4+int(b[3])]...)
		}
	}
	return found
}

// TestAdopt makes every machine lose everything except its volume files, without a saved cluster. A
// new cluster must adopt the volume with its data and WWID, and must not use the stale replica as
// the source.
func TestAdopt(t *testing.T) {
	t.Parallel()
	w := newCluster(t, setup{nodes: 3})
	n1, n2, n3 := w.Nodes[0], w.Nodes[1], w.Nodes[2]
	w.replicatedVolume("", "n2", "n1", "n3")
	n1.Kill()
	id := n2.WaitInSync("v", 2).UUID
	w.writeExtent(0, "new")
	was := w.designators()

	kill(n2, n3)
	for _, n := range w.Nodes {
		w.loseAllBut(n, "volumes")
	}
	w.Up()
	// The list leaves out a node that responds late.
	w.Wait("v is found on all nodes", patience, func() (bool, string) {
		l, err := api.Get[api.List[api.LostVolume]](t.Context(), n1.API(), api.PathLost)
		return err == nil && len(l.Items) == 1 && l.Items[0].Name == "v" &&
			slices.Equal(l.Items[0].Replicas, []string{"n1", "n2", "n3"}), fmt.Sprint(err, l.Items)
	})
	admin := cluster.NewCaller(t, n1.API())
	admin.Fails("usage", "POST", api.PathLost+"/v/adopt", api.VolumeAdopt{As: id})
	admin.OK("POST", api.PathLost+"/v/adopt", api.VolumeAdopt{}, nil)
	n1.WaitInSync("v", 3)

	w.iqn = n1.OpenTarget(t.Context(), "disks")
	w.must(n1, "lun create v --target disks --lun 1")
	w.expectSector("v", "new")
	if is := w.designators(); !slices.Equal(is, was) {
		t.Errorf("the identity was %q and is %q", was, is)
	}
	w.awaitSetAside() // nothing else is lost
}
