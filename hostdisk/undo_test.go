package hostdisk

import (
	"context"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
)

// oneDisk is a cluster that records whether this host has its only volume.
type oneDisk struct{ attached bool }

func (c *oneDisk) Attach(_ context.Context, q api.DiskAttach) (api.DiskGrant, error) {
	if q.Held && !c.attached {
		return api.DiskGrant{}, api.Errorf(api.CodeConflict, "", "the host does not have the disk")
	}
	c.attached = true
	return api.DiskGrant{Volume: q.Volume}, nil
}

func (c *oneDisk) Detach(context.Context, string) error {
	c.attached = false
	return nil
}

// A failed first attach keeps what an operator has attached for the host, and nothing else.
func TestUndoKeepsAnApprovedAttachment(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct{ approved, manual, kept bool }{{true, true, true}, {false, true, false},
		{true, false, false}} {
		c := &oneDisk{attached: tc.approved}
		undo := clusterForUndo(t.Context(), c, &Wish{Volume: "db", Boot: tc.manual})
		c.attached = true
		if err := undo.Detach(t.Context(), "db"); err != nil || c.attached != tc.kept {
			t.Errorf("%+v: attached is %v, error %v", tc, c.attached, err)
		}
	}
}
