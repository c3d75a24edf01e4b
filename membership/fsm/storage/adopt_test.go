package storage

import (
	"errors"
	"slices"
	"testing"

	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// TestAdopt checks that an adopted volume gets an epoch above any that its replicas have stored,
// and that it is not served until the replicas have been examined.
func TestAdopt(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	n := anotherVolume(t, "v2")
	n.Config.ISR = []string{"n1", "n2"}
	adopt := VolumeAdopt{Request: "r", Volume: n, Epoch: 7}
	l.must(adopt, adopt)
	v := l.s.Volumes[n.Config.UUID]
	if v.State != Ready || !v.Unproven() || v.Config.Epoch != 7+epochsSince || v.Identity != n.Identity ||
		!slices.Equal(v.Copies, n.Config.ISR) || len(l.s.Volumes) != 2 {
		t.Errorf("%+v", v)
	}

	adopt.Request = "again"
	if err := l.do(adopt); !errors.Is(err, fsm.ErrExists) {
		t.Errorf("taken in twice: %v", err)
	}
	l.deleted()
	n = anotherVolume(t, "v3")
	n.Config.UUID = volID
	if err := l.do(VolumeAdopt{Request: "d", Volume: n, Epoch: 7}); !errors.Is(err, fsm.ErrExists) {
		t.Errorf("a deleted volume is no lost one: %v", err)
	}
	whole := adopt.Volume
	for _, c := range []VolumeAdopt{{Volume: whole, Epoch: 1}, {Request: "r", Volume: whole}, {Request: "r", Epoch: 1}} {
		if c.Validate() == nil {
			t.Errorf("%+v is taken", c)
		}
	}
}
