package storage

import (
	"context"
	"errors"
	"testing"

	"github.com/blockhouse-san/blockhouse/block"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/ipc/snapdata"
)

func TestSealedLoadWaitsForItsLastWrite(t *testing.T) {
	v := &volume{gate: NewVolumeGate(nil), member: &localReplica{}, serving: true}
	x := &v.member.withholding
	for _, c := range []struct {
		state              fsmstorage.LoadState
		writes             int
		permitted, drained bool
	}{
		{fsmstorage.LoadFilling, 0, true, false},
		{fsmstorage.LoadSealed, 1, false, false},
		{fsmstorage.LoadSealed, 0, false, true},
		{fsmstorage.LoadInterrupted, 0, false, false},
	} {
		rec := &fsmstorage.Volume{State: fsmstorage.Ready, Loading: &fsmstorage.Loading{State: c.state}}
		x.calls = c.writes
		v.setRole(rec, Role{Access: Serving, Lease: 1})
		if (x.permit.lease != 0) != c.permitted || v.loadDrained(rec) != c.drained || v.gate.role.Load().Access == Serving {
			t.Errorf("%+v: permit %+v, drained %t, role %+v", c, x.permit, v.loadDrained(rec), v.gate.role.Load())
		}
	}
}

// deposedBeforeFlush is a primary that loses its lease between a write and the flush.
type deposedBeforeFlush struct{ block.Device }

func (deposedBeforeFlush) Info() block.Info                                          { return block.Info{Size: 1, BlockSize: 1} }
func (deposedBeforeFlush) WriteAt(context.Context, []byte, int64, block.Flags) error { return nil }
func (deposedBeforeFlush) Flush(context.Context) error                               { return errNotWithheld }

func TestUnflushedLoadWriteIsRepeated(t *testing.T) {
	err := writeDurably(t.Context(), deposedBeforeFlush{}, snapdata.LoadWrite{Len: 1, Data: []byte{1}})
	if !errors.Is(err, errNotWithheld) || !snapdata.Transient(err) {
		t.Errorf("got %v", err)
	}
}
