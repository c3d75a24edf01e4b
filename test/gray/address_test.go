package gray

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/scsi"
)

// floatingIndex is the last byte of the floating address.
const floatingIndex = 60

// TestSilentLinkOfAnAddress lets the link of a floating address keep its carrier but forward nothing. In a
// pair, no third node can show which of the two links is silent.
func TestSilentLinkOfAnAddress(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	testproc.NeedRoot(t, "to mount the disks of the nodes")
	const guest = "iqn.2026-11.io.blockhouse:guest"
	r, ip := newRig(t, pair), address(2, floatingIndex)
	if out, err := r.Leader().Command(t.Context(), "clusteradm target address disks "+ip); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	read := func() (bool, string) {
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		s, err := initiator.Login(ctx, ip+":3260", r.iqn, initiator.Config{InitiatorName: guest, Dial: r.links["host"][0].Node().Dial})
		if err != nil {
			return false, err.Error()
		}
		t.Cleanup(func() { s.Cut() })
		for command := scsi.Read(0, 1); ; { // the first commands get unit attentions
			res, err := s.Exec(ctx, 1, command.Bytes(), scsi.DirIn, nil, make([]byte, 4096))
			if err != nil || res.Status == scsi.StatusGood {
				return err == nil, fmt.Sprint(err)
			}
		}
	}
	r.Wait("the guest reads", patience, read)
	r.Wait("the guest is recorded", patience, func() (bool, string) {
		l, err := get[api.List[api.HostPaths]](t.Context(), r.Leader(), api.PathHostPaths)
		return slices.ContainsFunc(l.Items, func(h api.HostPaths) bool { return h.Initiator == guest }), fmt.Sprint(l, err)
	})
	time.Sleep(5 * time.Second) // the healthy state must last for a round of probes
	defer r.net.Cut(r.links[r.awaitOK().Volumes[0].Primary][1], nil).Heal()
	r.Wait("the guest reads while the link is silent", patience, read)
}
